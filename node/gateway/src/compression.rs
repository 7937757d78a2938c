//! Compresses text with gzip for the clients that accept it.
//!
//! **Invariant:** nothing waits for more data. Whenever the backend pauses, the client gets all that has arrived.

use std::{
    io::Write as _,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use naru_records::{accepts_gzip, header_items};
use naru_shares::{Permit, Share};

use super::{Body, BoxError};

/// The responses that a node compresses at a time. Each takes about 350 KiB. Further ones are sent as they are.
pub const MAX_ENCODERS: u64 = 256;
/// A smaller body fits into one packet anyway.
const MIN_BYTES: u64 = 1024;
/// The bytes that are compressed before other requests of the thread get their turn.
const TURN_BYTES: usize = 32 << 10;
const LEVEL: u32 = 2;
/// Ends the strong ETag of a compressed body. A weak one would fail each `If-Match`.
const TAG_END: &str = "-naru-gzip\"";

/// The encodings that a request accepts, and that its client has cached.
#[derive(Clone, Copy)]
pub struct Negotiation {
    accepts_gzip: bool,
    /// Whether the client's cache has the compressed form.
    has_compressed_copy: bool,
}

struct Compressed {
    plain: Body,
    /// The bytes of the last frame that the encoder has not got yet.
    rest: Bytes,
    /// `None` after the end.
    encoder: Option<(GzEncoder<Vec<u8>>, Permit)>,
    is_flushed: bool,
    trailers: Option<Frame<Bytes>>,
}

impl Negotiation {
    /// Also gives the request's conditions the ETags that the backend knows.
    pub fn begin(request: &mut Parts) -> Self {
        let headers = &mut request.headers;
        restore_tags(headers, header::IF_MATCH);
        let has_compressed_copy = restore_tags(headers, header::IF_NONE_MATCH);
        // Another site could find a secret of the page by the sizes of the responses to its guesses (BREACH).
        let is_exposed = || {
            headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site")
                && (headers.contains_key(header::COOKIE) || headers.contains_key(header::AUTHORIZATION))
        };
        let accepts_gzip = request.method != Method::HEAD && accepts_gzip(headers) && !is_exposed();
        Self { accepts_gzip, has_compressed_copy }
    }

    pub fn finish(self, mut response: Response<Body>, encoders: &Share) -> Response<Body> {
        if response.status() == StatusCode::NOT_MODIFIED && self.has_compressed_copy {
            mark_tag(response.headers_mut());
        }
        if !is_compressible(&response) {
            return response;
        }
        let headers = response.headers_mut();
        if !header_items(headers, header::VARY).any(|name| name.eq_ignore_ascii_case("accept-encoding")) {
            headers.append(header::VARY, HeaderValue::from_static("accept-encoding"));
        }
        let Some(permit) = self.accepts_gzip.then(|| encoders.try_take(1).ok()).flatten() else {
            return response;
        };
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.remove(header::CONTENT_LENGTH);
        headers.remove(header::ACCEPT_RANGES);
        mark_tag(headers);
        let encoder = Some((GzEncoder::new(Vec::new(), Compression::new(LEVEL)), permit));
        response.map(|plain| {
            Compressed { plain, rest: Bytes::new(), encoder, is_flushed: true, trailers: None }.boxed_unsync()
        })
    }
}

fn is_compressible(response: &Response<Body>) -> bool {
    let headers = response.headers();
    let named_length = || headers.get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    let length = response.body().size_hint().exact().or_else(named_length);
    // A digest is that of the encoded bytes.
    let forbidding =
        ["content-encoding", "content-range", "content-digest", "repr-digest", "digest", "content-md5"];
    length.is_none_or(|length| length >= MIN_BYTES)
        && headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).is_some_and(is_text)
        && !response.status().is_informational()
        && ![204, 205, 206, 304].contains(&response.status().as_u16())
        && !headers.keys().any(|name| forbidding.contains(&name.as_str()))
        && !header_items(headers, header::CACHE_CONTROL).any(|item| item.eq_ignore_ascii_case("no-transform"))
}

