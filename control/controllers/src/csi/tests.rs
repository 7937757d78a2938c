use std::{
    collections::BTreeMap,
    sync::{
        Arc,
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
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, json};

use super::*;
use crate::{
    framework::{Controller, Typed},
    testing::SimulatedCluster,
};

const DRIVER: &str = "disks.example";

/// A fake CSI driver whose calls succeed, or fail with a given gRPC code.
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
        std::mem::take(&mut self.calls.lock())
    }

    fn fail(&self, code: Option<naru_csi::Code>) {
        *self.fails.lock() = code;
    }

    fn handle(&self, method: &str, request: &[u8]) -> Vec<u8> {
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
                *self.created.lock() = Some(request);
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
        self.calls.lock().push(method.into());
        let failure = self.fails.lock().map(|code| DriverFailure { code: code as i32, message: "no".into() });
        let response =
            if self.is_garbling.load(Relaxed) { vec![0xff] } else { self.handle(method, &request) };
        let response = failure.map_or_else(|| Ok(response.into()), Err);
        Box::pin(std::future::ready(response))
    }
}

fn object<T: Object>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

fn start_of_time() -> Timestamp {
    SimulatedCluster::default().now
}

struct Fixture {
    cluster: SimulatedCluster,
    driver: Arc<FakeDriver>,
    calls: Arc<Calls>,
}

impl Fixture {
    /// A node with the driver, for which Naru acts as the sidecars.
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
            let plan = self.cluster.reconcile(controller, key);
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
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.settle(&fixture.provisioner(), &claim);
    assert_eq!(fixture.driver.calls(), ["CreateVolume"]);
    assert_eq!(fixture.reasons(), ["Provisioning", "ProvisioningSucceeded"]);

    let request = fixture.driver.created.lock().clone().expect("it was called");
    assert_eq!(request.parameters, BTreeMap::from([("kind".to_owned(), "fast".to_owned())]));
    assert_eq!(request.secrets, BTreeMap::from([("password".to_owned(), "secret".to_owned())]));
    assert_eq!(request.capacity_range.expect("a size").required_bytes, 1 << 30);
    let volumes = fixture.cluster.list::<PersistentVolume>();
    let [volume] = &volumes[..] else { panic!("one volume") };
    let spec = serde_json::to_value(&volume.spec).expect("JSON");
    assert_eq!(spec["capacity"]["storage"], "2Gi");
    assert_eq!(spec["csi"]["volumeHandle"], format!("id-{}", volume.name()));
    assert_eq!(spec["csi"]["fsType"], "xfs");
    let term =
        json!({ "matchExpressions": [{ "key": "disks.example/zone", "operator": "In", "values": ["z1"] }] });
    assert_eq!(spec["nodeAffinity"]["required"]["nodeSelectorTerms"], json!([term]));
    let claim = fixture.cluster.get::<PersistentVolumeClaim>("shop", "data");
    assert_eq!(claim.metadata.finalizers.clone().unwrap_or_default(), [""; 0]);
}

#[test]
fn a_driver_with_its_own_sidecars_is_left_alone() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.cluster.edit::<CSIDriver>("", DRIVER, |driver| driver.metadata.annotations = None);
    fixture.settle(&fixture.provisioner(), &claim);
    assert!(fixture.driver.calls().is_empty() && fixture.cluster.list::<PersistentVolume>().is_empty());
}

#[test]
fn a_driver_that_fails_is_retried_with_growing_backoff() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.driver.fail(Some(naru_csi::Code::Unavailable));
    fixture.settle(&fixture.provisioner(), &claim);
    assert_eq!(fixture.driver.calls(), ["CreateVolume"], "no hot loop");
    assert_eq!(fixture.reasons(), ["Provisioning", "ProvisioningFailed"]);
    let plan = fixture.cluster.reconcile(&fixture.provisioner(), &claim);
    assert_eq!(plan.again, Some(Duration::from_secs(1)));

    // Meanwhile the claim is deleted. Nobody knows whether the driver has made the volume, so the claim stays.
    fixture.cluster.delete(&claim, &Delete::default());
    fixture.cluster.advance(1);
    fixture.settle(&fixture.provisioner(), &claim);
    assert_eq!(fixture.driver.calls(), ["CreateVolume"]);
    assert!(fixture.cluster.find::<PersistentVolumeClaim>("shop", "data").is_some());

    // When the driver responds, the volume is recorded, to be reclaimed.
    fixture.driver.fail(None);
    fixture.cluster.advance(10);
    fixture.settle(&fixture.provisioner(), &claim);
    assert!(fixture.cluster.find::<PersistentVolumeClaim>("shop", "data").is_none());
    assert_eq!(fixture.cluster.list::<PersistentVolume>().len(), 1);
}

