//! Uploads an image to a namespace, without the layers that the namespace already has.

use std::{
    cmp::Reverse,
    fs::File,
    io::{self, Cursor, Read, Seek},
    os::unix::fs::FileExt as _,
    sync::Arc,
};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use naru_oci_fallback::{ArchivedBlob, ImageArchive, Progress};

use crate::{
    cluster::Cluster,
    failover::Payload,
    image::{StoredImage, StoredLayer},
    progress::{human_size, shown},
};

/// The chunk size for uploads, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Smaller layers stay in their archive.
const MIN_LAYER_BYTES: u64 = 64 << 10;
/// The server's limit for the layers outside an archive.
const MAX_LAYERS: usize = 32;
/// The server's limit for an archive without these layers.
const MAX_ARCHIVE_BYTES: u64 = 512 << 20;
const NOT_FOUND: Option<u16> = Some(404);
const CONFLICT: Option<u16> = Some(409);

/// The destination of an image.
pub struct Upload<'a> {
    pub cluster: &'a Cluster,
    pub namespace: &'a str,
    /// The image's full name.
    pub reference: &'a str,
    /// The program's name, for messages.
    pub name: &'a str,
}

/// An archive, divided into its large layers and an archive with all else.
pub struct SplitArchive {
    pub image: ImageArchive,
    original: Extent,
    layers: Vec<ArchivedBlob>,
    rest: Bytes,
}

/// A range of bytes in memory or in a file.
#[derive(Clone)]
struct Extent {
    medium: Medium,
    offset: u64,
    size: u64,
}

#[derive(Clone)]
enum Medium {
    Memory(Bytes),
    File(Arc<File>),
}

impl SplitArchive {
    pub fn of_bytes(bytes: &Bytes) -> anyhow::Result<Self> {
        Self::split(Extent::of_bytes(bytes), Cursor::new(bytes))
    }

    /// The large layers stay in the file. Blocks.
    pub fn of_file(file: File) -> anyhow::Result<Self> {
        let (size, file) = (file.metadata()?.len(), Arc::new(file));
        Self::split(Extent { medium: Medium::File(file.clone()), offset: 0, size }, &*file)
    }

    fn split(original: Extent, mut reader: impl Read + Seek) -> anyhow::Result<Self> {
        let image = ImageArchive::read(&mut reader)?;
        let mut layers = image.layers.clone();
        layers.sort_by_key(|layer| Reverse(layer.size));
        let count = layers.iter().take(MAX_LAYERS).filter(|layer| layer.size >= MIN_LAYER_BYTES).count();
        ensure!(
            layers.drain(count..).map(|layer| layer.size).sum::<u64>() < MAX_ARCHIVE_BYTES,
            "it has more than {} outside its {MAX_LAYERS} largest layers: build it in fewer steps",
            human_size(MAX_ARCHIVE_BYTES)
        );
        let rest = image.pack_without(&layers, reader)?.into();
        Ok(Self { image, original, layers, rest })
    }
}

