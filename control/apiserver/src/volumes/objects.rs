//! An application's claim and the objects around it, at one revision. Pure.

use std::sync::{Arc, OnceLock};

use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Taint},
    storage::v1::StorageClass,
};
use naru_apimachinery::quota::namespace_quota;
use naru_application::{
    Application,
    conditions::{PROGRESSING, READY, STOPPED},
    names::ApplicationName,
};
use naru_model::{Object, node_affinity, node_volumes, pod, sleep::IDLE_TIMEOUT, storage, taint, tenant};
use naru_store::{Entry, Key, Scope, Snapshot};

use super::{capacity::NodeCapacity, error::VolumeError};

pub struct VolumeObjects {
    view: Snapshot,
    name: ApplicationName,
    pub application: Arc<Application>,
    pub claim: Arc<PersistentVolumeClaim>,
    pub claim_entry: Arc<Entry>,
    /// Computed on demand, because it reads all pods of the cluster.
    capacity: OnceLock<NodeCapacity>,
}

/// A volume on a host that is up.
pub struct LocalVolume {
    pub name: String,
    pub host: String,
}

impl VolumeObjects {
    pub fn read(view: Snapshot, name: &ApplicationName) -> Result<Self, VolumeError> {
        let application = get(&view, "applications.naru.dev", &name.namespace, &name.name);
        let application = application.ok_or(VolumeError::NoApplication)?;
        let claim_key = Key::new("persistentvolumeclaims", &name.namespace, &name.data_name());
        let entry = view.get(&claim_key).ok_or(VolumeError::NoVolume)?;
        let claim = entry.typed::<PersistentVolumeClaim>().ok();
        let claim = claim.filter(|claim| {
            storage::is_bound(claim) && ApplicationName::of(&claim.metadata).as_ref() == Some(name)
        });
        let claim = claim.ok_or(VolumeError::NoVolume)?;
        Ok(Self {
            view,
            name: name.clone(),
            application,
            claim,
            claim_entry: entry,
            capacity: OnceLock::new(),
        })
    }

    /// Refuses a claim that is being deleted, because stopping its pods would delete the files.
    pub fn check_not_deleting(&self) -> Result<(), VolumeError> {
        if self.claim.metadata.deletion_timestamp.is_some() { Err(VolumeError::Deleting) } else { Ok(()) }
    }

    /// The size of the claim, in bytes.
    pub fn size(&self) -> u64 {
        storage::requested(&self.claim).value().max(0).unsigned_abs()
    }

    /// The bytes that a tenant's claims may request in all: `u64::MAX` without a quota. `None` for other namespaces.
    pub fn tenant_storage_quota(&self) -> Option<u64> {
        let namespace = self.view.get(&Key::new("namespaces", "", &self.name.namespace))?;
        tenant::is_tenant(&*namespace.meta.labels).then(|| {
            namespace_quota(&self.view, &self.name.namespace, "requests.storage").unwrap_or(u64::MAX)
        })
    }

    /// The claim's volume. A user can name any volume in a claim, so the volume must name the claim, too.
    pub fn volume(&self) -> Option<Arc<PersistentVolume>> {
        let volume = get(&self.view, "persistentvolumes", "", storage::volume_name(&self.claim)?)?;
        (storage::claim_ref(&volume)?.uid == self.claim.metadata.uid).then_some(volume)
    }

    pub fn local_volume(&self) -> Result<LocalVolume, VolumeError> {
        let volume = self.volume().ok_or(VolumeError::HostLost)?;
        let host = node_volumes::provider(&volume).ok_or(VolumeError::NotLocal)?;
        if !self.is_up(host) {
            return Err(VolumeError::HostLost);
        }
        Ok(LocalVolume { name: volume.name().into(), host: host.into() })
    }

    /// The class of a volume that replaces the claim's.
    pub fn replacement_class(&self) -> Result<Arc<StorageClass>, VolumeError> {
        let name = storage::class_of(&self.claim).unwrap_or_default();
        let class = get::<StorageClass>(&self.view, "storageclasses.storage.k8s.io", "", name);
        let class = class.filter(|class| class.provisioner == storage::DIRECTORY_PROVISIONER);
        let (class, volume) = (class.ok_or(VolumeError::NotLocal)?, self.volume());
        if volume.as_ref().is_some_and(|volume| node_volumes::provider(volume).is_none()) {
            return Err(VolumeError::NotLocal);
        }
        let policy = volume.and_then(|volume| volume.spec.as_ref()?.persistent_volume_reclaim_policy.clone());
        if policy.iter().chain(&class.reclaim_policy).any(|policy| policy != "Delete") {
            return Err(VolumeError::Retained);
        }
        Ok(class)
    }

    pub fn is_up(&self, host: &str) -> bool {
        get::<Node>(&self.view, "nodes", "", host).is_some_and(|node| pod::is_node_ready(&node))
    }

