//! Checks the keys and values of an object against the table.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{PodSpec, ResourceQuota},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::validation::{FieldErrors, Path};
use naru_wasm_options::PREFIX;

use crate::table::{Field, SETTINGS, Setting, WORKLOAD};

/// An object may have thousands of unknown keys, and each costs a search for the nearest name.
const MAX_WARNINGS: usize = 16;

/// The object or template whose metadata is checked.
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// `Pod` for a pod template.
    pub kind: &'a str,
    /// Whether it is a workload with a `scale` subresource.
    pub is_scalable: bool,
    /// The spec of a pod or a pod template.
    pub pod: Option<&'a PodSpec>,
}

/// The results of checking one write.
#[derive(Debug, Default)]
pub struct Findings {
    /// Wrong values that the write sets.
    pub errors: FieldErrors,
    /// Unknown and misplaced keys, and wrong values that were stored before.
    pub warnings: Vec<String>,
}

impl Findings {
    /// Checks labels and annotations. `path` is that of the metadata, such as `spec.template.metadata`.
    pub fn check_metadata(
        &mut self,
        subject: Subject<'_>,
        path: &str,
        new: &ObjectMeta,
        old: Option<&ObjectMeta>,
    ) {
        let maps = [
            (Field::Label, "labels", &new.labels, old.and_then(|old| old.labels.as_ref())),
            (
                Field::Annotation,
                "annotations",
                &new.annotations,
                old.and_then(|old| old.annotations.as_ref()),
            ),
        ];
        for (field, map, new, old) in maps {
            for (key, value) in new.iter().flatten().filter(|(key, _)| is_own(key)) {
                let is_new = old.and_then(|old| old.get(key)) != Some(value);
                self.check_entry(subject, field, &Path::new(path).child(map), (key, value), is_new);
            }
        }
    }

    /// Checks the resources that a quota limits.
    pub fn check_quota(&mut self, new: &ResourceQuota, old: Option<&ResourceQuota>) {
        let hard = |quota: &ResourceQuota| -> BTreeMap<String, String> {
            let all = quota.spec.iter().flat_map(|spec| spec.hard.iter().flatten());
            all.filter(|(key, _)| is_own(key)).map(|(key, amount)| (key.clone(), amount.0.clone())).collect()
        };
        let subject = Subject { kind: "ResourceQuota", is_scalable: false, pod: None };
        let old = old.map(hard).unwrap_or_default();
        for (key, value) in &hard(new) {
            let is_new = old.get(key) != Some(value);
            self.check_entry(subject, Field::QuotaResource, &Path::new("spec.hard"), (key, value), is_new);
        }
    }

    fn check_entry(
        &mut self,
        subject: Subject<'_>,
        field: Field,
        map: &Path,
        (key, value): (&str, &str),
        is_new: bool,
    ) {
        let (name, container) = split_container(key);
        let path = map.key(key);
        let mut named = SETTINGS.iter().filter(|setting| setting.name == name);
        let Some(first) = named.clone().next() else {
            return self
                .warn(&path, || format!("is unknown; did you mean {}?", nearest(name, subject, field)));
        };
        let Some(setting) = named.find(|setting| belongs(setting, subject, field)) else {
            // Controllers copy their own marks to other objects.
            if first.value.is_some() {
                let template = if first.kinds == ["Pod"] { ", in a workload's pod template" } else { "" };
                self.warn(&path, || format!("has no effect here; make it the {}{template}", first.place()));
            }
            return;
        };
        match setting.value.map(|value_type| value_type.check(name, value)) {
            Some(Err(reason)) if is_new => self.errors.invalid_whole(&path, &reason),
            Some(Err(reason)) => self.warn(&path, || reason),
            Some(Ok(())) | None => (),
        }
        // No error, because a webhook may add the container.
        if let Some(container) = container
            && subject
                .pod
                .is_some_and(|pod| self.warnings.len() < MAX_WARNINGS && !has_container(pod, container))
        {
            self.warn(&path, || {
                format!("the pod has no container {container:?}, and does not start without it")
            });
        }
    }

    fn warn(&mut self, path: &Path, text: impl FnOnce() -> String) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.push(format!("{}: {}", path.as_str(), text()));
        }
    }
}

