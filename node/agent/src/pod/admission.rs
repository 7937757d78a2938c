//! Decides which pods this node accepts, as the kubelet does, and with its messages.
//!
//! The scheduler may know less than the node, and pods that name their node bypass it. So each pod is checked once,
//! before anything of it starts, against the Node object and the requests of the pods that are already here. An accepted
//! pod stays, even if the node's labels change or the agent restarts. Its requests count until nothing of it runs any
//! more, or until it is gone from the API.
//!
//! Not here: evicting pods to free capacity. `resize` decides about new requests of running pods; they are counted
//! here.

use std::{collections::HashMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, Taint};
use naru_model::{
    amounts::Amounts,
    node_affinity, owner,
    pod::{self, HostPort},
    taint,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{
    backoff::{Backoff, RETRY_DELAYS},
    pod_view::PodView,
    resize,
    resources::{Allocatable, CRITICAL_PRIORITY},
};

/// The safe sysctls, which affect only the pod itself. Others are rejected.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];
const OS: &str = "linux";
const OS_LABEL: &str = "kubernetes.io/os";

/// Why the node does not admit a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub reason: String,
    pub message: String,
}

impl Rejection {
    fn new(reason: &str, message: impl Into<String>) -> Self {
        Self { reason: reason.into(), message: message.into() }
    }

    fn by_rule(name: &str, why: &str) -> Self {
        Self::new(name, format!("Predicate {name} failed: {why}"))
    }
}

fn check_sysctls(pod: &PodView) -> Result<(), Rejection> {
    let spec = pod.spec();
    let sysctls = spec.security_context.iter().flat_map(|context| context.sysctls.iter().flatten());
    for sysctl in sysctls {
        // Kubernetes accepts both slashes and dots in sysctl names.
        let name = sysctl.name.replace('/', ".");
        let is_host_sysctl =
            |prefix, is_shared: Option<bool>| name.starts_with(prefix) && is_shared == Some(true);
        let why = if !SAFE_SYSCTLS.contains(&name.as_str()) {
            "not allowlisted"
        } else if is_host_sysctl("net.", spec.host_network) {
            "not allowed with host net enabled"
        } else if is_host_sysctl("kernel.", spec.host_ipc) {
            "not allowed with host ipc enabled"
        } else {
            continue;
        };
        return Err(Rejection::new("SysctlForbidden", format!("forbidden sysctl: {name:?} {why}")));
    }
    Ok(())
}

#[derive(Default)]
pub struct Admission {
    /// The Node object as the API last had it. `None` until it is registered.
    node: watch::Sender<Option<Arc<Node>>>,
    /// Held while a pod is checked, so that no two pods get the same capacity. Never held over an await.
    shares: Mutex<Shares>,
    /// The rejection back-off for each controller's pods, by the controller's uid.
    delays: Mutex<HashMap<String, (Backoff, Timestamp)>>,
}

impl Admission {
    pub fn set_node(&self, node: Node) {
        self.node.send_replace(Some(Arc::new(node)));
    }

    /// Waits until the Node is registered with its resources, so that pods can be admitted.
    pub async fn ready(&self) {
        let has_capacity = |node: &Option<Arc<Node>>| {
            let status = node.as_ref().and_then(|node| node.status.as_ref());
            status.is_some_and(|status| status.allocatable.is_some())
        };
        let known = self.node.subscribe().wait_for(has_capacity).await.map(drop);
        known.expect("the sender is in self");
    }

    /// Admits the pod and reserves its resources, or returns the reason for rejecting it.
    pub fn admit(&self, pod: &PodView) -> Result<(), Rejection> {
        check_sysctls(pod)?;
        let node = self.node.borrow().clone();
        let mut shares = self.shares();
        if let Some(node) = node {
            judge(pod, &node, &shares)?;
        }
        shares.put(pod);
        Ok(())
    }

    /// Counts a pod that the node admitted earlier.
    pub fn keep(&self, pod: &PodView) {
        self.shares().put(pod);
    }

    /// Forgets all pods. A new `PodManager` adds them again.
    pub fn clear(&self) {
        *self.shares() = Shares::default();
    }

    /// Releases the resources of a pod that will not run again.
    pub fn release(&self, uid: &str) {
        self.shares().take(uid);
    }

