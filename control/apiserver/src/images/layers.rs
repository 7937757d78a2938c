//! The layers that an image of a namespace keeps as blobs of their own, so that its next version shares them.
//!
//! A layer has no entry in the store: it stays while an image lists it. An image may list only layers that came with its
//! upload, or that another image of its namespace lists. So a digest alone gives no content, and tells nothing about
//! other namespaces.

use std::{
    collections::HashSet,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _};

use super::{
    entry::{Layer, is_digest},
    error::LibraryError,
};

/// The most layers that an image keeps outside its archive. Every node has the lists of all images in memory.
pub const MAX_LAYERS: usize = 32;
/// The most bytes of these layers together. Nodes accept twice as much.
const MAX_BYTES: u64 = 8 << 30;

/// The layers of an upload that are not in its archive.
#[derive(Default)]
pub struct UploadedLayers {
    /// Layers that the namespace already has.
    pub kept: Vec<Layer>,
    /// Layers whose content precedes the archive in the body, in this order.
    pub sent: Vec<Layer>,
}

/// Checks the list of an image's layers, and returns their total size in bytes.
pub fn checked_size(layers: &[Layer]) -> Result<u64, LibraryError> {
    let invalid = |reason: String| Err(LibraryError::InvalidLayers(reason));
    if layers.len() > MAX_LAYERS {
        return invalid(format!("at most {MAX_LAYERS} may be outside its archive"));
    }
    let mut seen = HashSet::new();
    if !layers.iter().all(|layer| is_digest(&layer.digest) && seen.insert(&layer.digest)) {
        return invalid("each must be listed once, by sha256: and 64 hexadecimal digits".into());
    }
    let size = layers.iter().map(|layer| layer.size).fold(0, u64::saturating_add);
    if size > MAX_BYTES { Err(LibraryError::TooLarge { limit: MAX_BYTES }) } else { Ok(size) }
}

/// A body with several files, one after the other. The stream ends with each section.
pub struct Sections<S> {
    body: S,
    /// Received, but not passed on yet.
    pending: Bytes,
    /// The bytes that remain of the current section.
    remaining: u64,
}

impl<S> Sections<S> {
    pub fn new(body: S) -> Self {
        Self { body, pending: Bytes::new(), remaining: 0 }
    }

    /// The next `size` bytes, or fewer if the body ends.
    pub fn section(&mut self, size: u64) -> &mut Self {
        self.remaining = size;
        self
    }
}

impl<E, S: Stream<Item = Result<Bytes, E>> + Unpin> Stream for Sections<S> {
    type Item = Result<Bytes, E>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let sections = self.get_mut();
        if sections.remaining == 0 {
            return Poll::Ready(None);
        }
        if sections.pending.is_empty() {
            match ready!(sections.body.poll_next_unpin(context)) {
                Some(Ok(chunk)) => sections.pending = chunk,
                end => return Poll::Ready(end),
            }
        }
        let length = sections.remaining.min(sections.pending.len() as u64);
        sections.remaining -= length;
        Poll::Ready(Some(Ok(sections.pending.split_to(length as usize))))
    }
}
