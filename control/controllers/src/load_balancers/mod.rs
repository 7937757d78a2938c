//! Assigns each Service of the type `LoadBalancer` its own address, and releases it when the Service is deleted or
//! changes its type.
//!
//! The data plane of every node serves these addresses like those of Services, so there is no balancer to set up.
//! Events are those of Kubernetes' service controller. Services with another controller's `loadBalancerClass` are left
//! alone, and with `--load-balancer false` also those without a class. In multi-host clusters, Services get a floating address or the addresses of the nodes instead, if their ports are free there.
//!
//! **Invariant:** no two Services have the same port of an address. They share an address only when none is left, or
//! when they request it. There is a single key for all Services, so addresses are assigned one after another, and the
//! cache always has the previous ones.

mod entrances; // Ports that tenants do not get.
mod hosts; // Floating addresses, and the nodes' own.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr},
};

use ipnet::Ipv4Net;
use k8s_openapi::{
    api::{core::v1::Service, networking::v1::IngressClass},
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};
use naru_model::{
    Object, condition,
    load_balancer::{ON_ALL_NODES, is_on_all_nodes},
    loopback::{self, Block},
};
use naru_routing::{entrance::LOAD_BALANCER, is_own_class};
use naru_store::Key;
use serde_json::json;

use self::entrances::Entrances;
use super::{
    common::{emit_event, is_deleting, reference},
    framework::{Cache, Change, ClusterView, Controller, Event, Plan, Report, Write, decoded, key_of},
};

/// The load balancer class with which Services select this controller explicitly.
const CLASS: &str = "naru.dev/load-balancer";

/// Sets `status.loadBalancer` of Services.
pub struct LoadBalancers {
    /// The range from which addresses are assigned.
    pub range: Ipv4Net,
}

impl Controller for LoadBalancers {
    fn name(&self) -> &'static str {
        "service-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        // A deleted Service may free an address that another one requests.
        let is_balanced = |service: &Service| wants_balancer(service) || !addresses(service).is_empty();
        if change.is::<Service>()
            && change.states().filter_map(decoded::<Service>).any(|service| is_balanced(&service))
            || change.is::<IngressClass>()
            || Entrances::are_changed(change)
            || self.cluster().is_some_and(|cluster| hosts::are_changed(change, cluster, cache))
        {
            enqueue(Key::new("services", "", ""));
        }
    }

    fn reconcile(&self, _all: &Key, view: &ClusterView<'_>) -> Plan {
        let services: Vec<_> = view.cache.list::<Service>(None).collect();
        let mut taken = Taken::default();
        for service in &services {
            taken.add(service, &addresses(service));
        }
        let is_off = is_switched_off(view.cache);
        let (of_others, services): (Vec<_>, Vec<_>) = services
            .into_iter()
            .partition(|service| is_off && wants_balancer(service) && !has_class(service));
        let entrances = Entrances::new(view.cache);
        let on_hosts = self.cluster().map(|cluster| hosts::share(&services, cluster, &entrances, view.cache));
        let mut on_hosts = on_hosts.unwrap_or_default();
        let mut plan = Plan::nothing();
        let (mut announcements, mut writes) = (Vec::new(), Vec::new());
        writes.extend(
            of_others.iter().filter(|service| self.has_assigned(service)).map(|service| release(service)),
        );
        for service in services.iter().filter(|service| !is_deleting(&***service)) {
            let has = addresses(service);
            if !wants_balancer(service) {
                let is_changed = service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) != Some(TYPE);
                if (is_changed && !has.is_empty()) || is_on_all_nodes(service) {
                    announcements.push(emit_event(
                        &**service,
                        Event::normal("DeletingLoadBalancer", "Deleting load balancer"),
                    ));
                    writes.push(release(service));
                }
                continue;
            }
            let share = on_hosts.remove(service.uid());
            let on_all_nodes = matches!(&share, Some(Ok(share)) if share.is_on_all_nodes);
            let chosen = match share {
                Some(Ok(share)) => Ok(share.addresses),
                Some(Err(why)) if requested_address(service).is_some() => Err(why),
                Some(Err(why)) => {
                    let message =
                        format!("{why}; this Service gets an address that only the cluster's hosts reach");
                    announcements
                        .push(emit_event(&**service, Event::warning("NodeAddressesUnavailable", message)));
                    self.choose(service, &has, &taken, &entrances)
                }
                None => self.choose(service, &has, &taken, &entrances),
            };
            match chosen {
                Ok(chosen) if chosen == has && on_all_nodes == is_on_all_nodes(service) => {}
                Ok(chosen) => {
                    taken.add(service, &chosen);
                    announcements.push(emit_event(
                        &**service,
                        Event::normal("EnsuringLoadBalancer", "Ensuring load balancer"),
                    ));
                    let event = Event::normal("EnsuredLoadBalancer", "Ensured load balancer");
                    writes.push(assign(service, &chosen, on_all_nodes.then_some(view.now), event));
                }
                Err(why) => {
                    let message =
                        format!("Error syncing load balancer: failed to ensure load balancer: {why}");
                    announcements
                        .push(emit_event(&**service, Event::warning("SyncLoadBalancerFailed", message)));
                    // Another Service may have these ports of the nodes now, or they may be reserved.
                    if self.cluster().is_some_and(|cluster| hosts::has_address(service, cluster))
                        || (!has.is_empty() && entrances.conflict(service).is_some())
                    {
                        writes.push(release(service));
                    }
                }
            }
        }
        plan.then(announcements);
        plan.then(writes);
        plan
    }
}

