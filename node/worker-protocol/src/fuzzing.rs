//! The entry points for `tests/fuzz`.

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use http::{HeaderMap, HeaderValue};
use http_body_util::{BodyExt as _, Empty};
use naru_wasi_shim::HttpBody;
use serde::{Serialize, de::DeserializeOwned};

use crate::{ExecOutput, FromWorker, SocketQuery, Usage, bridge, complete_request, decode, encode};

/// Decodes `input` as each type that a worker sends. Returns whether it is a [`FromWorker`].
///
/// # Panics
/// If a message changes when it is encoded and decoded again.
pub fn worker_message(input: &[u8]) -> bool {
    fn check<T: Serialize + DeserializeOwned>(input: &[u8]) -> bool {
        let Ok(encoded) = decode::<T>(input).map(|message| encode(&message)) else { return false };
        assert_eq!(encode(&decode::<T>(&encoded).expect("an encoded message can be decoded")), encoded);
        true
    }
    check::<SocketQuery>(input);
    check::<ExecOutput>(input);
    check::<Result<Usage, String>>(input);
    check::<FromWorker>(input)
}

/// Decodes `input` as the head of a worker's request, and of its response. Returns whether each is valid.
pub fn bridge_head(input: &[u8]) -> [bool; 2] {
    let head = HeaderValue::try_from(STANDARD_NO_PAD.encode(input)).expect("base64 is a valid value");
    let outer = HeaderMap::from_iter([(bridge::HEAD, head)]);
    let body = || -> HttpBody { Empty::new().map_err(|never| match never {}).boxed_unsync() };
    let request = bridge::inner_request::<()>(&outer, body());
    [
        request.and_then(|((), mut request)| complete_request(&mut request)).is_ok(),
        bridge::inner_response(&outer, body()).is_ok(),
    ]
}

#[cfg(test)]
mod tests {
    use naru_records::{RequestRecord, Span, TraceContext, Trigger};
    use naru_test_needs::mutations;

    use super::*;
    use crate::{Query, Report, WireError};

    fn heads(fields: usize) -> [Vec<u8>; 2] {
        let fields = vec![("accept", b"*/*".to_vec()); fields];
        [
            encode(&("GET", "http://back:80/a?b", false, &fields, None::<TraceContext>)),
            encode(&Ok::<_, WireError>((200_u16, &fields))),
        ]
    }

    #[test]
    fn damaged_messages_cause_no_panic() {
        let mut span = Span::default();
        span.set("key", "value");
        let record =
            RequestRecord { trigger: Trigger::Http("GET"), calls: vec![span], ..RequestRecord::default() };
        for message in [
            FromWorker::Call { call: 1, container: 2, query: Query::Resolve("back".into()) },
            FromWorker::Reply { call: 1, value: vec![0, 1] },
            FromWorker::Report { container: 2, report: Report::Request(Box::new(record)) },
        ] {
            let valid = encode(&message);
            assert!(worker_message(&valid) && !worker_message(&valid[..valid.len() - 1]));
            for input in mutations(&valid) {
                worker_message(&input);
            }
        }
    }

    #[test]
    fn damaged_heads_cause_no_panic_and_their_fields_are_bounded() {
        let are_valid =
            |[request, response]: [Vec<u8>; 2]| [bridge_head(&request)[0], bridge_head(&response)[1]];
        assert_eq!(are_valid(heads(bridge::MAX_FIELDS)), [true; 2]);
        assert_eq!(are_valid(heads(bridge::MAX_FIELDS + 1)), [false; 2]);
        for input in heads(1).iter().flat_map(|valid| mutations(valid)) {
            bridge_head(&input);
        }
    }
}