    /// Checks a resize of an admitted pod, and reserves the new resources if they fit: see [`resize::admit`].
    pub fn resize(
        &self,
        desired: PodView,
        allocated: &PodView,
        node: Allocatable,
    ) -> (PodView, Option<resize::Pending>) {
        let mut shares = self.shares();
        let uid = desired.identity.uid.clone();
        let (pod, pending) = resize::admit(desired, allocated, node, || shares.requests_beside(&uid));
        if pending.is_none() && shares.by_uid.contains_key(&uid) {
            shares.put(&pod);
        }
        (pod, pending)
    }

    /// The back-off before a pod is rejected. A ReplicaSet replaces a failed pod at once, which would cause a hot loop.
    /// So each round of its pods waits longer than the last, up to two minutes.
    pub fn rejection_delay(&self, pod: &PodView, now: Timestamp) -> SignedDuration {
        let Some(owner) = owner::controller_of(&pod.pod().metadata) else { return SignedDuration::ZERO };
        let mut delays = self.delays.lock();
        delays.retain(|_, (backoff, _)| !backoff.is_expired(RETRY_DELAYS, now));
        let last = delays.get(&owner.uid).copied();
        if let Some(left) = last.and_then(|(backoff, since)| backoff.remaining(RETRY_DELAYS, since, now)) {
            return left;
        }
        let next = Backoff::next(last.map(|(backoff, _)| backoff), RETRY_DELAYS, now, now);
        delays.insert(owner.uid.clone(), (next, now));
        next.delay
    }

    fn shares(&self) -> MutexGuard<'_, Shares> {
        self.shares.lock()
    }
}

/// The node's resources that its pods occupy.
#[derive(Default)]
struct Shares {
    by_uid: HashMap<String, Share>,
    requests: Amounts,
}

struct Share {
    requests: Amounts,
    host_ports: Vec<HostPort>,
}

impl Shares {
    fn put(&mut self, pod: &PodView) {
        self.take(&pod.identity.uid);
        let requests = Amounts::new(&pod::requests(pod.spec()));
        self.requests.add(&requests);
        let host_ports = pod::host_ports(pod.spec()).collect();
        self.by_uid.insert(pod.identity.uid.clone(), Share { requests, host_ports });
    }

    fn take(&mut self, uid: &str) {
        if let Some(share) = self.by_uid.remove(uid) {
            self.requests.subtract(&share.requests);
        }
    }

    fn requests_beside(&self, uid: &str) -> Amounts {
        let mut requests = self.requests.clone();
        if let Some(own) = self.by_uid.get(uid) {
            requests.subtract(&own.requests);
        }
        requests
    }
}

/// Runs the admission checks in the kubelet's order, and returns the first rejection.
fn judge(pod: &PodView, node: &Node, shares: &Shares) -> Result<(), Rejection> {
    has_os(pod)?;
    survives_pressure(pod, node)?;
    has_capacity(pod, node, shares)?;
    let name = node.metadata.name.as_deref().unwrap_or_default();
    if !node_affinity::is_met(pod.spec(), name, node.metadata.labels.as_ref()) {
        return Err(Rejection::by_rule("NodeAffinity", "node(s) didn't match Pod's node affinity/selector"));
    }
    let mut wanted = pod::host_ports(pod.spec());
    if wanted.any(|port| {
        shares.by_uid.values().flat_map(|share| &share.host_ports).any(|taken| port.conflicts_with(taken))
    }) {
        let why = "node(s) didn't have free ports for the requested pod ports";
        return Err(Rejection::by_rule("NodePorts", why));
    }
    tolerates(pod, node)
}

/// Rejects BestEffort pods while the node is short of memory, unless they tolerate that.
fn survives_pressure(pod: &PodView, node: &Node) -> Result<(), Rejection> {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if !conditions.any(|condition| condition.type_ == "MemoryPressure" && condition.status == "True") {
        return Ok(());
    }
    let (key, effect) = ("node.kubernetes.io/memory-pressure".into(), "NoSchedule".into());
    let (pressure, spec) = (Taint { key, effect, ..Taint::default() }, pod.spec());
    let is_tolerated =
        spec.tolerations.iter().flatten().any(|toleration| taint::tolerates(toleration, &pressure));
    if is_tolerated || pod::qos_class(spec) != "BestEffort" || spec.priority >= Some(CRITICAL_PRIORITY) {
        return Ok(());
    }
    Err(Rejection::new("Evicted", "The node had condition: [MemoryPressure]. "))
}

