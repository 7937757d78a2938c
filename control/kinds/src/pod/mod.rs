//! Pods.
//!
//! Only a few fields of a pod's spec can change after its creation ([`update`]). The node agent writes the status
//! ([`status`]). A deleted pod gets its grace period to terminate.

use k8s_openapi::{
    api::core::v1::{Pod, PodAffinityTerm, PodCondition, PodSpec, PodStatus},
    apimachinery::pkg::apis::meta::v1::{LabelSelectorRequirement, Time},
    jiff::Timestamp,
};
use naru_model::{
    PodBrief, ResourceInfo,
    validation::{FieldErrors, Path, names},
};
use serde_json::Value;
use std::collections::BTreeMap;

use super::{
    Behavior, Column, Kind,
    capabilities::{EntryRules, Lifecycle, Subresources},
    kind::Context,
    podspec::{self, OrEmpty, SpecOwner, defaults, resources, warnings},
};
use crate::store::Entry;

mod columns;
mod ephemeral_and_resize;
mod status;
mod update;

#[cfg(test)]
mod tests;

pub struct Pods;

static RESOURCE: ResourceInfo = ResourceInfo {
    categories: &["all"],
    subresources: &[
        "attach",
        "binding",
        ephemeral_and_resize::EPHEMERAL_CONTAINERS,
        "eviction",
        "exec",
        "log",
        "portforward",
        "proxy",
        ephemeral_and_resize::RESIZE,
        "status",
    ],
    ..ResourceInfo::core("Pod", "pods", "pod", &["po"])
};

