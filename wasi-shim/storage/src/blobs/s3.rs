//! Blobs in a bucket of S3, under the keys `PREFIX/CONTAINER/OBJECT`.
//!
//! A container exists if it has an object, or the marker `PREFIX/.containers/CONTAINER`.

use std::{mem, ops::Range, sync::Arc, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use naru_wasm_engine::ContainerContext;
use naru_wasm_settings::S3Settings;
use object_store::{
    GetOptions, GetRange, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutPayload, PutPayloadMut,
    RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    list::{PaginatedListOptions, PaginatedListStore as _},
    multipart::{MultipartStore as _, PartId},
    path::Path,
};
use tokio::runtime::Handle;

use super::{
    backend::{Backend, BlobError, Chunks, ContainerName, ObjectInfo, ObjectPath, PAGE_NAMES, Pages},
    s3_transport::S3Transport,
};

const MARKERS: &str = ".containers";
/// The smallest part that S3 accepts. An upload keeps one in memory.
const PART_BYTES: usize = 5 << 20;
const MAX_PARTS: usize = 10_000;
const MAX_RETRIES: usize = 3;
/// The time after which no further attempt of a request starts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_DELETES: usize = 8;
/// The size limit of each setting, and of the server's upload ids and page tokens. They become part of URLs.
const MAX_TOKEN_BYTES: usize = 4096;
const MAX_PART_ID_BYTES: usize = 256;
/// The length at which errors are cut off. They contain the server's response.
const MAX_ERROR_CHARS: usize = 500;

#[derive(Clone)]
pub struct S3Backend {
    bucket: AmazonS3,
    prefix: Path,
}

/// An upload that is aborted on drop, since the server would keep its parts.
struct MultipartUpload {
    bucket: AmazonS3,
    runtime: Handle,
    key: Path,
    /// `None` before the first part, and after completion.
    id: Option<String>,
    parts: Vec<PartId>,
}

impl S3Backend {
    pub fn new(settings: &S3Settings, context: &Arc<ContainerContext>) -> Result<Self, BlobError> {
        let prefix = settings.prefix.as_deref().unwrap_or_default();
        let prefix = Path::parse(prefix).ok().filter(|_| prefix.len() <= MAX_TOKEN_BYTES);
        let prefix = prefix.ok_or_else(|| invalid_setting("prefix", "a path such as apps/shop"))?;
        let bucket = builder(settings)?.with_http_connector(S3Transport(context.clone())).build()?;
        Ok(Self { bucket, prefix })
    }

    fn key(&self, directory: &str, name: &str) -> Path {
        Path::parse(format!("{}/{directory}/{name}", self.prefix)).expect("valid names are valid paths")
    }

    fn object_key(&self, path: &ObjectPath) -> Path {
        self.key(path.container.as_str(), path.name())
    }

    fn container_prefix(&self, container: &ContainerName) -> String {
        format!("{}/", self.key(container.as_str(), ""))
    }

    /// Up to `count` objects, and the token of the next page.
    async fn page(
        &self,
        prefix: &str,
        page_token: Option<String>,
        count: usize,
    ) -> Result<(Vec<ObjectMeta>, Option<String>), BlobError> {
        let options = PaginatedListOptions { max_keys: Some(count), page_token, ..Default::default() };
        let page = self.bucket.list_paginated(Some(prefix), options).await?;
        let token = page.page_token.filter(|token| !token.is_empty());
        Ok((page.result.objects, token.map(|token| bounded(token, MAX_TOKEN_BYTES)).transpose()?))
    }

    async fn delete_key(&self, key: Path) -> Result<(), BlobError> {
        found(self.bucket.delete(&key).await).map(drop)
    }
}

#[async_trait::async_trait]
impl Backend for S3Backend {
    async fn create_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        let marker = self.key(MARKERS, container.as_str());
        if found(self.bucket.head(&marker).await)?.is_none() {
            self.bucket.put(&marker, PutPayload::new()).await?;
        }
        Ok(())
    }

    async fn container_created_at(&self, container: &ContainerName) -> Result<u64, BlobError> {
        let object = match found(self.bucket.head(&self.key(MARKERS, container.as_str())).await)? {
            None => self.page(&self.container_prefix(container), None, 1).await?.0.pop(),
            marker => marker,
        };
        Ok(object_info(object.ok_or(BlobError::NoSuchContainer)?).created_at)
    }

    async fn delete_empty_container(&self, container: &ContainerName) -> Result<(), BlobError> {
        self.delete_key(self.key(MARKERS, container.as_str())).await
    }

    async fn list(&self, container: &ContainerName) -> Result<Pages, BlobError> {
        let next = |state: Option<(Self, String, Option<String>)>| async move {
            let Some((backend, prefix, token)) = state else { return Ok(None) };
            let (objects, token) = backend.page(&prefix, token, PAGE_NAMES).await?;
            let names = objects.iter().filter_map(|object| object.location.as_ref().strip_prefix(&prefix));
            let names = names.map(str::to_owned).collect();
            Ok(Some((names, token.map(|token| (backend, prefix, Some(token))))))
        };
        Ok(stream::try_unfold(Some((self.clone(), self.container_prefix(container), None)), next).boxed())
    }

    async fn info(&self, path: &ObjectPath) -> Result<ObjectInfo, BlobError> {
        found(self.bucket.head(&self.object_key(path)).await)?.map(object_info).ok_or(BlobError::NoSuchObject)
    }

    async fn get(&self, path: &ObjectPath, range: Range<u64>) -> Result<(u64, Chunks), BlobError> {
        let start = range.start;
        // Servers parse offsets as signed numbers.
        let range = match i64::try_from(range.end) {
            Ok(_) => Some(GetRange::Bounded(range)),
            Err(_) => (start > 0).then_some(GetRange::Offset(start)),
        };
        let has_range = range.is_some();
        let options = GetOptions { range, ..Default::default() };
        match found(self.bucket.get_opts(&self.object_key(path), options).await) {
            Ok(Some(object)) => {
                Ok((object.range.end - object.range.start, object.into_stream().err_into().boxed()))
            }
            Ok(None) => Err(BlobError::NoSuchObject),
            // S3 rejects a range that starts after the last byte, and so every range of an empty object.
            Err(_) if has_range && self.info(path).await?.size <= start => Ok((0, stream::empty().boxed())),
            Err(error) => Err(error),
        }
    }

    async fn put(&self, path: &ObjectPath, mut content: Chunks) -> Result<(), BlobError> {
        let (bucket, key) = (self.bucket.clone(), self.object_key(path));
        let mut upload =
            MultipartUpload { bucket, runtime: Handle::current(), key, id: None, parts: Vec::new() };
        let mut part = PutPayloadMut::new();
        while let Some(mut chunk) = content.try_next().await? {
            while !chunk.is_empty() {
                if part.content_length() == PART_BYTES {
                    upload.put_part(mem::take(&mut part).freeze()).await?;
                }
                part.push(chunk.split_to(chunk.len().min(PART_BYTES - part.content_length())));
            }
        }
        upload.complete(part.freeze()).await
    }

    async fn delete(&self, _: &ContainerName, objects: Vec<ObjectPath>) -> Result<(), BlobError> {
        let delete = |path| self.delete_key(self.object_key(&path));
        stream::iter(objects).map(delete).buffer_unordered(CONCURRENT_DELETES).try_collect().await
    }

    async fn copy(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        Ok(self.bucket.copy(&self.object_key(from), &self.object_key(to)).await?)
    }

    async fn rename(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError> {
        self.copy(from, to).await?;
        self.delete_key(self.object_key(from)).await
    }
}

impl MultipartUpload {
    async fn put_part(&mut self, part: PutPayload) -> Result<(), BlobError> {
        if self.parts.len() == MAX_PARTS {
            return Err(BlobError::Rejected(format!(
                "an object on S3 can have {} bytes at most",
                MAX_PARTS * PART_BYTES
            )));
        }
        let id = match &self.id {
            Some(id) => id,
            None => self.id.insert(bounded(self.bucket.create_multipart(&self.key).await?, MAX_TOKEN_BYTES)?),
        };
        let part = self.bucket.put_part(&self.key, id, self.parts.len(), part).await?;
        self.parts.push(PartId { content_id: bounded(part.content_id, MAX_PART_ID_BYTES)? });
        Ok(())
    }

    /// Writes the object. If `last` is its only part, that takes one request.
    async fn complete(mut self, last: PutPayload) -> Result<(), BlobError> {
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
            self.runtime.spawn(async move { bucket.abort_multipart(&key, &id).await });
        }
    }
}

