//! The bindings for rate limits: <https://developers.cloudflare.com/workers/runtime-apis/bindings/rate-limit/>

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::keys::{Keys, take};

#[derive(Clone, Deserialize)]
pub struct RateLimit {
    pub name: String,
    /// Bindings with the same one share their counts.
    pub namespace_id: String,
    pub simple: Rate,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Rate {
    limit: u32,
    /// In seconds.
    period: u32,
}

/// Removes `ratelimits`, and the same bindings under `unsafe`, where older projects have them.
pub(super) fn take_all(keys: &mut Keys) -> anyhow::Result<Vec<RateLimit>> {
    let mut entries: Vec<Value> = take(keys, "ratelimits")?;
    if let Some(Value::Array(others)) = keys.get_mut("unsafe").and_then(|table| table.get_mut("bindings")) {
        entries.extend(others.extract_if(.., |binding| binding["type"] == "ratelimit"));
    }
    let limits: Vec<RateLimit> =
        take(&mut Keys::from_iter([("ratelimits".into(), entries.into())]), "ratelimits")?;
    for RateLimit { name, simple, .. } in &limits {
        ensure!([10, 60].contains(&simple.period), "the `period` of the rate limit {name} must be 10 or 60");
    }
    Ok(limits)
}
