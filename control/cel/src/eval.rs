//! Evaluation of an expression within a cost limit.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    EvalError, NO_OVERLOAD, Value,
    ast::{Expr, Node},
    check::unescape,
    failed, functions,
    kubernetes_types::{KubernetesValue, Message},
    macros, operators,
    value::Key,
};

/// The remaining cost budget of an evaluation, in steps. Reading ten bytes costs about one step.
#[derive(Debug)]
pub struct Budget {
    left: u64,
    /// Steps spent on lazily evaluated variables, which have their own limits.
    spent_outside: u64,
}

impl Budget {
    pub fn new(steps: u64) -> Self {
        Self { left: steps, spent_outside: 0 }
    }

    /// Records steps that the caller's budget pays for, but that do not count against this one.
    pub fn spend_outside(&mut self, steps: u64) {
        self.spent_outside = self.spent_outside.saturating_add(steps);
    }

    pub(super) fn spent_outside(&self) -> u64 {
        self.spent_outside
    }

    pub fn left(&self) -> u64 {
        self.left
    }

    /// Subtracts `steps`, or fails if fewer are left.
    pub fn charge(&mut self, steps: u64) -> Result<(), EvalError> {
        match self.left.checked_sub(steps) {
            Some(left) => {
                self.left = left;
                Ok(())
            }
            None => {
                self.left = 0;
                Err(EvalError::TooExpensive)
            }
        }
    }
}

pub type Evaluated = Result<Value, EvalError>;

/// The evaluation of one expression.
pub struct Evaluation<'a> {
    /// Variables with their values, the innermost last.
    scope: Vec<(String, Value)>,
    pub budget: &'a mut Budget,
}

impl<'a> Evaluation<'a> {
    pub fn new(scope: Vec<(String, Value)>, budget: &'a mut Budget) -> Self {
        Self { scope, budget }
    }

    /// Evaluates a macro's body with the macro's variables in scope.
    pub fn within(
        &mut self,
        names: &[String],
        values: impl IntoIterator<Item = Value>,
        body: &Expr,
    ) -> Evaluated {
        let depth = self.scope.len();
        self.scope.extend(names.iter().cloned().zip(values));
        let result = self.run(body);
        self.scope.truncate(depth);
        result
    }

    pub fn run(&mut self, expr: &Expr) -> Evaluated {
        self.budget.charge(1)?;
        match &expr.node {
            Node::Literal(value) => Ok(value.clone()),
            Node::Name(name) => self.name(name),
            Node::Select(operand, field) => {
                if let Some((start, name)) = functions::type_with_dots(operand, field)
                    && !self.knows(start)
                {
                    return Ok(Value::Type(name));
                }
                let operand = self.run(operand)?;
                select(&operand, field, self.budget)
            }
            Node::OptionalSelect(operand, field) => {
                let operand = self.run(operand)?;
                optional_field(&operand, field, self.budget)
            }
            Node::Has(operand, field) => {
                let operand = self.run(operand)?;
                has(&operand, field).map(Value::Bool)
            }
            Node::Index(operand, index) => {
                let (operand, index) = (self.run(operand)?, self.run(index)?);
                operators::index(&operand, &index)
            }
            Node::OptionalIndex(operand, index) => {
                let (operand, index) = (self.run(operand)?, self.run(index)?);
                operators::optional_index(&operand, &index)
            }
            Node::Call(target, name, args) => self.call(target.as_deref(), name, args),
            Node::Not(operand) => match self.run(operand)? {
                Value::Bool(flag) => Ok(Value::Bool(!flag)),
                _ => Err(NO_OVERLOAD),
            },
            Node::Negate(operand) => {
                let operand = self.run(operand)?;
                operators::negate(&operand)
            }
            Node::Binary(sign, left, right) => {
                let (left, right) = (self.run(left)?, self.run(right)?);
                operators::binary(sign, &left, &right, self.budget)
            }
            Node::And(parts) => self.logic(parts, false),
            Node::Or(parts) => self.logic(parts, true),
            Node::Choice(parts) => match self.run(&parts[0])? {
                Value::Bool(true) => self.run(&parts[1]),
                Value::Bool(false) => self.run(&parts[2]),
                _ => Err(NO_OVERLOAD),
            },
            Node::List(items) => self.list(items),
            Node::Map(entries) => self.map(entries),
            Node::Message(name, fields) => self.message(name, fields),
            Node::Macro(call) => macros::run(self, call),
        }
    }

    fn knows(&self, variable: &str) -> bool {
        self.scope.iter().any(|(known, _)| known == variable)
    }

    fn name(&self, name: &str) -> Evaluated {
        match self.scope.iter().rev().find(|(known, _)| known == name) {
            Some((_, value)) => Ok(value.clone()),
            None => match functions::TYPE_NAMES.iter().find(|known| **known == name) {
                Some(name) => Ok(Value::Type(name)),
                None => failed(format!("no such attribute(s): {name}")),
            },
        }
    }

    /// Evaluates `parts` until one of them is `deciding`: `false` for `&&`, `true` for `||`.
    ///
    /// As in CEL, an error matters only if no other part decides; then the first one is returned.
    fn logic(&mut self, parts: &[Expr], deciding: bool) -> Evaluated {
        let mut failure = None;
        for part in parts {
            let error = match self.run(part) {
                Ok(Value::Bool(flag)) if flag == deciding => return Ok(Value::Bool(deciding)),
                Ok(Value::Bool(_)) => continue,
                Ok(_) => NO_OVERLOAD,
                Err(EvalError::TooExpensive) => return Err(EvalError::TooExpensive),
                Err(error) => error,
            };
            failure.get_or_insert(error);
        }
        failure.map_or(Ok(Value::Bool(!deciding)), Err)
    }

