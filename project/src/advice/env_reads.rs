//! Finds the names that a bundle reads from its `env`, and whether its code can do without each.
//!
//! It relies on esbuild's formatting, in which a statement begins a line and operators have spaces around them.

mod globals; // Those of a service worker.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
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
pub struct Uses<'a> {
    /// Whether it is read from something that is called `env`, or as a global.
    pub is_certain: bool,
    /// Whether it is a global of a service worker, whose mere read throws if it is missing.
    pub is_global: bool,
    /// The first method of a store that it calls, such as `prepare`.
    pub store_method: Option<&'a str>,
    /// The first method of any kind that it calls.
    pub method: Option<&'a str>,
    /// Whether it joins or parses the value, which is then no store.
    pub is_text: bool,
    pub is_tested: bool,
    pub has_default: bool,
    /// Whether an empty text takes its place.
    pub may_be_empty: bool,
    /// Whether it throws or responds with an error if the value is missing.
    pub is_demanded: bool,
    /// The offsets at which the variables that have been followed begin.
    aliases: HashSet<usize>,
}

struct Bundle<'a> {
    code: &'a str,
    /// By the name of each function, class and method: the text of its parameters, and the offset after them. `None` if several
    /// have that name.
    functions: HashMap<&'a str, Option<(&'a str, usize)>>,
}

/// `code` is the output of [`super::bundle_code::without_texts`].
pub fn find(code: &str, is_service_worker: bool) -> BTreeMap<&str, Uses<'_>> {
    let (bundle, mut all) = (Bundle { code, functions: functions(code) }, BTreeMap::<_, Uses<'_>>::new());
    for (name, read, is_certain) in members(code) {
        let uses = all.entry(name).or_default();
        uses.is_certain |= is_certain;
        bundle.trace(uses, read);
    }
    for (members, end) in patterns(code).chain(bundle.parameter_patterns()) {
        for member in members.split(',') {
            let (member, default) =
                member.split_once('=').map_or((member, false), |(member, _)| (member, true));
            let (name, alias) = member.split_once(':').unwrap_or((member, member));
            let uses = all.entry(name.trim()).or_default();
            uses.is_certain = true;
            uses.has_default |= default;
            bundle.follow(uses, alias.trim(), false, end);
        }
    }
    for (name, reads) in globals::find(if is_service_worker { code } else { "" }) {
        let uses = all.entry(name).or_default();
        let is_guarded = uses.is_tested
            || reads.iter().any(|read| code[..read.start].ends_with("typeof "))
            || ["globalThis", "self"].iter().any(|scope| code.contains(&format!("{scope}.{name}")));
        for read in reads {
            bundle.trace(uses, read);
        }
        // Any other test of an undefined global throws.
        (uses.is_certain, uses.is_tested, uses.is_demanded) = (true, is_guarded, !is_guarded);
        uses.is_global = !is_guarded;
        (uses.has_default, uses.may_be_empty) = (uses.has_default && is_guarded, false);
    }
    all
}

/// See [`Bundle::functions`]. esbuild gives those at the top level of all modules different names.
fn functions(code: &str) -> HashMap<&str, Option<(&str, usize)>> {
    static FUNCTION: LazyLock<Regex> = LazyLock::new(|| {
        let forms = [
            r"(?m)^ *(?:static )?(?:async )?(?:function\*? )?(\w+)LIST \{$",
            r"\b(\w+)(?: =|:) +(?:__name\()?(?:async )?(?:function)?LIST (?:=>|\{)",
            r"\b(\w+) = class[^\n]*\n(?:  [^\n]*\n){0,30}?  constructorLIST",
        ];
        pattern(&forms.join("|").replace("LIST", r"\(([^()\n]*)\)"))
    });
    let mut functions = HashMap::new();
    for found in FUNCTION.captures_iter(code) {
        let (_, [name, parameters]) = found.extract();
        let function = Some((parameters, found.get_match().end()));
        functions.entry(name).and_modify(|known| *known = None).or_insert(function);
    }
    functions
}

