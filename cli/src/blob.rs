//! `naru blob export`: saves an application's blobs as files for S3's tools.
//!
//! A blob becomes `objects/KEY`. Some keys cannot be paths, such as `a/b` beside `a`. Those blobs become `extra/NUMBER`, and
//! `extra.tsv` has a line with each number and its key.
//!
//! **Invariant:** the export has every blob of one moment, or fails. Names are a tenant's input, and never lead out of the directory.

use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, ErrorKind, Write as _},
    path::Path,
    pin::pin,
};

use anyhow::{Context as _, bail, ensure};
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use naru_data_client::{
    DataService, Error,
    blobs::{BlobOperation, BlobResponse, CHUNK_BYTES, ObjectHead, ObjectName},
};
use naru_oci_fallback::Progress;
use naru_wasi_shim::{s3_marker_key, s3_object_key};

use crate::{
    args::BlobCommand,
    export, output,
    progress::{human_size, shown},
    signals,
};

const EXTRA_KEYS: &str = "extra.tsv";
const CONCURRENT_DOWNLOADS: usize = 4;

struct BlobStore<'a> {
    service: &'a dyn DataService,
    name: &'a str,
    /// Counts the downloaded bytes.
    progress: Progress,
}

/// The directory of an export. It is new and private, so it has no links.
struct ExportDir<'a> {
    path: &'a Path,
    extra_keys: File,
    extra_count: u64,
}

pub async fn run(BlobCommand::Export { dir, target }: BlobCommand) -> anyhow::Result<()> {
    export::check_absent(&dir)?;
    let (application, cluster) = (target.application()?, target.connect().await?);
    let store = BlobStore { service: &*cluster.service, name: &application, progress: Progress::default() };
    let (shutdown, draft) = (signals::shutdown_token()?, export::draft_dir(&dir)?);
    let saving = shown("exporting the blobs", &store.progress, store.save(draft.path()));
    let saved = shutdown.run_until_cancelled(saving).await.context("interrupted")?;
    let (count, extra_count) = saved.with_context(|| format!("cannot export the blobs of {application}"))?;
    export::publish_dir(draft, &dir)?;
    if extra_count > 0 {
        let list = dir.join(EXTRA_KEYS);
        eprintln!(
            "naru: {extra_count} of the keys cannot be paths: also upload the files that {} lists",
            list.display()
        );
    }
    let size = human_size(store.progress.done());
    output::say(format_args!("exported the blobs of {application} to {}: {count} ({size})", dir.display()))
}

