//! The entry point for `tests/fuzz`.

use bytes::Bytes;

use super::{
    codec::Reader,
    messages::{self, Request},
};
use crate::Snapshot;

/// Decodes `input` as another member's request, and as the leader's response to a write.
///
/// # Panics
/// If a request changes when it is encoded and decoded again.
pub fn raft_message(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Ok((envelope, request)) = Request::decode(input.clone()) {
        let encoded = request.encode(envelope).expect("a decoded request can be encoded");
        let (envelope, again) =
            Request::decode(encoded.clone().into()).expect("an encoded request can be decoded");
        assert_eq!(again.encode(envelope).ok(), Some(encoded));
    }
    if let Ok((_, outcomes)) = messages::read_outcomes(&mut Reader::new(input)) {
        for outcome in outcomes.into_iter().flatten() {
            let _ = outcome.read(&Snapshot::default());
        }
    }
}
