//! Functions on lists.

use std::cmp::Ordering;

use super::{Budget, NO_OVERLOAD, Value, eval::Evaluated, failed, operators, text};

pub fn call(name: &str, items: &[Value], rest: &[Value], budget: &mut Budget) -> Evaluated {
    budget.charge(match name {
        "first" | "last" => 0,
        // These compare items, which may read all of their contents.
        "isSorted" | "min" | "max" | "indexOf" | "lastIndexOf" | "sort" => {
            items.iter().map(Value::weight).sum()
        }
        _ => items.len() as u64,
    })?;
    let position = |index: Option<usize>| Ok(Value::Int(index.map_or(-1, |index| index as i64)));
    let optional = |item: Option<&Value>| Ok(Value::Optional(item.cloned().map(Box::new)));
    match (name, rest) {
        ("join", [] | [Value::String(_)]) => text::join(items, rest.first(), budget),
        ("isSorted", []) if is_ordered(items) => {
            let is_fine = |pair: &[Value]| pair[0].compare(&pair[1]) != Some(Ordering::Greater);
            Ok(Value::Bool(items.windows(2).all(is_fine)))
        }
        ("sum", []) => sum(items, budget),
        ("min" | "max", []) if is_ordered(items) => match extreme(items, name == "max") {
            Some(item) => Ok(item.clone()),
            None => failed(format!("{name} called on empty list")),
        },
        ("indexOf", [wanted]) => position(items.iter().position(|item| item == wanted)),
        ("lastIndexOf", [wanted]) => position(items.iter().rposition(|item| item == wanted)),
        ("distinct", []) => distinct(items, budget),
        ("reverse", []) => Ok(Value::list(items.iter().rev().cloned().collect())),
        ("slice", [Value::Int(from), Value::Int(to)]) => slice(items, *from, *to),
        ("sort", []) => sorted(items, items),
        ("first", []) => optional(items.first()),
        ("last", []) => optional(items.last()),
        ("flatten", []) => flatten(items, 1, budget),
        ("flatten", [Value::Int(depth)]) if *depth < 0 => failed("level must be non-negative"),
        // Values nest less deeply than this.
        ("flatten", [Value::Int(depth)]) => flatten(items, (*depth).min(64), budget),
        ("unwrapOpt", []) => unwrapped(items),
        _ => Err(NO_OVERLOAD),
    }
}

/// Whether the items can be compared, judged by the first one.
fn is_ordered(items: &[Value]) -> bool {
    items.first().is_none_or(Value::is_ordered)
}

fn sum(items: &[Value], budget: &mut Budget) -> Evaluated {
    let Some((first, rest)) = items.split_first() else { return Ok(Value::Int(0)) };
    if !matches!(first, Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Duration(_)) {
        return Err(NO_OVERLOAD);
    }
    rest.iter().try_fold(first.clone(), |sum, item| operators::binary("+", &sum, item, budget))
}

fn extreme(items: &[Value], is_greatest: bool) -> Option<&Value> {
    let wanted = if is_greatest { Ordering::Greater } else { Ordering::Less };
    items.iter().reduce(|best, item| if item.compare(best) == Some(wanted) { item } else { best })
}

fn distinct(items: &[Value], budget: &mut Budget) -> Evaluated {
    let mut distinct: Vec<Value> = Vec::new();
    for item in items {
        budget.charge(distinct.len() as u64 * item.weight())?;
        if !distinct.contains(item) {
            distinct.push(item.clone());
        }
    }
    Ok(Value::list(distinct))
}

fn slice(items: &[Value], from: i64, to: i64) -> Evaluated {
    let problem = match (usize::try_from(from), usize::try_from(to)) {
        (Ok(start), Ok(end)) if start <= end => match items.get(start..end) {
            Some(part) => return Ok(Value::list(part.to_vec())),
            None => format!("list is length {}", items.len()),
        },
        (Ok(_), Ok(_)) => "start index must be less than or equal to end index".into(),
        _ => "negative indexes not supported".into(),
    };
    failed(format!("cannot slice({from}, {to}), {problem}"))
}

/// Sorts `items` by their `keys`.
pub fn sorted(items: &[Value], keys: &[Value]) -> Evaluated {
    if !is_ordered(keys) {
        return failed("list elements must be comparable");
    }
    if keys.windows(2).any(|pair| pair[0].type_name() != pair[1].type_name()) {
        return failed("list elements must have the same type");
    }
    let order = |one: &Value, other: &Value| match (one, other) {
        // `total_cmp` also gives NaN a place.
        (Value::Double(one), Value::Double(other)) => one.total_cmp(other),
        _ => one.compare(other).unwrap_or(Ordering::Equal),
    };
    let mut sorted: Vec<(&Value, &Value)> = keys.iter().zip(items).collect();
    sorted.sort_by(|(one, _), (other, _)| order(one, other));
    Ok(Value::list(sorted.into_iter().map(|(_, item)| item.clone()).collect()))
}

fn flatten(items: &[Value], depth: i64, budget: &mut Budget) -> Evaluated {
    let mut flat = Vec::new();
    for item in items {
        budget.charge(1)?;
        match item {
            Value::List(inner) if depth > 0 => {
                let Value::List(inner) = flatten(inner, depth - 1, budget)? else { continue };
                flat.extend(inner.iter().cloned());
            }
            other => flat.push(other.clone()),
        }
    }
    Ok(Value::list(flat))
}

/// The contents of all optionals that are not empty.
pub fn unwrapped(items: &[Value]) -> Evaluated {
    let mut values = Vec::with_capacity(items.len());
    for item in items {
        match item {
            Value::Optional(value) => values.extend(value.as_deref().cloned()),
            other => return failed(format!("value {} is not optional", other.unquoted())),
        }
    }
    Ok(Value::list(values))
}
