//! Copies the blobs of a volume to a store of the cluster.

use std::sync::Arc;

use futures::{TryStreamExt as _, stream};
use naru_data_client::{
    DataService,
    blobs::{BlobOperation, BlobResponse, ObjectName, ObjectWriter},
};
use naru_wasm_engine::{ContainerContext, CopyError, data_service};
use naru_wasm_settings::BlobStore;

use super::{
    backend::{Backend as _, BlobError, CHUNK_BYTES, ContainerName, ObjectPath},
    directory::DirectoryBackend,
};
use crate::memory;

/// The objects that are copied at once. Concurrent writes share one fsync.
const CONCURRENCY: usize = 4;

/// The copy of the container's mounted blobs. It replaces an earlier copy of the same volume, and nothing else.
pub struct BlobCopy {
    context: Arc<ContainerContext>,
    source: DirectoryBackend,
    service: Arc<dyn DataService>,
    store: String,
}

impl BlobCopy {
    /// `None` if the container has no mounted blobs.
    ///
    /// # Errors
    /// Also if the store has other blobs.
    pub async fn begin(context: &Arc<ContainerContext>, store: &str) -> Result<Option<Self>, CopyError> {
        let dir = match &context.settings.blob_store {
            BlobStore::Directory(dir) if !dir.is_temporary => dir,
            _ => return Ok(None),
        };
        let source = DirectoryBackend::new(dir, &context.namespace).map_err(failed)?;
        let copy = Self {
            context: context.clone(),
            source,
            service: data_service(context.host.clone()),
            store: store.into(),
        };
        // The volume records that the store is its copy, before the store gets any.
        let mark = format!(".copied-to-{store}");
        if !copy.source.has_mark(&mark).await.map_err(failed)? {
            if copy.call(BlobOperation::CountContainers).await.map_err(failed)? != BlobResponse::Count(0) {
                return Err(CopyError(format!(
                    "the data store has other blobs of {store} already, which a copy would replace"
                )));
            }
            copy.source.set_mark(&mark).await.map_err(failed)?;
        }
        Ok(Some(copy))
    }

    /// Returns the number of objects.
    pub async fn run(&self) -> Result<usize, CopyError> {
        self.clear().await?;
        self.copy_containers().await.map_err(failed)
    }

    /// Deletes all that has been copied.
    pub async fn clear(&self) -> Result<(), CopyError> {
        while let BlobResponse::Count(1..) = self.call(BlobOperation::Clear).await.map_err(failed)? {}
        Ok(())
    }

    async fn call(&self, operation: BlobOperation) -> Result<BlobResponse, BlobError> {
        Ok(self.service.blob(&self.store, operation).await?)
    }

    async fn copy_containers(&self) -> Result<usize, BlobError> {
        // A chunk as it is read, in the writer's buffer, and encoded.
        let _held = memory::hold(&self.context.memory, CONCURRENCY * 3 * CHUNK_BYTES)?;
        let (mut containers, mut count) = (self.source.containers().await?, 0);
        while let Some(names) = containers.try_next().await? {
            // Guests cannot reach other names, such as that of the uploads.
            for container in names.into_iter().flat_map(ContainerName::new) {
                let created = Some(self.source.container_created_at(&container).await?.saturating_mul(1000));
                self.call(BlobOperation::CreateContainer { container: container.as_str().into(), created })
                    .await?;
                let mut pages = self.source.list(&container).await?;
                while let Some(page) = pages.try_next().await? {
                    let paths: Vec<_> =
                        page.into_iter().filter_map(|name| container.object(name).ok()).map(Ok).collect();
                    count += paths.len();
                    stream::iter(paths)
                        .try_for_each_concurrent(CONCURRENCY, |path| self.copy_object(path))
                        .await?;
                    self.context.log_line(&format!("blobs so far: {count}"));
                }
            }
        }
        Ok(count)
    }

    async fn copy_object(&self, path: ObjectPath) -> Result<(), BlobError> {
        let created = self.source.info(&path).await?.created_at.saturating_mul(1000);
        let (_, mut chunks) = self.source.get(&path, 0..u64::MAX).await?;
        let mut writer = ObjectWriter::new(&*self.service, &self.store);
        while let Some(chunk) = chunks.try_next().await? {
            writer.write(chunk).await?;
        }
        let name = ObjectName { container: path.container.as_str().into(), object: path.name().into() };
        Ok(writer.finish(name, Some(created)).await?)
    }
}

fn failed(error: BlobError) -> CopyError {
    CopyError(format!("cannot copy the blobs: {error}"))
}
