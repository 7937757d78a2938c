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

pub fn call(name: &str, of: &Arc<str>, rest: &[Value], budget: &mut Budget) -> Evaluated {
    let boolean = |flag| Ok(Value::Bool(flag));
    match (name, rest) {
        ("contains", [Value::String(part)]) => {
            budget.charge(of.len() as u64 * part.len() as u64 / 100)?;
            boolean(of.contains(&**part))
        }
        ("startsWith", [Value::String(part)]) => boolean(of.starts_with(&**part)),
        ("endsWith", [Value::String(part)]) => boolean(of.ends_with(&**part)),
        ("matches", [Value::String(text)]) => boolean(compile(text, of, budget)?.is_match(of)),
        ("find", [Value::String(text)]) => {
            let found = compile(text, of, budget).map_err(illegal)?;
            Ok(Value::text(found.find(of).map_or("", |found| found.as_str())))
        }
        ("findAll", [Value::String(text)]) => {
            find_all(&compile(text, of, budget).map_err(illegal)?, of, None)
        }
        ("findAll", [Value::String(text), Value::Int(limit)]) => {
            find_all(&compile(text, of, budget).map_err(illegal)?, of, usize::try_from(*limit).ok())
        }
        ("lowerAscii", []) => Ok(Value::text(of.to_ascii_lowercase())),
        ("upperAscii", []) => Ok(Value::text(of.to_ascii_uppercase())),
        ("trim", []) => Ok(Value::text(of.trim())),
        ("charAt", [Value::Int(at)]) => char_at(of, *at),
        ("substring", [Value::Int(from)]) => substring(of, *from, None),
        ("substring", [Value::Int(from), Value::Int(to)]) => substring(of, *from, Some(*to)),
        ("indexOf", [Value::String(part)]) => index_of(of, part, 0, budget),
        ("indexOf", [Value::String(part), Value::Int(from)]) => index_of(of, part, *from, budget),
        ("lastIndexOf", [Value::String(part)]) => last_index_of(of, part, None, budget),
        ("lastIndexOf", [Value::String(part), Value::Int(to)]) => last_index_of(of, part, Some(*to), budget),
        ("replace", [Value::String(old), Value::String(new)]) => replace(of, old, new, usize::MAX, budget),
        ("replace", [Value::String(old), Value::String(new), Value::Int(limit)]) => {
            replace(of, old, new, usize::try_from(*limit).unwrap_or(usize::MAX), budget)
        }
        ("split", [Value::String(by)]) => split(of, by, -1, budget),
        ("split", [Value::String(by), Value::Int(limit)]) => split(of, by, *limit, budget),
        ("format", [Value::List(args)]) => format(of, args, budget),
        _ => failed(NO_OVERLOAD),
    }
}

/// Checks a regular expression that is a literal.
pub fn check_pattern(text: &str) -> Result<(), EvalError> {
    pattern::check(text).map_err(|problem| no_pattern(&problem))
}

fn no_pattern(problem: &str) -> EvalError {
    EvalError::Failed(format!("error parsing regexp: {problem}"))
}

/// The error for an invalid pattern, as Kubernetes' own functions `find` and `findAll` word it.
fn illegal(error: EvalError) -> EvalError {
    match error {
        EvalError::Failed(problem) => EvalError::Failed(format!("Illegal regex: {problem}")),
        EvalError::TooExpensive => error,
    }
}

