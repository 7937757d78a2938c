//! The objects of a watch, kept by its events.

use std::collections::BTreeMap;

use kube::runtime::watcher::Event;

/// The objects of a watch, or their relevant fields, by key.
///
/// The objects of a watch. A watch that missed events relists. The previous list stays in effect until the new one is
/// complete; objects missing from the new one are then treated as deleted.
pub struct Listed<K, V> {
    objects: BTreeMap<K, V>,
    /// The objects of a list that is not complete yet.
    incoming: BTreeMap<K, V>,
    is_complete: bool,
}

impl<K, V> Default for Listed<K, V> {
    fn default() -> Self {
        Self { objects: BTreeMap::new(), incoming: BTreeMap::new(), is_complete: false }
    }
}

impl<K, V> Listed<K, V> {
    pub fn objects(&self) -> &BTreeMap<K, V> {
        &self.objects
    }

    /// Whether the initial list is complete. Until then, a missing object may still exist.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }
}

impl<K: Ord + Clone, V: PartialEq> Listed<K, V> {
    /// Applies an event. `entry` returns an object's key and its relevant fields: `None` if the object does not belong
    /// here.
    ///
    /// Applies a watch event. Returns the changed keys with their old values. Deletions come first, as their addresses
    /// and ports may belong to new objects already.
    pub fn apply<O>(
        &mut self,
        event: Event<O>,
        entry: impl FnOnce(O) -> (K, Option<V>),
    ) -> Vec<(K, Option<V>)> {
        match event {
            Event::Init => self.incoming.clear(),
            Event::InitApply(object) => {
                if let (key, Some(value)) = entry(object) {
                    self.incoming.insert(key, value);
                }
            }
            Event::InitDone => {
                self.is_complete = true;
                let listed = std::mem::take(&mut self.incoming);
                let gone: Vec<K> =
                    self.objects.keys().filter(|key| !listed.contains_key(*key)).cloned().collect();
                let gone = gone.into_iter().map(|key| (key, None));
                let listed = listed.into_iter().map(|(key, value)| (key, Some(value)));
                return gone.chain(listed).filter_map(|(key, value)| self.set(key, value)).collect();
            }
            Event::Apply(object) => {
                let (key, value) = entry(object);
                return self.set(key, value).into_iter().collect();
            }
            Event::Delete(object) => return self.set(entry(object).0, None).into_iter().collect(),
        }
        Vec::new()
    }

    /// Sets or removes an object, as an event would. Returns the key and the old value if that has changed anything.
    pub fn set(&mut self, key: K, value: Option<V>) -> Option<(K, Option<V>)> {
        if self.objects.get(&key) == value.as_ref() {
            return None;
        }
        let old = match value {
            Some(value) => self.objects.insert(key.clone(), value),
            None => self.objects.remove(&key),
        };
        Some((key, old))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies events whose objects are key-value pairs. Negative values are filtered out.
    fn apply(listed: &mut Listed<char, i32>, events: Vec<Event<(char, i32)>>) -> Vec<(char, Option<i32>)> {
        let entry = |(key, value): (char, i32)| (key, Some(value).filter(|value| *value >= 0));
        events.into_iter().flat_map(|event| listed.apply(event, entry)).collect()
    }

    #[test]
    fn a_new_list_counts_once_it_is_complete_and_what_it_lacks_is_gone() {
        let mut listed = Listed::default();
        let first = vec![Event::Init, Event::InitApply(('a', 1)), Event::InitApply(('b', 1))];
        assert!(apply(&mut listed, first).is_empty());
        assert!(!listed.is_complete() && listed.objects().is_empty());
        assert_eq!(apply(&mut listed, vec![Event::InitDone]), [('a', None), ('b', None)]);

        // An interrupted list, then a new list.
        let broken = vec![Event::Init, Event::InitApply(('c', 1)), Event::Init, Event::InitApply(('a', 2))];
        assert!(apply(&mut listed, broken).is_empty());
        assert_eq!(listed.objects().len(), 2);
        assert_eq!(apply(&mut listed, vec![Event::InitDone]), [('b', Some(1)), ('a', Some(1))]);
        assert_eq!(*listed.objects(), BTreeMap::from([('a', 2)]));
    }

    #[test]
    fn only_changes_of_what_matters_are_reported() {
        let mut listed = Listed::default();
        assert_eq!(apply(&mut listed, vec![Event::Apply(('a', 1)), Event::Apply(('a', 1))]), [('a', None)]);
        assert_eq!(apply(&mut listed, vec![Event::Apply(('a', -1))]), [('a', Some(1))]);
        assert!(apply(&mut listed, vec![Event::Apply(('b', -1)), Event::Delete(('a', 1))]).is_empty());
    }
}
