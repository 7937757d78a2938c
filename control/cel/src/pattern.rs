//! Regular expressions in the syntax of Go's RE2, for which patterns are written.
//!
//! Each is rewritten for the crate `regex`, which reads some parts differently: without that, `\d` would
//! match digits of all scripts, `\<` the beginning of a word, and a lone `{` would be an error. Expressions
//! that Go refuses are refused, too.
//!
//! Specification: <https://github.com/google/re2/wiki/Syntax>

use regex::{Regex, RegexBuilder};

/// Memory limit for a schema's compiled regex. Most of it is needed for a Unicode letter class repeated up to the
/// length of a host name.
const SIZE_LIMIT_BYTES: usize = 12 << 20;
/// Maximum length of a regex, in bytes. Parsing time can be quadratic in the length.
const LENGTH_LIMIT_BYTES: usize = 1 << 16;
/// The highest repeat count, with nested repetitions multiplied.
const MAX_REPETITIONS: u32 = 1000;

/// Regex metacharacters, inside or outside a character class.
const SPECIAL: &str = r"\.+*?()|[]{}^$#&-~";
/// Names of classes such as `[:alpha:]`.
const NAMED_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

const INVALID_ESCAPE: &str = "invalid escape sequence";
const INVALID_NAME: &str = "invalid named capture";
const INVALID_RANGE: &str = "invalid character class range";

/// Why a regex is invalid or too large, in a single line.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PatternError(String);

/// A regex syntax error, worded as in Go.
type Problem = &'static str;

/// Compiles `text` as an unanchored regex.
pub fn compile(text: &str) -> Result<Regex, PatternError> {
    compile_within(SIZE_LIMIT_BYTES, text)
}

/// Like [`compile`], with a memory limit of `bytes` for the result.
pub fn compile_within(bytes: usize, text: &str) -> Result<Regex, PatternError> {
    RegexBuilder::new(&rewrite(text).map_err(|problem| PatternError(problem.into()))?)
        .size_limit(bytes)
        .build()
        .map_err(|error| in_a_line(&error))
}

/// Checks the syntax of `text` without compiling it, which can be slow even for short expressions.
pub fn check(text: &str) -> Result<(), PatternError> {
    // With a limit of zero, compiling stops right after the syntax check.
    match RegexBuilder::new(&rewrite(text).map_err(|problem| PatternError(problem.into()))?)
        .size_limit(0)
        .build()
    {
        Err(error @ regex::Error::Syntax(_)) => Err(in_a_line(&error)),
        _ => Ok(()),
    }
}

fn in_a_line(error: &regex::Error) -> PatternError {
    let text = error.to_string();
    PatternError(text.lines().last().unwrap_or_default().trim_start_matches("error: ").trim().to_owned())
}

fn rewrite(text: &str) -> Result<String, Problem> {
    if text.len() > LENGTH_LIMIT_BYTES {
        return Err("expression too large");
    }
    let result = String::with_capacity(text.len() + 16);
    let mut rewriter = Rewriter { rest: text, result, groups: vec![0], last: 0 };
    while !rewriter.rest.is_empty() {
        rewriter.step()?;
    }
    if rewriter.groups.len() > 1 { Err("missing closing )") } else { Ok(rewriter.result) }
}

/// Translates a regex from Go's syntax to Rust's, left to right.
struct Rewriter<'a> {
    rest: &'a str,
    result: String,
    /// For each open group: the highest repeat count inside it. The first entry is for everything outside of
    /// groups.
    groups: Vec<u32>,
    /// The repeat count of the last element, which the next repetition multiplies.
    last: u32,
}

impl<'a> Rewriter<'a> {
    fn step(&mut self) -> Result<(), Problem> {
        if let Some((times, after)) = repetition(self.rest) {
            return self.repeat(times, after);
        }
        let last = std::mem::take(&mut self.last);
        if let Some(most) = self.groups.last_mut() {
            *most = last.max(*most);
        }
        if self.shorthand()? {
            return Ok(());
        }
        match self.character() {
            Some('(') => return self.open(),
            Some(')') => return self.close(),
            Some('[') => return self.class(),
            Some('\\') => return self.escape(),
            Some(character @ ('|' | '^' | '$' | '.')) => self.result.push(character),
            Some(character) => self.literal(character),
            None => (),
        }
        Ok(())
    }

