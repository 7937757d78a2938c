//! Pushes an image to a registry. What the registry has already is not sent again.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio_util::io::ReaderStream;

use crate::{
    ImageStore, Progress, PullAuth, PullError, Reach,
    download::blocking,
    hosts::Host,
    manifest::Descriptor,
    package::Package,
    reference::parse,
    registry::{Access, Registry, RegistryError},
};

/// The maximum number of concurrent blob uploads.
const PARALLEL: usize = 4;
/// The base timeout of every upload, and the minimum speed in bytes per second for long ones.
const TIMEOUT: Duration = Duration::from_mins(1);
const LEAST_SPEED: u64 = 64 << 10;

pub(crate) async fn push(
    store: &ImageStore,
    reference: &str,
    to: &str,
    auth: PullAuth,
    progress: &Progress,
) -> Result<String, PullError> {
    let target = parse(to)?;
    let refused = |reason: String| PullError::Push { image: to.to_owned(), reason };
    let hosts = Host::of(&target, &store.settings().registries).map_err(refused)?;
    let host = hosts.into_iter().find(|host| !host.is_mirror);
    let host = host.ok_or_else(|| refused("the settings of its registry don't allow it".to_owned()))?;
    let registry = Registry::new(&host, &target, auth, Access::Push, Reach::Anywhere)
        .map_err(|failure| failure.pushing(to))?;

    let (source, name) = (store.clone(), reference.to_owned());
    let package = blocking(move || Package::of(&source, &name)).await?;
    if target.digest().is_some_and(|pinned| pinned != package.digest) {
        return Err(refused(format!("its digest in a registry is {}: use that, or a tag", package.digest)));
    }
    let blobs = package.blobs();
    progress.begin(blobs.iter().map(|blob| blob.size).sum());
    let uploads: Vec<_> = blobs.iter().map(|blob| upload(store, &registry, blob, progress)).collect();
    let uploaded = stream::iter(uploads).buffer_unordered(PARALLEL).try_collect::<()>().await;
    uploaded.map_err(|failure| failure.pushing(to))?;
    let tag = target.tag().unwrap_or(&package.digest);
    let put = registry.put_manifest(tag, &package.manifest.media_type, package.bytes.clone());
    in_time(store, put).await.map_err(|failure| failure.pushing(to))?;
    Ok(package.digest)
}

async fn upload(
    store: &ImageStore,
    registry: &Registry,
    blob: &Descriptor,
    progress: &Progress,
) -> Result<(), RegistryError> {
    if in_time(store, registry.has_blob(&blob.digest)).await? {
        progress.add(blob.size);
        return Ok(());
    }
    let file = store.dirs().open(&blob.digest);
    let file =
        file.map_err(|error| RegistryError::Refused(format!("{} is missing here: {error}", blob.digest)))?;
    let progress = progress.clone();
    let chunks = ReaderStream::with_capacity(tokio::fs::File::from_std(file), 128 * 1024)
        .inspect_ok(move |chunk| progress.add(chunk.len() as u64));
    let upload = registry.upload(&blob.digest, blob.size, reqwest::Body::wrap_stream(chunks));
    let limit = TIMEOUT + Duration::from_secs(blob.size / LEAST_SPEED);
    let late =
        |_| RegistryError::Interrupted(format!("uploading {} took longer than {limit:?}", blob.digest));
    tokio::time::timeout(limit, upload).await.map_err(late)?
}

/// Applies the timeout of a short request, which may have to authenticate first.
async fn in_time<T>(
    store: &ImageStore,
    request: impl Future<Output = Result<T, RegistryError>>,
) -> Result<T, RegistryError> {
    let limit = 2 * store.settings().limits.stall;
    let late = |_| RegistryError::Interrupted(format!("the registry did not respond within {limit:?}"));
    tokio::time::timeout(limit, request).await.map_err(late)?
}
