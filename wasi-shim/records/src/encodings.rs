//! The encodings that a client accepts: <https://www.rfc-editor.org/rfc/rfc9110#section-12.5.3>

use http::{HeaderMap, HeaderName, header};

pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    header_items(headers, header::ACCEPT_ENCODING).any(|item| {
        let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
        coding.trim().eq_ignore_ascii_case("gzip") && weight.bytes().any(|byte| matches!(byte, b'1'..=b'9'))
    })
}

/// The items of a header that is a list.
pub fn header_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_needs_a_weight_above_zero() {
        for (codings, expected) in
            [("br, GZIP", true), ("gzip; q=0.5", true), ("gzip;q=0.0", false), ("br", false)]
        {
            let headers = HeaderMap::from_iter([(header::ACCEPT_ENCODING, codings.parse().unwrap())]);
            assert_eq!(accepts_gzip(&headers), expected, "{codings}");
        }
    }
}
