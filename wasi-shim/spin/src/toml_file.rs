//! Parses TOML that is hostile, and that may contain passwords.

use std::thread;

use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// The largest file, in bytes. Parsing can take 300 times as much memory.
const MAX_SIZE: usize = 128 << 10;
/// The deepest nesting of tables and arrays.
const MAX_DEPTH: usize = 32;
/// The stack for parsing, in bytes. The parser limits dotted keys and inline tables to 80 levels each, so it recurses through
/// more than 6,000 levels before their sum can be checked.
const PARSER_STACK: usize = 128 << 20;

/// The error has a line number in place of the line, and no quoted values.
pub fn parse<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, String> {
    if text.len() > MAX_SIZE {
        return Err(format!("{name} has more than {MAX_SIZE} bytes"));
    }
    let describe = |error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let message = error.message();
        let message = match (message.find('"'), message.rfind('"')) {
            (Some(start), Some(end)) if start < end => format!("{}…{}", &message[..=start], &message[end..]),
            _ => message.to_owned(),
        };
        format!("{name}, line {}: {message:.300}", before.matches('\n').count() + 1)
    };
    let measure = || toml::from_str::<Table>(text).map(|table| depth(&Value::Table(table))).map_err(describe);
    let measured = thread::scope(|scope| {
        let parser = thread::Builder::new().stack_size(PARSER_STACK).spawn_scoped(scope, measure);
        let parser = parser.map_err(|error| format!("cannot start a thread to parse {name}: {error}"))?;
        parser.join().unwrap_or_else(|_| Err(format!("the parser failed on {name}")))
    });
    if measured? > MAX_DEPTH {
        return Err(format!("{name} is nested more than {MAX_DEPTH} levels deep"));
    }
    toml::from_str(text).map_err(describe)
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Table(table) => 1 + table.values().map(depth).max().unwrap_or(0),
        Value::Array(array) => 1 + array.iter().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dotted_keys_in_inline_tables_cannot_overflow_the_stack() {
        let nested = |levels: usize| {
            let key = vec!["a"; levels].join(".");
            let text = format!("[{key}]\n{}{}", format!("{key}={{").repeat(levels), "}".repeat(levels));
            parse::<Table>("spin.toml", &text).map(drop)
        };
        assert_eq!(nested(4), Ok(()));
        assert_eq!(nested(40).unwrap_err(), "spin.toml is nested more than 32 levels deep");
        // Around the parser's own limits, and far beyond them.
        assert!([78, 79, 80, 81, 200].into_iter().all(|levels| nested(levels).is_err()));
    }
}
