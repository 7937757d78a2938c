//! Finds the names that a bundle reads from its `env`, and whether its code can do without each.
//!
//! It relies on esbuild's formatting, in which a statement begins a line and operators have spaces around them.

use std::{collections::BTreeMap, sync::LazyLock};

use regex::Regex;

/// The bytes after a variable's declaration in which its uses are searched.
const ALIAS_REACH: usize = 2000;
/// The bytes before and after a use that are inspected. A line of generated code can be very long.
const CONTEXT: usize = 300;
/// Further variables for one name are not followed, so that the cost grows no faster than the bundle.
const MAX_ALIASES: usize = 32;

/// The ways in which code uses one name, directly or through a variable.
#[derive(Debug, Default)]
pub struct Uses {
    /// The first method of a store that it calls, such as `prepare`.
    pub store_method: Option<String>,
    pub is_tested: bool,
    pub has_default: bool,
    /// Whether it throws or responds with 500 if the value is missing.
    pub is_demanded: bool,
    aliases: usize,
}

/// `code` is the output of [`super::bundle_code::without_texts`].
pub fn find(code: &str) -> BTreeMap<&str, Uses> {
    static READ: LazyLock<Regex> = LazyLock::new(|| pattern(r#"\b_?env\d*(?:\??\.(\w+)|\["(\w+)"\])"#));
    static PATTERN: LazyLock<Regex> =
        LazyLock::new(|| pattern(r#"\{([\w\s,:="]+)\} = (?:\w+\.)*_?env\d*(?:\(\w+\))?[;,]"#));
    static TARGET: LazyLock<Regex> = LazyLock::new(|| pattern(r"(\w+)(?: =|:) $"));
    let mut all = BTreeMap::<_, Uses>::new();
    for found in READ.captures_iter(code) {
        let (read, name) = (found.get_match(), found.extract::<1>().1[0]);
        let (before, after) = (without_receiver(&code[..read.start()]), &code[read.end()..]);
        let uses = all.entry(name).or_default();
        uses.add(before, after);
        if let Some(target) =
            TARGET.captures(line_end(before)).filter(|_| after.starts_with([';', ',', '\n', ' ']))
        {
            uses.follow(&target[1], after);
        }
    }
    for found in PATTERN.captures_iter(code) {
        for member in found.extract::<1>().1[0].split(',') {
            let (member, default) =
                member.split_once('=').map_or((member, false), |(member, _)| (member, true));
            let (name, alias) = member.split_once(':').unwrap_or((member, member));
            let uses = all.entry(name.trim()).or_default();
            uses.has_default |= default;
            uses.follow(alias.trim(), &code[found.get_match().end()..]);
        }
    }
    all
}

impl Uses {
    /// Adds the uses of the variable or property `alias` at the beginning of `rest`.
    fn follow(&mut self, alias: &str, rest: &str) {
        self.aliases += 1;
        if alias.is_empty() || self.aliases > MAX_ALIASES {
            return;
        }
        for (start, _) in rest[..rest.floor_char_boundary(ALIAS_REACH)].match_indices(alias) {
            let (before, after) = (&rest[..start], &rest[start + alias.len()..]);
            if !before.ends_with(is_in_word) && !after.starts_with(is_in_word) {
                self.add(without_receiver(before), after);
            }
        }
    }

    /// Adds the use between these two texts.
    fn add(&mut self, before: &str, after: &str) {
        static CALL: LazyLock<Regex> =
            LazyLock::new(|| pattern(r"^\??\.(put|get|getWithMetadata|list|delete|prepare|exec|batch)\("));
        static TEST_AFTER: LazyLock<Regex> =
            LazyLock::new(|| pattern(r#"^(?:\?\.|\)* (?:\?|&&) | [!=]==? (?:"|void 0|null|true|false|\d))"#));
        static DEFAULT: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\)* (?:\|\||\?\?) "));
        static FAILURE: LazyLock<Regex> = LazyLock::new(|| {
            pattern(r"^[^\n]*\)(?: \{)?\s+(?:console\.[^\n]*\s+)?(?:throw |return [^;]*\b50[03]\b)")
        });
        let (before, after) = (line_end(before), &after[..after.floor_char_boundary(CONTEXT)]);
        if self.store_method.is_none() {
            self.store_method = CALL.captures(after).map(|call| call[1].to_owned());
        }
        let (is_negated, is_condition) = (before.ends_with('!'), before.trim_start().starts_with("if ("));
        let is_operand =
            ["if (", "Boolean(", "typeof ", "&& ", "|| ", "?? "].iter().any(|start| before.ends_with(start));
        self.is_tested |= is_negated || TEST_AFTER.is_match(after) || (is_operand && !after.starts_with('.'));
        self.has_default |= !is_negated && !is_condition && DEFAULT.is_match(after);
        // After `&&`, the value is missing only for a feature that is turned on.
        let is_alone = is_condition && !before.contains("&& ") && !after.starts_with(" && ");
        self.is_demanded |= is_negated && is_alone && FAILURE.is_match(after);
    }
}

/// Drops the `c.` before `env` in `c.env.DB`.
fn without_receiver(before: &str) -> &str {
    before.trim_end_matches(|character| is_in_word(character) || matches!(character, '.' | '?'))
}

/// The end of the last line.
fn line_end(text: &str) -> &str {
    let end = &text[text.ceil_char_boundary(text.len().saturating_sub(CONTEXT))..];
    end.rsplit('\n').next().unwrap_or(end)
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn pattern(text: &str) -> Regex {
    // Word boundaries of Unicode would make the search of a large bundle slow.
    Regex::new(&text.replace(r"\b", r"(?-u:\b)").replace(r"\w", "[[:word:]]")).expect("the pattern is valid")
}
