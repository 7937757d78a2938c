//! Decides what happens to a pod next, from its spec, its state in the runtime, and the time.
//!
//! Pure: the same inputs always give the same plan. Actions are carried out in order, and the worker reconciles again
//! afterwards, so a plan never needs to cover more than one step.
//!
//! Specification: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Container;
use naru_clock::ClockHistory;

use super::{
    backoff::{Backoff, CONTAINER_DELAYS, WorkerLosses},
    container_statuses,
    observed_pod::{ContainerRecord, ObservedPod, RunState, Sandbox},
    pod_view::{PodView, ProbeKind, RestartPolicy, Role, definition_hash, init_role},
    resize::{Pending, Size},
    restart_all::{self, Reset},
};

/// In-memory state of a pod that is neither in its spec nor in the runtime. Losing it in an agent restart is safe.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    /// The restart back-off, by container name.
    pub backoff: BTreeMap<String, Backoff>,
    /// By container name.
    pub worker_losses: BTreeMap<String, WorkerLosses>,
    /// Why a container is not running, by name; shown as its waiting reason.
    pub start_errors: BTreeMap<String, Waiting>,
    /// The containers that failed to start because this node cannot run Linux containers.
    pub linux_unavailable: BTreeSet<String>,
    /// By container id.
    pub probes: HashMap<String, ProbeResults>,
    /// Why a requested resize is not applied yet.
    pub resize_pending: Option<Pending>,
    /// The runtime's errors when it was given new limits, by container name.
    pub resize_errors: BTreeMap<String, String>,
    /// The sizes that the runtime has accepted, by container id.
    pub resized: BTreeMap<String, Size>,
    /// The restart count of the next run, by name, for containers that were removed in a restart of all containers.
    pub next_runs: BTreeMap<String, u32>,
    /// The time at which the agent first saw the pod.
    pub start_time: Option<Timestamp>,
    pub termination: Option<Termination>,
    /// Why the pod fails, regardless of its containers.
    pub failure: Option<PodFailure>,
}

/// Why a pod has failed. Reported in its status once all its containers have stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodFailure {
    pub reason: String,
    pub message: String,
    /// Whether the node's shutdown or shortage stopped the pod, through no fault of its own.
    pub is_disruption: bool,
}

/// Why a container waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub message: String,
}

/// The last result of each probe that reached its threshold; `None` before the first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeResults {
    pub startup: Option<bool>,
    pub liveness: Option<bool>,
    pub readiness: Option<bool>,
}

impl ProbeResults {
    pub fn set(&mut self, kind: ProbeKind, success: bool) {
        match kind {
            ProbeKind::Startup => self.startup = Some(success),
            ProbeKind::Liveness => self.liveness = Some(success),
            ProbeKind::Readiness => self.readiness = Some(success),
        }
    }
}

/// A pod termination in progress. It cannot be cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Termination {
    pub cause: Cause,
    pub since: Timestamp,
    pub grace_seconds: i64,
}

impl Termination {
    /// The grace period of an evicted pod, and of a tenant's pod that has left the API, whatever their specs say.
    pub const FORCED_GRACE_SECONDS: i64 = 1;

    /// Whether the node stops a server that waits for its clients. Such a pod is not being deleted, so only a status
    /// that is not ready takes it out of its Services.
    pub fn drains(&self, pod: &PodView) -> bool {
        let annotations = pod.pod().metadata.annotations.as_ref();
        matches!(self.cause, Cause::Evicted | Cause::NodeShutdown)
            && annotations.is_some_and(|all| all.contains_key(naru_model::pod::DRAIN_PORT))
    }

    /// The seconds of the grace period that have really passed, even if the clock was set meanwhile.
    pub fn elapsed_seconds(&self, now: Timestamp, clock: &ClockHistory) -> i64 {
        let age = clock.known_age(self.since.as_millisecond().max(0) as u64);
        age.map_or_else(|| now.duration_since(self.since).as_secs(), |millis| (millis / 1000) as i64)
    }

