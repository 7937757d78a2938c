//! Finds and inserts members of `metadata` in an object's JSON without parsing it.
//!
//! The state machine learns an object's revision only when it applies the write. Parsing and writing the
//! object again would take too long there, so the revision is inserted into the text. In canonical JSON, the
//! members of `metadata` are sorted, so the place is before the first key greater than `resourceVersion`.
//! `managedFields`, which is never decoded, is handled in the same way.

use std::ops::Range;

use super::Revision;

pub(super) const REVISION: &[u8] = b"resourceVersion";
pub(super) const MANAGED_FIELDS: &[u8] = b"managedFields";

/// The byte offsets of `metadata` and of one of its fields in an object's JSON.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MetadataSpan {
    pub metadata: Range<usize>,
    /// The byte range of the field if it exists, including one comma.
    pub existing: Option<Range<usize>>,
    /// The byte range of the field's value.
    pub value: Option<Range<usize>>,
    /// The offset at which the new field is inserted, after `existing` was removed.
    pub insert_at: usize,
}

/// Finds the member `field` of `metadata` in `json`, which must be valid. `None` if the object has no
/// `metadata`.
pub(super) fn find(json: &[u8], field: &[u8]) -> Option<MetadataSpan> {
    let start = value_start(json, 0, b"metadata")?;
    let (mut existing, mut value) = (None, None);
    let mut insert_at = None;
    let (mut count, mut is_last) = (0, false);
    let mut members = Walk::new(json, start)?;
    for member in members.by_ref() {
        count += 1;
        is_last = &json[member.key.clone()] == field;
        if is_last {
            existing = Some(member.start..member.value.end);
            value = Some(member.value);
        } else if insert_at.is_none() && &json[member.key.clone()] > field {
            insert_at = Some(member.start);
        }
    }
    if json.get(members.at) != Some(&b'}') {
        return None;
    }
    let metadata = start..members.at + 1;
    // Include the comma after the member, or the one before it if the member is the last.
    if let Some(range) = &mut existing {
        if !is_last {
            range.end += json[range.end..].iter().position(|byte| *byte == b',')? + 1;
            range.end += json[range.end..].iter().position(|byte| !byte.is_ascii_whitespace())?;
        } else if count > 1 {
            range.start = json[..range.start].iter().rposition(|byte| *byte == b',')?;
        }
    }
    let mut insert_at = insert_at.unwrap_or(metadata.end - 1);
    if let Some(range) = &existing
        && insert_at >= range.end
    {
        insert_at -= range.len();
    }
    Some(MetadataSpan { metadata, existing, value, insert_at })
}

/// The offset of the value of member `name`, in the object that starts at `at`.
fn value_start(json: &[u8], at: usize, name: &[u8]) -> Option<usize> {
    let mut members = Walk::new(json, at)?;
    loop {
        let (_, key, value_start) = members.key()?;
        if &json[key] == name {
            return Some(value_start);
        }
        members.pass(value_start)?;
    }
}

/// Replaces the values of these members of `metadata` by "", if they are strings.
pub fn blank(json: &mut Vec<u8>, fields: &[&str]) {
    let Some(start) = value_start(json, 0, b"metadata") else { return };
    let is_meant = |member: &Member| {
        let name = &json[member.key.clone()];
        fields.iter().any(|field| field.as_bytes() == name) && json[member.value.start] == b'"'
    };
    let texts: Vec<_> = Walk::new(json, start).into_iter().flatten().filter(is_meant).collect();
    for Member { value, .. } in texts.into_iter().rev() {
        json.drain(value.start + 1..value.end - 1);
    }
}

/// The names and values of a JSON object's fields, as raw bytes.
pub type Members<'a> = Vec<(&'a [u8], &'a [u8])>;