/// Whether the key's prefix is `naru.dev`, or a name below it.
fn is_own(key: &str) -> bool {
    let rest = key.split_once('/').and_then(|(prefix, _)| prefix.strip_suffix("naru.dev"));
    rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Separates the suffix `.CONTAINER` from an option of WebAssembly containers.
fn split_container(key: &str) -> (&str, Option<&str>) {
    match key.strip_prefix(PREFIX).and_then(|option| option.split_once('.')) {
        Some((option, container)) => (&key[..PREFIX.len() + option.len()], Some(container)),
        None => (key, None),
    }
}

fn has_container(pod: &PodSpec, name: &str) -> bool {
    pod.containers.iter().chain(pod.init_containers.iter().flatten()).any(|container| container.name == name)
        || pod.ephemeral_containers.iter().flatten().any(|container| container.name == name)
}

fn belongs(setting: &Setting, subject: Subject<'_>, field: Field) -> bool {
    let fits = |kind: &&str| *kind == subject.kind || (*kind == WORKLOAD && subject.is_scalable);
    setting.field == field && setting.kinds.iter().any(fits)
}

/// The most similar name that users may set. Of equally similar ones, one that belongs in this place.
fn nearest(name: &str, subject: Subject<'_>, field: Field) -> &'static str {
    let settings = SETTINGS.iter().filter(|setting| setting.value.is_some());
    let rank = |setting: &&Setting| (edit_distance(name, setting.name), !belongs(setting, subject, field));
    settings.min_by_key(rank).map_or("", |setting| setting.name)
}

/// The Levenshtein distance, in bytes.
pub fn edit_distance(one: &str, other: &str) -> usize {
    let mut row: Vec<usize> = (0..=other.len()).collect();
    for (index, byte) in one.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], index + 1);
        for (column, other_byte) in other.bytes().enumerate() {
            let cost = (diagonal + usize::from(byte != other_byte)).min(row[column].min(row[column + 1]) + 1);
            diagonal = std::mem::replace(&mut row[column + 1], cost);
        }
    }
    row[other.len()]
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Container;

    use super::*;

    fn annotated(key: &str, value: &str) -> ObjectMeta {
        ObjectMeta { annotations: Some([(key.to_owned(), value.to_owned())].into()), ..ObjectMeta::default() }
    }

    /// The first error, or else the first warning, without its path. Pods have the container `web`.
    fn check(kind: &str, new: &ObjectMeta, old: Option<&ObjectMeta>) -> String {
        let containers = vec![Container { name: "web".into(), ..Container::default() }];
        let pod = PodSpec { containers, ..PodSpec::default() };
        let subject =
            Subject { kind, is_scalable: kind == "Deployment", pod: (kind == "Pod").then_some(&pod) };
        let mut findings = Findings::default();
        findings.check_metadata(subject, "metadata", new, old);
        let mut texts = findings.errors.0.iter().map(ToString::to_string).chain(findings.warnings);
        texts.next().map(|text| text.split_once("]: ").unwrap().1.to_owned()).unwrap_or_default()
    }

    #[test]
    fn wrong_values_are_errors_and_wrong_keys_are_warnings() {
        for (kind, key, value, expected) in [
            ("Pod", "wasm.naru.dev/request-timeout.web", "30s", ""),
            ("Pod", "wasm.naru.dev/request-timeout", "soon", "Invalid value: \"soon\" is not a duration"),
            ("Pod", "wasm.naru.dev/request-timeout.wbe", "30s", "the pod has no container \"wbe\""),
            (
                "Pod",
                "wasm.naru.dev/request-timout",
                "30s",
                "is unknown; did you mean wasm.naru.dev/request-timeout?",
            ),
            (
                "Pod",
                "autoscaling.naru.dev/idle-timeout",
                "1m",
                "has no effect here; make it the annotation of a workload",
            ),
            ("Pod", "minaru.dev/any", "", ""),
            (
                "Deployment",
                "wasm.naru.dev/allowed-outbound-hosts",
                "",
                "has no effect here; make it the annotation of Pod, in",
            ),
            ("Deployment", "autoscaling.naru.dev/idle-timeout", "1m", ""),
            (
                "Deployment",
                "autoscaling.naru.dev/idle-timeout",
                "30",
                "Invalid value: must be a duration of at least 1s",
            ),
            (
                "Namespace",
                "naru.dev/isolation",
                "process",
                "has no effect here; make it the label of Namespace",
            ),
            ("Namespace", "naru.dev/image-bytes", "10m", "Invalid value: must be a size"),
            (
                "Gateway",
                "gateway.naru.dev/access-log",
                "yes",
                "Invalid value: can only be \"true\" or \"false\"",
            ),
            ("Ingress", "gateway.naru.dev/max-body-size", "1Ki", ""),
            ("Ingress", "gateway.naru.dev/max-body-size", "1000m", "Invalid value: must be a size"),
            ("HTTPRoute", "gateway.naru.dev/max-requests-per-client", "10", "Invalid value: must be"),
            ("GRPCRoute", "gateway.naru.dev/max-connections-per-client", "0", "Invalid value: must be"),
            ("Gateway", "gateway.naru.dev/trusted-proxies", "10.0.0.0/8, ::1", ""),
            ("Gateway", "gateway.naru.dev/trusted-proxies", "", "Invalid value: must be"),
            ("CSIDriver", "naru.dev/csi-timeout", "10m", ""),
            ("CSIDriver", "naru.dev/csi-timeout", "1h", "Invalid value: must be a duration from"),
            ("CSIDriver", "naru.dev/csi-sidecars", "attacher, resizers", "Invalid value: must be all, or"),
            ("Node", "naru.dev/node-key", "anything", ""),
        ] {
            let found = check(kind, &annotated(key, value), None);
            assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{key}: {found}");
        }
    }

    #[test]
    fn a_stored_wrong_value_is_an_error_only_if_it_changes() {
        let timeout = |value| annotated("wasm.naru.dev/request-timeout", value);
        assert!(check("Pod", &timeout("soon"), Some(&timeout("soon"))).starts_with("\"soon\" is not"));
        assert!(check("Pod", &timeout("soon"), Some(&timeout("later"))).starts_with("Invalid value"));
    }

    #[test]
    fn the_parser_of_nodes_knows_each_option_in_the_table() {
        for setting in SETTINGS.iter().filter(|setting| setting.name.starts_with(PREFIX)) {
            let found = check("Pod", &annotated(setting.name, "?"), None);
            assert!(
                found.starts_with("Invalid value") && !found.contains("none of"),
                "{}: {found}",
                setting.name
            );
        }
    }
}
