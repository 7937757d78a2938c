//! Scans JSON text without decoding it: finds the path at a position, repeated fields, and unusual values.

use std::{collections::HashSet, ops::Range};

use naru_model::rfc3339;
use serde_json::Value;

use crate::protobuf::{is_droppable, is_zero};

/// Maximum nesting depth that is scanned, to prevent stack overflow. The decoder rejects deeper JSON.
const MAX_DEPTH: usize = 128;
/// Maximum number of unusually formatted timestamps recorded per body; no valid object has more.
const MOST_TIMES: usize = 4096;
/// Maximum number of duplicate and unknown fields recorded and reported per body.
const MOST_PROBLEMS: usize = 100;
/// Maximum length of a recorded field path, in bytes. No timestamp field has a longer path; longer paths in errors are
/// truncated.
const MAX_PATH: usize = 1024;
/// Maximum number of zero values whose positions are recorded. If there are more, `lone_zeros` is empty.
const FEW_ZEROS: usize = 4;

/// The byte offset at which serde reported an error.
pub fn offset(json: &[u8], error: &serde_json::Error) -> usize {
    let line = error.line().saturating_sub(1);
    let start: usize = json.split_inclusive(|byte| *byte == b'\n').take(line).map(<[u8]>::len).sum();
    (start + error.column()).min(json.len())
}

/// The last string before byte `stop`, without quotation marks and with its escapes.
pub fn text_before(json: &[u8], stop: usize) -> Option<&str> {
    let before = json.get(..stop)?;
    let end = before.iter().rposition(|byte| *byte == b'"')?;
    let start = before[..end].iter().rposition(|byte| *byte == b'"')?;
    std::str::from_utf8(&before[start + 1..end]).ok()
}

/// The paths of repeated fields. If `json` is invalid, those before the first error.
pub fn duplicates(json: &[u8]) -> Vec<String> {
    let mut scanner = Scanner::new(json);
    scanner.value();
    scanner.duplicates()
}

/// A duplicate or unknown field, with its path.
#[derive(Debug, PartialEq, Eq)]
pub enum FieldProblem {
    Duplicate(String),
    Unknown(String),
}

/// Repeated fields and those at the paths `unknown`, in the order of the text. A field that is both counts as
/// unknown, and problems inside unknown fields are left out.
pub fn field_problems(json: &[u8], unknown: &[String]) -> Vec<FieldProblem> {
    let leads = unknown.iter().map(String::as_str).collect();
    let mut scanner = Scanner { leads, ..Scanner::new(json) };
    scanner.value();
    scanner.field_problems
}

/// The result of scanning a JSON body before decoding: duplicate fields, unusual timestamps and zero values.
pub struct JsonFindings {
    /// The paths of repeated fields.
    pub duplicates: Vec<String>,
    /// Paths and texts of strings that may be times in an unusual notation.
    pub unusual_times: Vec<(String, String)>,
    /// Whether [`drop_redundant`](crate::protobuf::drop_redundant) may have something to remove.
    pub has_zeros: bool,
    /// Paths and byte ranges of the zero values that may be dropped. Empty if there are many, or if an object has only
    /// zero values.
    pub lone_zeros: Vec<(String, Range<usize>)>,
}

/// Scans all of `json`. With `has_micros`, timestamps without six fractional digits also count as unusual.
pub fn inspect_text(json: &[u8], has_micros: bool) -> JsonFindings {
    let mut scanner = Scanner { times: Some(has_micros), ..Scanner::new(json) };
    scanner.value();
    let zeros = std::mem::take(&mut scanner.zeros);
    let are_lone = zeros.len() <= FEW_ZEROS && !scanner.has_empty;
    JsonFindings {
        unusual_times: std::mem::take(&mut scanner.unusual_times),
        has_zeros: !zeros.is_empty(),
        lone_zeros: if are_lone { zeros } else { Vec::new() },
        duplicates: scanner.duplicates(),
    }
}