/// The top-level members in which the canonical JSON of two objects differs.
pub fn differing<'a>(left: &'a [u8], right: &'a [u8]) -> [Members<'a>; 2] {
    let (mut ours, mut theirs) = (Walk::new(left, 0), Walk::new(right, 0));
    let mut members = [Vec::new(), Vec::new()];
    let rest = |walk: &Option<Walk<'a>>| walk.as_ref().map_or(&[][..], |walk| &walk.json[walk.at..]);
    // Most writes change the first members only, so check first whether the rest is equal.
    while rest(&ours) != rest(&theirs) {
        let next = [&mut ours, &mut theirs].map(|walk| walk.as_mut().and_then(Iterator::next));
        if next.iter().all(Option::is_none) {
            break;
        }
        for ((members, json), member) in members.iter_mut().zip([left, right]).zip(next) {
            members.extend(member.map(|member| (&json[member.key], &json[member.value])));
        }
    }
    let [left, right] = members;
    let without = |ours: &Members<'a>, theirs: &Members<'a>| {
        ours.iter().filter(|member| !theirs.contains(member)).copied().collect()
    };
    [without(&left, &right), without(&right, &left)]
}

/// Inserts the revision into `json` at the offset `at`.
pub(super) fn insert(json: &[u8], at: usize, revision: Revision) -> Vec<u8> {
    let mut digits = [0; 20];
    insert_member(json, at, REVISION, [b"\"", decimal(revision.0, &mut digits), b"\""])
}

/// Inserts a member at the offset `at`. Its value is the concatenation of `value`.
pub(super) fn insert_member(json: &[u8], at: usize, field: &[u8], value: [&[u8]; 3]) -> Vec<u8> {
    let (before, after) = json.split_at(at);
    let is_first = before.last() == Some(&b'{');
    let is_last = after.first() == Some(&b'}');
    let len: usize = value.iter().map(|part| part.len()).sum();
    let mut text = Vec::with_capacity(json.len() + field.len() + len + 4);
    text.extend_from_slice(before);
    if is_last && !is_first {
        text.push(b',');
    }
    for part in [b"\"", field, b"\":"].into_iter().chain(value) {
        text.extend_from_slice(part);
    }
    if !is_last {
        text.push(b',');
    }
    text.extend_from_slice(after);
    text
}

/// Removes a revision that [`insert`] has put in at `at`.
pub(super) fn remove(json: &[u8], at: usize, revision: Revision) -> Vec<u8> {
    let is_first = json[..at].last() == Some(&b'{');
    let has_leading_comma = json[at] == b',';
    let mut end = at + member_len(revision) + usize::from(has_leading_comma);
    // Include the comma after it, unless it is the only member.
    let is_alone = is_first && json[end] == b'}';
    if !has_leading_comma && !is_alone {
        end += 1;
    }
    [&json[..at], &json[end..]].concat()
}

fn member_len(revision: Revision) -> usize {
    REVISION.len() + 5 + decimal(revision.0, &mut [0; 20]).len()
}

fn decimal(mut number: u64, digits: &mut [u8; 20]) -> &[u8] {
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &digits[start..];
        }
    }
}

/// Iterates over the members of a JSON object.
struct Walk<'a> {
    json: &'a [u8],
    at: usize,
}

struct Member {
    start: usize,
    /// The name without quotes.
    key: Range<usize>,
    value: Range<usize>,
}

impl<'a> Walk<'a> {
    /// `None` if no object starts at `at`.
    fn new(json: &'a [u8], at: usize) -> Option<Self> {
        let at = skip_space(json, at);
        (json.get(at) == Some(&b'{')).then_some(Self { json, at: at + 1 })
    }

    /// The start of the next member, the range of its key, and the start of its value. `None` after the last
    /// member; `at` is then the end of the object.
    fn key(&mut self) -> Option<(usize, Range<usize>, usize)> {
        let json = self.json;
        self.at = skip_space(json, self.at);
        let start = self.at;
        if json.get(start) != Some(&b'"') {
            return None;
        }
        let key_end = string_end(json, start)?;
        let colon = skip_space(json, key_end);
        Some((start, start + 1..key_end - 1, skip_space(json, colon + 1)))
    }

