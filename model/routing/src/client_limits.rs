//! The limits that a route's annotations set for its clients.

use std::{collections::BTreeMap, num::NonZeroU32};

use naru_model::quantity::Quantity;
use serde::{Deserialize, Serialize};

pub const BODY_SIZE: &str = "gateway.naru.dev/max-body-size";
pub const REQUESTS: &str = "gateway.naru.dev/max-requests-per-client";
pub const CONNECTIONS: &str = "gateway.naru.dev/max-connections-per-client";
pub const ANNOTATIONS: [&str; 3] = [BODY_SIZE, REQUESTS, CONNECTIONS];

/// The valid values, in words that fit after "must be".
pub const BODY_SIZE_FORMAT: &str = "a size above zero, such as 64Ki or 10Mi";
pub const REQUESTS_FORMAT: &str =
    "a number above zero per second, minute or hour, such as 20/s, 600/m or 1000/h";
pub const CONNECTIONS_FORMAT: &str = "a number above zero";

/// The limits of one route. `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteLimits {
    pub body_bytes: Option<u64>,
    pub requests: Option<Rate>,
    pub connections: Option<NonZeroU32>,
}

/// A number of requests in a period. A client may send all of them at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rate {
    pub count: NonZeroU32,
    pub period: RatePeriod,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RatePeriod {
    Second,
    Minute,
    Hour,
}

impl RouteLimits {
    /// Ignores invalid values, which the API server refuses.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Self {
        let text = |name: &str| annotations.get(name).map(String::as_str);
        Self {
            body_bytes: text(BODY_SIZE).and_then(parse_body_size),
            requests: text(REQUESTS).and_then(parse_rate),
            connections: text(CONNECTIONS).and_then(parse_count),
        }
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Parses a size into bytes. The suffix `m` is refused: it means megabytes to nginx, and thousandths here.
pub fn parse_body_size(text: &str) -> Option<u64> {
    let size = text.parse::<Quantity>().ok().filter(|size| size.is_whole() && !text.ends_with('m'))?;
    u64::try_from(size.value()).ok().filter(|bytes| *bytes > 0)
}

/// Parses a rate such as `600/m`.
pub fn parse_rate(text: &str) -> Option<Rate> {
    let (count, unit) = text.split_once('/')?;
    let period = match unit {
        "s" => RatePeriod::Second,
        "m" => RatePeriod::Minute,
        "h" => RatePeriod::Hour,
        _ => return None,
    };
    Some(Rate { count: parse_count(count)?, period })
}

pub fn parse_count(text: &str) -> Option<NonZeroU32> {
    text.parse().ok()
}
