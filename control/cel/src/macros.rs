//! Evaluates macros: `all`, `exists`, `filter`, `map` and the others that bind variables.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    EvalError, NO_OVERLOAD, Value,
    ast::{Expr, Macro, MacroCall},
    eval::{Evaluated, Evaluation},
    failed, lists,
    value::Key,
};

pub fn run(evaluation: &mut Evaluation<'_>, call: &MacroCall) -> Evaluated {
    let range = evaluation.run(&call.range)?;
    match call.kind {
        Macro::Bind => evaluation.within(&call.variables, [range], &call.body),
        Macro::OptionalMap | Macro::OptionalFlatMap => match range {
            Value::Optional(None) => Ok(range),
            Value::Optional(Some(value)) => {
                let result = evaluation.within(&call.variables, [*value], &call.body)?;
                Ok(if call.kind == Macro::OptionalMap { Value::some(result) } else { result })
            }
            _ => Err(NO_OVERLOAD),
        },
        Macro::All => test(evaluation, call, &range, false),
        Macro::Exists => test(evaluation, call, &range, true),
        Macro::ExistsOne => exists_one(evaluation, call, &range),
        Macro::Filter => filter(evaluation, call, &range),
        Macro::Map => map(evaluation, call, &range),
        Macro::TransformMap | Macro::TransformMapEntry => transform_map(evaluation, call, &range),
        Macro::SortBy => sort_by(evaluation, call, &range),
    }
}

type Items<'a> = Box<dyn Iterator<Item = [Value; 2]> + 'a>;

/// Iterates over the values of the macro's variables, item by item. Lazy, because the macro may short-circuit.
fn items<'a>(call: &MacroCall, range: &'a Value) -> Result<Items<'a>, EvalError> {
    let is_single = call.variables.len() == 1;
    let items: Items<'a> = match range {
        Value::List(list) if is_single => Box::new(list.iter().map(|item| [item.clone(), Value::Null])),
        Value::List(list) => {
            Box::new(list.iter().zip(0..).map(|(item, index)| [Value::Int(index), item.clone()]))
        }
        Value::Map(map) => Box::new(map.iter().map(|(key, value)| [key.value(), value.clone()])),
        _ => return Err(NO_OVERLOAD),
    };
    Ok(items)
}

fn is_true(
    evaluation: &mut Evaluation<'_>,
    call: &MacroCall,
    item: [Value; 2],
    body: &Expr,
) -> Result<bool, EvalError> {
    match evaluation.within(&call.variables, item, body)? {
        Value::Bool(flag) => Ok(flag),
        _ => Err(NO_OVERLOAD),
    }
}

/// Evaluates the body until an item gives `deciding`: `false` for `all`, `true` for `exists`. As in CEL, an
/// error matters only if no other item decides; then the first one is returned.
fn test(evaluation: &mut Evaluation<'_>, call: &MacroCall, range: &Value, deciding: bool) -> Evaluated {
    let mut failure = None;
    for item in items(call, range)? {
        match is_true(evaluation, call, item, &call.body) {
            Ok(flag) if flag == deciding => return Ok(Value::Bool(deciding)),
            Ok(_) => (),
            Err(EvalError::TooExpensive) => return Err(EvalError::TooExpensive),
            Err(error) => {
                failure.get_or_insert(error);
            }
        }
    }
    failure.map_or(Ok(Value::Bool(!deciding)), Err)
}

fn exists_one(evaluation: &mut Evaluation<'_>, call: &MacroCall, range: &Value) -> Evaluated {
    let mut count = 0;
    for item in items(call, range)? {
        count += usize::from(is_true(evaluation, call, item, &call.body)?);
    }
    Ok(Value::Bool(count == 1))
}

fn filter(evaluation: &mut Evaluation<'_>, call: &MacroCall, range: &Value) -> Evaluated {
    let mut kept = Vec::new();
    for item in items(call, range)? {
        if is_true(evaluation, call, item.clone(), &call.body)? {
            let [item, _] = item;
            kept.push(item);
        }
    }
    Ok(Value::list(kept))
}

fn map(evaluation: &mut Evaluation<'_>, call: &MacroCall, range: &Value) -> Evaluated {
    let mut result = Vec::new();
    for item in items(call, range)? {
        if let Some(filter) = &call.filter
            && !is_true(evaluation, call, item.clone(), filter)?
        {
            continue;
        }
        result.push(evaluation.within(&call.variables, item, &call.body)?);
    }
    Ok(Value::list(result))
}

fn transform_map(evaluation: &mut Evaluation<'_>, call: &MacroCall, range: &Value) -> Evaluated {
    let mut result = BTreeMap::new();
    for item in items(call, range)? {
        if let Some(filter) = &call.filter
            && !is_true(evaluation, call, item.clone(), filter)?
        {
            continue;
        }
        if call.kind == Macro::TransformMap {
            let Some(key) = Key::of(&item[0]) else { return failed("unsupported key type") };
            result.insert(key, evaluation.within(&call.variables, item, &call.body)?);
            continue;
        }
        let Value::Map(entries) = evaluation.within(&call.variables, item, &call.body)? else {
            return Err(NO_OVERLOAD);
        };
        evaluation.budget.charge(entries.len() as u64)?;
        for (key, value) in entries.iter() {
            if result.insert(key.clone(), value.clone()).is_some() {
                return failed(format!("insert failed: key {key} already exists"));
            }
        }
    }
    Ok(Value::Map(Arc::new(result)))
}

fn sort_by(evaluation: &mut Evaluation<'_>, call: &MacroCall, range: &Value) -> Evaluated {
    let (mut keys, mut sorted) = (Vec::new(), Vec::new());
    for item in items(call, range)? {
        let key = evaluation.within(&call.variables, item.clone(), &call.body)?;
        evaluation.budget.charge(key.weight())?;
        keys.push(key);
        let [item, _] = item;
        sorted.push(item);
    }
    lists::sorted(&sorted, &keys)
}
