//! Recognizes gRPC, for gateways and for the requests of guests.

use http::{HeaderMap, header::CONTENT_TYPE};

const GRPC: &[u8] = b"application/grpc";

/// Whether a request is gRPC, which requires HTTP/2. gRPC-Web, `application/grpc-web`, works with any HTTP version.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let parts = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().split_at_checked(GRPC.len()));
    matches!(parts, Some((start, [] | [b'+' | b';' | b' ', ..])) if start.eq_ignore_ascii_case(GRPC))
}
