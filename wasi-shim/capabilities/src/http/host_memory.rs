//! The memory that the host uses for the handles of wasi:http and for requests in flight: headers and buffered bodies.

use std::any::Any;

use http::{HeaderMap, Request, Response, Version};
use http_body::Body as _;
use naru_wasm_engine::HttpBody;
use wasmtime_wasi_http::{
    FieldMap,
    p2::{
        body::HostOutgoingBody,
        types::{HostIncomingResponse, HostOutgoingRequest, HostOutgoingResponse},
    },
    p3,
};

/// The number of chunks of a response body that a guest may write before the client reads them. With a single chunk,
/// most guests would have to wait before they return.
pub const CHUNKS_AHEAD: usize = 4;

/// Bytes per chunk.
pub const CHUNK: usize = 64 << 10;

/// The maximum number of bytes that the host buffers for a body: the queued chunks, plus one being written and one
/// being sent.
const MAX_BODY: u64 = ((CHUNKS_AHEAD + 2) * CHUNK) as u64;

/// Bytes charged per header, in addition to its name and value.
const HEADER: usize = 64;

/// Bytes charged for the task and the state of a request in flight.
const IN_FLIGHT: u64 = 8 << 10;

/// Bytes charged for the part of an HTTP/2 response that a server sends ahead. The window is larger, but rarely full.
const HTTP2_READ_AHEAD: u64 = 256 << 10;

/// The bytes that a request in flight counts for. Its head counts twice, because it is copied to the connection's buffer.
pub fn weight_of_request(request: &Request<HttpBody>) -> u64 {
    let uri = request.uri();
    let host = uri.authority().map_or(0, |authority| authority.as_str().len());
    let line =
        request.method().as_str().len() + host + uri.path_and_query().map_or(0, |path| path.as_str().len());
    IN_FLIGHT + 2 * (line as u64 + size(request.headers())) + buffered(request.body(), CHUNK as u64)
}

/// The bytes that a response counts for until its body is dropped.
pub fn weight_of_response(response: &Response<HttpBody>) -> u64 {
    let read_ahead = if response.version() == Version::HTTP_2 { HTTP2_READ_AHEAD } else { 0 };
    size(response.headers()) + buffered(response.body(), read_ahead)
}

/// The bytes of `body` that a buffer of `capacity` bytes may hold.
fn buffered(body: &HttpBody, capacity: u64) -> u64 {
    if body.is_end_stream() {
        0
    } else {
        body.size_hint().upper().map_or(capacity, |bytes| bytes.min(capacity))
    }
}

pub fn weight_of(handle: &(dyn Any + Send)) -> u64 {
    let body = |is_there: bool| if is_there { MAX_BODY } else { 0 };
    if let Some(fields) = handle.downcast_ref::<FieldMap>() {
        size(fields)
    } else if let Some(request) = handle.downcast_ref::<HostOutgoingRequest>() {
        size(&request.headers) + body(request.body.is_some())
    } else if let Some(response) = handle.downcast_ref::<HostOutgoingResponse>() {
        size(&response.headers) + body(response.body.is_some())
    } else if let Some(response) = handle.downcast_ref::<HostIncomingResponse>() {
        size(&response.headers)
    } else if let Some(request) = handle.downcast_ref::<p3::Request>() {
        size(&request.headers)
    } else if let Some(response) = handle.downcast_ref::<p3::Response>() {
        size(&response.headers)
    } else {
        body(handle.is::<HostOutgoingBody>())
    }
}

fn size(fields: &HeaderMap) -> u64 {
    fields.iter().map(|(name, value)| HEADER + name.as_str().len() + value.len()).sum::<usize>() as u64
}
