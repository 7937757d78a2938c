//! An application's HTTPRoute. It is untyped, so that an update keeps all fields that users have added.

mod rules;

use naru_routing::{
    COMPRESS, GATEWAY_GROUP, HttpMatch, HttpRoute, NamedMatch, TypedValue, client_limits, default_gateway,
    entrance,
};
use serde_json::{Value, json};

use crate::{
    Address, Addresses, ApplicationSpec,
    manifest::items,
    names::{ApplicationName, Track},
    objects::SERVICE_PORT,
};

/// The route that sends `canary_percent` of the requests for `addresses` to the canary. `None` leaves the canary out. All
/// else is as in `live`.
pub fn manifest(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    addresses: &Addresses,
    canary_percent: Option<i32>,
    live: Option<&Value>,
) -> Value {
    let mut route = live.cloned().unwrap_or_else(|| {
        let gateway = json!({
            "group": GATEWAY_GROUP, "kind": "Gateway",
            "namespace": default_gateway::NAMESPACE, "name": default_gateway::NAME,
        });
        json!({
            "apiVersion": format!("{GATEWAY_GROUP}/v1"), "kind": "HTTPRoute",
            "metadata": name.metadata(&name.name),
            "spec": { "parentRefs": [gateway] },
        })
    });
    let tls =
        spec.tls.as_ref().map_or_else(|| "acme".to_owned(), |tls| format!("secret/{}", tls.secret_name));
    route["metadata"]["annotations"][entrance::TLS] = json!(tls);
    set_options(&mut route["metadata"]["annotations"], spec);
    route["spec"]["hostnames"] = json!(addresses.hosts());
    let mut route = with_shares(name, canary_percent, route);
    if let Some(rules) = route["spec"]["rules"].as_array_mut() {
        rules::replace(rules, name, addresses);
    }
    route
}

/// Sets the canary's share in each rule that leads to the application. Adds one if there is none.
pub fn with_shares(name: &ApplicationName, canary_percent: Option<i32>, mut route: Value) -> Value {
    let mut rules: Vec<_> = items(&route["spec"]["rules"]).cloned().collect();
    let weights = [(Track::Stable, Some(100 - canary_percent.unwrap_or(0))), (Track::Canary, canary_percent)];
    let backends = |rule: &Value| -> Value {
        let backend = |(track, weight): (Track, Option<i32>)| {
            let service = name.name_of(track);
            let old = items(&rule["backendRefs"]).find(|backend| backend["name"] == service);
            let mut backend = old.cloned().unwrap_or_else(|| json!({ "name": service }));
            backend["port"] = json!(SERVICE_PORT);
            backend["weight"] = Value::from(weight?);
            Some(backend)
        };
        weights.into_iter().filter_map(backend).collect()
    };
    for rule in rules.iter_mut().filter(|rule| leads_to(rule, name)) {
        rule["backendRefs"] = backends(rule);
    }
    if !rules.iter().any(|rule| leads_to(rule, name)) {
        rules.push(json!({ "backendRefs": backends(&Value::Null) }));
    }
    route["spec"]["rules"] = Value::Array(rules);
    route
}

/// The annotation of a removed option becomes `null`, so that a merge patch deletes it.
fn set_options(annotations: &mut Value, spec: &ApplicationSpec) {
    let limits = &spec.client_limits;
    for (name, limit) in [
        (client_limits::BODY_SIZE, limits.body_size.as_ref().map(|size| size.0.clone())),
        (client_limits::REQUESTS, limits.requests.clone()),
        (client_limits::CONNECTIONS, limits.connections.map(|count| count.to_string())),
        (COMPRESS, spec.compress.map(|is_on| is_on.to_string())),
    ] {
        if limit.is_some() || annotations.get(name).is_some() {
            annotations[name] = json!(limit);
        }
    }
}

/// Whether a user has added a rule that leads to the application, beside those for its addresses.
pub fn has_added_rules(name: &ApplicationName, route: &Value) -> bool {
    let services = [Track::Stable, Track::Canary].map(|track| name.name_of(track));
    let mut backends = items(&route["spec"]["rules"])
        .filter(|rule| !rules::is_own(rule))
        .flat_map(|rule| items(&rule["backendRefs"]));
    backends.any(|backend| services.iter().any(|service| backend["name"] == *service))
}

/// The canary's share in the first rule that leads to it, from 0 to 100. `None` if there is no such rule.
pub fn canary_percent(name: &ApplicationName, route: &Value) -> Option<i32> {
    let service = name.name_of(Track::Canary);
    let weight = |backend: &Value| backend["weight"].as_u64().unwrap_or(1).min(u32::MAX.into());
    items(&route["spec"]["rules"]).filter(|rule| leads_to(rule, name)).find_map(|rule| {
        let share = weight(items(&rule["backendRefs"]).find(|backend| backend["name"] == service)?);
        let total: u64 = items(&rule["backendRefs"]).map(weight).sum();
        Some((share * 100).checked_div(total).unwrap_or(0) as i32)
    })
}