/// Like [`JsonFindings`], for a value that was not parsed from text.
#[derive(Default)]
pub struct ValueFindings {
    /// See `JsonFindings::unusual_times`.
    pub times: Vec<(String, String)>,
    pub has_nulls: bool,
    pub has_zeros: bool,
}

/// Examines all of `value`, as [`inspect_text`] does with text.
pub fn inspect_value(value: &Value, has_micros: bool) -> ValueFindings {
    let mut found = ValueFindings::default();
    inspect_into(value, has_micros, &mut Vec::new(), &mut found);
    found
}

fn inspect_into<'a>(value: &'a Value, has_micros: bool, path: &mut Vec<Step<'a>>, found: &mut ValueFindings) {
    let mut inside = |step, inner| {
        path.push(step);
        inspect_into(inner, has_micros, path, found);
        path.pop();
    };
    match value {
        Value::Object(map) => {
            map.iter().for_each(|(key, inner)| inside(Step::Field(key.as_bytes()), inner));
            found.has_zeros |= map.iter().any(|(key, inner)| is_zero(inner) && is_droppable(key.as_bytes()));
        }
        Value::Array(list) => list.iter().enumerate().for_each(|(at, inner)| inside(Step::Index(at), inner)),
        Value::String(text) if text == rfc3339::ZERO => found.has_zeros = true,
        Value::String(text)
            if may_be_time(text.as_bytes())
                && !rfc3339::is_plain(text.as_bytes(), has_micros)
                && found.times.len() < MOST_TIMES
                && length(path) <= MAX_PATH =>
        {
            found.times.push((place(path), text.clone()));
        }
        Value::Null => found.has_nulls = true,
        _ => (),
    }
}

/// Whether a string may be a timestamp, judged by its first byte; the field's type decides later. A backslash may begin
/// an escaped digit.
fn may_be_time(text: &[u8]) -> bool {
    matches!(text.first(), Some(b'0'..=b'9' | b'+' | b'-' | b'\\'))
}

/// Scans JSON text and keeps track of the path.
struct Scanner<'a> {
    json: &'a [u8],
    at: usize,
    path: Vec<Step<'a>>,
    /// Paths of the unknown fields inside the current value, relative to it.
    leads: Vec<&'a str>,
    field_problems: Vec<FieldProblem>,
    /// `None` if timestamps are not recorded; `Some(true)` if they need six fractional digits.
    times: Option<bool>,
    unusual_times: Vec<(String, String)>,
    /// Zero values that may be removed. Recording stops at `FEW_ZEROS` + 1, which means "too many".
    zeros: Vec<(String, Range<usize>)>,
    /// Whether an object has only zero values, or no fields.
    has_empty: bool,
}

enum Step<'a> {
    Field(&'a [u8]),
    Index(usize),
}

/// Formats a path: `spec.containers[0].image`.
fn place(path: &[Step<'_>]) -> String {
    let mut text = String::new();
    for step in path {
        match step {
            Step::Field(name) => {
                if !text.is_empty() {
                    text.push('.');
                }
                text.push_str(&String::from_utf8_lossy(name));
            }
            Step::Index(index) => text.extend(["[", &index.to_string(), "]"]),
        }
    }
    text
}

/// The total length of a path's field names, in bytes.
fn length(path: &[Step<'_>]) -> usize {
    path.iter().map(|step| if let Step::Field(name) = step { name.len() } else { 0 }).sum()
}

/// Whether a value is zero: `""`, `0`, `false`, `[]`, `{}`.
fn is_zero_text(value: &[u8]) -> bool {
    match value {
        [b'[' | b'{', inside @ .., b']' | b'}'] => inside.iter().all(u8::is_ascii_whitespace),
        _ => matches!(value, b"\"\"" | b"0" | b"0.0" | b"false"),
    }
}

fn is_zero_time_text(value: &[u8]) -> bool {
    matches!(value, [b'"', text @ .., b'"'] if text == rfc3339::ZERO.as_bytes())
}

/// The rest of the path `lead` after `step`; `None` if it does not begin with it.
fn follow<'a>(lead: &'a str, step: &str) -> Option<&'a str> {
    let rest = lead.strip_prefix('.').unwrap_or(lead).strip_prefix(step)?;
    (rest.is_empty() || rest.starts_with(['.', '['])).then_some(rest)
}

