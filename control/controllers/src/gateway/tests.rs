//! The definitions are valid, a Gateway gets its Service, and users learn what is wrong.

use naru_kinds::CustomResources;
use naru_model::{Patch, validation::names::is_dns1123_label};
use naru_routing::{Gateway, INGRESS_CONTROLLER};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::*;
use crate::testing::SimulatedCluster;

/// An entry of `validation_cases.yaml`.
#[derive(Deserialize)]
struct ValidationCases {
    kind: String,
    spec: Value,
    valid: Vec<Value>,
    invalid: Vec<(Value, String)>,
}

#[tokio::test]
async fn the_definitions_refuse_what_the_specification_forbids() {
    let (client, definitions) = (naru_testing::client(), kinds::all());
    for definition in &definitions {
        let name = definition["metadata"]["name"].as_str().unwrap();
        let created = client.create_resource(DEFINITIONS, definition.clone()).await;
        created.unwrap_or_else(|error| panic!("{name}: {error}"));
        let conditions = json!([{ "type": "Established", "status": "True" }]);
        let status = json!({ "acceptedNames": definition["spec"]["names"], "conditions": conditions });
        let patch = Patch::Merge(json!({ "status": status }));
        client.patch_resource(DEFINITIONS, "", name, "status", patch).await.unwrap();
    }
    CustomResources::new(client.store().clone(), client.catalog().clone()).refresh();
    client.create_resource("namespaces", json!({ "metadata": { "name": "shop" } })).await.unwrap();

    let all: Vec<ValidationCases> = serde_yaml::from_str(include_str!("validation_cases.yaml")).unwrap();
    let mut wrong = Vec::new();
    for (group, ValidationCases { kind, spec, valid, invalid }) in all.into_iter().enumerate() {
        let definition =
            definitions.iter().find(|definition| definition["spec"]["names"]["kind"] == kind).unwrap();
        let resource = definition["metadata"]["name"].as_str().unwrap();
        let namespace = (definition["spec"]["scope"] == "Namespaced").then_some("shop");
        let valid = valid.into_iter().map(|value| (value, None));
        let cases = valid.chain(invalid.into_iter().map(|(value, error)| (value, Some(error))));
        for (index, (value, expected)) in cases.enumerate() {
            let spec = spec.to_string().replace("\"VALUE\"", &value.to_string());
            let object = json!({
                "apiVersion": "gateway.networking.k8s.io/v1", "kind": kind,
                "metadata": { "name": format!("case-{group}-{index}"), "namespace": namespace },
                "spec": serde_json::from_str::<Value>(&spec).unwrap(),
            });
            let error = client.create_resource(resource, object).await.err().map(|error| error.to_string());
            match (&error, &expected) {
                (None, None) => {}
                (Some(error), Some(expected))
                    if error.contains(expected) && !error.contains("evaluating") => {}
                _ => wrong.push(format!("{kind} {value}: expected {expected:?}, got {error:?}")),
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn changed_definitions_have_a_new_revision() {
    let digest = hex::encode(&Sha256::digest(include_str!("kinds.yaml"))[..4]);
    let advice = "raise the revision, so that existing clusters get the change, and update this test";
    assert_eq!((kinds::REVISION, digest.as_str()), (2, "2bbd6f17"), "{advice}");
}

/// A cluster with a node, and with a Gateway of this name in the namespace `shop`.
fn cluster_with(gateway: &str) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::default();
    let addresses = json!([{ "type": "InternalIP", "address": "10.0.0.1" }]);
    let node = json!({ "metadata": { "name": "amber" }, "status": { "addresses": addresses } });
    cluster.add::<Node>(serde_json::from_value(node).unwrap());
    let class = json!({ "metadata": { "name": "naru" }, "spec": { "controllerName": GATEWAY_CONTROLLER } });
    let listeners = json!([{ "name": "http", "port": 80, "protocol": "HTTP" }]);
    let gateway = json!({
        "metadata": { "name": gateway, "namespace": "shop" },
        "spec": { "gatewayClassName": "naru", "listeners": listeners },
    });
    for (resource, object) in [(GATEWAY_CLASSES, class), (GATEWAYS, gateway)] {
        write(&mut cluster, Action::CreateResource { resource, object }.into());
    }
    cluster
}

fn write(cluster: &mut SimulatedCluster, write: Write) {
    let mut plan = Plan::nothing();
    plan.then([write]);
    cluster.carry_out(&plan);
}

/// The reason of a condition of the Gateway.
fn reason(cluster: &SimulatedCluster, gateway: &str, condition: &str) -> String {
    let entry = cluster.cache.entry(&Key::new(GATEWAYS, "shop", gateway)).unwrap();
    let gateway = entry.brief::<Gateway>().unwrap();
    let found = gateway.status.conditions.iter().find(|candidate| candidate.r#type == condition);
    found.map(|found| found.reason.clone()).unwrap_or_default()
}

#[test]
fn a_gateway_gets_a_service_that_leads_to_the_nodes() {
    for gateway in ["edge", "shop.example.com"] {
        let (mut cluster, controller) = (cluster_with(gateway), Gateways::default());
        cluster.settle(&controller, &everything());
        assert_eq!(reason(&cluster, gateway, "Programmed"), "AddressNotAssigned");
        let name = cluster.list::<Service>()[0].name().to_owned();
        assert!(is_dns1123_label(&name), "{name}");

        // The API reserves a node port, and another controller gives the Service an address.
        cluster.edit::<Service>("shop", &name, |service| {
            service.spec.as_mut().unwrap().ports.as_mut().unwrap()[0].node_port = Some(30080);
        });
        cluster.report::<Service>("shop", &name, |service| {
            let status = json!({ "loadBalancer": { "ingress": [{ "ip": "127.4.0.1" }] } });
            service.status = Some(serde_json::from_value(status).unwrap());
        });
        cluster.settle(&controller, &everything());
        assert_eq!(reason(&cluster, gateway, "Programmed"), "Programmed");
        let slice = json!(*cluster.list::<EndpointSlice>()[0]);
        assert_eq!(slice["ports"][0]["port"], 30080);
        assert_eq!(slice["endpoints"][0]["addresses"], json!(["10.0.0.1"]));
    }
}

#[test]
fn a_service_follows_the_changes_of_its_gateway() {
    let (mut cluster, controller) = (cluster_with("edge"), Gateways::default());
    cluster.settle(&controller, &everything());
    let spec = json!({
        "addresses": [{ "type": "IPAddress", "value": "127.4.0.9" }],
        "infrastructure": { "labels": { "team": "web" }, "annotations": { "pool": "a" } },
    });
    let key = Key::new(GATEWAYS, "shop", "edge");
    write(&mut cluster, Write::merge_patch(key, "", json!({ "spec": spec })));
    cluster.settle(&controller, &everything());
    let service = json!(*cluster.get::<Service>("shop", "edge-naru"));
    assert_eq!(service["spec"]["loadBalancerIP"], "127.4.0.9");
    assert_eq!(service["metadata"]["labels"]["team"], "web");
    assert_eq!(service["metadata"]["annotations"]["pool"], "a");
}

#[derive(Debug)]
struct FixedPort(u16);

impl DefaultGatewayPort for FixedPort {
    fn get(&self) -> u16 {
        self.0
    }
}

#[test]
fn the_default_gateway_comes_with_its_first_route_and_follows_the_port_of_the_host() {
    use naru_routing::default_gateway::{NAME, NAMESPACE, SERVICE};
    let on_port = |port| Gateways::new(Some(Arc::new(FixedPort(port))));
    let add_route = |cluster: &mut SimulatedCluster, name: &str, parent: Value| {
        let object =
            json!({ "metadata": { "name": name, "namespace": "shop" }, "spec": { "parentRefs": [parent] } });
        write(
            cluster,
            Action::CreateResource { resource: "httproutes.gateway.networking.k8s.io", object }.into(),
        );
        cluster.settle(&on_port(8801), &everything());
    };
    let ports = |cluster: &SimulatedCluster| {
        let service = cluster.get::<Service>(NAMESPACE, SERVICE);
        service
            .spec
            .iter()
            .flat_map(|spec| spec.ports.iter().flatten())
            .map(|port| port.port)
            .collect::<Vec<_>>()
    };
    let (mut cluster, key) = (cluster_with("edge"), Key::new(GATEWAYS, NAMESPACE, NAME));
    add_route(&mut cluster, "own-namespace", json!({ "name": NAME }));
    assert!(cluster.cache.entry(&key).is_none());
    add_route(&mut cluster, "web", json!({ "name": NAME, "namespace": NAMESPACE }));
    assert_eq!(ports(&cluster), [8801]);

    // A listener that an administrator has added stays.
    let listeners = [("other", 9000), ("http", 8801)]
        .map(|(name, port)| json!({ "name": name, "port": port, "protocol": "HTTP" }));
    write(&mut cluster, Write::merge_patch(key, "", json!({ "spec": { "listeners": listeners } })));
    cluster.settle(&on_port(8802), &everything());
    assert_eq!(ports(&cluster), [8802, 9000]);
}

#[test]
fn a_refused_service_stops_no_status() {
    let (mut cluster, controller) = (cluster_with("edge"), Gateways::default());
    cluster.reconcile(&controller, &everything()); // Creates the definitions.
    cluster.create_failures.push_back("services \"edge-naru\" is forbidden: exceeded quota".into());
    cluster.reconcile(&controller, &everything());
    assert!(cluster.list::<Service>().is_empty());
    assert_eq!(reason(&cluster, "edge", "Accepted"), "Accepted");
}

#[test]
fn one_event_tells_that_the_service_of_an_ingress_is_missing() {
    let (mut cluster, controller) = (SimulatedCluster::default(), Gateways::default());
    let class = json!({ "metadata": { "name": "naru" }, "spec": { "controller": INGRESS_CONTROLLER } });
    cluster.add::<IngressClass>(serde_json::from_value(class).unwrap());
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let ingress = json!({
        "metadata": { "name": "front", "namespace": "shop" },
        "spec": { "ingressClassName": "naru", "defaultBackend": backend },
    });
    cluster.add::<Ingress>(serde_json::from_value(ingress).unwrap());
    cluster.settle(&controller, &everything());
    assert!(cluster.events.is_empty(), "the Service may still come");
    cluster.advance(5);
    cluster.settle(&controller, &everything());
    let event = ("BackendNotFound".to_owned(), "the Service shop/web does not exist".to_owned());
    assert_eq!(cluster.events, [event]);
}

#[test]
fn a_host_is_recorded_in_its_namespace_until_an_hour_after_its_ingress() {
    let (mut cluster, controller) = (cluster_with("edge"), Gateways::default());
    let class = json!({ "metadata": { "name": "naru" }, "spec": { "controller": INGRESS_CONTROLLER } });
    cluster.add::<IngressClass>(serde_json::from_value(class).unwrap());
    cluster.add::<Namespace>(serde_json::from_value(json!({ "metadata": { "name": "shop" } })).unwrap());
    let ingress = json!({
        "metadata": { "name": "front", "namespace": "shop" },
        "spec": { "ingressClassName": "naru", "tls": [{ "hosts": ["shop.test"], "secretName": "tls" }] },
    });
    let ingress = cluster.add::<Ingress>(serde_json::from_value(ingress).unwrap());
    let record = |cluster: &mut SimulatedCluster| {
        cluster.settle(&controller, &everything());
        let annotations = cluster.get::<Namespace>("", "shop").metadata.annotations.clone();
        annotations.unwrap_or_default().remove(naru_routing::OWNED_HOSTS).unwrap_or_default()
    };
    assert_eq!(record(&mut cluster), "shop.test");

    write(&mut cluster, Write::delete(&*ingress));
    assert_eq!(record(&mut cluster), "shop.test=2027-01-15T09:00:00Z");
    cluster.advance(3600);
    assert_eq!(record(&mut cluster), "");
}

/// A cluster with enough routes on the default Gateway for reconciles to be deferred.
struct ManyRoutes {
    cluster: SimulatedCluster,
    controller: Gateways,
}

impl ManyRoutes {
    fn new() -> Self {
        let mut fixture = Self { cluster: cluster_with("edge"), controller: Gateways::default() };
        for index in 0..deferral::MIN_ROUTES {
            fixture.add_route(&format!("old{index}"), &format!("old{index}.shop.localhost"));
        }
        fixture.cluster.settle(&fixture.controller, &everything());
        fixture
    }

    fn add_route(&mut self, name: &str, host: &str) {
        let object = json!({
            "metadata": { "name": name, "namespace": "shop" },
            "spec": { "parentRefs": [{ "name": "default", "namespace": "kube-system" }], "hostnames": [host] },
        });
        write(&mut self.cluster, Action::CreateResource { resource: HTTP_ROUTES, object }.into());
        self.notify(&Key::new(HTTP_ROUTES, "shop", name));
    }

    /// Reports the object as a new one.
    fn notify(&self, key: &Key) {
        let change =
            Change { entry: self.cluster.cache.entry(key).unwrap(), previous: None, is_deleted: false };
        self.controller.concerns(&change, &self.cluster.cache, &mut |_| ());
    }

    fn reconcile(&mut self) -> Plan {
        self.cluster.reconcile(&self.controller, &everything())
    }

    fn status(&self, key: &Key) -> Value {
        serde_json::from_slice::<Value>(&self.cluster.cache.entry(key).unwrap().json).unwrap()["status"]
            .take()
    }

    /// The number of added routes that the last complete reconcile has seen.
    fn counted(&self) -> usize {
        let status = self.status(&Key::new(GATEWAYS, "kube-system", "default"));
        status["listeners"][0]["attachedRoutes"].as_u64().unwrap() as usize - deferral::MIN_ROUTES
    }
}

#[test]
fn a_route_beside_many_others_is_accepted_alone_and_counted_later() {
    let mut fixture = ManyRoutes::new();
    fixture.add_route("first", "first.shop.localhost");
    assert_eq!(fixture.reconcile().again, Some(deferral::MAX_DELAY));
    let key = Key::new(HTTP_ROUTES, "shop", "first");
    let status = fixture.status(&key);
    assert_eq!(status["parents"][0]["conditions"][0]["reason"], "Accepted");
    assert_eq!(fixture.counted(), 0);

    // Further changes do not postpone the complete reconcile.
    fixture.cluster.advance(deferral::MAX_DELAY.as_secs() as i64);
    fixture.add_route("second", "second.shop.localhost");
    fixture.reconcile();
    assert_eq!(fixture.counted(), 2);
    assert_eq!(fixture.status(&key), status);
}

#[test]
fn a_change_that_may_affect_other_routes_is_not_deferred() {
    let mut fixture = ManyRoutes::new();
    fixture.add_route("first", "shop.example.com");
    fixture.reconcile();
    assert_eq!(fixture.counted(), 1);

    fixture.add_route("second", "second.shop.localhost");
    fixture.notify(&Key::new(GATEWAYS, "shop", "edge"));
    fixture.reconcile();
    assert_eq!(fixture.counted(), 2);
}

#[test]
fn only_a_node_with_another_endpoint_needs_a_reconcile() {
    let mut cluster = cluster_with("edge");
    let mut is_needed = |status: Value| {
        let key = Key::new("nodes", "", "amber");
        let previous = cluster.cache.entry(&key).unwrap().clone();
        write(&mut cluster, Write::merge_patch(key.clone(), "status", json!({ "status": status })));
        let change = Change {
            entry: cluster.cache.entry(&key).unwrap(),
            previous: Some(&previous),
            is_deleted: false,
        };
        let mut is_enqueued = false;
        Gateways::default().concerns(&change, &cluster.cache, &mut |_| is_enqueued = true);
        is_enqueued
    };
    let ready = |time: &str| json!({ "conditions": [{ "type": "Ready", "status": "True", "lastHeartbeatTime": time }] });
    assert!(is_needed(ready("2026-01-01T00:00:00Z")));
    assert!(!is_needed(ready("2026-01-01T00:05:00Z")));
    assert!(is_needed(json!({ "addresses": [{ "type": "InternalIP", "address": "10.0.0.2" }] })));
}
