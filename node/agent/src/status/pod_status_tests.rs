use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::pod::{
    observed_pod::Sandbox,
    reconcile::{Cause, PodFailure, ProbeResults, Termination},
};

fn now() -> Timestamp {
    Timestamp::from_second(1_700_000_000).unwrap()
}

struct Fixture {
    spec: Value,
    old: Value,
    records: Vec<ContainerRecord>,
    memory: Memory,
    /// The runtime knows the pod.
    has_sandbox: bool,
    is_terminated: bool,
}

fn fixture(spec: Value) -> Fixture {
    let memory = Memory::default();
    Fixture { spec, old: json!({}), records: vec![], memory, has_sandbox: true, is_terminated: false }
}

impl Fixture {
    fn running(mut self, name: &str) -> Self {
        self.records.push(record(name, RunState::Running, 0, self.records.len()));
        self
    }

    fn exited(mut self, name: &str, exit_code: i32) -> Self {
        self.records.push(record(name, RunState::Exited, exit_code, self.records.len()));
        self
    }

    fn waiting(mut self, name: &str, reason: &str, message: &str) -> Self {
        let waiting = Waiting { reason: reason.into(), message: message.into() };
        self.memory.start_errors.insert(name.into(), waiting);
        self
    }

    fn failed(mut self, reason: &str, message: &str) -> Self {
        self.memory.failure =
            Some(PodFailure { reason: reason.into(), message: message.into(), is_disruption: false });
        self
    }

    fn terminated(mut self, cause: Cause) -> Self {
        self.memory.termination = Some(Termination { cause, since: now(), grace_seconds: 30 });
        self.is_terminated = true;
        self
    }

    fn status(&self) -> PodStatus {
        let mut spec = self.spec.clone();
        spec.as_object_mut().unwrap().entry("containers").or_insert(json!([{ "name": "web", "image": "x" }]));
        let pod = json!({
            "metadata": { "name": "p", "namespace": "ns", "uid": "u", "generation": 3 },
            "spec": spec, "status": self.old
        });
        let pod = PodView::new(Arc::new(serde_json::from_value(pod).unwrap())).unwrap();
        let sandbox = Sandbox {
            id: "s".into(),
            attempt: 0,
            is_ready: !self.is_terminated,
            created_at: 1,
            ips: vec!["127.5.0.2".into()],
        };
        let sandboxes = if self.has_sandbox { vec![sandbox] } else { vec![] };
        let observed = ObservedPod::new(sandboxes, self.records.clone(), 1);
        let facts = NodeFacts { host_ips: vec!["127.7.255.1".into()], runtime_name: "naru".into() };
        let old = pod.status().cloned().unwrap_or_default();
        generate(&pod, &observed, &self.memory, &old, &facts, self.is_terminated, now())
    }

    fn json(&self) -> Value {
        serde_json::to_value(self.status()).unwrap()
    }

    fn phase(&self) -> String {
        self.status().phase.unwrap()
    }

