//! The syntax tree of an expression.

use super::Value;

/// An expression with its position and depth.
#[derive(Debug, Clone)]
pub struct Expr {
    /// Byte offset in the source to which errors point.
    pub at: usize,
    /// The height of this subtree, including this node. It bounds all recursion over the tree.
    pub depth: usize,
    pub node: Node,
}

#[derive(Debug, Clone)]
pub enum Node {
    Literal(Value),
    Name(String),
    Select(Box<Expr>, String),
    /// `a.?b`
    OptionalSelect(Box<Expr>, String),
    /// `has(a.b)`
    Has(Box<Expr>, String),
    Index(Box<Expr>, Box<Expr>),
    /// `a[?b]`
    OptionalIndex(Box<Expr>, Box<Expr>),
    /// The target (`a` in `a.f(b)`, if there is one), the function's name, and the arguments.
    Call(Option<Box<Expr>>, String, Vec<Expr>),
    Not(Box<Expr>),
    Negate(Box<Expr>),
    /// An operator such as `+` with its left and right operand.
    Binary(&'static str, Box<Expr>, Box<Expr>),
    /// All operands of a chain `a && b && c`; the same for `Or`.
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Choice(Box<[Expr; 3]>),
    /// The items. The flag is `true` for an optional one: `[?item]`.
    List(Vec<(bool, Expr)>),
    Map(Vec<(bool, Expr, Expr)>),
    /// `Object.spec{ replicas: 1 }`: the type's name and its fields. The flag is `true` for `?field`.
    Message(String, Vec<(bool, String, Expr)>),
    Macro(Box<MacroCall>),
}

/// A macro that binds variables to parts of `range`, such as `range.all(item, body)`.
#[derive(Debug, Clone)]
pub struct MacroCall {
    pub kind: Macro,
    pub range: Expr,
    /// The iteration variables: one for the item (a map's key), or two for index and item (a map's key and value).
    pub variables: Vec<String>,
    pub filter: Option<Expr>,
    pub body: Expr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    Map,
    TransformMap,
    /// The body gives a map whose entries are added to the result.
    TransformMapEntry,
    SortBy,
    /// `cel.bind(name, range, body)`
    Bind,
    OptionalMap,
    OptionalFlatMap,
}

impl Expr {
    /// The direct subexpressions.
    pub fn children(&self) -> Vec<&Self> {
        match &self.node {
            Node::Literal(_) | Node::Name(_) => Vec::new(),
            Node::Select(operand, _)
            | Node::OptionalSelect(operand, _)
            | Node::Has(operand, _)
            | Node::Not(operand)
            | Node::Negate(operand) => vec![operand],
            Node::Index(operand, index)
            | Node::OptionalIndex(operand, index)
            | Node::Binary(_, operand, index) => {
                vec![operand, index]
            }
            Node::Call(target, _, args) => target.iter().map(|target| &**target).chain(args).collect(),
            Node::And(parts) | Node::Or(parts) => parts.iter().collect(),
            Node::Choice(parts) => parts.iter().collect(),
            Node::List(items) => items.iter().map(|(_, item)| item).collect(),
            Node::Map(entries) => entries.iter().flat_map(|(_, key, value)| [key, value]).collect(),
            Node::Message(_, fields) => fields.iter().map(|(_, _, value)| value).collect(),
            Node::Macro(call) => [&call.range].into_iter().chain(&call.filter).chain([&call.body]).collect(),
        }
    }

    /// `a.b.c`, if the expression consists of names only.
    pub fn path(&self) -> Option<String> {
        match &self.node {
            Node::Name(name) => Some(name.clone()),
            Node::Select(operand, field) => Some(format!("{}.{field}", operand.path()?)),
            _ => None,
        }
    }

    /// Whether any part of the expression reads `variable.field`.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        let is_it = match &self.node {
            Node::Select(operand, name) | Node::OptionalSelect(operand, name) | Node::Has(operand, name) => {
                name == field && matches!(&operand.node, Node::Name(name) if name == variable)
            }
            _ => false,
        };
        is_it || self.children().into_iter().any(|child| child.selects(variable, field))
    }

    pub fn uses(&self, variable: &str) -> bool {
        matches!(&self.node, Node::Name(name) if name == variable)
            || self.children().into_iter().any(|child| child.uses(variable))
    }
}