/// Whether the route takes all requests at this very address of the default Gateway, as an application's does.
pub fn has_address(route: &HttpRoute, Address { host, path }: &Address) -> bool {
    let fits = |found: &HttpMatch| {
        let TypedValue { r#type: kind, value } = found.path.clone().unwrap_or_default();
        let is_host = |header: &NamedMatch| header.name.eq_ignore_ascii_case("host") && header.value == *host;
        kind.is_none_or(|kind| kind == "PathPrefix")
            && value.unwrap_or_default().trim_end_matches('/') == path.trim_end_matches('/')
            && found.method.is_none()
            && found.query_params.is_empty()
            && found.headers.iter().all(is_host)
    };
    route.spec.hostnames.contains(host)
        && default_gateway::is_parent(&route.spec.parent_refs, &route.metadata.namespace)
        && route
            .spec
            .rules
            .iter()
            .any(|rule| rule.matches.iter().any(fits) || rule.matches.is_empty() && path == "/")
}

/// Whether all of the rule's backends are the application's.
fn leads_to(rule: &Value, name: &ApplicationName) -> bool {
    let services = [Track::Stable, Track::Canary].map(|track| name.name_of(track));
    let is_own = |backend: &Value| services.iter().any(|service| backend["name"] == *service);
    rule["backendRefs"].as_array().is_some_and(|backends| !backends.is_empty() && backends.iter().all(is_own))
}

#[cfg(test)]
mod tests {
    use naru_routing::entrance::Entrance;

    use super::*;
    use crate::manifest::typed;

    fn web() -> ApplicationName {
        ApplicationName::new("shop", "web").unwrap()
    }

    fn route(spec: Value, canary_percent: Option<i32>, live: Option<&Value>) -> Value {
        let spec = typed(spec);
        manifest(&web(), &spec, &Addresses::new(&web(), &spec, &Entrance::default()), canary_percent, live)
    }

    #[test]
    fn weights_change_and_additions_of_users_and_defaults_stay() {
        let mut first = route(json!({}), None, None);
        assert_eq!(canary_percent(&web(), &first), None);
        assert!(has_address(&typed(first.clone()), &Address::new("web.shop.localhost")));
        let other_rule = json!({ "backendRefs": [{ "name": "assets", "port": 80 }] });
        first["spec"]["rules"][0]["timeouts"] = json!({ "request": "5s" });
        first["spec"]["rules"][0]["backendRefs"][0]["kind"] = json!("Service");
        first["spec"]["rules"].as_array_mut().unwrap().insert(0, other_rule.clone());

        let second = route(json!({}), Some(10), Some(&first));
        assert_eq!(canary_percent(&web(), &second), Some(10));
        assert_eq!(second["spec"]["rules"][0], other_rule);
        assert_eq!(route(json!({}), None, Some(&second)), first);
    }

    #[test]
    fn paths_redirects_and_logins_come_and_go_without_a_trace() {
        let mut plain = route(json!({}), None, None);
        plain["spec"]["rules"][0]["matches"] = json!([{ "path": { "type": "PathPrefix", "value": "/" } }]);
        plain["spec"]["rules"][0]["timeouts"] = json!({ "request": "5s" });
        let spec = json!({
            "hosts": ["a.org/api", "b.org"], "redirectHosts": ["www.a.org"],
            "logins": [{ "passwords": "all" }, { "path": "/api/admin", "service": "auth" }],
        });
        let guarded = route(spec.clone(), Some(10), Some(&plain));
        assert_eq!(route(spec, Some(10), Some(&guarded)), guarded);
        let kinds: Vec<_> =
            items(&guarded["spec"]["rules"]).map(|rule| &rule["filters"][0]["type"]).collect();
        assert_eq!(kinds, ["RequestRedirect", "ExternalAuth", "ExtensionRef"]);
        assert_eq!(canary_percent(&web(), &guarded), Some(10));
        assert!(!has_added_rules(&web(), &guarded));
        let has = |address| has_address(&typed(guarded.clone()), &Address::new(address));
        assert_eq!(["a.org/api", "b.org", "www.a.org/api", "b.org/api/admin"].map(has), [true; 4]);
        assert_eq!(["a.org", "b.org/api", "www.a.org", "www.a.org/api/admin"].map(has), [false; 4]);
        assert_eq!(route(json!({}), None, Some(&guarded)), plain);
    }
}
