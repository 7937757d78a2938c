//! Discovery and OpenAPI documents over HTTP. Each is made when it is first requested, and then cached.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use k8s_openapi::jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimePrinter};
use naru_apimachinery::Kinds;
use naru_model::ApiError;
use serde_json::{Value, json};

use super::{
    aggregated,
    aggregation::Aggregator,
    body::Body,
    discovery,
    document_cache::{Document, v3_document},
    encoding::Encoding,
    exchange::Exchange,
    form::Form,
    openapi,
    responses::json_response,
    state::ServerState,
    zpages::PAGES,
};

/// Handles `/`, `/index.html`, `/api…`, `/apis…` and `/openapi…`.
pub async fn handle(exchange: Exchange<'_>) -> Result<Response<Body>, ApiError> {
    exchange.get_only()?;
    let path = exchange.parts.uri.path();
    if let Some((group, version)) =
        path.strip_prefix("/openapi/v3/apis/").and_then(|rest| rest.split_once('/'))
        && let Some(remote) = exchange.state.aggregator.find(group, version)
        && remote.openapi_hash.is_some()
    {
        return aggregated::pass_on(exchange, &remote).await;
    }
    let path = if path.len() > 1 { path.trim_end_matches('/') } else { path }.to_owned();
    let (state, accept) = (exchange.state.clone(), exchange.accept().to_owned());
    let known = exchange.header(header::IF_NONE_MATCH).trim_matches('"').to_owned();
    // An OpenAPI document takes long to make, and would block a thread that serves other requests.
    let cached = if path.starts_with("/openapi") {
        tokio::task::spawn_blocking(move || openapi_document(&state, &path, &accept))
            .await
            .map_err(|error| ApiError::Internal(error.to_string()))??
    } else {
        match discovery_document(&state, &path, &accept, exchange.host()) {
            // The group may exist on another server only.
            Err(ApiError::NoSuchPath) if !exchange.state.aggregator.is_empty() => {
                (Document::of_bytes(Bytes::from_static(b"null")), JSON.to_owned())
            }
            cached => cached?,
        }
    };
    let (mut document, content_type) = cached;
    let hash = Some(exchange.query.text("hash")).filter(|hash| !hash.is_empty());
    let hashed = exchange.parts.uri.path().strip_prefix("/openapi/v3/").zip(hash);
    if let Some((path, hash)) = hashed
        && hash != document.etag
    {
        return Ok(moved(path, &document.etag, &content_type));
    }
    if !exchange.state.aggregator.is_empty() {
        document = with_remotes(&exchange.state.aggregator, exchange.parts.uri.path(), document)?;
    }
    let is_known = !known.is_empty() && known == document.etag;
    let mut response = if is_known {
        json_response(StatusCode::NOT_MODIFIED, Bytes::new())
    } else {
        json_response(StatusCode::OK, document.bytes)
    };
    let headers = response.headers_mut();
    let value = |text: &str| HeaderValue::from_str(text).expect("made of plain characters");
    headers.insert(header::CONTENT_TYPE, value(&content_type));
    headers.insert(header::ETAG, value(&format!("\"{}\"", document.etag)));
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    if hashed.is_some() {
        never_expires(headers);
    }
    let is_discovery = matches!(exchange.parts.uri.path().split('/').nth(1), Some("api" | "apis"));
    match Form::negotiate(exchange.accept(), "", false) {
        Ok((Form::Plain, Encoding::Yaml)) if is_discovery => Ok(Encoding::Yaml.write(response)),
        _ => Ok(response),
    }
}

/// Lets clients cache the document for ever. Its URL contains its hash, so it cannot change.
fn never_expires(headers: &mut HeaderMap) {
    const YEAR: SignedDuration = SignedDuration::from_hours(365 * 24);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, immutable"));
    let date = DateTimePrinter::new().timestamp_to_rfc9110_string(&(Timestamp::now() + YEAR));
    if let Some(date) = date.ok().and_then(|date| HeaderValue::try_from(date).ok()) {
        headers.insert(header::EXPIRES, date);
    }
}

/// Redirects to the document's current hash.
fn moved(path: &str, hash: &str, content_type: &str) -> Response<Body> {
    let mut response = json_response(StatusCode::MOVED_PERMANENTLY, Bytes::new());
    let headers = response.headers_mut();
    let location = format!("/openapi/v3/{}?hash={hash}", path.trim_end_matches('/'));
    for (name, text) in [
        (header::LOCATION, location.as_str()),
        (header::ETAG, &format!("\"{hash}\"")),
        (header::CONTENT_TYPE, content_type),
    ] {
        if let Ok(value) = HeaderValue::from_str(text) {
            headers.insert(name, value);
        }
    }
    headers.insert(header::VARY, HeaderValue::from_static("Accept"));
    response
}

