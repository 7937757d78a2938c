//! Uploads an image to a namespace, without the layers that the namespace already has.

use anyhow::Context as _;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use naru_oci_fallback::{ArchivedBlob, Progress};
use naru_project::{Content, Extent, Program, SplitArchive};

use crate::{
    cluster::Cluster,
    failover::Payload,
    image::{StoredImage, StoredLayer},
    progress::{human_size, shown},
};

/// The chunk size for uploads, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
const CONFLICT: Option<u16> = Some(409);

/// The destination of an image.
struct Upload<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    /// The image's full name.
    reference: &'a str,
    /// The program's name, for messages.
    name: &'a str,
}

/// Makes the program available to the namespace's pods, and returns [`Program::reference`]. Unless an object of the
/// namespace names the image soon, the cluster removes it again.
pub async fn upload_program(program: &Program, cluster: &Cluster, namespace: &str) -> anyhow::Result<String> {
    let (name, reference) = (program.name(), program.reference(namespace));
    let upload = Upload { cluster, namespace, reference: &reference, name: &name };
    let stored = match program.content() {
        Content::Image(name) => return Ok(name.clone()),
        Content::Local { bytes, is_archive: false, .. } => upload.whole(None, bytes).await,
        Content::Local { bytes, .. } => upload.by_layers(&SplitArchive::of_bytes(bytes)?).await,
        Content::Linux(archive) => upload.by_layers(archive).await,
        Content::Workerd(images) => {
            Box::pin(upload_program(&images.sidecar, cluster, namespace)).await?;
            upload.by_layers(&images.archive).await
        }
    };
    let stored = stored.with_context(|| format!("cannot upload {name}"))?;
    if let Some(warning) = stored.warning {
        eprintln!("naru: {name}: {warning}");
    }
    Ok(reference)
}

impl Upload<'_> {
    /// Sends a WebAssembly file, or the archive with the image `id`, as one blob.
    async fn whole(&self, id: Option<&str>, bytes: &Bytes) -> anyhow::Result<StoredImage> {
        self.put("images", id, &[], &[Extent::of_bytes(bytes)]).await
    }

    /// Sends an archive, except for the large layers that the namespace has.
    async fn by_layers(&self, archive: &SplitArchive) -> anyhow::Result<StoredImage> {
        let id = Some(archive.image.digest.as_str());
        if archive.layers.is_empty() {
            return self.whole(id, &archive.rest).await;
        }
        let mut outcome = self.send_missing(archive).await;
        // The cluster has removed a layer since the query.
        if status_code(&outcome) == CONFLICT {
            outcome = self.send_missing(archive).await;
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
        if archive.original.is_in_file() {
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

/// A body with the extents, one after the other.
fn payload(content: &[Extent], progress: Progress) -> Payload {
    progress.begin(total_size(content));
    let mut chunks = Vec::new();
    for extent in content {
        chunks.extend((0..extent.size()).step_by(CHUNK_BYTES).map(|at| extent.part(at, CHUNK_BYTES as u64)));
    }
    let frames = stream::iter(chunks).then(Extent::read).map_ok(move |chunk| {
        progress.add(chunk.len() as u64);
        Frame::data(chunk)
    });
    StreamBody::new(frames).boxed_unsync()
}

fn total_size(content: &[Extent]) -> u64 {
    content.iter().map(Extent::size).sum()
}

fn status_code(outcome: &anyhow::Result<StoredImage>) -> Option<u16> {
    match outcome.as_ref().err()?.downcast_ref::<kube::Error>() {
        Some(kube::Error::Api(status)) => Some(status.code),
        _ => None,
    }
}
