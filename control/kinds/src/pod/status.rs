//! Validates updates of a pod's status.

use k8s_openapi::api::core::v1::{ContainerStatus, ContainerUser, Pod, PodIP, PodSpec, PodStatus};
use naru_model::{
    pod,
    validation::{FieldErrors, Path, names},
};
use std::{collections::BTreeSet, net::IpAddr};

use crate::podspec::{self, OrEmpty, check};

/// Restores fields that are missing because old clients do not know them.
pub(super) fn keep_what_old_clients_drop(new: &mut PodStatus, old: Option<&PodStatus>) {
    let Some(old) = old else { return };
    if new.qos_class.or_empty().is_empty() {
        new.qos_class.clone_from(&old.qos_class);
    }
    if new.observed_generation.unwrap_or_default() == 0 {
        new.observed_generation = old.observed_generation;
    }
    let mut before: Vec<_> = old.conditions.or_empty().iter().collect();
    for condition in new.conditions.iter_mut().flatten() {
        // There may be several conditions of the same type.
        let index = before.iter().position(|before| before.type_ == condition.type_);
        let before = index.map(|index| before.remove(index));
        if condition.observed_generation.unwrap_or_default() == 0 {
            condition.observed_generation = before.and_then(|before| before.observed_generation);
        }
    }
    if new.resource_claim_statuses.is_none() {
        new.resource_claim_statuses.clone_from(&old.resource_claim_statuses);
    }
    if new.extended_resource_claim_status.is_none() {
        new.extended_resource_claim_status.clone_from(&old.extended_resource_claim_status);
    }
    if new.node_allocatable_resource_claim_statuses.is_none() {
        new.node_allocatable_resource_claim_statuses
            .clone_from(&old.node_allocatable_resource_claim_statuses);
    }
}

/// Drops fields of features that are off by default in Kubernetes 1.37, unless the pod already had them.
pub(super) fn drop_disabled(new: &mut PodStatus, old: Option<&PodStatus>) {
    // CSIVolumeHealth
    new.volume_health.take_if(|_| old.is_none_or(|old| old.volume_health.is_none()));
    // DRANodeAllocatableResources
    new.node_allocatable_resource_claim_statuses
        .take_if(|_| old.is_none_or(|old| old.node_allocatable_resource_claim_statuses.is_none()));
    // ImageVolumeWithDigest
    let has_digests = |status: &PodStatus| {
        let mut containers = container_lists(status).into_iter().flat_map(|(_, containers)| containers);
        containers.any(|container| {
            container.volume_mounts.or_empty().iter().any(|mount| mount.volume_status.is_some())
        })
    };
    if has_digests(new) && !old.is_some_and(has_digests) {
        for container in all_containers(new) {
            for mount in container.volume_mounts.iter_mut().flatten() {
                mount.volume_status = None;
            }
        }
    }
}

/// Keeps `podIP` the same as the first of `podIPs`. If they differ, `podIP` wins, because old clients only
/// set that.
pub(super) fn one_address_in_both_fields(status: &mut PodStatus) {
    if let Some(ip) = status.pod_ip.take().filter(|address| !address.is_empty())
        && status.pod_ips.or_empty().first().is_none_or(|first| first.ip != ip)
    {
        status.pod_ips = Some(vec![PodIP { ip }]);
    }
    status.pod_ip = status.pod_ips.or_empty().first().map(|address| address.ip.clone());
}

/// Sets missing states of containers to empty ones, because clients expect them to exist.
pub(super) fn states_of_containers(status: &mut PodStatus) {
    for container in all_containers(status) {
        container.state.get_or_insert_default();
        container.last_state.get_or_insert_default();
    }
}

fn all_containers(status: &mut PodStatus) -> impl Iterator<Item = &mut ContainerStatus> {
    let all = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ];
    all.into_iter().flatten().flatten()
}

