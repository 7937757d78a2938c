//! Tests of the entrance: its listeners, certificates and URLs.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};

use super::*;
use crate::{
    Cluster, GATEWAY_CONTROLLER, INGRESS_CONTROLLER, MANAGED_BY, ObjectKey, claiming_http_routes,
    is_certificate, route,
};

/// A cluster in which every Service is a gateway's, and every certificate is valid.
struct OpenCluster;

impl Cluster for OpenCluster {
    fn service(&self, _: &str, _: &str) -> Option<Arc<Service>> {
        let ports = [80, 443, 8800].map(|port| json!({ "port": port, "nodePort": 30_000 + port }));
        Some(typed(
            json!({ "metadata": { "labels": BTreeMap::from([MANAGED_BY]) }, "spec": { "ports": ports } }),
        ))
    }
    fn namespace_labels(&self, _: &str) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
    fn certificate_problem(&self, _: &ObjectKey) -> Option<String> {
        None
    }
    fn passwords(&self, _: &ObjectKey) -> Result<crate::Passwords, crate::PasswordsError> {
        Err(crate::PasswordsError::NoSecret)
    }
    fn ca_certs(&self, _: &ObjectKey) -> Option<String> {
        None
    }
}

fn typed<T: serde::de::DeserializeOwned>(value: Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value).unwrap())
}

fn gateway(address: &str) -> Arc<Gateway> {
    let allowed = json!({ "namespaces": { "from": "All" } });
    let listener = json!({ "name": "http", "port": 8800, "protocol": "HTTP", "allowedRoutes": allowed });
    typed(json!({
        "metadata": { "namespace": "kube-system", "name": "default" },
        "spec": { "gatewayClassName": "naru", "listeners": [listener] },
        "status": { "addresses": [{ "value": address }] },
    }))
}

/// The default Gateway with the route `shop/web`. `settings` are the annotations of the IngressClass.
fn objects(settings: &Value, tls: &str, hosts: &[&str]) -> Objects {
    let class = json!({ "metadata": { "name": "naru", "annotations": settings }, "spec": { "controller": INGRESS_CONTROLLER } });
    let web = json!({
        "metadata": { "namespace": "shop", "name": "web", "creationTimestamp": "2025-01-01T00:00:00Z", "annotations": { TLS: tls } },
        "spec": { "parentRefs": [{ "name": "default", "namespace": "kube-system" }], "hostnames": hosts },
    });
    Objects {
        gateway_classes: vec![typed(
            json!({ "metadata": { "name": "naru" }, "spec": { "controllerName": GATEWAY_CONTROLLER } }),
        )],
        gateways: vec![gateway("10.0.0.1")],
        ingress_classes: vec![typed(class)],
        http_routes: vec![typed(web)],
        ..Objects::default()
    }
}

fn secrets(objects: &Objects) -> Vec<String> {
    route(objects, &OpenCluster).table.secrets().into_iter().map(ToString::to_string).collect()
}

#[test]
fn a_domain_an_account_or_a_certificate_puts_routes_on_the_ports_of_the_ingresses() {
    for (settings, tls, expected) in [
        (json!({}), "acme", 0),
        (json!({ DOMAIN: "example.com" }), "acme", 3),
        (json!({ ACME_EMAIL: "ops@example.com" }), "acme", 3),
        (json!({}), "secret/own", 3),
    ] {
        let routing = route(&objects(&settings, tls, &["shop.org"]), &OpenCluster);
        let shared = routing.table.parts.values().filter(|part| {
            matches!(part, Part::Listener(listener) if listener.entrance.as_ref().is_some_and(|rules| rules.has_default_routes))
        });
        assert_eq!(shared.count(), expected, "{settings} {tls}");
        assert_eq!(routing.statuses.services.len(), if expected == 0 { 1 } else { 2 });
    }
}

