//! Metadata as a header in front of a value, so that any write of the value replaces it.
//!
//! The header is [`MARKER`], four digits and a field of that length: `=` and the metadata, or nothing. A value without
//! metadata has no header, unless it begins with the marker itself. Expiry needs none, since Redis has its own.

use std::borrow::Cow;

use naru_keyvalue_client::MAX_METADATA_BYTES;
use naru_wasm_databases::RedisCommand;

/// No character of it is special in Lua's patterns.
const MARKER: &str = "naru:metadata:7f3a9c51e2d84b06:";
const LENGTH_DIGITS: usize = 4;
pub const MAX_HEADER_BYTES: usize = MARKER.len() + LENGTH_DIGITS + 1 + MAX_METADATA_BYTES;

/// The stored form of a value.
pub fn join<'a>(metadata: Option<&str>, value: &'a [u8]) -> Cow<'a, [u8]> {
    if metadata.is_none() && !value.starts_with(MARKER.as_bytes()) {
        return value.into();
    }
    let field = metadata.map(|text| format!("={text}")).unwrap_or_default();
    let header = format!("{MARKER}{:0LENGTH_DIGITS$}{field}", field.len());
    [header.as_bytes(), value].concat().into()
}

/// The arguments of [`join`].
pub fn split(mut stored: Vec<u8>) -> (Option<String>, Vec<u8>) {
    let Some(field) = field(&stored) else { return (None, stored) };
    let metadata = field.strip_prefix(b"=").map(|text| String::from_utf8_lossy(text).into_owned());
    let header_bytes = MARKER.len() + LENGTH_DIGITS + field.len();
    stored.drain(..header_bytes);
    (metadata, stored)
}

fn field(stored: &[u8]) -> Option<&[u8]> {
    let (digits, rest) = stored.strip_prefix(MARKER.as_bytes())?.split_at_checked(LENGTH_DIGITS)?;
    rest.get(..str::from_utf8(digits).ok()?.parse::<usize>().ok()?)
}

/// `EVAL` of a script that can call `split(stored)`, which returns the header and the value. That keeps `false`, which
/// `GET` returns for an absent key.
pub fn script(body: &str) -> RedisCommand {
    RedisCommand::new("EVAL").arg(format!(
        "local function split(stored) \
           local length = stored and stored:match('^{MARKER}(%d%d%d%d)') \
           if not length then return '', stored end \
           local last = {} + length \
           return stored:sub(1, last), stored:sub(last + 1) \
         end {body}",
        MARKER.len() + LENGTH_DIGITS
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_with_metadata_or_the_marker_get_a_header() {
        assert_eq!(join(None, b"value").into_owned(), b"value");
        let with_header = join(Some("inner"), b"value").into_owned();
        let values: [&[u8]; 4] = [b"", b"value", MARKER.as_bytes(), &with_header];
        for value in values {
            for metadata in [None, Some(""), Some("=é")] {
                let stored = join(metadata, value).into_owned();
                assert_eq!(split(stored), (metadata.map(str::to_owned), value.to_vec()));
            }
        }
    }
}
