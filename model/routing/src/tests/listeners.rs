//! Tests of the certificates and conditions of Gateways.

use super::*;

/// The Gateway `shop/web` with these fields in its spec. Its Service has port 80 only.
fn gateway_with(fields: Value) -> Objects {
    let mut spec = json!({ "gatewayClassName": "naru", "listeners": [listener("a", "HTTP", "")] });
    spec.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    Objects { gateways: vec![object("shop", "web", spec)], ..gateway() }
}

fn listener(name: &str, protocol: &str, hostname: &str) -> Value {
    let tls = json!({ "certificateRefs": [{ "name": "fine" }] });
    json!({ "name": name, "port": 80, "protocol": protocol, "hostname": hostname, "tls": tls })
}

fn add_set(objects: &mut Objects, name: &str, listener: Value) {
    let spec = json!({ "parentRef": { "name": "web" }, "listeners": [listener] });
    objects.listener_sets.push(object("shop", name, spec));
}

fn status(routing: &Routing) -> &GatewayStatus {
    &routing.statuses.gateways[&ObjectKey::new("shop", "web")]
}

#[test]
fn listeners_without_a_valid_ca_for_their_clients_serve_nobody() {
    for (reference, expected) in [
        (json!({ "kind": "ConfigMap", "name": "gone" }), "InvalidCACertificateRef"),
        (json!({ "kind": "Secret", "name": "fine" }), "InvalidCACertificateKind"),
        (json!({ "kind": "ConfigMap", "namespace": "bank", "name": "staff" }), "RefNotPermitted"),
    ] {
        let mut objects = gateway_with(json!({
            "listeners": [listener("a", "HTTPS", "a.org")],
            "allowedListeners": { "namespaces": { "from": "Same" } },
            "tls": { "frontend": { "default": { "validation": { "caCertificateRefs": [reference] } } } },
        }));
        add_set(&mut objects, "more", listener("b", "HTTPS", "b.org"));
        let routing = route(&objects, &known());
        let conditions = &status(&routing).listeners[0].conditions;
        assert_eq!(reason(conditions, "ResolvedRefs"), ("False", expected));
        assert_eq!(reason(conditions, "Accepted"), ("False", "NoValidCACertificate"));
        assert_eq!(reason(&status(&routing).conditions, "ResolvedRefs"), ("False", "ListenersNotResolved"));
        assert!(routing.table.parts.is_empty());
    }
}

#[test]
fn a_certificate_for_backends_from_another_namespace_needs_a_grant() {
    let reference = json!({ "namespace": "bank", "name": "fine" });
    let objects = gateway_with(json!({ "tls": { "backend": { "clientCertificateRef": reference } } }));
    let routing = route(&objects, &known());
    assert_eq!(reason(&status(&routing).conditions, "ResolvedRefs"), ("False", "RefNotPermitted"));
    assert!(routing.table.secrets().is_empty());
    assert!(!is_certificate(&objects, &ObjectKey::new("bank", "fine")));
}

