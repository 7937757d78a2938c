//! A summary of a pod, for decisions that involve many pods.

use std::{any::Any, cell::RefCell, collections::VecDeque, sync::Arc};

use k8s_openapi::{
    api::core::v1::{Container, Pod},
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::{SignedDuration, Timestamp},
};
use serde::{Deserialize, de::IgnoredAny};

use crate::{condition, pod, rfc3339::whole_seconds};

/// A pod summary: the fields that controllers read from all pods of a ReplicaSet or Service whenever one pod changes.
/// It takes about 190 bytes and is quick to decode; a whole pod takes about 15 kB.
///
/// Labels, owners and the deletion timestamp are not here: they are in the metadata of every stored object.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(from = "Wire")]
pub struct PodBrief {
    /// `spec.nodeName`, if it is scheduled.
    pub node_name: Option<Box<str>>,
    /// As [`has_other_scheduler`](crate::pod::has_other_scheduler).
    pub has_other_scheduler: bool,
    /// As [`is_terminal`](crate::pod::is_terminal).
    pub is_terminal: bool,
    /// Whether its phase is `Succeeded`.
    pub has_succeeded: bool,
    /// Restarts of all its containers together.
    pub restarts: i32,
    /// When the pod's last container exited, if all have exited. Init containers are not counted.
    pub finished: Option<Timestamp>,
    /// As [`is_ready`](crate::pod::is_ready).
    pub is_ready: bool,
    /// The transition time of its Ready condition.
    pub ready_changed: Option<Timestamp>,
    /// As [`is_resizing`](crate::pod::is_resizing).
    pub is_resizing: bool,
    /// Whether its condition `DisruptionTarget` is true: it was, or is about to be, evicted or preempted.
    pub is_disruption_target: bool,
    /// `status.podIPs`, or else `status.podIP`, without empty entries.
    pub addresses: Box<[Box<str>]>,
    /// `spec.hostname` and `spec.subdomain`; `None` if both are empty.
    pub host: Option<Box<Host>>,
    /// The named ports of containers, then of sidecars. Pods with the same ports share one list.
    pub ports: Arc<[NamedPort]>,
    /// The names of its PersistentVolumeClaims, including those created for ephemeral volumes.
    pub claims: Box<[Box<str>]>,
}

/// The pod's hostname and subdomain under a headless Service; "" if not set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    pub hostname: Box<str>,
    pub subdomain: Box<str>,
}

/// A container port with a name, which a Service can use as `targetPort`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedPort {
    pub name: Box<str>,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: Box<str>,
    pub number: i32,
}

impl PodBrief {
    /// The number of the port with this name and protocol.
    pub fn named_port(&self, name: &str, protocol: &str) -> Option<i32> {
        let is_meant = |port: &&NamedPort| (&*port.name, &*port.protocol) == (name, protocol);
        self.ports.iter().find(is_meant).map(|port| port.number)
    }

    /// Whether one of the pod's volumes comes from the claim with this name.
    pub fn uses_claim(&self, name: &str) -> bool {
        self.claims.iter().any(|claim| **claim == *name)
    }

    /// Time until the pod is available: ready for `min_ready_seconds`. Zero if it already is, `None` if it is
    /// not ready.
    pub fn available_in(&self, min_ready_seconds: i32, now: Timestamp) -> Option<std::time::Duration> {
        if !self.is_ready {
            return None;
        }
        if min_ready_seconds <= 0 {
            return Some(std::time::Duration::ZERO);
        }
        let ready_for = now.duration_since(self.ready_changed?);
        let wanted = SignedDuration::from_secs(min_ready_seconds.into());
        Some(std::time::Duration::try_from(wanted - ready_for).unwrap_or_default())
    }
}

/// The [`PodBrief`] of `object`, with times in whole seconds as in its JSON, for the store to keep beside the object;
/// `None` for other kinds.
pub fn of_object(object: &dyn Any) -> Option<Arc<dyn Any + Send + Sync>> {
    let mut brief = PodBrief::from(object.downcast_ref::<Pod>()?);
    brief.finished = brief.finished.and_then(whole_seconds);
    brief.ready_changed = brief.ready_changed.and_then(whole_seconds);
    Some(Arc::new(brief))
}

