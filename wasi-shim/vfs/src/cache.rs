//! The durable pages of all databases of a container.
//!
//! **Invariant:** an entry is the page of every version from its own up to the latest known one of its database.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    ops::Bound,
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{changes::CountedPage, protocol::Position};

/// The most versions, and their pages, whose changes are remembered for a database.
const MAX_RECENT_VERSIONS: usize = 32;
const MAX_RECENT_PAGES: usize = 2048;
/// The most outdated pages that are fetched again with the next miss.
pub const MAX_OUTDATED: usize = 32;

/// The id of a database, from 1, and the number of a page.
type Key = (u64, u32);

/// A bounded cache of compressed pages. The mutex is held only inside its methods.
pub struct PageCache(Mutex<CachedPages>);

/// One database's part of a cache. Its pages go when it is dropped.
pub struct DatabaseCache {
    cache: Arc<PageCache>,
    id: u64,
}

#[derive(Default)]
struct CachedPages {
    max_bytes: usize,
    bytes: usize,
    entries: BTreeMap<Key, Entry>,
    /// The position of the clock algorithm.
    hand: Key,
    databases: HashMap<u64, RecentChanges>,
    last_id: u64,
}

struct Entry {
    page: Arc<CountedPage>,
    version: u64,
    is_used: bool,
}

/// Decides whether a page that was read at an older version is still current.
#[derive(Default)]
struct RecentChanges {
    latest: Position,
    /// All changes after this version are in `versions`.
    complete_from: u64,
    /// Each with its sorted pages.
    versions: VecDeque<(u64, Vec<u32>)>,
    /// Pages that were cached until they changed. The next transaction is likely to need them.
    outdated: Vec<u32>,
}

impl PageCache {
    pub fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self(Mutex::new(CachedPages { max_bytes, ..CachedPages::default() })))
    }
}

impl DatabaseCache {
    pub fn new(cache: Arc<PageCache>) -> Self {
        let mut pages = cache.0.lock();
        pages.last_id += 1;
        let id = pages.last_id;
        drop(pages);
        Self { cache, id }
    }

    pub fn get(&self, position: Position, number: u32) -> Option<Arc<CountedPage>> {
        let mut pages = self.cache.0.lock();
        let entry = pages.entry((self.id, number), position)?;
        entry.is_used = true;
        Some(entry.page.clone())
    }

    /// Those of the `wanted` and the outdated pages that exist at `position`, and are not cached.
    pub fn missing(&self, position: Position, wanted: impl Iterator<Item = u32>) -> Vec<u32> {
        let mut pages = self.cache.0.lock();
        let mut missing = std::mem::take(&mut pages.databases.entry(self.id).or_default().outdated);
        missing.extend(wanted);
        missing.retain(|&number| {
            number <= position.head.page_count && pages.entry((self.id, number), position).is_none()
        });
        missing
    }

    /// Keeps those pages of `position` that are known to be current.
    pub fn fill<'a>(&self, position: Position, found: impl Iterator<Item = &'a Arc<CountedPage>>) {
        let mut pages = self.cache.0.lock();
        for page in found {
            let (number, recent) = (page.page.number, pages.databases.entry(self.id).or_default());
            if recent.is_current(position, number) {
                recent.outdated.retain(|&outdated| outdated != number);
                let entry =
                    Entry { page: page.clone(), version: position.head.version.number, is_used: false };
                pages.remove((self.id, number));
                pages.bytes += page.bytes();
                pages.entries.insert((self.id, number), entry);
            }
        }
        pages.evict();
    }

    /// Moves to a later version. `changed` is `None` if any page may differ, which includes a new epoch.
    pub fn advance(&self, latest: Position, changed: Option<Vec<u32>>) {
        let (mut pages, version) = (self.cache.0.lock(), latest.head.version.number);
        let Some(mut changed) = changed else {
            pages.remove_after(self.id, 0);
            let recent = RecentChanges { latest, complete_from: version, ..RecentChanges::default() };
            pages.databases.insert(self.id, recent);
            return;
        };
        changed.sort_unstable();
        pages.remove_after(self.id, latest.head.page_count);
        let outdated: Vec<_> =
            changed.iter().copied().filter(|&number| pages.remove((self.id, number))).collect();
        let recent = pages.databases.entry(self.id).or_default();
        recent.latest = latest;
        recent.outdated.extend(outdated.into_iter().take(MAX_OUTDATED - recent.outdated.len()));
        recent.versions.push_back((version, changed));
        recent.trim();
    }

    /// Frees the pages of all databases.
    pub fn clear_all(&self) {
        let mut pages = self.cache.0.lock();
        pages.entries.clear();
        pages.bytes = 0;
    }
}

impl Drop for DatabaseCache {
    fn drop(&mut self) {
        let mut pages = self.cache.0.lock();
        pages.remove_after(self.id, 0);
        pages.databases.remove(&self.id);
    }
}