/// Events would hold an encoder for hours, and gain little.
fn is_text(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let Some((kind, subtype)) = essence.split_once('/') else { return false };
    let format = subtype.rsplit('+').next().unwrap_or(subtype);
    match kind {
        "text" => subtype != "event-stream",
        // Their frames have a compression of their own.
        _ if subtype.starts_with("grpc") || subtype.starts_with("connect+") => false,
        _ => ["json", "xml", "javascript", "x-javascript", "x-ndjson", "yaml", "wasm"].contains(&format),
    }
}

fn mark_tag(headers: &mut HeaderMap) {
    let Some(tag) = headers.get_mut(header::ETAG) else { return };
    if let [b'"', value @ .., b'"'] = tag.as_bytes()
        && let Ok(marked) = HeaderValue::try_from([b"\"", value, TAG_END.as_bytes()].concat())
    {
        *tag = marked;
    }
}

/// Returns whether the header had a marked tag.
fn restore_tags(headers: &mut HeaderMap, name: header::HeaderName) -> bool {
    let header::Entry::Occupied(mut lines) = headers.entry(name) else { return false };
    let mut has_marked = false;
    for line in lines.iter_mut() {
        let marked = line.to_str().ok().filter(|text| text.contains(TAG_END));
        if let Some(restored) =
            marked.and_then(|text| HeaderValue::try_from(text.replace(TAG_END, "\"")).ok())
        {
            (*line, has_marked) = (restored, true);
        }
    }
    has_marked
}

