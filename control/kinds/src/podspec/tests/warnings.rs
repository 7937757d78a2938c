use naru_model::validation::Path;

use super::pod;
use crate::{Kind, capabilities::Lifecycle, pod::Pods, podspec::warnings::warnings, testing};

fn check(spec: &str, expected: &[&str]) {
    let (object, errors) = testing::create(&Pods, &pod(spec));
    assert_eq!(errors, [] as [&str; 0]);
    assert_eq!(Pods.warnings(&object, None), expected, "{spec}");
}

#[test]
fn an_ordinary_pod_causes_no_warnings() {
    check(
        "  containers: [{name: a, image: i, ports: [{containerPort: 80}], env: [{name: A, value: b}]}]",
        &[],
    );
}

#[test]
fn deprecated_and_ineffective_pod_fields_are_warned_of() {
    check(
        "  nodeSelector: {beta.kubernetes.io/os: linux}\n  containers: [{name: a, image: i}]",
        &[
            "spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \"kubernetes.io/os\" instead",
        ],
    );
    check(
        "  containers: [{name: a, image: i}]\n  affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchExpressions: [{key: node-role.kubernetes.io/master, operator: In, values: ['a b']}]}}]}}",
        &[
            "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].key: \
             node-role.kubernetes.io/master is use \"node-role.kubernetes.io/control-plane\" instead",
            "spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].values[0]: \
             a b is invalid, a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and \
             must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for \
             validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')",
        ],
    );
    check(
        "  containers: [{name: a, image: i}]\n  hostAliases: [{ip: '2001:DB8::1', hostnames: [h]}]",
        &[
            "spec.hostAliases[0].ip: IPv6 address \"2001:DB8::1\" should be in RFC 5952 canonical format (\"2001:db8::1\")",
        ],
    );
    check(
        "  containers: [{name: a, image: i, env: [{name: A, value: a}, {name: A, value: b}]}]",
        &[
            "spec.containers[0].env[1]: hides previous definition of \"A\", which may be dropped when using apply",
        ],
    );
    check("  containers: [{name: a, image: i, env: [{name: A, value: a}, {name: A, value: $(A)b}]}]", &[]);
    check(
        "  containers: [{name: a, image: i, ports: [{containerPort: 80}, {containerPort: 80}]}]",
        &["spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]"],
    );
    check(
        "  containers: [{name: a, image: i, resources: {limits: {memory: 100m}}}]",
        &[
            "spec.containers[0].resources.limits[memory]: fractional byte value \"100m\" is invalid, must be an integer",
            "spec.containers[0].resources.requests[memory]: fractional byte value \"100m\" is invalid, must be an integer",
        ],
    );
    check(
        "  imagePullSecrets: [{name: s}, {name: s}]\n  containers: [{name: a, image: i}]",
        &["spec.imagePullSecrets[1].name: duplicate name \"s\""],
    );
}

#[test]
fn files_of_a_volume_that_overlap_are_warned_of() {
    let volume =
        |source: &str| format!("  containers: [{{name: a, image: i}}]\n  volumes: [{{name: v, {source}}}]");
    check(
        &volume("configMap: {name: m, items: [{key: a, path: x}, {key: b, path: x/y}, {key: c, path: xy}]}"),
        &["volume \"v\" (ConfigMap \"m\"): overlapping paths: \"x/y\" with \"x\""],
    );
    check(
        &volume(
            "projected: {sources: [{secret: {name: s, items: [{key: a, path: t/token}]}}, {downwardAPI: {items: [{path: t, fieldRef: {fieldPath: metadata.name}}]}}]}",
        ),
        &["volume \"v\" (Projected): overlapping paths: \"t\" (DownwardAPI) with \"t/token\" (Secret \"s\")"],
    );
    check(
        &volume(
            "ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1500m}}}}}",
        ),
        &[
            "spec.volumes[0].ephemeral.volumeClaimTemplate.spec.resources.requests[storage]: fractional byte value \"1500m\" \
             is invalid, must be an integer",
        ],
    );
}

#[test]
fn duplicate_ports_and_ineffective_selectors_are_warned_of() {
    check(
        "  containers: [{name: a, image: i, ports: [{name: web, containerPort: 80, hostIP: 127.0.0.1}]},\n    {name: b, image: i, ports: [{name: web, containerPort: 81}]}]",
        &[
            "spec.containers[0].ports[0]: hostIP set without hostPort: {Name:web HostPort:0 ContainerPort:80 Protocol:TCP \
             HostIP:127.0.0.1}",
            "spec.containers[1].ports[0]: duplicate port name \"web\" with spec.containers[0].ports[0], services and probes \
             that select ports by name will use spec.containers[0].ports[0]",
        ],
    );
    check(
        "  containers: [{name: a, image: i}]\n  affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: zone}}]}}",
        &[
            "spec.affinity.podAntiAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].podAffinityTerm.labelSelector: a \
             null labelSelector results in matching no pod",
        ],
    );
}

#[test]
fn a_pod_with_apparmor_annotations_is_warned_of() {
    let first = |annotation: &str, profile: &str| {
        let key = "container.apparmor.security.beta.kubernetes.io/a";
        let pod = testing::decode::<Pods>(&format!(
            "{{metadata: {{name: p, annotations: {{{key}: {annotation:?}}}}}, spec: {{securityContext: {profile}, \
             containers: [{{name: a, image: i}}]}}}}"
        ));
        Pods.warnings_as_sent(&pod)
    };
    let expected = [
        "metadata.annotations[container.apparmor.security.beta.kubernetes.io/a]: deprecated since v1.30; use the \
         \"appArmorProfile\" field instead",
    ];
    assert_eq!(first("runtime/default", "{}"), expected);
    assert_eq!(first("unconfined", "{appArmorProfile: {type: RuntimeDefault}}"), expected);
    assert_eq!(first("", "{}"), expected);
    assert_eq!(first("runtime/default", "{appArmorProfile: {type: RuntimeDefault}}"), [] as [&str; 0]);
}

#[test]
fn a_pod_template_with_apparmor_annotations_is_warned_of() {
    let template = |context: &str| {
        let annotations = "{container.apparmor.security.beta.kubernetes.io/a: runtime/default}";
        let yaml = format!(
            "metadata: {{annotations: {annotations}}}\nspec: {{securityContext: {context}, containers: [{{name: a, image: i}}]}}"
        );
        let template: k8s_openapi::api::core::v1::PodTemplateSpec =
            serde_yaml::from_str(&yaml).expect("a template");
        let meta = template.metadata.unwrap_or_default();
        warnings(&meta, &template.spec.unwrap_or_default(), &Path::new("spec").child("template"))
    };
    assert_eq!(
        template("{}"),
        [
            "spec.template.metadata.annotations[container.apparmor.security.beta.kubernetes.io/a]: deprecated since v1.30; \
             use the \"appArmorProfile\" field instead"
        ]
    );
    assert_eq!(template("{appArmorProfile: {type: RuntimeDefault}}"), [] as [&str; 0]);
}