impl Kind for Pods {
    type Object = Pod;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior { revalidates: false, returns_deleted_object: true, ..Behavior::default() }
    }

    fn default(&self, pod: &mut Pod) {
        let spec = pod.spec.get_or_insert_default();
        defaults::default_spec(spec);
        defaults::default_pod(spec);
        if let Some(status) = &mut pod.status {
            status::one_address_in_both_fields(status);
            status::states_of_containers(status);
        }
    }

    fn prepare_create(&self, pod: &mut Pod, context: &Context<'_>) {
        let labels = pod.metadata.labels.clone().unwrap_or_default();
        let spec = pod.spec.get_or_insert_default();
        podspec::drop_disabled(spec, None);
        match_label_keys(spec, &labels);
        podspec::profiles_from_annotations(&pod.metadata, spec);
        resources::default_pod_level(spec);
        let is_gated = !spec.scheduling_gates.or_empty().is_empty();
        pod.status = Some(PodStatus {
            phase: Some("Pending".into()),
            qos_class: Some(resources::qos_class(spec).into()),
            conditions: is_gated.then(|| vec![gated_condition(context.now)]),
            ..PodStatus::default()
        });
    }

    fn prepare_update(&self, new: &mut Pod, old: &Pod, _context: &Context<'_>) {
        new.status.clone_from(&old.status);
        // Old clients do not know this field, so its absence does not remove it.
        let before = old.spec.as_ref().and_then(|spec| spec.resources.as_ref());
        let spec = new.spec.get_or_insert_default();
        if spec.resources.is_none() && before.is_some() {
            spec.resources = before.cloned();
        }
        update::keep_equivalent_volumes(spec, old.spec.as_ref());
        podspec::drop_disabled(spec, old.spec.as_ref());
    }

    fn prepare_status_update(&self, new: &mut Pod, old: &Pod, _context: &Context<'_>) {
        new.spec.clone_from(&old.spec);
        new.metadata.deletion_timestamp.clone_from(&old.metadata.deletion_timestamp);
        new.metadata.owner_references.clone_from(&old.metadata.owner_references);
        let status = new.status.get_or_insert_default();
        status::keep_what_old_clients_drop(status, old.status.as_ref());
        status::drop_disabled(status, old.status.as_ref());
    }

    fn validate(&self, pod: &Pod, errors: &mut FieldErrors) {
        let empty = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&empty);
        validate_annotations(pod, spec, errors);
        let name = pod.metadata.name.or_empty();
        podspec::validate_spec(spec, SpecOwner::Pod { name }, &Path::new("spec"), errors);
    }

    fn validate_create(&self, pod: &Pod, errors: &mut FieldErrors) {
        validate_create(pod, errors);
    }

    fn validate_update(&self, new: &Pod, old: &Pod, errors: &mut FieldErrors) {
        match &new.spec {
            Some(spec) if new.spec == old.spec => validate_annotations(new, spec, errors),
            _ => self.validate(new, errors),
        }
        update::validate(new, old, errors);
    }

    fn validate_status_update(&self, new: &Pod, old: &Pod, errors: &mut FieldErrors) {
        status::validate(new, old, errors);
    }

    fn is_spec_changed(&self, new: &Pod, old: &Pod) -> bool {
        new.spec != old.spec
    }

    fn warnings(&self, pod: &Pod, old: Option<&Pod>) -> Vec<String> {
        // Most updates come from controllers, which do not read warnings.
        if old.is_some() {
            return Vec::new();
        }
        let name = pod.metadata.name.or_empty();
        let problems = names::dns1123_label(name);
        let mut texts = Vec::new();
        if !problems.is_empty() && !name.is_empty() {
            texts.push(format!(
                "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS \
                 label is recommended: [{}]",
                problems.join(" ")
            ));
        }
        if let Some(spec) = &pod.spec {
            texts.extend(warnings::warnings(&pod.metadata, spec, &Path::default()));
        }
        texts
    }

    fn columns(&self) -> &'static [Column] {
        columns::COLUMNS
    }

    fn row(&self, pod: &Pod, now: Timestamp) -> Vec<Value> {
        columns::row(pod, now)
    }

    fn field_names(&self) -> &'static [&'static str] {
        &[
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ]
    }

    fn field(&self, pod: &Pod, name: &str) -> String {
        let text = |value: Option<&String>| value.cloned().unwrap_or_default();
        let (spec, status) = (pod.spec.as_ref(), pod.status.as_ref());
        match name {
            "spec.nodeName" => text(spec.and_then(|spec| spec.node_name.as_ref())),
            "spec.restartPolicy" => text(spec.and_then(|spec| spec.restart_policy.as_ref())),
            "spec.schedulerName" => text(spec.and_then(|spec| spec.scheduler_name.as_ref())),
            "spec.serviceAccountName" => text(spec.and_then(|spec| spec.service_account_name.as_ref())),
            "spec.hostNetwork" => (spec.and_then(|spec| spec.host_network) == Some(true)).to_string(),
            "status.phase" => text(status.and_then(|status| status.phase.as_ref())),
            "status.podIP" | "status.podIPs" => text(status.and_then(|status| status.pod_ip.as_ref())),
            "status.nominatedNodeName" => text(status.and_then(|status| status.nominated_node_name.as_ref())),
            _ => String::new(),
        }
    }

    fn subresources(&self) -> Option<&dyn Subresources<Pod>> {
        Some(self)
    }

    fn lifecycle(&self) -> Option<&dyn Lifecycle<Pod>> {
        Some(self)
    }

    fn entry_rules(&self) -> Option<&dyn EntryRules> {
        Some(self)
    }
}

impl Subresources<Pod> for Pods {
    fn prepare_subresource(&self, name: &str, new: &mut Pod, old: &Pod, _context: &Context<'_>) {
        ephemeral_and_resize::prepare(name, new, old);
    }

    fn validate_subresource(&self, name: &str, new: &Pod, old: &Pod, errors: &mut FieldErrors) {
        ephemeral_and_resize::validate(name, new, old, errors);
    }
}

impl Lifecycle<Pod> for Pods {
    fn warnings_as_sent(&self, pod: &Pod) -> Vec<String> {
        let spec = pod.spec.as_ref();
        spec.map(|spec| warnings::app_armor_annotations(&pod.metadata, spec)).unwrap_or_default()
    }

    fn grace_period_seconds(&self, pod: &Pod, requested: Option<i64>) -> Option<i64> {
        let spec = pod.spec.as_ref();
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        let is_scheduled = spec.is_some_and(|spec| !spec.node_name.or_empty().is_empty());
        // No agent would confirm the termination of an unscheduled pod, and a finished one needs no grace period.
        if !is_scheduled || matches!(phase, Some("Failed" | "Succeeded")) {
            return Some(0);
        }
        let seconds = requested.or(spec.and_then(|spec| spec.termination_grace_period_seconds)).unwrap_or(0);
        Some(if seconds < 0 { 1 } else { seconds })
    }
}

