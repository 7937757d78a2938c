//! Serves the Gateway API and Ingresses, as far as the control plane has to: their kinds, statuses and addresses.
//!
//! `naru-routing` decides which routes take effect, for the statuses here and for the gateways on the nodes. Each
//! Gateway, and all Ingresses together, have a Service of type `LoadBalancer`. Its endpoints are the nodes, on the node
//! ports of that Service: these are reserved cluster-wide, so no other program uses them. Not here: the requests
//! (`node/gateway`). Unlike most controllers, this one has state: it remembers which problems of Ingresses it has
//! reported in events, and which changes it has deferred.
//!
//! Specification: <https://gateway-api.sigs.k8s.io/reference/api-spec/main/spec/>

mod default_gateway;
mod deferral; // Clusters with many routes.
mod host_records; // The owners of host names.
mod kinds; // The definitions of the Gateway API.
mod objects; // The inputs for routing, from the cache.
mod services; // The Services that expose the gateways.
mod statuses;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{ConfigMap, Namespace, Node, Secret, Service},
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use naru_model::Object as _;
use naru_routing::{GATEWAY_CONTROLLER, GATEWAY_GROUP, ObjectKey, Objects, Statuses};
use naru_store::Key;
use parking_lot::Mutex;
use serde_json::json;

use self::deferral::Deferral;
use super::{
    common::{emit_event, until},
    framework::{Action, Cache, Change, ClusterView, Controller, Event, Plan, Write},
};

pub use default_gateway::DefaultGatewayPort;
pub use objects::{CachedCluster, from_cache as routing_objects};

const GATEWAY_CLASSES: &str = "gatewayclasses.gateway.networking.k8s.io";
const GATEWAYS: &str = "gateways.gateway.networking.k8s.io";
const HTTP_ROUTES: &str = "httproutes.gateway.networking.k8s.io";
const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
/// Changes within this interval are batched into one reconcile.
const PACE: Duration = Duration::from_millis(20);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The time that users have to create the Services and Secrets of a new Ingress.
const GRACE: Duration = Duration::from_secs(5);

/// Reconciles all Gateways, routes and Ingresses at once, because one object can affect many others.
#[derive(Default)]
pub struct Gateways {
    /// The uids of Ingresses with their problems at the last reconcile. Ingresses have no conditions, so an event
    /// reports each problem when it first appears. Locked briefly.
    reported: Mutex<BTreeSet<(String, String)>>,
    /// `None` if the next reconcile must be complete. Not locked during such a reconcile.
    deferral: Mutex<Option<Deferral>>,
    default_port: Option<Arc<dyn DefaultGatewayPort>>,
}

/// The key for all reconciles: the GatewayClass that every cluster has.
fn everything() -> Key {
    Key::new(GATEWAY_CLASSES, "", "naru")
}

impl Controller for Gateways {
    fn name(&self) -> &'static str {
        "gateway-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        let is_of_group = key.resource().ends_with(GATEWAY_GROUP);
        // The first namespace triggers a reconcile when a cluster starts.
        let is_start = change.is::<Namespace>() && key.name() == "kube-system";
        let is_definition = key.resource() == DEFINITIONS && key.name().ends_with(GATEWAY_GROUP);
        let may_matter = change.is::<Service>()
            || change.is::<Secret>()
            || change.is::<Namespace>()
            || change.is::<Node>() && services::is_endpoint_changed(change)
            || change.is::<ConfigMap>()
            || change.is::<EndpointSlice>() && services::is_own(change.entry);
        if is_of_group
            || is_start
            || is_definition
            || host_records::is_affected(change)
            || change.is::<Ingress>()
            || change.is::<IngressClass>()
            || (may_matter && has_gateways(cache))
        {
            self.deferral.lock().take_if(|deferral| !deferral.record(change));
            enqueue(everything());
        }
    }

    fn pace(&self) -> Duration {
        PACE
    }

    fn reconcile(&self, _: &Key, view: &ClusterView<'_>) -> Plan {
        {
            let mut deferral = self.deferral.lock();
            if let Some(plan) = deferral.as_mut().and_then(|deferral| deferral.plan(view)) {
                return plan;
            }
            *deferral = None;
        }
        let mut plan = Plan::nothing();
        let missing = kinds::missing(view.cache);
        if !missing.is_empty() {
            plan.then(
                missing
                    .into_iter()
                    .map(|object| Action::CreateResource { resource: DEFINITIONS, object }.into()),
            );
            return plan;
        }
        let mut writes = kinds::updates(view.cache);
        if view.cache.resource(GATEWAY_CLASSES).is_none() {
            plan.requeue_after(RETRY_DELAY); // The kinds are not served yet.
        } else if view.cache.entry(&everything()).is_none() {
            let class = json!({
                "apiVersion": "gateway.networking.k8s.io/v1",
                "kind": "GatewayClass",
                "metadata": { "name": "naru" },
                "spec": { "controllerName": GATEWAY_CONTROLLER, "description": "Gateways on the nodes of this cluster" },
            });
            writes.push(Write::from(Action::CreateResource { resource: GATEWAY_CLASSES, object: class }));
        }
        let objects = objects::from_cache(view.cache);
        let routing = naru_routing::route(&objects, &objects::CachedCluster(view.cache));
        writes.extend(host_records::writes(&objects, view, &mut plan));
        writes.extend(default_gateway::write(&objects, view.cache, self.default_port.as_deref()));
        writes.extend(services::writes(&routing.statuses.services, view));
        writes.extend(self.warnings(&objects, &routing.statuses, view, &mut plan));
        writes.extend(statuses::writes(&objects, routing.statuses, view));
        *self.deferral.lock() = Deferral::new(&objects, routing.budgets);
        // In one stage, so that a Service that is refused stops nothing else.
        plan.then(writes);
        plan
    }
}

impl Gateways {
    pub fn new(default_port: Option<Arc<dyn DefaultGatewayPort>>) -> Self {
        Self { default_port, ..Self::default() }
    }

    /// Warning events for newly found Ingress problems.
    fn warnings(
        &self,
        objects: &Objects,
        statuses: &Statuses,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) -> Vec<Write> {
        let (mut events, mut found) = (Vec::new(), BTreeSet::new());
        let mut reported = self.reported.lock();
        for ingress in &objects.ingresses {
            let key = ObjectKey::new(ingress.namespace(), ingress.name());
            let problems = statuses.ingresses.get(&key).map(Vec::as_slice).unwrap_or_default();
            let created = ingress.metadata.creation_timestamp.as_ref().map_or(view.now, |time| time.0);
            let rest = GRACE.saturating_sub(until(view.now, created));
            if !problems.is_empty() && !rest.is_zero() {
                plan.requeue_after(rest);
                continue;
            }
            for problem in problems {
                let known = (ingress.uid().to_owned(), problem.message.clone());
                let is_new = !reported.contains(&known);
                if found.insert(known) && is_new {
                    events.push(emit_event(&**ingress, Event::warning(problem.reason, &problem.message)));
                }
            }
        }
        *reported = found;
        events
    }
}

/// Whether anybody uses gateways.
fn has_gateways(cache: &Cache) -> bool {
    cache.entries(GATEWAYS, None).next().is_some() || cache.list::<Ingress>(None).next().is_some()
}
