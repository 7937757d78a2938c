//! Derives the rows of `naru status`: one for each stable version, canary, and deleted application that has left data.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use naru_application::{
    Application,
    conditions::{CERTIFICATE_READY, READY, STOPPED, UNAVAILABLE, VERSION_FAILED, WRITE_FAILED},
    is_failure,
    names::{ApplicationName, CONTAINER, Track},
    scales_to_zero, secrets,
};
use naru_model::{
    Object as _,
    pod::{is_active, is_ready, node_name},
    selector::matches_api,
    telemetry::{DURATION_BOUNDS, workload_name},
};
use serde::Serialize;

use super::{
    claim, history,
    objects::NamespaceObjects,
    problem::Problem,
    restarts, rollout,
    traffic::{failing_since, mostly_failed, p95_seconds},
    version_traffic, warnings,
};

/// One row of the table, and one item of `-o json`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrackStatus {
    pub namespace: String,
    pub name: String,
    pub track: &'static str,
    pub state: &'static str,
    /// The number of the version that serves.
    pub version: Option<i64>,
    /// The reason for the state, if that is a bad one.
    pub problem: Option<String>,
    /// A time since which that problem, or else that of the rollout, has lasted. It may have begun earlier.
    pub problem_since: Option<Timestamp>,
    /// Whether the latest requests of the track have mostly succeeded, whichever version has served them.
    #[serde(skip)]
    pub(crate) has_good_requests: bool,
    /// Whether the problem is the share of failed requests.
    #[serde(skip)]
    pub(crate) fails_requests: bool,
    /// The reason for which the spec is not in place, such as a version that has failed.
    pub rollout_problem: Option<String>,
    pub certificate_problem: Option<String>,
    /// Recent failures of calls to databases and brokers, files outside volumes, and a lack of memory.
    pub warnings: Vec<String>,
    /// The node whose disk has the only copy of the application's claim.
    pub local_volume_node: Option<String>,
    /// Sentences about the data in its claim.
    #[serde(skip)]
    pub data_notes: Vec<String>,
    /// The ready pods on nodes that respond, including idle ones.
    pub ready_replicas: usize,
    pub replicas: i32,
    /// The restarts of the containers of its present pods.
    pub restarts: i64,
    #[serde(skip)]
    pub(crate) may_exit_again: bool,
    pub traffic_percent: i32,
    /// The time from which the track's requests count as this version's.
    pub counted_since: Option<Timestamp>,
    /// The version's requests within the two minutes of the telemetry's list. The next two are about the same requests.
    pub requests: u64,
    pub errors: u64,
    /// The upper bound of the 95th percentile's bucket.
    pub p95_seconds: Option<f64>,
    /// Whether the percentile is above the highest bound, which `p95_seconds` has then.
    pub is_p95_longer: bool,
    /// The WebSockets that its handlers have open now.
    pub websockets: u64,
    pub image: String,
    pub url: Option<String>,
}

impl TrackStatus {
    fn new(name: &ApplicationName, track: Track, state: &'static str) -> Self {
        Self {
            namespace: name.namespace.clone(),
            name: name.name.clone(),
            track: track.as_str(),
            state,
            ..Self::default()
        }
    }

    pub fn is_canary(&self) -> bool {
        self.track == Track::Canary.as_str()
    }

    /// The reasons of those `problems` of its application that the row lacks, such as those of queues. A canary has none.
    pub fn other_problems<'a>(&'a self, problems: &'a [Problem]) -> impl Iterator<Item = &'a String> {
        let own = [&self.problem, &self.rollout_problem, &self.certificate_problem].into_iter().flatten();
        let own = own.chain(&self.warnings).chain(&self.data_notes);
        let is_other = move |Problem { id, reason }: &&Problem| {
            (id.namespace.as_ref(), id.application.as_ref()) == (Some(&self.namespace), Some(&self.name))
                && !self.is_canary()
                && own.clone().all(|note| note != reason)
        };
        problems.iter().filter(is_other).map(|problem| &problem.reason)
    }
}