    /// Applies a shorter grace period from `now` on. The deadline never moves to a later time.
    pub fn shorten(&mut self, grace_seconds: i64, now: Timestamp, clock: &ClockHistory) {
        if grace_seconds < self.grace_seconds {
            let left = self.grace_seconds.saturating_sub(self.elapsed_seconds(now, clock)).max(0);
            (self.grace_seconds, self.since) = (grace_seconds.min(left), now);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The pod was deleted. Its last status is reported before it is removed from the API.
    Deleted,
    /// The pod is gone from the API. Nothing is reported.
    Gone,
    /// The pod's containers have completed.
    Finished,
    /// `activeDeadlineSeconds` was exceeded.
    DeadlineExceeded,
    /// The pod exceeded a limit for local storage.
    Evicted,
    /// The node shuts down. Containers that their restart policy restarts run again when it is back.
    NodeShutdown,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    CreateSandbox {
        attempt: u32,
    },
    StopSandbox {
        id: String,
    },
    RemoveSandbox {
        id: String,
    },
    StartContainer(Start),
    /// Consecutive kills run concurrently.
    KillContainer(Kill),
    RemoveContainer {
        id: String,
    },
    ResizeContainer(Resize),
    /// Removes these containers from the runtime, in order. After a failure, the rest are left for the next plan.
    ResetContainers(Vec<Reset>),
}

/// New resource limits for a running container.
#[derive(Debug, Clone, PartialEq)]
pub struct Resize {
    pub id: String,
    pub name: String,
    pub size: Size,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Start {
    pub name: String,
    pub sandbox_id: String,
    pub restart_count: u32,
    /// The end of the previous run, from which the back-off counts. `None` if it does not count as a failure.
    pub failed_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Kill {
    pub id: String,
    pub name: String,
    /// The message of the Kubernetes event.
    pub message: String,
    pub grace_seconds: i64,
}

/// Actions to take now, and the time of the next reconciliation if nothing happens before.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    /// Containers that must wait out their back-off.
    pub held: Vec<(String, Waiting)>,
    pub requeue_after: Option<SignedDuration>,
    /// Start terminating, for this cause.
    pub terminate: Option<Cause>,
    /// Whether the pod is terminating and all its containers have stopped.
    pub is_terminated: bool,
}

impl Plan {
    pub fn requeue_in(&mut self, delay: SignedDuration) {
        self.requeue_after = Some(self.requeue_after.map_or(delay, |earlier| earlier.min(delay)));
    }
}

/// The minimum time that a container gets to stop when the pod's grace period is used up.
const MINIMUM_GRACE_SECONDS: i64 = 2;

pub fn reconcile(
    pod: &PodView,
    observed: &ObservedPod,
    memory: &Memory,
    now: Timestamp,
    clock: &ClockHistory,
) -> Plan {
    if let Some(termination) = &memory.termination {
        return terminate(pod, observed, termination, termination.elapsed_seconds(now, clock));
    }
    let mut plan = Plan::default();
    if is_past_deadline(pod, memory, now, clock, &mut plan) {
        plan.terminate = Some(Cause::DeadlineExceeded);
        return plan;
    }
    if let Some(source) = restart_all::source(pod, observed) {
        match restart_all::wait_after(source, now) {
            Some(left) => plan.requeue_in(left),
            None => plan.actions.push(Action::ResetContainers(restart_all::resets(pod, observed))),
        }
        return plan;
    }
    match observed.ready_sandbox() {
        None => replace_sandbox(pod, observed, &mut plan),
        Some(sandbox) => {
            let mut step = Step { pod, observed, memory, sandbox, now, plan: &mut plan };
            step.run();
            prune(observed, &mut plan);
        }
    }
    plan
}

fn is_past_deadline(
    pod: &PodView,
    memory: &Memory,
    now: Timestamp,
    clock: &ClockHistory,
    plan: &mut Plan,
) -> bool {
    let Some(seconds) = pod.spec().active_deadline_seconds else { return false };
    let Some(start) = memory.start_time else { return false };
    // The pod also runs while the agent is stopped, so that time counts.
    let corrected = clock.corrected(start.as_millisecond().max(0) as u64);
    let start = corrected.and_then(|millis| Timestamp::from_millisecond(millis as i64).ok()).unwrap_or(start);
    let left = SignedDuration::from_secs(seconds) - now.duration_since(start);
    if left.is_positive() {
        plan.requeue_in(left);
    }
    !left.is_positive()
}

/// Plans a new sandbox for a pod without a usable one, if any container still has to run.
fn replace_sandbox(pod: &PodView, observed: &ObservedPod, plan: &mut Plan) {
    let newest = observed.sandboxes.first();
    let attempt = newest.map_or(0, |sandbox| sandbox.attempt + 1);
    for record in observed.containers.iter().filter(|record| record.is_running()) {
        plan.actions.push(kill(record, format!("Stopping container {}", record.name), pod.grace_seconds()));
    }
    let has_run = attempt != 0 && !observed.containers.is_empty();
    if has_run && pod.restart_policy() == RestartPolicy::Never {
        plan.terminate = Some(Cause::Finished);
        return;
    }
    if restart_all::is_over(pod, observed) {
        plan.terminate = Some(Cause::Finished);
        return;
    }
    if let Some(dead) = newest {
        plan.actions.push(Action::StopSandbox { id: dead.id.clone() });
    }
    plan.actions.push(Action::CreateSandbox { attempt });
}

fn kill(record: &ContainerRecord, message: String, grace_seconds: i64) -> Action {
    Action::KillContainer(Kill { id: record.id.clone(), name: record.name.clone(), message, grace_seconds })
}

enum InitProgress {
    Done,
    Waiting,
    Failed,
}

/// The context for reconciling a pod that has a usable sandbox.
struct Step<'a> {
    pod: &'a PodView,
    observed: &'a ObservedPod,
    memory: &'a Memory,
    sandbox: &'a Sandbox,
    now: Timestamp,
    plan: &'a mut Plan,
}

impl Step<'_> {
    fn run(&mut self) {
        match self.init_containers() {
            InitProgress::Waiting => (),
            InitProgress::Failed => self.plan.terminate = Some(Cause::Finished),
            InitProgress::Done => {
                if !self.main_containers() {
                    self.plan.terminate = Some(Cause::Finished);
                }
            }
        }
        if self.plan.terminate.is_none() {
            self.ephemeral_containers();
        }
    }

    /// The container's run in the current sandbox. Runs in earlier sandboxes matter only for restarts.
    fn current(&self, name: &str) -> Option<&ContainerRecord> {
        self.observed.latest(name).filter(|record| record.sandbox_id == self.sandbox.id)
    }

    fn init_containers(&mut self) -> InitProgress {
        let pod = self.pod;
        let containers = pod.init_containers();
        // Finished init containers may have been removed since, so a later one that exists proves earlier ones done.
        let is_initialized = pod.containers().iter().any(|container| self.current(&container.name).is_some());
        let last_known = containers.iter().rposition(|container| self.current(&container.name).is_some());
        for (index, container) in containers.iter().enumerate() {
            let is_passed = is_initialized || last_known.is_some_and(|last| index < last);
            let may_go_on = match init_role(container) {
                Role::Sidecar => self.sidecar(container),
                _ if is_passed => true,
                _ => match self.init_container(container) {
                    InitProgress::Done => true,
                    InitProgress::Waiting => false,
                    InitProgress::Failed => return InitProgress::Failed,
                },
            };
            if !may_go_on && !is_passed {
                return InitProgress::Waiting;
            }
        }
        InitProgress::Done
    }

    fn init_container(&mut self, container: &Container) -> InitProgress {
        let Some(record) = self.current(&container.name) else {
            self.start(container);
            return InitProgress::Waiting;
        };
        match record.state {
            RunState::Running => InitProgress::Waiting,
            RunState::Exited if record.exit_code == 0 => InitProgress::Done,
            RunState::Exited if !self.pod.restarts_after(container, record.exit_code) => InitProgress::Failed,
            _ => {
                self.start(container);
                InitProgress::Waiting
            }
        }
    }

    /// Keeps a sidecar running. Returns true once the containers after it may start.
    fn sidecar(&mut self, container: &Container) -> bool {
        match self.current(&container.name).cloned() {
            Some(record) if record.is_running() => {
                // workerd waits for its sidecar by itself, and that is initialized only once workerd has responded.
                let is_awaited = container.name != naru_application::workerd::SIDECAR;
                !self.kill_or_resize(container, &record)
                    && (!is_awaited || is_started(container, &record, self.memory))
            }
            _ => {
                self.start(container);
                false
            }
        }
    }

    /// Returns false when all main containers have exited and will not restart.
    fn main_containers(&mut self) -> bool {
        let pod = self.pod;
        let mut is_alive = false;
        for container in pod.containers() {
            is_alive |= self.main_container(container);
        }
        is_alive
    }

    fn main_container(&mut self, container: &Container) -> bool {
        // Across sandboxes: one that completed in an earlier sandbox is not run again under OnFailure.
        match self.observed.latest(&container.name).cloned() {
            Some(record) if record.is_running() => {
                self.kill_or_resize(container, &record);
                true
            }
            Some(record) if record.state == RunState::Exited => {
                let restarts = self.pod.restarts_after(container, record.exit_code);
                if restarts {
                    self.start(container);
                }
                restarts
            }
            _ => {
                self.start(container);
                true
            }
        }
    }

    /// Returns whether a running container is killed. If not, it is resized as needed.
    fn kill_or_resize(&mut self, container: &Container, record: &ContainerRecord) -> bool {
        if self.kill_if_unfit(container, record) {
            return true;
        }
        let wanted = Size::of(container);
        let Some(size) = unfit_size(container, record, self.memory) else { return false };
        let name = container.name.clone();
        if size.needs_restart(wanted, container) {
            let message = format!("Container {name} resize requires restart");
            self.plan.actions.push(kill(record, message, self.pod.grace_seconds()));
            return true;
        }
        let resize = Resize { id: record.id.clone(), name, size: wanted };
        self.plan.actions.push(Action::ResizeContainer(resize));
        false
    }

    /// Starts the ephemeral containers that have never run. They come last, so that the other containers do not wait
    /// for their images.
    fn ephemeral_containers(&mut self) {
        let pod = self.pod;
        for container in pod.ephemeral_containers() {
            let is_new = match self.observed.latest(&container.name) {
                Some(record) => record.state == RunState::Created,
                None => reported_runs(pod, &container.name) == 0,
            };
            if is_new {
                self.start(container);
            }
        }
    }

    /// Kills a running container that failed a probe or whose definition changed.
    fn kill_if_unfit(&mut self, container: &Container, record: &ContainerRecord) -> bool {
        let name = &container.name;
        let probes = self.memory.probes.get(&record.id).copied().unwrap_or_default();
        let is_outdated = !record.hash.is_empty() && record.hash != definition_hash(container);
        let (message, probe) = if is_outdated {
            (format!("Container {name} definition changed"), None)
        } else if probes.liveness == Some(false) {
            (format!("Container {name} failed liveness probe"), container.liveness_probe.as_ref())
        } else if probes.startup == Some(false) {
            (format!("Container {name} failed startup probe"), container.startup_probe.as_ref())
        } else {
            return false;
        };
        let restarts = is_outdated || self.pod.restart_policy_of(container) != RestartPolicy::Never;
        let message = if restarts { format!("{message}, will be restarted") } else { message };
        let own_grace = probe.and_then(|probe| probe.termination_grace_period_seconds);
        self.plan.actions.push(kill(record, message, own_grace.unwrap_or(self.pod.grace_seconds())));
        true
    }

    /// Starts the next run of a container, or holds it until its back-off is over.
    fn start(&mut self, container: &Container) {
        let latest = self.observed.latest(&container.name);
        let losses = self.memory.worker_losses.get(&container.name);
        let lost_at = latest.and_then(ContainerRecord::lost_worker);
        let is_excused = lost_at.is_some_and(|at| losses.is_none_or(|losses| losses.excuses(at)));
        let failed_at = latest.and_then(ContainerRecord::finished).filter(|_| !is_excused);
        if let Some(failed_at) = failed_at
            && let Some(backoff) = self.memory.backoff.get(&container.name)
            && let Some(left) = backoff.remaining(CONTAINER_DELAYS, failed_at, self.now)
        {
            self.hold(container, backoff.delay, left);
            return;
        }
        if let Some(leftover) = latest.filter(|record| record.state == RunState::Created) {
            self.plan.actions.push(Action::RemoveContainer { id: leftover.id.clone() });
        } else if let Some(lost) = latest.filter(|record| record.state == RunState::Unknown) {
            self.plan.actions.push(kill(lost, format!("Container {} is in unknown state", lost.name), 0));
        }
        self.plan.actions.push(Action::StartContainer(Start {
            name: container.name.clone(),
            sandbox_id: self.sandbox.id.clone(),
            restart_count: self.restart_count(container, latest),
            failed_at,
        }));
    }

    fn restart_count(&self, container: &Container, latest: Option<&ContainerRecord>) -> u32 {
        match latest {
            Some(record) if record.state == RunState::Created => record.restart_count,
            Some(record) => record.restart_count + 1,
            None => {
                let next = self.memory.next_runs.get(&container.name).copied();
                next.unwrap_or_else(|| reported_runs(self.pod, &container.name))
            }
        }
    }

    fn hold(&mut self, container: &Container, delay: SignedDuration, left: SignedDuration) {
        let message = format!(
            "back-off {} restarting failed container={} pod={}",
            naru_model::duration::go(delay),
            container.name,
            self.pod.identity.long_name()
        );
        self.plan.held.push((container.name.clone(), Waiting { reason: "CrashLoopBackOff".into(), message }));
        self.plan.requeue_in(left);
    }
}

/// The number of runs in the pod's reported status, for a container that the runtime has forgotten.
fn reported_runs(pod: &PodView, name: &str) -> u32 {
    let Some(status) = pod.status() else { return 0 };
    match container_statuses::by_name(status).get(name) {
        Some(status) if container_statuses::has_run(status) => {
            status.restart_count.max(0) as u32 + u32::from(!restart_all::is_counted(status))
        }
        _ => 0,
    }
}

/// A running container's actual limits, if they differ from its spec. `None` also if the runtime has already accepted
/// the spec's limits, since it may report them in other units.
pub fn unfit_size(container: &Container, record: &ContainerRecord, memory: &Memory) -> Option<Size> {
    let wanted = Size::of(container);
    let size = record.size.filter(|size| record.is_running() && !size.gives(wanted))?;
    (memory.resized.get(&record.id) != Some(&wanted)).then_some(size)
}

/// The first running container that does not have its desired size.
pub fn first_unfit<'a>(pod: &'a PodView, observed: &ObservedPod, memory: &Memory) -> Option<&'a Container> {
    let is_unfit = |container: &&Container| {
        let record = observed.latest(&container.name);
        record.is_some_and(|record| unfit_size(container, record, memory).is_some())
    };
    pod.init_containers().iter().chain(pod.containers()).find(is_unfit)
}

