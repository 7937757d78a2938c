//! Finds literals that can only fail, such as `duration('x')`, at compile time.
//!
//! As in Kubernetes, this covers only functions of the language itself: `quantity('x')` fails when it is
//! evaluated.

use std::collections::HashMap;

use super::{
    Budget, CompileError, EvalError, Type, Value,
    ast::{Expr, Node},
    convert::CONVERSIONS,
    format::{Clause, Part, parts},
    functions, lexer, text, time,
};

/// Maximum number of errors reported individually; further ones are only counted.
const MAX_PROBLEMS: usize = 100;

/// Checks all literals in `root`. `parts` has the types of list items, map entries and fields, by their
/// offset.
pub fn check(source: &str, root: &Expr, parts: &HashMap<usize, Type>) -> Result<(), CompileError> {
    let mut check = LiteralCheck { parts, problems: Vec::new(), count: 0 };
    check.walk(root, false);
    let LiteralCheck { mut problems, count, .. } = check;
    if problems.is_empty() {
        return constant(root).map(|_| ()).map_err(|error| CompileError::Constant(error.to_string()));
    }
    problems.sort_by_key(|(at, _)| *at);
    let mut lines: Vec<String> =
        problems.iter().map(|(at, text)| lexer::message(source, *at, text)).collect();
    if count > lines.len() {
        lines.push(format!("{} more errors were truncated", count - lines.len()));
    }
    Err(CompileError::Source(lines.join("\n")))
}

struct LiteralCheck<'a> {
    parts: &'a HashMap<usize, Type>,
    problems: Vec<(usize, String)>,
    count: usize,
}

impl LiteralCheck<'_> {
    fn report(&mut self, at: usize, problem: String) {
        self.count += 1;
        if self.problems.len() < MAX_PROBLEMS {
            self.problems.push((at, problem));
        }
    }

    /// Lists and maps may mix types only inside the arguments of `format`.
    fn walk(&mut self, expr: &Expr, is_formatted: bool) {
        let mut is_formatted = is_formatted;
        match &expr.node {
            Node::Call(target, name, args) => {
                self.argument(name, args);
                if let (Some(target), "format", [args]) = (target, &**name, &**args)
                    && let (Node::Literal(Value::String(format)), Node::List(items)) =
                        (&target.node, &args.node)
                {
                    self.format(expr.at, format, items);
                }
                is_formatted |= name == "format";
            }
            Node::List(items) if !is_formatted => {
                if let Some((at, problem)) =
                    different_types(self.parts, items.iter().map(|(_, item)| item)).next()
                {
                    self.report(at, problem);
                }
            }
            Node::Map(entries) if !is_formatted => {
                let keys = different_types(self.parts, entries.iter().map(|(_, key, _)| key));
                let values = different_types(self.parts, entries.iter().map(|(_, _, value)| value));
                for (at, problem) in keys.chain(values) {
                    self.report(at, problem);
                }
            }
            _ => (),
        }
        for child in expr.children() {
            self.walk(child, is_formatted);
        }
    }

    /// Reports a literal argument that the function called `name` cannot parse.
    fn argument(&mut self, name: &str, args: &[Expr]) {
        let Some(Expr { at, node: Node::Literal(value), .. }) = args.first() else { return };
        let is_valid = match (name, value) {
            ("duration" | "timestamp", _) => time::convert(name, value).is_ok(),
            ("matches", Value::String(pattern)) => text::check_pattern(pattern).is_ok(),
            _ => true,
        };
        if !is_valid {
            self.report(*at, format!("invalid {name} argument"));
        }
    }

    /// Reports a mistake in a format string, or the first item that does not match its placeholder.
    fn format(&mut self, at: usize, format: &str, items: &[(bool, Expr)]) {
        let mut wanted = 0;
        for part in parts(format, items.len()) {
            match part {
                Ok(Part::Text(_)) => (),
                Ok(Part::Clause(index, clause)) => {
                    wanted += 1;
                    if let Some((at, problem)) = self.format_mismatch(clause, &items[index].1) {
                        return self.report(at, problem);
                    }
                }
                Err(problem) => return self.report(at, problem),
            }
        }
        if items.len() > wanted {
            let given = items.len();
            self.report(
                at,
                format!("too many arguments supplied to string.format (expected {wanted}, got {given})"),
            );
        }
    }

    /// The first mismatch between a placeholder and `value`, or a part of it, with its position.
    fn format_mismatch(&self, clause: Clause, value: &Expr) -> Option<(usize, String)> {
        let type_ = self.parts.get(&value.at)?;
        if !clause.takes(type_) {
            return Some((value.at, clause.wrong_type(&type_.runtime_name())));
        }
        let is_nested = matches!(value.node, Node::List(_) | Node::Map(_));
        is_nested.then(|| value.children())?.into_iter().find_map(|part| self.format_mismatch(clause, part))
    }
}

/// An error for each of the `values` whose type differs from the first one's.
fn different_types<'a>(
    parts: &'a HashMap<usize, Type>,
    values: impl Iterator<Item = &'a Expr>,
) -> impl Iterator<Item = (usize, String)> {
    let mut first = Type::Undetermined;
    values.filter_map(move |value| {
        let found = parts.get(&value.at)?;
        if !first.is_same(found) {
            return Some((value.at, format!("expected type '{first}' but found '{found}'")));
        }
        first = first.clone().join(found.clone());
        None
    })
}

/// The value of a literal, or of a conversion of literals such as `int('7')`; `None` for other expressions.
///
/// # Errors
/// If `expr` contains a conversion or a regex literal that always fails.
fn constant(expr: &Expr) -> Result<Option<Value>, EvalError> {
    if let Node::Literal(value) = &expr.node {
        return Ok(Some(value.clone()));
    }
    let parts = expr.children().into_iter().map(constant).collect::<Result<Vec<_>, _>>()?;
    let Node::Call(target, name, _) = &expr.node else { return Ok(None) };
    match (target, &**name, parts.as_slice()) {
        (None, name, [Some(argument)]) if CONVERSIONS.contains(&name) => {
            functions::call(name, false, std::slice::from_ref(argument), &mut Budget::new(u64::MAX)).map(Some)
        }
        (None, "matches", [_, Some(Value::String(pattern))])
        | (Some(_), "matches" | "find" | "findAll", [_, Some(Value::String(pattern)), ..]) => {
            text::check_pattern(pattern).map(|()| None)
        }
        _ => Ok(None),
    }
}
