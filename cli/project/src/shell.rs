//! Formats the arguments of commands that messages suggest.

/// Quotes `text` if a shell would interpret it. Users paste these commands, and the project may be somebody else's.
pub fn shell_word(text: &str) -> String {
    if !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ":/@._-".contains(c)) {
        text.into()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
