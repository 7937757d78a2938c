//! The rules of an application's HTTPRoute for its paths, redirects and logins.
//!
//! All are in one route, so that they take effect together. Where its hosts differ, each match names one in the header `Host`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::leads_to;
use crate::{Address, Addresses, Login, manifest::items, names::ApplicationName, objects::SERVICE_PORT};

/// Begins the names of the rules that are written here.
const PREFIX: &str = "naru-";
/// The headers that a login service gets in any case. Gateways add `Host` and `Authorization`.
const REQUEST_HEADERS: [&str; 5] =
    ["accept", "cookie", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto"];

/// Replaces the rules that lead to the application with those for its addresses. They keep what users have added to the last.
pub(super) fn replace(rules: &mut Vec<Value>, name: &ApplicationName, addresses: &Addresses) {
    let is_plain = addresses.logins.is_empty()
        && addresses.redirected.is_empty()
        && addresses.served.iter().all(|address| address.path == "/");
    if is_plain && !rules.iter().any(is_own) {
        return;
    }
    let own = rules.iter().rposition(|rule| is_own(rule) && leads_to(rule, name));
    let Some(index) = own.or_else(|| rules.iter().rposition(|rule| leads_to(rule, name))) else { return };
    let mut template = rules.remove(index);
    let is_written_here = |filter: &Value| {
        template["name"].as_str().is_some_and(|name| name.starts_with("naru-login")) && is_login(filter)
    };
    let filters: Vec<_> =
        items(&template["filters"]).filter(|filter| !is_written_here(filter)).cloned().collect();
    if let Some(fields) = template.as_object_mut() {
        fields.retain(|field, _| field != "name" && field != "filters");
    }
    rules.retain(|rule| !is_own(rule));
    let hosts = addresses.hosts();
    let rule = |label: &str, covered: &[Address], login: Option<&Login>| {
        let mut rule = template.clone();
        rule["matches"] = matches(covered, &hosts);
        if !is_plain {
            rule["name"] = json!(format!("{PREFIX}{label}"));
        }
        let filters: Vec<_> = login.map(filter).into_iter().chain(filters.iter().cloned()).collect();
        if !filters.is_empty() {
            rule["filters"] = json!(filters);
        }
        rule
    };
    if let (Some(first), [_, ..]) = (hosts.first(), &addresses.redirected[..]) {
        let redirect =
            json!({ "type": "RequestRedirect", "requestRedirect": { "hostname": first, "statusCode": 308 } });
        let matches = matches(&addresses.redirected, &hosts);
        rules.push(json!({ "name": format!("{PREFIX}redirect"), "matches": matches, "filters": [redirect] }));
    }
    let mut taken = BTreeSet::new();
    let guarded = addresses.logins.iter().map(|(login, covered)| (Some(login), covered));
    for (index, (login, covered)) in guarded.chain([(None, &addresses.served)]).enumerate() {
        let covered: Vec<_> = covered.iter().filter(|address| taken.insert(*address)).cloned().collect();
        if !covered.is_empty() {
            let label = if login.is_some() { format!("login-{index}") } else { "open".into() };
            rules.push(rule(&label, &covered, login));
        }
    }
}

pub(super) fn is_own(rule: &Value) -> bool {
    rule["name"].as_str().is_some_and(|name| name.starts_with(PREFIX))
}

fn is_login(filter: &Value) -> bool {
    filter["type"] == "ExternalAuth" || filter["extensionRef"]["kind"] == "Secret"
}

/// They have the API's defaults, so that they equal the stored ones.
fn matches(covered: &[Address], hosts: &[String]) -> Value {
    let mut matches = Vec::new();
    for Address { host, path } in covered {
        let mut found = json!({ "path": { "type": "PathPrefix", "value": path } });
        if !hosts.iter().all(|host| covered.iter().any(|other| other.host == *host && other.path == *path)) {
            found["headers"] = json!([{ "type": "Exact", "name": "Host", "value": host }]);
        }
        if !matches.contains(&found) {
            matches.push(found);
        }
    }
    json!(matches)
}

fn filter(login: &Login) -> Value {
    let Some(service) = &login.service else {
        let secret = json!({ "group": "", "kind": "Secret", "name": login.passwords });
        return json!({ "type": "ExtensionRef", "extensionRef": secret });
    };
    let set = |names: &[String]| names.iter().map(|name| name.to_ascii_lowercase()).collect::<BTreeSet<_>>();
    let mut request_headers = set(&login.request_headers);
    request_headers.extend(REQUEST_HEADERS.map(String::from));
    let mut http =
        json!({ "allowedHeaders": request_headers, "allowedResponseHeaders": set(&login.response_headers) });
    if let Some(prefix) = &login.prefix {
        http["path"] = json!(prefix);
    }
    let backend = json!({ "group": "", "kind": "Service", "name": service, "port": SERVICE_PORT });
    json!({ "type": "ExternalAuth", "externalAuth": { "protocol": "HTTP", "backendRef": backend, "http": http } })
}
