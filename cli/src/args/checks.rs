//! Checks the values of an application's settings, for flags and `naru.toml` alike. Each function returns the value as the
//! API has it.

use jiff::SignedDuration;
use naru_model::{duration::go, quantity::Quantity, validation::names::is_dns1123_subdomain};

use super::values;

pub fn host(text: &str) -> Result<String, String> {
    let host = text.to_ascii_lowercase();
    let is_valid = is_dns1123_subdomain(&host) && host.parse::<std::net::IpAddr>().is_err();
    is_valid
        .then_some(host)
        .ok_or_else(|| "must be a DNS name without scheme or port, such as shop.example.com".into())
}

pub fn object_name(text: &str) -> Result<String, String> {
    values::name(text)
}

pub fn timeout(text: &str) -> Result<String, String> {
    Ok(go(SignedDuration::try_from(values::duration(text)?).unwrap_or(SignedDuration::MAX)))
}

pub fn idle_timeout(text: &str) -> Result<String, String> {
    if values::duration(text)?.as_secs() == 0 { Err("must be at least 1s".into()) } else { timeout(text) }
}

/// The minimum catches `128` and `128m` for `128Mi`.
pub fn size(text: &str) -> Result<String, String> {
    let size = text.parse::<Quantity>().ok().filter(|size| size.value() >= 1_000_000);
    size.map(|size| size.to_string())
        .ok_or_else(|| "must be a size of at least 1M, such as 128Mi or 1Gi".into())
}

pub fn cores(text: &str) -> Result<String, String> {
    let cores = text.parse::<Quantity>().ok().filter(|cores| cores.milli_value() > 0);
    cores.map(|cores| cores.to_string()).ok_or_else(|| "must be a number of cores, such as 2 or 500m".into())
}

pub fn url_path(text: &str) -> Result<String, String> {
    text.starts_with('/').then(|| text.to_owned()).ok_or_else(|| "must begin with /".into())
}