impl BlobStore<'_> {
    /// Returns the number of blobs, and that of the extra files.
    async fn save(&self, path: &Path) -> anyhow::Result<(u64, u64)> {
        let before = self.fingerprint().await?;
        let (mut dir, mut count, mut has_containers) = (ExportDir::new(path)?, 0, false);
        let mut containers = pin!(self.names(None));
        while let Some(container) = containers.try_next().await? {
            has_containers = true;
            dir.create(&s3_marker_key(&container)?)?;
            let create = |object: Result<String, Error>| {
                let name = ObjectName { container: container.clone(), object: object? };
                count += 1;
                anyhow::Ok((dir.create(&s3_object_key(&name.container, &name.object)?)?, name))
            };
            let files = self.names(Some(container.clone())).map(create);
            files
                .try_for_each_concurrent(CONCURRENT_DOWNLOADS, |(file, name)| async move {
                    let saved = self.download(&name, file).await;
                    saved.with_context(|| {
                        format!("cannot save {:?} of the container {:?}", name.object, name.container)
                    })
                })
                .await?;
        }
        ensure!(has_containers, "the cluster's data store has none");
        ensure!(before.0 == count && self.fingerprint().await? == before, export::DataChanged);
        Ok((count, dir.extra_count))
    }

    /// The number of blobs, and a hash of all names and content ids. Each upload has a new id.
    async fn fingerprint(&self) -> anyhow::Result<(u64, u64)> {
        let (mut count, mut hasher) = (0, DefaultHasher::new());
        let mut containers = pin!(self.names(None));
        while let Some(container) = containers.try_next().await? {
            container.hash(&mut hasher);
            let identify = |object: Result<String, Error>| {
                let container = container.clone();
                async move {
                    let name = ObjectName { container, object: object? };
                    anyhow::Ok((self.head(&name).await?.content, name.object))
                }
            };
            let mut blobs =
                pin!(self.names(Some(container.clone())).map(identify).buffered(CONCURRENT_DOWNLOADS));
            while let Some(blob) = blobs.try_next().await? {
                blob.hash(&mut hasher);
                count += 1;
            }
        }
        Ok((count, hasher.finish()))
    }

    /// The head of a blob that has just been listed.
    async fn head(&self, name: &ObjectName) -> anyhow::Result<ObjectHead> {
        match self.service.blob(self.name, BlobOperation::Open { name: name.clone(), offset: None }).await {
            Ok(BlobResponse::Object { head, .. }) => Ok(head),
            Ok(_) => Err(Error::unexpected_response().into()),
            Err(Error::NotFound(_)) => Err(export::DataChanged.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// The names of a container's objects or, with `None`, of the containers.
    fn names(&self, container: Option<String>) -> impl Stream<Item = Result<String, Error>> {
        let pages = stream::try_unfold(None, move |after: Option<String>| {
            let list = match container.clone() {
                Some(container) => BlobOperation::List { container, after },
                None => BlobOperation::ListContainers { after },
            };
            async move {
                let BlobResponse::Names(names) = self.service.blob(self.name, list).await? else {
                    return Err(Error::unexpected_response());
                };
                let last = names.last().cloned();
                Ok(last.map(|last| (stream::iter(names).map(Ok::<_, Error>), Some(last))))
            }
        });
        pages.try_flatten()
    }

    async fn download(&self, name: &ObjectName, mut file: File) -> anyhow::Result<()> {
        let head = self.head(name).await?;
        for index in 0..head.size.div_ceil(CHUNK_BYTES as u64) as u32 {
            let read = BlobOperation::Read { content: head.content, index };
            let BlobResponse::Chunk(chunk) = self.service.blob(self.name, read).await? else {
                bail!(Error::unexpected_response());
            };
            file.write_all(&chunk)?;
            self.progress.add(chunk.len() as u64);
        }
        ensure!(file.metadata()?.len() == head.size, Error::unexpected_response());
        Ok(())
    }
}

impl<'a> ExportDir<'a> {
    fn new(path: &'a Path) -> io::Result<Self> {
        Ok(Self { path, extra_keys: File::create_new(path.join(EXTRA_KEYS))?, extra_count: 0 })
    }

    /// Creates the file for a key, which must be a relative path without `..` or control characters.
    fn create(&mut self, key: &str) -> io::Result<File> {
        use ErrorKind::{AlreadyExists, InvalidFilename, NotADirectory};
        match create_with_parents(&self.path.join("objects").join(key)) {
            Err(error) if matches!(error.kind(), AlreadyExists | InvalidFilename | NotADirectory) => {
                self.extra_count += 1;
                writeln!(self.extra_keys, "{}\t{key}", self.extra_count)?;
                create_with_parents(&self.path.join(format!("extra/{}", self.extra_count)))
            }
            created => created,
        }
    }
}

fn create_with_parents(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    File::create_new(path)
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use naru_data_client::{Id, Request, Response};

    use super::*;

    /// One container with one empty blob, whose content id comes from the function.
    struct OneBlob(fn() -> Id);

    impl DataService for OneBlob {
        fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
            let response = match request {
                Request::Blob(
                    _,
                    BlobOperation::ListContainers { after } | BlobOperation::List { after, .. },
                ) => BlobResponse::Names(Vec::from_iter(after.is_none().then(|| "a".to_owned()))),
                _ => BlobResponse::Object {
                    head: ObjectHead { content: self.0(), size: 0, created: 0 },
                    chunk: None,
                },
            };
            Box::pin(std::future::ready(Ok(Response::Blob(response))))
        }
    }

    #[tokio::test]
    async fn an_export_fails_if_a_blob_is_replaced_meanwhile() {
        let save = async |service: OneBlob| {
            let dir = tempfile::tempdir().unwrap();
            let store = BlobStore { service: &service, name: "shop", progress: Progress::default() };
            store.save(dir.path()).await
        };
        assert_eq!(save(OneBlob(Id::default)).await.unwrap(), (1, 0));
        assert!(save(OneBlob(Id::random)).await.unwrap_err().is::<export::DataChanged>());
    }
}
