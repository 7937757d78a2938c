//! Uploads a stream of unknown length, with one part in memory.

use std::mem;

use bytes::Bytes;
use futures::{TryStreamExt as _, stream::BoxStream};
use object_store::{
    ObjectStoreExt as _, PutPayload, PutPayloadMut,
    aws::AmazonS3,
    multipart::{MultipartStore as _, PartId},
    path::Path,
};
use tokio::runtime::Handle;

use crate::{Error, MAX_TOKEN_BYTES, bounded};

/// The smallest part that S3 accepts.
pub const MIN_PART_BYTES: usize = 5 << 20;
pub const MAX_PARTS: usize = 10_000;
const MAX_PART_ID_BYTES: usize = 256;

/// An upload that is aborted on drop, since the server would keep its parts.
struct MultipartUpload {
    bucket: AmazonS3,
    runtime: Handle,
    key: Path,
    /// `None` before the first part, and after completion.
    id: Option<String>,
    parts: Vec<PartId>,
}

/// Creates or replaces the object `key`, in parts of `part_bytes`. If `content` fails or the call is cancelled, the
/// upload is aborted, and the object is unchanged.
pub async fn upload<E: From<Error> + Send>(
    bucket: &AmazonS3,
    key: Path,
    part_bytes: usize,
    mut content: BoxStream<'_, Result<Bytes, E>>,
) -> Result<(), E> {
    let mut upload = MultipartUpload {
        bucket: bucket.clone(),
        runtime: Handle::current(),
        key,
        id: None,
        parts: Vec::new(),
    };
    let mut part = PutPayloadMut::new();
    while let Some(mut chunk) = content.try_next().await? {
        while !chunk.is_empty() {
            if part.content_length() == part_bytes {
                if upload.parts.len() + 1 == MAX_PARTS {
                    return Err(Error::TooLarge(MAX_PARTS * part_bytes).into());
                }
                upload.put_part(mem::take(&mut part).freeze()).await?;
            }
            part.push(chunk.split_to(chunk.len().min(part_bytes - part.content_length())));
        }
    }
    Ok(upload.complete(part.freeze()).await?)
}

impl MultipartUpload {
    async fn put_part(&mut self, part: PutPayload) -> Result<(), Error> {
        let id = match &self.id {
            Some(id) => id,
            None => self.id.insert(bounded(self.bucket.create_multipart(&self.key).await?, MAX_TOKEN_BYTES)?),
        };
        let part = self.bucket.put_part(&self.key, id, self.parts.len(), part).await?;
        self.parts.push(PartId { content_id: bounded(part.content_id, MAX_PART_ID_BYTES)? });
        Ok(())
    }

    /// Writes the object. If `last` is its only part, that takes one request.
    async fn complete(mut self, last: PutPayload) -> Result<(), Error> {
        if let Some(id) = self.id.clone() {
            self.put_part(last).await?;
            self.bucket.complete_multipart(&self.key, &id, mem::take(&mut self.parts)).await?;
            self.id = None;
        } else {
            self.bucket.put(&self.key, last).await?;
        }
        Ok(())
    }
}

impl Drop for MultipartUpload {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            let (bucket, key) = (self.bucket.clone(), self.key.clone());
            // Nothing outlives a drop that could own this task. The bucket's timeouts bound it.
            self.runtime.spawn(async move { bucket.abort_multipart(&key, &id).await });
        }
    }
}
