//! Estimates the memory that JSON takes as a [`serde_json::Value`], before it is parsed.
//!
//! A limit on the length of a text is not enough: the five bytes `{"":}` around a value become a tree node of 640.
//! The characters of strings are not counted, as they take no more memory than text.

/// The memory of a value or key, in bytes.
pub const VALUE_BYTES: usize = 32;
/// The first allocation of a list that is not empty, in bytes.
pub const LIST_BYTES: usize = 128;
/// The first allocation of a map that is not empty, in bytes.
pub const MAP_BYTES: usize = 640;
/// The maximum memory for one document from a client, in bytes: about 85,000 small maps. A schema without descriptions
/// that fills the 1.5 MiB of Kubernetes' etcd has about 50,000.
pub const MAX_BYTES: usize = 60 << 20;
/// An upper bound of the memory for each byte of valid JSON.
const MAX_EXPANSION: usize = MAP_BYTES / 4;

/// A document would take more than [`MAX_BYTES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the document's maps and lists take more than {} MiB once parsed; use fewer of them, or several objects",
    MAX_BYTES >> 20
)]
pub struct TooManyValues;

/// The remaining memory of a document that is converted from another format. It begins with [`MAX_BYTES`].
#[derive(Debug)]
pub struct ParseBudget(usize);

impl Default for ParseBudget {
    fn default() -> Self {
        Self(MAX_BYTES)
    }
}

impl ParseBudget {
    /// Takes `bytes` from the budget.
    ///
    /// # Errors
    /// Fewer bytes remain.
    pub fn charge(&mut self, bytes: usize) -> Result<(), TooManyValues> {
        self.0 = self.0.checked_sub(bytes).ok_or(TooManyValues)?;
        Ok(())
    }
}

/// Checks JSON from a client. Texts of up to 384 KiB are not read.
///
/// # Errors
/// The text would take more than [`MAX_BYTES`].
pub fn check(json: &[u8]) -> Result<(), TooManyValues> {
    if exceeds(json, MAX_BYTES) { Err(TooManyValues) } else { Ok(()) }
}

/// Whether the text would take more than `limit` bytes. A text that is too short for that is not read.
pub fn exceeds(json: &[u8], limit: usize) -> bool {
    json.len() > limit / MAX_EXPANSION && estimate(json) > limit
}

/// The memory that the text would take, in bytes. For invalid JSON, it covers the part before the first error.
pub fn estimate(json: &[u8]) -> usize {
    let (mut bytes, mut rest) = (VALUE_BYTES, json);
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        match first {
            b'"' => rest = after_string(rest),
            b',' | b':' => bytes += VALUE_BYTES,
            b'{' if !rest.trim_ascii_start().starts_with(b"}") => bytes += MAP_BYTES + VALUE_BYTES,
            b'[' if !rest.trim_ascii_start().starts_with(b"]") => bytes += LIST_BYTES + VALUE_BYTES,
            _ => (),
        }
    }
    bytes
}

/// The greatest number of maps and lists that are nested in each other.
pub fn depth(json: &[u8]) -> usize {
    let (mut deepest, mut open, mut rest) = (0_usize, 0_usize, json);
    while let Some((first, after)) = rest.split_first() {
        rest = after;
        match first {
            b'"' => rest = after_string(rest),
            b'{' | b'[' => {
                open += 1;
                deepest = deepest.max(open);
            }
            b'}' | b']' => open = open.saturating_sub(1),
            _ => (),
        }
    }
    deepest
}

/// The text after the quotation mark that closes the current string.
fn after_string(mut rest: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', rest) {
        if rest[at] == b'"' {
            return &rest[at + 1..];
        }
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_the_allocations_of_maps_and_lists_are_counted() {
        for (json, expected) in [
            ("7", VALUE_BYTES),
            ("{ }", VALUE_BYTES),
            (r#""{[,:\"{\\""#, VALUE_BYTES),
            (r#""unclosed\"#, VALUE_BYTES),
            (r#"["\\", [], {}]"#, LIST_BYTES + 4 * VALUE_BYTES),
            (r#"{"a": [1], "b": 2}"#, MAP_BYTES + LIST_BYTES + 6 * VALUE_BYTES),
        ] {
            assert_eq!(estimate(json.as_bytes()), expected, "{json}");
        }
    }

    #[test]
    fn the_densest_text_is_within_the_bound_that_spares_short_texts() {
        let json = format!("{}0{}", r#"{"":"#.repeat(100), "}".repeat(100));
        assert!(estimate(json.as_bytes()) <= json.len() * MAX_EXPANSION);
    }

    #[test]
    fn the_largest_schemas_and_managed_fields_of_kubernetes_are_accepted() {
        for member in
            [r#""hostname":{"type":"string"},"#, r#""k:{\"name\":\"A\"}":{".":{},"f:name":{},"f:value":{}},"#]
        {
            let json = format!(r#"{{{}"":0}}"#, member.repeat((3 << 19) / member.len()));
            assert_eq!(check(json.as_bytes()), Ok(()), "{member}");
        }
    }
}
