//! CEL, the expression language of validation rules and policies, with Kubernetes' libraries.
//!
//! A [`Program`] is compiled once, against the types of its variables, and can then be evaluated any number
//! of times. Each evaluation has a [`Budget`]: an expression that costs too much ends with an error, so that
//! no rule can stop the server. Pure: no clock, no I/O. Knows nothing of custom resources or policies.
//!
//! We wrote our own because the crate `cel` neither checks types at compile time nor limits the cost of
//! evaluation, and because we need source positions and Kubernetes' error texts.
//!
//! Specifications:
//! - <https://github.com/cel-expr/cel-spec/blob/master/doc/langdef.md>
//! - <https://kubernetes.io/docs/reference/using-api/cel/>

mod ast;
mod authorization; // The `authorizer` variable.
mod check;
mod convert; // Conversions between types.
mod cost; // Estimates the cost before evaluation.
mod eval;
mod format; // `'%s'.format(…)`.
pub mod formats; // String formats in schemas: `date-time`, `ipv4`, ….
mod functions;
mod kubernetes_types; // Kubernetes' own types: quantities, addresses, URLs, formats, versions.
mod lexer;
mod lists;
mod literals; // Finds literals that can only fail.
mod macros;
mod numbers; // Floating-point numbers as text.
mod operators;
mod parser;
pub mod pattern; // Regular expressions as Go reads them.
mod semver;
#[cfg(test)]
mod tests;
mod text; // Functions on strings.
mod time; // Timestamps and durations.
mod types;
mod url;
mod value;

pub use authorization::{Access, AccessCheck, Authorize, Decision};
pub use cost::{Extent, MAX_REQUEST_BYTES};
pub use eval::{Budget, Evaluated};
pub use kubernetes_types::{JSON_PATCH, KubernetesValue, LazyObject, Message, OBJECT};
pub use time::parse_time;
pub use types::{ObjectType, Type};
pub use value::{Key, Value};

use ast::Expr;

/// The type of `authorizer`.
pub const AUTHORIZER_TYPE: Type = Type::Kubernetes(authorization::AUTHORIZER);
pub const QUANTITY_TYPE: Type = Type::Kubernetes(kubernetes_types::QUANTITY);

/// The error for operands or arguments of the wrong types.
const NO_OVERLOAD: EvalError = EvalError::NoOverload(None);

/// A compiled expression.
#[derive(Debug)]
pub struct Program {
    root: Expr,
    variables: Vec<String>,
    result: Type,
}

/// The reason why an expression does not compile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// `ERROR: <input>:1:5: …` with the source line; there may be several.
    #[error("compilation failed: {0}")]
    Source(String),
    /// A conversion of a literal that always fails, such as `int('x')`.
    #[error("program instantiation failed: {0}")]
    Constant(String),
}

/// Language features that only some expressions may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Common,
    /// `Object{…}`, `JSONPatch{…}` and the library `jsonpatch`.
    Patches,
    /// Device selectors, which may use `cel.bind(…)`.
    Selectors,
}

/// An error during evaluation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    #[error("operation cancelled: actual cost limit exceeded")]
    TooExpensive,
    /// Operands or arguments have the wrong types. Has the call, where cel-go names it.
    #[error("no such overload{}", .0.as_ref().map(|call| format!(": {call}")).unwrap_or_default())]
    NoOverload(Option<String>),
    /// The expression itself failed: a missing key, a division by zero, ….
    #[error("{0}")]
    Failed(String),
}

impl Program {
    /// Compiles `source`. `variables` are the names and types that it may use.
    pub fn compile(source: &str, variables: &[(&str, Type)]) -> Result<Self, CompileError> {
        Self::make(source, variables, Dialect::Common)
    }

    /// Compiles an expression that may build patches: `Object{…}`, `JSONPatch{…}`.
    pub fn compile_patch(source: &str, variables: &[(&str, Type)]) -> Result<Self, CompileError> {
        Self::make(source, variables, Dialect::Patches)
    }

    /// Compiles an expression that selects devices, in which `cel.bind(…)` is allowed.
    pub fn compile_selector(source: &str, variables: &[(&str, Type)]) -> Result<Self, CompileError> {
        Self::make(source, variables, Dialect::Selectors)
    }

    fn make(source: &str, variables: &[(&str, Type)], dialect: Dialect) -> Result<Self, CompileError> {
        let root = parser::parse(source, dialect)?;
        let checked = check::check(source, &root, variables, dialect)?;
        literals::check(source, &root, &checked.parts)?;
        let variables = variables.iter().map(|(name, _)| (*name).to_owned()).collect();
        Ok(Self { root, variables, result: checked.result })
    }

    /// The type of the expression's value.
    pub fn result(&self) -> &Type {
        &self.result
    }

    /// The highest possible cost of an evaluation, given the sizes of the variables.
    pub fn estimated_cost(&self, variables: &[(&str, Extent)]) -> u64 {
        cost::estimate(&self.root, variables)
    }

    /// Whether the expression refers to `variable`.
    pub fn uses(&self, variable: &str) -> bool {
        self.root.uses(variable)
    }

    /// Whether the expression reads `variable.field`.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        self.root.selects(variable, field)
    }

    /// Evaluates the expression. `values` are those of the variables, in the order of their declaration.
    pub fn evaluate(&self, values: Vec<Value>, budget: &mut Budget) -> Result<Value, EvalError> {
        let variables = self.variables.iter().cloned().zip(values).collect();
        eval::Evaluation::new(variables, budget).run(&self.root)
    }

    /// Evaluates with a limit of `limit` steps, or of what `budget` has left if that is less.
    pub fn evaluate_within(
        &self,
        limit: u64,
        values: Vec<Value>,
        budget: &mut Budget,
    ) -> Result<Value, EvalError> {
        let allowed = budget.left().min(limit);
        let mut own = Budget::new(allowed);
        let result = self.evaluate(values, &mut own);
        budget.charge((allowed - own.left()).saturating_add(own.spent_outside()))?;
        result
    }
}

fn failed<T>(text: impl Into<String>) -> Result<T, EvalError> {
    Err(EvalError::Failed(text.into()))
}
