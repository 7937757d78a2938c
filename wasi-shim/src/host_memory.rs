//! The memory that the host uses for a component's handles, such as headers and buffered bodies.
//!
//! If it is more than ordinary requests need, it counts towards the container's memory limit. wasmtime does not
//! report when a handle grows, so all handles are measured at the end of each time slice. Within one slice, a guest
//! cannot create many.

use std::any::Any;

use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::{
    FieldMap,
    p2::{
        body::HostOutgoingBody,
        types::{HostOutgoingRequest, HostOutgoingResponse},
    },
    p3,
};

use crate::outgoing::MAX_BODY;

/// The host memory per instance that is not charged to the guest, in bytes.
const FREE: u64 = 1 << 20;
/// Bytes charged per handle.
const HANDLE: u64 = 256;
/// Bytes charged per header, in addition to its name and value.
const HEADER: usize = 64;

/// The number of bytes to count towards the guest's memory.
pub fn bytes(table: &mut ResourceTable) -> u64 {
    table.iter_mut().map(|handle| weight_of(&*handle)).sum::<u64>().saturating_sub(FREE)
}

fn weight_of(handle: &(dyn Any + Send)) -> u64 {
    let body = |is_there: bool| if is_there { MAX_BODY } else { 0 };
    let more = if let Some(fields) = handle.downcast_ref::<FieldMap>() {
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
    };
    HANDLE + more
}

fn size(fields: &FieldMap) -> u64 {
    fields.iter().map(|(name, value)| HEADER + name.as_str().len() + value.len()).sum::<usize>() as u64
}