    /// Checks that the application's pods may run on `host`. Their requests must fit, too, unless the volume is there already.
    pub fn check_host(&self, host: &str, class: &StorageClass) -> Result<(), VolumeError> {
        let unfit = |reason| Err(VolumeError::UnfitHost { host: host.into(), reason });
        let Some(node) = get::<Node>(&self.view, "nodes", "", host) else { return unfit("does not exist") };
        let (spec, labels) = (node.spec.clone().unwrap_or_default(), node.metadata.labels.as_ref());
        let pod = self
            .deployment()
            .and_then(|deployment| deployment.spec.template.spec.clone())
            .unwrap_or_default();
        let is_tolerated = |taint: &Taint| {
            taint.effect == "PreferNoSchedule"
                || pod.tolerations.iter().flatten().any(|toleration| taint::tolerates(toleration, taint))
        };
        let namespace = get::<Namespace>(&self.view, "namespaces", "", &self.name.namespace);
        if namespace.is_some_and(|namespace| !tenant::may_use_node(&namespace, &node)) {
            unfit("is not one of this tenant's nodes")
        } else if !pod::is_node_ready(&node) {
            unfit("is not ready")
        } else if spec.unschedulable == Some(true) || !spec.taints.iter().flatten().all(is_tolerated) {
            unfit("takes no new pods: it is cordoned or tainted")
        } else if !node_affinity::is_met(&pod, host, labels) || !storage::is_allowed_in(class, labels) {
            unfit("lacks the labels that the application or its storage class requires")
        } else if self.volume().is_some_and(|volume| node_volumes::provider(&volume) == Some(host)) {
            Ok(())
        } else {
            let capacity =
                self.capacity.get_or_init(|| NodeCapacity::read(&self.view, &self.name.namespace, pod));
            match capacity.lacking(&node) {
                Some(resource) => Err(VolumeError::FullHost { host: host.into(), resource: resource.into() }),
                None => Ok(()),
            }
        }
    }

    /// The suitable host with the fewest volumes, other than `except`.
    pub fn other_host(&self, except: Option<&str>, class: &StorageClass) -> Result<String, VolumeError> {
        let volumes = self.view.list::<PersistentVolume>(&Scope::all("persistentvolumes"));
        let count =
            |host: &&str| volumes.iter().filter(|it| node_volumes::provider(it) == Some(*host)).count();
        let nodes = self.view.list::<Node>(&Scope::all("nodes"));
        let hosts = nodes.iter().map(|node| node.name());
        let suitable = hosts.filter(|host| Some(*host) != except && self.check_host(host, class).is_ok());
        suitable.min_by_key(count).map(str::to_owned).ok_or(VolumeError::NoHost)
    }

    /// The pods that are on a node, and may write the volume.
    pub fn pods(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.view.list::<Pod>(&Scope::namespace("pods", &self.name.namespace));
        pods.retain(|it| {
            pod::node_name(it).is_some()
                && !pod::is_terminal(it)
                && pod::claims(it).any(|claim| claim.name == self.claim.name())
        });
        pods
    }

    /// Whether the pod is of the application's Deployment. A task is not.
    pub fn is_own(&self, pod: &Pod) -> bool {
        ApplicationName::of(&pod.metadata).as_ref() == Some(&self.name)
    }

    pub fn is_on_lost_host(&self, pod: &Pod) -> bool {
        pod::node_name(pod).is_some_and(|host| !self.is_up(host))
    }

    /// Whether the application is stopped or asleep.
    pub fn is_at_rest(&self) -> bool {
        self.deployment().is_some_and(|deployment| deployment.spec.replicas == Some(0))
    }

    /// Whether a request wakes the application when it is at rest.
    pub fn can_wake(&self) -> bool {
        self.deployment().is_some_and(|it| storage::annotation(&it.metadata, IDLE_TIMEOUT).is_some())
    }

    /// Whether the application is starting, stopping or rolling out, or is about to start.
    pub fn is_changing(&self) -> bool {
        self.state() == Some(PROGRESSING) || (self.state() == Some(STOPPED) && !self.application.spec.stopped)
    }

    /// Whether the PersistentVolume exists, and is not being deleted.
    pub fn has_volume(&self, name: &str) -> bool {
        self.view
            .get(&Key::new("persistentvolumes", "", name))
            .is_some_and(|it| it.meta.deletion_timestamp.is_none())
    }

    /// The reason of the application's condition `Ready`.
    pub fn state(&self) -> Option<&str> {
        Some(&self.application.status.as_ref()?.condition(READY)?.reason)
    }

    fn deployment(&self) -> Option<Arc<Deployment>> {
        get(&self.view, "deployments.apps", &self.name.namespace, &self.name.name)
    }
}

pub fn get<T: Object>(view: &Snapshot, resource: &str, namespace: &str, name: &str) -> Option<Arc<T>> {
    view.get(&Key::new(resource, namespace, name))?.typed().ok()
}
