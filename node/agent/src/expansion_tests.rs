//! Small pods that name large things many times: the agent refuses them, and holds little meanwhile.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Instant};

use naru_tasks::Supervisor;
use serde_json::{Value, json};

use crate::{
    cluster::Objects,
    container_config::{Sources, field_path::Addresses},
    csi::{Drivers, KubeletDir},
    fakes::{FakeCluster, TempDir},
    identity::Directories,
    pod::{PodView, resources::Allocatable},
    status::Events,
    volumes::{self, PersistentVolumes, PodCertificates, TextMemory, VolumeImages, VolumeSources},
};

const MIB: u64 = 1 << 20;

/// A node whose namespaces `a` and `b` have a ConfigMap and a Secret `big` with a MiB under the key `k`, and a
/// ConfigMap `keys` with 2,000 empty values.
struct Fixture {
    cluster: Arc<FakeCluster>,
    memory: TextMemory,
    dir: TempDir,
}

impl Fixture {
    fn new(capacity: u64) -> Self {
        let cluster = Arc::new(FakeCluster::default());
        let value = "x".repeat(1 << 20);
        let keys: Vec<_> = (0..2000).map(|index| format!("k{index}")).collect();
        let keys: Vec<_> = keys.iter().map(|key| (key.as_str(), "")).collect();
        for namespace in ["a", "b"] {
            cluster.add_config_map(namespace, "big", &[("k", value.as_str())]);
            cluster.add_secret(namespace, "big", &[("k", value.as_str())]);
            cluster.add_config_map(namespace, "keys", &keys);
        }
        Self { cluster, memory: TextMemory::new(capacity), dir: TempDir::new().unwrap() }
    }

    /// Does what the agent does before it starts the pod's first container. Returns the first error.
    async fn prepare(&self, pod: &PodView) -> Result<(), String> {
        let cluster = &self.cluster;
        let (objects, directories) = (Objects::new(cluster.clone()), Directories::new(self.dir.path()));
        let drivers = Arc::new(Drivers::new("amber", KubeletDir::new(self.dir.path().join("kubelet"))));
        let (addresses, allocatable) = (Addresses::default(), Allocatable::default());
        let sources = VolumeSources {
            pod,
            objects: &objects,
            certificates: &PodCertificates::new(cluster.clone()),
            events: &Events::start(cluster.clone(), "amber", &Supervisor::default()),
            persistent: &PersistentVolumes::new(cluster.clone(), directories.clone(), drivers),
            directories: &directories,
            addresses: &addresses,
            allocatable,
            budget: self.memory.budget(pod),
            not_before: Instant::now(),
        };
        let paths = sources.set_up().await.map_err(|failures| failures[0].message())?;
        let (container, services) = (&pod.containers()[0], BTreeMap::new());
        let sources = Sources {
            pod,
            objects: &objects,
            services: &services,
            addresses: &addresses,
            allocatable,
            not_before: Instant::now(),
        };
        let environment = sources.environment(container).await?;
        environment.command_line(container)?;
        volumes::mounts(pod, container, &paths, &VolumeImages::new(), &environment).map(drop)
    }
}

/// A pod with the fields of `spec`, an annotation of 200 kB and a memory limit of 4 MiB.
fn pod(namespace: &str, uid: &str, mut spec: Value) -> PodView {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{ "name": "c" }]);
    }
    spec["resources"] = json!({ "limits": { "memory": "4Mi" } });
    let annotations = json!({ "a": "x".repeat(200_000) });
    let metadata = json!({ "name": uid, "namespace": namespace, "uid": uid, "annotations": annotations });
    let pod = json!({ "metadata": metadata, "spec": spec });
    PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap()
}

fn list(len: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..len).map(item).collect()
}

/// A spec with the one volume `v`.
fn with_volume(mut volume: Value) -> Value {
    volume["name"] = "v".into();
    json!({ "volumes": [volume] })
}

/// A spec with the one container `c`.
fn with_container(mut container: Value) -> Value {
    container["name"] = "c".into();
    json!({ "containers": [container] })
}

/// Items that make `len` files of the key `k`.
fn copies(len: usize) -> Value {
    list(len, |index| json!({ "key": "k", "path": format!("f{index}") }))
}

/// The bytes of all regular files below `dir`.
fn bytes_below(dir: &Path) -> u64 {
    let bytes = |entry: fs::DirEntry| match entry.metadata().unwrap() {
        metadata if metadata.is_dir() => bytes_below(&entry.path()),
        metadata if metadata.is_file() => metadata.len(),
        _ => 0,
    };
    fs::read_dir(dir).unwrap().flatten().map(bytes).sum()
}