pub fn rows(objects: &NamespaceObjects) -> Vec<TrackStatus> {
    let mut rows: Vec<_> =
        objects.applications.iter().flat_map(|application| rows_of(objects, application)).collect();
    // Migrations are uploaded before their application is created.
    let data = objects.claims.iter().map(|claim| &claim.metadata).chain(&objects.config_maps);
    for name in
        data.filter_map(|data| ApplicationName::of(data).filter(|name| data.name == Some(name.data_name())))
    {
        if rows.iter().all(|row| row.name != name.name) {
            let problem =
                Some(format!("its data is kept; `naru delete {} --data` deletes it", name.arguments()));
            rows.push(TrackStatus { problem, ..TrackStatus::new(&name, Track::Stable, "deleted") });
        }
    }
    rows.sort_by_key(|row| (row.name.clone(), row.is_canary()));
    rows
}

fn deployment<'a>(
    objects: &'a NamespaceObjects,
    name: &ApplicationName,
    track: Track,
) -> Option<&'a Deployment> {
    let name = name.name_of(track);
    objects.deployments.iter().find(|deployment| deployment.name() == name)
}

pub(crate) fn rows_of(objects: &NamespaceObjects, application: &Application) -> Vec<TrackStatus> {
    let name = ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
    let status = application.status.clone().unwrap_or_default();
    let canary_percent = status.canary_percent.unwrap_or(0);
    let row = |track, version: Option<i64>, traffic_percent| {
        let pods = deployment(objects, &name, track).map(|deployment| {
            let since = version.and_then(|number| version_traffic::took_over_at(&status, number, deployment));
            // Nodes may still have the requests of a deleted application of this name.
            let created = application.metadata.creation_timestamp.as_ref().map(|time| time.0);
            observe(objects, &name, track, deployment, since.or(created))
        });
        TrackStatus {
            version,
            traffic_percent,
            url: status.url.clone(),
            local_volume_node: claim::local_volume_node(objects, &name, application),
            ..pods.unwrap_or_else(|| TrackStatus::new(&name, track, "starting"))
        }
    };
    let mut stable = row(Track::Stable, status.version, 100_i32.saturating_sub(canary_percent));
    stable.data_notes = claim::notes(objects, &name, application);
    stable.warnings.extend(history::loss(application, history::NOTE_PERIOD, objects.read_at));
    let failed_write = status.condition(READY).filter(|ready| ready.reason == WRITE_FAILED);
    let desired = status.desired_version.and_then(|number| status.record(number));
    let release = status.condition(READY).filter(|_| desired.is_some_and(|record| !record.is_released()));
    stable.rollout_problem = rollout::describe_failure(&name, application)
        .or_else(|| failed_write.or(release).map(|ready| ready.message.clone()));
    match rollout::failure(application).or(failed_write) {
        Some(_) if status.version.is_none() => (stable.state, stable.problem) = ("failing", None),
        Some(failure) if failure.reason != VERSION_FAILED && stable.problem.is_none() => {
            stable.state = "degraded";
        }
        _ => {}
    }
    // Only the controller knows that a pod which runs has missed its deadline.
    let unavailable = status.condition(READY).filter(|ready| ready.reason == UNAVAILABLE);
    if let Some(unavailable) = unavailable.filter(|_| stable.problem.is_none()) {
        stable.state = if stable.ready_replicas > 0 { "degraded" } else { "failing" };
        stable.problem = Some(unavailable.message.clone());
    }
    if stable.problem.is_some() || stable.rollout_problem.is_some() {
        let unready = status.condition(READY).filter(|ready| ready.status != "True");
        let is_about_spec = stable.problem.is_none() || unavailable.is_some();
        let since = unready.filter(|_| is_about_spec).map(|ready| ready.last_transition_time.0);
        stable.problem_since = stable.problem_since.or(since);
    }
    let certificate = status.condition(CERTIFICATE_READY).filter(|ready| ready.status != "True");
    stable.certificate_problem = certificate.map(|ready| ready.message.clone());
    let has_canary = deployment(objects, &name, Track::Canary).is_some();
    let canary = has_canary.then(|| row(Track::Canary, status.canary_version, canary_percent));
    let mut rows: Vec<_> = std::iter::once(stable).chain(canary).collect();
    if objects.is_suspended {
        for row in &mut rows {
            (row.state, row.problem, row.rollout_problem) = ("suspended", None, None);
            row.problem_since = None;
        }
    } else if application.spec.stopped || super::claim::stopped_for(objects, &name).is_some() {
        let is_stopped = status.condition(READY).is_some_and(|ready| ready.reason == STOPPED);
        for row in &mut rows {
            (row.state, row.problem) = (if is_stopped { "stopped" } else { "stopping" }, None);
            row.problem_since = None;
        }
    }
    rows
}

