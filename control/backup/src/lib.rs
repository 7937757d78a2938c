//! Snapshots of the whole cluster, made while it runs: their format, their encryption, and buckets that keep them.
//!
//! A snapshot is a tar archive, so that other tools can look into it. Its members, in this order:
//!
//! - `naru-snapshot.json`: the version of the format, and what was saved when
//! - `files/PATH`: files of the cluster's data directory, such as keys, addresses and images
//! - `objects`: all objects, as [`naru_store::Export`] has them
//! - `values`: the guests' key-value store in the same form, if it has values
//! - `data/NAMESPACE/UID/N`: the data store, as [`naru_data_client::Record`]s in postcard's encoding, each with its length
//!   (32 bits, little-endian) in front. A tar header states its member's size, so a namespace has many small members.
//! - `contents.json`: the [`Contents`], with the volumes that are left out
//! - `sha256`: the checksum of all bytes before this member
//!
//! **Invariants:** writing and reading take one pass, and memory that does not grow with the data store. A snapshot is
//! complete only with its checksum.
//!
//! Not here: logs; the content of the backups of volumes, which are files of their own; the schedule (`naru-plane`).

mod application; // The data of one application.
mod bucket;
mod contents;
mod encryption;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod read;
mod records; // The members with the data store's records.
mod restore;
mod save;
mod series; // Names and their order.
mod store_keys; // Encryption with the keys of the store.
mod stream;
#[cfg(test)]
mod tests;
mod volumes; // Backups of volumes, beside the snapshots.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use application::{ApplicationData, ApplicationTarget, StoredValue, WriteValuesError};
pub use bucket::{Bucket, BucketError};
pub use contents::Contents;
pub use encryption::{DecryptionError, ReadKeyError, SnapshotKey};
pub use read::{OnProgress, RestoreError, SnapshotSource, Summary};
pub use restore::{RESTORED_MARKER, Restored, finish_restore};
pub use save::{Backup, BackupSources, ClusterState, CollectError};
pub use series::{Serial, corrected_time, time_until_due};
pub use store_keys::{FindKeyError, StoreKeys};
pub use stream::Pieces;
pub use volumes::{BackupKind, SnapshotDestination, StoredBackup, VolumeBackups};

/// The version of the format. Increase it when earlier builds could no longer read what this one writes. The formats 1 to 4
/// need no conversion: they have some of the same members.
const FORMAT: u32 = 5;
const ABOUT: &str = "naru-snapshot.json";
const FILES: &str = "files";
const OBJECTS: &str = "objects";
const VALUES: &str = "values";
const DATA: &str = "data";
const CONTENTS: &str = "contents.json";
const CHECKSUM: &str = "sha256";
/// Size in bytes of the last tar entry and the end-of-archive marker: a header, a block with the checksum, and two
/// empty blocks.
const TAIL_BYTES: u64 = 4 * BLOCK;
const BLOCK: u64 = 512;
/// The size of reads and writes.
const PIECE_BYTES: usize = 256 << 10;
/// The restored file with the keys for encryption at rest.
const ENCRYPTION: &str = "encryption.yaml";
const NAMESPACES: &str = "namespaces";

/// The snapshot's metadata, stored as its first tar entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    format: u32,
    /// The revision of the objects.
    pub revision: u64,
    /// Has a default so that the version of any snapshot can be read.
    #[serde(default, rename = "valuesRevision")]
    values_revision: u64,
    pub created: Timestamp,
}
