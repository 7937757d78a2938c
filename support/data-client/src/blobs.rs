//! Requests about a blob store, which has containers of objects, and the streaming of an object in chunks.
//!
//! An object's chunks are stored under a random id. The last request points the object's name to that id, so an object is
//! replaced as a whole or not at all.

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::{DataService, Error, Id, Payload, Request, UnixMillis};

/// The size of all chunks of an object but its last. With its key, a chunk fits into 256 KiB of the store's file.
pub const CHUNK_BYTES: usize = 255 << 10;
/// The most names in a request, and on a page of a listing.
pub const MAX_NAMES: usize = 1000;
const MAX_NAME_BYTES: usize = 1024;
/// The subjects of [`Error::NotFound`].
pub const CONTAINER: &str = "container";
pub const OBJECT: &str = "object";

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ObjectName {
    pub container: String,
    pub object: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectHead {
    /// The id of its chunks.
    pub content: Id,
    pub size: u64,
    pub created: UnixMillis,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum BlobOperation {
    /// Succeeds if the container exists already. `created` is for restoring one.
    CreateContainer {
        container: String,
        created: Option<UnixMillis>,
    },
    /// Responds with [`BlobResponse::Created`].
    ContainerInfo(String),
    /// Fails with [`Error::Conflict`] if the container has objects.
    DeleteContainer(String),
    /// Responds with [`BlobResponse::Names`]: the next page of a container's objects.
    List {
        container: String,
        after: Option<String>,
    },
    /// Responds with [`BlobResponse::Object`]. With an offset, that has the chunk which contains it.
    Open {
        name: ObjectName,
        offset: Option<u64>,
    },
    /// Responds with [`BlobResponse::Chunk`]. [`Error::Expired`] once the content of a replaced object is collected.
    Read {
        content: Id,
        index: u32,
    },
    /// Stores a chunk of [`CHUNK_BYTES`]. Chunks count from 0, and are sent one after another.
    Append {
        content: Id,
        index: u32,
        chunk: Payload,
    },
    /// Stores the last chunk, and creates or replaces the object. `created` is for restoring one.
    Finish {
        content: Id,
        index: u32,
        chunk: Payload,
        name: ObjectName,
        created: Option<UnixMillis>,
    },
    /// Ignores objects that do not exist.
    Delete {
        container: String,
        #[serde(deserialize_with = "naru_guest_store_client::bounded::list")]
        objects: Vec<String>,
    },
    Rename {
        from: ObjectName,
        to: ObjectName,
    },
    /// Deletes a batch of the store's objects and containers. Responds with [`BlobResponse::Count`], which is 0 when none is
    /// left.
    Clear,
    /// Responds with [`BlobResponse::Count`]: the bytes that the store counts towards the quota.
    Size,
    /// Responds with [`BlobResponse::Names`]: the next page of the store's containers.
    ListContainers {
        after: Option<String>,
    },
    /// Deletes the chunks of an upload. Has no effect if the upload is finished or unknown.
    Abort(Id),
    /// As [`Self::Finish`], but only while the object has the content `replaces`, or with `None`, does not exist.
    /// Otherwise it fails with [`Error::Conflict`].
    FinishIf {
        content: Id,
        index: u32,
        chunk: Payload,
        name: ObjectName,
        replaces: Option<Id>,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum BlobResponse {
    Done,
    Created(UnixMillis),
    /// A page of less than [`MAX_NAMES`] is the last.
    Names(#[serde(deserialize_with = "naru_guest_store_client::bounded::list")] Vec<String>),
    Object {
        head: ObjectHead,
        chunk: Option<Payload>,
    },
    Chunk(Payload),
    Count(u64),
}

impl BlobOperation {
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Self::CreateContainer { container, .. }
            | Self::ContainerInfo(container)
            | Self::DeleteContainer(container) => check_names([container]),
            Self::List { container, after } => check_names(after.iter().chain([container])),
            Self::ListContainers { after } => check_names(after),
            Self::Open { name, .. } => check_names([&name.container, &name.object]),
            Self::Append { chunk, .. } if chunk.len() != CHUNK_BYTES => {
                Err(Error::Invalid(format!("a chunk must have {CHUNK_BYTES} bytes")))
            }
            Self::Finish { chunk, .. } | Self::FinishIf { chunk, .. } if chunk.len() > CHUNK_BYTES => {
                Err(Error::Invalid(format!("the last chunk can have at most {CHUNK_BYTES} bytes")))
            }
            Self::Finish { name, .. } | Self::FinishIf { name, .. } => {
                check_names([&name.container, &name.object])
            }
            Self::Delete { objects, .. } if objects.len() > MAX_NAMES => {
                Err(Error::Invalid(format!("a request can delete at most {MAX_NAMES} objects")))
            }
            Self::Delete { container, objects } => check_names(objects.iter().chain([container])),
            Self::Rename { from, to } => {
                check_names([&from.container, &from.object, &to.container, &to.object])
            }
            Self::Read { .. } | Self::Append { .. } | Self::Abort(_) | Self::Clear | Self::Size => Ok(()),
        }
    }

    /// Whether the operation may change stored data.
    pub fn is_write(&self) -> bool {
        !matches!(
            self,
            Self::ContainerInfo(_)
                | Self::List { .. }
                | Self::Open { .. }
                | Self::Read { .. }
                | Self::Size
                | Self::ListContainers { .. }
        )
    }

    /// A repeated deletion could delete what another client has written meanwhile.
    pub(crate) fn is_repeatable(&self) -> bool {
        !matches!(self, Self::DeleteContainer(_) | Self::Delete { .. } | Self::Rename { .. } | Self::Clear)
    }
}

fn check_names<'a>(names: impl IntoIterator<Item = &'a String>) -> Result<(), Error> {
    if names.into_iter().all(|name| (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains('\0')) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the name of a container or object must have 1 to {MAX_NAME_BYTES} bytes, and no NUL"
    )))
}

