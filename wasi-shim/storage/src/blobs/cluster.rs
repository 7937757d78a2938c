//! The cluster's data store as a backend.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use naru_data_client::{
    DataService, Error, Request,
    blobs::{self, BlobOperation, BlobResponse, MAX_NAMES, ObjectHead, ObjectName, ObjectWriter},
};
use naru_wasm_engine::{ContainerContext, HeldMemory, MemoryAccount, data_service};

use super::backend::{
    Backend, BlobError, Chunks, ContainerName, ObjectInfo, ObjectPath, PAGE_NAMES, Pages, Precondition,
};
use crate::memory;

const CHUNK_BYTES: u64 = blobs::CHUNK_BYTES as u64;

#[derive(Clone)]
pub struct ClusterBackend {
    service: Arc<dyn DataService>,
    name: Arc<str>,
    memory: Arc<MemoryAccount>,
}

/// Aborts an upload that fails or is cancelled, so that its chunks do not take up the namespace's quota.
struct AbortUpload {
    service: Arc<dyn DataService>,
    request: Option<Request>,
}

impl Drop for AbortUpload {
    fn drop(&mut self) {
        if let (Some(request), Ok(runtime)) = (self.request.take(), tokio::runtime::Handle::try_current()) {
            let service = self.service.clone();
            // The call has a timeout. If it fails, the server deletes the silent upload later.
            runtime.spawn(async move { service.call(request).await });
        }
    }
}

impl ClusterBackend {
    /// The blob store with this name in the pod's namespace. It connects on first use.
    pub fn new(name: &str, context: &Arc<ContainerContext>) -> Self {
        Self {
            service: data_service(context.host.clone()),
            name: name.into(),
            memory: context.memory.clone(),
        }
    }

    async fn call(&self, operation: BlobOperation) -> Result<BlobResponse, BlobError> {
        Ok(self.service.blob(&self.name, operation).await?)
    }

    async fn open(
        &self,
        path: &ObjectPath,
        offset: Option<u64>,
    ) -> Result<(ObjectHead, Option<Bytes>), BlobError> {
        match self.call(BlobOperation::Open { name: object_name(path), offset }).await? {
            BlobResponse::Object { head, chunk } => Ok((head, chunk.map(|chunk| chunk.0))),
            _ => Err(Error::unexpected_response().into()),
        }
    }

    async fn chunk(&self, head: ObjectHead, index: u32) -> Result<Bytes, BlobError> {
        match self.call(BlobOperation::Read { content: head.content, index }).await? {
            BlobResponse::Chunk(chunk) => Ok(chunk.0),
            _ => Err(Error::unexpected_response().into()),
        }
    }

    /// Sends all chunks but the last, which the writer has. The memory is that of its buffer.
    async fn upload(
        &self,
        mut content: Chunks,
    ) -> Result<(ObjectWriter<'_>, AbortUpload, Option<HeldMemory>), BlobError> {
        let (mut writer, mut held) = (ObjectWriter::new(&*self.service, &self.name), None);
        let mut abort = AbortUpload { service: self.service.clone(), request: None };
        while let Some(piece) = content.try_next().await? {
            // The writer's buffer, and its encoded form. Only the last piece is smaller than a chunk.
            if held.is_none() {
                held = Some(memory::hold(&self.memory, 2 * piece.len().min(blobs::CHUNK_BYTES))?);
            }
            abort.request = writer.abort_request(piece.len());
            writer.write(piece).await?;
        }
        Ok((writer, abort, held))
    }

    async fn page(&self, container: &ContainerName, after: Option<String>) -> Result<Vec<String>, BlobError> {
        match self.call(BlobOperation::List { container: container.as_str().into(), after }).await? {
            BlobResponse::Names(names) => Ok(names),
            _ => Err(Error::unexpected_response().into()),
        }
    }
}

