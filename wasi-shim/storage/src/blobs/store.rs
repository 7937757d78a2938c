//! The blob store of a pod's container: limits, events, and the operations that are the same on every backend.

use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use naru_wasm_engine::{BackendCall, ContainerContext};
use naru_wasm_settings::BlobStore;

use super::backend::{Backend, BlobError, CHUNK_BYTES, Chunks, ContainerName, ObjectPath, Pages};
use crate::memory::{self, size_of_names};

/// The memory of an open transfer or listing, without its data.
const TRANSFER_BYTES: usize = 32 << 10;
/// The data that a backend may read ahead of the guest.
const READ_AHEAD_BYTES: u64 = 2 * CHUNK_BYTES as u64;

pub struct Blobs {
    pub(super) backend: Box<dyn Backend>,
    pub(super) context: Arc<ContainerContext>,
}

impl Blobs {
    pub(super) fn new(backend: Box<dyn Backend>, context: &Arc<ContainerContext>) -> Self {
        Self { backend, context: context.clone() }
    }

    pub async fn create_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        if matches!(&self.context.settings.blob_store, BlobStore::Directory(dir) if dir.is_temporary) {
            let message = "blobs are lost when the container exits: name a replicated store with the pod's annotation \
                           wasm.naru.dev/blobs, mount a volume at /.naru/blobs, or name an S3 bucket in runtime-config.toml";
            self.context.warn("TemporaryBlobStore", message);
        }
        self.backend.create_container(container).await
    }

    pub async fn delete_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        self.clear(container).await?;
        self.backend.delete_empty_container(container).await
    }

    pub async fn clear(&self, container: &ContainerName) -> Result<(), BlobError> {
        let mut pages = self.list(container).await?;
        while let Some(names) = pages.try_next().await? {
            self.delete(container, names).await?;
        }
        Ok(())
    }

    pub async fn delete(&self, container: &ContainerName, names: Vec<String>) -> Result<(), BlobError> {
        let _held = memory::hold(&self.context.memory, size_of_names(&names))?;
        let objects = names.into_iter().map(|name| container.object(name)).collect::<Result<_, _>>()?;
        self.backend.delete(container, objects).await
    }

    /// Lists the objects that have valid names.
    pub async fn list(&self, container: &ContainerName) -> Result<Pages, BlobError> {
        let (reserved, container) = (self.reserve_transfer()?, container.clone());
        let pages = self.backend.list(&container).await?.map_ok(move |mut names| {
            names.retain(|name| container.object(name.clone()).is_ok());
            names
        });
        Ok(with_guard(pages.boxed(), reserved))
    }

    /// The size and the content of a part of an object. Both offsets are inclusive.
    pub async fn get(&self, path: &ObjectPath, first: u64, last: u64) -> Result<(u64, Chunks), BlobError> {
        let range = first..last.saturating_add(1);
        if range.is_empty() {
            return Err(BlobError::Rejected("invalid range: its start is after its end".into()));
        }
        let reserved = self.reserve_transfer()?;
        let (size, chunks) = self.backend.get(path, range).await?;
        let held = memory::hold(&self.context.memory, size.min(READ_AHEAD_BYTES) as usize)?;
        Ok((size, with_guard(chunks, (reserved, held))))
    }

    pub async fn copy(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        let _reserved = (self.reserve_transfer()?, memory::hold(&self.context.memory, CHUNK_BYTES)?);
        self.check_ends(from, to).await?;
        if from == to { Ok(()) } else { self.backend.copy(from, to).await }
    }

    pub async fn rename(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        self.check_ends(from, to).await?;
        if from == to { Ok(()) } else { self.backend.rename(from, to).await }
    }

    /// Counts a file or connection and its buffers, until the result is dropped.
    pub fn reserve_transfer(&self) -> Result<impl Send + use<>, BlobError> {
        let too_many = || BlobError::Rejected("too many files, sockets and blobs are open".into());
        let file = self.context.open_files.reserve().ok_or_else(too_many)?;
        Ok((file, memory::hold(&self.context.memory, TRANSFER_BYTES)?))
    }

    /// Gives the pod an event if the error is a fault, and returns the error for the guest.
    pub fn report(&self, error: BlobError) -> String {
        match &error {
            BlobError::NoSuchContainer | BlobError::NoSuchObject | BlobError::PreconditionFailed => {}
            BlobError::Rejected(message) => self.context.warn("BlobStoreRejected", message),
            BlobError::Failed(message) => self.context.warn("BlobStoreFailed", message),
        }
        error.to_string()
    }

    /// Runs an operation, and reports its error.
    pub async fn reported<T>(
        &self,
        operation: impl Future<Output = Result<T, BlobError>>,
    ) -> Result<T, String> {
        operation.await.map_err(|error| self.report(error))
    }

    /// As [`Blobs::reported`], for an operation on `container` that is also a span.
    pub async fn traced<T>(
        &self,
        name: &'static str,
        container: &str,
        operation: impl Future<Output = Result<T, BlobError>>,
    ) -> Result<T, String> {
        self.context.trace(call(name, container), self.reported(operation)).await
    }

    /// Checks that the source and the destination's container exist.
    async fn check_ends(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        self.backend.info(from).await?;
        self.backend.container_created_at(&to.container).await.map(drop)
    }
}

pub fn call<'a>(operation: &'static str, container: &'a str) -> BackendCall<'a> {
    let backend = naru_records::Backend::Blob;
    BackendCall {
        backend,
        system: "blobstore",
        operation: operation.into(),
        peer: container,
        statement: None,
    }
}

/// A fused stream that owns `guard`.
fn with_guard<T: 'static>(
    stream: BoxStream<'static, T>,
    guard: impl Send + 'static,
) -> BoxStream<'static, T> {
    stream.inspect(move |_| _ = &guard).fuse().boxed()
}
