//! Evaluates the conditions and the range of a request (RFC 9110, sections 13 and 14). Pure.
//!
//! Images keep no times, so dates are ignored.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc9110>

use std::ops::Range;

use http::{HeaderMap, HeaderValue, Method, header};
use http_range_header::{RangeUnsatisfiableError, parse_range_header};
use naru_records::header_items;
use naru_wasm_settings::AssetFile;

#[derive(Debug, PartialEq, Eq)]
pub enum Selection {
    Whole,
    /// Bytes of the file as it is, never of its compressed form. Not empty.
    Range(Range<u64>),
    NotModified {
        is_gzip: bool,
    },
    PreconditionFailed,
    RangeNotSatisfiable,
}

/// A strong entity tag. It depends only on the content, so it is the same on all replicas and in all versions.
pub fn etag(file: &AssetFile, is_gzip: bool) -> HeaderValue {
    let tag = ["\"", &*file.hash, if is_gzip { "-gzip\"" } else { "\"" }].concat();
    HeaderValue::try_from(tag).expect("a hash has only letters and digits")
}

/// `allows_gzip` says whether the compressed form is a representation for this request.
pub fn select(method: &Method, headers: &HeaderMap, file: &AssetFile, allows_gzip: bool) -> Selection {
    // Returns whether a tag is that of the compressed form, and `None` if it is of neither.
    let form_of = |tag: &str| {
        if tag == "*" || etag(file, false) == tag {
            Some(false)
        } else {
            (allows_gzip && etag(file, true) == tag).then_some(true)
        }
    };
    if headers.contains_key(header::IF_MATCH)
        && header_items(headers, header::IF_MATCH).all(|tag| form_of(tag).is_none())
    {
        return Selection::PreconditionFailed;
    }
    // Proxies that change the encoding make tags weak.
    let cached =
        header_items(headers, header::IF_NONE_MATCH).find_map(|tag| form_of(tag.trim_start_matches("W/")));
    if let Some(is_gzip) = cached {
        return Selection::NotModified { is_gzip };
    }
    let is_current = headers.get(header::IF_RANGE).is_none_or(|tag| *tag == etag(file, false));
    let range = headers.get(header::RANGE).filter(|_| *method == Method::GET && is_current);
    let Some(range) = range.and_then(|range| range.to_str().ok()) else { return Selection::Whole };
    match parse_range_header(range).and_then(|ranges| ranges.validate(file.size)).as_deref() {
        Ok([only]) => Selection::Range(*only.start()..*only.end() + 1),
        Err(RangeUnsatisfiableError::Unsatisfiable) => Selection::RangeNotSatisfiable,
        // A server may ignore the header.
        _ => Selection::Whole,
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderName;

    use super::*;

    fn headers(fields: &[(&'static str, &'static str)]) -> HeaderMap {
        fields
            .iter()
            .map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    /// Selects from a file of ten bytes with the hash `ab`.
    fn get(fields: &[(&'static str, &'static str)], allows_gzip: bool) -> Selection {
        select(&Method::GET, &headers(fields), &AssetFile { hash: "ab".into(), size: 10 }, allows_gzip)
    }

    #[test]
    fn a_tag_matches_only_a_form_that_the_client_accepts() {
        let cached = |tags, allows_gzip| get(&[("if-none-match", tags)], allows_gzip);
        assert_eq!(cached(r#""old", W/"ab""#, true), Selection::NotModified { is_gzip: false });
        assert_eq!(cached(r#""ab-gzip""#, true), Selection::NotModified { is_gzip: true });
        assert_eq!(cached(r#""ab-gzip""#, false), Selection::Whole);
        assert_eq!(get(&[("if-match", r#"W/"ab""#)], false), Selection::PreconditionFailed);
        assert_eq!(get(&[("if-match", r#""ab""#)], false), Selection::Whole);
    }

    #[test]
    fn one_range_of_the_current_file_is_served() {
        for (range, expected) in [
            ("bytes=2-4", Selection::Range(2..5)),
            ("bytes=8-99999999999999999999999", Selection::Range(8..10)),
            ("bytes=-3", Selection::Range(7..10)),
            ("bytes=10-", Selection::RangeNotSatisfiable),
            ("bytes=0-1,4-5", Selection::Whole),
            ("lines=1-2", Selection::Whole),
        ] {
            assert_eq!(get(&[("range", range), ("if-range", r#""ab""#)], true), expected, "{range}");
            assert_eq!(get(&[("range", range), ("if-range", r#""ab-gzip""#)], true), Selection::Whole);
        }
    }
}
