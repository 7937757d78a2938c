//! Opens a snapshot in a file or a bucket, and reads it with a progress line.

use std::{io, path::Path, sync::Arc};

use anyhow::{Context as _, ensure};
use naru_backup::{Bucket, OnProgress, RestoreError, SnapshotKey, SnapshotSource, StoreKeys, Summary};
use naru_oci_fallback::Progress;
use naru_project::dotenv;
use tokio_util::sync::CancellationToken;

use crate::{args::RestoreArgs, progress::shown};

/// The bucket of the flags. A file of variables replaces the environment, so that two sets of credentials never mix.
pub fn bucket(url: &str, key_file: &Path, env_file: Option<&Path>) -> anyhow::Result<Bucket> {
    let key = SnapshotKey::read(key_file)?;
    let variables = env_file.map(dotenv::read).transpose()?;
    let variable = |name: &str| match &variables {
        Some(variables) => variables.get(name).cloned(),
        None => std::env::var(name).ok(),
    };
    Ok(Bucket::new(url, variable, key)?)
}

pub async fn open(args: &RestoreArgs, shutdown: &CancellationToken) -> anyhow::Result<Arc<SnapshotSource>> {
    let (key_file, env_file) = (args.snapshot_key_file.as_deref(), args.snapshot_s3_env_file.as_deref());
    let Some(url) = args.snapshot.to_str().filter(|text| text.starts_with(Bucket::SCHEME)) else {
        ensure!(env_file.is_none(), "--snapshot-s3-env-file has no effect on a file; leave it out");
        let key = match &args.encryption_provider_config {
            Some(config) => store_key(config, &args.snapshot)?,
            None => key_file.map(SnapshotKey::read).transpose()?,
        };
        return Ok(Arc::new(SnapshotSource::file(&args.snapshot, key)?));
    };
    let key_file =
        key_file.context("snapshots in a bucket are encrypted: name their key with --snapshot-key-file")?;
    let bucket = bucket(url, key_file, env_file)?;
    let found = shutdown.run_until_cancelled(bucket.snapshot()).await.context("interrupted")?;
    let source = found.with_context(|| format!("cannot restore from {}", bucket.url()))?;
    eprintln!("naru: reading {}", source.name);
    Ok(Arc::new(source))
}

/// The key of `snapshot` among those of the encryption configuration `config`; `None` if it is plain.
fn store_key(config: &Path, snapshot: &Path) -> anyhow::Result<Option<SnapshotKey>> {
    let mut keys = StoreKeys::default();
    keys.load(config)?;
    Ok(keys.find(snapshot).with_context(|| format!("cannot read {}", snapshot.display()))?.cloned())
}

pub async fn verify(source: &Arc<SnapshotSource>, shutdown: &CancellationToken) -> anyhow::Result<Summary> {
    read("checking the snapshot", source, shutdown, SnapshotSource::verify).await
}

/// Runs `work`, which reads `source` once, on a blocking thread. Shows its progress, and cancels it at shutdown.
pub async fn read<T: Send + 'static>(
    what: &str,
    source: &Arc<SnapshotSource>,
    shutdown: &CancellationToken,
    work: impl FnOnce(&SnapshotSource, OnProgress<'_>) -> Result<T, RestoreError> + Send + 'static,
) -> anyhow::Result<T> {
    let progress = Progress::default();
    progress.begin(source.size);
    let (source, counted, shutdown) = (source.clone(), progress.clone(), shutdown.clone());
    let working = tokio::task::spawn_blocking(move || {
        work(&source, &|bytes| {
            counted.add(bytes);
            if shutdown.is_cancelled() { Err(io::Error::other("interrupted")) } else { Ok(()) }
        })
    });
    Ok(shown(what, &progress, working).await??)
}