impl EntryRules for Pods {
    fn ending(&self, entry: &Entry) -> Option<(&'static str, &'static str)> {
        let brief = entry.brief::<PodBrief>().ok().filter(|brief| brief.is_terminal)?;
        Some(if brief.has_succeeded {
            ("Succeeded", "The pod has completed successfully.")
        } else {
            ("Failed", "The pod failed.")
        })
    }

    fn quick_field(&self, entry: &Entry, name: &str) -> Option<String> {
        let brief = entry.brief::<PodBrief>().ok().filter(|_| name == "spec.nodeName")?;
        Some(brief.node_name.as_deref().unwrap_or_default().into())
    }
}

fn validate_annotations(pod: &Pod, spec: &PodSpec, errors: &mut FieldErrors) {
    let path = Path::new("metadata").child("annotations");
    podspec::pod_annotations(&pod.metadata, spec, &path, errors);
}

fn validate_create(pod: &Pod, errors: &mut FieldErrors) {
    let Some(spec) = &pod.spec else { return };
    let path = Path::new("spec");
    if !spec.ephemeral_containers.or_empty().is_empty() {
        errors.forbidden(&path.child("ephemeralContainers"), "cannot be set on create");
    }
    if !spec.node_name.or_empty().is_empty() && !spec.scheduling_gates.or_empty().is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errors.forbidden(&path.child("nodeName"), detail);
    }
    podspec::match_profiles(&pod.metadata, spec, &path, errors);
}

fn gated_condition(now: Timestamp) -> PodCondition {
    PodCondition {
        type_: "PodScheduled".into(),
        status: "False".into(),
        reason: Some("SchedulingGated".into()),
        message: Some("Scheduling is blocked due to non-empty scheduling gates".into()),
        last_transition_time: Some(Time(now)),
        ..PodCondition::default()
    }
}

/// Replaces `matchLabelKeys` by expressions with the values of the pod's own labels.
fn match_label_keys(spec: &mut PodSpec, labels: &BTreeMap<String, String>) {
    if let Some(affinity) = &mut spec.affinity {
        let near = affinity.pod_affinity.iter_mut().map(|pods| {
            (
                &mut pods.required_during_scheduling_ignored_during_execution,
                &mut pods.preferred_during_scheduling_ignored_during_execution,
            )
        });
        let apart = affinity.pod_anti_affinity.iter_mut().map(|pods| {
            (
                &mut pods.required_during_scheduling_ignored_during_execution,
                &mut pods.preferred_during_scheduling_ignored_during_execution,
            )
        });
        for (required, preferred) in near.chain(apart) {
            let preferred = preferred.iter_mut().flatten().map(|term| &mut term.pod_affinity_term);
            required.iter_mut().flatten().chain(preferred).for_each(|term| match_term_keys(term, labels));
        }
    }
    for constraint in spec.topology_spread_constraints.iter_mut().flatten() {
        let keys = constraint.match_label_keys.or_empty();
        if let Some(selector) = &mut constraint.label_selector {
            selector.match_expressions = with_keys(selector.match_expressions.take(), keys, "In", labels);
        }
    }
}

fn match_term_keys(term: &mut PodAffinityTerm, labels: &BTreeMap<String, String>) {
    let Some(selector) = &mut term.label_selector else { return };
    let expressions = selector.match_expressions.take();
    let expressions = with_keys(expressions, term.match_label_keys.or_empty(), "In", labels);
    selector.match_expressions = with_keys(expressions, term.mismatch_label_keys.or_empty(), "NotIn", labels);
}

fn with_keys(
    expressions: Option<Vec<LabelSelectorRequirement>>,
    keys: &[String],
    operator: &str,
    labels: &BTreeMap<String, String>,
) -> Option<Vec<LabelSelectorRequirement>> {
    let mut expressions = expressions.unwrap_or_default();
    for (key, value) in keys.iter().filter_map(|key| Some((key, labels.get(key)?))) {
        expressions.push(LabelSelectorRequirement {
            key: key.clone(),
            operator: operator.into(),
            values: Some(vec![value.clone()]),
        });
    }
    Some(expressions).filter(|expressions| !expressions.is_empty())
}
