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

use std::time::Duration;

use futures::StreamExt;
use http::{HeaderValue, Method, Response, StatusCode, header};
use k8s_openapi::jiff::Timestamp;
use naru_access::auth::Attributes;
use naru_model::{ApiError, image_name};
use naru_store::Revision;
use serde_json::json;
use tokio_util::io::ReaderStream;

use super::{
    body::{self, Body},
    exchange::Exchange,
    form,
    responses::{json_response, success},
};
use crate::images::LibraryError;

const PIECE_BYTES: usize = 256 << 10;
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
                    let ended = || ApiError::Unavailable("the server is shutting down".into());
                    let changes = exchange.state.shutdown.run_until_cancelled(changes).await;
                    changes.ok_or_else(ended)?.map_err(explain)?
                }
                Some(since) => library.changes(Revision(since), Duration::ZERO).await.map_err(explain)?,
            };
            Ok(json_response(StatusCode::OK, form::to_bytes(&listing)))
        }
        (&Method::GET, "images/missing") => {
            Ok(json_response(StatusCode::OK, form::to_bytes(&library.names_without_content())))
        }
        (&Method::PUT, "images") => import(exchange).await,
        (&Method::DELETE, "images") => {
            library.remove(name).await.map_err(explain)?;
            Ok(json_response(StatusCode::OK, success(json!({ "name": name, "kind": "images" }))))
        }
        (&Method::GET, blob) if blob.starts_with("blobs/") => {
            let digest = blob.trim_start_matches("blobs/");
            let not_found = || ApiError::NotFound { resource: "blobs".into(), name: digest.into() };
            library.verify(digest).await;
            // Members query each other without waiting, as all might lack the blob.
            let found = match exchange.query.text("wait") {
                "false" => library.blob(digest),
                _ => library.blob_when_copied(digest).await,
            };
            let path = found.ok_or_else(not_found)?;
            let failed = |error: std::io::Error| ApiError::Internal(format!("cannot read {digest}: {error}"));
            let file = tokio::fs::File::open(path).await.map_err(failed)?;
            let length = file.metadata().await.map_err(failed)?.len();
            // If reading fails, the body ends before its announced length, which the client notices.
            let pieces = ReaderStream::with_capacity(file, PIECE_BYTES)
                .take_while(|piece| std::future::ready(piece.is_ok()))
                .filter_map(|piece| std::future::ready(piece.ok()));
            let mut response = json_response(StatusCode::OK, Body::stream(pieces));
            let headers = response.headers_mut();
            headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from(length));
            Ok(response)
        }
        (_, "images") => Err(ApiError::MethodNotAllowed),
        _ => Err(ApiError::NoSuchPath),
    }
}

/// Handles a request that is not authorized yet. `path` is what follows `/naru/v1/namespaces/`.
pub async fn handle_namespaced(exchange: Exchange<'_>, path: &str) -> Result<Response<Body>, ApiError> {
    let Some((namespace, "images")) = path.split_once('/') else { return Err(ApiError::NoSuchPath) };
    if exchange.parts.method != Method::PUT {
        return Err(ApiError::MethodNotAllowed);
    }
    let (group, resource) = ("images.naru.dev", "images");
    let attributes =
        Attributes { verb: "create", group, version: "v1", resource, namespace, ..Attributes::default() };
    let user = exchange.user.clone();
    exchange.seats.take(exchange.state, &user, &attributes, (1, exchange.parts.uri.path())).await?;
    exchange.authorize(&user, &attributes).await?;
    // A slow upload must not hold a seat. The library limits the uploads of each namespace.
    exchange.seats.release();
    if image_name::namespace(exchange.query.text("name")) != Some(namespace) {
        let expected = image_name::namespaced(namespace, "NAME", "DIGEST");
        return Err(ApiError::BadRequest(format!("the image's name must have the form {expected}")));
    }
    import(exchange).await
}

async fn import(exchange: Exchange<'_>) -> Result<Response<Body>, ApiError> {
    let (library, name) = (&exchange.state.images, exchange.query.text("name"));
    let body = body::pieces(exchange.body);
    let id = Some(exchange.query.text("id")).filter(|id| !id.is_empty());
    let image = library.import(name, id, body, Timestamp::now()).await.map_err(explain)?;
    let mut response = json!(image);
    if !library.wait_for_copies(&image).await {
        response["warning"] = FEW_COPIES.into();
    }
    Ok(json_response(StatusCode::OK, form::to_bytes(&response)))
}

fn explain(error: LibraryError) -> ApiError {
    match error {
        LibraryError::NotFound(name) => ApiError::NotFound { resource: "images".into(), name },
        LibraryError::InvalidName { .. }
        | LibraryError::OtherDigest { .. }
        | LibraryError::InvalidId(_)
        | LibraryError::NotWasm
        | LibraryError::Interrupted(_) => ApiError::BadRequest(error.to_string()),
        LibraryError::TooLarge { limit } => ApiError::TooLarge { limit: limit as usize },
        LibraryError::NoNamespace(_) | LibraryError::NamespaceFull { .. } => {
            ApiError::Forbidden(error.to_string())
        }
        LibraryError::DiskFull => ApiError::Unavailable(error.to_string()),
        LibraryError::Store(error) => error.into(),
        LibraryError::Io { .. } => ApiError::Internal(error.to_string()),
    }
}