impl From<object_store::Error> for BlobError {
    fn from(error: object_store::Error) -> Self {
        Self::Failed(error.to_string().chars().take(MAX_ERROR_CHARS).collect())
    }
}

/// Checks the settings: `object_store` panics on those that it cannot put into a URL or a header.
fn builder(settings: &S3Settings) -> Result<AmazonS3Builder, BlobError> {
    let region = settings.region.as_deref().unwrap_or("us-east-1");
    for (field, name) in [("bucket", &*settings.bucket), ("region", region)] {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if !(1..=MAX_TOKEN_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(invalid_setting(field, "a name of letters, digits, '.', '_' and '-'"));
        }
    }
    if !settings.access_key.expose().bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid_setting("access_key", "ASCII text without spaces or line ends"));
    }
    let endpoint = settings.endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let is_valid = |url: &url::Url| {
        let text = url.as_str();
        ["http", "https"].contains(&url.scheme())
            && !text.contains(['@', '?', '#'])
            && text.len() <= MAX_TOKEN_BYTES
            && text.parse::<http::Uri>().is_ok()
    };
    let endpoint = url::Url::parse(&endpoint).ok().filter(is_valid);
    let endpoint =
        endpoint.ok_or_else(|| invalid_setting("endpoint", "an http or https URL without user or query"))?;
    Ok(AmazonS3Builder::new()
        .with_endpoint(endpoint)
        .with_region(region)
        .with_bucket_name(&settings.bucket)
        .with_access_key_id(settings.access_key.expose())
        .with_secret_access_key(settings.secret_key.expose())
        // Not every compatible server has it.
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig {
            max_retries: MAX_RETRIES,
            retry_timeout: RETRY_TIMEOUT,
            ..Default::default()
        }))
}

