use serde_json::{Value, json};

use super::pod;
use crate::{Kind, deployment::Deployments, pod::Pods, podspec::defaults::pull_policy_for, testing};

/// Compares fields of a pod with one container after setting defaults.
fn check(container: &str, spec: &str, expected: &[(&str, Value)]) {
    let mut object = testing::decode::<Pods>(&pod(&format!(
        "  containers: [{{name: a, image: i, {container}}}]\n  {spec}"
    )));
    Pods.default(&mut object);
    for (pointer, value) in expected {
        assert_eq!(testing::at(&object, pointer), *value, "{pointer} of {container} {spec}");
    }
    let mut again = object.clone();
    Pods.default(&mut again);
    assert_eq!(again, object, "defaulting is idempotent");
}

#[test]
fn a_minimal_pod_gets_all_defaults() {
    check(
        "",
        "",
        &[
            ("/spec/restartPolicy", json!("Always")),
            ("/spec/dnsPolicy", json!("ClusterFirst")),
            ("/spec/terminationGracePeriodSeconds", json!(30)),
            ("/spec/securityContext", json!({})),
            ("/spec/schedulerName", json!("default-scheduler")),
            ("/spec/enableServiceLinks", json!(true)),
            ("/spec/containers/0/imagePullPolicy", json!("Always")),
            ("/spec/containers/0/terminationMessagePath", json!("/dev/termination-log")),
            ("/spec/containers/0/terminationMessagePolicy", json!("File")),
            ("/spec/containers/0/resources", json!({})),
        ],
    );
}

#[test]
fn defaults_do_not_replace_given_values() {
    check(
        "imagePullPolicy: Never",
        "restartPolicy: Never\n  terminationGracePeriodSeconds: 0",
        &[
            ("/spec/restartPolicy", json!("Never")),
            ("/spec/terminationGracePeriodSeconds", json!(0)),
            ("/spec/containers/0/imagePullPolicy", json!("Never")),
        ],
    );
}

#[test]
fn the_pull_policy_is_always_only_for_latest() {
    for (image, expected) in [
        ("hello", "Always"),
        ("hello:latest", "Always"),
        ("localhost:5000/hello", "Always"),
        ("localhost:5000/hello:v1", "IfNotPresent"),
        ("hello:v1", "IfNotPresent"),
        ("hello@sha256:00", "IfNotPresent"),
        (format!("hello:latest@sha256:{}", "0".repeat(64)).as_str(), "Always"),
        ("Hello", "IfNotPresent"),
        ("a".repeat(64).as_str(), "IfNotPresent"),
        ("", "IfNotPresent"),
    ] {
        assert_eq!(pull_policy_for(image), expected, "{image}");
    }
}

#[test]
fn quantities_are_rounded_in_lists_of_resources_only() {
    check(
        "resources: {limits: {cpu: '0.0001', memory: '1e30'}}",
        "volumes: [{name: a, emptyDir: {sizeLimit: '0.0001'}}, \
         {name: b, ephemeral: {volumeClaimTemplate: {spec: {resources: {requests: {storage: 1.5Gi}}}}}}]",
        &[
            ("/spec/containers/0/resources/limits", json!({ "cpu": "1m", "memory": "1e30" })),
            ("/spec/volumes/0/emptyDir/sizeLimit", json!("100u")),
            (
                "/spec/volumes/1/ephemeral/volumeClaimTemplate/spec/resources/requests/storage",
                json!("1536Mi"),
            ),
        ],
    );
}

#[test]
fn probes_ports_and_field_references_get_defaults() {
    check(
        "ports: [{containerPort: 80}], livenessProbe: {httpGet: {port: 80}}, env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]",
        "",
        &[
            ("/spec/containers/0/ports/0/protocol", json!("TCP")),
            ("/spec/containers/0/livenessProbe/timeoutSeconds", json!(1)),
            ("/spec/containers/0/livenessProbe/periodSeconds", json!(10)),
            ("/spec/containers/0/livenessProbe/successThreshold", json!(1)),
            ("/spec/containers/0/livenessProbe/failureThreshold", json!(3)),
            ("/spec/containers/0/livenessProbe/httpGet", json!({"path": "/", "port": 80, "scheme": "HTTP"})),
            ("/spec/containers/0/env/0/valueFrom/fieldRef/apiVersion", json!("v1")),
        ],
    );
}