/// Compiles a regex, or takes it from the cache of recent ones. Also charges the cost of matching it against `of`.
fn compile(text: &Arc<str>, of: &str, budget: &mut Budget) -> Result<Regex, EvalError> {
    /// Compiled patterns, the oldest first.
    type PatternCache = Vec<(Arc<str>, Regex)>;
    static CACHE: Mutex<PatternCache> = Mutex::new(Vec::new());
    budget.charge((1 + of.len() as u64 / 10) * (1 + text.len() as u64 / 4))?;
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

fn find_all(regex: &Regex, of: &str, limit: Option<usize>) -> Evaluated {
    let found = regex.find_iter(of).take(limit.unwrap_or(usize::MAX));
    Ok(Value::list(found.map(|found| Value::text(found.as_str())).collect()))
}

/// The byte offset of the character at `index`. The end of the text counts as a position.
fn offset(of: &str, index: i64) -> Option<usize> {
    let index = usize::try_from(index).ok()?;
    of.char_indices().map(|(at, _)| at).chain([of.len()]).nth(index)
}

fn out_of_range(index: i64) -> Evaluated {
    failed(format!("index out of range: {index}"))
}

fn char_at(of: &str, at: i64) -> Evaluated {
    let Some(start) = offset(of, at) else { return out_of_range(at) };
    Ok(Value::text(of[start..].chars().next().map_or_else(String::new, String::from)))
}

fn substring(of: &str, from: i64, to: Option<i64>) -> Evaluated {
    if let Some(to) = to.filter(|to| *to < from) {
        return failed(format!("invalid substring range. start: {from}, end: {to}"));
    }
    let Some(start) = offset(of, from) else { return out_of_range(from) };
    match to {
        None => Ok(Value::text(&of[start..])),
        Some(to) => match offset(of, to) {
            Some(end) => Ok(Value::text(&of[start..end])),
            None => out_of_range(to),
        },
    }
}

fn characters(of: &str) -> i64 {
    of.chars().count() as i64
}

fn index_of(of: &str, part: &str, from: i64, budget: &mut Budget) -> Evaluated {
    budget.charge(of.len() as u64 * part.len() as u64 / 100)?;
    if from < 0 {
        return out_of_range(from);
    }
    if part.is_empty() {
        return Ok(Value::Int(from.min(characters(of))));
    }
    let found = offset(of, from).and_then(|start| Some(start + of[start..].find(part)?));
    Ok(Value::Int(found.map_or(-1, |at| characters(&of[..at]))))
}

/// Finds the last `part` that begins at or before the character `to`.
fn last_index_of(of: &str, part: &str, to: Option<i64>, budget: &mut Budget) -> Evaluated {
    budget.charge(of.len() as u64 * part.len() as u64 / 100)?;
    if let Some(to) = to.filter(|to| *to < 0) {
        return out_of_range(to);
    }
    let length = characters(of);
    if part.is_empty() {
        return Ok(Value::Int(to.map_or(length, |to| to.min(length))));
    }
    // As in Kubernetes, nothing is found from a position after the text.
    let last = offset(of, to.unwrap_or(length - 1)).filter(|last| *last < of.len());
    let found = last.and_then(|last| of[..of.floor_char_boundary(last + part.len())].rfind(part));
    Ok(Value::Int(found.map_or(-1, |at| characters(&of[..at]))))
}

fn replace(of: &str, old: &str, new: &str, limit: usize, budget: &mut Budget) -> Evaluated {
    // Charged before the result takes memory.
    let count = of.matches(old).take(limit).count() as u64;
    budget.charge((of.len() as u64 + count * new.len() as u64) / 10)?;
    Ok(Value::text(of.replacen(old, new, limit)))
}

fn split(of: &str, by: &str, limit: i64, budget: &mut Budget) -> Evaluated {
    if limit == 0 {
        return Ok(Value::list(Vec::new()));
    }
    let limit = usize::try_from(limit).ok().and_then(NonZeroUsize::new).map_or(usize::MAX, NonZeroUsize::get);
    let parts: Vec<Value> = if by.is_empty() {
        let mut rest = of.chars();
        let mut parts: Vec<String> = rest.by_ref().take(limit - 1).map(String::from).collect();
        let last: String = rest.collect();
        if !last.is_empty() {
            parts.push(last);
        }
        parts.into_iter().map(Value::text).collect()
    } else {
        of.splitn(limit, by).map(Value::text).collect()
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
            _ if texts.is_empty() => return failed(NO_OVERLOAD),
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
