//! Scheduled snapshots: a server's flags for them, and the warnings of `naru status`.

use std::{path::Path, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, api::GetParams};
use naru_plane::{BucketStatus, SnapshotDestination, SnapshotSchedule};

use super::source;
use crate::{args::SnapshotArgs, output};

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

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

/// Warns if snapshots do not reach their bucket, or soon may not. Says nothing to users who may not read their status.
pub async fn warn_of_problems(client: &kube::Client) {
    let (maps, any) =
        (Api::<ConfigMap>::namespaced(client.clone(), BucketStatus::NAMESPACE), GetParams::any());
    let Ok(Ok(map)) = tokio::time::timeout(STATUS_TIMEOUT, maps.get_with(BucketStatus::NAME, &any)).await
    else {
        return;
    };
    for problem in BucketStatus::of(&map).problems(Timestamp::now()) {
        eprintln!("naru: warning: {}", output::printable(&problem, &[]));
    }
}
