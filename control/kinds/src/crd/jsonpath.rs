//! JSONPath for printer columns, selectable fields and scales:
//! `.status.conditions[?(@.type=="Ready")].status`.
//!
//! Specification: <https://kubernetes.io/docs/reference/kubectl/jsonpath/>

use std::{collections::HashSet, ptr};

use serde_json::Value;

/// The longest path, in bytes. It bounds the nesting of filters.
const MAX_LENGTH: usize = 1024;
/// The most members of a union such as `[0,2]`.
const MAX_MEMBERS: usize = 16;

/// A parsed path.
#[derive(Debug, Clone, PartialEq)]
pub struct JsonPath(Vec<Step>);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    /// A negative index counts from the end.
    Index(i64),
    /// `[start:end:stride]`. Negative bounds count from the end.
    Slice {
        start: i64,
        end: i64,
        stride: usize,
    },
    Every,
    /// `..`: a value and all values inside it.
    Descendants,
    /// `[0,2]` or `['a','b']`.
    Union(Vec<Step>),
    /// A filter: items whose value at the path matches the comparison.
    Where(JsonPath, Comparison, Value),
    /// A filter: items that have a value at the path.
    Has(JsonPath),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", Comparison::Equal),
    ("!=", Comparison::NotEqual),
    ("<=", Comparison::LessOrEqual),
    (">=", Comparison::GreaterOrEqual),
    ("<", Comparison::Less),
    (">", Comparison::Greater),
];

impl JsonPath {
    /// Parses a path that begins with a dot.
    ///
    /// # Errors
    /// A description of the part that is not supported.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_LENGTH {
            return Err(format!("the path is longer than {MAX_LENGTH} bytes"));
        }
        // Each further one would multiply the work by the depth of the object.
        if text.matches("..").count() > 1 {
            return Err("only one .. is supported".into());
        }
        let mut rest = text;
        let mut steps = Vec::new();
        while !rest.is_empty() {
            rest = match rest.as_bytes()[0] {
                b'.' if rest.starts_with("..") => {
                    steps.push(Step::Descendants);
                    &rest[1..]
                }
                b'.' => {
                    let (name, after) = field(&rest[1..])?;
                    match name.as_str() {
                        "" if after.starts_with('[') => (),
                        "" => return Err("a field name is missing".into()),
                        "*" => steps.push(Step::Every),
                        _ => steps.push(Step::Field(name)),
                    }
                    after
                }
                b'[' => {
                    let end = closing(rest).ok_or("unterminated array")?;
                    steps.push(bracket(rest[1..end].trim())?);
                    &rest[end + 1..]
                }
                _ => return Err(format!("unexpected {rest:?}")),
            };
        }
        Ok(Self(steps))
    }

    /// A path at which no object has a value.
    pub fn nowhere() -> Self {
        Self(vec![Step::Union(Vec::new())])
    }

    /// The first value at the path.
    pub fn first<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        find(value, &self.0)
    }

    /// The path's field names; `None` if it has other steps, such as indexes or filters.
    pub fn fields(&self) -> Option<Vec<&str>> {
        fn name(step: &Step) -> Option<&str> {
            match step {
                Step::Field(name) => Some(name),
                _ => None,
            }
        }
        self.0.iter().map(name).collect()
    }
}

fn find<'a>(value: &'a Value, steps: &[Step]) -> Option<&'a Value> {
    let Some((step, rest)) = steps.split_first() else { return Some(value) };
    select(value, step).into_iter().find_map(|selected| find(selected, rest))
}

/// The values that one step leads to, each once.
fn select<'a>(value: &'a Value, step: &Step) -> Vec<&'a Value> {
    let items = value.as_array().map(Vec::as_slice).unwrap_or_default();
    let children = || items.iter().chain(value.as_object().into_iter().flat_map(serde_json::Map::values));
    let position =
        |index: i64| usize::try_from(if index < 0 { items.len() as i64 + index } else { index }).ok();
    match step {
        Step::Field(name) => value.get(name).into_iter().collect(),
        Step::Index(index) => position(*index).and_then(|at| items.get(at)).into_iter().collect(),
        Step::Slice { start, end, stride } => {
            let (start, end) = (position(*start).unwrap_or(0), position(*end).unwrap_or(0));
            items.iter().take(end).skip(start).step_by(*stride).collect()
        }
        Step::Every => children().collect(),
        Step::Descendants => {
            std::iter::once(value).chain(children().flat_map(|child| select(child, step))).collect()
        }
        Step::Union(members) => {
            let mut seen = HashSet::new();
            let selected = members.iter().flat_map(|member| select(value, member));
            selected.filter(|item| seen.insert(ptr::from_ref::<Value>(item))).collect()
        }
        Step::Has(path) => children().filter(|item| path.first(item).is_some()).collect(),
        Step::Where(path, comparison, literal) => children()
            .filter(|item| path.first(item).is_some_and(|found| compare(found, *comparison, literal)))
            .collect(),
    }
}

/// Parses a field's name, up to the next dot or bracket. `\.` is a part of the name.
fn field(text: &str) -> Result<(String, &str), String> {
    let mut name = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => name.push(characters.next().ok_or("a backslash at the end")?.1),
            '.' | '[' => return Ok((name, &text[at..])),
            ' ' | ']' | '{' | '}' => return Err(format!("unexpected {character:?}")),
            other => name.push(other),
        }
    }
    Ok((name, ""))
}

