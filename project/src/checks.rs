//! Checks the values of an application's settings, for flags and `naru.toml` alike. Each function returns the value as the
//! API has it.

use jiff::SignedDuration;
use naru_application::addresses::{ADDRESS_FORMAT, Address, PATH_FORMAT, is_host, is_path};
use naru_model::{
    duration::{go, parse_go},
    quantity::Quantity,
    validation::names::is_dns1123_subdomain,
};

/// A host name, perhaps with a path.
pub fn host(text: &str) -> Result<String, String> {
    let Address { host, path } = Address::new(text);
    let address = Address { host: host.to_ascii_lowercase(), path }.to_string();
    Address::is_valid(&address).then_some(address).ok_or_else(|| format!("must be {ADDRESS_FORMAT}"))
}

pub fn host_name(text: &str) -> Result<String, String> {
    let host = text.to_ascii_lowercase();
    is_host(&host)
        .then_some(host)
        .ok_or_else(|| "must be a DNS name without scheme, port or path, such as www.example.com".into())
}

pub fn path_prefix(text: &str) -> Result<String, String> {
    let path = if text.len() > 1 { text.trim_end_matches('/') } else { text };
    is_path(path).then(|| path.to_owned()).ok_or_else(|| format!("must be {PATH_FORMAT}"))
}

pub fn object_name(text: &str) -> Result<String, String> {
    is_dns1123_subdomain(text)
        .then(|| text.to_owned())
        .ok_or_else(|| "must be lower-case letters, digits, '-' and '.'".into())
}

pub fn timeout(text: &str) -> Result<String, String> {
    Ok(go(positive_duration(text)?))
}

pub fn idle_timeout(text: &str) -> Result<String, String> {
    if positive_duration(text)?.as_secs() == 0 { Err("must be at least 1s".into()) } else { timeout(text) }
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

pub fn asset_base(text: &str) -> Result<String, String> {
    let base = format!("{}/", text.trim_end_matches('/'));
    (text == "/" || naru_wasm_settings::is_asset_base(&base))
        .then_some(base)
        .ok_or_else(|| "must be / or a path such as /shop/, of letters, digits and -._~".into())
}

/// Parses the path of a directory in a container. Returns it without needless slashes and dots.
pub fn container_dir(text: &str) -> Result<String, String> {
    let names: Vec<_> = text.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
    let is_valid = text.starts_with('/') && !names.is_empty() && !names.contains(&"..");
    is_valid
        .then(|| format!("/{}", names.join("/")))
        .ok_or_else(|| "must be an absolute path, such as /data".into())
}

fn positive_duration(text: &str) -> Result<SignedDuration, String> {
    let duration = parse_go(text).map_err(|error| error.to_string())?;
    if duration.is_positive() { Ok(duration) } else { Err("must be above zero".into()) }
}

/// Whether the name ends in `.sql`, in any case.
pub fn is_sql(path: impl AsRef<std::path::Path>) -> bool {
    path.as_ref().extension().is_some_and(|extension| extension.eq_ignore_ascii_case("sql"))
}