/// The fields of a row that come from the Deployment, its pods and their requests.
fn observe(
    objects: &NamespaceObjects,
    name: &ApplicationName,
    track: Track,
    deployment: &Deployment,
    took_over_at: Option<Timestamp>,
) -> TrackStatus {
    let replicas = deployment.spec.replicas.unwrap_or(1);
    let workload = Some(workload_name("Deployment", deployment.name()));
    let traffic = objects.telemetry.items.iter().find(|traffic| traffic.metadata.name == workload);
    let of_track = traffic.map(|traffic| traffic.intervals.as_slice()).unwrap_or_default();
    let first = took_over_at.map(|time| version_traffic::first_interval(of_track, time, objects.read_at));
    let intervals = &of_track[of_track.partition_point(|interval| Some(interval.start) < first)..];
    let is_own =
        |pod: &&Pod| matches_api(&deployment.spec.selector, pod.metadata.labels.as_ref()) && is_active(pod);
    let pods: Vec<_> = objects.pods.iter().filter(is_own).collect();
    let (ready_replicas, silent_nodes) = count_pods(&pods, &objects.telemetry.unreachable_nodes);
    let failed_requests = mostly_failed(intervals).map(|(errors, requests)| {
        format!("{errors} of its last {requests} requests have failed: see `naru logs {}`", name.arguments())
    });
    let subscription_failure = traffic.and_then(|traffic| traffic.subscription_failure.clone());
    let problem = waiting_reason(deployment, &pods)
        .or_else(|| pods.iter().find_map(|pod| restarts::crash_loop(pod, objects.read_at)));
    // While pods with the old secrets serve, a problem of their replacements is no outage.
    let is_served = pods.iter().any(|pod| serves_with_old_secrets(pod, deployment, objects.read_at));
    let (pod_problem, replacement_problem) =
        if is_served { (subscription_failure, problem) } else { (subscription_failure.or(problem), None) };
    let fails_requests = silent_nodes.is_empty() && pod_problem.is_none() && failed_requests.is_some();
    let (state, problem) = if !silent_nodes.is_empty() {
        let problem =
            format!("it has pods on nodes that do not respond: {}", Vec::from_iter(silent_nodes).join(", "));
        (if ready_replicas > 0 { "degraded" } else { "failing" }, Some(problem))
    } else if let Some(problem) = pod_problem.or(failed_requests) {
        ("failing", Some(problem))
    } else if let Some(problem) = replacement_problem
        .or_else(|| pods.iter().find_map(|pod| restarts::recent_service_exit(pod, objects.read_at)))
    {
        ("degraded", Some(problem))
    } else if replicas == 0 {
        (if scales_to_zero(deployment) { "asleep" } else { "stopped" }, None)
    } else if !rollout::is_rolled_out(deployment) {
        ("starting", None)
    } else if traffic.is_some_and(|traffic| traffic.idle_pods >= ready_replicas.max(1)) {
        ("idle", None)
    } else {
        ("running", None)
    };
    let mut containers = deployment.spec.template.spec.iter().flat_map(|pod| &pod.containers);
    let image = containers.find(|container| container.name == CONTAINER).and_then(|main| main.image.clone());
    let mut warnings =
        warnings::recent(&objects.warnings, &name.name, &pods, claim::find(objects, name), objects.read_at);
    warnings.extend(restarts::out_of_memory(&pods, objects.read_at));
    let since = if fails_requests { failing_since(intervals) } else { unready_since(&pods) };
    let (p95, longest) = (p95_seconds(intervals), DURATION_BOUNDS[DURATION_BOUNDS.len() - 1]);
    TrackStatus {
        problem_since: since.filter(|_| problem.is_some()).map(|time| time.min(objects.read_at)),
        problem,
        fails_requests,
        has_good_requests: of_track.iter().any(|interval| interval.requests > 0)
            && mostly_failed(of_track).is_none(),
        counted_since: first.and_then(|second| Timestamp::from_second(second).ok()),
        may_exit_again: pods.iter().any(|pod| restarts::may_exit_again(pod, objects.read_at)),
        restarts: pods.iter().copied().map(restarts::count).sum(),
        warnings,
        ready_replicas,
        replicas,
        requests: intervals.iter().map(|interval| interval.requests).sum(),
        errors: intervals.iter().map(|interval| interval.errors).sum(),
        p95_seconds: p95.map(|seconds| seconds.min(longest)),
        is_p95_longer: p95.is_some_and(f64::is_infinite),
        websockets: traffic.map_or(0, |traffic| traffic.websockets),
        image: image.unwrap_or_default(),
        ..TrackStatus::new(name, track, state)
    }
}

