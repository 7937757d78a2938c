//! A running checksum of the commands that a member has applied, and of their outcomes.
//!
//! It is stored with the state and sent with snapshots. Two that have differed once go on differing, so any later entry shows it.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{
    Command, Reply,
    codec::{self, Writer},
};

/// The number of entries by which a member may lag and still be compared.
const KEPT: usize = 8192;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(pub u32);

/// The digests after the latest entries, by ascending index.
pub struct RecentDigests(Mutex<VecDeque<(u64, Digest)>>);

impl Digest {
    /// The digest after a further command.
    pub fn after(self, command: &Command, reply: &Reply) -> Self {
        if command.precedes_digests {
            return self;
        }
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        let mut writer = Writer::default();
        codec::write_command(&mut writer, command, None);
        for outcome in &reply.0 {
            let (rejected, entries) = match outcome {
                Ok(entries) => (None, entries.as_slice()),
                Err(conflict) => (Some(conflict.index), std::slice::from_ref(&conflict.current)),
            };
            writer.u8(rejected.is_some().into());
            writer.u32(rejected.unwrap_or_default());
            for entry in entries.iter().flatten() {
                writer.u64(entry.revision.0);
                hasher.update(&entry.json);
            }
        }
        hasher.update(&writer.0);
        Self(hasher.finalize())
    }
}

impl RecentDigests {
    pub fn new(index: u64, digest: Digest) -> Self {
        Self(Mutex::new([(index, digest)].into()))
    }

    /// Ignores an entry that is applied again.
    pub fn record(&self, index: u64, digest: Digest) {
        let mut recent = self.0.lock();
        if recent.back().is_none_or(|(last, _)| *last < index) {
            if recent.len() == KEPT {
                recent.pop_front();
            }
            recent.push_back((index, digest));
        }
    }

    pub fn latest(&self) -> (u64, Digest) {
        *self.0.lock().back().expect("it begins with one")
    }

    pub fn at(&self, index: u64) -> Option<Digest> {
        let recent = self.0.lock();
        recent.binary_search_by_key(&index, |(index, _)| *index).ok().map(|at| recent[at].1)
    }
}
