//! An application's HTTPRoute. It is untyped, so that an update keeps all fields that users have added.

use naru_routing::{GATEWAY_GROUP, client_limits, default_gateway, entrance};
use serde_json::{Value, json};

use crate::{
    ApplicationSpec, ClientLimits,
    manifest::items,
    names::{ApplicationName, Track},
    objects::SERVICE_PORT,
};

/// The route that sends `canary_percent` of the requests for `hosts` to the canary. `None` leaves the canary out. All
/// else is as in `live`.
pub fn manifest(
    name: &ApplicationName,
    spec: &ApplicationSpec,
    hosts: &[String],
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
    set_limits(&mut route["metadata"]["annotations"], &spec.client_limits);
    route["spec"]["hostnames"] = json!(hosts);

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

/// The annotation of a removed limit becomes `null`, so that a merge patch deletes it.
fn set_limits(annotations: &mut Value, limits: &ClientLimits) {
    for (name, limit) in [
        (client_limits::BODY_SIZE, limits.body_size.as_ref().map(|size| size.0.clone())),
        (client_limits::REQUESTS, limits.requests.clone()),
        (client_limits::CONNECTIONS, limits.connections.map(|count| count.to_string())),
    ] {
        if limit.is_some() || annotations.get(name).is_some() {
            annotations[name] = json!(limit);
        }
    }
}

/// The route's host names.
pub fn hosts(route: &Value) -> Vec<String> {
    items(&route["spec"]["hostnames"]).filter_map(Value::as_str).map(str::to_owned).collect()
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

/// Whether the route takes all requests for its hosts at the default Gateway, as an application's does.
pub fn is_catch_all(route: &Value) -> bool {
    let everything = json!({ "path": { "type": "PathPrefix", "value": "/" } });
    items(&route["spec"]["parentRefs"]).any(|parent| parent["name"] == default_gateway::NAME)
        && items(&route["spec"]["rules"])
            .any(|rule| items(&rule["matches"]).all(|found| *found == everything))
}

/// Whether all of the rule's backends are the application's.
fn leads_to(rule: &Value, name: &ApplicationName) -> bool {
    let services = [Track::Stable, Track::Canary].map(|track| name.name_of(track));
    let is_own = |backend: &Value| services.iter().any(|service| backend["name"] == *service);
    rule["backendRefs"].as_array().is_some_and(|backends| !backends.is_empty() && backends.iter().all(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_change_and_additions_of_users_and_defaults_stay() {
        let (web, spec) = (ApplicationName::new("shop", "web").unwrap(), ApplicationSpec::default());
        let names = ["shop.example.com".to_owned()];
        let mut first = manifest(&web, &spec, &names, None, None);
        assert_eq!((hosts(&first), canary_percent(&web, &first)), (names.to_vec(), None));
        assert!(is_catch_all(&first));
        let other_rule = json!({ "backendRefs": [{ "name": "assets", "port": 80 }] });
        first["spec"]["rules"][0]["timeouts"] = json!({ "request": "5s" });
        first["spec"]["rules"][0]["backendRefs"][0]["kind"] = json!("Service");
        first["spec"]["rules"].as_array_mut().unwrap().insert(0, other_rule.clone());

        let second = manifest(&web, &spec, &names, Some(10), Some(&first));
        assert_eq!(canary_percent(&web, &second), Some(10));
        assert_eq!(second["spec"]["rules"][0], other_rule);
        assert_eq!(manifest(&web, &spec, &names, None, Some(&second)), first);
    }
}
