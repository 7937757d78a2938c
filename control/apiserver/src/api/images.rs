//! The cluster's image store over HTTP: `/naru/v1/images` and `/naru/v1/blobs/DIGEST`.
//!
//! `PUT /naru/v1/images?name=NAME` takes a WebAssembly file. With `&id=DIGEST` it takes an archive that has the
//! container image with this id. The response comes when most members have the content, or else has a `warning`. Nodes
//! follow the store with `?since=REVISION`, which returns the images only if they have changed since then. With
//! `&wait=true` the response waits for a change. `GET /naru/v1/images/missing` names the images whose content this
//! member lacks.
//!
//! `PUT /naru/v1/namespaces/NAMESPACE/images` is the same upload for the images of one namespace. It is authorized as
//! `create` on the resource `images` of the group `images.naru.dev`.
//!
//! So is `/naru/v1/namespaces/NAMESPACE/layered-images?name=NAME`, for an archive that lacks some of its layers. A layer is
//! given as `DIGEST:SIZE`, and each parameter may be repeated:
//!
//! - `GET …&layer=LAYER` returns those of the layers that the namespace does not have.
//! - `PUT …&id=DIGEST&kept=LAYER&sent=LAYER` takes the content of the sent layers, followed by the archive. The status is
//!   409 if the namespace does not have a kept one.
//! - Both respond with 404 until all members are upgraded to a release with layers.
//!
//! `GET /naru/v1/namespaces/NAMESPACE/images?name=NAME` returns such an archive, and with `&layer=DIGEST` one layer that it
//! lacks. `naru rollback` searches them for private files. It is authorized as `create` on the namespace's Deployments, since
//! that right already lets a user run the image and read its files.
//!
//! `GET /naru/v1/blobs/ARCHIVE?layer=DIGEST` returns such an archive with these layers added.

use std::{io, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderValue, Method, Response, StatusCode, header};
use k8s_openapi::jiff::Timestamp;
use naru_access::auth::Attributes;
use naru_model::{ApiError, StoreOutage, image_name};
use naru_store::Revision;
use serde_json::json;
use tokio_util::io::ReaderStream;

use super::{
    body::{self, Body},
    exchange::Exchange,
    form,
    query::Query,
    responses::{json_response, success},
};
use crate::images::{ImageLibrary, Layer, LibraryError, MAX_LAYERS, UploadedLayers};

const PIECE_BYTES: usize = 256 << 10;
const TAR_BLOCK_BYTES: u64 = 512;
/// Longest wait for a change, after which the node polls again.
const TIMEOUT: Duration = Duration::from_mins(4);
const FEW_COPIES: &str = "most members of the control plane have not copied this image yet, so it may be lost with this \
                          server; they go on trying (see `naru member ls`)";

/// Handles a request below `/naru/v1/`.
pub async fn handle(exchange: Exchange<'_>) -> Result<Response<Body>, ApiError> {
    let library = &exchange.state.images;
    let path = exchange.parts.uri.path().trim_start_matches("/naru/v1/");
    let name = exchange.query.text("name");
    match (&exchange.parts.method, path) {
        (&Method::GET, "images") => {
            let since = exchange.query.number("since")?.and_then(|since| u64::try_from(since).ok());
            let listing = match since.filter(|since| *since > 0) {
                None => library.list(),
                Some(since) if exchange.query.flag("wait") => {
                    exchange.label.verb = "WATCH";
                    exchange.seats.release();
                    let changes = library.changes(Revision(since), TIMEOUT);
                    let shutting_down = || ApiError::Unavailable("the server is shutting down".into());
                    let changes = exchange.state.shutdown.run_until_cancelled(changes).await;
                    changes.ok_or_else(shutting_down)?.map_err(explain)?
                }
                Some(since) => library.changes(Revision(since), Duration::ZERO).await.map_err(explain)?,
            };
            Ok(json_response(StatusCode::OK, form::to_bytes(&listing)))
        }
        (&Method::GET, "images/missing") => {
            Ok(json_response(StatusCode::OK, form::to_bytes(&library.names_without_content())))
        }
        (&Method::PUT, "images") => import(exchange, UploadedLayers::default()).await,
        (&Method::DELETE, "images") => {
            library.remove(name).await.map_err(explain)?;
            Ok(json_response(StatusCode::OK, success(json!({ "name": name, "kind": "images" }))))
        }
        (&Method::GET, blob) if blob.starts_with("blobs/") => {
            let layers: Vec<_> = exchange.query.all("layer").collect();
            // Members query each other without waiting, as all might lack the blob.
            let waits = exchange.query.text("wait") != "false";
            download(library, blob.trim_start_matches("blobs/"), &layers, waits).await
        }
        (_, "images") => Err(ApiError::MethodNotAllowed),
        _ => Err(ApiError::NoSuchPath),
    }
}