#[test]
fn listeners_with_tls_and_common_hostnames_have_a_warning_while_that_lasts() {
    let conditions = |protocol: &str| {
        let listeners = [("a", "a.shop.org"), ("b", "a.bank.org"), ("c", "*.shop.org")];
        let listeners = listeners.map(|(name, hostname)| listener(name, protocol, hostname));
        let routing = route(&gateway_with(json!({ "listeners": listeners })), &known());
        status(&routing).listeners.iter().map(|listener| listener.conditions.clone()).collect::<Vec<_>>()
    };
    let warns = |conditions: &Vec<Condition>| {
        conditions.iter().any(|condition| condition.r#type == "OverlappingTLSConfig")
    };
    let (secure, plain) = (conditions("HTTPS"), conditions("HTTP"));
    assert_eq!(secure.iter().map(warns).collect::<Vec<_>>(), [true, false, true]);
    assert!(!warns(&merge_conditions(&secure[0], plain[0].clone(), "1")));
}

#[test]
fn a_gateway_is_programmed_only_with_all_addresses_that_it_requests() {
    for (addresses, expected) in [
        (json!([{ "value": "127.64.0.9" }]), "Programmed"),
        (json!([{ "type": "IPAddress" }]), "Programmed"),
        (json!([{ "value": "192.0.2.1" }]), "AddressNotUsable"),
        (json!([{ "value": "127.64.0.9" }, { "value": "127.64.0.10" }]), "AddressNotUsable"),
    ] {
        let routing = route(&gateway_with(json!({ "addresses": addresses })), &known());
        assert_eq!(reason(&status(&routing).conditions, "Programmed").1, expected, "{addresses}");
    }
}

#[test]
fn a_gateway_that_is_not_accepted_serves_nothing() {
    let mut objects = gateway_with(json!({
        "infrastructure": { "parametersRef": { "kind": "Tuning", "name": "fast" } },
        "allowedListeners": { "namespaces": { "from": "Same" } },
    }));
    add_set(&mut objects, "more", listener("b", "HTTP", "b.org"));
    let routing = route(&objects, &known());
    assert_eq!(reason(&status(&routing).conditions, "Accepted"), ("False", "InvalidParameters"));
    assert_eq!(reason(&status(&routing).conditions, "Programmed"), ("False", "Invalid"));
    let set = &routing.statuses.listener_sets[&ObjectKey::new("shop", "more")];
    assert_eq!(reason(&set.conditions, "Accepted"), ("False", "ParentNotAccepted"));
    assert!(routing.table.parts.is_empty());
}

#[test]
fn only_listener_sets_with_a_usable_listener_count_as_attached() {
    let mut objects = gateway_with(json!({ "allowedListeners": { "namespaces": { "from": "Same" } } }));
    add_set(&mut objects, "fine", listener("b", "HTTP", "b.org"));
    add_set(&mut objects, "conflicting", listener("c", "HTTP", ""));
    assert_eq!(status(&route(&objects, &known())).attached_listener_sets, Some(1));
}

#[test]
fn a_listener_set_says_why_it_is_not_programmed() {
    let set_status = |from: &str, listener: Value| {
        let mut objects = gateway_with(json!({ "allowedListeners": { "namespaces": { "from": from } } }));
        add_set(&mut objects, "more", listener);
        let routing = route(&objects, &known());
        assert_eq!(reason(&status(&routing).conditions, "Programmed").0, "True");
        routing.statuses.listener_sets[&ObjectKey::new("shop", "more")].clone()
    };
    let uninvited = set_status("None", listener("b", "HTTP", "b.org"));
    for kind in ["Accepted", "Programmed"] {
        assert_eq!(reason(&uninvited.conditions, kind), ("False", "NotAllowed"));
    }
    for (protocol, conflict) in [("HTTP", "HostnameConflict"), ("TCP", "ProtocolConflict")] {
        let set = set_status("Same", listener("b", protocol, ""));
        assert_eq!(reason(&set.listeners[0].conditions, "Conflicted"), ("True", conflict));
        for kind in ["Accepted", "Programmed"] {
            assert_eq!(reason(&set.conditions, kind), ("False", "ListenersNotValid"));
            assert_eq!(reason(&set.listeners[0].conditions, kind), ("False", conflict));
        }
    }
    let udp = set_status("Same", listener("b", "UDP", ""));
    assert_eq!(reason(&udp.conditions, "Programmed").0, "True");
}

#[test]
fn a_udp_route_needs_a_udp_listener_and_a_udp_backend() {
    let mut objects = gateway_with(json!({ "listeners": [listener("a", "TCP", "")] }));
    let rules = json!([{ "backendRefs": [{ "name": "back", "port": 8080 }] }]);
    let spec = json!({ "parentRefs": [{ "name": "web" }], "rules": rules });
    objects.tcp_routes.push(object("shop", "raw", spec.clone()));
    objects.udp_routes.push(object("shop", "raw", spec));
    let routes = route(&objects, &known()).statuses.routes;
    let reasons = |resource| {
        let conditions = &routes[&(resource, ObjectKey::new("shop", "raw"))][0].conditions;
        ["Accepted", "ResolvedRefs"].map(|kind| reason(conditions, kind).1)
    };
    assert_eq!(reasons("tcproutes"), ["Accepted", "ResolvedRefs"]);
    assert_eq!(reasons("udproutes"), ["NotAllowedByListeners", "BackendNotFound"]);
}

#[test]
fn a_tcp_route_cannot_lead_back_to_a_gateway() {
    let mut objects = gateway_with(json!({ "listeners": [listener("a", "TCP", "")] }));
    let rules = json!([{ "backendRefs": [{ "name": "web-naru", "port": 80 }] }]);
    objects.tcp_routes.push(object(
        "shop",
        "raw",
        json!({ "parentRefs": [{ "name": "web" }], "rules": rules }),
    ));
    let routes = route(&objects, &known()).statuses.routes;
    let conditions = &routes[&("tcproutes", ObjectKey::new("shop", "raw"))][0].conditions;
    assert_eq!(reason(conditions, "ResolvedRefs"), ("False", "InvalidKind"));
}

#[test]
fn the_second_of_two_backend_tls_policies_reports_the_conflict() {
    let mut objects = gateway();
    let rules = json!([{ "backendRefs": [{ "name": "back", "port": 8080 }] }]);
    objects.http_routes.push(object(
        "shop",
        "api",
        json!({ "parentRefs": [{ "name": "web" }], "rules": rules }),
    ));
    let spec = json!({
        "targetRefs": [{ "kind": "Service", "name": "back" }],
        "validation": { "hostname": "a.org", "wellKnownCACertificates": "System" },
    });
    objects.backend_tls_policies = ["first", "second"].map(|name| object("shop", name, spec.clone())).into();
    let policies = route(&objects, &known()).statuses.backend_tls_policies;
    let accepted = |name| reason(&policies[&ObjectKey::new("shop", name)][0].conditions, "Accepted");
    assert_eq!([accepted("first"), accepted("second")], [("True", "Accepted"), ("False", "Conflicted")]);
}

#[test]
fn the_oldest_ingress_keeps_the_certificate_of_its_host() {
    let ingress = |namespace: &str, secret: &str, year: u32| {
        let created = format!("{year}-01-01T00:00:00Z");
        let metadata = json!({ "namespace": namespace, "name": secret, "creationTimestamp": created });
        let spec =
            json!({ "ingressClassName": "naru", "tls": [{ "hosts": ["shop.org"], "secretName": secret }] });
        Arc::new(serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap())
    };
    let objects = Objects {
        ingress_classes: vec![object("", "naru", json!({ "controller": INGRESS_CONTROLLER }))],
        ingresses: vec![
            ingress("bank", "new", 2026),
            ingress("shop", "new", 2025),
            ingress("shop", "old", 2024),
        ],
        ..Objects::default()
    };
    let (namespace, name) = INGRESS_SERVICE;
    let routing = route(&objects, &FakeCluster([service(namespace, name, 443, 30443)].into()));
    let Part::Listener(listener) = &routing.table.parts["Ingress/https"] else { panic!("a listener") };
    let secrets: Vec<_> =
        listener.certificates.iter().map(|certificate| certificate.secret.to_string()).collect();
    assert_eq!(secrets, ["shop/old", "shop/new"]);
    assert_eq!(routing.statuses.ingresses[&ObjectKey::new("bank", "new")][0].reason, "HostnameConflict");
}

#[test]
fn supported_features_are_sorted() {
    assert!(supported_features().is_sorted_by(|one, next| one.name < next.name));
}