impl<'a> Scanner<'a> {
    fn new(json: &'a [u8]) -> Self {
        let (path, field_problems, unusual_times) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            json,
            at: 0,
            path,
            leads: Vec::new(),
            field_problems,
            times: None,
            unusual_times,
            zeros: Vec::new(),
            has_empty: false,
        }
    }

    /// The paths of duplicate fields, after a scan that did not search for unknown fields.
    fn duplicates(self) -> Vec<String> {
        let path = |problem| match problem {
            FieldProblem::Duplicate(path) | FieldProblem::Unknown(path) => path,
        };
        self.field_problems.into_iter().map(path).collect()
    }

    /// Records a string if it may be a time in an unusual notation, up to [`MOST_TIMES`].
    fn record_time(&mut self, text: &[u8], has_micros: bool) {
        if self.unusual_times.len() == MOST_TIMES
            || rfc3339::is_plain(text, has_micros)
            || length(&self.path) > MAX_PATH
        {
            return;
        }
        let quoted = [b"\"", text, b"\""].concat();
        if let Ok(text) = serde_json::from_slice(&quoted) {
            self.unusual_times.push((self.place(), text));
        }
    }

    /// Goes into a field or item. Returns the current `leads`, for [`Self::leave`].
    fn enter(&mut self, step: Step<'a>) -> Vec<&'a str> {
        let mut leads = Vec::new();
        if !self.leads.is_empty() {
            let name = place(std::slice::from_ref(&step));
            leads.extend(self.leads.iter().filter_map(|lead| follow(lead, &name)));
        }
        self.path.push(step);
        std::mem::replace(&mut self.leads, leads)
    }

    fn leave(&mut self, leads: Vec<&'a str>) {
        self.leads = leads;
        self.path.pop();
    }

    fn record_problem(&mut self, kind: fn(String) -> FieldProblem) {
        if self.field_problems.len() < MOST_PROBLEMS {
            let mut place = self.place();
            place.truncate(place.floor_char_boundary(MAX_PATH));
            // A name in the path can have megabytes.
            place.shrink_to_fit();
            self.field_problems.push(kind(place));
        }
    }

    fn place(&self) -> String {
        place(&self.path)
    }

    fn space(&mut self) -> Option<u8> {
        while self.json.get(self.at)?.is_ascii_whitespace() {
            self.at += 1;
        }
        Some(self.json[self.at])
    }

    /// Skips one value; `None` at the end of the scan.
    fn value(&mut self) -> Option<()> {
        if self.path.len() > MAX_DEPTH {
            return None;
        }
        match self.space()? {
            b'{' => self.object(),
            b'[' => self.array(),
            b'"' => {
                let text = self.string()?;
                if let Some(has_micros) = self.times.filter(|_| may_be_time(text)) {
                    self.record_time(text, has_micros);
                }
                Some(())
            }
            _ => {
                let start = self.at;
                while self.json.get(self.at).is_some_and(|byte| !b",]} \t\r\n".contains(byte)) {
                    self.at += 1;
                }
                // A stray closing bracket is no value. Ending here avoids an endless loop.
                (start < self.at).then_some(())
            }
        }
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let start = self.at + 1;
        let mut end = start;
        loop {
            end += memchr::memchr2(b'"', b'\\', self.json.get(end..)?)?;
            if self.json[end] == b'"' {
                break;
            }
            end += 2;
        }
        self.at = end + 1;
        Some(&self.json[start..end])
    }

    fn object(&mut self) -> Option<()> {
        self.at += 1;
        let mut names: Vec<&[u8]> = Vec::new();
        let mut many: HashSet<&[u8]> = HashSet::new();
        let mut reported: Vec<&[u8]> = Vec::new();
        let mut is_empty = true;
        loop {
            match self.space()? {
                b'}' => break,
                b',' => self.at += 1,
                b'"' => {
                    let name = self.string()?;
                    let leads = self.enter(Step::Field(name));
                    // Short lists are searched directly; a set is faster for large maps, such as those in
                    // ConfigMaps.
                    let is_known = if names.len() < 16 {
                        names.contains(&name)
                    } else {
                        if many.is_empty() {
                            many.extend(&names);
                        }
                        !many.insert(name)
                    };
                    let is_unknown = self.leads.contains(&"");
                    if (is_unknown || is_known) && reported.len() < MOST_PROBLEMS && !reported.contains(&name)
                    {
                        reported.push(name);
                        self.record_problem(if is_unknown {
                            FieldProblem::Unknown
                        } else {
                            FieldProblem::Duplicate
                        });
                    }
                    let count = self.field_problems.len();
                    names.push(name);
                    if self.space()? != b':' {
                        return None;
                    }
                    self.at += 1;
                    self.space()?;
                    let start = self.at;
                    self.value()?;
                    let value = &self.json[start..self.at];
                    let (is_zero, is_zero_time) = (is_zero_text(value), is_zero_time_text(value));
                    is_empty &= is_zero || is_zero_time;
                    if self.zeros.len() <= FEW_ZEROS && (is_zero_time || (is_zero && is_droppable(name))) {
                        self.zeros.push((self.place(), start..self.at));
                    }
                    if is_unknown {
                        self.field_problems.truncate(count);
                    }
                    self.leave(leads);
                }
                _ => return None,
            }
        }
        self.has_empty |= is_empty;
        self.at += 1;
        Some(())
    }

    fn array(&mut self) -> Option<()> {
        self.at += 1;
        let mut index = 0;
        loop {
            match self.space()? {
                b']' => break,
                b',' => self.at += 1,
                _ => {
                    let leads = self.enter(Step::Index(index));
                    self.value()?;
                    self.leave(leads);
                    index += 1;
                }
            }
        }
        self.at += 1;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zero_time_counts_as_a_zero_value() {
        let value = serde_json::json!({ "startTime": rfc3339::ZERO });
        assert!(inspect_value(&value, false).has_zeros);
        assert!(inspect_text(value.to_string().as_bytes(), false).has_zeros);
    }

    #[test]
    fn unusual_timestamps_are_found_in_json_text_and_values() {
        let json = br#"{"a":["2026-01-02T03:04:05Z",{"b":"2026-01-02t03:04:05z"}],"\u0032":"\u0032026","c":7,"d":"x"}"#;
        let expected = [("a[1].b", "2026-01-02t03:04:05z"), ("2", "2026")];
        let value: Value = serde_json::from_slice(json).expect("JSON");
        let mut in_value = inspect_value(&value, false).times;
        in_value.sort_by_key(|(path, _)| path.len());
        in_value.reverse();
        let texts =
            |found: &[(String, String)]| -> Vec<String> { found.iter().map(|pair| pair.1.clone()).collect() };
        assert_eq!(in_value, expected.map(|(path, text)| (path.to_owned(), text.to_owned())));
        assert_eq!(texts(&inspect_text(json, false).unusual_times), texts(&in_value));
        assert_eq!(inspect_value(&value, true).times.len(), 3);
    }

    #[test]
    fn up_to_a_limit_zero_values_are_found_with_path_and_position() {
        let lone = |json: &str| {
            let JsonFindings { has_zeros, lone_zeros, .. } = inspect_text(json.as_bytes(), false);
            let zeros: Vec<_> =
                lone_zeros.into_iter().map(|(path, at)| format!("{path}={}", &json[at])).collect();
            (has_zeros, zeros.join(" "))
        };
        let args = r#"{"spec":{"nodeName": "" ,"containers":[{"name":"c","args":[ ]}]}}"#;
        assert_eq!(lone(args), (true, r#"spec.nodeName="" spec.containers[0].args=[ ]"#.into()));
        assert_eq!(lone(r#"{"spec":{"nodeName":"a","lastState":{}}}"#), (false, String::new()));
        assert_eq!(lone(r#"{"spec":{"nodeName":"","template":{"args":[]}}}"#), (true, String::new()));
        let many = r#"{"args":[]},"#.repeat(FEW_ZEROS + 1).replace('}', r#","a":1}"#);
        assert_eq!(lone(&format!("[{many}1]")), (true, String::new()));
    }

    #[test]
    fn scanning_malformed_json_terminates() {
        for json in
            ["[}", "{\"a\":[null, [null], }", "{\"a\":}", "{\"a\":]", "[,]", "[1 2]", "{]", "[\"", "[[[}"]
        {
            assert!(duplicates(json.as_bytes()).is_empty(), "{json}");
        }
        let example = br#"{"spec":{"a":1,"list":[{"x":1},{"x":2,"x":3}],"a":2},"spec":null}"#;
        naru_testing::fuzz::run(|fuzz| drop(duplicates(&fuzz.bytes(example))));
    }

    #[test]
    fn the_path_of_a_duplicate_keeps_no_copy_of_a_long_name() {
        let json = format!(r#"{{"{}":{{"a":1,"a":1}}}}"#, "x".repeat(100 * MAX_PATH));
        let capacities: Vec<_> = duplicates(json.as_bytes()).iter().map(String::capacity).collect();
        assert_eq!(capacities, [MAX_PATH]);
    }

    #[test]
    fn duplicate_json_fields_are_found_with_their_paths() {
        let json = br#"{"spec":{"a":1,"list":[{"x":1},{"x":2,"x":3}],"a":2},"spec":null}"#;
        assert_eq!(duplicates(json), ["spec.list[1].x", "spec.a", "spec"]);
        assert!(duplicates(br#"{"a":{"b":"\"a\":1"},"b":{"b":2}}"#).is_empty());
    }

    #[test]
    fn unknown_and_duplicate_fields_are_reported_in_text_order() {
        use FieldProblem::{Duplicate, Unknown};
        let json = br#"{"spec":{"odd":{"x":1,"x":2},"a":1,"a":2,"odd":3,"list":[{"b":1,"b":2,"new":1}]}}"#;
        let unknown = ["spec.odd".to_owned(), "spec.list[0].new".into()];
        assert_eq!(
            field_problems(json, &unknown),
            [
                Unknown("spec.odd".into()),
                Duplicate("spec.a".into()),
                Duplicate("spec.list[0].b".into()),
                Unknown("spec.list[0].new".into()),
            ]
        );
    }

    #[test]
    fn many_duplicate_fields_with_long_paths_take_bounded_memory() {
        let twice = r#""x":1,"#.repeat(100_000);
        let json = format!(r#"{{"{}":{{{twice}"x":1}}}}"#, "long".repeat(100_000));
        assert_eq!(duplicates(json.as_bytes()).len(), 1);
        let times = r#""1x","#.repeat(MOST_TIMES);
        let json = format!(r#"{{"{}":[{times}"1x"]}}"#, "long".repeat(100_000));
        assert!(inspect_text(json.as_bytes(), false).unusual_times.is_empty());
        let value = serde_json::from_str(&json).expect("JSON");
        assert!(inspect_value(&value, false).times.is_empty());
        let each: Vec<_> = (0..200).map(|index| format!(r#""{index}":1,"{index}":2"#)).collect();
        assert_eq!(duplicates(format!("{{{}}}", each.join(",")).as_bytes()).len(), MOST_PROBLEMS);
    }

    #[test]
    fn deeply_nested_json_does_not_overflow_the_stack() {
        assert!(duplicates(&vec![b'['; 3 << 20]).is_empty());
        assert!(duplicates("{\"a\":".repeat(1 << 18).as_bytes()).is_empty());
    }
}
