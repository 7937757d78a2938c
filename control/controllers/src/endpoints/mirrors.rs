//! Creates EndpointSlices from Endpoints written by users, for Services without a selector.
//!
//! This is necessary because nodes only read slices. Endpoints that opt out, and those used as locks, are skipped.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::{
    api::{
        core::v1::{EndpointAddress, EndpointPort, Endpoints, Service},
        discovery::v1::{Endpoint, EndpointConditions, EndpointSlice},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{Object, owner::controller_reference};
use naru_store::Key;

use super::{
    backend::BackendPort,
    slices::{MANAGED_BY, SERVICE_NAME, is_managed_by, ports_of, slice_port},
};
use crate::{
    common::{emit_event, is_deleting},
    framework::{Cache, Change, ClusterView, Event, Plan, Reconciler, Write, controller_of, key_of},
};

const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";
const LOCK: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations of Endpoints that are not copied to their slices.
const OWN_ANNOTATIONS: [&str; 2] =
    ["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];
/// The maximum number of endpoints per slice.
const MAX_ENDPOINTS: usize = 1000;
/// The maximum number of slices for one Endpoints object. Each has a copy of its labels and annotations.
const MAX_SLICES: usize = 100;

/// Mirrors Endpoints to EndpointSlices, one for each combination of address family and ports.
pub struct MirroredEndpoints;

impl Reconciler for MirroredEndpoints {
    type Object = Endpoints;

    fn name(&self) -> &'static str {
        "endpointslicemirroring-controller"
    }

    fn concerns(&self, change: &Change<'_>, _: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        if change.is::<Service>() {
            enqueue(key_of::<Endpoints>(key.namespace(), key.name()));
        }
        if change.is::<EndpointSlice>()
            && let Some(owner) = controller_of(&change.entry.meta).filter(|owner| owner.kind == "Endpoints")
        {
            enqueue(key_of::<Endpoints>(key.namespace(), &owner.name));
        }
    }

    /// The garbage collector deletes the slices of deleted Endpoints.
    fn reconcile(&self, endpoints: &Endpoints, view: &ClusterView<'_>) -> Plan {
        if is_deleting(endpoints) {
            return Plan::nothing();
        }
        let existing = view.cache.controlled_by::<EndpointSlice>(endpoints.uid());
        let mut existing = existing.filter(|slice| is_managed_by(slice, MANAGER)).collect::<Vec<_>>();
        let (wanted, left_out) =
            if is_mirrored(endpoints, view.cache) { slices(endpoints) } else { (Vec::new(), 0) };
        let mut writes = Vec::new();
        if left_out > 0 {
            let message = format!(
                "only {MAX_SLICES} combinations of ports and address family are served, and {left_out} are not; \
                 write EndpointSlices instead"
            );
            writes.push(emit_event(endpoints, Event::warning("TooManySubsets", message)));
        }
        for mut slice in wanted {
            let ports = ports_of(&slice);
            let is_it = |old: &_| is_of(old, &slice.address_type, &ports);
            let Some(index) = existing.iter().position(|old| is_it(old)) else {
                writes.push(Write::create(slice));
                continue;
            };
            let old = existing.swap_remove(index);
            if !is_alike(&old, &slice) {
                let ObjectMeta { labels, annotations, .. } = slice.metadata;
                slice.metadata = ObjectMeta { labels, annotations, ..old.metadata.clone() };
                writes.push(Write::update(slice));
            }
        }
        let mut plan = Plan::nothing();
        // Create first and delete later, so that no endpoint is missing for a moment.
        plan.then(writes);
        plan.then(existing.iter().map(|slice| Write::delete(&**slice)));
        plan
    }

    fn pace(&self) -> Duration {
        Duration::from_millis(50)
    }
}

