//! The trait behind `wasi:blobstore`, and the names that it takes.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures::stream::BoxStream;

use crate::memory::MemoryLimitError;

/// The size of the pieces in which objects are read and written.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The number of names on a page of a listing.
pub const PAGE_NAMES: usize = 1000;
const MAX_NAME_BYTES: usize = 1024;

pub type Chunks = BoxStream<'static, Result<Bytes, BlobError>>;
pub type Pages = BoxStream<'static, Result<Vec<String>, BlobError>>;

#[derive(Debug, thiserror::Error)]
pub enum BlobError {
    #[error("container not found")]
    NoSuchContainer,
    #[error("object not found")]
    NoSuchObject,
    /// The [`Precondition`] of a write does not hold.
    #[error("precondition failed")]
    PreconditionFailed,
    /// The guest's request is invalid, or exceeds a limit.
    #[error("{0}")]
    Rejected(String),
    /// The volume or the server has failed.
    #[error("{0}")]
    Failed(String),
}

/// A valid name of a container. Names that start with a dot are reserved for backends.
#[derive(Clone, PartialEq)]
pub struct ContainerName(Arc<str>);

/// A valid name of an object, with that of its container.
#[derive(Clone, PartialEq)]
pub struct ObjectPath {
    pub container: ContainerName,
    name: String,
}

pub struct ObjectInfo {
    pub size: u64,
    /// In seconds since 1970.
    pub created_at: u64,
}

/// The state that an object must have when a write replaces it.
pub enum Precondition {
    Absent,
    /// The content begins with these bytes, in which a guest keeps a version.
    BeginsWith(Vec<u8>),
}

/// All calls can be cancelled. A change is durable when its call returns.
#[async_trait::async_trait]
pub trait Backend: Send + Sync {
    /// Succeeds if the container exists already.
    async fn create_container(&self, container: &ContainerName) -> Result<(), BlobError>;
    /// In seconds since 1970.
    async fn container_created_at(&self, container: &ContainerName) -> Result<u64, BlobError>;
    async fn delete_empty_container(&self, container: &ContainerName) -> Result<(), BlobError>;
    async fn list(&self, container: &ContainerName) -> Result<Pages, BlobError>;
    /// The first [`PAGE_NAMES`] names that follow `after` in the order of their bytes.
    async fn names_after(
        &self,
        _container: &ContainerName,
        _after: String,
    ) -> Result<Vec<String>, BlobError> {
        Err(BlobError::Rejected(
            "a sorted listing needs blobs in the cluster's data store, not on a volume or in S3".into(),
        ))
    }
    async fn info(&self, path: &ObjectPath) -> Result<ObjectInfo, BlobError>;
    /// The size and the content of the part of an object that is in `range`, which is not empty.
    async fn get(&self, path: &ObjectPath, range: Range<u64>) -> Result<(u64, Chunks), BlobError>;
    /// Creates or replaces the object when `content` ends.
    async fn put(&self, path: &ObjectPath, content: Chunks) -> Result<(), BlobError>;
    /// As [`Backend::put`], if the precondition holds and no other write changes the object until `content` ends.
    async fn put_if(
        &self,
        _path: &ObjectPath,
        _content: Chunks,
        _precondition: Precondition,
    ) -> Result<(), BlobError> {
        Err(BlobError::Rejected(
            "a conditional write needs blobs in the cluster's data store, not on a volume or in S3".into(),
        ))
    }
    /// Ignores objects that do not exist.
    async fn delete(&self, container: &ContainerName, objects: Vec<ObjectPath>) -> Result<(), BlobError>;
    async fn copy(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError>;
    async fn rename(&self, from: &ObjectPath, to: &ObjectPath) -> Result<(), BlobError>;
}

impl From<MemoryLimitError> for BlobError {
    fn from(error: MemoryLimitError) -> Self {
        Self::Rejected(error.to_string())
    }
}

impl ContainerName {
    pub fn new(name: String) -> Result<Self, BlobError> {
        check_name("container", &name)?;
        if name.starts_with('.') || name.contains('/') {
            return Err(invalid_name("container", &name, "start with '.' or contain '/'"));
        }
        Ok(Self(name.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn object(&self, name: String) -> Result<ObjectPath, BlobError> {
        check_name("object", &name)?;
        if name.split('/').any(|segment| ["", ".", ".."].contains(&segment)) {
            return Err(invalid_name("object", &name, "have a path segment that is empty, '.' or '..'"));
        }
        Ok(ObjectPath { container: self.clone(), name })
    }
}

impl ObjectPath {
    pub fn name(&self) -> &str {
        &self.name
    }
}

fn check_name(kind: &str, name: &str) -> Result<(), BlobError> {
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
        return Err(BlobError::Rejected(format!(
            "invalid {kind} name: it must have 1 to {MAX_NAME_BYTES} bytes"
        )));
    }
    if name.contains(|character: char| character.is_ascii_control()) {
        return Err(invalid_name(kind, name, "contain control characters"));
    }
    Ok(())
}

fn invalid_name(kind: &str, name: &str, fault: &str) -> BlobError {
    BlobError::Rejected(format!("invalid {kind} name {name:?}: it must not {fault}"))
}
