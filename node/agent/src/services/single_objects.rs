//! Secrets and ConfigMaps that routes name, watched one by one: a node may read only those that it needs.
//!
//! Users decide how many there are, and every watch is a long-running request. So there is a limit, divided among the
//! namespaces so that none can starve the others.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use futures::{StreamExt as _, stream::BoxStream};
use kube::runtime::watcher;
use naru_routing::ObjectKey;
use tokio_stream::StreamMap;

use crate::cluster::{Listed, WatchEvent};

/// Objects of the kind `K`, and the value extracted from each.
pub struct SingleObjects<K, V> {
    /// The kind's plural, for warnings: `Secrets`.
    plural: &'static str,
    limit: usize,
    /// Extracts an object's value; `None` if it has none.
    read: fn(&ObjectKey, K) -> Option<V>,
    watches: StreamMap<ObjectKey, BoxStream<'static, WatchEvent<K>>>,
    /// For each object that is watched: its value, if it has one.
    values: BTreeMap<ObjectKey, Listed<(), V>>,
    /// The number of objects that are not watched because of the watch limit.
    ignored: usize,
}

impl<K, V: PartialEq> SingleObjects<K, V> {
    pub fn new(plural: &'static str, limit: usize, read: fn(&ObjectKey, K) -> Option<V>) -> Self {
        Self { plural, limit, read, watches: StreamMap::new(), values: BTreeMap::new(), ignored: 0 }
    }

    /// Watches these objects and no others. Returns those that are not watched any more.
    pub fn follow(
        &mut self,
        wanted: BTreeSet<ObjectKey>,
        watch: impl Fn(&ObjectKey) -> BoxStream<'static, WatchEvent<K>>,
    ) -> Vec<ObjectKey> {
        let count = wanted.len();
        let wanted = within_limit(wanted, self.limit);
        let ignored = count - wanted.len();
        if ignored > self.ignored {
            let (plural, limit) = (self.plural, self.limit);
            tracing::warn!(
                "gateways use {limit} {plural} at most, and ignore {ignored} more of the namespaces that name the most"
            );
        }
        self.ignored = ignored;
        let gone: Vec<_> = self.values.keys().filter(|key| !wanted.contains(*key)).cloned().collect();
        for key in &gone {
            self.watches.remove(key);
            self.values.remove(key);
        }
        for key in wanted {
            if let Entry::Vacant(entry) = self.values.entry(key) {
                self.watches.insert(entry.key().clone(), watch(entry.key()));
                entry.insert(Listed::default());
            }
        }
        gone
    }

    /// Waits until a value has changed, or is known to be missing. `None` if nothing is watched.
    pub async fn changed(&mut self) -> Option<ObjectKey> {
        while let Some((key, event)) = self.watches.next().await {
            if self.apply(&key, event) {
                return Some(key);
            }
        }
        None
    }

    fn apply(&mut self, key: &ObjectKey, event: WatchEvent<K>) -> bool {
        let Some(value) = self.values.get_mut(key) else { return false };
        // 403: no route names the object any more, or the API server does not know of the route yet.
        // 400: the name, which a user has chosen, is invalid. All routes would wait for that list.
        apply_event(value, event, &[400, 403, 404], |object| ((), (self.read)(key, object)))
    }

    pub fn get(&self, key: &ObjectKey) -> Option<&V> {
        self.values.get(key)?.objects().get(&())
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.values.values().flat_map(|value| value.objects().values())
    }

    /// Whether every watch has completed its initial list.
    pub fn is_complete(&self) -> bool {
        self.values.values().all(Listed::is_complete)
    }
}

/// Applies an event. Returns whether an object has changed, or the first list is complete.
///
/// If the initial list fails with a status code in `absent`, it is treated as empty. After any other error, the
/// previous list stays in effect.
pub fn apply_event<O, K: Ord + Clone, V: PartialEq>(
    listed: &mut Listed<K, V>,
    event: WatchEvent<O>,
    absent: &[u16],
    entry: impl FnOnce(O) -> (K, Option<V>),
) -> bool {
    let Some(event) = usable_event(event, absent) else { return false };
    let was_complete = listed.is_complete();
    !listed.apply(event, entry).is_empty() || !was_complete && listed.is_complete()
}

/// The event to apply. A list that fails with a status code in `absent` is empty; other errors give `None`.
pub fn usable_event<O>(event: WatchEvent<O>, absent: &[u16]) -> Option<watcher::Event<O>> {
    match event {
        Ok(event) => Some(event),
        Err(watcher::Error::InitialListFailed(kube::Error::Api(status))) if absent.contains(&status.code) => {
            Some(watcher::Event::InitDone)
        }
        Err(error) => {
            tracing::debug!(%error, "a watch broke off and will be resumed");
            None
        }
    }
}

/// Selects at most `limit` objects to watch. If there are more, the limit is split equally between namespaces.
fn within_limit(wanted: BTreeSet<ObjectKey>, limit: usize) -> BTreeSet<ObjectKey> {
    if wanted.len() <= limit {
        return wanted;
    }
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut numbered = Vec::new();
    for key in wanted {
        let count = counts.entry(key.namespace.clone()).or_default();
        *count += 1;
        numbered.push((*count, key));
    }
    numbered.sort_unstable();
    numbered.into_iter().take(limit).map(|(_, key)| key).collect()
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use kube::{
        core::Status,
        runtime::watcher::Event::{Apply, Init, InitApply, InitDone},
    };

    use super::*;

    #[test]
    fn a_value_stays_until_a_list_lacks_it_or_is_refused() {
        let key = ObjectKey::new("shop", "tls");
        let mut secrets = SingleObjects::new("Secrets", 1, |_, text: &'static str| Some(text));
        secrets.follow([key.clone()].into(), |_| stream::pending().boxed());
        let failed = |code| -> WatchEvent<&'static str> {
            let status = Status::failure("", "").with_code(code).boxed();
            Err(watcher::Error::InitialListFailed(kube::Error::Api(status)))
        };
        let mut check = |events: Vec<WatchEvent<&'static str>>, is_complete: bool, expected: Option<&str>| {
            for event in events {
                secrets.apply(&key, event);
            }
            assert_eq!((secrets.is_complete(), secrets.get(&key).copied()), (is_complete, expected));
        };
        check(vec![Ok(Init), failed(503)], false, None);
        check(vec![Ok(Init), Ok(InitApply("one")), Ok(InitDone)], true, Some("one"));
        check(vec![Ok(Init), failed(503)], true, Some("one"));
        check(vec![Ok(Init), Ok(InitDone)], true, None);
        check(vec![Ok(Apply("two"))], true, Some("two"));
        check(vec![Ok(Init), failed(403)], true, None);
    }

    #[test]
    fn a_namespace_with_many_objects_leaves_capacity_for_others() {
        let many = (0..1100).map(|number| ObjectKey::new("many", &number.to_string()));
        let one = ObjectKey::new("one", "tls");
        let chosen = within_limit(many.chain([one.clone()]).collect(), 100);
        assert_eq!(chosen.len(), 100);
        assert!(chosen.contains(&one));
    }
}
