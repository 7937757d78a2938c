//! Writes the statuses of Gateways, routes and Ingresses, if they have changed.

use std::{collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    api::{core::v1::Service, networking::v1::Ingress},
    jiff::Timestamp,
};
use naru_routing::{
    Condition, GATEWAY_CONTROLLER, GATEWAY_GROUP, GatewayClassStatus, GatewayStatus, INGRESS_SERVICE,
    ObjectKey, Objects, PolicyAncestorStatus, RouteParentStatus, Statuses, leads_to_gateway,
    merge_conditions, supported_features,
};
use naru_store::Key;
use serde::Serialize;
use serde_json::json;

use crate::framework::{Cache, ClusterView, Write, key_of};

pub fn writes(objects: &Objects, statuses: Statuses, view: &ClusterView<'_>) -> Vec<Write> {
    let mut writer = Writer { cache: view.cache, now: seconds(view.now), writes: Vec::new() };
    for class in &objects.gateway_classes {
        if let Some(conditions) = statuses.gateway_classes.get(&class.key()) {
            let conditions = merge_conditions(&class.status.conditions, conditions.clone(), &writer.now);
            let status = GatewayClassStatus { conditions, supported_features: supported_features() };
            writer.write_if(status != class.status, "gatewayclasses", &class.key(), &status);
        }
    }
    for gateway in &objects.gateways {
        if let Some(status) = statuses.gateways.get(&gateway.key()) {
            writer.gateway("gateways", &gateway.key(), &gateway.status, status);
        }
    }
    for set in &objects.listener_sets {
        if let Some(status) = statuses.listener_sets.get(&set.key()) {
            writer.gateway("listenersets", &set.key(), &set.status, status);
        }
    }
    let mut route = |plural: &'static str, key: ObjectKey, old: &[RouteParentStatus]| {
        let new = statuses.routes.get(&(plural, key.clone())).map(Vec::as_slice).unwrap_or_default();
        writer.route(plural, &key, old, new);
    };
    objects.http_routes.iter().for_each(|object| route("httproutes", object.key(), &object.status.parents));
    objects.grpc_routes.iter().for_each(|object| route("grpcroutes", object.key(), &object.status.parents));
    objects.tls_routes.iter().for_each(|object| route("tlsroutes", object.key(), &object.status.parents));
    objects.tcp_routes.iter().for_each(|object| route("tcproutes", object.key(), &object.status.parents));
    objects.udp_routes.iter().for_each(|object| route("udproutes", object.key(), &object.status.parents));
    for policy in &objects.backend_tls_policies {
        let new = statuses.backend_tls_policies.get(&policy.key()).map(Vec::as_slice).unwrap_or_default();
        writer.policy(&policy.key(), &policy.status.ancestors, new);
    }
    writer.ingresses(&objects.ingresses, &statuses);
    writer.writes
}

struct Writer<'a> {
    cache: &'a Cache,
    /// The current time in RFC 3339, the format of conditions.
    now: String,
    writes: Vec<Write>,
}

impl Writer<'_> {
    fn write_if(&mut self, is_new: bool, plural: &str, key: &ObjectKey, status: &impl Serialize) {
        if is_new {
            let key = Key::new(&format!("{plural}.{GATEWAY_GROUP}"), &key.namespace, &key.name);
            // Lists are written whole. If another controller has changed its entries in the meantime, this fails and
            // the reconcile is retried.
            let version = self.cache.entry(&key).map(|entry| entry.revision.0.to_string());
            let patch = json!({ "metadata": { "resourceVersion": version }, "status": status });
            self.writes.push(Write::merge_patch(key, "status", patch));
        }
    }

    fn gateway(&mut self, plural: &str, key: &ObjectKey, old: &GatewayStatus, new: &GatewayStatus) {
        let mut new = new.clone();
        new.conditions = merge_conditions(&old.conditions, new.conditions, &self.now);
        for listener in &mut new.listeners {
            let old = old.listeners.iter().find(|known| known.name == listener.name);
            let old = old.map(|old| old.conditions.as_slice()).unwrap_or_default();
            listener.conditions = merge_conditions(old, std::mem::take(&mut listener.conditions), &self.now);
        }
        self.write_if(new != *old, plural, key, &new);
    }

    /// Updates a route's status, keeping the parents of other controllers.
    fn route(&mut self, plural: &str, key: &ObjectKey, old: &[RouteParentStatus], new: &[RouteParentStatus]) {
        let (own, others): (Vec<_>, Vec<_>) =
            old.iter().cloned().partition(|known| known.controller_name == GATEWAY_CONTROLLER);
        let new = new.iter().cloned().map(|mut parent| {
            let old = own.iter().find(|known| known.parent_ref == parent.parent_ref);
            parent.conditions = self.merged(old.map(|old| old.conditions.as_slice()), parent.conditions);
            parent
        });
        let parents: Vec<_> = others.into_iter().chain(new).collect();
        self.write_if(parents != old, plural, key, &BTreeMap::from([("parents", &parents)]));
    }

    fn policy(&mut self, key: &ObjectKey, old: &[PolicyAncestorStatus], new: &[PolicyAncestorStatus]) {
        let (own, others): (Vec<_>, Vec<_>) =
            old.iter().cloned().partition(|known| known.controller_name == GATEWAY_CONTROLLER);
        let new = new.iter().cloned().map(|mut ancestor| {
            let old = own.iter().find(|known| known.ancestor_ref == ancestor.ancestor_ref);
            ancestor.conditions = self.merged(old.map(|old| old.conditions.as_slice()), ancestor.conditions);
            ancestor
        });
        let ancestors: Vec<_> = others.into_iter().chain(new).collect();
        self.write_if(ancestors != old, "backendtlspolicies", key, &json!({ "ancestors": ancestors }));
    }

    fn merged(&self, old: Option<&[Condition]>, new: Vec<Condition>) -> Vec<Condition> {
        merge_conditions(old.unwrap_or_default(), new, &self.now)
    }

    /// Sets each Ingress's status to the load balancer address of the shared ingress Service.
    fn ingresses(&mut self, ingresses: &[Arc<Ingress>], statuses: &Statuses) {
        let (namespace, name) = INGRESS_SERVICE;
        let service = self.cache.get::<Service>(namespace, name).filter(|service| leads_to_gateway(service));
        let balancer = service.and_then(|service| service.status.clone()?.load_balancer);
        let points = balancer.and_then(|balancer| balancer.ingress).unwrap_or_default();
        let addresses: Vec<_> = points.into_iter().map(|point| (point.ip, point.hostname)).collect();
        for ingress in ingresses {
            let text = |text: &Option<String>| text.clone().unwrap_or_default();
            let key = ObjectKey {
                namespace: text(&ingress.metadata.namespace),
                name: text(&ingress.metadata.name),
            };
            let balancer = ingress.status.as_ref().and_then(|status| status.load_balancer.as_ref());
            let old = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
            let old: Vec<_> = old.map(|point| (point.ip.clone(), point.hostname.clone())).collect();
            if statuses.ingresses.contains_key(&key) && old != addresses {
                let points = addresses.iter().map(|(ip, hostname)| match ip {
                    Some(ip) => json!({ "ip": ip }),
                    None => json!({ "hostname": hostname }),
                });
                let status =
                    json!({ "status": { "loadBalancer": { "ingress": points.collect::<Vec<_>>() } } });
                self.writes.push(Write::merge_patch(
                    key_of::<Ingress>(&key.namespace, &key.name),
                    "status",
                    status,
                ));
            }
        }
    }
}

fn seconds(now: Timestamp) -> String {
    Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}