    fn repeat(&mut self, times: u32, after: &'a str) -> Result<(), Problem> {
        // A question mark after a repetition makes it lazy.
        let after = after.strip_prefix('?').unwrap_or(after);
        if repetition(after).is_some() {
            return Err("invalid nested repetition operator");
        }
        self.last = times.saturating_mul(self.last.max(1));
        if times > MAX_REPETITIONS || self.last > MAX_REPETITIONS {
            return Err("invalid repeat count");
        }
        self.result.push_str(&self.rest[..self.rest.len() - after.len()]);
        self.rest = after;
        Ok(())
    }

    /// Rewrites the beginning of a group, or flags such as `(?i)`.
    fn open(&mut self) -> Result<(), Problem> {
        self.result.push('(');
        if self.take("?P<") || self.take("?<") {
            // The group's name is not needed.
            let (name, rest) = self.rest.split_once('>').ok_or(INVALID_NAME)?;
            if !is_name(name) {
                return Err(INVALID_NAME);
            }
            self.rest = rest;
        } else if self.rest.starts_with('?') {
            let end = self.rest.find([':', ')']).ok_or("missing closing )")?;
            let (flags, rest) = self.rest.split_at(end + 1);
            if !flags[1..end].chars().all(|flag| "imsU-".contains(flag)) {
                return Err("invalid or unsupported Perl syntax");
            }
            self.result.push_str(flags);
            self.rest = rest;
            if flags.ends_with(')') {
                return Ok(());
            }
        }
        self.groups.push(0);
        Ok(())
    }

    fn close(&mut self) -> Result<(), Problem> {
        self.last = self.groups.pop().unwrap_or_default();
        if self.groups.is_empty() {
            return Err("unexpected )");
        }
        self.result.push(')');
        Ok(())
    }

