//! Writes YAML that all parsers read in the same way.
//!
//! YAML 1.1, which Python and Ruby use, reads `no` as false, `22:22` as a number and `2026-01-02` as a date.
//! YAML 1.2 does not, and neither do the crates that write it. So strings are quoted here unless no parser
//! can mistake them.

use std::fmt::Write as _;

use serde_json::Value;

/// Words that YAML 1.1 does not read as strings, regardless of letter case.
const WORDS: [&str; 9] = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];
/// Longest field name that can be written without a leading `?`, in bytes.
const SIMPLE_NAME: usize = 128;

/// Serializes an object as a YAML document.
pub fn document(object: &Value) -> String {
    let mut text = String::new();
    write(&mut text, object, 0);
    text
}

/// Appends a value and its line end to `text`; further lines are indented.
fn write(text: &mut String, value: &Value, indent: usize) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (index, (name, value)) in fields.iter().enumerate() {
                start(text, index, indent);
                write_name(text, name, indent);
                // As in Kubernetes, the dashes of a list are not indented below its name.
                let below = if value.is_array() { indent } else { indent + 2 };
                if is_block(value) {
                    text.push('\n');
                    text.extend(std::iter::repeat_n(' ', below));
                } else {
                    text.push(' ');
                }
                write(text, value, below);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                start(text, index, indent);
                text.push_str("- ");
                write(text, item, indent + 2);
            }
        }
        Value::String(string) if is_several_lines(string) => write_lines(text, string, indent),
        Value::String(string) => {
            text.push_str(&on_one_line(string));
            text.push('\n');
        }
        plain => {
            text.push_str(&plain.to_string());
            text.push('\n');
        }
    }
}

/// Indents an entry, except the first, which continues the current line.
fn start(text: &mut String, index: usize, indent: usize) {
    if index > 0 {
        text.extend(std::iter::repeat_n(' ', indent));
    }
}

fn write_name(text: &mut String, name: &str, indent: usize) {
    let name = on_one_line(name);
    if name.len() > SIMPLE_NAME {
        text.push_str("? ");
        text.push_str(&name);
        text.push('\n');
        text.extend(std::iter::repeat_n(' ', indent));
    } else {
        text.push_str(&name);
    }
    text.push(':');
}

/// Whether a value starts on a line of its own.
fn is_block(value: &Value) -> bool {
    match value {
        Value::Object(fields) => !fields.is_empty(),
        Value::Array(items) => !items.is_empty(),
        _ => false,
    }
}

/// Whether a string can be written as a YAML block scalar.
fn is_several_lines(string: &str) -> bool {
    string.contains('\n')
        && !string.starts_with([' ', '\t', '\n'])
        && string.chars().all(|character| matches!(character, '\n' | '\t') || !must_be_escaped(character))
}

fn write_lines(text: &mut String, string: &str, indent: usize) {
    // The mark tells how many line ends belong to the string.
    let ends = if string.ends_with("\n\n") {
        "|+\n"
    } else if string.ends_with('\n') {
        "|\n"
    } else {
        "|-\n"
    };
    text.push_str(ends);
    for line in string.lines() {
        if !line.is_empty() {
            text.extend(std::iter::repeat_n(' ', indent));
            text.push_str(line);
        }
        text.push('\n');
    }
}

fn on_one_line(string: &str) -> String {
    if is_plain(string) {
        return string.into();
    }
    // JSON strings are valid in YAML, except for some characters that have to be escaped.
    let mut quoted = String::new();
    for character in Value::from(string).to_string().chars() {
        if must_be_escaped(character) {
            let _ = write!(quoted, "\\u{:04x}", u32::from(character));
        } else {
            quoted.push(character);
        }
    }
    quoted
}

/// Whether the string can be left unquoted: every parser still reads it as a string.
fn is_plain(string: &str) -> bool {
    let is_printable = |character: char| character.is_alphanumeric() || matches!(character, ' '..='~');
    string.starts_with(|first: char| first.is_alphanumeric() || matches!(first, '/' | '_' | '$' | '('))
        && string.chars().all(is_printable)
        && !string.contains(": ")
        && !string.contains(" #")
        && !string.ends_with([':', ' '])
        && !WORDS.iter().any(|word| string.eq_ignore_ascii_case(word))
        && !may_be_number_or_time(string)
}

fn may_be_number_or_time(string: &str) -> bool {
    let is_part = |character: char| character.is_ascii_digit() || "_.:+- eEtTzZ".contains(character);
    let has_base = ["0x", "0X", "0o", "0b"].iter().any(|base| string.starts_with(base));
    string.starts_with(|first: char| first.is_ascii_digit()) && (has_base || string.chars().all(is_part))
}

/// Whether a character is not printable, or might be read as a line end.
fn must_be_escaped(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn yaml_output_is_formatted_as_in_kubernetes() {
        let object = json!({
            "a": { "created": "2026-12-20T13:34:16Z", "none": {}, "size": 3 },
            "b": [{ "args": ["no", "-v"], "image": "web:1" }, [1, [2]], []],
            "c": "one\n\n  two\n",
            "d": ["x\ny"],
        });
        let expected = "a:\n  created: \"2026-12-20T13:34:16Z\"\n  none: {}\n  size: 3\n\
                        b:\n- args:\n  - \"no\"\n  - \"-v\"\n  image: web:1\n- - 1\n  - - 2\n- []\n\
                        c: |\n  one\n\n    two\n\
                        d:\n- |-\n  x\n  y\n";
        assert_eq!(document(&object), expected);
    }

    #[test]
    fn strings_that_yaml_1_1_reads_as_other_types_are_quoted() {
        let odd = "yes|No|on|y|NULL|~||2026-12-20|2026-12-20 10:00:00|22:22|1_000|012|0x1f|1e3|.5|+1|=|<<|\
                   - a|a: b|a #b|a:| a|a |*a|&a|!a|%a|@a|{a}";
        for text in odd.split('|') {
            assert_eq!(on_one_line(text), format!("\"{text}\""));
        }
        for text in ["nothing", "250m", "1Gi", "web:1", "/a/b c", "a#b", "é", "f:data", "8e63a551-3645"] {
            assert_eq!(on_one_line(text), text);
        }
        assert_eq!(on_one_line("\u{7f}\u{2028}\t\""), r#""\u007f\u2028\t\"""#);
    }

    #[test]
    fn yaml_output_parses_back_to_the_same_object() {
        for text in [
            "a\nb",
            "a\nb\n",
            "a\n\n\n",
            "\n",
            " a\nb",
            "a\r\nb",
            "a\n \n\tb ",
            "a\u{85}b\n",
            "\\\"'",
            "---\nx",
        ] {
            let object =
                json!({ "a": text, "list": [text, { "b": text }], text: {}, "z".repeat(2000): [text] });
            let read: Value = serde_yaml::from_str(&document(&object)).expect("it is YAML");
            assert_eq!(read, object, "{}", document(&object));
        }
    }
}
