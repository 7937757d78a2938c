//! Finds the variables and bindings of a service worker, which has no `env` and gets them as globals.

use std::{
    collections::{BTreeMap, HashSet},
    ops::Range,
    sync::LazyLock,
};

use regex::Regex;

use super::{after, before, pattern};

/// The constants that JavaScript itself has.
const BUILT_IN: [&str; 2] = ["JSON", "URL"];

/// The reads of each constant that a service worker never defines.
pub fn find(code: &str) -> BTreeMap<&str, Vec<Range<usize>>> {
    static NAME: LazyLock<Regex> = LazyLock::new(|| pattern(r"\b[A-Z][A-Z0-9_]{2,}\b"));
    // The text after a name that defines it: as a variable, a parameter, a member of a pattern, a function or a class.
    static DEFINITION: LazyLock<Regex> = LazyLock::new(|| {
        pattern(r"^(?: = | of | in | extends |\(| \{\n|[^;(){}]*[}\]] (?:=|of) |[\w\s,:]*[}\]]?\) =>)")
    });
    let (mut reads, mut defined) = (BTreeMap::<_, Vec<_>>::new(), HashSet::from(BUILT_IN));
    for found in NAME.find_iter(code) {
        let (text, after) = (&code[..found.start()], after(code, found.end()));
        let line = before(code, found.start()).trim_start();
        let is_key = after.starts_with(':') && !line.ends_with("? ") && !line.starts_with("case ");
        let is_declared = ["const ", "let ", "var "].iter().any(|word| line.starts_with(word))
            && (!line.contains(" = ")
                || (line.ends_with(", ")
                    && line.matches(['(', '[', '{']).count() == line.matches([')', ']', '}']).count()));
        let is_parameter = line.rsplit_once('(').is_some_and(|(start, parameters)| {
            let is_statement = ["if ", "switch ", "while "].iter().any(|word| line.contains(word));
            let is_header =
                after.split('\n').next().is_some_and(|rest| rest.ends_with(") {") && !rest.contains('('));
            is_header && !is_statement && !parameters.contains(')') && !start.ends_with(')')
        });
        if text.ends_with(['.', '$', '#', '"', '\'']) || after.starts_with('$') || is_key {
            continue;
        }
        if is_declared
            || is_parameter
            || (line.is_empty() && after.starts_with(';'))
            || DEFINITION.is_match(after)
        {
            defined.insert(found.as_str());
        } else {
            reads.entry(found.as_str()).or_default().push(found.range());
        }
    }
    reads.retain(|name, _| !defined.contains(name));
    reads
}