/// Whether the container is running and initialized, and has passed its startup probe, if it has one.
pub fn is_started(container: &Container, record: &ContainerRecord, memory: &Memory) -> bool {
    record.is_initialized()
        && (container.startup_probe.is_none()
            || memory.probes.get(&record.id).is_some_and(|probes| probes.startup == Some(true)))
}

/// Removes old runs and sandboxes. Each container keeps its newest run and the last one that exited before, since the
/// pod's status names both, and clients may request their logs.
fn prune(observed: &ObservedPod, plan: &mut Plan) {
    let mut has_previous = HashSet::<&str>::new();
    let mut used_sandboxes = Vec::new();
    for (index, record) in observed.containers.iter().enumerate() {
        let is_newest = observed.containers[..index].iter().all(|newer| newer.name != record.name);
        if is_newest || record.state != RunState::Exited || has_previous.insert(&record.name) {
            used_sandboxes.push(record.sandbox_id.as_str());
        } else {
            plan.actions.push(Action::RemoveContainer { id: record.id.clone() });
        }
    }
    for old in observed.sandboxes.iter().skip(1) {
        if !used_sandboxes.contains(&old.id.as_str()) {
            plan.actions.push(Action::RemoveSandbox { id: old.id.clone() });
        }
    }
}

/// Main containers stop first and together, then sidecars in reverse order, then the sandbox.
fn terminate(pod: &PodView, observed: &ObservedPod, termination: &Termination, elapsed: i64) -> Plan {
    let grace_seconds = termination.grace_seconds.saturating_sub(elapsed).max(MINIMUM_GRACE_SECONDS);
    let stop =
        |record: &ContainerRecord| kill(record, format!("Stopping container {}", record.name), grace_seconds);
    let is_live = |record: &&ContainerRecord| matches!(record.state, RunState::Running | RunState::Unknown);
    let is_sidecar =
        |record: &ContainerRecord| matches!(pod.container(&record.name), Some((_, Role::Sidecar)));
    let live: Vec<_> = observed.containers.iter().filter(is_live).collect();
    // Each sidecar gets the minimum time in its turn, with which a tenant could outlast any grace period.
    let is_ordered = !pod.is_tenant() || grace_seconds > MINIMUM_GRACE_SECONDS;
    let (sidecars, others): (Vec<_>, Vec<_>) =
        live.into_iter().partition(|record| is_ordered && is_sidecar(record));

    let mut plan = Plan::default();
    if !others.is_empty() {
        plan.actions.extend(others.into_iter().map(stop));
    } else if !sidecars.is_empty() {
        let mut last_first = pod.init_containers().iter().rev();
        let next =
            last_first.find_map(|container| sidecars.iter().find(|record| record.name == container.name));
        plan.actions.extend(next.map(|record| stop(record)));
    } else {
        let ready = observed.sandboxes.iter().filter(|sandbox| sandbox.is_ready);
        plan.actions.extend(ready.map(|sandbox| Action::StopSandbox { id: sandbox.id.clone() }));
        plan.is_terminated = plan.actions.is_empty();
    }
    plan
}

#[cfg(test)]
#[path = "reconcile_tests.rs"]
mod tests;
