//! Estimates the highest possible cost of an expression before it is evaluated, from the sizes of its
//! variables.
//!
//! The formulas are those of cel-go's cost estimation with Kubernetes' functions, because they decide which
//! rules a cluster accepts. Where cel-go knows no size and assumes the worst, this assumes the largest
//! request instead.

use std::collections::{BTreeMap, HashMap};

use super::{
    Value,
    ast::{Expr, Macro, MacroCall, Node},
    check::unescape,
    functions,
};

/// The largest request body, in bytes.
pub const MAX_REQUEST_BYTES: u64 = 3 << 20;
/// Cost of reading one character.
const TRAVERSAL: f64 = 0.1;
/// Cost of one character of a regular expression, for each step through the text.
const PATTERN: f64 = 0.25;
/// Assumed length of a named format's regular expression, in characters.
const FORMAT_PATTERN: f64 = 128.0;
/// The most characters that a number takes as text.
const LONGEST_NUMBER: u64 = 24;
const LIST_COST: u64 = 10;
const MAP_COST: u64 = 30;
const MESSAGE_COST: u64 = 40;
const CHECK_COST: u64 = 350_000;

/// An upper bound on a value's size, for cost estimation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extent {
    Unknown,
    /// A scalar such as a number or timestamp, with the size used to estimate the cost of a comparison.
    Scalar(u64),
    /// The number of characters.
    Text(u64),
    List(u64, Box<Self>),
    /// The number of entries, and the extent of their values.
    Map(u64, Box<Self>),
    Fields(BTreeMap<String, Self>),
}

impl Extent {
    fn size(&self) -> u64 {
        match self {
            Self::Unknown => MAX_REQUEST_BYTES,
            Self::Scalar(size) | Self::Text(size) | Self::List(size, _) | Self::Map(size, _) => *size,
            Self::Fields(_) => 0,
        }
    }

    fn item(&self) -> Self {
        match self {
            Self::List(_, item) | Self::Map(_, item) => (**item).clone(),
            _ => Self::Unknown,
        }
    }

    fn field(&self, name: &str) -> Self {
        match self {
            Self::Fields(fields) => {
                fields.get(name).or_else(|| fields.get(&unescape(name))).cloned().unwrap_or(Self::Unknown)
            }
            Self::Map(_, value) => (**value).clone(),
            _ => Self::Unknown,
        }
    }

    fn at_most(mut self, limit: u64) -> Self {
        if let Self::Text(size) | Self::List(size, _) | Self::Map(size, _) = &mut self {
            *size = limit.min(*size);
        }
        self
    }

    /// An upper bound for both extents.
    fn or(self, other: Self) -> Self {
        let size = self.size().max(other.size());
        match (self, other) {
            (Self::Scalar(_), Self::Scalar(_)) => Self::Scalar(size),
            (Self::Text(_), Self::Text(_) | Self::Scalar(_)) | (Self::Scalar(_), Self::Text(_)) => {
                Self::Text(size)
            }
            (Self::List(_, item), Self::List(_, other_item)) => {
                Self::List(size, Box::new(item.or(*other_item)))
            }
            (Self::Map(_, value), Self::Map(_, other_value)) => {
                Self::Map(size, Box::new(value.or(*other_value)))
            }
            // `Scalar(0)` stands for the items of an empty list, which do not enlarge anything.
            (Self::Scalar(0), known) | (known, Self::Scalar(0)) => known,
            (one, other) if one == other => one,
            _ => Self::Unknown,
        }
    }
}

/// The highest possible cost of `root`, given the extents of its `variables`.
pub(super) fn estimate(root: &Expr, variables: &[(&str, Extent)]) -> u64 {
    let scope = variables.iter().map(|(name, extent)| ((*name).to_owned(), vec![extent.clone()])).collect();
    let root_size = variables.first().map_or(u64::MAX, |(_, extent)| extent.size());
    Estimator { scope, root_size }.cost(root).0
}

struct Estimator {
    /// A stack of extents per variable name. The last is the innermost and shadows the others.
    scope: HashMap<String, Vec<Extent>>,
    /// The size of the first variable, such as `self`.
    root_size: u64,
}

/// An expression's cost and the extent of its result.
type Costed = (u64, Extent);

