//! Fields of pods for features that are off by default in Kubernetes 1.37; see [`features`].

use k8s_openapi::api::core::v1::{
    Container, EphemeralContainer, Lifecycle, PodSpec, PodTemplateSpec, Probe, VolumeMount,
};

use crate::features::{self, Feature, FieldAction};

/// One entry for each feature gate.
const FEATURES: &[Feature<PodSpec>] = &[
    // AtomicWriteVolumeUserFields
    owners_of_files,
    // ContainerStopSignals
    stop_signals,
    // EmptyDirVolumeMode
    |spec, action| {
        let directories = spec.volumes.iter_mut().flatten().filter_map(|volume| volume.empty_dir.as_mut());
        action.apply(directories.map(|directory| &mut directory.mode))
    },
    // EvictionRequestAPI
    |spec, action| action.apply([&mut spec.eviction_responders]),
    // GRPCContainerProbeTLS
    |spec, action| {
        let probes = parts(spec).flat_map(|part| part.probes).flatten();
        action.apply(probes.filter_map(|probe| Some(&mut probe.grpc.as_mut()?.mode)))
    },
    // GenericWorkload
    |spec, action| action.apply([&mut spec.scheduling_group]),
    // H2CContainerProbe
    http_protocols,
    // VolumeBindMountOptions
    |spec, action| {
        let mounts = parts(spec).flat_map(|part| part.mounts).flatten();
        action.apply(mounts.map(|mount| &mut mount.bind_mount_options))
    },
];

/// Drops the fields of disabled feature gates from `spec`, unless `old`, the state before an update, has them.
pub fn drop_disabled(spec: &mut PodSpec, old: Option<&PodSpec>) {
    features::drop_disabled(FEATURES, spec, old);
}

/// Drops the fields of disabled features from the template of a workload, unless the old template has them.
pub fn drop_disabled_in_template(template: &mut PodTemplateSpec, old: Option<&PodTemplateSpec>) {
    if let Some(spec) = &mut template.spec {
        drop_disabled(spec, old.and_then(|old| old.spec.as_ref()));
    }
}

/// The fields that all types of containers have.
struct Parts<'a> {
    lifecycle: &'a mut Option<Lifecycle>,
    probes: [&'a mut Option<Probe>; 3],
    mounts: &'a mut Option<Vec<VolumeMount>>,
}

impl<'a> From<&'a mut Container> for Parts<'a> {
    fn from(container: &'a mut Container) -> Self {
        Self {
            lifecycle: &mut container.lifecycle,
            probes: [
                &mut container.liveness_probe,
                &mut container.readiness_probe,
                &mut container.startup_probe,
            ],
            mounts: &mut container.volume_mounts,
        }
    }
}

impl<'a> From<&'a mut EphemeralContainer> for Parts<'a> {
    fn from(container: &'a mut EphemeralContainer) -> Self {
        Self {
            lifecycle: &mut container.lifecycle,
            probes: [
                &mut container.liveness_probe,
                &mut container.readiness_probe,
                &mut container.startup_probe,
            ],
            mounts: &mut container.volume_mounts,
        }
    }
}

fn parts(spec: &mut PodSpec) -> impl Iterator<Item = Parts<'_>> {
    let lasting = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers).map(Parts::from);
    lasting.chain(spec.ephemeral_containers.iter_mut().flatten().map(Parts::from))
}

fn stop_signals(spec: &mut PodSpec, action: FieldAction) -> bool {
    let mut has_any = false;
    for part in parts(spec) {
        if action.apply(part.lifecycle.as_mut().map(|lifecycle| &mut lifecycle.stop_signal)) {
            has_any = true;
            part.lifecycle.take_if(|lifecycle| *lifecycle == Lifecycle::default());
        }
    }
    has_any
}

fn http_protocols(spec: &mut PodSpec, action: FieldAction) -> bool {
    let mut has_any = false;
    for part in parts(spec) {
        let actions = part.probes.into_iter().flatten().filter_map(|probe| probe.http_get.as_mut());
        has_any |= action.apply(actions.map(|action| &mut action.protocol));
        let Some(lifecycle) = part.lifecycle else { continue };
        let hooks = [&mut lifecycle.post_start, &mut lifecycle.pre_stop].into_iter().flatten();
        let actions = hooks.filter_map(|hook| hook.http_get.as_mut());
        has_any |= action.apply(actions.map(|action| &mut action.protocol));
    }
    has_any
}