fn has_os(pod: &PodView) -> Result<(), Rejection> {
    let label = pod.pod().metadata.labels.as_ref().and_then(|labels| labels.get(OS_LABEL));
    if label.is_some_and(|label| label != OS) {
        let message = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";
        return Err(Rejection::new("PodOSSelectorNodeLabelDoesNotMatch", message));
    }
    if pod.spec().os.as_ref().is_some_and(|os| os.name != OS) {
        let message = "Failed to admit pod as the OS field doesn't match node OS";
        return Err(Rejection::new("PodOSNotSupported", message));
    }
    Ok(())
}

fn has_capacity(pod: &PodView, node: &Node, shares: &Shares) -> Result<(), Rejection> {
    let check = |name: &str, requested: i64, used: i64, capacity: i64| {
        if requested == 0 || requested <= capacity.saturating_sub(used) {
            return Ok(());
        }
        let message = format!(
            "Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        );
        Err(Rejection::new(&format!("OutOf{name}"), message))
    };
    let (capacity, pods) = Amounts::of_node(node);
    let (requested, used) = (Amounts::new(&pod::requests(pod.spec())), &shares.requests);
    check("pods", 1, shares.by_uid.len() as i64, pods)?;
    check("cpu", requested.milli_cpu, used.milli_cpu, capacity.milli_cpu)?;
    check("memory", requested.memory, used.memory, capacity.memory)?;
    check(
        "ephemeral-storage",
        requested.ephemeral_storage,
        used.ephemeral_storage,
        capacity.ephemeral_storage,
    )?;
    for (name, amount) in &requested.extended {
        // A resource with a domain that the Node does not list is not the node's to check.
        let is_foreign = name.contains('/') && !capacity.extended.iter().any(|(known, _)| known == name);
        if !is_foreign {
            check(name, *amount, used.extended(name), capacity.extended(name))?;
        }
    }
    Ok(())
}

/// Checks that the pod tolerates the node's taints. `NoSchedule` is enforced only by the scheduler.
fn tolerates(pod: &PodView, node: &Node) -> Result<(), Rejection> {
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let tolerations = pod.spec().tolerations.as_deref().unwrap_or_default();
    let is_tolerated = |taint| tolerations.iter().any(|toleration| taint::tolerates(toleration, taint));
    if taints.iter().filter(|taint| taint.effect == "NoExecute").all(is_tolerated) {
        return Ok(());
    }
    Err(Rejection::by_rule("TaintToleration", "node(s) had taints that the pod didn't tolerate"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(uid: &str, mut pod: Value) -> PodView {
        pod["metadata"]["uid"] = json!(uid);
        pod["spec"].as_object_mut().unwrap().entry("containers").or_insert_with(|| json!([{ "name": "c" }]));
        PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap()
    }

    fn requesting(uid: &str, requests: Value) -> PodView {
        let containers = json!([{ "name": "c", "resources": { "requests": requests } }]);
        pod(uid, json!({ "spec": { "containers": containers } }))
    }

    /// A node with the label `disk: ssd`, on which the pod `first` has one of two CPUs and port 80.
    fn node() -> Admission {
        let admission = Admission::default();
        let node = json!({
            "metadata": { "name": "n", "labels": { "disk": "ssd" } },
            "spec": { "taints": [
                { "key": "soft", "effect": "NoSchedule" }, { "key": "hard", "value": "x", "effect": "NoExecute" },
            ]},
            "status": { "allocatable": {
                "cpu": "2", "memory": "1Gi", "ephemeral-storage": "1Gi", "pods": "2", "example.com/gpu": "1",
            }},
        });
        admission.set_node(serde_json::from_value(node).unwrap());
        let container = json!({ "name": "c", "ports": [{ "containerPort": 80, "hostPort": 80 }], "resources": { "requests": { "cpu": "1" } } });
        admission.keep(&pod("first", json!({ "spec": { "containers": [container] } })));
        admission
    }

    fn tolerant(mut spec: Value) -> Value {
        spec["tolerations"] = json!([{ "key": "hard", "operator": "Exists" }]);
        json!({ "spec": spec })
    }

    #[test]
    fn pod_rejections_are_worded_as_by_the_kubelet() {
        let check = |desired: Value, expected: &str| {
            let said = match node().admit(&pod("new", desired.clone())) {
                Ok(()) => String::new(),
                Err(rejection) => format!("{}: {}", rejection.reason, rejection.message),
            };
            assert_eq!(said, expected, "{desired}");
        };
        let sized = |requests: Value| {
            tolerant(json!({ "containers": [{ "name": "c", "resources": { "requests": requests } }] }))
        };
        let short = |name: &str, amounts: &str| {
            format!("OutOf{name}: Node didn't have enough resource: {name}, {amounts}")
        };
        check(sized(json!({ "cpu": "1", "memory": "1Gi", "example.com/gpu": 1, "other.com/fpga": 1 })), "");
        check(sized(json!({ "cpu": "1001m" })), &short("cpu", "requested: 1001, used: 1000, capacity: 2000"));
        let memory = "requested: 2147483648, used: 0, capacity: 1073741824";
        check(sized(json!({ "memory": "2Gi" })), &short("memory", memory));
        check(sized(json!({ "ephemeral-storage": "2Gi" })), &short("ephemeral-storage", memory));
        check(
            sized(json!({ "example.com/gpu": 2 })),
            &short("example.com/gpu", "requested: 2, used: 0, capacity: 1"),
        );
        check(
            sized(json!({ "hugepages-2Mi": 1 })),
            &short("hugepages-2Mi", "requested: 1, used: 0, capacity: 0"),
        );

        check(tolerant(json!({ "nodeSelector": { "disk": "ssd" } })), "");
        check(
            tolerant(json!({ "nodeSelector": { "disk": "floppy" } })),
            "NodeAffinity: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector",
        );
        let with_port = |port: i32| {
            tolerant(
                json!({ "containers": [{ "name": "c", "ports": [{ "containerPort": 1, "hostPort": port }] }] }),
            )
        };
        check(with_port(81), "");
        check(
            with_port(80),
            "NodePorts: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
        );
        check(
            json!({ "spec": {} }),
            "TaintToleration: Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate",
        );
        check(
            tolerant(json!({ "os": { "name": "windows" } })),
            "PodOSNotSupported: Failed to admit pod as the OS field doesn't match node OS",
        );
        check(
            json!({ "metadata": { "labels": { "kubernetes.io/os": "windows" } }, "spec": {} }),
            "PodOSSelectorNodeLabelDoesNotMatch: Failed to admit pod as the `kubernetes.io/os` label doesn't match node \
             label",
        );
    }

    #[test]
    fn resources_of_a_pod_are_reserved_until_released() {
        let node = node();
        let spec = || tolerant(json!({}));
        assert_eq!(node.admit(&pod("second", spec())), Ok(()));
        let full = node.admit(&pod("third", spec())).unwrap_err();
        assert_eq!(
            full.message,
            "Node didn't have enough resource: pods, requested: 1, used: 2, capacity: 2"
        );
        node.release("first");
        node.release("first");
        assert_eq!(node.admit(&pod("third", spec())), Ok(()));
        assert_eq!(node.shares().requests, Amounts::default());
    }

    #[test]
    fn repeated_rejections_of_pods_of_a_set_are_delayed_longer() {
        let admission = Admission::default();
        let at = |seconds: i64| Timestamp::from_second(1_700_000_000 + seconds).unwrap();
        let owned = |owner: &str| {
            let owner = json!([{ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": owner, "controller": true }]);
            pod("p", json!({ "metadata": { "ownerReferences": owner }, "spec": {} }))
        };
        let delay = |pod: &PodView, seconds| admission.rejection_delay(pod, at(seconds)).as_millis();
        assert_eq!(delay(&requesting("p", json!({})), 0), 0);
        // Pods of one round wait for the same moment.
        assert_eq!([delay(&owned("a"), 0), delay(&owned("a"), 0), delay(&owned("b"), 0)], [500; 3]);
        let rounds = [1, 2, 4, 8, 16, 32, 64, 128].map(|seconds| delay(&owned("a"), seconds));
        assert_eq!(rounds, [1000, 2000, 4000, 8000, 16_000, 32_000, 64_000, 122_000]);
        assert_eq!(delay(&owned("b"), 300), 500);
        assert_eq!(admission.delays.lock().len(), 2);
    }
}
