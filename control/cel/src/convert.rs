//! Conversions between types: `int(…)`, `string(…)`, ….

use super::{
    EvalError, NO_OVERLOAD, Value, eval::Evaluated, failed, kubernetes_types::KubernetesValue, numbers, time,
};

/// The conversion functions. Conversions of literals are tried at compile time (see `literals`).
pub const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

/// Converts `input` to the type called `to`.
pub fn convert(to: &str, input: &Value) -> Evaluated {
    match to {
        "bool" => to_bool(input),
        "bytes" => match input {
            Value::Bytes(_) => Ok(input.clone()),
            Value::String(text) => Ok(Value::Bytes(text.as_bytes().into())),
            _ => Err(NO_OVERLOAD),
        },
        "double" => to_double(input),
        "int" => to_int(input),
        "string" => to_string(input),
        "uint" => to_uint(input),
        "type" => Ok(Value::Type(input.type_name())),
        "dyn" => Ok(input.clone()),
        _ => time::convert(to, input),
    }
}

fn no_such(to: &str) -> EvalError {
    EvalError::Failed(format!("type conversion error from 'string' to '{to}'"))
}

fn to_bool(input: &Value) -> Evaluated {
    match input {
        Value::Bool(_) => Ok(input.clone()),
        Value::String(text) => match &**text {
            "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(Value::Bool(false)),
            _ => Err(no_such("bool")),
        },
        _ => Err(NO_OVERLOAD),
    }
}

fn to_double(input: &Value) -> Evaluated {
    match input {
        Value::Double(_) => Ok(input.clone()),
        Value::Int(number) => Ok(Value::Double(*number as f64)),
        Value::Uint(number) => Ok(Value::Double(*number as f64)),
        Value::String(text) => {
            numbers::parse_double(text).map(Value::Double).ok_or_else(|| no_such("double"))
        }
        _ => Err(NO_OVERLOAD),
    }
}

fn to_int(input: &Value) -> Evaluated {
    /// 2^63, the smallest number that overflows an int.
    const END: f64 = 9_223_372_036_854_775_808.0;
    let too_large = || EvalError::Failed("integer overflow".into());
    match input {
        Value::Int(_) => Ok(input.clone()),
        Value::Uint(number) => i64::try_from(*number).map(Value::Int).map_err(|_| too_large()),
        Value::Double(number) if number.abs() < END => Ok(Value::Int(*number as i64)),
        Value::Double(_) => Err(too_large()),
        Value::String(text) => text.parse().map(Value::Int).map_err(|_| no_such("int")),
        Value::Timestamp(time) => Ok(Value::Int(time.seconds())),
        Value::Duration(duration) => {
            i64::try_from(duration.as_nanos()).map(Value::Int).map_err(|_| too_large())
        }
        _ => Err(NO_OVERLOAD),
    }
}

fn to_uint(input: &Value) -> Evaluated {
    /// 2^64, the smallest number that overflows a uint.
    const END: f64 = 18_446_744_073_709_551_616.0;
    let too_large = || EvalError::Failed("unsigned integer overflow".into());
    match input {
        Value::Uint(_) => Ok(input.clone()),
        Value::Int(number) => u64::try_from(*number).map(Value::Uint).map_err(|_| too_large()),
        Value::Double(number) if (0.0..END).contains(number) => Ok(Value::Uint(*number as u64)),
        Value::Double(_) => Err(too_large()),
        // Go's `ParseUint` refuses a sign.
        Value::String(text) if text.starts_with('+') => Err(no_such("uint")),
        Value::String(text) => text.parse().map(Value::Uint).map_err(|_| no_such("uint")),
        _ => Err(NO_OVERLOAD),
    }
}

fn to_string(input: &Value) -> Evaluated {
    match input {
        Value::String(_) => Ok(input.clone()),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(Value::text(text)),
            Err(_) => failed("invalid UTF-8 in bytes, cannot convert to string"),
        },
        Value::Bool(_)
        | Value::Int(_)
        | Value::Uint(_)
        | Value::Double(_)
        | Value::Timestamp(_)
        | Value::Duration(_) => Ok(Value::text(input.to_string())),
        Value::Kubernetes(inner) if matches!(**inner, KubernetesValue::Ip(_) | KubernetesValue::Cidr(_)) => {
            Ok(Value::text(input.to_string()))
        }
        _ => Err(NO_OVERLOAD),
    }
}