fn is_mirrored(endpoints: &Endpoints, cache: &Cache) -> bool {
    let (labels, annotations) = (&endpoints.metadata.labels, &endpoints.metadata.annotations);
    let is_skipped = labels.as_ref().and_then(|labels| labels.get(SKIP)).is_some_and(|skip| skip == "true");
    let is_lock = annotations.as_ref().is_some_and(|annotations| annotations.contains_key(LOCK));
    let service = cache.get::<Service>(endpoints.namespace(), endpoints.name());
    let selector = |service: &Service| service.spec.as_ref()?.selector.clone();
    !is_skipped
        && !is_lock
        && service.is_some_and(|service| selector(&service).is_none_or(|selector| selector.is_empty()))
}

/// The desired slices, without the fields that the API fills in, and the number of those beyond [`MAX_SLICES`].
fn slices(endpoints: &Endpoints) -> (Vec<EndpointSlice>, usize) {
    let mut groups = BTreeMap::<(&str, Vec<BackendPort>), Vec<Endpoint>>::new();
    for subset in endpoints.subsets.iter().flatten() {
        let mut ports = subset.ports.iter().flatten().map(backend_port).collect::<Vec<_>>();
        ports.sort();
        let ready = subset.addresses.iter().flatten().map(|address| (address, true));
        let not_ready = subset.not_ready_addresses.iter().flatten().map(|address| (address, false));
        let mut by_family = BTreeMap::<&str, Vec<Endpoint>>::new();
        for (address, is_ready) in ready.chain(not_ready) {
            let family = if address.ip.contains(':') { "IPv6" } else { "IPv4" };
            by_family.entry(family).or_default().push(endpoint(address, is_ready));
        }
        for (family, list) in by_family {
            groups.entry((family, ports.clone())).or_default().extend(list);
        }
    }
    let slice = |((family, ports), mut list): ((&str, Vec<BackendPort>), Vec<Endpoint>)| {
        list.truncate(MAX_ENDPOINTS);
        EndpointSlice {
            address_type: family.into(),
            metadata: metadata(endpoints),
            endpoints: Some(list),
            ports: Some(ports.iter().map(slice_port).collect()),
        }
    };
    let left_out = groups.len().saturating_sub(MAX_SLICES);
    (groups.into_iter().take(MAX_SLICES).map(slice).collect(), left_out)
}

fn metadata(endpoints: &Endpoints) -> ObjectMeta {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.into(), endpoints.name().into());
    labels.insert(MANAGED_BY.into(), MANAGER.into());
    let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| !OWN_ANNOTATIONS.contains(&key.as_str()));
    ObjectMeta {
        generate_name: Some(format!("{}-", endpoints.name())),
        namespace: endpoints.metadata.namespace.clone(),
        labels: Some(labels),
        annotations: (!annotations.is_empty()).then_some(annotations),
        owner_references: Some(vec![controller_reference(endpoints)]),
        ..ObjectMeta::default()
    }
}

fn endpoint(address: &EndpointAddress, is_ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(is_ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone().filter(|hostname| !hostname.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn backend_port(port: &EndpointPort) -> BackendPort {
    BackendPort {
        name: port.name.clone().unwrap_or_default(),
        port: port.port,
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
        app_protocol: port.app_protocol.clone(),
    }
}

fn is_of(slice: &EndpointSlice, family: &str, ports: &[BackendPort]) -> bool {
    slice.address_type == family && ports_of(slice) == ports
}

fn is_alike(old: &EndpointSlice, new: &EndpointSlice) -> bool {
    old.metadata.labels == new.metadata.labels
        && old.metadata.annotations == new.metadata.annotations
        && old.endpoints == new.endpoints
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn many_subsets_make_a_bounded_number_of_slices() {
        let subset =
            |port: usize| json!({ "addresses": [{ "ip": "10.1.2.3" }], "ports": [{ "port": port }] });
        let subsets: Vec<_> = (1..=MAX_SLICES + 7).map(subset).collect();
        let endpoints = json!({ "metadata": { "name": "web", "uid": "1" }, "subsets": subsets });
        let (slices, left_out) = slices(&serde_json::from_value(endpoints).unwrap());
        assert_eq!((slices.len(), left_out), (MAX_SLICES, 7));
    }
}
