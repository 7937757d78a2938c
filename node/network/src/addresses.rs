//! Pod addresses of this node, from the range that the agent hands down.
//!
//! Invariant: an address is given to one pod at a time. Released addresses come back as late as possible, so that
//! a connection meant for an old pod does not reach a new one. So do those of the last runtime process, which
//! EndpointSlices still have for a while.

use std::{
    collections::HashSet,
    fs::{self, File},
    hash::{BuildHasher as _, RandomState},
    io, mem,
    net::Ipv4Addr,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
};

use ipnet::Ipv4Net;
use naru_files::durable::{self, Flush};

/// The number of addresses that an [`AddressRecord`] tells apart.
const SLOTS: usize = 1 << 16;

#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("\"{0}\" is no IPv4 range such as 10.1.0.0/24")]
    InvalidRange(String),
    #[error("the node has no pod CIDR yet")]
    NoRange,
    #[error("all {0} addresses of the node's pod CIDR are in use")]
    Exhausted(u32),
    /// Without the record, the next process could give the address to another pod while requests still arrive for it.
    #[error("the node cannot record it: {0}; check the disk of its data directory")]
    Unrecorded(#[source] io::Error),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range {
    first: u32,
    count: u32,
}

#[derive(Debug, Default)]
pub(super) struct AddressPool {
    range: Option<Range>,
    /// The offset in a range at which allocation starts.
    begin: u32,
    next: u32,
    used: HashSet<Ipv4Addr>,
    record: Option<AddressRecord>,
}

/// The state record for the next process: one byte for each slot, which is 1 while its address is in use, and then the offset
/// of the next allocation. It is changed in place, so that it needs no space on a full disk.
#[derive(Debug)]
struct AddressRecord {
    file: Arc<File>,
    /// The slots as the last process left them. Each is cleared when allocation has skipped it once.
    earlier: Vec<u8>,
}

impl AddressPool {
    /// Starts at a random offset, for lack of a record of the addresses that an earlier process gave to other pods.
    pub(super) fn anywhere() -> Self {
        Self { begin: RandomState::new().hash_one(()) as u32, ..Self::default() }
    }

    /// Continues where the process that wrote this file stopped, and writes it from now on. To be called before
    /// [`Self::set_range`].
    pub(super) fn open_record(&mut self, path: &Path) -> io::Result<()> {
        let mut earlier = fs::read(path).unwrap_or_default();
        if let Some(next) = earlier.get(SLOTS..).and_then(|rest| <[u8; 4]>::try_from(rest).ok()) {
            self.begin = u32::from_be_bytes(next);
        } else {
            earlier = vec![0; SLOTS];
            earlier.extend(self.begin.to_be_bytes());
            durable::replace(path, &earlier, 0o600, Flush::ToDisk)?;
        }
        self.record = Some(AddressRecord { file: File::options().write(true).open(path)?.into(), earlier });
        Ok(())
    }

    /// The file of the record, so that it can be flushed without a lock on the pool.
    pub(super) fn record_file(&self) -> Option<Arc<File>> {
        self.record.as_ref().map(|record| Arc::clone(&record.file))
    }

    /// Allocates from `cidr` from now on. Addresses in use stay valid.
    pub(super) fn set_range(&mut self, cidr: &str) -> Result<(), AddressError> {
        // In a dual-stack cluster the ranges come as a list; the first is the primary one.
        let first = cidr.split(',').next().unwrap_or_default().trim();
        let range = parse(first).ok_or_else(|| AddressError::InvalidRange(cidr.to_owned()))?;
        if self.range != Some(range) {
            self.range = Some(range);
            self.next = self.begin % range.count;
        }
        Ok(())
    }

    pub(super) fn cidr(&self) -> Option<Ipv4Net> {
        let Range { first, count } = self.range?;
        // The network and broadcast addresses are not counted.
        Ipv4Net::new((first - 1).into(), 32 - (count + 2).ilog2() as u8).ok()
    }

    pub(super) fn has_range(&self) -> bool {
        self.range.is_some()
    }

    /// An arbitrary address in the range, used to identify the cluster's address block in loopback mode.
    pub(super) fn sample(&self) -> Option<Ipv4Addr> {
        self.range.map(|range| Ipv4Addr::from(range.first))
    }

    pub(super) fn allocate(&mut self) -> Result<Ipv4Addr, AddressError> {
        let range = self.range.ok_or(AddressError::NoRange)?;
        // The second round takes the addresses of the last process, too.
        for _ in 0..2 * range.count {
            let address = Ipv4Addr::from(range.first + self.next);
            self.next = (self.next + 1) % range.count;
            if self.used.contains(&address) || self.record.as_mut().is_some_and(|record| record.skip(address))
            {
                continue;
            }
            if let Some(record) = &self.record {
                record.mark(address, self.next).map_err(AddressError::Unrecorded)?;
            }
            self.used.insert(address);
            return Ok(address);
        }
        Err(AddressError::Exhausted(range.count))
    }

    pub(super) fn keep(&mut self, address: Ipv4Addr) {
        self.used.insert(address);
    }

    pub(super) fn release(&mut self, address: Ipv4Addr) {
        self.used.remove(&address);
        if let Some(record) = &self.record {
            record.clear(address);
        }
    }
}

