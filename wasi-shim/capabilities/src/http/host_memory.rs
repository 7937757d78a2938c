//! The memory that the host uses for the handles of wasi:http: headers and buffered bodies.

use std::any::Any;

use wasmtime_wasi_http::{
    FieldMap,
    p2::{
        body::HostOutgoingBody,
        types::{HostOutgoingRequest, HostOutgoingResponse},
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

pub fn weight_of(handle: &(dyn Any + Send)) -> u64 {
    let body = |is_there: bool| if is_there { MAX_BODY } else { 0 };
    if let Some(fields) = handle.downcast_ref::<FieldMap>() {
        size(fields)
    } else if let Some(request) = handle.downcast_ref::<HostOutgoingRequest>() {
        size(&request.headers) + body(request.body.is_some())
    } else if let Some(response) = handle.downcast_ref::<HostOutgoingResponse>() {
        size(&response.headers) + body(response.body.is_some())
    } else if let Some(request) = handle.downcast_ref::<p3::Request>() {
        size(&request.headers)
    } else if let Some(response) = handle.downcast_ref::<p3::Response>() {
        size(&response.headers)
    } else {
        body(handle.is::<HostOutgoingBody>())
    }
}

fn size(fields: &FieldMap) -> u64 {
    fields.iter().map(|(name, value)| HEADER + name.as_str().len() + value.len()).sum::<usize>() as u64
}
