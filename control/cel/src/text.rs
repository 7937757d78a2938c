//! Functions on strings. Positions count characters, not bytes.

use std::{num::NonZeroUsize, sync::Arc};

use parking_lot::Mutex;
use regex::Regex;

use super::{Budget, EvalError, NO_OVERLOAD, Value, eval::Evaluated, failed, format::format};
use crate::pattern;

/// Maximum number of compiled patterns in the cache.
const CACHED_PATTERNS: usize = 256;
/// Memory limit for each compiled pattern, in bytes, since patterns may come from any user who writes objects.
const PATTERN_BYTES: usize = 1 << 20;

pub fn call(name: &str, string: &Arc<str>, rest: &[Value], budget: &mut Budget) -> Evaluated {
    let boolean = |flag| Ok(Value::Bool(flag));
    match (name, rest) {
        ("contains", [Value::String(part)]) => {
            budget.charge(string.len() as u64 * part.len() as u64 / 100)?;
            boolean(string.contains(&**part))
        }
        ("startsWith", [Value::String(part)]) => boolean(string.starts_with(&**part)),
        ("endsWith", [Value::String(part)]) => boolean(string.ends_with(&**part)),
        ("matches", [Value::String(text)]) => boolean(compile(text, string, budget)?.is_match(string)),
        ("find", [Value::String(text)]) => {
            let found = compile(text, string, budget).map_err(illegal)?;
            Ok(Value::text(found.find(string).map_or("", |found| found.as_str())))
        }
        ("findAll", [Value::String(text)]) => {
            find_all(&compile(text, string, budget).map_err(illegal)?, string, None)
        }
        ("findAll", [Value::String(text), Value::Int(limit)]) => {
            find_all(&compile(text, string, budget).map_err(illegal)?, string, usize::try_from(*limit).ok())
        }
        ("lowerAscii", []) => Ok(Value::text(string.to_ascii_lowercase())),
        ("upperAscii", []) => Ok(Value::text(string.to_ascii_uppercase())),
        ("trim", []) => Ok(Value::text(string.trim())),
        ("charAt", [Value::Int(at)]) => char_at(string, *at),
        ("substring", [Value::Int(from)]) => substring(string, *from, None),
        ("substring", [Value::Int(from), Value::Int(to)]) => substring(string, *from, Some(*to)),
        ("indexOf", [Value::String(part)]) => index_of(string, part, 0, budget),
        ("indexOf", [Value::String(part), Value::Int(from)]) => index_of(string, part, *from, budget),
        ("lastIndexOf", [Value::String(part)]) => last_index_of(string, part, None, budget),
        ("lastIndexOf", [Value::String(part), Value::Int(to)]) => {
            last_index_of(string, part, Some(*to), budget)
        }
        ("replace", [Value::String(old), Value::String(new)]) => {
            replace(string, old, new, usize::MAX, budget)
        }
        ("replace", [Value::String(old), Value::String(new), Value::Int(limit)]) => {
            replace(string, old, new, usize::try_from(*limit).unwrap_or(usize::MAX), budget)
        }
        ("split", [Value::String(by)]) => split(string, by, -1, budget),
        ("split", [Value::String(by), Value::Int(limit)]) => split(string, by, *limit, budget),
        ("format", [Value::List(args)]) => format(string, args, budget),
        _ => Err(NO_OVERLOAD),
    }
}

/// Checks a regular expression that is a literal.
pub fn check_pattern(text: &str) -> Result<(), EvalError> {
    pattern::check(text).map_err(|problem| no_pattern(&problem))
}

fn no_pattern(problem: &pattern::PatternError) -> EvalError {
    EvalError::Failed(format!("error parsing regexp: {problem}"))
}

/// The error for an invalid pattern, as Kubernetes' own functions `find` and `findAll` word it.
fn illegal(error: EvalError) -> EvalError {
    match error {
        EvalError::Failed(problem) => EvalError::Failed(format!("Illegal regex: {problem}")),
        EvalError::TooExpensive | EvalError::NoOverload(_) => error,
    }
}

/// Compiles a regex, or takes it from the cache of recent ones. Also charges the cost of matching it against `string`.
fn compile(text: &Arc<str>, string: &str, budget: &mut Budget) -> Result<Regex, EvalError> {
    /// Compiled patterns, the oldest first.
    type PatternCache = Vec<(Arc<str>, Regex)>;
    static CACHE: Mutex<PatternCache> = Mutex::new(Vec::new());
    budget.charge((1 + string.len() as u64 / 10) * (1 + text.len() as u64 / 4))?;
    let lock = || CACHE.lock();
    if let Some((_, regex)) = lock().iter().find(|(kept, _)| kept == text) {
        return Ok(regex.clone());
    }
    // Compiling costs much more than matching.
    budget.charge(1000 + text.len() as u64)?;
    let regex = pattern::compile_within(PATTERN_BYTES, text).map_err(|problem| no_pattern(&problem))?;
    let mut kept = lock();
    if kept.len() >= CACHED_PATTERNS {
        kept.remove(0);
    }
    kept.push((text.clone(), regex.clone()));
    Ok(regex)
}