impl CachedPages {
    fn entry(&mut self, key: Key, position: Position) -> Option<&mut Entry> {
        self.databases.get(&key.0).filter(|recent| recent.includes(position))?;
        self.entries.get_mut(&key).filter(|entry| entry.version <= position.head.version.number)
    }

    fn remove(&mut self, key: Key) -> bool {
        let removed = self.entries.remove(&key);
        self.bytes -= removed.as_ref().map_or(0, |entry| entry.page.bytes());
        removed.is_some()
    }

    fn remove_after(&mut self, id: u64, page_count: u32) {
        let beyond = (Bound::Excluded((id, page_count)), Bound::Included((id, u32::MAX)));
        let keys: Vec<_> = self.entries.range(beyond).map(|(key, _)| *key).collect();
        for key in keys {
            self.remove(key);
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.max_bytes && !self.entries.is_empty() {
            let Some((&key, entry)) =
                self.entries.range_mut((Bound::Excluded(self.hand), Bound::Unbounded)).next()
            else {
                self.hand = Key::default();
                continue;
            };
            if !std::mem::take(&mut entry.is_used) {
                self.remove(key);
            }
            self.hand = key;
        }
    }
}

impl RecentChanges {
    /// Whether `position` is the latest version, or an ancestor.
    fn includes(&self, position: Position) -> bool {
        position.epoch == self.latest.epoch && position.head.version.number <= self.latest.head.version.number
    }

    fn is_current(&self, position: Position, number: u32) -> bool {
        let version = position.head.version.number;
        let mut later = self.versions.iter().rev().take_while(|(later, _)| *later > version);
        self.includes(position)
            && version >= self.complete_from
            && number <= self.latest.head.page_count
            && later.all(|(_, changed)| changed.binary_search(&number).is_err())
    }

    fn trim(&mut self) {
        let mut pages: usize = self.versions.iter().map(|(_, changed)| changed.len()).sum();
        while self.versions.len() > MAX_RECENT_VERSIONS || pages > MAX_RECENT_PAGES {
            let Some((version, changed)) = self.versions.pop_front() else { break };
            (self.complete_from, pages) = (version, pages - changed.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use naru_data_client::databases::{Head, Page, Version};

    use super::*;
    use crate::Unlimited;

    fn at(number: u64) -> Position {
        let version = Version { number, ..Version::default() };
        Position { head: Head { version, page_count: 100, ..Head::default() }, epoch: 0 }
    }

    fn page(number: u32) -> Arc<CountedPage> {
        CountedPage::new(&Unlimited, Page { number, data: vec![0; 100].into() }).unwrap()
    }

    fn cached(cache: &DatabaseCache, position: Position) -> Vec<u32> {
        (1..=100).filter(|&number| cache.get(position, number).is_some()).collect()
    }

    #[test]
    fn a_page_is_served_only_to_the_versions_that_have_it() {
        let cache = DatabaseCache::new(PageCache::new(1 << 20));
        cache.advance(at(1), None);
        cache.fill(at(1), [page(1), page(2)].iter());
        cache.advance(at(2), Some(vec![3, 1]));
        // A response for the older version comes late.
        cache.fill(at(1), [page(3), page(4)].iter());
        assert_eq!(cached(&cache, at(2)), [2, 4]);
        assert_eq!(cache.missing(at(2), [2, 3, 101].into_iter()), [1, 3]);
        cache.fill(at(2), [page(1)].iter());
        assert_eq!((cached(&cache, at(1)), cached(&cache, at(2))), (vec![2, 4], vec![1, 2, 4]));
        assert!(cached(&cache, Position { epoch: 1, ..at(2) }).is_empty());

        // The change of page 5 is forgotten.
        for number in 3..50 {
            cache.advance(at(number), Some(vec![if number == 3 { 5 } else { 1 }]));
        }
        cache.fill(at(2), [page(5)].iter());
        assert_eq!(cached(&cache, at(49)), [2, 4]);
        cache.advance(at(50), None);
        cache.fill(at(49), [page(5)].iter());
        assert!(cached(&cache, at(50)).is_empty());
    }

    #[test]
    fn databases_share_the_bound_and_used_pages_stay() {
        let shared = PageCache::new(4 * page(1).bytes());
        let [first, second] = [(); 2].map(|()| DatabaseCache::new(shared.clone()));
        first.advance(at(1), None);
        second.advance(at(1), None);
        first.fill(at(1), [page(1)].iter());
        for number in 2..50 {
            assert!(first.get(at(1), 1).is_some());
            second.fill(at(1), [page(number)].iter());
        }
        assert_eq!((cached(&first, at(1)).len(), cached(&second, at(1)).len()), (1, 3));
        drop(second);
        assert_eq!(shared.0.lock().bytes, page(1).bytes());
    }
}