/// The earliest time since which one of the pods has not been ready.
fn unready_since(pods: &[&Pod]) -> Option<Timestamp> {
    let since = |pod: &&Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let ready = conditions.find(|condition| condition.type_ == "Ready");
        let time = ready.and_then(|ready| ready.last_transition_time.as_ref());
        Some(time.or(pod.metadata.creation_timestamp.as_ref())?.0)
    };
    pods.iter().filter(|pod| !is_ready(pod)).filter_map(since).min()
}

fn serves_with_old_secrets(pod: &Pod, deployment: &Deployment, now: Timestamp) -> bool {
    let hash = pod.metadata.annotations.as_ref().and_then(|all| all.get(secrets::HASH));
    hash.map(String::as_str) != secrets::hash_in(&deployment.spec.template)
        && is_ready(pod)
        && restarts::crash_loop(pod, now).is_none()
}

/// The number of ready pods, and the nodes of those that may be gone. The API counts these as ready until their node has
/// been silent for most of a minute.
fn count_pods<'a>(pods: &[&'a Pod], unreachable_nodes: &[String]) -> (usize, BTreeSet<&'a str>) {
    let (mut ready, mut silent_nodes) = (0, BTreeSet::new());
    for &pod in pods {
        match node_name(pod).filter(|node| unreachable_nodes.iter().any(|silent| silent == node)) {
            Some(node) => _ = silent_nodes.insert(node),
            None => ready += usize::from(is_ready(pod)),
        }
    }
    (ready, silent_nodes)
}

/// The reason for which a pod of the Deployment crashes, is refused, or has no node.
pub fn waiting_reason(deployment: &Deployment, pods: &[&Pod]) -> Option<String> {
    let mut conditions = deployment.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let rejection = conditions.find(|condition| {
        condition.type_.as_deref() == Some("ReplicaFailure") && condition.status.as_deref() == Some("True")
    });
    let unschedulable = |pod: &Pod| {
        let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
        conditions.find(|condition| condition.reason.as_deref() == Some("Unschedulable"))?.message.clone()
    };
    let mut starting = pods.iter().copied().filter(|pod| !is_ready(pod));
    let pod_problem = starting.find_map(|pod| is_failure(pod).or_else(|| unschedulable(pod)));
    pod_problem.or_else(|| rejection?.message.clone())
}

