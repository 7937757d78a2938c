//! A server's flags for scheduled snapshots.

use std::path::Path;

use naru_plane::{SnapshotDestination, SnapshotSchedule};

use super::source;
use crate::args::SnapshotArgs;

/// The schedule of the flags; `None` without one. Reads the key and the credentials, but sends no request: a bucket that is
/// down must not keep a server from starting.
pub fn schedule(args: &SnapshotArgs, data_dir: &Path) -> anyhow::Result<Option<SnapshotSchedule>> {
    let Some(interval) = args.interval else { return Ok(None) };
    let destination = match args.snapshot_bucket.as_deref().zip(args.snapshot_key_file.as_deref()) {
        Some((url, key_file)) => {
            SnapshotDestination::Bucket(source::bucket(url, key_file, args.snapshot_s3_env_file.as_deref())?)
        }
        None => {
            SnapshotDestination::Directory(args.dir.clone().unwrap_or_else(|| data_dir.join("snapshots")))
        }
    };
    Ok(Some(SnapshotSchedule { interval, retention: args.retention.get(), destination }))
}
