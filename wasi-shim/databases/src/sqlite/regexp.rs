//! The function behind `text REGEXP pattern`. It searches as Python's `re.search` does, without lookaround or backreferences.

use std::borrow::Cow;

use naru_wasm_engine::HeldMemory;
use regex_automata::{meta::Regex, nfa::thompson::WhichCaptures};
use rusqlite::{Error, Result, ffi, functions::Context, types::ValueRef};

use super::job;

/// Maximum pattern length, in bytes.
const MAX_PATTERN: usize = 1024;
/// Maximum size of a compiled pattern in each direction, in bytes.
const MAX_COMPILED: usize = 4 << 20;
/// Bytes for each of a pattern's lazy automata.
const CACHE_BYTES: usize = 256 << 10;
/// The largest product of the bytes of a compiled pattern and of a text. A search cannot be interrupted.
const MAX_COST: u64 = 1 << 34;

struct Pattern {
    regex: Regex,
    _memory: Option<HeldMemory>,
}

#[derive(Debug, thiserror::Error)]
enum RegexpError {
    #[error("the pattern of REGEXP is longer than {MAX_PATTERN} bytes")]
    TooLong,
    #[error("the pattern of REGEXP cannot be used: {0}")]
    Invalid(String),
    #[error("the pattern of REGEXP is too complex for a text of {0} bytes")]
    TooCostly(usize),
    #[error("the pattern of REGEXP exceeds the container's memory limit")]
    OutOfMemory,
}

/// `regexp(pattern, text)`. The result is `NULL` if an argument is.
pub fn call(arguments: &Context<'_>) -> Result<Option<bool>> {
    if job::should_stop() {
        return Err(Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_INTERRUPT), None));
    }
    // rusqlite panics if an allocation fails here. The length of a value is limited.
    let [pattern, text] = job::unlimited(|| [arguments.get_raw(0), arguments.get_raw(1)]);
    let (Some(pattern), Some(text)) = (to_text(pattern), to_text(text)) else { return Ok(None) };
    // SQLite keeps it for as long as the argument is constant.
    let compiled = match arguments.get_aux::<Pattern>(0)? {
        Some(compiled) => compiled,
        None => arguments.set_aux(0, Pattern::new(&pattern)?)?,
    };
    if compiled.regex.memory_usage() as u64 * text.len() as u64 > MAX_COST {
        return Err(RegexpError::TooCostly(text.len()).into());
    }
    Ok(Some(compiled.regex.is_match(&text[..])))
}

impl Pattern {
    fn new(pattern: &[u8]) -> Result<Self, RegexpError> {
        if pattern.len() > MAX_PATTERN {
            return Err(RegexpError::TooLong);
        }
        let config = Regex::config().nfa_size_limit(Some(MAX_COMPILED)).hybrid_cache_capacity(CACHE_BYTES);
        // A search needs memory for each group in each state.
        let config = config.which_captures(WhichCaptures::Implicit);
        let pattern = translate(&String::from_utf8_lossy(pattern));
        let regex = Regex::builder().configure(config).build(&pattern).map_err(|error| {
            RegexpError::Invalid(error.syntax_error().map_or("it is too complex".into(), ToString::to_string))
        })?;
        // An estimate that includes the caches of a search.
        let bytes = 3 * (regex.memory_usage() + CACHE_BYTES) as u64;
        let memory = job::with_current(|job| job.context.memory.hold(bytes).ok_or(RegexpError::OutOfMemory));
        Ok(Self { regex, _memory: memory.transpose()? })
    }
}

impl From<RegexpError> for Error {
    fn from(error: RegexpError) -> Self {
        Self::UserFunctionError(Box::new(error))
    }
}

fn to_text(value: ValueRef<'_>) -> Option<Cow<'_, [u8]>> {
    match value {
        ValueRef::Null => None,
        ValueRef::Integer(number) => Some(Cow::Owned(number.to_string().into_bytes())),
        ValueRef::Real(number) => Some(Cow::Owned(format!("{number:?}").into_bytes())),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(Cow::Borrowed(bytes)),
    }
}

/// Rewrites the syntax that has another meaning in Python than in the `regex` crate.
fn translate(pattern: &str) -> String {
    let (mut output, mut characters, mut is_in_class) = (String::new(), pattern.chars().peekable(), false);
    while let Some(character) = characters.next() {
        match character {
            '\\' => match characters.next() {
                Some('Z') => output.push_str(r"\z"),
                Some(literal @ ('<' | '>')) => output.push(literal),
                escaped => output.extend(std::iter::once('\\').chain(escaped)),
            },
            '[' | '&' | '~' if is_in_class => output.extend(['\\', character]),
            '[' => {
                is_in_class = true;
                output.push('[');
                output.extend(characters.next_if_eq(&'^'));
                output.extend(characters.next_if_eq(&']'));
            }
            '$' if !is_in_class => output.push_str(r"(?:$|\n\z)"),
            '{' if !is_in_class && characters.peek() == Some(&',') => output.push_str("{0"),
            _ => {
                is_in_class &= character != ']';
                output.push(character);
            }
        }
    }
    output
}
