//! String formatting: `'%s of %d'.format([…])`.
//!
//! Numbers with a decimal point have commas between thousands; values inside lists and maps are written as
//! CEL literals. cel-go does the same in the library version that Kubernetes uses.

use super::{Budget, EvalError, Type, Value, eval::Evaluated, failed, numbers, text::quote, value::Key};

/// Digits after the decimal point if the format does not set a precision.
const PRECISION: usize = 6;
/// The most digits after the decimal point; a higher precision is cut to this.
const MAX_PRECISION: usize = 255;

/// A segment of a format string.
#[derive(Debug, PartialEq)]
pub enum Part<'a> {
    Text(&'a str),
    /// A placeholder, with the index of its argument.
    Clause(usize, Clause),
}

/// A placeholder without its percent sign: `s`, `.2f`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Clause {
    verb: char,
    precision: Option<usize>,
}

/// Splits `format` into its parts, given the number of arguments. Ends after the first error.
pub fn parts(format: &str, arguments: usize) -> Parts<'_> {
    Parts { rest: format, seen: 0, arguments }
}

pub struct Parts<'a> {
    rest: &'a str,
    /// Placeholders found so far.
    seen: usize,
    arguments: usize,
}

impl<'a> Iterator for Parts<'a> {
    type Item = Result<Part<'a>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        if let Some(rest) = self.rest.strip_prefix("%%") {
            self.rest = rest;
            return Some(Ok(Part::Text("%")));
        }
        let Some(rest) = self.rest.strip_prefix('%') else {
            let (text, rest) = self.rest.split_at(self.rest.find('%').unwrap_or(self.rest.len()));
            self.rest = rest;
            return Some(Ok(Part::Text(text)));
        };
        let index = self.seen;
        self.seen += 1;
        self.rest = "";
        if index >= self.arguments {
            return Some(Err(format!("index {index} out of range")));
        }
        Some(match clause(rest) {
            Ok((clause, rest)) => {
                self.rest = rest;
                Ok(Part::Clause(index, clause))
            }
            Err(problem) => Err(problem),
        })
    }
}

/// Parses the placeholder at the start of `text`; also returns the rest.
fn clause(text: &str) -> Result<(Clause, &str), String> {
    const WRONG: &str = "could not parse formatting clause";
    let (precision, rest) =
        precision(text).map_err(|problem| format!("{WRONG}: error while parsing precision: {problem}"))?;
    match rest.chars().next() {
        None => Err("unexpected end of string".into()),
        Some(verb @ ('s' | 'd' | 'f' | 'e' | 'b' | 'x' | 'X' | 'o')) => {
            Ok((Clause { verb, precision }, &rest[1..]))
        }
        Some(other) => Err(format!("{WRONG}: unrecognized formatting clause \"{other}\"")),
    }
}

/// Parses an optional precision such as `.2`; also returns the rest.
fn precision(text: &str) -> Result<(Option<usize>, &str), String> {
    let Some(text) = text.strip_prefix('.') else { return Ok((None, text)) };
    let (digits, rest) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    if rest.is_empty() {
        return Err("could not find end of precision specifier".into());
    }
    match digits.parse() {
        Ok(precision) => Ok((Some(precision), rest)),
        Err(_) => Err(format!(
            "error while converting precision to integer: strconv.Atoi: parsing {digits:?}: invalid syntax"
        )),
    }
}

impl Clause {
    /// Whether the placeholder accepts a value of that type.
    pub fn takes(&self, type_: &Type) -> bool {
        let is_whole = matches!(type_, Type::Int | Type::Uint);
        match type_ {
            Type::Dyn | Type::Undetermined => true,
            Type::String => matches!(self.verb, 's' | 'f' | 'e' | 'x' | 'X'),
            Type::Double => matches!(self.verb, 's' | 'f' | 'e'),
            Type::Bytes => matches!(self.verb, 's' | 'x' | 'X'),
            Type::Bool => matches!(self.verb, 's' | 'b'),
            Type::Object(_) | Type::Message(_) | Type::Kubernetes(_) | Type::Optional(_) => false,
            _ => self.verb == 's' || is_whole && !matches!(self.verb, 'f' | 'e'),
        }
    }

    /// The error for a value of a type that the placeholder does not accept.
    pub fn wrong_type(&self, type_name: &str) -> String {
        let takes = match self.verb {
            's' => {
                "string clause can only be used on strings, bools, bytes, ints, doubles, maps, lists, types, \
                 durations, and timestamps"
            }
            'd' => "decimal clause can only be used on integers",
            'f' => "fixed-point clause can only be used on doubles",
            'e' => "scientific clause can only be used on doubles",
            'b' => "only integers and bools can be formatted as binary",
            'o' => "octal clause can only be used on integers",
            _ => "only integers, byte buffers, and strings can be formatted as hex",
        };
        format!("error during formatting: {takes}, was given {type_name}")
    }

