//! Operators: arithmetic, comparisons, `in` and indexing.

use std::sync::Arc;

use k8s_openapi::jiff::SignedDuration;

use super::{Budget, EvalError, NO_OVERLOAD, Value, eval::Evaluated, failed, time, value::Key};

/// The error for operands that the operator `sign` does not accept. As in cel-go, it names the operator only if the
/// type of `left` never supports it.
fn no_overload(sign: &str, left: &Value) -> Evaluated {
    let is_known = match left {
        Value::String(_) | Value::Timestamp(_) | Value::Duration(_) | Value::Int(_) | Value::Uint(_) => true,
        Value::Double(_) => sign != "%",
        Value::Bytes(_) => !matches!(sign, "-" | "*" | "/" | "%"),
        Value::Bool(_) => matches!(sign, "<" | "<=" | ">" | ">="),
        Value::List(_) => sign == "+",
        Value::Null | Value::Map(_) | Value::Optional(_) | Value::Type(_) | Value::Kubernetes(_) => false,
    };
    Err(EvalError::NoOverload((!is_known).then(|| format!("_{sign}_"))))
}

pub fn negate(operand: &Value) -> Evaluated {
    match operand {
        Value::Int(number) => {
            number.checked_neg().map_or_else(|| failed("integer overflow"), |number| Ok(Value::Int(number)))
        }
        Value::Double(number) => Ok(Value::Double(-number)),
        Value::Duration(duration) => time::subtract_durations(SignedDuration::ZERO, *duration),
        _ => Err(NO_OVERLOAD),
    }
}

pub fn index(operand: &Value, index: &Value) -> Evaluated {
    if let Value::Optional(_) = operand {
        return optional_index(operand, index);
    }
    if let Some(found) = find(operand, index)? {
        return Ok(found);
    }
    failed(match operand {
        Value::List(_) => format!("index out of bounds: {index}"),
        _ => format!("no such key: {}", index.unquoted()),
    })
}

/// `of[?index]`
pub fn optional_index(operand: &Value, index: &Value) -> Evaluated {
    match operand {
        Value::Optional(None) => Ok(Value::Optional(None)),
        Value::Optional(Some(value)) => optional_index(value, index),
        operand => Ok(Value::Optional(find(operand, index)?.map(Box::new))),
    }
}

fn find(operand: &Value, index: &Value) -> Result<Option<Value>, EvalError> {
    match (operand, Key::of(index)) {
        (Value::List(items), Some(Key::Number(number))) => {
            Ok(usize::try_from(number).ok().and_then(|index| items.get(index)).cloned())
        }
        (Value::List(_), _) if matches!(index, Value::Double(_)) => {
            failed(format!("unsupported index value {index} in list"))
        }
        (Value::List(_), _) => failed(format!("unsupported index type '{}' in list", index.type_name())),
        (Value::Map(map), Some(key)) => Ok(map.get(&key).cloned()),
        // Values without entries, and keys of other types, find nothing.
        _ => Ok(None),
    }
}

pub fn binary(sign: &str, left: &Value, right: &Value, budget: &mut Budget) -> Evaluated {
    match sign {
        "==" | "!=" => {
            budget.charge(left.lesser_weight(right))?;
            Ok(Value::Bool((left == right) == (sign == "==")))
        }
        "<" | "<=" | ">" | ">=" => {
            budget.charge(left.lesser_weight(right))?;
            let Some(order) = left.compare(right) else {
                let is_nan = |value: &Value| matches!(value, Value::Double(number) if number.is_nan());
                return if is_nan(left) || is_nan(right) {
                    failed("NaN values cannot be ordered")
                } else {
                    no_overload(sign, left)
                };
            };
            Ok(Value::Bool(match sign {
                "<" => order.is_lt(),
                "<=" => order.is_le(),
                ">" => order.is_gt(),
                _ => order.is_ge(),
            }))
        }
        "in" => is_in(left, right, budget),
        "+" => add(left, right, budget),
        _ => arithmetic(sign, left, right),
    }
}

fn is_in(left: &Value, right: &Value, budget: &mut Budget) -> Evaluated {
    match right {
        Value::List(items) => {
            for item in items.iter() {
                budget.charge(left.lesser_weight(item))?;
                if item == left {
                    return Ok(Value::Bool(true));
                }
            }
            Ok(Value::Bool(false))
        }
        Value::Map(map) => Ok(Value::Bool(Key::of(left).is_some_and(|key| map.contains_key(&key)))),
        _ => Err(NO_OVERLOAD),
    }
}

fn add(left: &Value, right: &Value, budget: &mut Budget) -> Evaluated {
    match (left, right) {
        (Value::String(one), Value::String(other)) => {
            budget.charge((one.len() + other.len()) as u64 / 10)?;
            Ok(Value::text(format!("{one}{other}")))
        }
        (Value::Bytes(one), Value::Bytes(other)) => {
            budget.charge((one.len() + other.len()) as u64 / 10)?;
            Ok(Value::Bytes([&**one, &**other].concat().into()))
        }
        (Value::List(one), Value::List(other)) => {
            budget.charge(one.cost_of_joining(other))?;
            Ok(Value::List(Arc::new(one.joined(other))))
        }
        (Value::Timestamp(time), Value::Duration(duration))
        | (Value::Duration(duration), Value::Timestamp(time)) => time.plus(*duration),
        (Value::Duration(one), Value::Duration(other)) => time::add_durations(*one, *other),
        _ => arithmetic("+", left, right),
    }
}

/// Checked arithmetic on two numbers of the same integer type; `None` on overflow.
macro_rules! checked {
    ($sign:ident, $left:ident, $right:ident) => {
        match $sign {
            "+" => $left.checked_add(*$right),
            "-" => $left.checked_sub(*$right),
            "*" => $left.checked_mul(*$right),
            "/" if *$right == 0 => return failed("division by zero"),
            "/" => $left.checked_div(*$right),
            _ if *$right == 0 => return failed("modulus by zero"),
            _ => $left.checked_rem(*$right),
        }
    };
}

fn arithmetic(sign: &str, left: &Value, right: &Value) -> Evaluated {
    let overflow = |kind: &str| Err(EvalError::Failed(format!("{kind} overflow")));
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => {
            checked!(sign, left, right).map_or_else(|| overflow("integer"), |number| Ok(Value::Int(number)))
        }
        (Value::Uint(left), Value::Uint(right)) => checked!(sign, left, right)
            .map_or_else(|| overflow("unsigned integer"), |number| Ok(Value::Uint(number))),
        (Value::Double(left), Value::Double(right)) => match sign {
            "+" => Ok(Value::Double(left + right)),
            "-" => Ok(Value::Double(left - right)),
            "*" => Ok(Value::Double(left * right)),
            "/" => Ok(Value::Double(left / right)),
            _ => no_overload(sign, &Value::Double(*left)),
        },
        (Value::Timestamp(one), Value::Timestamp(other)) if sign == "-" => one.since(*other),
        (Value::Timestamp(time), Value::Duration(duration)) if sign == "-" => time.minus(*duration),
        (Value::Duration(one), Value::Duration(other)) if sign == "-" => {
            time::subtract_durations(*one, *other)
        }
        _ => no_overload(sign, left),
    }
}
