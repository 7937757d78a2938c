//! An object that a guest reads: the WIT resource `incoming-value`, and its stream.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _};
use wasmtime_wasi::p2::{InputStream, Pollable, StreamError, StreamResult};

use super::{
    backend::{BlobError, Chunks},
    store::Blobs,
};
use crate::memory::Buffer;

pub struct Download {
    pub size: u64,
    blobs: Arc<Blobs>,
    chunks: Chunks,
    /// The unread part of the current chunk, or the end of the stream.
    next: StreamResult<Bytes>,
}

impl Download {
    pub fn new(blobs: Arc<Blobs>, (size, chunks): (u64, Chunks)) -> Self {
        Self { size, blobs, chunks, next: Ok(Bytes::new()) }
    }

    pub async fn read_all(self) -> Result<Bytes, String> {
        let Self { size, blobs, mut chunks, .. } = self;
        let content = async {
            let (mut content, account) = (Buffer::default(), &blobs.context.memory);
            content.grow_to(account, size as usize)?;
            while let Some(chunk) = chunks.try_next().await? {
                content.append(account, &chunk)?;
            }
            Ok::<_, BlobError>(Bytes::from_owner(content))
        };
        blobs.reported(content).await
    }
}

#[async_trait::async_trait]
impl Pollable for Download {
    async fn ready(&mut self) {
        while self.next.as_ref().is_ok_and(Bytes::is_empty) {
            self.next = match self.chunks.try_next().await {
                Ok(chunk) => chunk.ok_or(StreamError::Closed),
                Err(error) => {
                    Err(StreamError::LastOperationFailed(wasmtime::Error::msg(self.blobs.report(error))))
                }
            };
        }
    }
}

impl InputStream for Download {
    fn read(&mut self, size: usize) -> StreamResult<Bytes> {
        // A guest may read without ever polling.
        self.ready().now_or_never();
        match &mut self.next {
            Ok(chunk) => Ok(chunk.split_to(size.min(chunk.len()))),
            Err(error) => Err(std::mem::replace(error, StreamError::Closed)),
        }
    }
}
