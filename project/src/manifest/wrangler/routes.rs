//! A Worker's exposure at Cloudflare: <https://developers.cloudflare.com/workers/configuration/routing/>
//!
//! Routes do not become hosts, since their names still lead to Cloudflare, and every environment would inherit them.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    keys::{Keys, take},
    other_keys::OtherKeys,
};
use crate::manifest::declared::DefaultUrl;

/// Removes `workers_dev`, `routes` and `route` from `keys`. The default URL stands for that of workers.dev.
pub fn take_default_url(keys: &mut Keys, others: &mut OtherKeys) -> anyhow::Result<DefaultUrl> {
    let workers_dev: Option<bool> = take(keys, "workers_dev")?;
    let (list, single): (Option<Vec<Value>>, Value) = (take(keys, "routes")?, take(keys, "route")?);
    let (key, mut routes) = list.map_or(("route", vec![single]), |list| ("routes", list));
    routes.retain(|route| !pattern(route).is_empty() && route["enabled"] != false);
    if routes.is_empty() {
        return Ok(if workers_dev == Some(false) { DefaultUrl::Forbidden } else { DefaultUrl::Allowed });
    }
    // Beside routes, wrangler switches workers.dev off by default. Then the paths outside of them get no requests.
    let has_all_paths = workers_dev == Some(true) || routes.iter().any(has_all_paths);
    let keys = if has_all_paths { &mut others.harmless } else { &mut others.unsupported };
    keys.insert(key.into());
    Ok(if workers_dev == Some(false) { DefaultUrl::ReplacedByHosts } else { DefaultUrl::Allowed })
}

/// The hosts of the routes in `keys`.
pub fn hosts(keys: &Keys) -> BTreeSet<String> {
    let list = keys.get("routes").and_then(Value::as_array).into_iter().flatten();
    let addresses = list.chain(keys.get("route")).map(address);
    let hosts = addresses.filter_map(|address| address.split(['/', '*']).next());
    hosts.filter(|host| !host.is_empty()).map(str::to_ascii_lowercase).collect()
}

/// The pattern without a scheme.
fn address(route: &Value) -> &str {
    let pattern = pattern(route);
    pattern.split_once("://").map_or(pattern, |(_, address)| address)
}

fn pattern(route: &Value) -> &str {
    route.get("pattern").unwrap_or(route).as_str().unwrap_or_default()
}

fn has_all_paths(route: &Value) -> bool {
    let address = address(route);
    route["custom_domain"] == true
        || address.split_once('/').map_or(address.ends_with('*'), |(_, path)| path == "*")
}