#[async_trait::async_trait]
impl Backend for ClusterBackend {
    async fn create_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        self.call(BlobOperation::CreateContainer { container: container.as_str().into(), created: None })
            .await
            .map(drop)
    }

    async fn container_created_at(&self, container: &ContainerName) -> Result<u64, BlobError> {
        match self.call(BlobOperation::ContainerInfo(container.as_str().into())).await? {
            BlobResponse::Created(millis) => Ok(millis / 1000),
            _ => Err(Error::unexpected_response().into()),
        }
    }

    async fn delete_empty_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        self.call(BlobOperation::DeleteContainer(container.as_str().into())).await.map(drop)
    }

    async fn list(&self, container: &ContainerName) -> Result<Pages, BlobError> {
        let cursor = |page: &[String]| page.get(MAX_NAMES - 1).cloned();
        let first = self.page(container, None).await?;
        let (backend, container) = (self.clone(), container.clone());
        let rest = stream::try_unfold(cursor(&first), move |after| {
            let (backend, container) = (backend.clone(), container.clone());
            async move {
                let Some(after) = after else { return Ok(None) };
                let page = backend.page(&container, Some(after)).await?;
                let next = cursor(&page);
                Ok(Some((page, next)))
            }
        });
        Ok(stream::iter([Ok(first)]).chain(rest).boxed())
    }

    async fn names_after(&self, container: &ContainerName, after: String) -> Result<Vec<String>, BlobError> {
        const { assert!(MAX_NAMES == PAGE_NAMES) };
        self.page(container, Some(after)).await
    }

    async fn info(&self, path: &ObjectPath) -> Result<ObjectInfo, BlobError> {
        let (head, _) = self.open(path, None).await?;
        Ok(ObjectInfo { size: head.size, created_at: head.created / 1000 })
    }

    async fn get(&self, path: &ObjectPath, range: Range<u64>) -> Result<(u64, Chunks), BlobError> {
        let (head, first) = self.open(path, Some(range.start)).await?;
        let (backend, end) = (self.clone(), range.end.min(head.size));
        let chunks = stream::try_unfold((range.start, first), move |(offset, chunk)| {
            let backend = backend.clone();
            async move {
                if offset >= end {
                    return Ok(None);
                }
                let chunk = match chunk {
                    Some(chunk) => chunk,
                    None => backend.chunk(head, (offset / CHUNK_BYTES) as u32).await?,
                };
                let start = offset - offset % CHUNK_BYTES;
                let wanted = (offset - start) as usize..(end - start).min(CHUNK_BYTES) as usize;
                let part = chunk.get(wanted).ok_or_else(Error::unexpected_response)?;
                // A part is copied, because only the range counts towards the container's memory.
                let piece = if part.len() == chunk.len() { chunk } else { Bytes::copy_from_slice(part) };
                Ok(Some((piece, (start + CHUNK_BYTES, None))))
            }
        });
        Ok((end.saturating_sub(range.start), chunks.boxed()))
    }

    async fn put(&self, path: &ObjectPath, content: Chunks) -> Result<(), BlobError> {
        let (writer, mut abort, _held) = self.upload(content).await?;
        writer.finish(object_name(path), None).await?;
        abort.request = None;
        Ok(())
    }

    async fn put_if(
        &self,
        path: &ObjectPath,
        content: Chunks,
        precondition: Precondition,
    ) -> Result<(), BlobError> {
        let replaces = match precondition {
            Precondition::Absent => None,
            Precondition::BeginsWith(prefix) => match self.open(path, Some(0)).await {
                Ok((head, first)) if first.as_deref().unwrap_or_default().starts_with(&prefix) => {
                    Some(head.content)
                }
                Ok(_) | Err(BlobError::NoSuchObject) => return Err(BlobError::PreconditionFailed),
                Err(error) => return Err(error),
            },
        };
        let (writer, mut abort, _held) = self.upload(content).await?;
        match writer.finish_if(object_name(path), replaces).await {
            Err(Error::Conflict(_)) => return Err(BlobError::PreconditionFailed),
            finished => finished?,
        }
        abort.request = None;
        Ok(())
    }

    async fn delete(&self, container: &ContainerName, objects: Vec<ObjectPath>) -> Result<(), BlobError> {
        for batch in objects.chunks(MAX_NAMES) {
            let objects = batch.iter().map(|path| path.name().into()).collect();
            self.call(BlobOperation::Delete { container: container.as_str().into(), objects }).await?;
        }
        Ok(())
    }

    async fn copy(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        let (_, content) = self.get(from, 0..u64::MAX).await?;
        self.put(to, content).await
    }

    async fn rename(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        self.call(BlobOperation::Rename { from: object_name(from), to: object_name(to) }).await.map(drop)
    }
}

impl From<Error> for BlobError {
    fn from(error: Error) -> Self {
        match &error {
            Error::NotFound(subject) if subject == blobs::CONTAINER => Self::NoSuchContainer,
            Error::NotFound(_) => Self::NoSuchObject,
            Error::Invalid(_)
            | Error::Conflict(_)
            | Error::Expired(_)
            | Error::Locked(_)
            | Error::QuotaExceeded(_) => Self::Rejected(error.to_string()),
            Error::Unauthorized(_) | Error::Unavailable(_) | Error::OutcomeUnknown => {
                Self::Failed(error.to_string())
            }
        }
    }
}

fn object_name(path: &ObjectPath) -> ObjectName {
    ObjectName { container: path.container.as_str().into(), object: path.name().into() }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, future::BoxFuture};
    use naru_data_client::Response;
    use tokio::sync::mpsc;

    use super::*;

    struct Recorder(mpsc::UnboundedSender<Request>);

    impl DataService for Recorder {
        fn call(&self, request: Request) -> BoxFuture<'_, Result<Response, Error>> {
            self.0.send(request).unwrap();
            Box::pin(std::future::ready(Ok(Response::Blob(BlobResponse::Done))))
        }
    }

    #[tokio::test]
    async fn an_upload_that_fails_or_is_cancelled_is_aborted() {
        let path = ContainerName::new("c".into()).unwrap().object("a".into()).unwrap();
        let endings: [(Chunks, bool); 3] = [
            (stream::empty().boxed(), false),
            (stream::iter([Err(BlobError::NoSuchObject)]).boxed(), true),
            (stream::pending().boxed(), true),
        ];
        for (ending, is_aborted) in endings {
            let (sender, mut requests) = mpsc::unbounded_channel();
            let memory = Arc::new(MemoryAccount::new(1 << 30));
            let backend = ClusterBackend { service: Arc::new(Recorder(sender)), name: "shop".into(), memory };
            let content = stream::iter([Ok(Bytes::from(vec![0; blobs::CHUNK_BYTES + 1]))]).chain(ending);
            drop(backend.put(&path, content.boxed()).now_or_never());
            drop(backend);
            let Some(Request::Blob(store, BlobOperation::Append { content, .. })) = requests.recv().await
            else {
                panic!("the first chunk was not sent")
            };
            let abort = Request::Blob(store, BlobOperation::Abort(content));
            assert_eq!(requests.recv().await.unwrap() == abort, is_aborted);
            assert_eq!(requests.recv().await, None);
        }
    }
}
