//! The entries of one resource, ordered by key, with their number per namespace.

use std::{
    ops::{Bound, RangeBounds},
    sync::Arc,
};

use imbl::{OrdMap, OrdSet};

use super::{Entry, IndexBucket, Key};

/// The entries of one resource. Cheap to clone, thanks to structural sharing.
#[derive(Clone, Default)]
pub(super) struct Entries {
    by_key: OrdMap<Key, Arc<Entry>>,
    by_bucket: OrdSet<(IndexBucket, Key)>,
    /// The number of entries per namespace. Cluster-scoped entries are counted under "".
    per_namespace: OrdMap<Arc<str>, usize>,
    /// The sum of [`Entry::value_size`] for each namespace that has values.
    pub value_bytes: OrdMap<Arc<str>, u64>,
    pub total_value_bytes: u64,
    /// The values that expire, with their Unix time in seconds.
    pub expiring: OrdSet<(u64, Key)>,
}

impl Entries {
    pub fn get(&self, key: &Key) -> Option<&Arc<Entry>> {
        self.by_key.get(key)
    }

    /// Inserts `entry`, and returns the one that it replaces.
    pub fn insert(&mut self, entry: Arc<Entry>) -> Option<Arc<Entry>> {
        let (key, size, expires_at) = (entry.key.clone(), entry.value_size(), entry.attributes().expires_at);
        let bucket = IndexBucket::of(&entry);
        let previous = self.by_key.insert(key.clone(), entry);
        self.move_bucket(&key, previous.as_deref().and_then(IndexBucket::of), bucket);
        self.move_expiry(&key, previous.as_ref().and_then(|entry| entry.attributes().expires_at), expires_at);
        self.count_value_bytes(&key, previous.as_deref().map_or(0, Entry::value_size), size);
        if previous.is_none() {
            match self.per_namespace.get_mut(key.namespace()) {
                Some(count) => *count += 1,
                None => drop(self.per_namespace.insert(key.namespace().into(), 1)),
            }
        }
        previous
    }

    pub fn remove(&mut self, key: &Key) -> Option<Arc<Entry>> {
        let previous = self.by_key.remove(key)?;
        self.move_bucket(key, IndexBucket::of(&previous), None);
        self.move_expiry(key, previous.attributes().expires_at, None);
        self.count_value_bytes(key, previous.value_size(), 0);
        if let Some(count) = self.per_namespace.get_mut(key.namespace()) {
            *count -= 1;
            if *count == 0 {
                self.per_namespace.remove(key.namespace());
            }
        }
        Some(previous)
    }

    fn move_bucket(&mut self, key: &Key, from: Option<IndexBucket>, to: Option<IndexBucket>) {
        if from == to {
            return;
        }
        if let Some(bucket) = from {
            self.by_bucket.remove(&(bucket, key.clone()));
        }
        if let Some(bucket) = to {
            self.by_bucket.insert((bucket, key.clone()));
        }
    }

    fn move_expiry(&mut self, key: &Key, from: Option<u64>, to: Option<u64>) {
        if let Some(time) = from {
            self.expiring.remove(&(time, key.clone()));
        }
        if let Some(time) = to {
            self.expiring.insert((time, key.clone()));
        }
    }

    fn count_value_bytes(&mut self, key: &Key, removed: u64, added: u64) {
        if removed == added {
            return;
        }
        self.total_value_bytes = self.total_value_bytes + added - removed;
        match self.value_bytes.get_mut(key.namespace()) {
            Some(bytes) if *bytes + added > removed => *bytes = *bytes + added - removed,
            Some(_) => drop(self.value_bytes.remove(key.namespace())),
            None => drop(self.value_bytes.insert(key.namespace().into(), added)),
        }
    }

    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub fn count_in(&self, namespace: &str) -> usize {
        self.per_namespace.get(namespace).copied().unwrap_or_default()
    }

    pub fn range(&self, keys: impl RangeBounds<Key>) -> impl Iterator<Item = (&Key, &Arc<Entry>)> + Send {
        self.by_key.range(keys)
    }

    /// The entries of a bucket, ordered by key. `start` must not be unbounded.
    pub fn range_in(
        &self,
        bucket: IndexBucket,
        start: Bound<Key>,
    ) -> impl Iterator<Item = (&Key, &Arc<Entry>)> + Send {
        let bounds = (start.map(|key| (bucket, key)), Bound::<(IndexBucket, Key)>::Unbounded);
        let indexed = self.by_bucket.range::<_, (IndexBucket, Key)>(bounds);
        indexed
            .take_while(move |(found, _)| *found == bucket)
            .filter_map(move |(_, key)| Some((key, self.get(key)?)))
    }

    pub fn values(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.by_key.values()
    }

    /// Whether both are the same map, by pointer equality.
    pub fn is(&self, other: &Self) -> bool {
        self.by_key.ptr_eq(&other.by_key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Draft, Revision};

    #[test]
    fn entries_are_counted_per_namespace() {
        let entry = |namespace: &str, name: &str| {
            let draft = Draft::from_value(&serde_json::json!({})).expect("a draft");
            Arc::new(Entry::new(Key::new("pods", namespace, name), Revision(1), &draft))
        };
        let mut entries = Entries::default();
        let keys = [("a", "x"), ("a", "y"), ("ab", "x"), ("", "x")];
        for (namespace, name) in keys {
            assert!(entries.insert(entry(namespace, name)).is_none());
        }
        let before = entries.clone();
        assert!(entries.insert(entry("a", "x")).is_some(), "what is replaced counts once");
        let counts = |entries: &Entries| ["a", "ab", "", "b"].map(|namespace| entries.count_in(namespace));
        assert_eq!((counts(&entries), entries.len()), ([2, 1, 1, 0], 4));
        assert!(entries.remove(&Key::new("pods", "b", "x")).is_none());
        for (namespace, name) in keys {
            assert!(entries.remove(&Key::new("pods", namespace, name)).is_some());
        }
        assert_eq!((counts(&entries), entries.len()), ([0; 4], 0));
        assert!(entries.per_namespace.is_empty(), "namespaces without entries go");
        assert_eq!(counts(&before), [2, 1, 1, 0], "a clone stays as it was");
    }
}