impl From<&Pod> for PodBrief {
    fn from(pod: &Pod) -> Self {
        let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_ref());
        let ready = condition::find(conditions, READY);
        let spec = pod.spec.as_ref();
        let containers = spec.map(|spec| &spec.containers).into_iter().flatten();
        let sidecars = spec.and_then(|spec| spec.init_containers.as_ref()).into_iter().flatten();
        let ports = containers.chain(sidecars.filter(|container| pod::is_sidecar(container)));
        let status = pod.status.as_ref();
        let ends = status.and_then(|status| status.container_statuses.as_ref()).into_iter().flatten();
        let ends = ends.map(|container| container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
        let restarted = status.iter().flat_map(|status| {
            let first = status.init_container_statuses.iter().flatten();
            first.chain(status.container_statuses.iter().flatten())
        });
        let pod_ips = status.and_then(|status| status.pod_ips.as_ref()).into_iter().flatten();
        let text = |text: Option<&String>| text.map(String::as_str).unwrap_or_default().into();
        Self {
            node_name: pod::node_name(pod).map(Into::into),
            has_other_scheduler: pod::has_other_scheduler(pod),
            is_terminal: pod::is_terminal(pod),
            has_succeeded: pod::phase(pod) == "Succeeded",
            restarts: restarted.map(|container| container.restart_count).fold(0, i32::saturating_add),
            finished: last(ends.map(|end| Some(end?.0))),
            is_ready: pod::is_ready(pod),
            ready_changed: ready.and_then(|ready| ready.last_transition_time.as_ref()).map(|time| time.0),
            is_resizing: pod::is_resizing(pod),
            is_disruption_target: condition::is_true(conditions, DISRUPTION_TARGET),
            addresses: addresses(
                pod_ips.map(|ip| ip.ip.as_str().into()),
                status.and_then(|status| status.pod_ip.as_deref()).map(Into::into),
            ),
            host: host(
                text(spec.and_then(|spec| spec.hostname.as_ref())),
                text(spec.and_then(|spec| spec.subdomain.as_ref())),
            ),
            ports: shared(ports.flat_map(named_ports).collect()),
            claims: pod::claims(pod).map(|claim| claim.name.into()).collect(),
        }
    }
}

fn named_ports(container: &Container) -> impl Iterator<Item = NamedPort> {
    container.ports.iter().flatten().filter_map(|port| {
        Some(NamedPort {
            name: port.name.as_deref().filter(|name| !name.is_empty())?.into(),
            protocol: port.protocol.as_deref().unwrap_or(TCP).into(),
            number: port.container_port,
        })
    })
}

/// The latest of the times; `None` if one is unknown.
fn last(times: impl Iterator<Item = Option<Timestamp>>) -> Option<Timestamp> {
    times.collect::<Option<Vec<_>>>()?.into_iter().max()
}

fn addresses(all: impl Iterator<Item = Box<str>>, first: Option<Box<str>>) -> Box<[Box<str>]> {
    let mut all: Vec<_> = all.filter(|address| !address.is_empty()).collect();
    if all.is_empty() {
        all.extend(first.filter(|address| !address.is_empty()));
    }
    all.into()
}

fn host(hostname: Box<str>, subdomain: Box<str>) -> Option<Box<Host>> {
    let has_any = !hostname.is_empty() || !subdomain.is_empty();
    has_any.then(|| Box::new(Host { hostname, subdomain }))
}

/// Interns `ports`, so that pods with equal ports share one list.
fn shared(ports: Vec<NamedPort>) -> Arc<[NamedPort]> {
    const REMEMBERED: usize = 16;
    thread_local! {
        static RECENT: RefCell<VecDeque<Arc<[NamedPort]>>> = const { RefCell::new(VecDeque::new()) };
    }
    RECENT.with_borrow_mut(|recent| {
        if let Some(same) = recent.iter().find(|known| ***known == *ports) {
            return same.clone();
        }
        recent.truncate(REMEMBERED - 1);
        let ports: Arc<[_]> = ports.into();
        recent.push_front(ports.clone());
        ports
    })
}

