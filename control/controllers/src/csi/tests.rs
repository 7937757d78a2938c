use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::{
    api::{
        core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Secret},
        storage::v1::{CSIDriver, CSINode, StorageClass, VolumeAttachment},
    },
    jiff::Timestamp,
};
use naru_apimachinery::other_servers::{DriverCall, DriverFailure, StorageDrivers};
use naru_csi::v1;
use naru_model::{Delete, Object};
use naru_store::Key;
use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::{
    framework::{Controller, Typed},
    testing::SimulatedCluster,
};

const DRIVER: &str = "disks.example";

/// A driver that does what it is told, or fails with a code.
#[derive(Default)]
struct FakeDriver {
    calls: Mutex<Vec<String>>,
    fails: Mutex<Option<naru_csi::Code>>,
    /// Whether the driver responds with bytes that are not a valid message.
    is_garbling: AtomicBool,
    created: Mutex<Option<v1::CreateVolumeRequest>>,
}

impl FakeDriver {
    fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }

    fn fail(&self, code: Option<naru_csi::Code>) {
        *self.fails.lock().unwrap() = code;
    }

    fn answer(&self, method: &str, request: &[u8]) -> Vec<u8> {
        match method {
            "CreateVolume" => {
                let request = v1::CreateVolumeRequest::decode(request).expect("a request");
                let volume = v1::Volume {
                    volume_id: format!("id-{}", request.name),
                    capacity_bytes: 2 << 30,
                    accessible_topology: request
                        .accessibility_requirements
                        .clone()
                        .unwrap_or_default()
                        .preferred,
                    ..v1::Volume::default()
                };
                *self.created.lock().unwrap() = Some(request);
                v1::CreateVolumeResponse { volume: Some(volume) }.encode_to_vec()
            }
            "ControllerPublishVolume" => {
                let publish_context = [("disk".to_owned(), "sdb".to_owned())].into();
                v1::ControllerPublishVolumeResponse { publish_context }.encode_to_vec()
            }
            "ControllerExpandVolume" => {
                let range =
                    v1::ControllerExpandVolumeRequest::decode(request).expect("a request").capacity_range;
                let capacity_bytes = range.expect("a size").required_bytes;
                v1::ControllerExpandVolumeResponse { capacity_bytes, node_expansion_required: true }
                    .encode_to_vec()
            }
            _ => Vec::new(),
        }
    }
}

impl StorageDrivers for FakeDriver {
    fn call<'a>(&'a self, call: DriverCall<'a>) -> BoxFuture<'a, Result<Bytes, DriverFailure>> {
        let DriverCall { node, driver, method, request, .. } = call;
        assert_eq!((node, driver), ("amber", DRIVER));
        self.calls.lock().unwrap().push(method.into());
        let failure =
            self.fails.lock().unwrap().map(|code| DriverFailure { code: code as i32, message: "no".into() });
        let answer = if self.is_garbling.load(Relaxed) { vec![0xff] } else { self.answer(method, &request) };
        let answer = failure.map_or_else(|| Ok(answer.into()), Err);
        Box::pin(std::future::ready(answer))
    }
}

fn object<T: Object>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

fn start_of_time() -> Timestamp {
    SimulatedCluster::default().now
}

struct Scene {
    cluster: SimulatedCluster,
    driver: Arc<FakeDriver>,
    calls: Arc<Calls>,
}

