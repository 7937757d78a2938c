//! A consistent view of all objects at one revision.

use std::sync::Arc;

use imbl::OrdMap;

use super::{Entry, IndexBucket, Key, Revision, Scope, VALUES, entries::Entries};

/// An immutable view of all objects. Cheap to create and clone, and never blocks writers.
#[derive(Clone, Default)]
pub struct Snapshot {
    pub(super) revision: Revision,
    pub(super) resources: OrdMap<Arc<str>, Entries>,
}

/// The entries of a resource at one revision. Two values are equal only if nothing was written in between.
#[derive(Clone)]
pub struct Contents(Entries);

impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        self.0.is(&other.0)
    }
}

impl Snapshot {
    pub fn revision(&self) -> Revision {
        self.revision
    }

    pub fn get(&self, key: &Key) -> Option<Arc<Entry>> {
        self.resources.get(key.resource())?.get(key).cloned()
    }

    /// The entries of `resource` as a value that can be compared with later ones; `None` if there are none.
    pub fn contents(&self, resource: &str) -> Option<Contents> {
        let entries = self.resources.get(resource).filter(|entries| !entries.is_empty());
        entries.map(|entries| Contents(entries.clone()))
    }

    /// Whether the resource has any objects.
    pub fn holds(&self, resource: &str) -> bool {
        self.resources.get(resource).is_some_and(|entries| !entries.is_empty())
    }

    /// The entries of `scope` ordered by key. With `after`, only those with greater keys, for paging.
    pub fn range<'a>(
        &'a self,
        scope: &Scope,
        after: Option<&Key>,
    ) -> Box<dyn Iterator<Item = Arc<Entry>> + Send + 'a> {
        self.range_in(scope, after, None)
    }

    /// As [`Self::range`], but entries outside `bucket` may be left out, which takes no time.
    pub fn range_in<'a>(
        &'a self,
        scope: &Scope,
        after: Option<&Key>,
        bucket: Option<IndexBucket>,
    ) -> Box<dyn Iterator<Item = Arc<Entry>> + Send + 'a> {
        let Some(entries) = self.resources.get(&*scope.resource) else {
            return Box::new(std::iter::empty());
        };
        if let (Some(namespace), Some(name)) = (&scope.namespace, &scope.name) {
            let key = Key::new(&scope.resource, namespace, name);
            let is_after = after.is_none_or(|after| key > *after);
            return Box::new(entries.get(&key).filter(|_| is_after).cloned().into_iter());
        }
        let prefix = match &scope.namespace {
            Some(namespace) => format!("{}/{namespace}/", scope.resource),
            None => format!("{}/", scope.resource),
        };
        let first = Key::from_text(&prefix);
        let start = match after {
            Some(after) if *after >= first => std::ops::Bound::Excluded(after.clone()),
            _ => std::ops::Bound::Included(first),
        };
        let name = scope.name.clone();
        match bucket {
            Some(bucket) => Box::new(within(entries.range_in(bucket, start), prefix, name)),
            None => Box::new(within(entries.range((start, std::ops::Bound::Unbounded)), prefix, name)),
        }
    }

    /// The entries of all resources in one namespace.
    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = Arc<Entry>> + 'a {
        self.resources
            .keys()
            .flat_map(move |resource| self.range(&Scope::namespace(resource, namespace), None))
    }

    /// The number of entries in `scope`.
    pub fn count(&self, scope: &Scope) -> usize {
        let Some(entries) = self.resources.get(&*scope.resource) else { return 0 };
        match (&scope.namespace, &scope.name) {
            (None, None) => entries.len(),
            (Some(namespace), None) => entries.count_in(namespace),
            (_, Some(_)) => self.range(scope, None).count(),
        }
    }

    /// The decoded objects of `scope`. Those that cannot be decoded are logged and skipped.
    pub fn list<T: naru_model::Object>(&self, scope: &Scope) -> Vec<Arc<T>> {
        let decode = |entry: Arc<Entry>| match entry.typed::<T>() {
            Ok(object) => Some(object),
            Err(error) => {
                tracing::warn!(key = entry.key.as_str(), %error, "skipping an object that cannot be decoded");
                None
            }
        };
        self.range(scope, None).filter_map(decode).collect()
    }

    /// The sum of [`Entry::value_size`] over all namespaces.
    pub fn value_bytes(&self) -> u64 {
        self.resources.get(VALUES).map_or(0, |values| values.total_value_bytes)
    }

    /// The sum of [`Entry::value_size`] in one namespace.
    pub fn value_bytes_in(&self, namespace: &str) -> u64 {
        self.resources.get(VALUES).and_then(|values| values.value_bytes.get(namespace).copied()).unwrap_or(0)
    }

    /// The namespaces that have values.
    pub fn value_namespaces(&self) -> impl Iterator<Item = &str> {
        self.resources
            .get(VALUES)
            .into_iter()
            .flat_map(|values| values.value_bytes.keys())
            .map(|name| &**name)
    }

    /// The values that expire, the earliest first, with their Unix time in seconds.
    pub fn expiring_values(&self) -> impl Iterator<Item = (u64, &Key)> {
        let expiring = self.resources.get(VALUES).into_iter().flat_map(|values| values.expiring.iter());
        expiring.map(|(time, key)| (*time, key))
    }

    pub(super) fn put(&mut self, entry: Arc<Entry>) -> Option<Arc<Entry>> {
        let resource = entry.key.resource();
        if let Some(entries) = self.resources.get_mut(resource) {
            return entries.insert(entry);
        }
        let resource = Arc::from(resource);
        let mut entries = Entries::default();
        entries.insert(entry);
        self.resources.insert(resource, entries);
        None
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<Arc<Entry>> {
        self.resources.get_mut(key.resource())?.remove(key)
    }

    /// All entries of all resources.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.resources.values().flat_map(|entries| entries.values())
    }
}

/// The first `entries` whose keys have `prefix`. With a `name`, only those that have it.
fn within<'a>(
    entries: impl Iterator<Item = (&'a Key, &'a Arc<Entry>)>,
    prefix: String,
    name: Option<Arc<str>>,
) -> impl Iterator<Item = Arc<Entry>> {
    entries
        .take_while(move |(key, _)| key.as_str().starts_with(&prefix))
        .filter(move |(key, _)| name.as_deref().is_none_or(|name| key.name() == name))
        .map(|(_, entry)| entry.clone())
}