const TCP: &str = "TCP";
const READY: &str = "Ready";
const DISRUPTION_TARGET: &str = "DisruptionTarget";

/// The JSON format. Every field may be absent or null, and most fields of a pod are skipped.
#[derive(Deserialize)]
struct Wire {
    metadata: Option<Metadata>,
    spec: Option<Spec>,
    status: Option<Status>,
}

#[derive(Deserialize, Default)]
struct Metadata {
    name: Option<Box<str>>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct Spec {
    node_name: Option<Box<str>>,
    scheduler_name: Option<Box<str>>,
    hostname: Option<Box<str>>,
    subdomain: Option<Box<str>>,
    containers: Option<Vec<Ports>>,
    init_containers: Option<Vec<Ports>>,
    volumes: Option<Vec<Volume>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Volume {
    name: Box<str>,
    persistent_volume_claim: Option<Claim>,
    ephemeral: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Claim {
    claim_name: Box<str>,
}

/// A container, reduced to its ports.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ports {
    restart_policy: Option<Box<str>>,
    ports: Option<Vec<Port>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    name: Option<Box<str>>,
    protocol: Option<Box<str>>,
    container_port: i32,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct Status {
    phase: Option<Phase>,
    conditions: Option<Vec<Condition>>,
    container_statuses: Option<Vec<ContainerOutcome>>,
    init_container_statuses: Option<Vec<ContainerOutcome>>,
    #[serde(rename = "podIP")]
    pod_ip: Option<Box<str>>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<Address>>,
}

/// A container's status, reduced to its restart count and its termination.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerOutcome {
    #[serde(default)]
    restart_count: i32,
    state: Option<BriefContainerState>,
}

#[derive(Deserialize)]
struct BriefContainerState {
    terminated: Option<Terminated>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Terminated {
    finished_at: Option<Time>,
}

#[derive(Deserialize)]
struct Address {
    ip: Box<str>,
}

#[derive(Deserialize)]
enum Phase {
    Succeeded,
    Failed,
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(rename = "type")]
    kind: ConditionKind,
    status: ConditionStatus,
    last_transition_time: Option<Time>,
    #[serde(rename = "message")]
    _message: Option<IgnoredAny>,
}

#[derive(Deserialize, PartialEq, Clone, Copy)]
enum ConditionKind {
    Ready,
    DisruptionTarget,
    PodResizePending,
    PodResizeInProgress,
    #[serde(other)]
    Other,
}

#[derive(Deserialize, PartialEq, Clone, Copy)]
enum ConditionStatus {
    True,
    #[serde(other)]
    Other,
}

impl From<Wire> for PodBrief {
    fn from(wire: Wire) -> Self {
        let (spec, status) = (wire.spec.unwrap_or_default(), wire.status.unwrap_or_default());
        let conditions = status.conditions.unwrap_or_default();
        let find = |kind| conditions.iter().find(|condition| condition.kind == kind);
        let is_true = |condition: Option<&Condition>| {
            condition.is_some_and(|condition| condition.status == ConditionStatus::True)
        };
        let ready = find(ConditionKind::Ready);
        let containers = status.container_statuses.unwrap_or_default();
        let first = status.init_container_statuses.unwrap_or_default();
        let sidecars = spec.init_containers.into_iter().flatten();
        let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
        let ports = spec.containers.into_iter().flatten().chain(sidecars).flat_map(Ports::named);
        let name = wire.metadata.unwrap_or_default().name.unwrap_or_default();
        let volumes = spec.volumes.into_iter().flatten();
        Self {
            node_name: spec.node_name.filter(|name| !name.is_empty()),
            has_other_scheduler: pod::is_other_scheduler(spec.scheduler_name.as_deref()),
            is_terminal: matches!(status.phase, Some(Phase::Succeeded | Phase::Failed)),
            has_succeeded: matches!(status.phase, Some(Phase::Succeeded)),
            restarts: first
                .iter()
                .chain(&containers)
                .map(|container| container.restart_count)
                .fold(0, i32::saturating_add),
            finished: last(containers.iter().map(ContainerOutcome::finished)),
            is_ready: is_true(ready),
            ready_changed: ready.and_then(|ready| ready.last_transition_time.as_ref()).map(|time| time.0),
            is_resizing: find(ConditionKind::PodResizePending)
                .or_else(|| find(ConditionKind::PodResizeInProgress))
                .is_some(),
            is_disruption_target: is_true(find(ConditionKind::DisruptionTarget)),
            addresses: addresses(
                status.pod_ips.into_iter().flatten().map(|address| address.ip),
                status.pod_ip,
            ),
            host: host(spec.hostname.unwrap_or_default(), spec.subdomain.unwrap_or_default()),
            ports: shared(ports.collect()),
            claims: volumes.filter_map(|volume| volume.claim(&name)).collect(),
        }
    }
}

impl Volume {
    fn claim(self, pod: &str) -> Option<Box<str>> {
        let named = self.persistent_volume_claim.map(|claim| claim.claim_name);
        named.or_else(|| self.ephemeral.map(|_| pod::ephemeral_claim(pod, &self.name).into()))
    }
}

impl ContainerOutcome {
    fn finished(&self) -> Option<Timestamp> {
        self.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref().map(|time| time.0)
    }
}

impl Ports {
    fn named(self) -> impl Iterator<Item = NamedPort> {
        self.ports.into_iter().flatten().filter_map(|port| {
            Some(NamedPort {
                name: port.name.filter(|name| !name.is_empty())?,
                protocol: port.protocol.unwrap_or_else(|| TCP.into()),
                number: port.container_port,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn both(pod: &Value) -> (PodBrief, PodBrief) {
        let whole: Pod = serde_json::from_value(pod.clone()).expect("a pod");
        let brief = serde_json::from_slice(&serde_json::to_vec(pod).expect("JSON")).expect("a brief");
        (brief, PodBrief::from(&whole))
    }

    #[test]
    fn a_brief_read_from_json_equals_that_of_the_decoded_pod() {
        let condition =
            |kind: &str, status: &str| json!({ "type": kind, "status": status, "message": "a \"b\"" });
        let finished = |restarts: i32, time: &str| {
            let terminated = json!({ "exitCode": 1, "finishedAt": format!("2026-01-02T{time}Z") });
            json!({ "name": "a", "restartCount": restarts, "ready": false, "image": "", "imageID": "",
                "state": { "terminated": terminated } })
        };
        let mut ready = condition("Ready", "True");
        ready["lastTransitionTime"] = "2026-01-02T03:04:05Z".into();
        let volumes = json!({ "metadata": { "name": "web-0" }, "spec": { "containers": [], "volumes": [
            { "name": "a", "persistentVolumeClaim": { "claimName": "data" } },
            { "name": "scratch", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } },
            { "name": "b", "emptyDir": {} },
        ] } });
        for pod in [
            json!({ "metadata": { "name": "bare" } }),
            json!({ "spec": null, "status": null }),
            json!({ "spec": { "nodeName": "", "containers": [] }, "status": { "phase": "Unheard" } }),
            json!({ "spec": { "schedulerName": "default-scheduler", "containers": [] } }),
            json!({ "spec": { "schedulerName": "mine", "containers": [] } }),
            json!({ "spec": { "nodeName": "n1", "containers": [] }, "status": { "phase": "Failed", "conditions": null } }),
            json!({ "status": { "phase": "Succeeded", "conditions": [] } }),
            json!({ "status": { "phase": "Running", "conditions": [condition("Other", "True"), ready] } }),
            json!({ "status": { "conditions": [condition("Ready", "False"), condition("DisruptionTarget", "True")] } }),
            json!({ "status": { "conditions": [condition("DisruptionTarget", "Unknown"), condition("PodResizePending", "True")] } }),
            json!({ "status": { "conditions": [condition("PodResizeInProgress", "False")] } }),
            json!({ "status": { "podIP": "10.1.0.7" } }),
            json!({ "status": { "phase": "Failed", "containerStatuses": [finished(1, "03:04:05"), finished(2, "03:04:09")] } }),
            json!({ "status": { "initContainerStatuses": [finished(1, "03:04:05")], "containerStatuses": [
                finished(0, "03:04:09"),
                { "name": "b", "restartCount": 4, "ready": true, "image": "", "imageID": "", "state": { "running": {} } },
            ] } }),
            json!({ "status": { "podIP": "10.1.0.7", "podIPs": [{ "ip": "10.1.0.7" }, { "ip": "fd00::7" }] } }),
            json!({ "status": { "podIP": "", "podIPs": null } }),
            json!({ "spec": { "hostname": "web-0", "containers": [{ "name": "a", "ports": null }] } }),
            json!({ "spec": {
                "hostname": "web-0", "subdomain": "web", "initContainers": [
                    { "name": "first", "ports": [{ "name": "early", "containerPort": 1 }] },
                    { "name": "sidecar", "restartPolicy": "Always", "ports": [{ "name": "late", "containerPort": 2 }] },
                ],
                "containers": [{ "name": "a", "ports": [
                    { "containerPort": 80 },
                    { "name": "http", "protocol": "UDP", "containerPort": 81 },
                ] }],
            } }),
            json!({ "spec": { "containers": [], "volumes": null } }),
            volumes.clone(),
        ] {
            let (brief, whole) = both(&pod);
            assert_eq!(brief, whole, "{pod}");
        }
        assert_eq!(both(&volumes).0.claims.join(" "), "data web-0-scratch");
    }

    #[test]
    fn a_pod_has_terminated_when_all_its_containers_have() {
        let container = |state: Value| json!({ "name": "a", "restartCount": 2, "state": state });
        let finished = |time: &str| container(json!({ "terminated": { "exitCode": 0, "finishedAt": time } }));
        let (early, late) = ("2026-01-02T03:04:05Z", "2026-01-02T03:04:15Z");
        let brief = |containers: Value| {
            let pod = json!({ "status": { "phase": "Succeeded", "containerStatuses": containers } });
            serde_json::from_value::<PodBrief>(pod).expect("a brief")
        };
        let done = brief(json!([finished(late), finished(early)]));
        assert_eq!((done.has_succeeded, done.restarts, done.finished), (true, 4, late.parse().ok()));
        assert_eq!(brief(json!([finished(early), container(json!({ "running": {} }))])).finished, None);
        assert_eq!(brief(json!([])).finished, None);
    }

    #[test]
    fn a_port_is_found_by_name_and_protocol() {
        let pod = json!({ "spec": { "containers": [{ "name": "a", "ports": [
            { "name": "dns", "protocol": "UDP", "containerPort": 53 }, { "name": "http", "containerPort": 80 },
        ] }] } });
        let ((one, _), (other, _)) = (both(&pod), both(&pod));
        assert!(Arc::ptr_eq(&one.ports, &other.ports), "pods of a set share them");
        let found = [("http", "TCP"), ("dns", "UDP"), ("dns", "TCP"), ("", "TCP")];
        assert_eq!(
            found.map(|(name, protocol)| one.named_port(name, protocol)),
            [Some(80), Some(53), None, None]
        );
    }

    #[test]
    fn a_pod_is_available_when_it_was_ready_for_long_enough() {
        let ready =
            json!({ "type": "Ready", "status": "True", "lastTransitionTime": "2026-01-02T03:04:05Z" });
        let (brief, _) = both(&json!({ "status": { "conditions": [ready] } }));
        let now = "2026-01-02T03:04:15Z".parse().expect("a time");
        let seconds = |wanted| brief.available_in(wanted, now).map(|wait| wait.as_secs());
        assert_eq!((seconds(0), seconds(10), seconds(25)), (Some(0), Some(0), Some(15)));
        let (unready, _) = both(&json!({ "status": { "conditions": [] } }));
        assert_eq!(unready.available_in(0, now), None);
    }
}