    /// Skips the value at `value_start`, and returns its end.
    fn pass(&mut self, value_start: usize) -> Option<usize> {
        let value_end = value_end(self.json, value_start)?;
        self.at = skip_space(self.json, value_end);
        if self.json.get(self.at) == Some(&b',') {
            self.at += 1;
        }
        Some(value_end)
    }
}

impl Iterator for Walk<'_> {
    type Item = Member;

    fn next(&mut self) -> Option<Member> {
        let (start, key, value_start) = self.key()?;
        let value_end = self.pass(value_start)?;
        Some(Member { start, key, value: value_start..value_end })
    }
}

fn skip_space(json: &[u8], mut at: usize) -> usize {
    while json.get(at).is_some_and(u8::is_ascii_whitespace) {
        at += 1;
    }
    at
}

/// The offset after the string that starts at `at`.
fn string_end(json: &[u8], at: usize) -> Option<usize> {
    let mut at = at + 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// The offset after the value that starts at `at`.
fn value_end(json: &[u8], at: usize) -> Option<usize> {
    match json.get(at)? {
        b'"' => string_end(json, at),
        b'{' | b'[' => {
            let mut depth = 0_usize;
            let mut at = at;
            loop {
                match json.get(at)? {
                    b'"' => {
                        at = string_end(json, at)?;
                        continue;
                    }
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => depth -= 1,
                    _ => {}
                }
                at += 1;
                if depth == 0 {
                    return Some(at);
                }
            }
        }
        _ => {
            let rest = &json[at..];
            Some(at + rest.iter().position(|byte| matches!(byte, b',' | b'}' | b']')).unwrap_or(rest.len()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_json_members_are_left_out_of_the_difference() {
        let old = br#"{"kind":"A","metadata":{"labels":{"a":"}"}},"spec":{"a":[1]},"status":{"a":"\\\"b"}}"#;
        let new = br#"{"kind":"A","metadata":{"labels":{"a":"}"}},"spec":{"a":[2]},"other":3}"#;
        let texts = |members: Members<'_>| {
            let text = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
            members.into_iter().map(|(name, value)| (text(name), text(value))).collect::<Vec<_>>()
        };
        let member = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let [left, right] = differing(old, new).map(texts);
        assert_eq!(left, [member("spec", r#"{"a":[1]}"#), member("status", r#"{"a":"\\\"b"}"#)]);
        assert_eq!(right, [member("spec", r#"{"a":[2]}"#), member("other", "3")]);
        assert_eq!(differing(old, old), [Vec::new(), Vec::new()]);
        assert_eq!(differing(b"{}", new)[1].len(), 4);
        let [left, right] = differing(br#"{"a":1,"b":2,"c":3}"#, br#"{"a":12,"b":2,"c":3}"#).map(texts);
        assert_eq!((left, right), (vec![member("a", "1")], vec![member("a", "12")]));
    }

    #[test]
    fn only_string_values_are_blanked() {
        let blanked = |text: &str, field: &str| {
            let mut json = text.as_bytes().to_vec();
            blank(&mut json, &field.split(' ').collect::<Vec<_>>());
            String::from_utf8(json).unwrap()
        };
        let text = r#"{"kind":"A","metadata":{"generation":3,"name":"a\"b","uid":"u"},"name":"c"}"#;
        assert_eq!(blanked(text, "name"), text.replace(r#""a\"b""#, r#""""#));
        assert_eq!(blanked(text, "uid"), text.replace(r#""u""#, r#""""#));
        assert_eq!(blanked(text, "uid name"), blanked(&blanked(text, "name"), "uid"));
        for field in ["generation", "kind", "namespace"] {
            assert_eq!(blanked(text, field), text);
        }
        assert_eq!(blanked("{}", "name"), "{}");
    }

    /// Checks the text with the revision removed, with revision 42 inserted, and with that removed again.
    fn check(input: &str, stripped: &str, with_revision: &str) {
        let place = find(input.as_bytes(), REVISION).expect("has metadata");
        let mut text = input.as_bytes().to_vec();
        if let Some(range) = place.existing {
            text.drain(range);
        }
        assert_eq!(std::str::from_utf8(&text).unwrap(), stripped);
        let full = insert(&text, place.insert_at, Revision(42));
        assert_eq!(std::str::from_utf8(&full).unwrap(), with_revision);
        assert_eq!(remove(&full, place.insert_at, Revision(42)), text);
    }

    #[test]
    fn the_resource_version_is_inserted_in_alphabetical_order() {
        check(
            r#"{"kind":"Pod","metadata":{"name":"a","uid":"u"},"spec":{}}"#,
            r#"{"kind":"Pod","metadata":{"name":"a","uid":"u"},"spec":{}}"#,
            r#"{"kind":"Pod","metadata":{"name":"a","resourceVersion":"42","uid":"u"},"spec":{}}"#,
        );
    }

    #[test]
    fn the_resource_version_is_appended_after_smaller_keys() {
        check(
            r#"{"metadata":{"name":"a"}}"#,
            r#"{"metadata":{"name":"a"}}"#,
            r#"{"metadata":{"name":"a","resourceVersion":"42"}}"#,
        );
    }

    #[test]
    fn the_resource_version_is_inserted_into_empty_metadata() {
        check(r#"{"metadata":{}}"#, r#"{"metadata":{}}"#, r#"{"metadata":{"resourceVersion":"42"}}"#);
        check(
            r#"{"metadata":{"resourceVersion":"7"},"x":1}"#,
            r#"{"metadata":{},"x":1}"#,
            r#"{"metadata":{"resourceVersion":"42"},"x":1}"#,
        );
        check(
            r#"{"metadata":{"uid":"u"}}"#,
            r#"{"metadata":{"uid":"u"}}"#,
            r#"{"metadata":{"resourceVersion":"42","uid":"u"}}"#,
        );
    }

    #[test]
    fn an_old_resource_version_is_replaced() {
        let stripped = r#"{"metadata":{"name":"a","uid":"u"}}"#;
        let with_revision = r#"{"metadata":{"name":"a","resourceVersion":"42","uid":"u"}}"#;
        for input in [
            r#"{"metadata":{"resourceVersion":"1","name":"a","uid":"u"}}"#,
            r#"{"metadata":{"name":"a","resourceVersion":"123456","uid":"u"}}"#,
            r#"{"metadata":{"name":"a","uid":"u","resourceVersion":""}}"#,
        ] {
            check(input, stripped, with_revision);
        }
    }

    #[test]
    fn resource_versions_outside_the_metadata_are_left_alone() {
        check(
            r#"{"a":"\"metadata\":{","b":[{"metadata":{"resourceVersion":"9"}}],"metadata":{"annotations":{"resourceVersion":"1","x":"}\\"},"uid":"u"}}"#,
            r#"{"a":"\"metadata\":{","b":[{"metadata":{"resourceVersion":"9"}}],"metadata":{"annotations":{"resourceVersion":"1","x":"}\\"},"uid":"u"}}"#,
            r#"{"a":"\"metadata\":{","b":[{"metadata":{"resourceVersion":"9"}}],"metadata":{"annotations":{"resourceVersion":"1","x":"}\\"},"resourceVersion":"42","uid":"u"}}"#,
        );
    }

    #[test]
    fn objects_without_metadata_get_no_resource_version() {
        for json in ["{}", "[]", "1", "\"metadata\"", r#"{"metadata":1}"#, r#"{"spec":{"metadata":{}}}"#] {
            assert_eq!(find(json.as_bytes(), REVISION), None, "{json}");
        }
    }

    #[test]
    fn resource_versions_of_any_length_can_be_inserted() {
        for number in [0, 9, 10, 99, 100, u64::MAX] {
            let full = insert(br#"{"metadata":{"a":1}}"#, 18, Revision(number));
            let value: serde_json::Value = serde_json::from_slice(&full).unwrap();
            assert_eq!(value["metadata"]["resourceVersion"], number.to_string());
            assert_eq!(remove(&full, 18, Revision(number)), br#"{"metadata":{"a":1}}"#);
        }
    }
}