/// Writes one object from pieces of any size. Without [`ObjectWriter::finish`], nothing changes, and the server collects
/// the chunks.
pub struct ObjectWriter<'a> {
    service: &'a dyn DataService,
    store: String,
    content: Id,
    /// The index of the chunk in `buffer`.
    index: u32,
    buffer: BytesMut,
}

impl<'a> ObjectWriter<'a> {
    pub fn new(service: &'a dyn DataService, store: &str) -> Self {
        Self { service, store: store.into(), content: Id::random(), index: 0, buffer: BytesMut::new() }
    }

    /// The request that frees the chunks at once, if the object will not be finished. `None` while the writer cannot
    /// have sent any, not even during a [`ObjectWriter::write`] of `next_bytes`.
    pub fn abort_request(&self, next_bytes: usize) -> Option<Request> {
        let may_have_sent = self.index > 0 || self.buffer.len() + next_bytes > CHUNK_BYTES;
        may_have_sent.then(|| Request::Blob(self.store.clone(), BlobOperation::Abort(self.content)))
    }

    /// Appends to the content. After an error, the writer must be dropped.
    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), Error> {
        while !bytes.is_empty() {
            // A full chunk waits for more, because it may be the last.
            if self.buffer.len() == CHUNK_BYTES {
                let chunk = std::mem::take(&mut self.buffer).freeze().into();
                let append = BlobOperation::Append { content: self.content, index: self.index, chunk };
                self.service.blob(&self.store, append).await.map_err(|error| match error {
                    // The object is unchanged, whatever became of the chunk.
                    Error::OutcomeUnknown => {
                        Error::Unavailable("it did not confirm a chunk of the object".into())
                    }
                    error => error,
                })?;
                self.index += 1;
            }
            self.buffer.extend_from_slice(&bytes.split_to(bytes.len().min(CHUNK_BYTES - self.buffer.len())));
        }
        Ok(())
    }

    /// Creates or replaces the object. See [`BlobOperation::Finish`].
    pub async fn finish(self, name: ObjectName, created: Option<UnixMillis>) -> Result<(), Error> {
        let (content, index, chunk) = (self.content, self.index, self.buffer.freeze().into());
        self.service
            .blob(&self.store, BlobOperation::Finish { content, index, chunk, name, created })
            .await
            .map(drop)
    }

    /// Creates or replaces the object, unless another writer has. See [`BlobOperation::FinishIf`].
    pub async fn finish_if(self, name: ObjectName, replaces: Option<Id>) -> Result<(), Error> {
        let chunk = self.buffer.freeze().into();
        let finish =
            BlobOperation::FinishIf { content: self.content, index: self.index, chunk, name, replaces };
        self.service.blob(&self.store, finish).await.map(drop)
    }
}