/// The offset of the bracket that matches the first opening bracket.
fn closing(text: &str) -> Option<usize> {
    let (mut depth, mut quote) = (0, None);
    for (at, byte) in text.bytes().enumerate() {
        match (quote, byte) {
            (Some(open), byte) if byte == open => quote = None,
            (Some(_), _) => (),
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, b'[') => depth += 1,
            (None, b']') => {
                depth -= 1;
                if depth == 0 {
                    return Some(at);
                }
            }
            _ => (),
        }
    }
    None
}

fn bracket(text: &str) -> Result<Step, String> {
    if let Some(condition) = text.strip_prefix("?(").and_then(|text| text.strip_suffix(')')) {
        return filter(condition.trim());
    }
    let members: Option<Vec<Step>> = text.split(',').map(|text| member(text.trim())).collect();
    match members {
        Some(members) if (2..=MAX_MEMBERS).contains(&members.len()) => Ok(Step::Union(members)),
        _ => member(text).ok_or_else(|| format!("invalid array index {text}")),
    }
}

/// Parses a wildcard, a quoted name, an index or a slice. As in Kubernetes, `[]` is the first item.
fn member(text: &str) -> Option<Step> {
    if let Some(name) = quoted(text) {
        return Some(Step::Field(name));
    }
    let number = |text: &str, default: i64| if text.is_empty() { Some(default) } else { text.parse().ok() };
    let (start, end, stride) = match text.split(':').collect::<Vec<_>>()[..] {
        ["*"] => return Some(Step::Every),
        [index] => return number(index, 0).map(Step::Index),
        [start, end] => (start, end, ""),
        [start, end, stride] => (start, end, stride),
        _ => return None,
    };
    let stride = usize::try_from(number(stride, 1)?).ok().filter(|stride| *stride > 0)?;
    Some(Step::Slice { start: number(start, 0)?, end: number(end, i64::MAX)?, stride })
}

fn filter(text: &str) -> Result<Step, String> {
    let parse_path =
        |text: &str| JsonPath::parse(text.trim().strip_prefix('@').ok_or("a filter begins with @")?);
    let found =
        COMPARISONS.iter().filter_map(|(sign, comparison)| Some((text.find(sign)?, sign, *comparison)));
    let Some((at, sign, comparison)) = found.min_by_key(|(at, sign, _)| (*at, 2 - sign.len())) else {
        return Ok(Step::Has(parse_path(text)?));
    };
    let literal = text[at + sign.len()..].trim();
    let literal = match quoted(literal) {
        Some(text) => Value::String(text),
        None => serde_json::from_str(literal).map_err(|_| format!("unrecognized literal {literal}"))?,
    };
    Ok(Step::Where(parse_path(&text[..at])?, comparison, literal))
}

fn quoted(text: &str) -> Option<String> {
    let inner = |quote: char| text.strip_prefix(quote)?.strip_suffix(quote);
    if text.len() < 2 {
        return None;
    }
    inner('\'').or_else(|| inner('"')).map(str::to_owned)
}

fn compare(found: &Value, comparison: Comparison, literal: &Value) -> bool {
    let ordering = match (found, literal) {
        (Value::Number(found), Value::Number(literal)) => found.as_f64().partial_cmp(&literal.as_f64()),
        (Value::String(found), Value::String(literal)) => Some(found.cmp(literal)),
        (Value::Bool(found), Value::Bool(literal)) => Some(found.cmp(literal)),
        _ => None,
    };
    let Some(ordering) = ordering else { return comparison == Comparison::NotEqual };
    match comparison {
        Comparison::Equal => ordering.is_eq(),
        Comparison::NotEqual => ordering.is_ne(),
        Comparison::Less => ordering.is_lt(),
        Comparison::LessOrEqual => ordering.is_le(),
        Comparison::Greater => ordering.is_gt(),
        Comparison::GreaterOrEqual => ordering.is_ge(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(path: &str, expected: Value) {
        let object = json!({
            "metadata": { "annotations": { "a.b/c": "dotted" } },
            "status": { "conditions": [{ "type": "Other", "status": "False" }, { "type": "Ready", "status": "True" }] },
            "list": [1, 2, 3],
        });
        let found = JsonPath::parse(path).expect(path).first(&object).cloned().unwrap_or(Value::Null);
        assert_eq!(found, expected, "{path}");
    }

    #[test]
    fn json_paths_select_values() {
        check(r#".status.conditions[?(@.type=="Ready")].status"#, json!("True"));
        check(".status.conditions[?(@.type=='Ready')].status", json!("True"));
        check(r".metadata.annotations.a\.b/c", json!("dotted"));
        check(".metadata.annotations['a.b/c']", json!("dotted"));
        check(".list[-1]", json!(3));
        check(".list[*]", json!(1));
        check(".status.conditions[-1:].type", json!("Ready"));
        check(".list[1:3:2]", json!(2));
        check(".list[:0]", Value::Null);
        check(".list[]", json!(1));
        check(".list[7, 2]", json!(3));
        check(".metadata['name','annotations'].*", json!("dotted"));
        check(".status..type", json!("Other"));
        check("..conditions[1].type", json!("Ready"));
        assert_eq!(JsonPath::nowhere().first(&json!({ "a": 1 })), None);
        assert!(JsonPath::parse("..a..b").is_err() && JsonPath::parse(".a[::0]").is_err());
        check(".nothing.here", Value::Null);
        assert!(
            JsonPath::parse("spec").is_err()
                && JsonPath::parse(".a[").is_err()
                && JsonPath::parse(".a[x]").is_err()
        );
        assert_eq!(JsonPath::parse(".spec.x").expect("a path").fields(), Some(vec!["spec", "x"]));
    }
}