impl Scene {
    /// A node with the driver, whose sidecars are ours.
    fn new() -> Self {
        let mut cluster = SimulatedCluster::default();
        let driver = Arc::new(FakeDriver::default());
        let calls = Calls::new(driver.clone(), start_of_time);
        cluster.add(object::<CSIDriver>(json!({
            "metadata": { "name": DRIVER, "annotations": { "naru.dev/csi-sidecars": "all", "naru.dev/csi-trusted-nodes": "amber" } }, "spec": {},
        })));
        cluster.add(object::<Node>(json!({
            "metadata": { "name": "amber", "labels": { "disks.example/zone": "z1" } },
        })));
        cluster.report::<Node>("", "amber", |node| {
            *node = object(json!({
                "metadata": node.metadata, "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
            }));
        });
        let rpcs = ["CREATE_DELETE_VOLUME", "PUBLISH_UNPUBLISH_VOLUME", "EXPAND_VOLUME"];
        let controllers = json!({ DRIVER: rpcs }).to_string();
        cluster.add(object::<CSINode>(json!({
            "metadata": { "name": "amber", "annotations": { "naru.dev/csi-controllers": controllers } },
            "spec": { "drivers": [{ "name": DRIVER, "nodeID": "n-1", "topologyKeys": ["disks.example/zone"] }] },
        })));
        cluster.add(object::<Secret>(json!({
            "metadata": { "name": "shop-key", "namespace": "storage" }, "data": { "password": "c2VjcmV0" },
        })));
        cluster.add(object::<StorageClass>(json!({
            "metadata": { "name": "disks" }, "provisioner": DRIVER, "reclaimPolicy": "Delete",
            "parameters": {
                "kind": "fast",
                "csi.storage.k8s.io/fstype": "xfs",
                "csi.storage.k8s.io/provisioner-secret-name": "${pvc.namespace}-key",
                "csi.storage.k8s.io/provisioner-secret-namespace": "storage",
            },
        })));
        Self { cluster, driver, calls }
    }

    fn claim(&mut self) -> Key {
        self.cluster.add(object::<PersistentVolumeClaim>(json!({
            "metadata": {
                "name": "data", "namespace": "shop",
                "annotations": { "volume.kubernetes.io/storage-provisioner": DRIVER },
            },
            "spec": {
                "storageClassName": "disks", "accessModes": ["ReadWriteOnce"],
                "resources": { "requests": { "storage": "1Gi" } },
            },
        })));
        key_of::<PersistentVolumeClaim>("shop", "data")
    }

    fn provisioner(&self) -> Typed<Provisioner> {
        Typed(Provisioner { calls: self.calls.clone() })
    }

    /// Reconciles the key as long as it is requeued without delay. Fails if it never settles.
    fn settle(&mut self, controller: &dyn Controller, key: &Key) {
        for _ in 0..20 {
            let plan = self.cluster.look(controller, key);
            if plan.again != Some(Duration::ZERO) && plan.is_nothing() {
                return;
            }
        }
        panic!("{} does not come to rest", controller.name());
    }

    fn reasons(&mut self) -> Vec<String> {
        std::mem::take(&mut self.cluster.events).into_iter().map(|(reason, _)| reason).collect()
    }
}

#[test]
fn a_claim_gets_the_volume_that_its_class_describes() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    scene.settle(&scene.provisioner(), &claim);
    assert_eq!(scene.driver.calls(), ["CreateVolume"]);
    assert_eq!(scene.reasons(), ["Provisioning", "ProvisioningSucceeded"]);

    let request = scene.driver.created.lock().unwrap().clone().expect("it was asked");
    assert_eq!(request.parameters, BTreeMap::from([("kind".to_owned(), "fast".to_owned())]));
    assert_eq!(request.secrets, BTreeMap::from([("password".to_owned(), "secret".to_owned())]));
    assert_eq!(request.capacity_range.expect("a size").required_bytes, 1 << 30);
    let volumes = scene.cluster.list::<PersistentVolume>();
    let [volume] = &volumes[..] else { panic!("one volume") };
    let spec = serde_json::to_value(&volume.spec).expect("JSON");
    assert_eq!(spec["capacity"]["storage"], "2Gi");
    assert_eq!(spec["csi"]["volumeHandle"], format!("id-{}", volume.name()));
    assert_eq!(spec["csi"]["fsType"], "xfs");
    let term =
        json!({ "matchExpressions": [{ "key": "disks.example/zone", "operator": "In", "values": ["z1"] }] });
    assert_eq!(spec["nodeAffinity"]["required"]["nodeSelectorTerms"], json!([term]));
    let claim = scene.cluster.get::<PersistentVolumeClaim>("shop", "data");
    assert_eq!(claim.metadata.finalizers.clone().unwrap_or_default(), [""; 0]);
}

#[test]
fn a_driver_with_its_own_sidecars_is_left_alone() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    scene.cluster.edit::<CSIDriver>("", DRIVER, |driver| driver.metadata.annotations = None);
    scene.settle(&scene.provisioner(), &claim);
    assert!(scene.driver.calls().is_empty() && scene.cluster.list::<PersistentVolume>().is_empty());
}

