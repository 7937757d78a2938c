//! Compares pod templates apart from the defaults that the API server adds.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use naru_model::image_name::ImageName;
use serde_json::{Value, json};

/// The pod annotation that `kubectl rollout restart` sets. It is no part of a version.
pub const KUBECTL_RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// Whether the templates differ only in defaults, the order of variables, and a restart by kubectl. A default that
/// this module does not know counts as a difference.
pub fn is_equivalent(left: &PodTemplateSpec, right: &PodTemplateSpec) -> bool {
    let comparable = |template: &PodTemplateSpec| {
        let mut template = without_defaults(template);
        for container in items_mut(&mut template["spec"], "containers") {
            if let Some(variables) = container.get_mut("env").and_then(Value::as_array_mut) {
                variables.sort_by_cached_key(|variable| variable["name"].to_string());
            }
        }
        template
    };
    comparable(left) == comparable(right)
}

/// The template as JSON, without the fields that have their default, and those that [`is_equivalent`] ignores.
pub(crate) fn without_defaults(template: &PodTemplateSpec) -> Value {
    let mut template = json!(template);
    if let Some(annotations) = template.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(KUBECTL_RESTARTED_AT);
    }
    let Some(pod) = template.get_mut("spec") else { return template };
    let defaults = json!({
        "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
        "securityContext": {}, "terminationGracePeriodSeconds": 30, "serviceAccount": pod["serviceAccountName"],
    });
    strip(pod, &defaults);
    for list in ["containers", "initContainers"] {
        items_mut(pod, list).for_each(strip_container);
    }
    for volume in items_mut(pod, "volumes") {
        for source in ["configMap", "secret", "projected", "downwardAPI"] {
            if let Some(source) = volume.get_mut(source) {
                strip(source, &json!({ "defaultMode": 0o644 }));
            }
        }
    }
    template
}

fn strip_container(container: &mut Value) {
    let is_latest = ImageName::parse(container["image"].as_str().unwrap_or_default())
        .is_ok_and(|name| name.tag.map_or(name.digest.is_none(), |tag| tag == "latest"));
    let pull_policy = if is_latest { "Always" } else { "IfNotPresent" };
    let defaults = json!({
        "imagePullPolicy": pull_policy, "resources": {}, "terminationMessagePath": "/dev/termination-log",
        "terminationMessagePolicy": "File",
    });
    strip(container, &defaults);
    items_mut(container, "ports").for_each(|port| strip(port, &json!({ "protocol": "TCP" })));
    items_mut(container, "env").for_each(|variable| strip(variable, &json!({ "value": "" })));
    for probe in ["readinessProbe", "livenessProbe", "startupProbe"] {
        let Some(probe) = container.get_mut(probe) else { continue };
        strip(
            probe,
            &json!({ "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3 }),
        );
        if let Some(request) = probe.get_mut("httpGet") {
            strip(request, &json!({ "scheme": "HTTP" }));
        }
    }
}

/// Removes the fields of `object` that have the same value in `defaults`.
fn strip(object: &mut Value, defaults: &Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|name, value| defaults.get(name) != Some(&*value));
    }
}

fn items_mut<'a>(object: &'a mut Value, list: &str) -> std::slice::IterMut<'a, Value> {
    object.get_mut(list).and_then(Value::as_array_mut).map(|items| items.iter_mut()).unwrap_or_default()
}