fn find_all(regex: &Regex, string: &str, limit: Option<usize>) -> Evaluated {
    let found = regex.find_iter(string).take(limit.unwrap_or(usize::MAX));
    Ok(Value::list(found.map(|found| Value::text(found.as_str())).collect()))
}

/// The byte offset of the character at `index`. The end of the text counts as a position.
fn offset(string: &str, index: i64) -> Option<usize> {
    let index = usize::try_from(index).ok()?;
    string.char_indices().map(|(at, _)| at).chain([string.len()]).nth(index)
}

fn out_of_range(index: i64) -> Evaluated {
    failed(format!("index out of range: {index}"))
}

fn char_at(string: &str, at: i64) -> Evaluated {
    let Some(start) = offset(string, at) else { return out_of_range(at) };
    Ok(Value::text(string[start..].chars().next().map_or_else(String::new, String::from)))
}

fn substring(string: &str, from: i64, to: Option<i64>) -> Evaluated {
    if let Some(to) = to.filter(|to| *to < from) {
        return failed(format!("invalid substring range. start: {from}, end: {to}"));
    }
    let Some(start) = offset(string, from) else { return out_of_range(from) };
    match to {
        None => Ok(Value::text(&string[start..])),
        Some(to) => match offset(string, to) {
            Some(end) => Ok(Value::text(&string[start..end])),
            None => out_of_range(to),
        },
    }
}

fn characters(string: &str) -> i64 {
    string.chars().count() as i64
}

fn index_of(string: &str, part: &str, from: i64, budget: &mut Budget) -> Evaluated {
    budget.charge(string.len() as u64 * part.len() as u64 / 100)?;
    if from < 0 {
        return out_of_range(from);
    }
    if part.is_empty() {
        return Ok(Value::Int(from.min(characters(string))));
    }
    let found = offset(string, from).and_then(|start| Some(start + string[start..].find(part)?));
    Ok(Value::Int(found.map_or(-1, |at| characters(&string[..at]))))
}

/// Finds the last `part` that begins at or before the character `to`.
fn last_index_of(string: &str, part: &str, to: Option<i64>, budget: &mut Budget) -> Evaluated {
    budget.charge(string.len() as u64 * part.len() as u64 / 100)?;
    if let Some(to) = to.filter(|to| *to < 0) {
        return out_of_range(to);
    }
    let length = characters(string);
    if part.is_empty() {
        return Ok(Value::Int(to.map_or(length, |to| to.min(length))));
    }
    // As in Kubernetes, nothing is found from a position after the text.
    let last = offset(string, to.unwrap_or(length - 1)).filter(|last| *last < string.len());
    let found = last.and_then(|last| string[..string.floor_char_boundary(last + part.len())].rfind(part));
    Ok(Value::Int(found.map_or(-1, |at| characters(&string[..at]))))
}

fn replace(string: &str, old: &str, new: &str, limit: usize, budget: &mut Budget) -> Evaluated {
    // Charged before the result takes memory.
    let count = string.matches(old).take(limit).count() as u64;
    budget.charge((string.len() as u64 + count * new.len() as u64) / 10)?;
    Ok(Value::text(string.replacen(old, new, limit)))
}

fn split(string: &str, by: &str, limit: i64, budget: &mut Budget) -> Evaluated {
    if limit == 0 {
        return Ok(Value::list(Vec::new()));
    }
    let limit = usize::try_from(limit).ok().and_then(NonZeroUsize::new).map_or(usize::MAX, NonZeroUsize::get);
    let parts: Vec<Value> = if by.is_empty() {
        let mut rest = string.chars();
        let mut parts: Vec<String> = rest.by_ref().take(limit - 1).map(String::from).collect();
        let last: String = rest.collect();
        if !last.is_empty() {
            parts.push(last);
        }
        parts.into_iter().map(Value::text).collect()
    } else {
        string.splitn(limit, by).map(Value::text).collect()
    };
    budget.charge(parts.len() as u64)?;
    Ok(Value::list(parts))
}

pub fn join(items: &[Value], separator: Option<&Value>, budget: &mut Budget) -> Evaluated {
    let separator = match separator {
        Some(Value::String(text)) => text,
        _ => "",
    };
    let mut texts = Vec::with_capacity(items.len());
    for item in items {
        match item {
            Value::String(text) => {
                budget.charge((text.len() + separator.len()) as u64 / 10)?;
                texts.push(&**text);
            }
            _ if texts.is_empty() => return Err(NO_OVERLOAD),
            other => return failed(format!("join: invalid input: {}", other.unquoted())),
        }
    }
    Ok(Value::text(texts.join(separator)))
}

/// Puts a text in quotation marks and escapes control characters.
pub fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        let escaped = match character {
            '\x07' => 'a',
            '\x08' => 'b',
            '\x0c' => 'f',
            '\n' => 'n',
            '\r' => 'r',
            '\t' => 't',
            '\x0b' => 'v',
            '\\' | '"' => character,
            _ => {
                quoted.push(character);
                continue;
            }
        };
        quoted.extend(['\\', escaped]);
    }
    quoted.push('"');
    quoted
}