fn traversed(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

fn sum(costs: impl IntoIterator<Item = u64>) -> u64 {
    costs.into_iter().fold(0, u64::saturating_add)
}

impl Estimator {
    fn cost(&mut self, expr: &Expr) -> Costed {
        match &expr.node {
            Node::Literal(value) => (0, literal(value)),
            Node::Name(name) => {
                let known = self.scope.get(name).and_then(|stack| stack.last());
                (1, known.cloned().unwrap_or(Extent::Scalar(1)))
            }
            Node::Select(operand, field) | Node::OptionalSelect(operand, field) => {
                let (cost, operand) = self.cost(operand);
                (cost.saturating_add(1), operand.field(field))
            }
            Node::Has(operand, _) => (self.cost(operand).0, Extent::Scalar(1)),
            Node::Index(operand, index) | Node::OptionalIndex(operand, index) => {
                let ((cost, extent), (index, _)) = (self.cost(operand), self.cost(index));
                (sum([cost, index, 1]), self.item(operand, &extent))
            }
            Node::Not(operand) | Node::Negate(operand) => {
                (self.cost(operand).0.saturating_add(1), Extent::Scalar(1))
            }
            Node::Binary(sign, left, right) => {
                let (left, right) = (self.cost(left), self.cost(right));
                binary(sign, left, right)
            }
            Node::And(parts) | Node::Or(parts) => {
                (sum(parts.iter().map(|part| self.cost(part).0)), Extent::Scalar(1))
            }
            Node::Choice(parts) => {
                let [(condition, _), (yes, one), (no, other)] = [0, 1, 2].map(|at| self.cost(&parts[at]));
                (condition.saturating_add(yes.max(no)), one.or(other))
            }
            Node::List(items) => {
                let mut cost = LIST_COST;
                let mut extent: Option<Extent> = None;
                for (_, item) in items {
                    let (own, item_extent) = self.cost(item);
                    cost = cost.saturating_add(own);
                    extent = Some(extent.map_or(item_extent.clone(), |known| known.or(item_extent)));
                }
                let item = extent.unwrap_or(Extent::Scalar(0));
                (cost, Extent::List(items.len() as u64, Box::new(item)))
            }
            Node::Map(entries) => {
                let mut cost = MAP_COST;
                let mut extent: Option<Extent> = None;
                for (_, key, value) in entries {
                    let (own, value_extent) = self.cost(value);
                    cost = sum([cost, own, self.cost(key).0]);
                    extent = Some(extent.map_or(value_extent.clone(), |known| known.or(value_extent)));
                }
                let value = extent.unwrap_or(Extent::Scalar(0));
                (cost, Extent::Map(entries.len() as u64, Box::new(value)))
            }
            Node::Message(_, fields) => {
                let values = sum(fields.iter().map(|(_, _, value)| self.cost(value).0));
                (values.saturating_add(MESSAGE_COST), Extent::Unknown)
            }
            Node::Call(target, name, args) => self.call(target.as_deref(), name, args),
            Node::Macro(call) => self.macro_call(call),
        }
    }

    fn call(&mut self, target: Option<&Expr>, name: &str, args: &[Expr]) -> Costed {
        if let Some(Node::Name(library)) = target.map(|target| &target.node)
            && functions::LIBRARIES.contains(&library.as_str())
            && !self.scope.contains_key(library)
        {
            return self.call(None, &format!("{library}.{name}"), args);
        }
        let costed: Vec<Costed> = target.into_iter().chain(args).map(|arg| self.cost(arg)).collect();
        let paid = sum(costed.iter().map(|(cost, _)| *cost));
        let extents: Vec<Extent> = costed.into_iter().map(|(_, extent)| extent).collect();
        let (own, mut extent) = match (target, name) {
            // cel-go considers the lengths of text and pattern only in `text.matches(pattern)`.
            (None, "matches") => (1, Extent::Scalar(1)),
            (_, "lists.range" | "slice" | "reverse" | "flatten" | "distinct" | "sort") => {
                list(name, extents.first(), args)
            }
            _ => function(name, &extents),
        };
        if let ("split", [_, Expr { node: Node::Literal(Value::Int(limit)), .. }]) = (name, args)
            && let Ok(limit) = u64::try_from(*limit) // A negative limit means no limit.
            && let Extent::List(size, _) = &mut extent
        {
            *size = limit.min(*size);
        }
        (paid.saturating_add(own), extent)
    }

    /// The extent of the items of the list or map `operand`, whose own extent is `extent`.
    fn item(&self, operand: &Expr, extent: &Extent) -> Extent {
        // Items of a computed list have no path in the schema, and Kubernetes takes the size of the schema's root for
        // them. That is too low, but published rules depend on it. The budget at run time still applies.
        let is_computed = matches!(
            operand.node,
            Node::Choice(..) | Node::Binary(..) | Node::Call(..) | Node::Macro(..) | Node::List(..)
        );
        if is_computed { extent.item().at_most(self.root_size) } else { extent.item() }
    }

    /// The cost of `body` while the macro's variables are bound.
    fn body(&mut self, names: &[String], extents: &[Extent], body: &Expr) -> Costed {
        for (name, extent) in names.iter().zip(extents) {
            self.scope.entry(name.clone()).or_default().push(extent.clone());
        }
        let costed = self.cost(body);
        for name in names.iter().take(extents.len()) {
            if let Some(stack) = self.scope.get_mut(name) {
                stack.pop();
                if stack.is_empty() {
                    self.scope.remove(name);
                }
            }
        }
        costed
    }

    fn macro_call(&mut self, call: &MacroCall) -> Costed {
        let (range_cost, range) = self.cost(&call.range);
        if matches!(call.kind, Macro::Bind | Macro::OptionalMap | Macro::OptionalFlatMap) {
            let (body, extent) = self.body(&call.variables, std::slice::from_ref(&range), &call.body);
            return (sum([LIST_COST, range_cost, body]), extent);
        }
        // Macros over a map bind its keys, whose size is unknown. Like cel-go, the estimate takes them to be
        // small.
        let is_map = matches!(range, Extent::Map(..) | Extent::Fields(_));
        let key = if is_map { Extent::Text(0) } else { Extent::Scalar(1) };
        let item = self.item(&call.range, &range);
        let variables = match (call.variables.len(), is_map) {
            (1, true) => vec![key.clone()],
            (1, false) => vec![item],
            _ => vec![key.clone(), item],
        };
        let (body, made) = self.body(&call.variables, &variables, &call.body);
        let filter =
            call.filter.as_ref().map_or(0, |filter| self.body(&call.variables, &variables, filter).0);
        // Cost of the loop behind the macro: before it, for each item, and after it.
        let (sorting, sorted) = sorting(range.size(), &made);
        let (before, around, after) = match call.kind {
            Macro::All => (0, 3, 1),
            Macro::Exists => (0, 4, 1),
            Macro::ExistsOne => (0, 2, 2),
            Macro::Filter => (LIST_COST, 13, 1),
            Macro::TransformMap | Macro::TransformMapEntry => (MAP_COST, 3, 1),
            // `sortBy` also builds a list of sort keys, and binds both lists to variables.
            Macro::SortBy => (LIST_COST, 12, sum([1, LIST_COST, 2, sorting])),
            _ => (LIST_COST, 12, 1),
        };
        let each = sum([around, body, filter]);
        let cost = sum([range_cost, before, after, range.size().saturating_mul(each)]);
        let extent = match call.kind {
            Macro::All | Macro::Exists | Macro::ExistsOne => Extent::Scalar(1),
            Macro::Filter if is_map => Extent::List(range.size(), Box::new(key)),
            Macro::Filter => Extent::List(range.size(), Box::new(range.item())),
            Macro::SortBy => Extent::List(sorted, Box::new(range.item())),
            Macro::TransformMap => Extent::Map(range.size(), Box::new(made)),
            Macro::TransformMapEntry => {
                Extent::Map(range.size().saturating_mul(made.size()), Box::new(made.item()))
            }
            _ => Extent::List(range.size(), Box::new(made)),
        };
        (cost, extent)
    }
}

fn literal(value: &Value) -> Extent {
    match value {
        Value::String(text) => Extent::Text(text.chars().count() as u64),
        Value::Bytes(bytes) => Extent::Text(bytes.len() as u64),
        _ => Extent::Scalar(1),
    }
}

fn binary(sign: &str, (left_cost, left): Costed, (right_cost, right): Costed) -> Costed {
    let (one, other) = (left.size(), right.size());
    let compared = traversed(one.min(other), TRAVERSAL);
    let (own, extent) = match (sign, &left, &right) {
        ("==" | "!=", ..) => (compared, Extent::Scalar(1)),
        ("<" | "<=" | ">" | ">=", Extent::Scalar(_), _) | ("<" | "<=" | ">" | ">=", _, Extent::Scalar(_)) => {
            (1, Extent::Scalar(1))
        }
        ("<" | "<=" | ">" | ">=", ..) => (compared, Extent::Scalar(1)),
        ("in", _, Extent::List(size, _)) => (*size, Extent::Scalar(1)),
        ("+", Extent::List(_, item), Extent::List(_, other_item)) => {
            let item = (**item).clone().or((**other_item).clone());
            (1, Extent::List(one.saturating_add(other), Box::new(item)))
        }
        ("+", Extent::Text(_), _) | ("+", _, Extent::Text(_)) => {
            let size = one.saturating_add(other);
            (traversed(size, TRAVERSAL), Extent::Text(size))
        }
        _ => (1, Extent::Scalar(1)),
    };
    (sum([left_cost, right_cost, own]), extent)
}

/// Cost of sorting `size` values like `item`, and the length that cel-go assumes for the result.
fn sorting(size: u64, item: &Extent) -> (u64, u64) {
    let factor = if matches!(item, Extent::Text(_)) { 2.0 + TRAVERSAL } else { 2.0 };
    let size = size.saturating_mul(size);
    (sum([traversed(size, factor), 1, LIST_COST]), size)
}

/// Like [`function`], for functions that return a list: here integer literals among the arguments matter.
fn list(name: &str, receiver: Option<&Extent>, args: &[Expr]) -> Costed {
    let number = |at: usize, unknown: u64| match args.get(at).map(|arg| &arg.node) {
        Some(Node::Literal(Value::Int(number))) => u64::try_from(*number).unwrap_or(0),
        _ => unknown,
    };
    let (size, item) = receiver.map_or((1, Extent::Unknown), |receiver| (receiver.size(), receiver.item()));
    let linear = |size: u64, factor: u64| (sum([size.saturating_mul(factor), 1, LIST_COST]), size);
    let ((cost, size), item) = match (name, item) {
        ("lists.range", _) => (linear(number(0, u64::MAX), 1), Extent::Scalar(1)),
        ("slice", item) => (linear(number(1, size).saturating_sub(number(0, 0)), 1), item),
        ("flatten", item) => {
            let depth = if args.is_empty() { 1 } else { number(0, u64::MAX) };
            let is_nested = matches!(item, Extent::List(..));
            (linear(size, depth), if is_nested { item.item() } else { item })
        }
        ("distinct", item) => (sorting(size, &Extent::Scalar(1)), item),
        ("sort", item) => (sorting(size, &item), item),
        (_, item) => (linear(size, 1), item),
    };
    (cost, Extent::List(size, Box::new(item)))
}

/// A function's own cost, excluding its arguments, and the extent of its result. The receiver, if any, is the first of
/// `args`.
fn function(name: &str, args: &[Extent]) -> Costed {
    let size = |at: usize| args.get(at).map_or(1, Extent::size);
    let walk = |factor: f64| traversed(size(0), factor);
    let text = |size: u64| Extent::Text(size);
    let nothing = Extent::Scalar(1);
    match name {
        "check" => (CHECK_COST, nothing),
        "startsWith" | "endsWith" => (traversed(size(1), TRAVERSAL), nothing),
        "contains" => (walk(TRAVERSAL).saturating_mul(traversed(size(1), TRAVERSAL)), nothing),
        "matches" | "find" | "findAll" => {
            let steps = traversed(size(0).saturating_add(1), TRAVERSAL);
            let cost = steps.saturating_mul(traversed(size(1), PATTERN));
            let extent = match name {
                "matches" => nothing,
                "find" => text(size(0)),
                _ => Extent::List(size(0), Box::new(text(size(0)))),
            };
            (cost, extent)
        }
        "lowerAscii" | "upperAscii" | "substring" | "trim" | "jsonpatch.escapeKey" => {
            (walk(TRAVERSAL), args.first().cloned().unwrap_or(Extent::Unknown))
        }
        "replace" => {
            let result = size(0).saturating_add(size(0).saturating_add(1).saturating_mul(size(2)));
            (walk(2.0 * TRAVERSAL), text(result.min(MAX_REQUEST_BYTES)))
        }
        "split" => (walk(2.0 * TRAVERSAL), Extent::List(size(0), Box::new(text(size(0))))),
        "join" => {
            let items = size(0).saturating_mul(args.first().map_or(0, |first| first.item().size()));
            let between = size(0).saturating_sub(1).saturating_mul(args.get(1).map_or(0, Extent::size));
            let size = items.saturating_add(between);
            (traversed(size, TRAVERSAL), text(size))
        }
        "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" => {
            let (cost, item) = match args.first() {
                Some(Extent::List(size, item)) => {
                    let each = match &**item {
                        Extent::Text(length) => traversed(*length, TRAVERSAL).saturating_add(1),
                        _ => 1,
                    };
                    (size.saturating_mul(each), (**item).clone())
                }
                _ => (walk(TRAVERSAL), Extent::Scalar(1)),
            };
            match name {
                "min" | "max" => (cost, item),
                _ => (cost, nothing),
            }
        }
        "sets.contains" | "sets.intersects" => (size(0).saturating_mul(size(1)).saturating_add(1), nothing),
        "sets.equivalent" => (size(0).saturating_mul(size(1)).saturating_mul(2).saturating_add(1), nothing),
        "bytes" => (walk(TRAVERSAL), text(size(0).saturating_mul(4))),
        "string" => (walk(TRAVERSAL).max(1), text(size(0).max(LONGEST_NUMBER))),
        "strings.quote" => (walk(TRAVERSAL), text(size(0).saturating_mul(2).saturating_add(2))),
        "format" => (walk(TRAVERSAL), text(size(0).saturating_add(size(1)).min(MAX_REQUEST_BYTES))),
        // `isURL` is missing here on purpose: Kubernetes gives it no cost of its own, so it costs one step.
        "url" | "ip" | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver" => {
            (walk(TRAVERSAL), nothing)
        }
        "ip.isCanonical" => (walk(2.0 * TRAVERSAL), nothing),
        "containsIP" | "containsCIDR" => {
            // An address that is given as text is parsed first.
            let read = match args.get(1) {
                Some(receiver @ (Extent::Text(_) | Extent::Unknown)) => traversed(receiver.size(), TRAVERSAL),
                _ => 0,
            };
            (read.saturating_add(if name == "containsIP" { 4 } else { 7 }), nothing)
        }
        "validate" => (traversed(traversed(size(1), TRAVERSAL), FORMAT_PATTERN * PATTERN), nothing),
        "orValue" | "or" => (1, args.iter().cloned().reduce(Extent::or).unwrap_or(Extent::Unknown)),
        "optional.of" | "optional.ofNonZeroValue" | "value" | "dyn" => {
            (1, args.first().cloned().unwrap_or(Extent::Unknown))
        }
        "first" | "last" => (1, args.first().map_or(Extent::Unknown, Extent::item)),
        _ => (1, nothing),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{Dialect, parser},
        *,
    };

    fn costs(source: &str) -> u64 {
        let names = Extent::List(100, Box::new(Extent::Text(40)));
        let fields = [
            ("name".to_owned(), Extent::Text(1000)),
            ("count".to_owned(), Extent::Scalar(0)),
            ("names".to_owned(), names),
            ("labels".to_owned(), Extent::Map(50, Box::new(Extent::Text(20)))),
        ];
        let variables = [("self", Extent::Fields(fields.into()))];
        estimate(&parser::parse(source, Dialect::Common).expect("it parses"), &variables)
    }

    /// The expected costs are worked out by hand from cel-go's rules.
    #[test]
    fn estimated_expression_costs_are_those_of_kubernetes() {
        for (source, expected) in [
            ("true", 0),
            ("self.count > 1", 3),
            ("self.count == 1", 2),
            ("self.name == 'abc'", 3),
            ("self.name + 'abc' == ''", 103),
            ("self.name.startsWith('abc')", 3),
            ("self.name.contains('abc')", 102),
            // Characters of the pattern times steps through the text.
            ("self.name.matches('^a+$')", 2 + 101),
            ("'a' in self.names", 102),
            ("self.names.all(n, n == 'a')", 2 + 1 + 100 * (3 + 2)),
            ("self.names.exists(n, n.startsWith('a'))", 2 + 1 + 100 * (4 + 2)),
            ("self.names.map(n, n + 'x').size() == 3", 2 + 10 + 1 + 100 * (12 + 1 + 5) + 1 + 1),
            ("self.names.all(a, self.names.all(b, a != b))", 2 + 1 + 100 * (3 + 2 + 1 + 100 * (3 + 6))),
            ("self.labels.all(k, self.labels[k] != '')", 2 + 1 + 50 * (3 + 4)),
            ("has(self.name) ? self.names.size() > 1 : false", 1 + 4),
            ("[1, 2, 3].sum() == 6", 10 + 3 + 1),
            ("isURL(self.name)", 2 + 1),
            ("isIP(self.name)", 2 + 100),
            ("matches(self.name, '^a+$')", 2 + 1),
            ("cidr('10.0.0.0/8').containsIP(self.name)", 1 + 2 + 4 + 100),
            ("cidr('10.0.0.0/8').containsCIDR(cidr('10.0.0.0/9'))", 1 + 1 + 7),
            ("format.dns1123Label().validate(self.name).hasValue()", 1 + 2 + 100 * 32 + 1),
            ("string(self.name).contains('a')", 2 + 100 + 100),
        ] {
            assert_eq!(costs(source), expected, "{source}");
        }
    }

    #[test]
    fn the_cost_of_list_functions_grows_with_the_items_they_read() {
        for (source, expected) in [
            ("self.names.slice(1, 4)", 2 + 3 + 11),
            ("self.names.slice(1, self.count)", 2 + 2 + 99 + 11),
            ("lists.range(5).reverse()", 5 + 11 + 5 + 11),
            ("[self.names].flatten()", 2 + 10 + 1 + 11),
            ("self.names.distinct()", 2 + 20_000 + 11),
            ("self.names.sort()", 2 + 21_000 + 11),
            ("self.names.sortBy(n, n.size())", 2 + 10 + 100 * (12 + 2) + 1 + 10 + 2 + 20_000 + 11),
        ] {
            assert_eq!(costs(source), expected, "{source}");
        }
    }

    #[test]
    fn a_conditional_has_the_size_of_its_larger_branch() {
        for (source, expected) in [
            ("(has(self.name) ? self.name : 'none').contains('a')", 1 + 2 + 100),
            ("(has(self.name) ? self.name : 0).contains('a')", 1 + 2 + 100),
            // Creating the empty list is the dearer branch, but the number of items comes from the other one.
            ("(has(self.names) ? self.names : []).exists(n, n.contains('a'))", 1 + 10 + 1 + 100 * (4 + 1)),
            ("(has(self.names) ? [] : self.names).exists(n, n.contains('a'))", 1 + 10 + 1 + 100 * (4 + 1)),
            ("([] + self.names).exists(n, n.contains('a'))", 10 + 2 + 1 + 1 + 100 * (4 + 1)),
            ("(has(self.labels) ? self.labels : {}).all(k, k == '')", 1 + 30 + 1 + 50 * (3 + 1)),
        ] {
            assert_eq!(costs(source), expected, "{source}");
        }
    }

    /// The costs with `contains` are those that kube-apiserver 1.34 reports.
    #[test]
    fn items_of_computed_lists_count_as_small() {
        for (source, expected) in [
            ("self.names.all(x, x.matches('a'))", 2 + 1 + 100 * (3 + 1 + 5)),
            ("(has(self.names) ? self.names : []).all(x, x.matches('a'))", 1 + 10 + 1 + 100 * (3 + 1 + 1)),
            ("(self.names + self.names).all(x, x.matches('a'))", 5 + 1 + 200 * (3 + 1 + 1)),
            ("self.name.split(',').all(x, x.matches('a'))", 2 + 200 + 1 + 1000 * (3 + 1 + 1)),
            ("self.names.filter(y, true).all(x, x.contains('a'))", 1714),
            ("self.names.map(y, y).all(x, x.contains('a'))", 1714),
            ("self.name.split(',').filter(y, true).all(x, x.contains('a'))", 17_214),
            ("[self.name].all(x, x.contains('a'))", 17),
            ("self.name.split(',')[0].contains('a')", 203),
            ("self.names[0].contains('a')", 7),
        ] {
            assert_eq!(costs(source), expected, "{source}");
        }
    }

    #[test]
    fn the_limit_argument_of_split_bounds_the_estimated_size() {
        for (source, parts) in [
            ("self.name.split('/').all(p, p == 'a')", 1000),
            ("self.name.split('/', 16).all(p, p == 'a')", 16),
            ("self.name.split('/', 5000).all(p, p == 'a')", 1000),
            ("self.name.split('/', -1).all(p, p == 'a')", 1000),
        ] {
            assert_eq!(costs(source), 2 + 200 + 1 + parts * (3 + 1), "{source}");
        }
    }
}