#[test]
fn no_volume_is_created_for_a_class_with_an_invalid_secret_name() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.cluster.edit::<StorageClass>("", "disks", |class| {
        for what in ["name", "namespace"] {
            let parameter = format!("csi.storage.k8s.io/node-publish-secret-{what}");
            class.parameters.get_or_insert_default().insert(parameter, "A b".into());
        }
    });
    fixture.cluster.reconcile(&fixture.provisioner(), &claim);
    fixture.cluster.reconcile(&fixture.provisioner(), &claim);
    assert!(fixture.driver.calls().is_empty());
    assert!(fixture.reasons().contains(&"ProvisioningFailed".to_owned()));
}

#[test]
fn a_driver_whose_responses_cannot_be_read_is_retried_with_backoff() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.driver.is_garbling.store(true, Relaxed);
    fixture.settle(&fixture.provisioner(), &claim);
    assert_eq!(fixture.driver.calls(), ["CreateVolume"]);
    assert_eq!(fixture.reasons(), ["Provisioning", "ProvisioningFailed"]);
}

#[test]
fn a_volume_is_deleted_after_its_claim_and_its_attachments() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.settle(&fixture.provisioner(), &claim);
    let name = fixture.cluster.list::<PersistentVolume>()[0].name().to_owned();
    let volume = key_of::<PersistentVolume>("", &name);
    let reclaimer = Typed(Reclaimer { calls: fixture.calls.clone() });
    fixture.cluster.add(object::<VolumeAttachment>(json!({
        "metadata": { "name": "va" },
        "spec": { "attacher": DRIVER, "nodeName": "amber", "source": { "persistentVolumeName": name } },
    })));
    fixture.driver.calls();
    let released = |volume: &mut PersistentVolume| {
        volume.status = Some(object_status("Released"));
    };
    fixture.cluster.report::<PersistentVolume>("", &name, released);
    fixture.settle(&reclaimer, &volume);
    assert!(fixture.driver.calls().is_empty(), "the claim is there");
    fixture.cluster.delete(&claim, &Delete::default());
    fixture.settle(&reclaimer, &volume);
    assert!(fixture.driver.calls().is_empty(), "it is attached");
    fixture.cluster.delete(&key_of::<VolumeAttachment>("", "va"), &Delete::default());
    fixture.settle(&reclaimer, &volume);
    assert_eq!(fixture.driver.calls(), ["DeleteVolume"]);
    assert!(fixture.cluster.find::<PersistentVolume>("", &name).is_none());
}

fn object_status(phase: &str) -> k8s_openapi::api::core::v1::PersistentVolumeStatus {
    serde_json::from_value(json!({ "phase": phase })).expect("a status")
}

#[test]
fn a_volume_is_attached_and_detached() {
    let mut fixture = Fixture::new();
    fixture.cluster.add(object::<PersistentVolume>(json!({
        "metadata": { "name": "disk" },
        "spec": { "accessModes": ["ReadWriteOnce"], "csi": { "driver": DRIVER, "volumeHandle": "1" } },
    })));
    fixture.cluster.add(object::<VolumeAttachment>(json!({
        "metadata": { "name": "va" },
        "spec": { "attacher": DRIVER, "nodeName": "amber", "source": { "persistentVolumeName": "disk" } },
    })));
    let (attacher, key) =
        (Typed(Attacher { calls: fixture.calls.clone() }), key_of::<VolumeAttachment>("", "va"));
    fixture.driver.fail(Some(naru_csi::Code::Internal));
    fixture.settle(&attacher, &key);
    let status = fixture.cluster.get::<VolumeAttachment>("", "va").status.clone().expect("a status");
    let error = status.attach_error.and_then(|error| error.message);
    assert_eq!((status.attached, error.as_deref()), (false, Some("rpc error: code = Internal desc = no")));

    fixture.driver.fail(None);
    fixture.cluster.advance(5);
    fixture.settle(&attacher, &key);
    let status = fixture.cluster.get::<VolumeAttachment>("", "va").status.clone().expect("a status");
    assert!(status.attached && status.attach_error.is_none());
    assert_eq!(status.attachment_metadata.expect("a context")["disk"], "sdb");

    fixture.cluster.delete(&key, &Delete::default());
    fixture.settle(&attacher, &key);
    assert!(fixture.cluster.find::<VolumeAttachment>("", "va").is_none());
    let calls = ["ControllerPublishVolume", "ControllerPublishVolume", "ControllerUnpublishVolume"];
    assert_eq!(fixture.driver.calls(), calls);
}