/// Responds with the blob `digest`, preceded by a tar entry for each of `layers`.
async fn download(
    library: &ImageLibrary,
    digest: &str,
    layers: &[&str],
    waits: bool,
) -> Result<Response<Body>, ApiError> {
    if layers.len() > MAX_LAYERS {
        return Err(ApiError::BadRequest(format!("an archive lacks at most {MAX_LAYERS} layers")));
    }
    let (mut parts, mut length) = (Vec::new(), 0_u64);
    for layer in layers {
        let (content, size) = open_blob(library, layer, waits).await?;
        let mut entry = tar::Header::new_gnu();
        entry
            .set_path(format!("blobs/{}", layer.replace(':', "/")))
            .expect("the path of a stored blob is short");
        entry.set_size(size);
        entry.set_mode(0o644);
        entry.set_cksum();
        let padded = size.next_multiple_of(TAR_BLOCK_BYTES);
        parts.extend([once(entry.as_bytes().to_vec()), content, once(vec![0; (padded - size) as usize])]);
        length += TAR_BLOCK_BYTES + padded;
    }
    let (content, size) = open_blob(library, digest, waits).await?;
    parts.push(content);
    // If reading fails, the body ends before its announced length, which the client notices.
    let pieces = stream::iter(parts)
        .flatten()
        .take_while(|piece| std::future::ready(piece.is_ok()))
        .filter_map(|piece| std::future::ready(piece.ok().filter(|piece| !piece.is_empty())));
    let mut response = json_response(StatusCode::OK, Body::stream(pieces));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length + size));
    Ok(response)
}

/// The content of a blob, and its size in bytes.
async fn open_blob(
    library: &ImageLibrary,
    digest: &str,
    waits: bool,
) -> Result<(BoxStream<'static, io::Result<Bytes>>, u64), ApiError> {
    library.verify(digest).await;
    let found = if waits { library.blob_when_copied(digest).await } else { library.blob(digest) };
    if found.is_none() && library.lacks_space() && library.missing().contains(digest) {
        // Nodes then turn to another member.
        return Err(explain(LibraryError::DiskFull));
    }
    let path = found.ok_or_else(|| ApiError::NotFound { resource: "blobs".into(), name: digest.into() })?;
    let failed = |error: io::Error| ApiError::Internal(format!("cannot read {digest}: {error}"));
    let file = tokio::fs::File::open(path).await.map_err(failed)?;
    let size = file.metadata().await.map_err(failed)?.len();
    Ok((ReaderStream::with_capacity(file, PIECE_BYTES).boxed(), size))
}

fn once(bytes: Vec<u8>) -> BoxStream<'static, io::Result<Bytes>> {
    stream::iter([Ok(Bytes::from(bytes))]).boxed()
}