    /// Rewrites an escape outside of classes.
    fn escape(&mut self) -> Result<(), Problem> {
        for (name, written) in [("A", r"\A"), ("z", r"\z"), ("b", r"(?-u:\b)"), ("B", r"(?-u:\B)")] {
            if self.take(name) {
                self.result.push_str(written);
                return Ok(());
            }
        }
        if self.take("Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            for character in quoted.chars() {
                self.literal(character);
            }
            return Ok(());
        }
        let character = self.escaped()?;
        self.literal(character);
        Ok(())
    }

    /// Rewrites a class after its bracket. Escapes characters that would be set operations in the crate
    /// `regex`.
    fn class(&mut self) -> Result<(), Problem> {
        self.result.push('[');
        if self.take("^") {
            self.result.push('^');
        }
        loop {
            // A bracket at the beginning is a member of the class, so look for the end only after the first
            // member.
            if !self.named_class()? && !self.shorthand()? {
                self.range()?;
            }
            if self.take("]") {
                self.result.push(']');
                return Ok(());
            }
        }
    }

    fn named_class(&mut self) -> Result<bool, Problem> {
        let named = self.rest.strip_prefix("[:").and_then(|named| named.split_once(":]"));
        let Some((name, rest)) = named else { return Ok(false) };
        if !NAMED_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err(INVALID_RANGE);
        }
        self.result.extend(["[:", name, ":]"]);
        self.rest = rest;
        Ok(true)
    }

    /// Rewrites a character in a class, or a range of characters.
    fn range(&mut self) -> Result<(), Problem> {
        let first = self.member()?;
        self.literal(first);
        if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
            self.take("-");
            let last = self.member()?;
            if last < first {
                return Err(INVALID_RANGE);
            }
            self.result.push('-');
            self.literal(last);
        }
        Ok(())
    }

    fn member(&mut self) -> Result<char, Problem> {
        if self.take("\\") { self.escaped() } else { self.character().ok_or("missing closing ]") }
    }

    /// Rewrites an escape for a set of characters, such as `\d`, if there is one here.
    fn shorthand(&mut self) -> Result<bool, Problem> {
        let written = match self.rest.as_bytes() {
            [b'\\', b'd', ..] => "[0-9]",
            [b'\\', b'D', ..] => "[^0-9]",
            [b'\\', b'w', ..] => "[0-9A-Za-z_]",
            [b'\\', b'W', ..] => "[^0-9A-Za-z_]",
            [b'\\', b's', ..] => r"[\t\n\f\r ]",
            [b'\\', b'S', ..] => r"[^\t\n\f\r ]",
            [b'\\', b'p' | b'P', ..] => return self.property().map(|()| true),
            _ => return Ok(false),
        };
        self.result.push_str(written);
        self.rest = &self.rest[2..];
        Ok(true)
    }

    /// Rewrites `\pL` or `\p{Greek}`, and their negations with `P` or `^`.
    fn property(&mut self) -> Result<(), Problem> {
        let (escape, named) = self.rest.split_at(2);
        let (name, rest) = match named.strip_prefix('{') {
            Some(braced) => braced.split_once('}').ok_or(INVALID_RANGE)?,
            None => named.split_at_checked(1).ok_or(INVALID_RANGE)?,
        };
        let (name, is_turned) = name.strip_prefix('^').map_or((name, false), |name| (name, true));
        if !is_name(name) {
            return Err(INVALID_RANGE);
        }
        let is_negated = (escape == r"\P") != is_turned;
        self.result.extend([if is_negated { r"\P{" } else { r"\p{" }, name, "}"]);
        self.rest = rest;
        Ok(())
    }

    /// The character that an escape stands for, after the backslash.
    fn escaped(&mut self) -> Result<char, Problem> {
        let octal = self.digits(8, 3);
        if !octal.is_empty() {
            // A single digit would be a reference to a group, which Go does not support.
            let is_reference = octal.len() == 1 && octal != "0";
            return if is_reference { Err(INVALID_ESCAPE) } else { numbered(octal, 8) };
        }
        match self.character().ok_or("trailing backslash at end of expression")? {
            'a' => Ok('\x07'),
            'f' => Ok('\x0c'),
            'n' => Ok('\n'),
            'r' => Ok('\r'),
            't' => Ok('\t'),
            'v' => Ok('\x0b'),
            'x' => self.hexadecimal(),
            other if other.is_ascii() && !other.is_ascii_alphanumeric() => Ok(other),
            _ => Err(INVALID_ESCAPE),
        }
    }

    /// Parses two hexadecimal digits, or any number of them in braces.
    fn hexadecimal(&mut self) -> Result<char, Problem> {
        let is_braced = self.take("{");
        let digits = self.digits(16, if is_braced { usize::MAX } else { 2 });
        let is_whole = if is_braced { self.take("}") } else { digits.len() == 2 };
        if is_whole { numbered(digits, 16) } else { Err(INVALID_ESCAPE) }
    }

    fn literal(&mut self, character: char) {
        if SPECIAL.contains(character) {
            self.result.push('\\');
        }
        self.result.push(character);
    }

    /// Skips `text` if it is next, and returns whether it was.
    fn take(&mut self, text: &str) -> bool {
        let rest = self.rest.strip_prefix(text);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn character(&mut self) -> Option<char> {
        let mut characters = self.rest.chars();
        let character = characters.next();
        self.rest = characters.as_str();
        character
    }

    /// Skips the next digits, at most `most`, and returns them.
    fn digits(&mut self, radix: u32, most: usize) -> &'a str {
        let length = self.rest.chars().take(most).take_while(|character| character.is_digit(radix)).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        digits
    }
}

fn numbered(digits: &str, radix: u32) -> Result<char, Problem> {
    u32::from_str_radix(digits, radix).ok().and_then(char::from_u32).ok_or(INVALID_ESCAPE)
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character == '_' || character.is_ascii_alphanumeric())
}

/// Parses the repetition operator at the start of `text`. Returns the factor by which it multiplies nested repeat
/// counts, and the remaining text. `None` for a literal brace.
fn repetition(text: &str) -> Option<(u32, &str)> {
    if let Some(rest) = text.strip_prefix(['*', '+', '?']) {
        return Some((1, rest));
    }
    let text = text.strip_prefix('{')?;
    let end = text.find(|character: char| !character.is_ascii_digit() && character != ',')?;
    let rest = text[end..].strip_prefix('}')?;
    let times = match text[..end].split_once(',') {
        None => count(&text[..end])?,
        Some((least, "")) => count(least)?.max(1),
        Some((least, most)) => {
            let (least, most) = (count(least)?, count(most)?);
            if least > most { u32::MAX } else { most }
        }
    };
    Some((times, rest))
}

