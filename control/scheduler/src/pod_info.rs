//! A pod with the values that the rules need, computed once.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use k8s_openapi::{
    api::core::v1::{Affinity, Pod, PodSpec, Toleration, TopologySpreadConstraint},
    apimachinery::pkg::apis::meta::v1::OwnerReference,
};
use naru_model::{
    Object,
    amounts::Amounts,
    owner,
    pod::{self, HostPort},
};

/// A pod's key: `namespace/name`.
pub type PodKey = Arc<str>;

/// The assumed requests of a container that has none. They are used to score nodes, not to filter them, so
/// that pods without requests do not all go to one node.
const DEFAULT_MILLI_CPU: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 << 20;

/// A pod's resource use on its node, and its inter-pod affinity. Nothing else is kept of a bound pod, because whole
/// pods would take most of the memory of an idle cluster.
#[derive(Debug, PartialEq)]
pub struct Footprint {
    pub key: PodKey,
    uid: Box<str>,
    /// `metadata.generation`. While it stays the same and the pod is not resized, this footprint is valid.
    generation: Option<i64>,
    is_resizing: bool,
    pub priority: i32,
    pub requests: Amounts,
    /// The CPU (in millicores) and memory used for scoring, with defaults for containers without requests.
    pub scored_cpu: i64,
    pub scored_memory: i64,
    pub host_ports: Vec<HostPort>,
    /// The uid of the controlling owner. Pods with the same owner are spread over nodes.
    pub workload: Option<Arc<str>>,
    /// The claims that the pod uses, as `namespace/name`.
    pub claims: Box<[Arc<str>]>,
    /// `podAffinity` and `podAntiAffinity`, which also matter to pods that come later. Most pods have none.
    pub pod_affinity: Option<Box<Affinity>>,
}

impl Footprint {
    pub fn of(pod: &Pod) -> Self {
        let empty = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&empty);
        let requests = Amounts::new(&pod::reserved(pod));
        let lacks =
            |name: &str| spec.containers.iter().filter(|container| requests_nothing(container, name)).count();
        Self {
            key: key_of(pod),
            uid: pod.uid().into(),
            generation: pod.metadata.generation,
            is_resizing: pod::is_resizing(pod) || pod::reports_other_resources(pod),
            priority: spec.priority.unwrap_or(0),
            scored_cpu: requests.milli_cpu.saturating_add(DEFAULT_MILLI_CPU * lacks("cpu") as i64),
            scored_memory: requests.memory.saturating_add(DEFAULT_MEMORY * lacks("memory") as i64),
            requests,
            host_ports: pod::host_ports(spec).collect(),
            workload: owner::controller_of(&pod.metadata).map(|owner| owner.uid.as_str().into()),
            claims: pod::claims(pod)
                .map(|claim| format!("{}/{}", pod.namespace(), claim.name).into())
                .collect(),
            pod_affinity: spec.affinity.as_ref().and_then(about_pods),
        }
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn namespace(&self) -> &str {
        self.key.split_once('/').map_or("", |(namespace, _)| namespace)
    }

    pub fn name(&self) -> &str {
        self.key.split_once('/').map_or("", |(_, name)| name)
    }

    /// Whether the footprint is still valid for `pod`, because its spec and its owner have not changed.
    pub fn is_of(&self, pod: &Pod) -> bool {
        self.is_at(pod.uid(), pod.metadata.generation)
            && !pod::is_resizing(pod)
            && self.has_owner(pod.metadata.owner_references.as_deref().unwrap_or_default())
    }

    /// Whether the controlling owner among `owners` is still the footprint's workload.
    pub fn has_owner(&self, owners: &[OwnerReference]) -> bool {
        self.workload.as_deref() == owner::controller_among(owners).map(|owner| owner.uid.as_str())
    }

    /// Whether the footprint is valid for a pod with this uid and generation, provided that it is not being
    /// resized.
    pub fn is_at(&self, uid: &str, generation: Option<i64>) -> bool {
        *self.uid == *uid && self.generation == generation && self.generation.is_some() && !self.is_resizing
    }
}

/// A pod that waits for a node. Immutable.
#[derive(Debug)]
pub struct PodInfo {
    pub pod: Arc<Pod>,
    pub footprint: Arc<Footprint>,
}

impl Deref for PodInfo {
    type Target = Footprint;

    fn deref(&self) -> &Footprint {
        &self.footprint
    }
}

impl PodInfo {
    pub fn new(pod: Arc<Pod>) -> Self {
        Self { footprint: Arc::new(Footprint::of(&pod)), pod }
    }

    /// `status.nominatedNodeName`.
    pub fn nominated_node(&self) -> Option<&str> {
        self.pod.status.as_ref()?.nominated_node_name.as_deref().filter(|node| !node.is_empty())
    }

    pub fn labels(&self) -> Option<&BTreeMap<String, String>> {
        self.pod.metadata.labels.as_ref()
    }

    pub fn tolerations(&self) -> &[Toleration] {
        self.spec().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default()
    }

    pub fn affinity(&self) -> Option<&Affinity> {
        self.spec()?.affinity.as_ref()
    }

    pub fn spread_constraints(&self) -> &[TopologySpreadConstraint] {
        self.spec().and_then(|spec| spec.topology_spread_constraints.as_deref()).unwrap_or_default()
    }

    /// Whether this pod's placement depends on other pods.
    pub fn has_rules_about_pods(&self) -> bool {
        self.pod_affinity.is_some() || !self.spread_constraints().is_empty()
    }

    fn spec(&self) -> Option<&PodSpec> {
        self.pod.spec.as_ref()
    }
}

pub fn key_of(pod: &Pod) -> PodKey {
    format!("{}/{}", pod.namespace(), pod.name()).into()
}

/// Whether this scheduler has to place the pod. Scheduling gates are not considered.
pub fn is_ours(pod: &Pod) -> bool {
    !pod::has_other_scheduler(pod)
        && pod::node_name(pod).is_none()
        && pod.metadata.deletion_timestamp.is_none()
        && !pod::is_terminal(pod)
}

/// Whether the pod must not be scheduled yet, because it has `spec.schedulingGates`.
pub fn is_gated(pod: &Pod) -> bool {
    pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_ref()).is_some_and(|gates| !gates.is_empty())
}

/// The `podAffinity` and `podAntiAffinity` of `affinity`.
fn about_pods(affinity: &Affinity) -> Option<Box<Affinity>> {
    let Affinity { pod_affinity, pod_anti_affinity, .. } = affinity;
    let has_any = pod_affinity.is_some() || pod_anti_affinity.is_some();
    has_any.then(|| {
        Box::new(Affinity {
            node_affinity: None,
            pod_affinity: pod_affinity.clone(),
            pod_anti_affinity: pod_anti_affinity.clone(),
        })
    })
}

fn requests_nothing(container: &k8s_openapi::api::core::v1::Container, name: &str) -> bool {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    requests.is_none_or(|requests| !requests.contains_key(name))
}