impl AddressRecord {
    /// Returns true, once, for an address that the last process had in use.
    fn skip(&mut self, address: Ipv4Addr) -> bool {
        let was_used = mem::take(&mut self.earlier[slot(address)]) != 0;
        if was_used {
            self.clear(address);
        }
        was_used
    }

    fn mark(&self, address: Ipv4Addr, next: u32) -> io::Result<()> {
        self.file.write_all_at(&[1], slot(address) as u64)?;
        self.file.write_all_at(&next.to_be_bytes(), SLOTS as u64)
    }

    /// A failure only makes the next process reuse the address later.
    fn clear(&self, address: Ipv4Addr) {
        if let Err(error) = self.file.write_all_at(&[0], slot(address) as u64) {
            tracing::debug!(%error, "cannot update the record of pod addresses");
        }
    }
}

fn slot(address: Ipv4Addr) -> usize {
    address.to_bits() as usize % SLOTS
}

/// Parses a CIDR into its usable addresses, excluding the network and broadcast addresses.
fn parse(cidr: &str) -> Option<Range> {
    let range: Ipv4Net = cidr.parse().ok()?;
    if !(8..=30).contains(&range.prefix_len()) || range != range.trunc() {
        return None;
    }
    let (first, last) = (u32::from(range.network()) + 1, u32::from(range.broadcast()));
    Some(Range { first, count: last - first })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(cidr: &str) -> AddressPool {
        let mut pool = AddressPool::default();
        pool.set_range(cidr).unwrap();
        pool
    }

    #[test]
    fn released_pod_addresses_are_reused_last() {
        let mut pool = pool("127.5.0.0/29");
        let given: Vec<_> = (0..6).map(|_| pool.allocate().unwrap()).collect();
        assert_eq!(given.iter().collect::<HashSet<_>>().len(), 6);
        assert_eq!((given[0], given[5]), (Ipv4Addr::new(127, 5, 0, 1), Ipv4Addr::new(127, 5, 0, 6)));
        assert!(matches!(pool.allocate(), Err(AddressError::Exhausted(6))));
        pool.release(given[4]);
        pool.release(given[1]);
        assert_eq!([pool.allocate().unwrap(), pool.allocate().unwrap()], [given[1], given[4]]);
    }

    #[test]
    fn a_released_address_rests_while_others_are_free() {
        let mut pool = pool("127.5.0.0/24");
        let first = pool.allocate().unwrap();
        pool.release(first);
        assert_ne!(pool.allocate().unwrap(), first);
    }

    #[test]
    fn the_address_of_an_earlier_pod_is_not_given_to_another() {
        let mut pool = AddressPool::default();
        pool.keep(Ipv4Addr::new(127, 5, 0, 1));
        pool.set_range("127.5.0.0/24").unwrap();
        assert_eq!(pool.allocate().unwrap(), Ipv4Addr::new(127, 5, 0, 2));
    }

    #[test]
    fn the_addresses_of_the_last_process_are_reused_last() {
        let dir = tempfile::tempdir().unwrap();
        let start = || {
            let mut pool = AddressPool::default();
            pool.open_record(&dir.path().join("record")).unwrap();
            pool.set_range("127.5.0.0/29").unwrap();
            pool
        };
        let allocate = |pool: &mut AddressPool, count: usize| -> Vec<u8> {
            (0..count).map(|_| pool.allocate().unwrap().octets()[3]).collect()
        };
        let mut first = start();
        assert_eq!(allocate(&mut first, 4), [1, 2, 3, 4]);
        first.release(Ipv4Addr::new(127, 5, 0, 2));
        first.release(Ipv4Addr::new(127, 5, 0, 4));
        assert_eq!(allocate(&mut start(), 1), [5]);
        let mut third = start();
        assert_eq!(allocate(&mut third, 6), [6, 2, 4, 1, 3, 5]);
        assert!(matches!(third.allocate(), Err(AddressError::Exhausted(6))));
        assert_eq!(allocate(&mut start(), 1), [6]);
    }

    #[test]
    fn an_address_that_cannot_be_recorded_is_not_allocated() {
        let mut pool = pool("127.5.0.0/24");
        let file = File::options().write(true).open("/dev/full").unwrap().into();
        pool.record = Some(AddressRecord { file, earlier: vec![0; SLOTS] });
        assert!(matches!(pool.allocate(), Err(AddressError::Unrecorded(_))));
        assert!(pool.used.is_empty());
    }

    #[test]
    fn setting_the_same_pod_range_again_changes_nothing() {
        let mut pool = pool("127.5.0.0/24");
        let first = pool.allocate().unwrap();
        pool.set_range("127.5.0.0/24").unwrap();
        assert_ne!(pool.allocate().unwrap(), first);
    }

    #[test]
    fn invalid_pod_ranges_are_refused() {
        for cidr in ["", "127.5.0.0", "127.5.0.1/24", "127.5.0.0/33", "fd00::/64"] {
            assert!(AddressPool::default().set_range(cidr).is_err(), "{cidr}");
        }
        assert!(matches!(AddressPool::default().allocate(), Err(AddressError::NoRange)));
    }
}