#[cfg(test)]
pub(crate) mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    fn typed<T: DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).unwrap()
    }

    /// An application with a ready pod on each of the nodes amber and birch.
    pub fn objects(status: Value, mut traffic: Value, silent: &[&str]) -> NamespaceObjects {
        let web = ApplicationName::new("shop", "web").unwrap();
        let labels = web.pod_labels(Track::Stable);
        let deployment = json!({
            "metadata": web.metadata("web"),
            "spec": { "replicas": 2, "selector": { "matchLabels": labels }, "template": {} },
            "status": { "replicas": 2, "updatedReplicas": 2, "availableReplicas": 2 },
        });
        let pods = ["amber", "birch"].map(|node| {
            typed::<Pod>(json!({
                "metadata": { "labels": labels },
                "spec": { "nodeName": node, "containers": [] },
                "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
            }))
        });
        traffic["metadata"] = json!({ "name": "deployment.web" });
        NamespaceObjects {
            applications: vec![typed(json!({ "metadata": web.metadata("web"), "status": status }))],
            deployments: vec![typed(deployment)],
            pods: pods.into(),
            telemetry: typed(json!({ "items": [traffic], "unreachableNodes": silent })),
            ..NamespaceObjects::default()
        }
    }

    fn row(status: Value, traffic: Value, silent: &[&str]) -> TrackStatus {
        rows(&objects(status, traffic, silent)).pop().unwrap()
    }

    fn summary(row: TrackStatus) -> String {
        format!("{} {}/2 {}", row.state, row.ready_replicas, row.problem.unwrap_or_default())
    }

    #[test]
    fn pods_of_a_silent_node_are_not_counted() {
        let check =
            |silent: &[&str], idle: usize| summary(row(json!({}), json!({ "idlePods": idle }), silent));
        assert_eq!(check(&[], 1), "running 2/2 ");
        assert_eq!(check(&["cedar"], 2), "idle 2/2 ");
        assert_eq!(check(&["birch"], 1), "degraded 1/2 it has pods on nodes that do not respond: birch");
        assert!(check(&["amber", "birch"], 0).starts_with("failing 0/2"));
    }

    #[test]
    fn an_application_is_degraded_while_a_pod_with_the_old_secrets_serves() {
        let mut objects = objects(json!({}), json!({}), &[]);
        let hash = json!({ "annotations": { secrets::HASH: "new" } });
        objects.deployments[0].spec.template.metadata = Some(typed(hash));
        let unschedulable = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "no node" });
        objects.pods[1].status = Some(typed(json!({ "conditions": [unschedulable] })));
        assert_eq!(summary(rows(&objects).remove(0)), "degraded 1/2 no node");
        objects.pods.remove(0);
        assert_eq!(summary(rows(&objects).remove(0)), "failing 0/2 no node");
    }

    #[test]
    fn ready_pods_whose_requests_fail_are_not_running() {
        let interval = json!({ "start": 0, "requests": 4, "errors": 3, "coldStarts": 0, "durations": [] });
        assert_eq!(
            summary(row(json!({}), json!({ "intervals": [interval] }), &[])),
            "failing 2/2 3 of its last 4 requests have failed: see `naru logs web -n shop`"
        );
    }

    #[test]
    fn a_failed_version_and_a_failed_certificate_leave_the_state_alone() {
        let condition = |type_: &str, reason: &str| json!({ "type": type_, "status": "False", "reason": reason, "message": "text", "lastTransitionTime": "2026-01-01T00:00:00Z" });
        let conditions =
            [condition("Ready", "VersionFailed"), condition("CertificateReady", "CertificateFailed")];
        let status = json!({ "version": 1, "desiredVersion": 2, "history": [{ "number": 2 }], "conditions": conditions });
        let row = row(status, json!({}), &[]);
        assert_eq!(
            (row.state, row.version, row.certificate_problem.as_deref()),
            ("running", Some(1), Some("text"))
        );
        assert!(row.rollout_problem.unwrap().starts_with("text: deploy a fix"));
    }

    #[test]
    fn a_restart_for_lack_of_memory_is_explained() {
        let check = |reason: &str| {
            let mut objects = objects(json!({}), json!({}), &[]);
            objects.read_at = "2027-01-01T00:00:30Z".parse().unwrap();
            let exit = json!({ "exitCode": 137, "reason": reason, "finishedAt": "2027-01-01T00:00:00Z" });
            let main = json!({ "name": "main", "restartCount": 1, "lastState": { "terminated": exit } });
            objects.pods[0].status.as_mut().unwrap().container_statuses = Some(vec![typed(main)]);
            rows(&objects)[0].warnings.concat()
        };
        let warning = check("OOMKilled");
        assert!(
            warning.starts_with("30s ago: it ran out of memory") && warning.contains("--memory"),
            "{warning}"
        );
        assert_eq!(check("Error"), "");
    }
}