impl http_body::Body for Compressed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some((encoder, _)) = &mut this.encoder else { return Poll::Ready(this.trailers.take().map(Ok)) };
        let data = |bytes: Vec<u8>| Poll::Ready(Some(Ok(Frame::data(bytes.into()))));
        if !encoder.get_ref().is_empty() && !this.is_flushed {
            return data(std::mem::take(encoder.get_mut()));
        }
        let mut remaining = TURN_BYTES;
        while remaining > 0 {
            if !this.rest.is_empty() {
                let piece = this.rest.split_to(remaining.min(this.rest.len()));
                encoder.write_all(&piece)?;
                (remaining, this.is_flushed) = (remaining - piece.len(), false);
                continue;
            }
            let frame = match Pin::new(&mut this.plain).poll_frame(context)? {
                Poll::Ready(frame) => frame,
                Poll::Pending if this.is_flushed => return Poll::Pending,
                Poll::Pending => {
                    encoder.flush()?;
                    this.is_flushed = true;
                    return data(std::mem::take(encoder.get_mut()));
                }
            };
            match frame.map(Frame::into_data) {
                Some(Ok(bytes)) => (this.rest, remaining) = (bytes, remaining - 1),
                end => {
                    encoder.try_finish()?;
                    let last = std::mem::take(encoder.get_mut());
                    (this.trailers, this.encoder) = (end.and_then(Result::err), None);
                    return data(last);
                }
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, channel::mpsc};
    use http::Request;
    use http_body_util::StreamBody;
    use naru_shares::Pool;

    use super::*;
    use crate::changes::full;

    type Fields<'a> = &'a [(&'a str, &'a str)];
    const GZIP: (&str, &str) = ("accept-encoding", "gzip");
    const HTML: (&str, &str) = ("content-type", "text/html; charset=utf-8");

    fn exchange(
        request: Fields<'_>,
        response: Fields<'_>,
        status: u16,
        body: Body,
    ) -> (Parts, Response<Body>) {
        let request =
            request.iter().fold(Request::builder(), |head, (name, value)| head.header(*name, *value));
        let mut request = request.body(()).unwrap().into_parts().0;
        let response =
            response.iter().fold(Response::builder(), |head, (name, value)| head.header(*name, *value));
        let response = response.status(status).body(body).unwrap();
        let response =
            Negotiation::begin(&mut request).finish(response, &Pool::new("encoders", 8).share("shop"));
        (request, response)
    }

    fn text(bytes: usize) -> Bytes {
        (0..).flat_map(|number: u32| number.to_string().into_bytes()).take(bytes).collect()
    }

    #[tokio::test]
    async fn a_body_of_any_size_arrives_whole() {
        for bytes in [1024, TURN_BYTES - 1, TURN_BYTES, 1_000_000] {
            let (_, response) = exchange(&[GZIP], &[HTML], 200, full(&text(bytes)));
            let mut decoder = flate2::write::GzDecoder::new(Vec::new());
            decoder.write_all(&response.into_body().collect().await.unwrap().to_bytes()).unwrap();
            assert_eq!(decoder.finish().unwrap(), text(bytes));
        }
    }

    #[test]
    fn each_chunk_of_a_stream_is_readable_before_the_next_is_sent() {
        let (sender, receiver) = mpsc::unbounded();
        let mut body =
            exchange(&[GZIP], &[HTML], 200, StreamBody::new(receiver).boxed_unsync()).1.into_body();
        let (mut decoder, mut sent) = (flate2::write::GzDecoder::new(Vec::new()), Vec::new());
        for bytes in [1, 100, TURN_BYTES - 1, 3 * TURN_BYTES] {
            sender.unbounded_send(Ok(Frame::data(text(bytes)))).unwrap();
            sent.extend(text(bytes));
            for frame in (0..20).filter_map(|_| body.frame().now_or_never()) {
                decoder.write_all(&frame.unwrap().unwrap().into_data().unwrap()).unwrap();
            }
            decoder.flush().unwrap();
            assert_eq!(*decoder.get_ref(), sent);
        }
    }

    #[test]
    fn only_plain_whole_text_is_compressed() {
        let cases: [(Fields<'_>, Fields<'_>, u16, bool); 9] = [
            (&[GZIP], &[("content-type", "application/problem+json")], 404, true),
            (&[GZIP, ("sec-fetch-site", "cross-site")], &[HTML], 200, true),
            (&[GZIP, ("sec-fetch-site", "cross-site"), ("cookie", "a=b")], &[HTML], 200, false),
            (&[], &[HTML], 200, false),
            (&[GZIP], &[HTML], 206, false),
            (&[GZIP], &[("content-type", "image/png")], 200, false),
            (&[GZIP], &[("content-type", "text/event-stream")], 200, false),
            (&[GZIP], &[HTML, ("content-encoding", "br")], 200, false),
            (&[GZIP], &[HTML, ("cache-control", "private, no-transform")], 200, false),
        ];
        for (request, response, status, expected) in cases {
            let (_, found) = exchange(request, response, status, full(&text(2000)));
            let is_gzip = found.headers().get(header::CONTENT_ENCODING).is_some_and(|name| name == "gzip");
            assert_eq!(is_gzip, expected, "{request:?} {response:?}");
        }
    }

    #[test]
    fn conditions_hold_with_the_tag_of_a_compressed_body() {
        let (_, first) = exchange(&[GZIP], &[HTML, ("etag", "\"1\"")], 200, full(&text(2000)));
        let tag = first.headers()[header::ETAG].to_str().unwrap();
        assert_ne!(tag, "\"1\"");
        let conditions = [GZIP, ("if-match", tag), ("if-none-match", tag), ("if-range", tag)];
        let (request, second) = exchange(&conditions, &[("etag", "\"1\"")], 304, Body::default());
        let seen =
            ["if-match", "if-none-match", "if-range"].map(|name| request.headers[name].to_str().unwrap());
        assert_eq!(seen, ["\"1\"", "\"1\"", tag]);
        assert_eq!(second.headers()[header::ETAG], tag);
    }
}