pub(super) fn validate(new: &Pod, old: &Pod, errors: &mut FieldErrors) {
    let metadata = Path::new("metadata");
    podspec::annotation_updates(&new.metadata, &old.metadata, &metadata.child("annotations"), errors);
    let (empty_status, empty_spec) = (PodStatus::default(), PodSpec::default());
    let (new_status, old_status) =
        (new.status.as_ref().unwrap_or(&empty_status), old.status.as_ref().unwrap_or(&empty_status));
    let spec = old.spec.as_ref().unwrap_or(&empty_spec);
    let path = Path::new("status");
    for (index, condition) in new_status.conditions.or_empty().iter().enumerate() {
        let path = path.child("conditions").index(index);
        generation(condition.observed_generation, &path, errors);
        if !matches!(condition.type_.as_str(), "PodScheduled" | "Ready" | "Initialized") {
            // The capital T is as in Kubernetes.
            check::qualified_name(&condition.type_, &path.child("Type"), errors);
        }
    }
    let nominated = new_status.nominated_node_name.or_empty();
    if nominated != old_status.nominated_node_name.or_empty() && !nominated.is_empty() {
        let path = path.child("nominatedNodeName");
        check::subdomain(nominated, &path, errors);
        if !spec.node_name.or_empty().is_empty() {
            errors.forbidden(&path, "may not be set on pods that are already bound to a node");
        }
    }
    generation(new_status.observed_generation, &path, errors);
    let qos = new_status.qos_class.or_empty();
    if qos != old_status.qos_class.or_empty() {
        errors.invalid(&path.child("qosClass"), qos, check::IMMUTABLE);
    }
    transitions(new_status, old_status, spec, &path, errors);
    addresses(new_status, old_status, &path, errors);
    for (name, statuses) in container_lists(new_status) {
        users(statuses, spec, &path.child(name), errors);
        allocated_resources(statuses, spec, &path.child(name), errors);
    }
    resource_claims(new_status, spec, &path.child("resourceClaimStatuses"), errors);
}

/// Checks that each status belongs to a different one of `spec.resourceClaims`.
fn resource_claims(status: &PodStatus, spec: &PodSpec, path: &Path, errors: &mut FieldErrors) {
    let known: BTreeSet<_> = spec.resource_claims.or_empty().iter().map(|claim| &claim.name).collect();
    let mut seen = BTreeSet::new();
    for (index, claim) in status.resource_claim_statuses.or_empty().iter().enumerate() {
        let (path, name) = (path.index(index), claim.name.as_str());
        if !known.contains(&claim.name) {
            errors.invalid(
                &path.child("name"),
                name,
                "must match the name of an entry in `spec.resourceClaims`",
            );
        }
        if !seen.insert(name) {
            errors.duplicate(&path.child("name"), name);
        }
        if let Some(claim) = &claim.resource_claim_name {
            check::subdomain(claim, &path.child("resourceClaimName"), errors);
        }
    }
}

/// Checks that the health of devices is reported only for a container's own requests and claims.
fn allocated_resources(statuses: &[ContainerStatus], spec: &PodSpec, path: &Path, errors: &mut FieldErrors) {
    for (index, status) in statuses.iter().enumerate() {
        let Some(reported) = &status.allocated_resources_status else { continue };
        let mut containers = spec.containers.iter().chain(spec.init_containers.or_empty());
        let Some(container) = containers.find(|container| container.name == status.name) else { continue };
        let mut known = BTreeSet::new();
        if let Some(resources) = &container.resources {
            known.extend(resources.requests.iter().flatten().map(|(name, _)| name.clone()));
            known.extend(resources.claims.or_empty().iter().map(|claim| match claim.request.or_empty() {
                "" => format!("claim:{}", claim.name),
                request => format!("claim:{}/{request}", claim.name),
            }));
        }
        let path = path.index(index).child("allocatedResourcesStatus");
        for (index, resource) in reported.iter().enumerate() {
            if !known.contains(&resource.name) {
                let detail = "must match one of the container's resource requests or claims";
                errors.invalid(&path.index(index).child("name"), resource.name.as_str(), detail);
            }
        }
    }
}

fn generation(observed: Option<i64>, path: &Path, errors: &mut FieldErrors) {
    if let Some(generation) = observed.filter(|generation| *generation < 0) {
        errors.invalid(&path.child("observedGeneration"), generation, "must be a non-negative integer");
    }
}

