//! Parses TOML that may contain passwords.

use serde::de::DeserializeOwned;

/// The largest file, in bytes. Parsing can take 300 times as much memory.
const MAX_SIZE: usize = 128 << 10;

/// The error has a line number in place of the line, and no quoted values.
pub fn parse<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, String> {
    if text.len() > MAX_SIZE {
        return Err(format!("{name} has more than {MAX_SIZE} bytes"));
    }
    toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let message = error.message();
        let message = match (message.find('"'), message.rfind('"')) {
            (Some(start), Some(end)) if start < end => format!("{}…{}", &message[..=start], &message[end..]),
            _ => message.to_owned(),
        };
        format!("{name}, line {}: {message:.300}", before.matches('\n').count() + 1)
    })
}