#[test]
fn certificates_are_ordered_and_served_only_for_owned_names_that_a_ca_can_certify() {
    let hosts = [
        "web.shop.example.com",
        "shop.org",
        "web.bank.example.com",
        "web.shop.localhost",
        "*.shop.org",
        "intranet",
    ];
    let mut all = objects(&json!({ DOMAIN: "example.com", ACME_EMAIL: "ops@example.com" }), "acme", &hosts);
    let rules = ["blog.org", "own.org", "shop.org"]
        .map(|host| json!({ "host": host, "http": { "paths": [{ "pathType": "Prefix", "backend": {} }] } }));
    all.ingresses.push(typed(json!({
        "metadata": { "namespace": "blog", "name": "front", "creationTimestamp": "2026-01-01T00:00:00Z", "annotations": { TLS: "acme" } },
        "spec": { "ingressClassName": "naru", "rules": rules, "tls": [{ "hosts": ["own.org"], "secretName": "own" }] },
    })));
    let ordered: Vec<_> =
        acme_hosts(&all).into_iter().map(|(namespace, host)| format!("{namespace} {host}")).collect();
    assert_eq!(ordered, ["blog blog.org", "shop shop.org", "shop web.shop.example.com"]);
    let expected = [
        "blog/own",
        "kube-system/naru-acme.blog.blog.org",
        "kube-system/naru-acme.shop.shop.org",
        "kube-system/naru-acme.shop.web.shop.example.com",
    ];
    assert_eq!(secrets(&all), expected);

    // An administrator gives one of the names to another namespace.
    all.namespaces
        .push(typed(json!({ "metadata": { "name": "bank", "annotations": { DOMAINS: "shop.org" } } })));
    assert_eq!(secrets(&all), [expected[0], expected[1], expected[3]]);
    assert!(secrets(&objects(&json!({ DOMAIN: "example.com" }), "acme", &hosts)).is_empty());
}

#[test]
fn nodes_get_the_secret_that_a_route_names_in_its_own_namespace() {
    let all = objects(&json!({}), "secret/own", &["shop.org"]);
    assert_eq!(secrets(&all), ["shop/own"]);
    let keys = [("shop", "own"), ("bank", "own"), ("shop", "other")];
    assert_eq!(
        keys.map(|(namespace, name)| is_certificate(&all, &ObjectKey::new(namespace, name))),
        [true, false, false]
    );
}

#[test]
fn no_other_entry_depends_on_a_route_whose_names_spell_its_namespace() {
    let settings = json!({ DOMAIN: "example.com", ACME_EMAIL: "ops@example.com" });
    let mut all = objects(&settings, "acme", &["web.shop.example.com"]);
    assert!(claiming_http_routes(&all).is_empty());
    let mut table = route(&all, &OpenCluster).table;
    table.parts.remove("HTTPRoute/shop/web").unwrap();
    all.http_routes.clear();
    assert_eq!(route(&all, &OpenCluster).table, table);

    for (tls, host) in [("acme", "shop.org"), ("secret/own", "web.shop.example.com")] {
        assert_eq!(claiming_http_routes(&objects(&settings, tls, &[host])).len(), 1, "{tls}");
    }
}

#[test]
fn a_url_has_a_port_unless_the_entrance_has_80_and_443() {
    let public = Entrance { domain: Some("example.com".to_owned()), ..Entrance::default() };
    for (entrance, address, host, has_certificate, expected) in [
        (&Entrance::default(), "10.0.0.1", "shop.org", false, "http://shop.org:8800"),
        (&Entrance::default(), "10.0.0.1", "shop.org", true, "https://shop.org"),
        (&public, "10.0.0.1", "web.example.com", false, "http://web.example.com"),
        (&public, "10.0.0.1", "web.localhost", false, "http://web.localhost:8800"),
        (&public, "127.4.128.1", "web.example.com", true, "http://web.example.com:8800"),
    ] {
        assert_eq!(url(entrance, Some(&*gateway(address)), host, has_certificate).as_deref(), Some(expected));
    }
    assert_eq!(url(&public, None, "web.example.com", false), None);
}