/// Adds the groups of aggregated API servers to a document. They can change at any time, so the result is not cached.
fn with_remotes(aggregator: &Aggregator, path: &str, document: Document) -> Result<Document, ApiError> {
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    let mut value: Value = match segments.as_slice() {
        ["apis"] | ["apis", _] | ["openapi", "v3"] => {
            serde_json::from_slice(&document.bytes).map_err(|error| ApiError::Internal(error.to_string()))?
        }
        _ if &*document.bytes == b"null" => return Err(ApiError::NoSuchPath),
        _ => return Ok(document),
    };
    match segments.as_slice() {
        ["apis", group] => {
            let mut groups = Vec::new();
            if value.is_object() {
                groups.push(value);
            }
            aggregator.add_groups(&mut groups, Some(group));
            value = groups.pop().ok_or(ApiError::NoSuchPath)?;
            value["kind"] = "APIGroup".into();
            value["apiVersion"] = "v1".into();
        }
        ["apis"] => {
            if let Some(items) = value["items"].as_array_mut() {
                aggregator.add_aggregated(items);
            } else if let Some(groups) = value["groups"].as_array_mut() {
                aggregator.add_groups(groups, None);
            }
        }
        _ => aggregator.add_openapi(&mut value["paths"]),
    }
    Ok(Document::new(&value))
}

const JSON: &str = "application/json";
/// The media type with which kubectl requests the v2 document.
const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
/// The media type of the response: Go's parser refuses media types with an `@`.
const V2_PROTOBUF_RESPONSE: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

fn discovery_document(
    state: &ServerState,
    path: &str,
    accept: &str,
    host: &str,
) -> Result<(Document, String), ApiError> {
    let kinds = &*state.registry.kinds();
    if matches!(path, "/api" | "/apis")
        && let Some(version) = discovery::aggregated_version(accept)
    {
        let name = format!("{path} {version}");
        let document =
            state.documents.get(kinds, name, || Ok(discovery::aggregated(kinds, path == "/api", version)))?;
        return Ok((document, discovery::aggregated_content_type(version)));
    }
    if path == "/api" {
        // Not cached, since it contains the address that this client uses.
        return Ok((Document::new(&discovery::legacy_versions(host)), JSON.into()));
    }
    let document = state.documents.get(kinds, path.to_owned(), || {
        let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
        match segments.as_slice() {
            ["" | "index.html"] => Ok(json!({ "paths": paths(kinds) })),
            ["apis"] => Ok(discovery::groups(kinds)),
            ["api", version] => discovery::resources(kinds, "", version).ok_or(ApiError::NoSuchPath),
            ["apis", group] => discovery::group(kinds, group).ok_or(ApiError::NoSuchPath),
            ["apis", group, version] => {
                discovery::resources(kinds, group, version).ok_or(ApiError::NoSuchPath)
            }
            _ => Err(ApiError::NoSuchPath),
        }
    })?;
    Ok((document, JSON.into()))
}

fn paths(kinds: &Kinds) -> Vec<String> {
    let documents = ["/api", "/apis", "/openapi/v2", "/openapi/v3"];
    let mut paths: Vec<String> = documents.iter().chain(PAGES).map(|path| (*path).into()).collect();
    for served in kinds.all() {
        paths.push(format!("/{}", openapi::group_version_path(served)));
        if !served.info.group.is_empty() {
            paths.push(format!("/apis/{}", served.info.group));
        }
    }
    paths.sort();
    paths.dedup();
    paths
}

fn openapi_document(state: &ServerState, path: &str, accept: &str) -> Result<(Document, String), ApiError> {
    let kinds = &*state.registry.kinds();
    let documents = &state.documents;
    match path {
        "/openapi/v2" => {
            let is_protobuf = accept.split(',').any(|clause| clause.trim() == V2_PROTOBUF);
            if !is_protobuf {
                refuse_protobuf(accept)?;
            }
            let content_type = if is_protobuf { V2_PROTOBUF_RESPONSE } else { JSON };
            Ok((v2_document(state, kinds, is_protobuf)?, content_type.into()))
        }
        "/openapi/v3" => {
            let make = || openapi::v3_index(kinds.all(), &|path| documents.v3_tag(kinds, path));
            Ok((documents.get(kinds, path.into(), make)?, JSON.into()))
        }
        _ => {
            refuse_protobuf(accept)?;
            let wanted = path.strip_prefix("/openapi/v3/").ok_or(ApiError::NoSuchPath)?;
            if let Some(document) = state.aggregator.upgraded(wanted) {
                return Ok((document, JSON.into()));
            }
            Ok((documents.get(kinds, path.into(), || v3_document(kinds, wanted))?, JSON.into()))
        }
    }
}

/// The OpenAPI v2 document as JSON or protobuf, merged with those of aggregated API servers. The latest of each format
/// is cached.
fn v2_document(state: &ServerState, kinds: &Arc<Kinds>, is_protobuf: bool) -> Result<Document, ApiError> {
    let form = if is_protobuf { V2_PROTOBUF } else { "/openapi/v2" };
    let parts = state.aggregator.parts();
    let name = parts.tag().map_or_else(|| form.to_owned(), |tag| format!("{form} {tag}"));
    state.documents.get_or(kinds, name, || {
        let mut value = openapi::v2_document(kinds.all());
        parts.add_to(&mut value);
        state.documents.forget(kinds, form);
        Ok(if is_protobuf {
            Document::of_bytes(openapi::protobuf::encode(&value).into())
        } else {
            Document::new(&value)
        })
    })
}

/// Refuses clients that accept only protobuf, for documents that exist only as JSON.
fn refuse_protobuf(accept: &str) -> Result<(), ApiError> {
    let takes_json = accept.is_empty()
        || accept.split(',').any(|clause| {
            let kind = clause.split(';').next().unwrap_or_default().trim();
            matches!(kind, "application/json" | "application/*" | "*/*")
        });
    if takes_json {
        return Ok(());
    }
    Err(ApiError::NotAcceptable("only the following media types are accepted: application/json".into()))
}