fn container_lists(status: &PodStatus) -> [(&'static str, &[ContainerStatus]); 3] {
    [
        ("containerStatuses", status.container_statuses.or_empty()),
        ("initContainerStatuses", status.init_container_statuses.or_empty()),
        ("ephemeralContainerStatuses", status.ephemeral_container_statuses.or_empty()),
    ]
}

/// Checks that a terminated container does not run again, unless its restart policy allows it.
fn transitions(new: &PodStatus, old: &PodStatus, spec: &PodSpec, path: &Path, errors: &mut FieldErrors) {
    let may_run_again = |name: &str, exit_code: i32| {
        let mut containers = spec.containers.iter().chain(spec.init_containers.or_empty());
        let container = containers.find(|container| container.name == name);
        container.is_none_or(|container| pod::restarts_after(spec, container, exit_code))
            || pod::may_restart_all(spec)
    };
    for ((name, new), (_, old)) in container_lists(new).into_iter().zip(container_lists(old)) {
        let runs_once = name == "ephemeralContainerStatuses";
        for (index, before) in old.iter().enumerate() {
            let terminated = before.state.as_ref().and_then(|state| state.terminated.as_ref());
            let Some(terminated) = terminated else { continue };
            if !runs_once && may_run_again(&before.name, terminated.exit_code) {
                continue;
            }
            let lives_again = new.iter().any(|now| {
                now.name == before.name && now.state.as_ref().is_none_or(|state| state.terminated.is_none())
            });
            if lives_again {
                let path = path.child(name).index(index).child("state");
                errors.forbidden(&path, "may not be transitioned to non-terminated state");
            }
        }
    }
}

fn pod_ips(status: &PodStatus) -> Vec<&str> {
    status.pod_ips.or_empty().iter().map(|address| address.ip.as_str()).collect()
}

fn host_ips(status: &PodStatus) -> Vec<&str> {
    status.host_ips.or_empty().iter().map(|address| address.ip.as_str()).collect()
}

fn addresses(new: &PodStatus, old: &PodStatus, path: &Path, errors: &mut FieldErrors) {
    address_list(&pod_ips(new), &pod_ips(old), &path.child("podIPs"), errors);
    let (host_ips, before) = (host_ips(new), host_ips(old));
    let path = path.child("hostIPs");
    if let Some(first) = host_ips.first()
        && new.host_ip.or_empty() != *first
    {
        errors.invalid(&path.index(0).child("ip"), *first, "must be equal to `hostIP`");
    }
    address_list(&host_ips, &before, &path, errors);
}

/// Checks that there is at most one address for each IP family. Addresses from `before` remain valid.
fn address_list(addresses: &[&str], before: &[&str], path: &Path, errors: &mut FieldErrors) {
    for (index, address) in addresses.iter().enumerate().filter(|(_, address)| !before.contains(*address)) {
        check::ip(address, &path.index(index), errors);
    }
    let families: Vec<bool> = addresses
        .iter()
        .filter_map(|text| text.parse().ok())
        .map(|address: IpAddr| address.is_ipv4())
        .collect();
    if addresses.len() > 2 || matches!(families[..], [first, second] if first == second) {
        let value: Vec<_> = addresses.iter().map(|ip| serde_json::json!({ "ip": ip })).collect();
        errors.invalid(path, value, "may specify no more than one IP for each IP family");
    }
}

fn users(statuses: &[ContainerStatus], spec: &PodSpec, path: &Path, errors: &mut FieldErrors) {
    let is_windows = spec.os.as_ref().is_some_and(|os| os.name == "windows");
    for (index, status) in statuses.iter().enumerate() {
        let Some(ContainerUser { linux: Some(user) }) = &status.user else { continue };
        let path = path.index(index).child("linux");
        if is_windows {
            errors.forbidden(&path, "cannot be set for a windows pod");
            continue;
        }
        for (name, id) in [("uid", user.uid), ("gid", user.gid)] {
            for problem in names::user_id(id) {
                errors.invalid(&path.child(name), id, &problem);
            }
        }
    }
}
