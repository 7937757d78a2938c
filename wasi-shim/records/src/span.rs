//! One operation within a trace, as OpenTelemetry defines it.

use std::{borrow::Cow, fmt};

use crate::{Period, SpanId, Timestamp};

pub type Attribute = (Cow<'static, str>, Value);

#[derive(Debug, Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Span {
    pub id: SpanId,
    pub parent: Option<SpanId>,
    pub name: Cow<'static, str>,
    pub kind: SpanKind,
    pub period: Period,
    /// Why the operation failed. May be empty.
    pub error: Option<String>,
    pub attributes: Vec<Attribute>,
    pub events: Vec<SpanEvent>,
    /// The guest's library that made the span. `None` for the host's spans.
    pub scope: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum SpanKind {
    #[default]
    Internal,
    Server,
    Client,
    Producer,
    Consumer,
}

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct SpanEvent {
    pub name: String,
    pub time: Timestamp,
    pub attributes: Vec<Attribute>,
}

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Value {
    Text(Cow<'static, str>),
    Integer(i64),
    Float(f64),
    Flag(bool),
}

impl Span {
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        self.attributes.push((key.into(), value.into()));
    }

    /// The memory that the span takes, in bytes.
    pub fn size(&self) -> usize {
        let texts = self.error.iter().chain(&self.scope).map(String::len).sum::<usize>() + self.name.len();
        let event_bytes = |event: &SpanEvent| {
            size_of::<SpanEvent>() + event.name.len() + size_of_attributes(&event.attributes)
        };
        size_of::<Self>()
            + texts
            + size_of_attributes(&self.attributes)
            + self.events.iter().map(event_bytes).sum::<usize>()
    }
}

fn size_of_attributes(attributes: &[Attribute]) -> usize {
    let value_bytes = |value: &Value| if let Value::Text(text) = value { text.len() } else { 0 };
    attributes.iter().map(|(key, value)| size_of::<Attribute>() + key.len() + value_bytes(value)).sum()
}

/// The start of `text`, of at most `max` bytes.
pub fn truncated(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}

impl From<&'static str> for Value {
    fn from(text: &'static str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<u16> for Value {
    fn from(number: u16) -> Self {
        Self::Integer(number.into())
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }
}

impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => text.fmt(formatter),
            Self::Integer(number) => number.fmt(formatter),
            Self::Float(number) => number.fmt(formatter),
            Self::Flag(flag) => flag.fmt(formatter),
        }
    }
}