const TYPE: &str = "LoadBalancer";

impl LoadBalancers {
    /// Whether the Service's addresses can only be from this controller. A range that the user has chosen may now be another's.
    fn has_assigned(&self, service: &Service) -> bool {
        let is_built_in =
            Block::of(self.range.network()).is_some_and(|block| block.load_balancer_range() == self.range);
        let mut all = addresses(service).into_iter().filter_map(loopback::ipv4);
        is_on_all_nodes(service) || (is_built_in && all.any(|address| self.range.contains(&address)))
    }

    /// The cluster's address block, if the cluster can span several hosts and the user has not chosen a load balancer
    /// range.
    fn cluster(&self) -> Option<Block> {
        Block::of(self.range.network())
            .filter(|block| block.is_on_host() && block.load_balancer_range() == self.range)
    }

    /// Chooses one load balancer IP for each of the Service's IP families, keeping its current ones if they are still
    /// valid.
    fn choose(
        &self,
        service: &Service,
        has: &[IpAddr],
        taken: &Taken,
        entrances: &Entrances,
    ) -> Result<Vec<IpAddr>, String> {
        // The entrances keep their ports on the first address, which may be the only one: the host's own.
        let conflict = entrances.conflict(service);
        let reserved = conflict.and(self.range.hosts().next());
        let is_free =
            |address: &Ipv4Addr| Some(*address) != reserved && taken.has_capacity(*address, service);
        let failure = |otherwise: String| match conflict.zip(reserved) {
            Some(((port, owner), address)) => {
                format!("port {port}/TCP of {address} is reserved for {owner}, or {otherwise}")
            }
            None => otherwise,
        };
        let spec = service.spec.as_ref();
        let address = if let Some(requested) = requested_address(service) {
            let own = requested.parse::<Ipv4Addr>().ok().filter(|address| self.range.contains(address));
            let own =
                own.ok_or_else(|| format!("loadBalancerIP {requested} is not in the range {}", self.range))?;
            Some(own).filter(is_free).ok_or_else(|| {
                failure(format!("another Service has its port of the loadBalancerIP {requested}"))
            })?
        } else {
            let mut own = has.iter().filter_map(|address| loopback::ipv4(*address));
            let kept = own.find(|address| self.range.contains(address)).filter(is_free);
            let kept = kept
                .or_else(|| self.range.hosts().find(|address| taken.is_unused(*address) && is_free(address)));
            let kept = kept.or_else(|| self.range.hosts().find(is_free));
            kept.ok_or_else(|| {
                failure(format!("its ports are taken on all addresses of the range {}", self.range))
            })?
        };
        let families = spec.and_then(|spec| spec.ip_families.clone()).unwrap_or_default();
        let address_in = |family: &String| match family.as_str() {
            "IPv6" => loopback::ipv6(address).map(IpAddr::from),
            _ => Some(address.into()),
        };
        let chosen: Vec<_> = families.iter().filter_map(address_in).collect();
        if chosen.is_empty() {
            return Err(format!(
                "its only IP family is IPv6, and the range {} has no IPv6 addresses",
                self.range
            ));
        }
        Ok(chosen)
    }
}

/// The ports of Services, by address and the Service's uid. An IPv6 address counts as its corresponding IPv4 address.
#[derive(Default)]
struct Taken(HashMap<Ipv4Addr, Vec<(String, Ports)>>);