impl Upload<'_> {
    /// Sends a WebAssembly file, or the archive with the image `id`, as one blob.
    pub async fn whole(&self, id: Option<&str>, bytes: &Bytes) -> anyhow::Result<StoredImage> {
        self.put("images", id, &[], &[Extent::of_bytes(bytes)]).await
    }

    /// Sends an archive, except for the large layers that the namespace has.
    pub async fn by_layers(&self, archive: &SplitArchive) -> anyhow::Result<StoredImage> {
        let id = Some(archive.image.digest.as_str());
        if archive.layers.is_empty() {
            return self.whole(id, &archive.rest).await;
        }
        let mut outcome = self.send_missing(archive).await;
        // The cluster has removed a layer since the query.
        if status_code(&outcome) == CONFLICT {
            outcome = self.send_missing(archive).await;
        }
        if status_code(&outcome) == NOT_FOUND {
            let sent = self.put("images", id, &[], std::slice::from_ref(&archive.original)).await;
            return sent.context("the server's release takes no single layers");
        }
        outcome
    }

    async fn send_missing(&self, archive: &SplitArchive) -> anyhow::Result<StoredImage> {
        let text = |layer: &ArchivedBlob| format!("{}:{}", layer.digest, layer.size);
        let all: Vec<_> = archive.layers.iter().map(|layer| ("layer", text(layer))).collect();
        let query = Request::get(self.uri("layered-images", None, &all)?).body(Vec::new())?;
        let missing: Vec<StoredLayer> = self.cluster.client.request(query).await?;

        let (mut parameters, mut content) = (Vec::new(), Vec::new());
        for layer in &archive.layers {
            let is_sent = missing.iter().any(|missing| missing.digest == layer.digest);
            parameters.push((if is_sent { "sent" } else { "kept" }, text(layer)));
            content.extend(is_sent.then(|| archive.original.part(layer.offset, layer.size)));
        }
        content.push(Extent::of_bytes(&archive.rest));
        // `naru dev` uploads from memory, after each change.
        if matches!(archive.original.medium, Medium::File(_)) {
            let kept = archive.layers.len().saturating_sub(missing.len());
            let size = human_size(total_size(&content));
            eprintln!(
                "naru: uploading {size}; the namespace has {kept} of {} large layers",
                archive.layers.len()
            );
        }
        self.put("layered-images", Some(archive.image.digest.as_str()), &parameters, &content).await
    }

    async fn put(
        &self,
        endpoint: &str,
        id: Option<&str>,
        parameters: &[(&str, String)],
        content: &[Extent],
    ) -> anyhow::Result<StoredImage> {
        let request = Request::put(self.uri(endpoint, id, parameters)?)
            .header("content-type", if id.is_some() { "application/x-tar" } else { "application/wasm" })
            .body(())?;
        let progress = Progress::default();
        let sending = self.cluster.send(request, || payload(content, progress.clone()));
        shown(&format!("uploading {}", self.name), &progress, sending).await
    }

    fn uri(
        &self,
        endpoint: &str,
        id: Option<&str>,
        parameters: &[(&str, String)],
    ) -> anyhow::Result<http::Uri> {
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("name", self.reference)
            .extend_pairs(id.map(|id| ("id", id)))
            .extend_pairs(parameters)
            .finish();
        let uri = format!("/naru/v1/namespaces/{}/{endpoint}?{query}", self.namespace).parse::<http::Uri>();
        uri.with_context(|| format!("\"{}\" is not the name of a namespace", self.namespace))
    }
}

impl Extent {
    fn of_bytes(bytes: &Bytes) -> Self {
        Self { medium: Medium::Memory(bytes.clone()), offset: 0, size: bytes.len() as u64 }
    }

    /// Up to `size` bytes from `offset`.
    fn part(&self, offset: u64, size: u64) -> Self {
        let size = size.min(self.size.saturating_sub(offset));
        Self { medium: self.medium.clone(), offset: self.offset + offset, size }
    }

    async fn read(self) -> io::Result<Bytes> {
        let Self { medium, offset, size } = self;
        match medium {
            Medium::Memory(bytes) => Ok(bytes.slice(offset as usize..(offset + size) as usize)),
            Medium::File(file) => {
                let read = move || {
                    let mut bytes = vec![0; size as usize];
                    file.read_exact_at(&mut bytes, offset).map(|()| Bytes::from(bytes))
                };
                tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
            }
        }
    }
}

/// A body with the extents, one after the other.
fn payload(content: &[Extent], progress: Progress) -> Payload {
    progress.begin(total_size(content));
    let mut chunks = Vec::new();
    for extent in content {
        chunks.extend((0..extent.size).step_by(CHUNK_BYTES).map(|at| extent.part(at, CHUNK_BYTES as u64)));
    }
    let frames = stream::iter(chunks).then(Extent::read).map_ok(move |chunk| {
        progress.add(chunk.len() as u64);
        Frame::data(chunk)
    });
    StreamBody::new(frames).boxed_unsync()
}

fn total_size(content: &[Extent]) -> u64 {
    content.iter().map(|extent| extent.size).sum()
}

fn status_code(outcome: &anyhow::Result<StoredImage>) -> Option<u16> {
    match outcome.as_ref().err()?.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) => Some(status.code),
        _ => None,
    }
}