/// Each read of a member of `env`, and whether that is certain. It may have another name, so a constant that no code defines
/// counts, whatever has it.
fn members(code: &str) -> impl Iterator<Item = (&str, Range<usize>, bool)> {
    static READ: LazyLock<Regex> = LazyLock::new(|| {
        pattern(
            r#"\b(?:(?<env>_?env(?:ironment)?\d*(?:\(\w+\))?)(?:\??\.(\w+)|\["(\w+)"\])|[a-z]\w*\.([A-Z][A-Z0-9_]+)\b)"#,
        )
    });
    static DEFINED: LazyLock<Regex> =
        LazyLock::new(|| pattern(r"[^.\w]([A-Z][A-Z0-9_]+)\b|\.([A-Z][A-Z0-9_]+) = "));
    let defined: HashSet<_> = DEFINED.captures_iter(code).map(|found| found.extract::<1>().1[0]).collect();
    READ.captures_iter(code).filter_map(move |found| {
        let name = (2..=4).find_map(|group| found.get(group))?.as_str();
        let is_certain = found.name("env").is_some();
        (is_certain || !defined.contains(name)).then(|| (name, found.get_match().range(), is_certain))
    })
}

/// The content and the end of each pattern that takes `env` apart, also as a handler's parameter.
fn patterns(code: &str) -> impl Iterator<Item = (&str, usize)> {
    static PATTERN: LazyLock<Regex> = LazyLock::new(|| {
        let forms = [
            r"MEMBERS = (?:\w+\.)*_?env(?:ironment)?\d*(?:\(\w+\))?[;,]",
            r"\b(?:fetch|queue|scheduled)(?:: (?:async )?)?\(\w+, MEMBERS(?:, \w+)?\) [{=]",
            r"\benv: MEMBERS",
        ];
        pattern(&forms.join("|").replace("MEMBERS", r#"\{((?:[\w\s,:=".]|\[\]|\{\})+)\}"#))
    });
    PATTERN.captures_iter(code).map(|found| (found.extract::<1>().1[0], found.get_match().end()))
}

impl<'a> Bundle<'a> {
    /// Adds one read, and the uses of the variable, the property or the parameter that gets its value.
    fn trace(&self, uses: &mut Uses<'a>, read: Range<usize>) {
        static TARGET: LazyLock<Regex> = LazyLock::new(|| pattern(r"(\.)?(\w+)(?: =|(:)) $"));
        let (before, after) = (before(self.code, read.start), after(self.code, read.end));
        uses.add(before, after);
        let is_whole = after.starts_with([';', ',', '\n', ' ']) || after.starts_with("?.trim()");
        if let Some(target) = TARGET.captures(before).filter(|_| is_whole) {
            self.follow(uses, &target[2], target.get(1).or(target.get(3)).is_some(), read.end);
        } else if let Some((parameter, start)) =
            self.parameter(before).filter(|_| after.starts_with([',', ')']))
        {
            uses.has_default |= parameter.contains('=');
            self.follow(uses, parameter.trim(), false, start);
        }
    }

    /// Adds the uses of `alias` after the offset `start`, within the top-level statement that has it, or in the next ones.
    fn follow(&self, uses: &mut Uses<'a>, alias: &str, is_property: bool, start: usize) {
        if alias.is_empty() || uses.aliases.len() >= MAX_ALIASES || !uses.aliases.insert(start) {
            return;
        }
        let mut rest = &self.code[start..self.code.floor_char_boundary(start + ALIAS_REACH)];
        // A name such as `value` means something else in the next function.
        let is_local =
            !before(self.code, start).starts_with("var ") || self.code[..start].ends_with(['{', '>']);
        if let Some(end) = rest.find("\n}").filter(|_| is_local) {
            rest = &rest[..end];
        }
        for (offset, _) in rest.match_indices(alias) {
            let read = start + offset..start + offset + alias.len();
            let (text, after) = (&self.code[..read.start], &self.code[read.end..]);
            // The property in `this.store = store` gets the value, and is no variable with a default.
            let is_same = after.strip_prefix(" = ").is_some_and(|value| value.starts_with(alias));
            let is_other = text.ends_with(is_in_word) || (!is_property && text.ends_with('.'));
            if !is_other && !after.starts_with(is_in_word) && !is_same {
                self.trace(uses, read);
            }
        }
    }

    /// As [`patterns`], for the functions that get `env` as an argument.
    fn parameter_patterns(&self) -> impl Iterator<Item = (&'a str, usize)> {
        static CALL: LazyLock<Regex> = LazyLock::new(|| pattern(r"(\w+)\(((?:\w+, )*)(?:\w+\.)?env\d*[,)]"));
        CALL.captures_iter(self.code).filter_map(|call| {
            let (_, [name, earlier]) = call.extract();
            let (parameters, start) = (*self.functions.get(name)?)?;
            let (plain, rest) = parameters.split_once('{')?;
            (plain.matches(',').count() == earlier.matches(',').count())
                .then_some((rest.split_once('}')?.0, start))
        })
    }

    /// The parameter that gets the argument after `before`, and the offset of its function's body.
    fn parameter(&self, before: &str) -> Option<(&'a str, usize)> {
        let (mut depth, mut position) = (0, 0);
        for (offset, character) in before.char_indices().rev() {
            match character {
                ')' | ']' | '}' => depth += 1,
                ',' if depth == 0 => position += 1,
                '(' if depth == 0
                    && before.ends_with(['(', ' '])
                    && before.trim_end().ends_with(['(', ',']) =>
                {
                    let name = before[..offset].rsplit(|character| !is_in_word(character)).next()?;
                    let (parameters, start) = (*self.functions.get(name)?)?;
                    let parameter =
                        parameters.split(',').nth(position).filter(|_| !parameters.contains(['{', '[']));
                    return Some((parameter?, start));
                }
                '(' | '[' | '{' if depth == 0 => break,
                '(' | '[' | '{' => depth -= 1,
                _ => {}
            }
        }
        None
    }
}

impl<'a> Uses<'a> {
    /// Adds the use between these two texts.
    fn add(&mut self, before: &str, after: &'a str) {
        const STORE_METHODS: [&str; 10] = [
            "batch",
            "delete",
            "exec",
            "get",
            "getWithMetadata",
            "head",
            "list",
            "prepare",
            "put",
            "withSession",
        ];
        static CALL: LazyLock<Regex> = LazyLock::new(|| pattern(r"^\??\.(\w+)\("));
        static LITERAL: LazyLock<Regex> =
            LazyLock::new(|| pattern(r#"^ [!=]==? (?:"|void 0|null|true|false|\d)"#));
        static FAILURE: LazyLock<Regex> = LazyLock::new(|| {
            let response = r#"return (?:[^;]*(?:status: |[ }"`], )(?:40[13]|50[03])\b|\w*(?i:error|fail|unauthorized)\w*\()"#;
            pattern(&format!(
                r"^[^\n]*\)(?: \{{)?\s+(?:console\.[^\n]*\s+)?(?:throw |(?:errors|missing)\w*\.push\(|{response})"
            ))
        });
        let follows = |texts: &[&str]| texts.iter().any(|text| before.ends_with(text));
        let precedes = |texts: &[&str]| texts.iter().any(|text| after.starts_with(text));
        let method = CALL.captures(after).map(|call| call.extract::<1>().1[0]);
        self.method = self.method.or(method);
        self.store_method = self.store_method.or(method.filter(|method| STORE_METHODS.contains(method)));
        self.is_text |= follows(&["`", "+ ", "Number(", "parseInt("]) || precedes(&[" + "]);
        let is_negated = follows(&["!"])
            || precedes(&[" === void 0", " == null", " === null", " === \"undefined\"", " !== \"string\""]);
        let is_condition = before.trim_start().starts_with("if (");
        // A comparison with a visitor's value is no test: a missing password would equal a missing secret.
        self.is_tested |= if follows(&["== ", "!= "]) || precedes(&[" ==", " !="]) {
            LITERAL.is_match(after) || follows(&["typeof "])
        } else {
            let is_operand =
                follows(&["if (", "Boolean(", "typeof ", "&& ", "|| ", "?? "]) && !precedes(&["."]);
            is_negated || is_operand || precedes(&["?.", " ? ", " && "])
        };
        let has_fallback = precedes(&[" || ", " ?? "])
            || (follows(&["Number(", "parseFloat(", "parseInt("])
                && precedes(&[") || ", ") ?? ", ", 10) || "]));
        let is_empty = precedes(&[" || \"\"", " ?? \"\""]);
        // The code expects that it may be missing, and may still demand it.
        let is_null = precedes(&[" || null", " ?? null"]);
        self.is_tested |= is_null;
        self.may_be_empty |= is_empty;
        self.has_default |= (has_fallback
            && !is_empty
            && !is_null
            && !is_negated
            && !is_condition
            && !follows(&["== ", "!= "]))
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

fn after(code: &str, end: usize) -> &str {
    &code[end..code.floor_char_boundary(end + CONTEXT)]
}

fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

fn pattern(text: &str) -> Regex {
    // Word boundaries of Unicode would make the search of a large bundle slow.
    Regex::new(&text.replace(r"\b", r"(?-u:\b)").replace(r"\w", "[[:word:]]")).expect("the pattern is valid")
}