#[test]
fn a_driver_that_fails_is_asked_again_with_growing_pauses() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    scene.driver.fail(Some(naru_csi::Code::Unavailable));
    scene.settle(&scene.provisioner(), &claim);
    assert_eq!(scene.driver.calls(), ["CreateVolume"], "no hot loop");
    assert_eq!(scene.reasons(), ["Provisioning", "ProvisioningFailed"]);
    let plan = scene.cluster.look(&scene.provisioner(), &claim);
    assert_eq!(plan.again, Some(Duration::from_secs(1)));

    // Meanwhile the claim is deleted. Nobody knows whether the driver has made the volume, so the claim stays.
    scene.cluster.delete(&claim, &Delete::default());
    scene.cluster.advance(1);
    scene.settle(&scene.provisioner(), &claim);
    assert_eq!(scene.driver.calls(), ["CreateVolume"]);
    assert!(scene.cluster.find::<PersistentVolumeClaim>("shop", "data").is_some());

    // When the driver responds, the volume is recorded, to be reclaimed.
    scene.driver.fail(None);
    scene.cluster.advance(10);
    scene.settle(&scene.provisioner(), &claim);
    assert!(scene.cluster.find::<PersistentVolumeClaim>("shop", "data").is_none());
    assert_eq!(scene.cluster.list::<PersistentVolume>().len(), 1);
}

#[test]
fn a_driver_whose_answers_cannot_be_read_is_asked_again_with_pauses() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    scene.driver.is_garbling.store(true, Relaxed);
    scene.settle(&scene.provisioner(), &claim);
    assert_eq!(scene.driver.calls(), ["CreateVolume"]);
    assert_eq!(scene.reasons(), ["Provisioning", "ProvisioningFailed"]);
}

#[test]
fn a_volume_is_deleted_after_its_claim_and_its_attachments() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    scene.settle(&scene.provisioner(), &claim);
    let name = scene.cluster.list::<PersistentVolume>()[0].name().to_owned();
    let volume = key_of::<PersistentVolume>("", &name);
    let reclaimer = Typed(Reclaimer { calls: scene.calls.clone() });
    scene.cluster.add(object::<VolumeAttachment>(json!({
        "metadata": { "name": "va" },
        "spec": { "attacher": DRIVER, "nodeName": "amber", "source": { "persistentVolumeName": name } },
    })));
    scene.driver.calls();
    let released = |volume: &mut PersistentVolume| {
        volume.status = Some(object_status("Released"));
    };
    scene.cluster.report::<PersistentVolume>("", &name, released);
    scene.settle(&reclaimer, &volume);
    assert!(scene.driver.calls().is_empty(), "the claim is there");
    scene.cluster.delete(&claim, &Delete::default());
    scene.settle(&reclaimer, &volume);
    assert!(scene.driver.calls().is_empty(), "it is attached");
    scene.cluster.delete(&key_of::<VolumeAttachment>("", "va"), &Delete::default());
    scene.settle(&reclaimer, &volume);
    assert_eq!(scene.driver.calls(), ["DeleteVolume"]);
    assert!(scene.cluster.find::<PersistentVolume>("", &name).is_none());
}

fn object_status(phase: &str) -> k8s_openapi::api::core::v1::PersistentVolumeStatus {
    serde_json::from_value(json!({ "phase": phase })).expect("a status")
}

#[test]
fn a_volume_is_attached_and_detached() {
    let mut scene = Scene::new();
    scene.cluster.add(object::<PersistentVolume>(json!({
        "metadata": { "name": "disk" },
        "spec": { "accessModes": ["ReadWriteOnce"], "csi": { "driver": DRIVER, "volumeHandle": "1" } },
    })));
    scene.cluster.add(object::<VolumeAttachment>(json!({
        "metadata": { "name": "va" },
        "spec": { "attacher": DRIVER, "nodeName": "amber", "source": { "persistentVolumeName": "disk" } },
    })));
    let (attacher, key) =
        (Typed(Attacher { calls: scene.calls.clone() }), key_of::<VolumeAttachment>("", "va"));
    scene.driver.fail(Some(naru_csi::Code::Internal));
    scene.settle(&attacher, &key);
    let status = scene.cluster.get::<VolumeAttachment>("", "va").status.clone().expect("a status");
    let error = status.attach_error.and_then(|error| error.message);
    assert_eq!((status.attached, error.as_deref()), (false, Some("rpc error: code = Internal desc = no")));

    scene.driver.fail(None);
    scene.cluster.advance(5);
    scene.settle(&attacher, &key);
    let status = scene.cluster.get::<VolumeAttachment>("", "va").status.clone().expect("a status");
    assert!(status.attached && status.attach_error.is_none());
    assert_eq!(status.attachment_metadata.expect("a context")["disk"], "sdb");

    scene.cluster.delete(&key, &Delete::default());
    scene.settle(&attacher, &key);
    assert!(scene.cluster.find::<VolumeAttachment>("", "va").is_none());
    let calls = ["ControllerPublishVolume", "ControllerPublishVolume", "ControllerUnpublishVolume"];
    assert_eq!(scene.driver.calls(), calls);
}

