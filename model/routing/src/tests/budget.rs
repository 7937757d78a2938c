//! Tests of the budget of each namespace.

use super::*;
use crate::budget::{MAX_EXPRESSIONS, MAX_MATCHES};

fn ingress(key: (&str, &str), annotations: Value, paths: impl Iterator<Item = String>) -> Arc<Ingress> {
    let backend = json!({ "service": { "name": "back", "port": { "number": 8080 } } });
    let paths: Vec<_> =
        paths.map(|path| json!({ "path": path, "pathType": "Prefix", "backend": backend })).collect();
    let metadata = json!({ "namespace": key.0, "name": key.1, "annotations": annotations });
    let spec = json!({ "ingressClassName": "naru", "rules": [{ "http": { "paths": paths } }] });
    Arc::new(serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap())
}

/// Checks that `large` exceeds `limit`, and that this harms neither its namespace's next Ingress nor a neighbour.
#[track_caller]
fn check_refused(large: Arc<Ingress>, limit: &str) {
    let root = || ["/".to_owned()].into_iter();
    let objects = Objects {
        ingress_classes: vec![object("", "naru", json!({ "controller": INGRESS_CONTROLLER }))],
        ingresses: vec![
            large,
            ingress(("bank", "small"), json!({}), root()),
            ingress(("shop", "front"), use_regex(), root()),
        ],
        ..Objects::default()
    };
    let routing = route(&objects, &known());
    assert_eq!(
        routing.table.parts.keys().collect::<Vec<_>>(),
        ["Ingress/bank/small/", "Ingress/shop/front/"]
    );
    let problems = &routing.statuses.ingresses[&ObjectKey::new("bank", "large")];
    assert!(problems[0].message.contains(limit), "{problems:?}");
}

fn use_regex() -> Value {
    json!({ "nginx.ingress.kubernetes.io/use-regex": "true" })
}

#[test]
fn an_ingress_over_the_budget_of_its_namespace_has_no_effect() {
    let large = |annotations: Value, count: usize, path: &str| {
        ingress(("bank", "large"), annotations, (0..count).map(|number| format!("/{number}{path}")))
    };
    check_refused(large(use_regex(), MAX_EXPRESSIONS + 1, r"\w{18}"), "1000 regular expressions");
    check_refused(large(use_regex(), 100, &"(a)".repeat(200)), "16 MiB");
    // Each path gets a copy of the list.
    let origins = json!({ "nginx.ingress.kubernetes.io/cors-allow-origin": "a,".repeat(10_000) });
    check_refused(large(origins, 100, ""), "20000 matches");
}

#[test]
fn the_newest_route_over_the_budget_is_not_accepted() {
    // Each route takes the whole budget.
    let http_route = |name: &str, created: &str| {
        let hostnames: Vec<_> = (0..100).map(|number| format!("{name}{number}.example.com")).collect();
        let rules = vec![json!({}); MAX_MATCHES / 100];
        let spec = json!({ "parentRefs": [{ "name": "web" }], "hostnames": hostnames, "rules": rules });
        let mut of: Arc<HttpRoute> = object("shop", name, spec);
        created.clone_into(&mut Arc::make_mut(&mut of).metadata.creation_timestamp);
        of
    };
    let with = |http_routes: Vec<Arc<HttpRoute>>| route(&Objects { http_routes, ..gateway() }, &known());
    let (new, old) = (http_route("new", "2026"), http_route("old", "2025"));
    let both = with(vec![Arc::clone(&new), Arc::clone(&old)]);
    let parents = &both.statuses.routes[&("httproutes", ObjectKey::new("shop", "new"))];
    assert_eq!(reason(&parents[0].conditions, "Accepted"), ("False", "BudgetExceeded"));
    assert_eq!(both.table.parts.keys().collect::<Vec<_>>(), ["Gateway/shop/web/http", "HTTPRoute/shop/old"]);

    // Agents compute changed routes on their own.
    let mut budgets = with(vec![old]).budgets;
    assert!(!budgets.is_exceeded("shop"));
    budgets.add(with(vec![new]).budgets);
    assert!(budgets.is_exceeded("shop") && !budgets.is_exceeded("bank"));
}