/// Ports as protocol and number.
type Ports = BTreeSet<(String, i32)>;

impl Taken {
    fn add(&mut self, service: &Service, addresses: &[IpAddr]) {
        for address in addresses.iter().filter_map(|address| loopback::ipv4(*address)) {
            self.0.entry(address).or_default().push((service.uid().into(), ports(service)));
        }
    }

    fn is_unused(&self, address: Ipv4Addr) -> bool {
        !self.0.contains_key(&address)
    }

    /// Whether no other Service uses any of this Service's ports on the address.
    fn has_capacity(&self, address: Ipv4Addr, service: &Service) -> bool {
        let own = ports(service);
        let mut others = self.0.get(&address).into_iter().flatten();
        others.all(|(uid, ports)| uid == service.uid() || ports.is_disjoint(&own))
    }
}

fn ports(service: &Service) -> Ports {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.protocol.clone().unwrap_or_else(|| "TCP".into()), port.port)).collect()
}

fn requested_address(service: &Service) -> Option<&str> {
    service.spec.as_ref()?.load_balancer_ip.as_deref().filter(|requested| !requested.is_empty())
}

fn is_switched_off(cache: &Cache) -> bool {
    let is_off =
        |class: &IngressClass| Some(class.metadata.annotations.as_ref()?.get(LOAD_BALANCER)? == "false");
    cache.list::<IngressClass>(None).any(|class| is_own_class(&class) && is_off(&class) == Some(true))
}

fn has_class(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some())
}

/// Whether the Service needs an address from this controller.
fn wants_balancer(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| {
        let class = spec.load_balancer_class.as_deref();
        spec.type_.as_deref() == Some(TYPE) && class.is_none_or(|class| class == CLASS)
    })
}

fn addresses(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let ingress = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    ingress.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok()).collect()
}

fn release(service: &Service) -> Write {
    assign(service, &[], None, Event::normal("DeletedLoadBalancer", "Deleted load balancer"))
}

