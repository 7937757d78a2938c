//! Tests of the table and the statuses that result from given objects.

mod access;
mod budget;
mod listeners;

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::api::core::v1::Service;
use naru_model::validation::names::is_dns1123_label;
use serde_json::{Value, json};

use super::*;

/// A fake cluster with these Services. Every certificate is valid except `broken`.
struct FakeCluster(BTreeMap<ObjectKey, Arc<Service>>);

impl Cluster for FakeCluster {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.0.get(&ObjectKey::new(namespace, name)).cloned()
    }
    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String> {
        [("name".to_owned(), name.to_owned())].into()
    }
    fn certificate_problem(&self, secret: &ObjectKey) -> Option<String> {
        (secret.name == "broken").then(|| "its key does not fit".to_owned())
    }
    fn ca_certs(&self, config_map: &ObjectKey) -> Option<String> {
        (config_map.name == "mebibyte").then(|| "a".repeat(1 << 20))
    }
    fn passwords(&self, secret: &ObjectKey) -> Result<Passwords, PasswordsError> {
        if secret.name == "staff" {
            Passwords::parse("ann:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=")
        } else {
            Err(PasswordsError::NoSecret)
        }
    }
}

fn service(namespace: &str, name: &str, port: u16, node_port: u16) -> (ObjectKey, Arc<Service>) {
    let spec = json!({ "ports": [{ "port": port, "nodePort": node_port }] });
    let status = json!({ "loadBalancer": { "ingress": [{ "ip": "127.64.0.9" }] } });
    let labels = name.ends_with("-naru").then(|| BTreeMap::from([MANAGED_BY]));
    let metadata = json!({ "namespace": namespace, "name": name, "labels": labels });
    let service = json!({ "metadata": metadata, "spec": spec, "status": status });
    (ObjectKey::new(namespace, name), Arc::new(serde_json::from_value(service).unwrap()))
}

fn known() -> FakeCluster {
    FakeCluster(
        [
            service("shop", "web-naru", 80, 30080),
            service("shop", "back", 8080, 0),
            service("bank", "safe", 1, 0),
        ]
        .into(),
    )
}

fn object<T: serde::de::DeserializeOwned>(namespace: &str, name: &str, spec: Value) -> Arc<T> {
    let metadata = json!({ "namespace": namespace, "name": name, "generation": 3 });
    Arc::new(serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap())
}

/// A Gateway `shop/web` with one listener for `*.example.com`.
fn gateway() -> Objects {
    let listeners = json!([{ "name": "http", "port": 80, "protocol": "HTTP", "hostname": "*.example.com" }]);
    Objects {
        gateway_classes: vec![object("", "naru", json!({ "controllerName": GATEWAY_CONTROLLER }))],
        gateways: vec![object("shop", "web", json!({ "gatewayClassName": "naru", "listeners": listeners }))],
        ..Objects::default()
    }
}