    /// `status reason message` of a condition.
    fn condition(&self, kind: &str) -> String {
        let status = self.status();
        let condition = status.conditions.iter().flatten().find(|it| it.type_ == kind).unwrap();
        let parts =
            [Some(condition.status.as_str()), condition.reason.as_deref(), condition.message.as_deref()];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

fn record(name: &str, state: RunState, exit_code: i32, index: usize) -> ContainerRecord {
    ContainerRecord {
        id: format!("{name}{index}"),
        name: name.into(),
        sandbox_id: "s".into(),
        state,
        restart_count: index as u32,
        created_at: 10 + index as i64,
        started_at: 1_699_999_990_000_000_000,
        finished_at: if state == RunState::Exited { 1_699_999_995_500_000_000 } else { 0 },
        exit_code,
        reason: String::new(),
        message: String::new(),
        image: "x".into(),
        image_id: "sha256:1".into(),
        hash: String::new(),
        log_path: String::new(),
        size: None,
        has_idle_timeout: false,
        uses_linux_permission: false,
    }
}

#[test]
fn a_pod_being_made_waits_for_its_containers() {
    let fixture = fixture(json!({}));
    assert_eq!(fixture.phase(), "Pending");
    let status = fixture.json();
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "ContainerCreating");
    assert_eq!(status["containerStatuses"][0]["started"], false);
    assert_eq!(status["observedGeneration"], 3);
    assert_eq!(fixture.condition("PodReadyToStartContainers"), "True");
    assert_eq!(fixture.condition("Initialized"), "True");
    assert_eq!(fixture.condition("Ready"), "False ContainersNotReady containers with unready status: [web]");
    assert!(is_on_its_way(&fixture.status()));
}

#[test]
fn a_running_pod_is_ready_and_has_an_address() {
    let fixture = fixture(json!({})).running("web");
    let status = fixture.json();
    assert_eq!(fixture.phase(), "Running");
    assert_eq!((&status["podIP"], &status["hostIP"]), (&json!("127.5.0.2"), &json!("127.7.255.1")));
    let container = &status["containerStatuses"][0];
    assert_eq!(container["containerID"], "naru://web0");
    assert_eq!((&container["ready"], &container["started"]), (&json!(true), &json!(true)));
    assert_eq!(container["state"]["running"]["startedAt"], "2023-11-14T22:13:10Z");
    for kind in ["Ready", "ContainersReady", "Initialized", "PodScheduled"] {
        assert_eq!(fixture.condition(kind), "True", "{kind}");
    }
    assert!(!is_on_its_way(&fixture.status()));
}

#[test]
fn phases_follow_kubernetes() {
    for (policy, exit_codes, expected) in [
        ("Never", vec![0], "Succeeded"),
        ("Never", vec![1], "Failed"),
        ("OnFailure", vec![0], "Succeeded"),
        ("OnFailure", vec![1], "Running"),
        ("Always", vec![0], "Running"),
        ("Never", vec![0, 1], "Failed"),
        ("Never", vec![0, 0], "Succeeded"),
        ("OnFailure", vec![0, 1], "Running"),
    ] {
        let containers: Vec<_> =
            (0..exit_codes.len()).map(|index| json!({ "name": format!("c{index}") })).collect();
        let mut fixture = fixture(json!({ "restartPolicy": policy, "containers": containers }));
        for (index, exit_code) in exit_codes.iter().enumerate() {
            fixture = fixture.exited(&format!("c{index}"), *exit_code);
        }
        assert_eq!(fixture.phase(), expected, "{policy} {exit_codes:?}");
    }
}

#[test]
fn a_pod_with_one_container_waiting_is_pending() {
    let two = json!({ "containers": [{ "name": "a" }, { "name": "b" }] });
    assert_eq!(fixture(two.clone()).running("a").phase(), "Pending");
    assert_eq!(fixture(two).running("a").running("b").phase(), "Running");
}

#[test]
fn a_final_pod_phase_does_not_change() {
    let mut fixture = fixture(json!({ "restartPolicy": "Never" })).running("web");
    fixture.old = json!({ "phase": "Failed", "reason": "Evicted", "message": "gone" });
    let status = fixture.json();
    assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("Evicted")));
}

#[test]
fn a_terminated_container_has_exit_code_reason_and_message() {
    let mut fixture = fixture(json!({ "restartPolicy": "Never" })).exited("web", 3);
    fixture.records[0].message = "wasm trap: unreachable".into();
    let terminated = fixture.json()["containerStatuses"][0]["state"]["terminated"].clone();
    assert_eq!((&terminated["exitCode"], &terminated["reason"]), (&json!(3), &json!("Error")));
    assert_eq!(terminated["message"], "wasm trap: unreachable");
    assert_eq!(terminated["finishedAt"], "2023-11-14T22:13:15Z");
    fixture.records[0].reason = "OOMKilled".into();
    assert_eq!(fixture.json()["containerStatuses"][0]["state"]["terminated"]["reason"], "OOMKilled");
    assert_eq!(fixture.condition("Ready"), "False PodFailed");
    let done = self::fixture(json!({ "restartPolicy": "Never" })).exited("web", 0);
    assert_eq!(done.condition("Ready"), "False PodCompleted");
    assert_eq!(done.condition("Initialized"), "True PodCompleted");
}