/// The lists are shorter than the API allows, so that a missing bound fails this test and not its host.
#[tokio::test]
async fn references_are_charged_before_they_are_expanded() {
    const ENVIRONMENT: &str = "environment and arguments are longer than 2097152 bytes";
    const VOLUMES: &str = "would take more than 4Mi of memory";
    let big = json!({ "name": "big" });
    let env_from = |len: usize, field: &str, name: &str, prefix: &str| {
        let source = |index: usize| json!({ "prefix": format!("{prefix}{index}"), field: { "name": name } });
        with_container(json!({ "envFrom": list(len, source) }))
    };
    let env = |source: Value| {
        let variable = |index: usize| json!({ "name": format!("V{index}"), "valueFrom": source });
        with_container(json!({ "env": list(100, variable) }))
    };
    let field = json!({ "fieldPath": "metadata.annotations['a']" });
    let variable = json!([{ "name": "A", "valueFrom": { "fieldRef": field } }]);
    let six_times = json!(["$(A)".repeat(6)]);
    let one_mib = |index: usize| json!({ "name": format!("c{index}"), "envFrom": [{ "configMapRef": big }] });
    let mut sub_path = with_container(json!({
        "env": variable, "volumeMounts": [{ "name": "v", "mountPath": "/v", "subPathExpr": "$(A)" }],
    }));
    sub_path["volumes"] = json!([{ "name": "v", "emptyDir": {} }]);
    let volume = |index: usize| json!({ "name": format!("v{index}"), "configMap": big });
    let source = |_: usize| json!({ "secret": big });
    let downward = |index: usize| json!({ "path": format!("f{index}"), "fieldRef": field });
    let deep = |index: usize| json!({ "key": "k0", "path": format!("{index}/{}f", "d/".repeat(200)) });
    let cases = [
        ("envFrom a ConfigMap", env_from(100, "configMapRef", "big", "P"), ENVIRONMENT, 0),
        ("envFrom a Secret", env_from(100, "secretRef", "big", "P"), ENVIRONMENT, 0),
        ("envFrom with many keys", env_from(100, "configMapRef", "keys", "P"), ENVIRONMENT, 0),
        ("envFrom with invalid names", env_from(100, "configMapRef", "keys", "="), ENVIRONMENT, 0),
        ("configMapKeyRef", env(json!({ "configMapKeyRef": { "name": "big", "key": "k" } })), ENVIRONMENT, 0),
        ("secretKeyRef", env(json!({ "secretKeyRef": { "name": "big", "key": "k" } })), ENVIRONMENT, 0),
        ("fieldRef", env(json!({ "fieldRef": field })), ENVIRONMENT, 0),
        (
            "command and args",
            with_container(json!({ "env": variable, "command": six_times, "args": six_times })),
            ENVIRONMENT,
            0,
        ),
        ("containers", json!({ "containers": list(32, one_mib) }), "are longer than 524288 bytes", 0),
        ("subPathExpr", sub_path, "expands to more than 4096 bytes", 0),
        (
            "items of a ConfigMap",
            with_volume(json!({ "configMap": { "name": "big", "items": copies(100) } })),
            VOLUMES,
            0,
        ),
        (
            "items of a Secret",
            with_volume(json!({ "secret": { "secretName": "big", "items": copies(100) } })),
            VOLUMES,
            0,
        ),
        (
            "projected sources",
            with_volume(json!({ "projected": { "sources": list(100, source) } })),
            VOLUMES,
            0,
        ),
        ("downward API", with_volume(json!({ "downwardAPI": { "items": list(100, downward) } })), VOLUMES, 0),
        ("empty files", with_volume(json!({ "configMap": { "name": "keys" } })), VOLUMES, 0),
        (
            "directories",
            with_volume(json!({ "configMap": { "name": "keys", "items": list(10, deep) } })),
            VOLUMES,
            0,
        ),
        ("volumes", json!({ "volumes": list(100, volume) }), VOLUMES, 4 * MIB),
    ];
    for (name, spec, expected, bytes) in cases {
        let fixture = Fixture::new(1 << 30);
        let error = fixture.prepare(&pod("b", "u", spec)).await.expect_err(name);
        assert!(error.contains(expected), "{name}: {error}");
        assert_eq!(bytes_below(fixture.dir.path()), bytes, "{name}");
    }
}

#[tokio::test]
async fn the_volumes_of_one_namespace_leave_memory_for_the_others() {
    let fixture = Fixture::new(8 * MIB);
    let with_copies = |namespace: &str, uid: &str, len: usize| {
        pod(namespace, uid, with_volume(json!({ "configMap": { "name": "big", "items": copies(len) } })))
    };
    fixture.prepare(&with_copies("b", "first", 4)).await.unwrap();
    fixture.prepare(&with_copies("b", "second", 3)).await.unwrap();
    let error = fixture.prepare(&with_copies("b", "third", 1)).await.unwrap_err();
    assert!(error.contains("the namespace b has its share"), "{error}");
    assert_eq!(bytes_below(fixture.dir.path()), 7 * MIB);

    let token = json!({ "projected": { "sources": [{ "serviceAccountToken": { "path": "token" } }] } });
    fixture.prepare(&pod("a", "neighbour", with_volume(token))).await.unwrap();
    // A refresh is not charged again.
    fixture.prepare(&with_copies("b", "first", 4)).await.unwrap();
    fixture.memory.forget("second");
    fixture.prepare(&with_copies("b", "third", 1)).await.unwrap();
}