/// Applies `action` to the fields that set the owner of a volume's files.
fn owners_of_files(spec: &mut PodSpec, action: FieldAction) -> bool {
    let mut has_any = false;
    for volume in spec.volumes.iter_mut().flatten() {
        if let Some(secret) = &mut volume.secret {
            has_any |= action.apply([&mut secret.default_user]);
            has_any |= action.apply(secret.items.iter_mut().flatten().map(|item| &mut item.user));
        }
        if let Some(map) = &mut volume.config_map {
            has_any |= action.apply([&mut map.default_user]);
            has_any |= action.apply(map.items.iter_mut().flatten().map(|item| &mut item.user));
        }
        if let Some(about) = &mut volume.downward_api {
            has_any |= action.apply([&mut about.default_user]);
            has_any |= action.apply(about.items.iter_mut().flatten().map(|item| &mut item.user));
        }
        let Some(projected) = &mut volume.projected else { continue };
        has_any |= action.apply([&mut projected.default_user]);
        for source in projected.sources.iter_mut().flatten() {
            let secret = source.secret.iter_mut().flat_map(|secret| secret.items.iter_mut().flatten());
            let map = source.config_map.iter_mut().flat_map(|map| map.items.iter_mut().flatten());
            has_any |= action.apply(secret.chain(map).map(|item| &mut item.user));
            let about = source.downward_api.iter_mut().flat_map(|about| about.items.iter_mut().flatten());
            has_any |= action.apply(about.map(|item| &mut item.user));
            has_any |= action.apply(source.service_account_token.as_mut().map(|token| &mut token.user));
            has_any |= action.apply(source.cluster_trust_bundle.as_mut().map(|bundle| &mut bundle.user));
            has_any |= action.apply(source.pod_certificate.as_mut().map(|certificate| &mut certificate.user));
        }
    }
    has_any
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A spec with a field of each feature, and the same spec without them.
    fn specs() -> [PodSpec; 2] {
        let all = json!({
            "containers": [{
                "name": "a",
                "lifecycle": {
                    "preStop": { "httpGet": { "port": 80, "protocol": "H2C" } },
                    "stopSignal": "SIGUSR1",
                },
                "livenessProbe": { "httpGet": { "port": 80, "protocol": "H2C" } },
                "readinessProbe": { "grpc": { "port": 80, "mode": "TLS" } },
                "volumeMounts": [{ "name": "v", "mountPath": "/v", "bindMountOptions": ["noexec"] }],
            }],
            "evictionResponders": [{ "name": "example.com/r", "priority": 1 }],
            "initContainers": [{ "name": "b", "lifecycle": { "stopSignal": "SIGUSR1" } }],
            "schedulingGroup": { "podGroupName": "g" },
            "volumes": [
                { "name": "v", "emptyDir": { "mode": 448 } },
                { "name": "w", "projected": {
                    "defaultUser": 5,
                    "sources": [
                        { "secret": { "items": [{ "key": "k", "path": "p", "user": 6 }] } },
                        { "serviceAccountToken": { "path": "t", "user": 7 } },
                    ],
                } },
            ],
        });
        let none = json!({
            "containers": [{
                "name": "a",
                "lifecycle": { "preStop": { "httpGet": { "port": 80 } } },
                "livenessProbe": { "httpGet": { "port": 80 } },
                "readinessProbe": { "grpc": { "port": 80 } },
                "volumeMounts": [{ "name": "v", "mountPath": "/v" }],
            }],
            "initContainers": [{ "name": "b" }],
            "volumes": [
                { "name": "v", "emptyDir": {} },
                { "name": "w", "projected": {
                    "sources": [
                        { "secret": { "items": [{ "key": "k", "path": "p" }] } },
                        { "serviceAccountToken": { "path": "t" } },
                    ],
                } },
            ],
        });
        [all, none].map(|spec| serde_json::from_value(spec).expect("a spec"))
    }

    #[test]
    fn pod_fields_of_disabled_features_are_dropped_unless_already_set() {
        let [all, none] = specs();
        for (old, expected) in [(None, &none), (Some(&none), &none), (Some(&all), &all)] {
            let mut spec = all.clone();
            drop_disabled(&mut spec, old);
            assert_eq!(spec, *expected);
        }
        // If the old state has a feature's field, its value may change. Other features stay off.
        let mut old = none.clone();
        old.volumes.as_mut().expect("volumes")[0].empty_dir.as_mut().expect("a directory").mode = Some(1);
        let mut spec = all;
        drop_disabled(&mut spec, Some(&old));
        let mut expected = none;
        expected.volumes.as_mut().expect("volumes")[0].empty_dir.as_mut().expect("a directory").mode =
            Some(448);
        assert_eq!(spec, expected);
    }
}
