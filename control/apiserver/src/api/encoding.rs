//! Encodes responses as JSON, YAML or protobuf, as the client prefers, and compresses them.
//!
//! Responses are made as JSON and converted here as a whole. Only lists and watches in protobuf are encoded object by
//! object, where they are made.

use std::io::Write as _;

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures::{StreamExt as _, stream};
use http::{HeaderValue, Response, header};
use serde_json::Value;

use super::{body::Body, body_piece::Parts};
use naru_apimachinery::protobuf;

/// Least size of responses that are compressed, in bytes; as in Kubernetes.
const GZIP_FROM_BYTES: usize = 128 << 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Json,
    Yaml,
    Protobuf,
}

impl Encoding {
    pub fn of_media_type(text: &str) -> Option<Self> {
        match text {
            "application/json" | "application/*" | "*/*" => Some(Self::Json),
            "application/yaml" => Some(Self::Yaml),
            "application/vnd.kubernetes.protobuf" => Some(Self::Protobuf),
            _ => None,
        }
    }

    pub fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        })
    }

    pub fn stream_content_type(self) -> HeaderValue {
        match self {
            Self::Protobuf => HeaderValue::from_static("application/vnd.kubernetes.protobuf;stream=watch"),
            other => other.content_type(),
        }
    }

    /// Converts a whole JSON response to this encoding. Streams and objects without a protobuf message stay as they
    /// are.
    pub fn write(self, response: Response<Body>) -> Response<Body> {
        let is_json = response.headers().get(header::CONTENT_TYPE) == Some(&Self::Json.content_type());
        if self == Self::Json || !is_json {
            return response;
        }
        let (mut parts, body) = response.into_parts();
        let encoded = match &body {
            Body::Full(Some(json)) if self == Self::Protobuf => protobuf::object(json).map(Bytes::from),
            Body::Full(Some(json)) => {
                let value: Option<Value> = serde_json::from_slice(json).ok();
                value.as_ref().and_then(to_yaml).map(Bytes::from)
            }
            _ => None,
        };
        let body = match encoded {
            Some(encoded) => {
                parts.headers.insert(header::CONTENT_TYPE, self.content_type());
                encoded.into()
            }
            None => body,
        };
        Response::from_parts(parts, body)
    }
}

/// Writes YAML that parsers of versions 1.1 and 1.2 read in the same way: strings such as `no` and `22:22` are quoted.
fn to_yaml(object: &Value) -> Option<String> {
    // libyaml and its Go port reject a block scalar that starts with a tab, so line breaks are escaped instead.
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(object, options).ok()
}

/// Compresses a large response if the client accepts gzip. Watches are not compressed.
pub fn compress(accept_encoding: &str, response: Response<Body>) -> Response<Body> {
    let takes_gzip = accept_encoding.split(',').any(|clause| {
        let (name, quality) = clause.split_once(';').unwrap_or((clause, ""));
        name.trim() == "gzip" && quality.trim() != "q=0"
    });
    if !takes_gzip {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let body = match body {
        Body::Full(Some(bytes)) if bytes.len() < GZIP_FROM_BYTES => Body::Full(Some(bytes)),
        // Whether another server's response is compressed is that server's choice.
        as_it_is @ (Body::Full(None) | Body::Fallible(_) | Body::Passed(_) | Body::Page(_)) => as_it_is,
        large => {
            parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            parts.headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
            parts.headers.remove(header::CONTENT_LENGTH);
            gzip(large)
        }
    };
    Response::from_parts(parts, body)
}

/// Compresses chunk by chunk, so that a large list is never in memory as a whole.
fn gzip(body: Body) -> Body {
    let pieces = match body {
        Body::Full(bytes) => stream::iter(bytes).boxed(),
        Body::Stream(pieces) => pieces,
        Body::Parts(pieces) => stream::iter(pieces.flat_map(Parts::into_texts)).boxed(),
        passed @ (Body::Fallible(_) | Body::Passed(_) | Body::Page(_)) => return passed,
    };
    let encoder = GzEncoder::new(Vec::new(), Compression::fast());
    Body::stream(stream::unfold((pieces, Some(encoder)), |(mut pieces, encoder)| async move {
        let mut encoder = encoder?;
        // Small chunks may stay in the encoder's buffer.
        while let Some(piece) = pieces.next().await {
            encoder.write_all(&piece).expect("writing to memory does not fail");
            if !encoder.get_ref().is_empty() {
                let ready = std::mem::take(encoder.get_mut());
                return Some((ready.into(), (pieces, Some(encoder))));
            }
        }
        let rest = encoder.finish().expect("writing to memory does not fail");
        Some((rest.into(), (pieces, None)))
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn strings_that_yaml_1_1_reads_as_other_types_are_quoted() {
        let texts = "yes|No|on|y|NULL|~||2026-12-20|2026-12-20 10:00:00|2026-12-20T13:34:16Z|22:22|1_000|012|0x1f|\
                     1e3|.5|+1|=|<<";
        for text in texts.split('|') {
            assert_eq!(to_yaml(&json!({ text: text })).unwrap(), format!("\"{text}\": \"{text}\"\n"));
        }
    }

    #[test]
    fn yaml_output_parses_back_to_the_same_object() {
        let texts = "a\nb|a\n\n\n|\n| a\nb|\ta\nb|a\r\nb|a\n \n\tb |a\u{85}b\n|\u{7f}\u{2028}|\\\"'|---\nx|\
                     - a|a: b|a #b|a:| a|a |*a|&a|!a|%a|@a|{a}";
        for text in texts.split('|') {
            let list = json!([text, { "b": text }, [1, [2.5]], []]);
            let object = json!({ "a": text, "list": list, text: {}, "z".repeat(2000): list });
            let yaml = to_yaml(&object).unwrap();
            assert_eq!(serde_yaml::from_str::<Value>(&yaml).expect(&yaml), object, "{yaml}");
        }
    }
}