/// Handles a request that is not authorized yet. `path` is what follows `/naru/v1/namespaces/`.
pub async fn handle_namespaced(exchange: Exchange<'_>, path: &str) -> Result<Response<Body>, ApiError> {
    let Some((namespace, endpoint @ ("images" | "layered-images"))) = path.split_once('/') else {
        return Err(ApiError::NoSuchPath);
    };
    let is_query = endpoint == "layered-images" && exchange.parts.method == Method::GET;
    let is_download = endpoint == "images" && exchange.parts.method == Method::GET;
    if exchange.parts.method != Method::PUT && !is_query && !is_download {
        return Err(ApiError::MethodNotAllowed);
    }
    let (group, resource) = if is_download { ("apps", "deployments") } else { ("images.naru.dev", "images") };
    let attributes =
        Attributes { verb: "create", group, version: "v1", resource, namespace, ..Attributes::default() };
    let user = exchange.user.clone();
    exchange.seats.take(exchange.state, &user, &attributes, (1, exchange.parts.uri.path())).await?;
    exchange.authorize(&user, &attributes).await?;
    let name = exchange.query.text("name");
    if image_name::namespace(name) != Some(namespace) {
        let expected = image_name::namespaced(namespace, "NAME", "DIGEST");
        return Err(ApiError::BadRequest(format!("the image's name must have the form {expected}")));
    }
    if is_query {
        let layers = layers(&exchange.query, "layer")?;
        let missing = exchange.state.images.missing_layers(name, &layers, Timestamp::now()).await;
        return Ok(json_response(StatusCode::OK, form::to_bytes(&missing.map_err(explain)?)));
    }
    // A slow transfer must not hold a seat. The library limits the uploads of each namespace.
    exchange.seats.release();
    if is_download {
        let (library, layer) = (&exchange.state.images, exchange.query.all("layer").next());
        let digest = library.namespaced_blob(namespace, name, layer).await.map_err(explain)?;
        return download(library, &digest, &[], true).await;
    }
    let layers =
        UploadedLayers { kept: layers(&exchange.query, "kept")?, sent: layers(&exchange.query, "sent")? };
    import(exchange, layers).await
}

/// The values of the parameter `name`, each of the form `DIGEST:SIZE`.
fn layers(query: &Query<'_>, name: &str) -> Result<Vec<Layer>, ApiError> {
    let parse = |text: &str| {
        let (digest, size) = text.rsplit_once(':')?;
        Some(Layer { digest: digest.into(), size: size.parse().ok()? })
    };
    let layers: Option<_> = query.all(name).map(parse).collect();
    layers.ok_or_else(|| ApiError::BadRequest(format!("`{name}` must have the form DIGEST:SIZE")))
}

async fn import(exchange: Exchange<'_>, layers: UploadedLayers) -> Result<Response<Body>, ApiError> {
    let (library, name) = (&exchange.state.images, exchange.query.text("name"));
    let mut body = body::pieces(exchange.body).fuse();
    let id = Some(exchange.query.text("id")).filter(|id| !id.is_empty());
    let image = library.import_layered(name, id, &layers, &mut body, Timestamp::now()).await.map_err(explain);
    if matches!(image, Err(ApiError::StoreUnavailable { outage: StoreOutage::MemberDiskFull, .. })) {
        // A client that is still sending would see a broken connection instead of the reason.
        let _ = tokio::time::timeout(body::DRAIN_TIMEOUT, body.count()).await;
    }
    let image = image?;
    let mut response = json!(image);
    if !library.wait_for_copies(&image).await {
        response["warning"] = FEW_COPIES.into();
    }
    Ok(json_response(StatusCode::OK, form::to_bytes(&response)))
}

pub(super) fn explain(error: LibraryError) -> ApiError {
    match error {
        LibraryError::NotFound(name) => ApiError::NotFound { resource: "images".into(), name },
        LibraryError::InvalidName { .. }
        | LibraryError::OtherDigest { .. }
        | LibraryError::InvalidId(_)
        | LibraryError::InvalidLayers(_)
        | LibraryError::NotWasm
        | LibraryError::Interrupted(_) => ApiError::BadRequest(error.to_string()),
        LibraryError::UnknownLayer(ref digest) => {
            ApiError::Conflict { resource: "layers".into(), name: digest.clone(), message: error.to_string() }
        }
        LibraryError::TooLarge { limit } => ApiError::TooLarge { limit: limit as usize },
        LibraryError::NoNamespace(_) | LibraryError::NamespaceFull { .. } => {
            ApiError::Forbidden(error.to_string())
        }
        LibraryError::Io { .. } if error.is_disk_full() => explain(LibraryError::DiskFull),
        LibraryError::DiskFull => {
            ApiError::StoreUnavailable { message: error.to_string(), outage: StoreOutage::MemberDiskFull }
        }
        LibraryError::Store(error) => error.into(),
        LibraryError::Io { .. } => ApiError::Internal(error.to_string()),
    }
}