/// Writes the Service's addresses. With `on_all_nodes`, it has the condition [`ON_ALL_NODES`] from that time on.
fn assign(service: &Service, addresses: &[IpAddr], on_all_nodes: Option<Timestamp>, event: Event) -> Write {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({ "ip": ip, "ipMode": "VIP" })).collect();
    let ingress = Some(ingress).filter(|ingress| !ingress.is_empty());
    let mut patch =
        json!({ "metadata": { "uid": service.uid() }, "status": { "loadBalancer": { "ingress": ingress } } });
    // The addresses were chosen for these ports, and a tenant may have changed them since.
    if !addresses.is_empty() {
        patch["metadata"]["resourceVersion"] = json!(service.metadata.resource_version);
    }
    let mut conditions = service.status.as_ref().and_then(|status| status.conditions.clone());
    let is_changed = match on_all_nodes {
        None => condition::remove(&mut conditions, ON_ALL_NODES),
        Some(now) => {
            let served = Condition {
                type_: ON_ALL_NODES.into(),
                status: "True".into(),
                reason: "PortsAssigned".into(),
                message: "Nodes that are cordoned or not ready serve its ports, too".into(),
                last_transition_time: Time(now),
                observed_generation: None,
            };
            condition::set(&mut conditions, served, now)
        }
    };
    if is_changed {
        patch["status"]["conditions"] = json!(conditions);
    }
    let (key, success) = (key_of::<Service>(service.namespace(), service.name()), Some(event));
    Write::merge_patch(key, "status", patch).reported(Report {
        about: reference(service),
        success,
        failure: None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::SimulatedCluster;

    fn add(cluster: &mut SimulatedCluster, name: &str, spec: Value) {
        create(cluster, name, spec);
        reconcile(cluster);
    }

    fn create(cluster: &mut SimulatedCluster, name: &str, spec: Value) {
        let mut service = json!({
            "metadata": { "name": name, "namespace": "shop" },
            "spec": { "type": TYPE, "ipFamilies": ["IPv4"], "ports": [{ "port": 80 }] },
        });
        service["spec"].as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        cluster.add::<Service>(serde_json::from_value(service).expect("a Service"));
    }

    fn reconcile(cluster: &mut SimulatedCluster) {
        reconcile_with_range(cluster, "127.4.128.0/30");
    }

    fn reconcile_with_range(cluster: &mut SimulatedCluster, range: &str) {
        let range = range.parse().unwrap();
        for _ in 0..3 {
            cluster.reconcile(&LoadBalancers { range }, &Key::new("services", "", ""));
        }
    }

    fn address(cluster: &SimulatedCluster, name: &str) -> String {
        let addresses = addresses(&cluster.get::<Service>("shop", name));
        addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn services_without_a_class_are_left_to_others_when_it_is_switched_off() {
        let (mut cluster, range) = (SimulatedCluster::default(), "127.4.128.0/18");
        create(&mut cluster, "any", json!({}));
        create(&mut cluster, "ours", json!({ "loadBalancerClass": CLASS }));
        reconcile_with_range(&mut cluster, range);
        let class = json!({
            "metadata": { "name": "naru", "annotations": { LOAD_BALANCER: "false" } },
            "spec": { "controller": naru_routing::INGRESS_CONTROLLER },
        });
        cluster.add::<IngressClass>(serde_json::from_value(class).unwrap());
        reconcile_with_range(&mut cluster, range);
        assert_eq!(["any", "ours"].map(|name| address(&cluster, name)), ["", "127.4.128.2"]);

        cluster.report::<Service>("shop", "any", |service| {
            let status = json!({ "loadBalancer": { "ingress": [{ "ip": "192.168.1.200" }] } });
            service.status = serde_json::from_value(status).unwrap();
        });
        reconcile_with_range(&mut cluster, range);
        assert_eq!(address(&cluster, "any"), "192.168.1.200");
    }

    #[test]
    fn every_load_balancer_has_an_address_of_its_own_while_it_is_one() {
        let mut cluster = SimulatedCluster::default();
        add(&mut cluster, "asks", json!({ "loadBalancerIP": "127.4.128.1" }));
        add(&mut cluster, "any", json!({}));
        add(&mut cluster, "other", json!({ "loadBalancerClass": "example.com/other" }));
        add(&mut cluster, "inner", json!({ "type": "ClusterIP" }));
        let all = ["asks", "any", "other", "inner"].map(|name| address(&cluster, name));
        assert_eq!(all, ["127.4.128.1", "127.4.128.2", "", ""]);
        let reasons: Vec<_> = cluster.events.drain(..).map(|(reason, _)| reason).collect();
        assert_eq!(reasons[..2], ["EnsuringLoadBalancer", "EnsuredLoadBalancer"]);

        // The range is used up until a Service is no load balancer any more.
        add(&mut cluster, "late", json!({}));
        assert_eq!(address(&cluster, "late"), "");
        assert!(cluster.events.iter().any(|(reason, _)| reason == "SyncLoadBalancerFailed"));
        cluster.edit::<Service>("shop", "any", |service| {
            service.spec.as_mut().unwrap().type_ = Some("ClusterIP".into());
        });
        reconcile(&mut cluster);
        assert_eq!(["any", "late"].map(|name| address(&cluster, name)), ["", "127.4.128.2"]);
    }

    #[test]
    fn services_with_different_ports_can_share_an_address() {
        let mut cluster = SimulatedCluster::default();
        for name in ["a", "b", "c"] {
            add(&mut cluster, name, json!({ "ports": [{ "port": if name == "c" { 443 } else { 80 } }] }));
        }
        add(&mut cluster, "d", json!({ "ports": [{ "port": 53 }], "loadBalancerIP": "127.4.128.2" }));
        let all = ["a", "b", "c", "d"].map(|name| address(&cluster, name));
        assert_eq!(all, ["127.4.128.1", "127.4.128.2", "127.4.128.1", "127.4.128.2"]);
    }

    #[test]
    fn services_with_only_ipv6_have_addresses_of_their_own() {
        let mut cluster = SimulatedCluster::default();
        for name in ["one", "two"] {
            add(&mut cluster, name, json!({ "ipFamilies": ["IPv6"] }));
        }
        let (reason, message) = cluster.events.last().expect("an event says why there is no address");
        assert_eq!(reason, "SyncLoadBalancerFailed");
        assert!(message.ends_with("the range 127.4.128.0/30 has no IPv6 addresses"), "{message}");

        reconcile_with_range(&mut cluster, "10.4.128.0/30");
        let all = ["one", "two"].map(|name| address(&cluster, name));
        assert_eq!(all, ["fd6e:6172:7500::a04:8001", "fd6e:6172:7500::a04:8002"]);
    }

    #[test]
    fn services_prefer_floating_addresses_and_avoid_drained_nodes() {
        use k8s_openapi::api::{coordination::v1::Lease, core::v1::Node};
        let range = Block::new(1).unwrap().on_host().load_balancer_range().to_string();
        let mut cluster = SimulatedCluster::default();
        for (name, ip) in [("amber", "10.0.0.1"), ("birch", "10.0.0.2")] {
            let status = json!({
                "addresses": [{ "type": "InternalIP", "address": ip }],
                "conditions": [{ "type": "Ready", "status": "True" }],
            });
            let node = json!({ "metadata": { "name": name }, "spec": {}, "status": status });
            cluster.add::<Node>(serde_json::from_value(node).unwrap());
        }
        for name in ["10.0.0.100", "fd00-0-0-0-0-0-0-100"] {
            let metadata = json!({ "name": name, "namespace": naru_routing::floating_address::NAMESPACE });
            cluster.add::<Lease>(serde_json::from_value(json!({ "metadata": metadata })).unwrap());
        }
        let on_nodes = "10.0.0.1,10.0.0.2";
        let cases = [
            ("z-first", json!({}), "10.0.0.100"),
            ("same-port", json!({}), on_nodes),
            ("insists", json!({ "loadBalancerIP": "10.0.0.100" }), ""),
            (
                "both",
                json!({ "ports": [{ "port": 22 }], "ipFamilies": ["IPv4", "IPv6"] }),
                "10.0.0.100,fd00::100",
            ),
            ("six", json!({ "ipFamilies": ["IPv6"] }), "fd00::100"),
            ("local", json!({ "ports": [{ "port": 81 }], "externalTrafficPolicy": "Local" }), on_nodes),
        ];
        for (name, spec, _) in &cases {
            create(&mut cluster, name, spec.clone());
            reconcile_with_range(&mut cluster, &range);
        }
        for (name, _, expected) in cases {
            assert_eq!(address(&cluster, name), expected, "{name}");
        }

        // The last node keeps serving.
        for (drained, expected) in [("amber", "10.0.0.2"), ("birch", on_nodes)] {
            cluster.edit::<Node>("", drained, |node| node.spec.as_mut().unwrap().unschedulable = Some(true));
            reconcile_with_range(&mut cluster, &range);
            assert_eq!(address(&cluster, "same-port"), expected);
            let on_all_nodes = |name| is_on_all_nodes(&cluster.get::<Service>("shop", name));
            assert_eq!(["same-port", "z-first", "local"].map(on_all_nodes), [true, false, false]);
        }
    }

    #[test]
    fn an_older_service_takes_no_port_by_requesting_another_address() {
        use k8s_openapi::api::{coordination::v1::Lease, core::v1::Node};
        let range = Block::new(1).unwrap().on_host().load_balancer_range().to_string();
        let at = |address: &str| json!({ "loadBalancerIP": address });
        for (thief, victim, changed) in [
            (at("10.0.0.100"), at("10.0.0.101"), Some("10.0.0.101")),
            (at("10.0.0.100"), json!({ "externalTrafficPolicy": "Local" }), Some("10.0.0.1")),
            (at("10.0.0.1"), at("10.0.0.2"), Some("10.0.0.2")),
            (json!({ "loadBalancerIP": "10.0.0.1", "externalTrafficPolicy": "Local" }), at("10.0.0.2"), None),
        ] {
            let mut cluster = SimulatedCluster::default();
            for (name, ip) in [("amber", "10.0.0.1"), ("birch", "10.0.0.2")] {
                let status = json!({ "addresses": [{ "type": "InternalIP", "address": ip }] });
                let node = json!({ "metadata": { "name": name }, "status": status });
                cluster.add::<Node>(serde_json::from_value(node).unwrap());
            }
            for name in ["10.0.0.100", "10.0.0.101"] {
                let metadata =
                    json!({ "name": name, "namespace": naru_routing::floating_address::NAMESPACE });
                cluster.add::<Lease>(serde_json::from_value(json!({ "metadata": metadata })).unwrap());
            }
            create(&mut cluster, "thief", thief);
            create(&mut cluster, "victim", victim);
            reconcile_with_range(&mut cluster, &range);
            let held = address(&cluster, "victim");
            assert!(held.starts_with("10.0.0."), "{held}");
            cluster.edit::<Service>("shop", "thief", |service| {
                service.spec.as_mut().unwrap().load_balancer_ip = changed.map(Into::into);
            });
            reconcile_with_range(&mut cluster, &range);
            assert_eq!(address(&cluster, "victim"), held, "{changed:?}");
            assert!(!address(&cluster, "thief").starts_with("10.0.0."), "{changed:?}");
        }
    }

    fn create_as_tenant(cluster: &mut SimulatedCluster, name: &str, spec: Value) {
        create(cluster, name, spec);
        let mark = [(naru_model::load_balancer::NO_ENTRANCE_PORTS.to_owned(), "true".to_owned())];
        cluster.edit::<Service>("shop", name, |service| service.metadata.annotations = Some(mark.into()));
    }

    #[test]
    fn a_tenant_gets_no_port_of_the_entrances_on_the_nodes_and_an_administrator_does() {
        use k8s_openapi::api::{coordination::v1::Lease, core::v1::Node};
        let range = Block::new(1).unwrap().on_host().load_balancer_range();
        for outside in ["10.0.0.1", "10.0.0.100"] {
            let mut cluster = SimulatedCluster::default();
            let status = json!({ "addresses": [{ "type": "InternalIP", "address": "10.0.0.1" }] });
            let node = json!({ "metadata": { "name": "amber" }, "status": status });
            cluster.add::<Node>(serde_json::from_value(node).unwrap());
            if outside == "10.0.0.100" {
                let metadata =
                    json!({ "name": outside, "namespace": naru_routing::floating_address::NAMESPACE });
                cluster.add::<Lease>(serde_json::from_value(json!({ "metadata": metadata })).unwrap());
            }
            for port in [80, 443, 8800, 81] {
                create_as_tenant(&mut cluster, &format!("on-{port}"), json!({ "ports": [{ "port": port }] }));
            }
            create_as_tenant(&mut cluster, "insists", json!({ "loadBalancerIP": outside }));
            reconcile_with_range(&mut cluster, &range.to_string());
            let is_inside = |cluster: &SimulatedCluster, name: &str| {
                range.contains(&address(cluster, name).parse::<Ipv4Addr>().unwrap())
            };
            assert!(["on-80", "on-443", "on-8800"].iter().all(|name| is_inside(&cluster, name)));
            assert_eq!(["on-81", "insists"].map(|name| address(&cluster, name)), [outside, ""]);
            assert!(
                cluster.events.iter().any(|(_, message)| message.contains("is reserved for the Ingresses"))
            );

            // A Service that has the address cannot add the port either.
            cluster.edit::<Service>("shop", "on-81", |service| {
                service.spec.as_mut().unwrap().ports.as_mut().unwrap()[0].port = 80;
            });
            create(&mut cluster, "controller", json!({}));
            reconcile_with_range(&mut cluster, &range.to_string());
            assert!(is_inside(&cluster, "on-81"));
            assert_eq!(address(&cluster, "controller"), outside);
        }
    }

    #[test]
    fn a_tenant_gets_no_port_of_the_entrances_on_the_only_address_of_a_range() {
        let mut cluster = SimulatedCluster::default();
        create_as_tenant(&mut cluster, "web", json!({ "ports": [{ "port": 81 }] }));
        reconcile_with_range(&mut cluster, "192.0.2.7/32");
        assert_eq!(address(&cluster, "web"), "192.0.2.7");
        cluster.edit::<Service>("shop", "web", |service| {
            service.spec.as_mut().unwrap().ports.as_mut().unwrap()[0].port = 80;
        });
        create(&mut cluster, "ingresses", json!({}));
        reconcile_with_range(&mut cluster, "192.0.2.7/32");
        assert_eq!(["web", "ingresses"].map(|name| address(&cluster, name)), ["", "192.0.2.7"]);
    }

    #[test]
    fn an_address_that_another_service_has_is_refused() {
        let mut cluster = SimulatedCluster::default();
        add(&mut cluster, "one", json!({}));
        add(&mut cluster, "two", json!({ "loadBalancerIP": "127.4.128.1" }));
        add(&mut cluster, "far", json!({ "loadBalancerIP": "10.0.0.1" }));
        assert_eq!(["two", "far"].map(|name| address(&cluster, name)), ["", ""]);
        let messages: Vec<_> = cluster.events.iter().map(|(_, message)| message.as_str()).collect();
        assert!(messages.iter().any(|message| {
            message.ends_with("another Service has its port of the loadBalancerIP 127.4.128.1")
        }));
        assert!(
            messages.iter().any(|message| message.ends_with("10.0.0.1 is not in the range 127.4.128.0/30"))
        );
    }
}