#[test]
fn a_volume_grows_and_the_node_does_the_rest() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    scene.settle(&scene.provisioner(), &claim);
    let name = scene.cluster.list::<PersistentVolume>()[0].name().to_owned();
    scene.cluster.edit::<PersistentVolumeClaim>("shop", "data", |claim| {
        let spec = claim.spec.get_or_insert_default();
        spec.volume_name = Some(name.clone());
        let requests = spec.resources.get_or_insert_default().requests.get_or_insert_default();
        requests
            .insert("storage".into(), k8s_openapi::apimachinery::pkg::api::resource::Quantity("5Gi".into()));
    });
    scene.cluster.report::<PersistentVolumeClaim>("shop", "data", |claim| {
        claim.status = serde_json::from_value(json!({ "phase": "Bound", "capacity": { "storage": "2Gi" } }))
            .expect("a status");
    });
    scene.driver.calls();
    let resizer = Typed(Resizer { calls: scene.calls.clone() });
    scene.settle(&resizer, &claim);
    assert_eq!(scene.driver.calls(), ["ControllerExpandVolume"]);
    let volume = scene.cluster.get::<PersistentVolume>("", &name);
    assert_eq!(serde_json::to_value(&volume.spec).expect("JSON")["capacity"]["storage"], "5Gi");
    let claim = scene.cluster.get::<PersistentVolumeClaim>("shop", "data");
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    assert_eq!(conditions[0].type_, "FileSystemResizePending");
}

#[test]
fn secrets_go_only_to_nodes_that_the_administrator_has_named() {
    let mut scene = Scene::new();
    let claim = scene.claim();
    let mut check = |nodes: Option<&str>, expected: &str| {
        scene.cluster.edit::<CSIDriver>("", DRIVER, |driver| {
            let annotations = driver.metadata.annotations.as_mut().expect("it has some");
            annotations.remove(naru_model::csi::TRUSTED_NODES);
            annotations.extend(nodes.map(|nodes| (naru_model::csi::TRUSTED_NODES.into(), nodes.into())));
        });
        for _ in 0..5 {
            scene.cluster.look(&scene.provisioner(), &claim);
        }
        let (_, message) = scene.cluster.events.last().expect("an event");
        assert!(message.contains(expected), "{nodes:?}: {message}");
        scene.driver.calls()
    };
    assert_eq!(check(None, "needs a secret, which node amber may not have"), [""; 0]);
    assert_eq!(check(Some("birch"), "answers on no ready node"), [""; 0]);
    assert_eq!(check(Some("birch, amber"), "Successfully provisioned"), ["CreateVolume"]);
}

#[test]
fn a_driver_that_hangs_leaves_workers_to_other_drivers() {
    let scene = Scene::new();
    let service::Sidecar::Naru(service) =
        service::sidecar(&scene.cluster.cache, DRIVER, naru_model::csi::Duty::Provisioner)
    else {
        panic!("it is served");
    };
    let ask = |driver: &str, uid: usize| {
        let (mut service, mut plan) = (service.clone(), Plan::nothing());
        service.driver = driver.into();
        let request = v1::DeleteVolumeRequest::default();
        scene.calls.ask(&uid.to_string(), &service, &request, scene.cluster.now, &mut plan);
        plan
    };
    let under_way: Vec<_> = (0..CONCURRENCY).map(|uid| ask(DRIVER, uid)).collect();
    assert!(under_way.iter().filter(|plan| !plan.is_nothing()).count() <= CONCURRENCY / 2);
    assert!(!ask("other.example", 0).is_nothing());
    assert!(ask(DRIVER, CONCURRENCY).is_nothing());
    drop(under_way);
    assert!(!ask(DRIVER, CONCURRENCY).is_nothing());
}