fn invalid_setting(field: &str, expected: &str) -> BlobError {
    BlobError::Rejected(format!("{field} must be {expected}"))
}

fn bounded(token: String, limit: usize) -> Result<String, BlobError> {
    if token.len() > limit {
        return Err(BlobError::Failed(format!(
            "the S3 server sent an identifier of more than {limit} bytes"
        )));
    }
    Ok(token)
}

fn found<T>(result: object_store::Result<T>) -> Result<Option<T>, BlobError> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        result => Ok(Some(result?)),
    }
}

fn object_info(object: ObjectMeta) -> ObjectInfo {
    ObjectInfo { size: object.size, created_at: object.last_modified.timestamp().max(0) as u64 }
}

#[cfg(test)]
mod tests {
    use naru_wasm_settings::Secret;

    use super::*;

    fn error(change: impl FnOnce(&mut S3Settings)) -> String {
        let (access_key, secret_key) = (Secret::new("app"), Secret::new("secret"));
        let mut settings = S3Settings {
            bucket: "data".into(),
            endpoint: None,
            region: None,
            prefix: None,
            access_key,
            secret_key,
        };
        change(&mut settings);
        builder(&settings).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn settings_that_fit_no_url_or_header_are_rejected() {
        assert_eq!(error(|_| ()), "");
        assert_eq!(error(|settings| settings.endpoint = Some("http://[::1]:9000/s3/".into())), "");
        assert!(error(|settings| settings.bucket = "a b".into()).starts_with("bucket"));
        assert!(error(|settings| settings.region = Some("a.example/".into())).starts_with("region"));
        assert!(error(|settings| settings.access_key = Secret::new("app\n")).starts_with("access_key"));
        for endpoint in ["s3:9000", "http://app:hunter2@s3", "http://s3/?a", "http://a{b}", "http://s3:99999"]
        {
            let error = error(|settings| settings.endpoint = Some(endpoint.into()));
            assert!(error.starts_with("endpoint") && !error.contains("hunter2"), "{endpoint}: {error}");
        }
    }
}
