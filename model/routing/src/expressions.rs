//! Regular expressions of routes. Statuses and gateways read them the same way.

use std::{collections::HashMap, hash::BuildHasher as _, sync::LazyLock};

use parking_lot::Mutex;
use regex::{Regex, RegexBuilder};

use super::{
    status::Problem,
    table::{Match, PathMatch},
};

/// The memory limit for one expression, in bytes.
const MAX_SIZE: usize = 1 << 20;
/// The maximum number of expressions whose check is cached.
const MAX_CHECKED: usize = 100_000;

/// A cache of errors by the hash of their expression, as all routes are checked after every change, and compiling is
/// slow. It affects no result. Locked for a look-up.
static CHECKED: LazyLock<Mutex<HashMap<u64, Option<String>>>> = LazyLock::new(Mutex::default);

/// Compiles a regular expression from the routing table.
///
/// # Errors
/// The expression is invalid or too large.
pub fn compile_regex(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).size_limit(MAX_SIZE).build()
}

/// The error for the first regular expression in a match that does not compile.
pub(super) fn problem(of: &Match) -> Option<Problem> {
    let path = match &of.path {
        PathMatch::Regex { pattern, .. } => Some(pattern),
        PathMatch::Exact(_) | PathMatch::Prefix(_) => None,
    };
    let values = of.headers.iter().chain(&of.query).filter(|of| of.is_regex).map(|of| &of.value);
    path.into_iter().chain(values).find_map(|pattern| {
        let error = error(pattern)?;
        let message = format!("the regular expression {pattern:.200} cannot be used: {error}");
        Some(Problem::new("UnsupportedValue", message))
    })
}

fn error(pattern: &str) -> Option<String> {
    let checked = || CHECKED.lock();
    let hash = checked().hasher().hash_one(pattern);
    if let Some(known) = checked().get(&hash) {
        return known.clone();
    }
    // The lines before the last one repeat the expression.
    let reason =
        |text: &str| text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
    let error = compile_regex(pattern).err().map(|error| reason(&error.to_string()));
    let mut checked = checked();
    if checked.len() >= MAX_CHECKED {
        checked.clear();
    }
    checked.insert(hash, error.clone());
    error
}
