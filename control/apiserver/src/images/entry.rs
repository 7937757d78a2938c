//! An image's entry in the replicated store.

use std::collections::BTreeSet;

use k8s_openapi::jiff::Timestamp;
use naru_model::image_name;
use naru_store::{Change, Draft, Entry, Key, Op, Precondition, Scope, Snapshot};
use serde::{Deserialize, Serialize};

/// The internal resource under which image names are stored; the API does not serve it.
pub const IMAGES: &str = "~images";

/// An image name and the content that it points at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LibraryImage {
    pub name: String,
    /// `sha256:…` of the WebAssembly file, or the container image's id (its manifest digest).
    pub digest: String,
    /// `sha256:…` of the archive with the container image. `None` for WebAssembly files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<String>,
    /// The layers that the archive lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub layers: Vec<Layer>,
    /// In bytes, with the layers.
    pub size: u64,
    pub created: Timestamp,
    /// The uid of the namespace that the image belongs to. A new namespace of the same name does not inherit it.
    #[serde(default, rename = "namespaceUid", skip_serializing_if = "Option::is_none")]
    pub namespace_uid: Option<String>,
    /// Whether the image has lost its tag, and stays only while a version of an Application needs it.
    #[serde(default, rename = "superseded", skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
}

/// A layer that is a blob of its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layer {
    pub digest: String,
    /// In bytes.
    pub size: u64,
}

impl LibraryImage {
    /// The digests of the image's blobs.
    pub(super) fn blobs(&self) -> Vec<String> {
        let layers = self.layers.iter().map(|layer| &layer.digest);
        layers.chain([self.archive.as_ref().unwrap_or(&self.digest)]).cloned().collect()
    }
}

/// The store key of an image name; `web` and `web:latest` share one key.
pub fn key(name: &str) -> Key {
    Key::new(IMAGES, "", image_name::short(name))
}

pub fn put(image: &LibraryImage) -> Op {
    let value = serde_json::to_value(image).expect("an image serializes");
    let draft = Draft::from_value(&value).expect("it has no metadata");
    Op { key: key(&image.name), precondition: Precondition::Any, change: Change::Put(draft) }
}

pub fn images(view: &Snapshot) -> impl Iterator<Item = LibraryImage> {
    view.range(&Scope::all(IMAGES), None).filter_map(|entry| image(&entry))
}

pub fn image(entry: &Entry) -> Option<LibraryImage> {
    serde_json::from_slice(&entry.json).ok()
}

/// The digests of the blobs of all images.
pub fn named_blobs(view: &Snapshot) -> BTreeSet<String> {
    images(view).flat_map(|image| image.blobs()).collect()
}

pub fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(|hex| {
        hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
    })
}