/// Parses a repeat count, saturating on overflow. Leading zeros are invalid.
fn count(text: &str) -> Option<u32> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    (is_number && !text.is_empty()).then(|| text.parse().unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, text: &str) -> bool {
        compile(pattern).unwrap_or_else(|problem| panic!("{pattern}: {problem}")).is_match(text)
    }

    #[test]
    fn character_classes_of_patterns_are_ascii() {
        assert!(matches(r"^\d+$", "123") && !matches(r"^\d+$", "١٢٣"));
        assert!(matches(r"^[\w.-]+$", "a_1.b") && !matches(r"^[\w]+$", "é"));
        assert!(matches(r"^\S+$", "é") && !matches(r"^\S+$", "a b"));
        assert!(matches(r"^[^\W\d]+$", "a_b") && !matches(r"^[^\W\d]+$", "a1"));
        assert!(matches(r"é\b", "éa") && !matches(r"a\b", "ab"));
    }

    #[test]
    fn brackets_and_dashes_in_character_classes_are_literals() {
        assert!(matches(r"^[[a]+$", "[a") && matches(r"^[]a]+$", "]a") && matches(r"^[^]]$", "a"));
        assert!(matches(r"^[[:alpha:]&&]+$", "a&") && matches(r"^[[:^alpha:]]$", "1"));
        assert!(matches(r"^[\w-.]+$", "a-.") && matches(r"^[+--]$", ",") && matches(r"^[a-]+$", "a-"));
    }

    #[test]
    fn a_brace_that_is_no_repetition_is_a_literal() {
        assert!(matches("^{[a-z]+}$", "{ab}") && matches("^a{$", "a{") && matches("^a{,2}$", "a{,2}"));
        assert!(matches("^a{2}b{1,}?$", "aabb") && !matches("^a{2}$", "a{2}"));
    }

    #[test]
    fn escapes_in_patterns_mean_the_same_as_in_go() {
        assert!(matches(r"^\Qa.b*\E+$", "a.b**") && matches(r"^\Q[", "[a") && !matches(r"^\Qa.b", "axb"));
        assert!(matches(r"^\101\x42\x{43}\_$", "ABC_") && matches(r"^\<a\>$", "<a>"));
        assert!(matches(r"^\p{^L}\PL\p{Greek}$", "12α") && matches(r"^(?P<1st>a)(?i:B)(?:c)$", "abc"));
    }

    #[test]
    fn patterns_that_go_refuses_are_refused() {
        let twisted =
            ["a++", "a**", "a+??", "a{2}{3}", "a{1001}", "a{2,1}", "(a{100}){11}", "((a{0}){1001})*"];
        let unfinished = ["(", ")", "[a", "[]", "[^]", r"\", "(?i", "(?P<a", "*"];
        let unknown =
            [r"\1", r"\8", r"\Z", r"\x4", r"[\b]", "(?x)a", "(?=a)", "[[:foo:]]", "[b-a]", r"\p{sc=Greek}"];
        for pattern in twisted.iter().chain(&unfinished).chain(&unknown) {
            assert!(compile(pattern).is_err() && check(pattern).is_err(), "{pattern}");
        }
        assert!(matches("^(a+)+$", "aa") && matches("^(a{100}){10}|b$", "b"));
    }

    #[test]
    fn large_patterns_are_refused() {
        assert!(matches(r"^[a-z\p{S}\p{L}]{2,100}$", "straße"));
        assert!(
            compile(r"(\p{L}{30}){30}").is_err() && compile(&"a".repeat(LENGTH_LIMIT_BYTES + 1)).is_err()
        );
        assert_eq!(check(r"(\p{L}{30}){30}"), Ok(()), "it is only read");
    }

    #[test]
    fn every_short_pattern_is_rewritten_or_refused_without_a_panic() {
        let characters: Vec<char> = r"\[](){}?^-:,pPx1aé".chars().collect();
        let mut texts = vec![String::new()];
        for _ in 0..4 {
            let longer =
                texts.iter().flat_map(|text| characters.iter().map(move |next| format!("{text}{next}")));
            texts = longer.collect();
            let refused = texts.iter().filter(|text| rewrite(text).is_err()).count();
            assert!(refused > 0 && refused < texts.len());
        }
    }
}