#[test]
fn a_crash_looping_container_is_waiting_with_its_last_state() {
    // Also for a container that repeatedly exits successfully.
    for exit_code in [0, 1] {
        let fixture =
            fixture(json!({})).exited("web", exit_code).waiting("web", "CrashLoopBackOff", "back-off 10s");
        let container = fixture.json()["containerStatuses"][0].clone();
        assert_eq!(container["state"]["waiting"]["reason"], "CrashLoopBackOff");
        assert_eq!(container["lastState"]["terminated"]["exitCode"], exit_code);
        assert_eq!(fixture.phase(), "Running");
        assert!(!is_on_its_way(&fixture.status()));
    }
}

#[test]
fn a_completed_init_container_stays_terminated() {
    let spec = json!({ "initContainers": [{ "name": "i" }] });
    let done = fixture(spec).exited("i", 0).waiting("i", "CrashLoopBackOff", "back-off 10s");
    assert!(done.json()["initContainerStatuses"][0]["state"]["terminated"].is_object());
}

#[test]
fn a_restarted_container_has_restart_count_and_last_state() {
    let container = fixture(json!({})).exited("web", 1).running("web").json()["containerStatuses"][0].clone();
    assert_eq!(container["restartCount"], 1);
    assert_eq!(container["lastState"]["terminated"]["containerID"], "naru://web0");
    assert_eq!(container["ready"], true);
}

#[test]
fn a_container_that_initializes_runs_and_is_not_ready() {
    let mut fixture = fixture(json!({})).running("web");
    fixture.records[0].reason = naru_protocol::INITIALIZING.into();
    let container = fixture.json()["containerStatuses"][0].clone();
    assert!(container["state"]["running"].is_object());
    assert_eq!(container["ready"], false);
}

#[test]
fn a_failed_image_pull_keeps_the_pod_pending() {
    let fixture = fixture(json!({})).waiting("web", "ErrImagePull", "no such image");
    let state = fixture.json()["containerStatuses"][0]["state"].clone();
    assert_eq!(state["waiting"], json!({ "reason": "ErrImagePull", "message": "no such image" }));
    assert_eq!(fixture.phase(), "Pending");
    assert!(!is_on_its_way(&fixture.status()));
}

#[test]
fn readiness_follows_the_probes() {
    let probe = json!({ "httpGet": { "port": 80 } });
    let spec = json!({ "containers": [{ "name": "web", "readinessProbe": probe, "startupProbe": probe }] });
    let with = |startup, readiness| {
        let mut fixture = fixture(spec.clone()).running("web");
        fixture.memory.probes.insert("web0".into(), ProbeResults { startup, readiness, liveness: None });
        let container = fixture.json()["containerStatuses"][0].clone();
        (container["started"].as_bool().unwrap(), container["ready"].as_bool().unwrap())
    };
    assert_eq!(with(None, Some(true)), (false, false));
    assert_eq!(with(Some(true), None), (true, false));
    assert_eq!(with(Some(true), Some(true)), (true, true));
    assert_eq!(with(Some(true), Some(false)), (true, false));
}

#[test]
fn readiness_gates_delay_the_ready_condition() {
    let spec = json!({ "readinessGates": [{ "conditionType": "example.com/lb" }] });
    let mut fixture = fixture(spec).running("web");
    let missing = "corresponding condition of pod readiness gate \"example.com/lb\" does not exist.";
    assert_eq!(fixture.condition("Ready"), format!("False ReadinessGatesNotReady {missing}"));
    assert_eq!(fixture.condition("ContainersReady"), "True");
    fixture.old = json!({ "conditions": [{ "type": "example.com/lb", "status": "True" }] });
    assert_eq!(fixture.condition("Ready"), "True");
}

