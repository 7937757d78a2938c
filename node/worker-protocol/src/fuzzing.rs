//! The entry points for `tests/fuzz`.

use bytes::Bytes;
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use naru_wasi_shim::HttpBody;
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    ExecOutput, FromWorker, SocketQuery, Usage,
    bridge::{channel::Channel, head},
    complete_request, decode, encode,
};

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

/// Receives `input` as a worker's frames, at both ends of a bridge. Returns whether it has a complete and valid request, and such
/// a response.
pub fn bridge_frames(input: &[u8]) -> [bool; 2] {
    [has_request(input), has_response(input).is_some()]
}

fn has_request(input: &[u8]) -> bool {
    let mut requests = Vec::new();
    let _ = Channel::of_server(4).receive(input, &mut requests);
    let is_valid = |head: &Bytes| {
        let (((), request), length) = head::decode_request(head).ok()?;
        complete_request(&mut request.map(|()| HttpBody::default())).ok().map(|_| length)
    };
    let valid = requests.into_iter().filter_map(|request| {
        let length = is_valid(&request.head)?;
        let Some(mut body) = request.body else { return Some(()) };
        body.length = length;
        body.collect().now_or_never()?.ok().map(drop)
    });
    valid.count() > 0
}

fn has_response(input: &[u8]) -> Option<()> {
    let channel = Channel::of_client();
    let (mut body, _upload) = channel.open(channel.reserve(0).now_or_never()??, &[], true)?;
    let _ = channel.receive(input, &mut Vec::new());
    let head = std::future::poll_fn(|context| body.poll_head(context)).now_or_never()?.ok()?;
    (_, body.length) = head::decode_response(&head).ok()?;
    body.collect().now_or_never()?.ok().map(drop)
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, HeaderValue, Request, Response, header};
    use naru_records::{RequestRecord, Span, Trigger};
    use naru_test_needs::mutations;

    use super::*;
    use crate::{
        Query, Report,
        bridge::channel::{Kind, put_frame},
    };

    /// A request and a response, each with `fields` headers, data and trailers.
    fn messages(fields: usize) -> [Vec<u8>; 2] {
        let headers: HeaderMap =
            (0..fields).map(|_| (header::ACCEPT, HeaderValue::from_static("*"))).collect();
        let body = || http_body_util::Full::from("ab").map_err(|never| match never {}).boxed_unsync();
        let (mut request, mut response) =
            (Request::get("http://back:80/a?b").body(body()).unwrap(), Response::new(body()));
        (*request.headers_mut(), *response.headers_mut()) = (headers.clone(), headers);
        let trailers = HeaderMap::from_iter([(header::ETAG, HeaderValue::from_static("1"))]);
        [head::encode_request(&(), &request), head::encode_response(&response)].map(|encoded| {
            let mut frames = Vec::new();
            put_frame(&mut frames, 1, Kind::Head, &encoded);
            put_frame(&mut frames, 1, Kind::Credit, &[1; 4]);
            put_frame(&mut frames, 1, Kind::Data, b"ab");
            put_frame(&mut frames, 1, Kind::Trailers, &head::encode_fields(Vec::new(), &trailers));
            frames
        })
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
    fn damaged_frames_cause_no_panic_and_their_fields_are_bounded() {
        let are_valid =
            |[request, response]: [Vec<u8>; 2]| [bridge_frames(&request)[0], bridge_frames(&response)[1]];
        assert_eq!(are_valid(messages(head::MAX_FIELDS)), [true; 2]);
        assert_eq!(are_valid(messages(head::MAX_FIELDS + 1)), [false; 2]);
        for input in messages(1).iter().flat_map(|valid| mutations(valid)) {
            bridge_frames(&input);
        }
    }
}
