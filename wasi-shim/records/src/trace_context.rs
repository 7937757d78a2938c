//! A span's place in a trace, the header `traceparent` that carries it, and the choice of the traces to export.
//!
//! Specification: <https://www.w3.org/TR/trace-context/>

use std::fmt;

use http::{HeaderMap, HeaderName, HeaderValue};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The length of a `traceparent` of version 0. Later versions may add fields.
const HEADER_LENGTH: usize = 55;
/// W3C Trace Context expects only the last 7 bytes of a trace ID to be random.
const RANDOM_BITS: u32 = 56;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TraceId(pub u128);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SpanId(pub u64);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TraceContext {
    pub trace_id: TraceId,
    pub span_id: SpanId,
    /// Whether the trace is exported. `None` if it has not passed anything that exports traces.
    pub is_sampled: Option<bool>,
}

/// Decides which traces are exported.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Sampler {
    /// The share of traces, from 0 to 1.
    pub ratio: f64,
    /// Whether a caller's decision takes precedence.
    pub is_parent_based: bool,
}

impl TraceId {
    pub fn random() -> Self {
        Self(rand::random::<u128>().max(1))
    }

    /// Parses 32 hexadecimal digits in lower case that are not all zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        hexadecimal(text, 32).filter(|id| *id != 0).map(Self)
    }
}

impl SpanId {
    pub fn random() -> Self {
        Self(rand::random::<u64>().max(1))
    }

    /// Parses 16 hexadecimal digits in lower case that are not all zero.
    pub fn parse(text: &[u8]) -> Option<Self> {
        hexadecimal(text, 16).filter(|id| *id != 0).map(|id| Self(id as u64))
    }

    /// The ID of a span that is only made when its record is read.
    pub(crate) fn derived(self, number: u64) -> Self {
        Self(self.0.wrapping_add(number).max(1))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

impl TraceContext {
    /// The context of a new span below `parent`, or at the root of a new trace.
    pub fn below(parent: Option<Self>, sampler: Option<Sampler>) -> Self {
        let trace_id = parent.map_or_else(TraceId::random, |parent| parent.trace_id);
        let is_parent_sampled = parent.and_then(|parent| parent.is_sampled);
        let is_sampled =
            sampler.map(|sampler| sampler.samples(trace_id, is_parent_sampled)).or(is_parent_sampled);
        Self { trace_id, span_id: SpanId::random(), is_sampled }
    }

    /// `None` unless there is exactly one `traceparent`, and it is valid.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(TRACEPARENT).iter();
        let (known, rest) = values.next()?.as_bytes().split_at_checked(HEADER_LENGTH)?;
        let mut fields = known.split(|byte| *byte == b'-');
        let version = hexadecimal(fields.next()?, 2).filter(|version| *version != 0xff)?;
        let (trace_id, span_id) = (TraceId::parse(fields.next()?)?, SpanId::parse(fields.next()?)?);
        let flags = hexadecimal(fields.next()?, 2)?;
        let is_valid = values.next().is_none() && (rest.is_empty() || version > 0 && rest[0] == b'-');
        is_valid.then_some(Self { trace_id, span_id, is_sampled: Some(flags & 1 == 1) })
    }

    /// Sets `traceparent`, unless sampling is undecided: the header would keep the receiver from tracing on its own.
    pub fn write_to(self, headers: &mut HeaderMap) {
        let Some(is_sampled) = self.is_sampled else { return };
        let value = format!("00-{}-{}-0{}", self.trace_id, self.span_id, u8::from(is_sampled));
        // A full map stays as it is.
        let _ = headers.try_insert(TRACEPARENT, HeaderValue::try_from(value).expect("digits and hyphens"));
    }
}

impl Sampler {
    fn samples(self, trace_id: TraceId, is_parent_sampled: Option<bool>) -> bool {
        let range = 1_u64 << RANDOM_BITS;
        let by_ratio = || trace_id.0 as u64 % range < (self.ratio * range as f64) as u64;
        is_parent_sampled.filter(|_| self.is_parent_based).unwrap_or_else(by_ratio)
    }
}

fn hexadecimal(text: &[u8], digits: usize) -> Option<u128> {
    let digit = |byte: u8| char::from(byte).to_digit(16).filter(|_| !byte.is_ascii_uppercase());
    let text = Some(text).filter(|text| text.len() == digits)?;
    text.iter().try_fold(0, |number: u128, byte| Some(number << 4 | u128::from(digit(*byte)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = "00-0123456789abcdef0123456789abcdef-00000000000000a7-01";

    fn parse(values: &[&str]) -> Option<TraceContext> {
        TraceContext::from_headers(
            &values.iter().map(|value| (TRACEPARENT, value.parse().unwrap())).collect(),
        )
    }

    #[test]
    fn a_valid_header_is_written_as_it_was_read() {
        let mut headers = HeaderMap::new();
        parse(&[VALID]).unwrap().write_to(&mut headers);
        assert_eq!(headers[TRACEPARENT], VALID);
        assert_eq!(parse(&[&format!("01{}-more", &VALID[2..])]), parse(&[VALID]));
    }

    #[test]
    fn invalid_headers_are_ignored() {
        for invalid in [
            String::new(),
            VALID[1..].into(),
            VALID.to_uppercase(),
            format!("{VALID}-more"),
            format!("ff{}", &VALID[2..]),
            VALID.replace("a7", "00"),
            VALID.replace("0123456789abcdef", "0000000000000000"),
            VALID.replace("-00000", "-+0000"),
            "-".repeat(HEADER_LENGTH),
        ] {
            assert_eq!(parse(&[&invalid]), None, "{invalid}");
        }
        assert_eq!(parse(&[VALID, VALID]), None);
    }

    #[test]
    fn a_sampler_takes_its_share_of_traces_or_follows_the_caller() {
        let count = |ratio, is_parent_based, parent| {
            let sampler = Some(Sampler { ratio, is_parent_based });
            (0..10_000).filter(|_| TraceContext::below(parent, sampler).is_sampled == Some(true)).count()
        };
        assert_eq!((count(0.0, true, None), count(1.0, true, None)), (0, 10_000));
        assert!((750..1250).contains(&count(0.1, true, None)));
        assert_eq!((count(0.0, true, parse(&[VALID])), count(0.0, false, parse(&[VALID]))), (10_000, 0));
    }
}