    fn write(&self, value: &Value) -> Result<String, EvalError> {
        let precision = self.precision.unwrap_or(PRECISION).min(MAX_PRECISION);
        Ok(match (self.verb, value) {
            ('s', Value::List(_) | Value::Map(_)) => written(value)?,
            ('s', Value::String(text)) => text.to_string(),
            ('s', Value::Bytes(bytes)) => match std::str::from_utf8(bytes) {
                Ok(text) => text.to_owned(),
                Err(_) => return failed("error during formatting: could not convert argument to string"),
            },
            ('s', Value::Optional(_) | Value::Kubernetes(_)) => {
                return failed(self.wrong_type(value.type_name()));
            }
            ('s', _) | ('d', Value::Int(_) | Value::Uint(_)) => value.to_string(),
            ('f' | 'e', Value::Double(_) | Value::String(_)) => {
                let number = match value {
                    Value::Double(number) => *number,
                    Value::String(text) => match &**text {
                        "NaN" => f64::NAN,
                        "Infinity" => f64::INFINITY,
                        "-Infinity" => f64::NEG_INFINITY,
                        _ => return failed(self.wrong_type("string")),
                    },
                    _ => return failed(self.wrong_type(value.type_name())),
                };
                // For `e`, the number after the point is the minimum width, not the precision.
                if self.verb == 'f' {
                    numbers::fixed(number, precision)
                } else {
                    numbers::scientific(number, precision)
                }
            }
            ('b', Value::Bool(flag)) => u8::from(*flag).to_string(),
            ('b' | 'o' | 'x' | 'X', Value::Int(number)) => self.in_base((*number).into()),
            ('b' | 'o' | 'x' | 'X', Value::Uint(number)) => self.in_base((*number).into()),
            ('x', Value::String(text)) => hex::encode(text.as_bytes()),
            ('X', Value::String(text)) => hex::encode_upper(text.as_bytes()),
            ('x', Value::Bytes(bytes)) => hex::encode(bytes),
            ('X', Value::Bytes(bytes)) => hex::encode_upper(bytes),
            _ => return failed(self.wrong_type(value.type_name())),
        })
    }

    fn in_base(&self, number: i128) -> String {
        let (sign, amount) = (if number < 0 { "-" } else { "" }, number.unsigned_abs());
        match self.verb {
            'b' => format!("{sign}{amount:b}"),
            'o' => format!("{sign}{amount:o}"),
            'x' => format!("{sign}{amount:x}"),
            _ => format!("{sign}{amount:X}"),
        }
    }
}

/// A value as a CEL literal.
fn written(value: &Value) -> Result<String, EvalError> {
    Ok(match value {
        Value::String(text) => quote(text),
        Value::Bytes(bytes) => format!("b{}", quote(&String::from_utf8_lossy(bytes))),
        Value::Double(number) if number.is_finite() => format!("{number:.PRECISION$}"),
        Value::Double(_) => quote(&value.to_string()),
        Value::Timestamp(_) => format!("timestamp(\"{value}\")"),
        Value::Duration(_) => format!("duration(\"{value}\")"),
        Value::List(items) => {
            let items = items.iter().map(written).collect::<Result<Vec<_>, _>>()?;
            format!("[{}]", items.join(", "))
        }
        Value::Map(map) => {
            let mut entries = Vec::with_capacity(map.len());
            for (key, value) in map.iter() {
                let key = match key {
                    Key::String(text) => quote(text),
                    other => other.to_string(),
                };
                entries.push((key, written(value)?));
            }
            entries.sort();
            let entries: Vec<String> =
                entries.into_iter().map(|(key, value)| format!("{key}:{value}")).collect();
            format!("{{{}}}", entries.join(", "))
        }
        Value::Optional(_) | Value::Kubernetes(_) => {
            return failed(format!(
                "error during formatting: no formatting function for {}",
                value.type_name()
            ));
        }
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Uint(_) | Value::Type(_) => value.to_string(),
    })
}

/// Fills `arguments` into `format`.
pub fn format(format: &str, arguments: &[Value], budget: &mut Budget) -> Evaluated {
    let mut result = String::new();
    for part in parts(format, arguments.len()) {
        let before = result.len();
        match part.map_err(EvalError::Failed)? {
            Part::Text(text) => result.push_str(text),
            Part::Clause(index, clause) => {
                budget.charge(arguments[index].weight())?;
                result.push_str(&clause.write(&arguments[index])?);
            }
        }
        budget.charge((result.len() - before) as u64 / 10)?;
    }
    Ok(Value::text(result))
}