#[test]
fn a_volume_grows_and_the_node_does_the_rest() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    fixture.settle(&fixture.provisioner(), &claim);
    let name = fixture.cluster.list::<PersistentVolume>()[0].name().to_owned();
    fixture.cluster.edit::<PersistentVolumeClaim>("shop", "data", |claim| {
        let spec = claim.spec.get_or_insert_default();
        spec.volume_name = Some(name.clone());
        let requests = spec.resources.get_or_insert_default().requests.get_or_insert_default();
        requests
            .insert("storage".into(), k8s_openapi::apimachinery::pkg::api::resource::Quantity("5Gi".into()));
    });
    fixture.cluster.report::<PersistentVolumeClaim>("shop", "data", |claim| {
        claim.status = serde_json::from_value(json!({ "phase": "Bound", "capacity": { "storage": "2Gi" } }))
            .expect("a status");
    });
    fixture.driver.calls();
    let resizer = Typed(Resizer { calls: fixture.calls.clone() });
    fixture.settle(&resizer, &claim);
    assert_eq!(fixture.driver.calls(), ["ControllerExpandVolume"]);
    let volume = fixture.cluster.get::<PersistentVolume>("", &name);
    assert_eq!(serde_json::to_value(&volume.spec).expect("JSON")["capacity"]["storage"], "5Gi");
    let claim = fixture.cluster.get::<PersistentVolumeClaim>("shop", "data");
    let conditions = claim.status.as_ref().and_then(|status| status.conditions.clone()).unwrap_or_default();
    assert_eq!(conditions[0].type_, "FileSystemResizePending");
}

#[test]
fn secrets_go_only_to_nodes_that_the_administrator_has_named() {
    let mut fixture = Fixture::new();
    let claim = fixture.claim();
    let mut check = |nodes: Option<&str>, expected: &str| {
        fixture.cluster.edit::<CSIDriver>("", DRIVER, |driver| {
            let annotations = driver.metadata.annotations.as_mut().expect("it has some");
            annotations.remove(naru_model::csi::TRUSTED_NODES);
            annotations.extend(nodes.map(|nodes| (naru_model::csi::TRUSTED_NODES.into(), nodes.into())));
        });
        for _ in 0..5 {
            fixture.cluster.reconcile(&fixture.provisioner(), &claim);
        }
        let (_, message) = fixture.cluster.events.last().expect("an event");
        assert!(message.contains(expected), "{nodes:?}: {message}");
        fixture.driver.calls()
    };
    assert_eq!(check(None, "needs a secret, which node amber may not have"), [""; 0]);
    assert_eq!(check(Some("birch"), "responds on no ready node"), [""; 0]);
    assert_eq!(check(Some("birch, amber"), "Successfully provisioned"), ["CreateVolume"]);
}

#[test]
fn a_driver_that_hangs_leaves_workers_to_other_drivers() {
    let fixture = Fixture::new();
    let service::Sidecar::Naru(service) =
        service::sidecar(&fixture.cluster.cache, DRIVER, naru_model::csi::Duty::Provisioner)
    else {
        panic!("it is served");
    };
    let call = |driver: &str, uid: usize| {
        let (mut service, mut plan) = (service.clone(), Plan::nothing());
        service.driver = driver.into();
        let request = v1::DeleteVolumeRequest::default();
        fixture.calls.call(&uid.to_string(), &service, &request, fixture.cluster.now, &mut plan);
        plan
    };
    let in_flight: Vec<_> = (0..CONCURRENCY).map(|uid| call(DRIVER, uid)).collect();
    assert!(in_flight.iter().filter(|plan| !plan.is_nothing()).count() <= CONCURRENCY / 2);
    assert!(!call("other.example", 0).is_nothing());
    assert!(call(DRIVER, CONCURRENCY).is_nothing());
    drop(in_flight);
    assert!(!call(DRIVER, CONCURRENCY).is_nothing());
}