    fn call(&mut self, target: Option<&Expr>, name: &str, args: &[Expr]) -> Evaluated {
        if let Some(Node::Name(library)) = target.map(|target| &target.node)
            && functions::LIBRARIES.contains(&library.as_str())
            && !self.knows(library)
        {
            return self.call(None, &format!("{library}.{name}"), args);
        }
        let target = target.map(|target| self.run(target)).transpose()?;
        // `orValue` and `or` evaluate their argument only if the optional is empty.
        if let (Some(Value::Optional(inner)), "orValue" | "or") = (&target, name)
            && let [other] = args
        {
            return match (inner, name) {
                (Some(value), "orValue") => Ok((**value).clone()),
                (Some(_), _) => Ok(target.expect("it was just seen")),
                (None, _) => self.run(other),
            };
        }
        let mut values = Vec::with_capacity(args.len() + 1);
        let is_member = target.is_some();
        values.extend(target);
        for arg in args {
            values.push(self.run(arg)?);
        }
        functions::call(name, is_member, &values, self.budget)
    }

    /// The value inside the optional `?value`; `None` if it is empty. `into` names the place for error
    /// messages.
    fn held(&mut self, value: &Expr, into: &str) -> Result<Option<Value>, EvalError> {
        match self.run(value)? {
            Value::Optional(value) => Ok(value.map(|value| *value)),
            other => failed(format!(
                "cannot initialize optional {into} from non-optional value {}",
                other.unquoted()
            )),
        }
    }

    fn list(&mut self, items: &[(bool, Expr)]) -> Evaluated {
        let mut list = Vec::with_capacity(items.len());
        for (is_optional, item) in items {
            if *is_optional {
                list.extend(self.held(item, "list element")?);
            } else {
                list.push(self.run(item)?);
            }
        }
        Ok(Value::list(list))
    }

    /// If a key occurs twice, the later entry wins; an empty optional removes the earlier one.
    fn map(&mut self, entries: &[(bool, Expr, Expr)]) -> Evaluated {
        let mut map = BTreeMap::new();
        for (is_optional, key, value) in entries {
            let key = self.run(key)?;
            let value = if *is_optional {
                self.held(value, &format!("entry '{}'", key.unquoted()))?
            } else {
                Some(self.run(value)?)
            };
            let Some(key) = Key::of(&key) else {
                return failed(format!("unsupported key type: {}", key.type_name()));
            };
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        Ok(Value::Map(Arc::new(map)))
    }

    fn message(&mut self, name: &str, fields: &[(bool, String, Expr)]) -> Evaluated {
        let mut message = Message { type_name: name.into(), fields: BTreeMap::new() };
        for (is_optional, field, value) in fields {
            let value = if *is_optional {
                self.held(value, &format!("entry '{field}'"))?
            } else {
                Some(self.run(value)?)
            };
            message.fields.extend(value.map(|value| (unescape(field), value)));
        }
        Ok(KubernetesValue::Message(message).value())
    }
}

/// The error for `list.field`.
const NO_FIELDS: &str = "unsupported index type 'string' in list";

fn select(operand: &Value, field: &str, budget: &mut Budget) -> Evaluated {
    let missing = || failed(format!("no such key: {field}"));
    match operand {
        Value::Kubernetes(inner) => match &**inner {
            KubernetesValue::LazyObject(record) => record.get(field, budget).unwrap_or_else(missing),
            KubernetesValue::Message(message) => {
                message.fields.get(&unescape(field)).cloned().map_or_else(missing, Ok)
            }
            KubernetesValue::Access(access) => access.field(field),
            _ => missing(),
        },
        Value::Map(map) => {
            let found = map.get(&Key::text(field)).or_else(|| map.get(&Key::text(&unescape(field))));
            found.cloned().map_or_else(missing, Ok)
        }
        Value::Optional(_) => optional_field(operand, field, budget),
        Value::List(_) => failed(NO_FIELDS),
        _ => missing(),
    }
}

fn has(operand: &Value, field: &str) -> Result<bool, EvalError> {
    match operand {
        Value::Map(map) => {
            let is_there = |name: &str| map.contains_key(&Key::text(name));
            Ok(is_there(field) || is_there(&unescape(field)))
        }
        Value::Kubernetes(inner) => Ok(match &**inner {
            KubernetesValue::Message(message) => message.fields.contains_key(&unescape(field)),
            // Unknown names were refused at compile time.
            KubernetesValue::LazyObject(_) => true,
            _ => false,
        }),
        Value::Optional(Some(value)) => has(value, field),
        Value::List(_) => failed(NO_FIELDS),
        _ => Ok(false),
    }
}

/// `of.?field`
fn optional_field(operand: &Value, field: &str, budget: &mut Budget) -> Evaluated {
    match operand {
        Value::Optional(Some(value)) => optional_field(value, field, budget),
        operand if has(operand, field)? => select(operand, field, budget).map(Value::some),
        _ => Ok(Value::Optional(None)),
    }
}