#[test]
fn a_pod_is_initialized_after_its_init_containers() {
    let spec = json!({ "restartPolicy": "Always", "initContainers": [{ "name": "i" }] });
    let fresh = fixture(spec.clone());
    assert_eq!(fresh.phase(), "Pending");
    assert_eq!(
        fresh.condition("Initialized"),
        "False ContainersNotInitialized containers with incomplete status: [i]"
    );
    let status = fresh.json();
    assert_eq!(status["initContainerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "PodInitializing");

    let done = fixture(spec.clone()).exited("i", 0);
    assert_eq!(done.condition("Initialized"), "True");
    assert_eq!(done.json()["initContainerStatuses"][0]["ready"], true);
    assert_eq!(done.phase(), "Pending");
    assert_eq!(fixture(spec.clone()).exited("i", 0).running("web").phase(), "Running");
    assert_eq!(fixture(spec).exited("i", 1).phase(), "Pending");
    let never = json!({ "restartPolicy": "Never", "initContainers": [{ "name": "i" }] });
    assert_eq!(fixture(never).exited("i", 1).phase(), "Failed");
}

#[test]
fn a_sidecar_counts_for_readiness_and_keeps_a_finished_pod_running() {
    let spec =
        json!({ "restartPolicy": "Never", "initContainers": [{ "name": "s", "restartPolicy": "Always" }] });
    let both = fixture(spec.clone()).running("s").running("web");
    assert_eq!(both.condition("Ready"), "True");
    assert_eq!(fixture(spec.clone()).running("s").exited("web", 0).phase(), "Running");
    let exited = fixture(spec).exited("s", 143).exited("web", 0).terminated(Cause::Finished);
    assert_eq!(exited.phase(), "Succeeded");
}

#[test]
fn a_pod_that_fails_with_its_worker_is_disrupted() {
    let mut failed = fixture(json!({ "restartPolicy": "Never" })).exited("web", 137);
    assert!(!failed.json().to_string().contains("DisruptionTarget"));
    failed.records[0].reason = naru_protocol::WORKER_LOST.into();
    assert!(failed.condition("DisruptionTarget").starts_with("True"));
}

#[test]
fn the_final_phase_of_a_deleted_pod_follows_its_exit_codes() {
    assert_eq!(fixture(json!({})).exited("web", 143).terminated(Cause::Deleted).phase(), "Failed");
    assert_eq!(fixture(json!({})).exited("web", 0).terminated(Cause::Deleted).phase(), "Succeeded");
    let never_ran = fixture(json!({})).terminated(Cause::Deleted).json();
    let terminated = &never_ran["containerStatuses"][0]["state"]["terminated"];
    assert_eq!(
        (&terminated["reason"], &terminated["exitCode"]),
        (&json!("ContainerStatusUnknown"), &json!(137))
    );
}

#[test]
fn containers_that_never_started_stay_waiting_in_a_failed_pod() {
    let spec = json!({ "restartPolicy": "Never", "initContainers": [{ "name": "a" }, { "name": "b" }] });
    let states = |fixture: Fixture| {
        let status = fixture.json();
        let lists =
            ["initContainerStatuses", "containerStatuses"].map(|list| status[list].as_array().unwrap());
        let state = |status: &Value| match &status["state"] {
            state if state["waiting"].is_object() => state["waiting"]["reason"].clone(),
            state => state["terminated"]["exitCode"].clone(),
        };
        let states: Vec<_> = lists.into_iter().flatten().map(state).collect();
        (fixture.phase(), Value::from(states).to_string())
    };
    let init = || fixture(spec.clone());
    for (fixture, expected) in [
        (init().exited("a", 0).exited("b", 1), r#"[0,1,"PodInitializing"]"#),
        (init().exited("a", 1), r#"[1,"PodInitializing","PodInitializing"]"#),
        (init(), r#"[137,"PodInitializing","PodInitializing"]"#),
        (init().exited("a", 0).exited("b", 0), "[0,0,137]"),
    ] {
        assert_eq!(states(fixture.terminated(Cause::Finished)), ("Failed".into(), expected.into()));
    }
}

#[test]
fn a_rejected_pod_has_no_container_statuses() {
    let mut fixture = fixture(json!({ "initContainers": [{ "name": "i" }] }));
    fixture.has_sandbox = false;
    fixture.memory.start_time = Some(now());
    let conditions = json!([{ "type": "PodScheduled", "status": "True" }]);
    fixture.old = json!({ "phase": "Pending", "qosClass": "BestEffort", "conditions": conditions });
    let mut fixture = fixture.failed("OutOfcpu", "Pod was rejected: no cpu").terminated(Cause::Finished);
    let expected = json!({
        "phase": "Failed", "reason": "OutOfcpu", "message": "Pod was rejected: no cpu", "qosClass": "BestEffort",
        "startTime": "2023-11-14T22:13:20Z", "observedGeneration": 3, "conditions": conditions,
    });
    assert_eq!(fixture.json(), expected);
    // A restarted agent knows only the reported status.
    (fixture.old, fixture.memory.failure) = (expected.clone(), None);
    assert_eq!(fixture.json(), expected);
}

#[test]
fn an_evicted_pod_becomes_failed_after_its_containers_have_exited() {
    let evicted = |fixture: Fixture| {
        let status = fixture.failed("Evicted", "too much").json();
        ["phase", "reason", "message"].map(|field| status[field].as_str().unwrap_or_default().to_owned())
    };
    assert_eq!(evicted(fixture(json!({})).running("web")), ["Running", "", ""]);
    let failed = ["Failed", "Evicted", "too much"];
    // Also for a container that exited successfully.
    for exit_code in [0, 137] {
        let exited = fixture(json!({})).exited("web", exit_code).terminated(Cause::Evicted);
        assert_eq!(evicted(exited), failed);
    }
    assert_eq!(evicted(fixture(json!({ "restartPolicy": "Never" })).exited("web", 0)), failed);
}

#[test]
fn containers_removed_for_a_restart_of_all_have_that_reason() {
    let rule = json!({ "action": "RestartAllContainers", "exitCodes": { "operator": "In", "values": [42] } });
    let job = json!({ "name": "job", "restartPolicy": "Never", "restartPolicyRules": [rule] });
    let spec = json!({
        "restartPolicy": "Never", "initContainers": [{ "name": "i" }], "containers": [{ "name": "web" }, job]
    });
    let restarting = "AllContainersRestarting";
    let requested = fixture(spec.clone()).exited("i", 0).running("web").exited("job", 42);
    let why = "True RestartAllContainersStarted container exited with restart policy rule";
    assert_eq!((requested.phase().as_str(), requested.condition(restarting).as_str()), ("Running", why));

    let mut removed = fixture(spec.clone());
    removed.old = requested.json();
    let status = removed.json();
    let containers = [
        &status["initContainerStatuses"][0],
        &status["containerStatuses"][0],
        &status["containerStatuses"][1],
    ];
    for (container, restart_count) in containers.into_iter().zip(1..) {
        assert_eq!(container["restartCount"], restart_count);
        assert_eq!(container["state"]["waiting"]["reason"], "RestartingAllContainers");
        let last = &container["lastState"]["terminated"];
        assert_eq!((&last["exitCode"], &last["reason"]), (&json!(137), &json!("RestartingAllContainers")));
    }
    assert_eq!((removed.phase().as_str(), removed.condition(restarting).as_str()), ("Running", "False"));

    let mut begun = fixture(spec).running("i");
    begun.old = status;
    let web = begun.json()["containerStatuses"][0].clone();
    assert_eq!((begun.phase().as_str(), &web["restartCount"]), ("Pending", &json!(2)));
    assert_eq!(web["state"]["waiting"]["reason"], "PodInitializing");
    assert_eq!(web["lastState"]["terminated"]["reason"], "RestartingAllContainers");
}

#[test]
fn a_container_lost_by_the_runtime_is_reported_as_terminated() {
    let mut fixture = fixture(json!({}));
    fixture.old = json!({ "phase": "Running", "containerStatuses": [{
        "name": "web", "image": "x", "imageID": "", "ready": true, "restartCount": 2, "containerID": "naru://gone",
        "state": { "running": { "startedAt": "2023-11-14T22:00:00Z" } }
    }] });
    let container = fixture.json()["containerStatuses"][0].clone();
    assert_eq!(container["lastState"]["terminated"]["containerID"], "naru://gone");
    assert_eq!(container["restartCount"], 2);
}

#[test]
fn a_condition_keeps_its_time_until_it_changes() {
    let mut fixture = fixture(json!({})).running("web");
    let time = "2020-01-01T00:00:00Z";
    fixture.old = json!({ "conditions": [
        { "type": "Ready", "status": "True", "lastTransitionTime": time },
        { "type": "ContainersReady", "status": "False", "lastTransitionTime": time }
    ] });
    let status = fixture.json();
    let time_of = |kind: &str| {
        let conditions = status["conditions"].as_array().unwrap();
        conditions.iter().find(|it| it["type"] == kind).unwrap()["lastTransitionTime"].clone()
    };
    assert_eq!(time_of("Ready"), time);
    assert_eq!(time_of("ContainersReady"), "2023-11-14T22:13:20Z");
}

#[test]
fn ephemeral_containers_have_a_status_and_do_not_affect_the_phase() {
    let spec = json!({ "ephemeralContainers": [{ "name": "probe", "image": "x" }] });
    let pulling = fixture(spec.clone()).running("web").waiting("probe", "ErrImagePull", "nobody has it");
    let container = pulling.json()["ephemeralContainerStatuses"][0].clone();
    assert_eq!(
        container["state"]["waiting"],
        json!({ "reason": "ErrImagePull", "message": "nobody has it" })
    );
    for fixture in [pulling, fixture(spec.clone()).running("web").exited("probe", 1)] {
        assert_eq!((fixture.phase(), fixture.condition("Ready")), ("Running".into(), "True".into()));
    }
    let running = fixture(spec.clone()).running("web").running("probe").json();
    let container = &running["ephemeralContainerStatuses"][0];
    assert_eq!(container["state"]["running"]["startedAt"], "2023-11-14T22:13:10Z");
    assert_eq!((&container["ready"], container.get("started")), (&json!(false), None));
    assert_eq!(running["containerStatuses"].as_array().map(Vec::len), Some(1));
    // A container that was lost with the runtime is not run again.
    let mut lost = fixture(spec).running("web");
    lost.old = json!({ "phase": "Running", "ephemeralContainerStatuses": [{
        "name": "probe", "image": "x", "imageID": "", "ready": false, "restartCount": 0,
        "containerID": "naru://gone", "state": { "running": { "startedAt": "2023-11-14T22:00:00Z" } }
    }] });
    let state = &lost.json()["ephemeralContainerStatuses"][0]["state"];
    assert_eq!(state["terminated"]["containerID"], "naru://gone");
}

#[test]
fn only_an_eviction_for_the_node_s_sake_is_a_disruption_and_it_stays_one() {
    let mut evicted =
        fixture(json!({})).exited("web", 137).terminated(Cause::Evicted).failed("Evicted", "why");
    assert!(!evicted.json().to_string().contains("DisruptionTarget"));
    evicted.memory.failure.as_mut().unwrap().is_disruption = true;
    assert_eq!(evicted.condition("DisruptionTarget"), "True TerminationByKubelet why");
    evicted.old = evicted.json();
    evicted.memory.failure = None;
    assert_eq!(evicted.condition("DisruptionTarget"), "True TerminationByKubelet why");
}