fn reason<'a>(conditions: &'a [Condition], kind: &str) -> (&'a str, &'a str) {
    let found = conditions.iter().find(|condition| condition.r#type == kind).expect("the condition is there");
    (&found.status, &found.reason)
}

/// Attaches a route to the Gateway, and returns the reasons of its conditions.
#[track_caller]
fn check(namespace: &str, spec: Value, accepted: &str, resolved: &str) -> Routing {
    let mut objects = gateway();
    let mut spec = spec;
    spec["parentRefs"] = json!([{ "name": "web", "namespace": "shop" }]);
    objects.http_routes.push(object(namespace, "api", spec));
    let routing = route(&objects, &known());
    let parents = &routing.statuses.routes[&("httproutes", ObjectKey::new(namespace, "api"))];
    assert_eq!(reason(&parents[0].conditions, "Accepted").1, accepted);
    assert_eq!(reason(&parents[0].conditions, "ResolvedRefs").1, resolved);
    routing
}

#[test]
fn a_route_gets_the_hostnames_that_it_shares_with_its_listener() {
    let backend = json!([{ "backendRefs": [{ "name": "back", "port": 8080 }] }]);
    let spec = json!({ "hostnames": ["a.example.com", "other.org"], "rules": backend });
    let routing = check("shop", spec, "Accepted", "ResolvedRefs");
    let Part::Route(found) = &routing.table.parts["HTTPRoute/shop/api"] else { panic!("a route") };
    assert_eq!(found.attachments[0].hostnames, ["a.example.com"]);
    let Part::Listener(listener) = &routing.table.parts["Gateway/shop/web/http"] else {
        panic!("a listener")
    };
    assert_eq!((listener.port, listener.node_port), (80, 30080));
    let gateway = &routing.statuses.gateways[&ObjectKey::new("shop", "web")];
    assert_eq!(gateway.listeners[0].attached_routes, 1);
    assert_eq!(reason(&gateway.conditions, "Programmed"), ("True", "Programmed"));
    assert_eq!(gateway.addresses.as_ref().unwrap()[0].value, "127.64.0.9");
}

#[test]
fn a_route_says_why_it_has_no_effect() {
    let to = |name: &str, namespace: &str| json!({ "rules": [{ "backendRefs": [{ "name": name, "namespace": namespace, "port": 8080 }] }] });
    check("shop", json!({ "hostnames": ["other.org"] }), "NoMatchingListenerHostname", "ResolvedRefs");
    check("bank", json!({}), "NotAllowedByListeners", "ResolvedRefs");
    check("shop", to("gone", "shop"), "Accepted", "BackendNotFound");
    check("shop", to("safe", "bank"), "Accepted", "RefNotPermitted");
}

#[test]
fn a_tenant_has_only_its_own_names_on_other_gateways() {
    let mut objects = gateway();
    let metadata = json!({
        "name": "shop", "labels": { naru_model::tenant::LABEL: "true" }, "annotations": { entrance::DOMAINS: "shop.example.com" },
    });
    objects.namespaces.push(Arc::new(serde_json::from_value(json!({ "metadata": metadata })).unwrap()));
    for (host, expected) in [("shop.example.com", "Accepted"), ("bank.example.com", "HostnameConflict")] {
        objects.http_routes =
            vec![object("shop", "api", json!({ "parentRefs": [{ "name": "web" }], "hostnames": [host] }))];
        let routing = route(&objects, &known());
        let parents = &routing.statuses.routes[&("httproutes", ObjectKey::new("shop", "api"))];
        assert_eq!(reason(&parents[0].conditions, "Accepted").1, expected);
        let Part::Listener(listener) = &routing.table.parts["Gateway/shop/web/http"] else {
            panic!("a listener")
        };
        assert_eq!(listener.host_rules.admit(host, None, "shop"), expected == "Accepted");
        assert!(listener.host_rules.admit(host, None, "bank"));
    }
}

#[test]
fn the_default_gateway_enforces_owners_and_its_routes_say_so() {
    use default_gateway::{NAME, NAMESPACE, SERVICE};
    let mut objects = gateway();
    let allowed = json!({ "namespaces": { "from": "All" } });
    let listeners = json!([{ "name": "http", "port": 8800, "protocol": "HTTP", "allowedRoutes": allowed }]);
    objects.gateways.push(object(
        NAMESPACE,
        NAME,
        json!({ "gatewayClassName": "naru", "listeners": listeners }),
    ));
    let (own, foreign) = ("web.bank.localhost", "web.shop.localhost");
    let cases = [
        ("own", json!([own]), ("True", "Accepted"), false),
        ("both", json!([own, foreign]), ("True", "Accepted"), true),
        ("foreign", json!([foreign]), ("False", "HostnameConflict"), true),
    ];
    for (name, hostnames, ..) in &cases {
        let spec =
            json!({ "parentRefs": [{ "name": NAME, "namespace": NAMESPACE }], "hostnames": hostnames });
        objects.http_routes.push(object("bank", name, spec));
    }
    let mut cluster = known();
    cluster.0.extend([service(NAMESPACE, SERVICE, 8800, 30088)]);
    let routing = route(&objects, &cluster);
    for (name, _, expected, is_named) in cases {
        let conditions =
            &routing.statuses.routes[&("httproutes", ObjectKey::new("bank", name))][0].conditions;
        assert_eq!(reason(conditions, "Accepted"), expected);
        assert_eq!(conditions[0].message.contains("it belongs to the namespace shop"), is_named, "{name}");
    }
    for (name, is_admitted) in [("Gateway/kube-system/default/http", false), ("Gateway/shop/web/http", true)]
    {
        let Part::Listener(listener) = &routing.table.parts[name] else { panic!("a listener") };
        assert_eq!(listener.host_rules.admit(foreign, None, "bank"), is_admitted);
    }
}

#[test]
fn listeners_that_contradict_each_other_are_all_refused() {
    let mut objects = gateway();
    let listeners = json!([
        { "name": "a", "port": 80, "protocol": "HTTP" },
        { "name": "b", "port": 80, "protocol": "HTTPS", "tls": { "certificateRefs": [{ "name": "fine" }] } },
        { "name": "c", "port": 443, "protocol": "HTTPS", "tls": { "certificateRefs": [{ "name": "broken" }] } },
    ]);
    objects.gateways =
        vec![object("shop", "web", json!({ "gatewayClassName": "naru", "listeners": listeners }))];
    let routing = route(&objects, &known());
    let status = &routing.statuses.gateways[&ObjectKey::new("shop", "web")];
    let conditions = |index: usize| &status.listeners[index].conditions;
    assert_eq!(reason(conditions(0), "Conflicted"), ("True", "ProtocolConflict"));
    assert_eq!(reason(conditions(1), "Conflicted"), ("True", "ProtocolConflict"));
    assert_eq!(reason(conditions(2), "ResolvedRefs"), ("False", "InvalidCertificateRef"));
    assert_eq!(reason(&status.conditions, "Accepted"), ("False", "ListenersNotValid"));
    assert!(routing.table.parts.is_empty());
    // The Service stays, and with it the address.
    assert_eq!(routing.statuses.services[0].ports, [80, 443].map(GatewayPort::tcp).into());
}

#[test]
fn a_service_of_somebody_else_is_left_alone() {
    let (mut cluster, key) = (known(), ObjectKey::new("shop", "web-naru"));
    Arc::make_mut(cluster.0.get_mut(&key).unwrap()).metadata.labels = None;
    let routing = route(&gateway(), &cluster);
    assert!(routing.table.parts.is_empty() && routing.statuses.services.is_empty());
    let conditions = &routing.statuses.gateways[&ObjectKey::new("shop", "web")].conditions;
    assert_eq!(reason(conditions, "Programmed"), ("False", "AddressNotAssigned"));
}

#[test]
fn every_gateway_has_a_service_with_a_valid_name_of_its_own() {
    let long = "a".repeat(100);
    let names = ["edge", "shop.example.com", "shop-example.com", &format!("{long}b"), &format!("{long}c")];
    let mut objects = gateway();
    let spec = json!({ "gatewayClassName": "naru", "listeners": [{ "port": 80, "protocol": "HTTP" }] });
    objects.gateways = names.iter().map(|name| object("shop", name, spec.clone())).collect();
    let services = route(&objects, &known()).statuses.services;
    let services: BTreeSet<String> = services.into_iter().map(|service| service.key.name).collect();
    assert_eq!(services.len(), names.len());
    assert!(services.contains("edge-naru") && services.iter().all(|name| is_dns1123_label(name)));
}

#[test]
fn missing_services_and_certificates_of_an_ingress_are_reported() {
    let backend = |name: &str, port: u16| json!({ "service": { "name": name, "port": { "number": port } } });
    let path = |name: &str, port: u16| json!({ "pathType": "Prefix", "backend": backend(name, port) });
    let paths = [path("back", 8080), path("back", 1), path("gone", 80)];
    let spec = json!({
        "ingressClassName": "naru",
        "tls": [{ "secretName": "fine" }, { "secretName": "broken" }],
        "rules": [{ "http": { "paths": paths } }],
    });
    let objects = Objects {
        ingress_classes: vec![object("", "naru", json!({ "controller": INGRESS_CONTROLLER }))],
        ingresses: vec![object("shop", "front", spec)],
        ..Objects::default()
    };
    let statuses = route(&objects, &known()).statuses;
    let problems = statuses.ingresses[&ObjectKey::new("shop", "front")].iter();
    assert_eq!(
        problems.map(|problem| problem.message.as_str()).collect::<Vec<_>>(),
        [
            "its key does not fit",
            "the Service shop/back lacks the port that the Ingress names",
            "the Service shop/gone does not exist",
        ]
    );
}

#[test]
fn a_route_with_an_unusable_expression_is_not_accepted() {
    let with = |matcher: Value| json!({ "rules": [{ "matches": [matcher] }] });
    let regex = |value: &str| json!({ "type": "RegularExpression", "name": "a", "value": value });
    check("shop", with(json!({ "path": regex("/v[0-9]+") })), "Accepted", "ResolvedRefs");
    for matcher in [
        json!({ "path": regex("/v[0-9") }),
        json!({ "headers": [regex("(?!beta)")] }),
        json!({ "queryParams": [regex("(a{1000}){1000}")] }),
    ] {
        // The second check is served from the cache.
        check("shop", with(matcher.clone()), "UnsupportedValue", "ResolvedRefs");
        check("shop", with(matcher), "UnsupportedValue", "ResolvedRefs");
    }
}

#[test]
fn a_condition_keeps_its_time_until_its_status_changes() {
    let new = |is_true, reason| vec![Condition::new("Accepted", is_true, reason, "", 1)];
    let first = merge_conditions(&[], new(true, "A"), "1");
    let second = merge_conditions(&first, new(true, "B"), "2");
    assert_eq!((second[0].reason.as_str(), second[0].last_transition_time.as_str()), ("B", "1"));
    assert_eq!(merge_conditions(&second, new(false, "C"), "3")[0].last_transition_time, "3");
}