#[test]
fn requests_follow_limits_and_quantities_are_canonical() {
    check(
        "resources: {limits: {cpu: 1000m, memory: 1024Mi}, requests: {cpu: '0.5'}}",
        "",
        &[
            ("/spec/containers/0/resources/limits", json!({"cpu": "1", "memory": "1Gi"})),
            ("/spec/containers/0/resources/requests", json!({"cpu": "500m", "memory": "1Gi"})),
        ],
    );
}

#[test]
fn pod_level_resources_default_to_the_sum_of_containers() {
    for (container, pod_resources, expected) in [
        (
            "{requests: {cpu: 1}}",
            "{limits: {cpu: 2, memory: 1Gi}}",
            json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "1Gi"}}),
        ),
        (
            "{limits: {cpu: 1}}",
            "{requests: {cpu: 1}}",
            json!({"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}),
        ),
        ("{}", "{requests: {cpu: 1}}", json!({"requests": {"cpu": "1"}})),
    ] {
        let yaml = format!(
            "  containers: [{{name: a, image: i, resources: {container}}}]\n  resources: {pod_resources}"
        );
        let (object, errors) = testing::create(&Pods, &pod(&yaml));
        assert_eq!(errors, [] as [&str; 0]);
        assert_eq!(testing::at(&object, "/spec/resources"), expected, "{container} {pod_resources}");
    }
}

#[test]
fn volume_sources_get_defaults() {
    for (source, pointer, expected) in [
        ("", "/spec/volumes/0/emptyDir", json!({})),
        ("secret: {secretName: s}", "/spec/volumes/0/secret/defaultMode", json!(420)),
        ("configMap: {name: c}", "/spec/volumes/0/configMap/defaultMode", json!(420)),
        ("hostPath: {path: /x}", "/spec/volumes/0/hostPath/type", json!("")),
        (
            "projected: {sources: [{serviceAccountToken: {path: t}}]}",
            "/spec/volumes/0/projected",
            json!({"defaultMode": 420, "sources": [{"serviceAccountToken": {"path": "t", "expirationSeconds": 3600}}]}),
        ),
        (
            "downwardAPI: {items: [{path: l, fieldRef: {fieldPath: metadata.labels}}]}",
            "/spec/volumes/0/downwardAPI/items/0/fieldRef/apiVersion",
            json!("v1"),
        ),
        ("image: {reference: 'a:v1'}", "/spec/volumes/0/image/pullPolicy", json!("IfNotPresent")),
        ("rbd: {monitors: [m], image: i}", "/spec/volumes/0/rbd/pool", json!("rbd")),
    ] {
        check("", &format!("volumes: [{{name: v, {source}}}]"), &[(pointer, expected)]);
    }
}

#[test]
fn on_the_host_network_host_ports_default_to_container_ports() {
    check(
        "ports: [{containerPort: 80}]",
        "hostNetwork: true",
        &[("/spec/containers/0/ports/0/hostPort", json!(80))],
    );
}

#[test]
fn both_service_account_fields_get_the_same_value() {
    for spec in
        ["serviceAccount: sa", "serviceAccountName: sa", "serviceAccountName: sa\n  serviceAccount: other"]
    {
        check("", spec, &[("/spec/serviceAccount", json!("sa")), ("/spec/serviceAccountName", json!("sa"))]);
    }
}

#[test]
fn some_defaults_are_set_in_pods_but_not_in_templates() {
    let mut object = testing::decode::<Deployments>(
        "{metadata: {name: d}, spec: {template: {spec: {hostNetwork: true, containers: [{name: a, image: i, ports: [{containerPort: 80}], resources: {limits: {cpu: 1}}}]}}}}",
    );
    Deployments.default(&mut object);
    let template = "/spec/template/spec";
    assert_eq!(testing::at(&object, &format!("{template}/restartPolicy")), json!("Always"));
    for absent in ["enableServiceLinks", "containers/0/resources/requests", "containers/0/ports/0/hostPort"] {
        assert_eq!(testing::at(&object, &format!("{template}/{absent}")), Value::Null, "{absent}");
    }
}
