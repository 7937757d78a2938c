//! The decisions that the profile can make about a field.

use std::fmt;

/// The rules for one of the API's types.
#[derive(Debug)]
pub(crate) struct ObjectRules {
    pub name: &'static str,
    /// Names of fields, separated by spaces, with their rule.
    pub fields: &'static [(&'static str, Rule)],
}

/// The values that a field may have. The rule of a list applies to each of its items.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rule {
    /// Any valid value. Not for fields that have fields of their own.
    Any,
    /// Only the values that mean "not set": `false`, 0 and the empty string.
    Refused,
    /// One of these strings or booleans, or the empty string, which means the default.
    OneOf(&'static [&'static str]),
    /// One of these strings. The field must be set.
    Required(&'static [&'static str]),
    Except(&'static str),
    /// Both bounds are included.
    Range(i64, i64),
    /// A map with only these keys.
    Keys(&'static [&'static str]),
    OwnNamespace,
    Object(&'static ObjectRules),
}

impl ObjectRules {
    /// Each field with its rule.
    pub fn rules(&self) -> impl Iterator<Item = (&'static str, Rule)> {
        self.fields.iter().flat_map(|(names, rule)| names.split_whitespace().map(|name| (name, *rule)))
    }
}

impl fmt::Display for Rule {
    /// Completes a sentence that begins with the field's name.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => write!(formatter, "may have any value"),
            Self::Refused => write!(formatter, "must not be set"),
            Self::OneOf(values) => write!(formatter, "may only be {}", values.join(" or ")),
            Self::Required(values) => write!(formatter, "must be {}", values.join(" or ")),
            Self::Except(value) => write!(formatter, "must not be {value}"),
            Self::Range(low, high) => write!(formatter, "must be from {low} to {high}"),
            Self::Keys(keys) => write!(formatter, "may only have {}", keys.join(", ")),
            Self::OwnNamespace => write!(formatter, "may only name the tenant's own namespace"),
            Self::Object(rules) => write!(formatter, "must follow the rules for {}", rules.name),
        }
    }
}
