//! Finds the names that a bundle reads from its `env`, and whether its code can do without each.
//!
//! It relies on esbuild's formatting, in which a statement begins a line and operators have spaces around them.

use std::{
    collections::{BTreeMap, HashSet},
    ops::Range,
    sync::LazyLock,
};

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
    /// Whether it joins or parses the value, which is then no store.
    pub is_text: bool,
    pub is_tested: bool,
    pub has_default: bool,
    /// Whether it throws or responds with 500 if the value is missing.
    pub is_demanded: bool,
    aliases: usize,
}

/// `code` is the output of [`super::bundle_code::without_texts`].
pub fn find(code: &str) -> BTreeMap<&str, Uses> {
    static TARGET: LazyLock<Regex> = LazyLock::new(|| pattern(r"(\w+)(?: =|:) $"));
    let mut all = BTreeMap::<_, Uses>::new();
    for (name, read) in members(code) {
        let (before, after) = (before(code, read.start), &code[read.end..]);
        let uses = all.entry(name).or_default();
        uses.add(before, after);
        if let Some(target) = TARGET.captures(before).filter(|_| after.starts_with([';', ',', '\n', ' '])) {
            uses.follow(&target[1], after);
        }
    }
    for (members, end) in patterns(code) {
        for member in members.split(',') {
            let (member, default) =
                member.split_once('=').map_or((member, false), |(member, _)| (member, true));
            let (name, alias) = member.split_once(':').unwrap_or((member, member));
            let uses = all.entry(name.trim()).or_default();
            uses.has_default |= default;
            uses.follow(alias.trim(), &code[end..]);
        }
    }
    all
}

/// Each read of a member of `env`. That may have another name, so a constant that no code defines counts, whatever has it.
fn members(code: &str) -> impl Iterator<Item = (&str, Range<usize>)> {
    static READ: LazyLock<Regex> = LazyLock::new(|| {
        pattern(
            r#"\b(?:(?<env>_?env\d*(?:\(\w+\))?)(?:\??\.(\w+)|\["(\w+)"\])|[a-z]\w*\.([A-Z][A-Z0-9_]+)\b)"#,
        )
    });
    static DEFINED: LazyLock<Regex> =
        LazyLock::new(|| pattern(r"[^.\w]([A-Z][A-Z0-9_]+)\b|\.([A-Z][A-Z0-9_]+) = "));
    let defined: HashSet<_> = DEFINED.captures_iter(code).map(|found| found.extract::<1>().1[0]).collect();
    READ.captures_iter(code).filter_map(move |found| {
        let name = (2..=4).find_map(|group| found.get(group))?.as_str();
        (found.name("env").is_some() || !defined.contains(name)).then(|| (name, found.get_match().range()))
    })
}

/// The content and the end of each pattern that takes `env` apart, also as a handler's parameter.
fn patterns(code: &str) -> impl Iterator<Item = (&str, usize)> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let forms = [
            r"MEMBERS = (?:\w+\.)*_?env\d*(?:\(\w+\))?[;,]",
            r"\b(?:fetch|queue|scheduled)(?:: (?:async )?)?\(\w+, MEMBERS(?:, \w+)?\) [{=]",
            r"\benv: MEMBERS",
        ];
        pattern(&forms.join("|").replace("MEMBERS", r#"\{([\w\s,:=".]+)\}"#))
    });
    PATTERN.captures_iter(code).map(|found| (found.extract::<1>().1[0], found.get_match().end()))
}

impl Uses {
    /// Adds the uses of the variable or property `alias` at the beginning of `rest`.
    fn follow(&mut self, alias: &str, rest: &str) {
        self.aliases += 1;
        if alias.is_empty() || self.aliases > MAX_ALIASES {
            return;
        }
        for (start, _) in rest[..rest.floor_char_boundary(ALIAS_REACH)].match_indices(alias) {
            let after = &rest[start + alias.len()..];
            if !rest[..start].ends_with(is_in_word) && !after.starts_with(is_in_word) {
                self.add(before(rest, start), after);
            }
        }
    }

    /// Adds the use between these two texts.
    fn add(&mut self, before: &str, after: &str) {
        static CALL: LazyLock<Regex> = LazyLock::new(|| {
            pattern(r"^\??\.(put|get|getWithMetadata|head|list|delete|prepare|exec|batch|withSession)\(")
        });
        static LITERAL: LazyLock<Regex> =
            LazyLock::new(|| pattern(r#"^ [!=]==? (?:"|void 0|null|true|false|\d)"#));
        static FAILURE: LazyLock<Regex> = LazyLock::new(|| {
            let response = r#"return [^;]*(?:status: |[ }"`], )50[03]\b"#;
            pattern(&format!(r"^[^\n]*\)(?: \{{)?\s+(?:console\.[^\n]*\s+)?(?:throw |{response})"))
        });
        let after = &after[..after.floor_char_boundary(CONTEXT)];
        let follows = |texts: &[&str]| texts.iter().any(|text| before.ends_with(text));
        let precedes = |texts: &[&str]| texts.iter().any(|text| after.starts_with(text));
        if self.store_method.is_none() {
            self.store_method = CALL.captures(after).map(|call| call[1].to_owned());
        }
        self.is_text |= follows(&["`", "+ ", "Number(", "parseInt("]) || precedes(&[" + "]);
        let (is_negated, is_condition) = (follows(&["!"]), before.trim_start().starts_with("if ("));
        // A comparison with a visitor's value is no test: a missing password would equal a missing secret.
        self.is_tested |= if follows(&["== ", "!= "]) || precedes(&[" ==", " !="]) {
            LITERAL.is_match(after) || follows(&["typeof "])
        } else {
            let is_operand =
                follows(&["if (", "Boolean(", "typeof ", "&& ", "|| ", "?? "]) && !precedes(&["."]);
            is_negated || is_operand || precedes(&["?.", " ? ", " && "])
        };
        let has_fallback = precedes(&[" || ", " ?? "]) || (follows(&["("]) && precedes(&[") || ", ") ?? "]));
        self.has_default |= (has_fallback && !is_negated && !is_condition && !follows(&["== ", "!= "]))
            || (precedes(&[" = ", " ||= ", " ??= "]) && !follows(&["const ", "let ", "var "]));
        // After `&&`, the value is missing only for a feature that is turned on.
        let is_alone = is_condition && !before.contains("&& ") && !precedes(&[" && "]);
        self.is_demanded |= is_negated && is_alone && FAILURE.is_match(after);
    }
}

/// The end of the line before `start`, without the `c.` of `c.env.DB`.
fn before(code: &str, start: usize) -> &str {
    let text = &code[code.ceil_char_boundary(start.saturating_sub(CONTEXT))..start];
    let line = text.rsplit('\n').next().unwrap_or(text);
    line.trim_end_matches(|character| is_in_word(character) || matches!(character, '.' | '?'))
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn pattern(text: &str) -> Regex {
    // Word boundaries of Unicode would make the search of a large bundle slow.
    Regex::new(&text.replace(r"\b", r"(?-u:\b)").replace(r"\w", "[[:word:]]")).expect("the pattern is valid")
}
