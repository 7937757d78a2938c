//! Limits on the lengths of a pod's lists. Kubernetes has none but the size of the object.
//!
//! An item of a few bytes can cost a node a process, a mount or a request to the API, and cost the scheduler a comparison
//! for every other pod of the cluster. Some validation also compares each item with each other one, so this runs first.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{PodAffinityTerm, PodSpec},
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use naru_model::validation::{FieldErrors, Path};

use super::{OrEmpty, visit_containers};

const MAX_CONTAINERS: usize = 250;
const MAX_VOLUMES: usize = 500;
/// The maximum number of sources in all projected volumes. Each may be a request for a token or a certificate.
const MAX_PROJECTED_SOURCES: usize = 250;
const MAX_PULL_SECRETS: usize = 100;
const MAX_VARIABLES: usize = 5000;
/// The maximum length of the other lists, and the maximum number of entries in the rules that select nodes or other pods.
const MAX_ITEMS: usize = 1000;
/// The maximum number of pod affinity terms, and of spread constraints. For each, the scheduler passes over all pods or
/// all nodes. It also compares the terms of a running pod with every new pod.
const MAX_TERMS: usize = 32;

/// Reports the lists that are too long. Returns whether there are none.
pub(super) fn check(spec: &PodSpec, path: &Path, errors: &mut FieldErrors) -> bool {
    let (init, ephemeral) = (spec.init_containers.or_empty(), spec.ephemeral_containers.or_empty());
    let volumes = spec.volumes.or_empty();
    let sysctls = spec.security_context.as_ref().map_or(0, |context| context.sysctls.or_empty().len());
    let mut is_within = true;
    let mut limit = |path: &Path, field: &str, len: usize, max: usize| {
        if len > max {
            errors.too_many(&path.child(field), len, max);
            is_within = false;
        }
    };
    limit(path, "containers", spec.containers.len(), MAX_CONTAINERS);
    limit(path, "initContainers", init.len(), MAX_CONTAINERS);
    limit(path, "ephemeralContainers", ephemeral.len(), MAX_CONTAINERS);
    limit(path, "volumes", volumes.len(), MAX_VOLUMES);
    limit(path, "imagePullSecrets", spec.image_pull_secrets.or_empty().len(), MAX_PULL_SECRETS);
    limit(path, "tolerations", spec.tolerations.or_empty().len(), MAX_ITEMS);
    limit(path, "nodeSelector", spec.node_selector.as_ref().map_or(0, BTreeMap::len), MAX_ITEMS);
    limit(path, "schedulingGates", spec.scheduling_gates.or_empty().len(), MAX_ITEMS);
    limit(path, "readinessGates", spec.readiness_gates.or_empty().len(), MAX_ITEMS);
    limit(path, "securityContext.sysctls", sysctls, MAX_ITEMS);
    limit(path, "topologySpreadConstraints", spec.topology_spread_constraints.or_empty().len(), MAX_TERMS);
    visit_containers(spec, path, |container, path| {
        let claims = container.resources.map_or(0, |resources| resources.claims.or_empty().len());
        limit(path, "env", container.env.len(), MAX_VARIABLES);
        limit(path, "envFrom", container.env_from.len(), MAX_ITEMS);
        limit(path, "volumeMounts", container.volume_mounts.len(), MAX_ITEMS);
        limit(path, "volumeDevices", container.volume_devices.len(), MAX_ITEMS);
        limit(path, "resources.claims", claims, MAX_ITEMS);
    });
    let projected = volumes.iter().filter_map(|volume| volume.projected.as_ref());
    let sources: usize = projected.map(|projected| projected.sources.or_empty().len()).sum();
    for (field, what, count, max) in [
        ("volumes", "projected sources", sources, MAX_PROJECTED_SOURCES),
        (
            "affinity",
            "terms, labels, values and namespaces that select pods",
            pod_terms(spec).map(term_entries).sum(),
            MAX_ITEMS,
        ),
        ("affinity", "terms that select pods", pod_terms(spec).count(), MAX_TERMS),
        ("affinity.nodeAffinity", "terms, requirements and values", node_affinity_entries(spec), MAX_ITEMS),
        ("topologySpreadConstraints", "constraints, labels and values", spread_entries(spec), MAX_ITEMS),
    ] {
        if count > max {
            errors.forbidden(
                &path.child(field),
                &format!("may have at most {max} {what} in all, and has {count}"),
            );
            is_within = false;
        }
    }
    is_within
}

/// The number of entries in all terms of node affinity. The scheduler compares each with every node.
fn node_affinity_entries(spec: &PodSpec) -> usize {
    let Some(affinity) = spec.affinity.as_ref().and_then(|affinity| affinity.node_affinity.as_ref()) else {
        return 0;
    };
    let required = affinity.required_during_scheduling_ignored_during_execution.iter();
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution.iter().flatten();
    let terms = required
        .flat_map(|selector| &selector.node_selector_terms)
        .chain(preferred.map(|weighted| &weighted.preference));
    terms
        .map(|term| {
            let requirements = term.match_expressions.iter().chain(&term.match_fields).flatten();
            1 + requirements.map(|requirement| 1 + requirement.values.or_empty().len()).sum::<usize>()
        })
        .sum()
}

/// All terms of pod affinity and anti-affinity.
fn pod_terms(spec: &PodSpec) -> impl Iterator<Item = &PodAffinityTerm> {
    let near = spec.affinity.iter().flat_map(|affinity| &affinity.pod_affinity).map(|pods| {
        (
            &pods.required_during_scheduling_ignored_during_execution,
            &pods.preferred_during_scheduling_ignored_during_execution,
        )
    });
    let apart = spec.affinity.iter().flat_map(|affinity| &affinity.pod_anti_affinity).map(|pods| {
        (
            &pods.required_during_scheduling_ignored_during_execution,
            &pods.preferred_during_scheduling_ignored_during_execution,
        )
    });
    near.chain(apart).flat_map(|(required, preferred)| {
        required
            .iter()
            .flatten()
            .chain(preferred.iter().flatten().map(|weighted| &weighted.pod_affinity_term))
    })
}

fn term_entries(term: &PodAffinityTerm) -> usize {
    1 + selector_entries(term.label_selector.as_ref())
        + selector_entries(term.namespace_selector.as_ref())
        + term.namespaces.or_empty().len()
        + term.match_label_keys.or_empty().len()
        + term.mismatch_label_keys.or_empty().len()
}

fn spread_entries(spec: &PodSpec) -> usize {
    let constraints = spec.topology_spread_constraints.iter().flatten();
    constraints
        .map(|constraint| {
            1 + selector_entries(constraint.label_selector.as_ref())
                + constraint.match_label_keys.or_empty().len()
        })
        .sum()
}

fn selector_entries(selector: Option<&LabelSelector>) -> usize {
    let Some(selector) = selector else { return 0 };
    let expressions = selector.match_expressions.iter().flatten();
    selector.match_labels.as_ref().map_or(0, BTreeMap::len)
        + expressions.map(|expression| 1 + expression.values.or_empty().len()).sum::<usize>()
}
