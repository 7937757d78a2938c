//! The rows of a blob store.
//!
//! | space | key | value |
//! | --- | --- | --- |
//! | `containers` | name | the time of its creation |
//! | `objects` | container, NUL, name | [`ObjectHead`] |
//! | `contents` | id | [`Content`] |
//! | `chunks` | id, index | bytes |
//! | `loose` | id | nothing: marks a content that no object names, so that collection reads no others |
//! | `uploads` | id | nothing: marks a loose content that was never finished |

use std::sync::Arc;

use bytes::Bytes;
use naru_data_client::{
    Error, Id, UnixMillis,
    blobs::{CHUNK_BYTES, CONTAINER, OBJECT, ObjectHead, ObjectName},
};
use naru_store::{Condition, DataBatch, DataView};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::rows::{decode, encode, owner_of, unavailable};

pub const KIND: &str = "blobs";

/// The spaces of one blob store.
#[derive(Clone)]
pub struct Layout {
    pub namespace: Arc<str>,
    pub containers: Arc<str>,
    pub objects: Arc<str>,
    pub contents: Arc<str>,
    pub chunks: Arc<str>,
    pub loose: Arc<str>,
    pub uploads: Arc<str>,
}

/// The state of the chunks with one id. It only moves down this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// Has the time of the last chunk.
    Uploading { chunks: u32, written: UnixMillis },
    /// Exactly one object names it.
    Live,
    /// Its object was replaced or deleted at this time. Downloads can go on, and a repeated request is recognised.
    Replaced(UnixMillis),
    /// Its chunks are being deleted.
    Collected,
}

impl Layout {
    pub fn new(namespace: &Arc<str>, store: &str) -> Self {
        let space = |name| format!("{KIND}/{store}/{name}").into();
        Self {
            namespace: namespace.clone(),
            containers: space("containers"),
            objects: space("objects"),
            contents: space("contents"),
            chunks: space("chunks"),
            loose: space("loose"),
            uploads: space("uploads"),
        }
    }

    /// The names of the namespace's stores that have rows in the space `name`.
    pub fn stores_with(view: &DataView, namespace: &str, name: &str) -> Result<Vec<String>, Error> {
        let spaces = view.spaces(namespace, &format!("{KIND}/")).map_err(unavailable)?;
        let matching = spaces.iter().filter(|(space, _)| space.rsplit('/').next() == Some(name));
        Ok(matching.filter_map(|(space, _)| owner_of(space, KIND)).map(String::from).collect())
    }

    /// The time of the container's creation.
    pub fn container(&self, view: &DataView, container: &str) -> Result<UnixMillis, Error> {
        self.get(view, &self.containers, container.as_bytes())?
            .ok_or_else(|| Error::NotFound(CONTAINER.into()))
    }

    pub fn find_object(&self, view: &DataView, name: &ObjectName) -> Result<Option<ObjectHead>, Error> {
        self.get(view, &self.objects, &object_key(&name.container, &name.object))
    }

    pub fn object(&self, view: &DataView, name: &ObjectName) -> Result<ObjectHead, Error> {
        self.find_object(view, name)?.ok_or_else(|| Error::NotFound(OBJECT.into()))
    }

    pub fn content(&self, view: &DataView, id: Id) -> Result<Option<Content>, Error> {
        self.get(view, &self.contents, &id.0)
    }

    pub fn chunk(&self, view: &DataView, id: Id, index: u32) -> Result<Bytes, Error> {
        let chunk = view.get(&self.namespace, &self.chunks, &chunk_key(id, index)).map_err(unavailable)?;
        chunk.ok_or_else(|| Error::Expired("the object was replaced or deleted while it was read".into()))
    }

    /// Moves a content from one state to the next, if it is still in the first.
    pub fn change_content(&self, batch: &mut DataBatch, id: Id, from: Option<Content>, to: Content) {
        batch.expect_unchanged(&self.contents, id.0.to_vec(), from.as_ref().map(encode));
        batch.put(&self.contents, id.0.to_vec(), encode(&to));
        match (from, to) {
            (None, Content::Uploading { .. }) => batch.put(&self.uploads, id.0.to_vec(), Bytes::new()),
            (Some(_), Content::Live) => batch.delete(&self.uploads, id.0.to_vec()),
            _ => {}
        }
        if to == Content::Live {
            batch.delete(&self.loose, id.0.to_vec());
        } else {
            batch.put(&self.loose, id.0.to_vec(), Bytes::new());
        }
    }

    /// Replaces or deletes an object, if its head is still `old`. The old content is left as it is.
    pub fn change_object(
        &self,
        batch: &mut DataBatch,
        key: Bytes,
        old: Option<ObjectHead>,
        new: Option<ObjectHead>,
    ) {
        batch.expect_unchanged(&self.objects, key.clone(), old.as_ref().map(encode));
        match new {
            Some(head) => batch.put(&self.objects, key, encode(&head)),
            None => batch.delete(&self.objects, key),
        }
    }

    /// Gives up the content of an object that the batch replaces or deletes.
    pub fn release(&self, batch: &mut DataBatch, head: ObjectHead, now: UnixMillis) {
        batch.put(&self.contents, head.content.0.to_vec(), encode(&Content::Replaced(now)));
        batch.put(&self.loose, head.content.0.to_vec(), Bytes::new());
        // A download gets a single chunk together with the head, so none needs it later.
        if head.size <= CHUNK_BYTES as u64 {
            batch.delete(&self.chunks, chunk_key(head.content, 0));
        }
    }

    pub fn expect_container(&self, batch: &mut DataBatch, container: &str) {
        batch.expect(&self.containers, container.to_owned(), Condition::Present);
    }

    fn get<T: DeserializeOwned>(&self, view: &DataView, space: &str, key: &[u8]) -> Result<Option<T>, Error> {
        view.get(&self.namespace, space, key).map_err(unavailable)?.map(|stored| decode(&stored)).transpose()
    }
}

pub fn object_key(container: &str, object: &str) -> Bytes {
    [container, "\0", object].concat().into()
}

/// Undoes [`object_key`].
pub fn object_name(key: &[u8]) -> ObjectName {
    let text = String::from_utf8_lossy(key);
    let (container, object) = text.split_once('\0').unwrap_or_default();
    ObjectName { container: container.into(), object: object.into() }
}

pub fn chunk_key(id: Id, index: u32) -> Bytes {
    [&id.0[..], &index.to_be_bytes()].concat().into()
}
