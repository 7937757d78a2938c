//! Updates an application's history, and plans the writes that follow from it.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{PersistentVolumeClaim, Service},
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use naru_apimachinery::upgrade;
use naru_application::{
    Application, ApplicationStatus, Exposure, Version, VersionState,
    conditions::{
        AVAILABLE, CERTIFICATE_FAILED, CERTIFICATE_READY, FINAL_REASONS, PROGRESSING, READY, RECONCILING,
        REFUSED, STALLED, STOPPED, VERSION_FAILED, WRITE_FAILED,
    },
    image, internal_address,
    names::{AUTHOR, TRACK, Track},
    rollback, secrets,
};
use naru_model::condition;
use naru_store::{Key, Store};

use super::{
    adoption, autoscaling, canary, cleanup, concerns,
    guest_data::Inventories,
    history::{self, Target},
    inputs::{Inputs, NotReady},
    older_stores, queues,
    readiness::{self, TrackProblem},
    release::{self, Releases},
    rollout::{PodFailure, RolloutState, shortened},
    route::{self, Route},
    stop, workload,
};
use crate::{
    acme,
    common::{emit_event, is_deleting},
    framework::{Cache, Change, ClusterView, Event, Plan, Reconciler, Write, decoded, resource_of},
};

/// The time after which a refusal is checked again. Its cause, such as a quota or a policy, may be any object.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps the objects of each Application as its spec says.
pub struct Applications {
    /// The source of the list of members. Without it, none is of an older build.
    pub store: Option<Store>,
    /// Without them, older key-value stores are not recorded.
    pub inventories: Option<Arc<Inventories>>,
}

/// The decisions of one reconcile.
struct Decisions<'a> {
    inputs: &'a Inputs<'a>,
    /// Whether all members can decode the state `Reverted`.
    is_upgraded: bool,
    status: ApplicationStatus,
    /// Has only the time of the next reconcile, until [`Self::finish`].
    plan: Plan,
    events: Vec<Event>,
    /// The writes on which all of `writes` depend.
    prerequisites: Vec<Write>,
    /// The writes without which the spec is not in place.
    writes: Vec<Write>,
    /// Writes whose failure does not keep the application from being ready.
    housekeeping: Vec<Write>,
    /// The reasons against `Ready`. The first that is more than progress is shown, or else the first.
    problems: Vec<NotReady>,
}

impl Reconciler for Applications {
    type Object = Application;

    fn name(&self) -> &'static str {
        "application-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        concerns::enqueue_affected(change, cache, enqueue);
        if change.entry.key.name() == upgrade::MEMBER_LEVELS && change.entry.key == upgrade::levels_key() {
            cache.entries(&resource_of::<Application>(), None).for_each(|entry| enqueue(entry.key.clone()));
        }
        if let Some(inventories) = &self.inventories
            && change.is::<Application>()
            && inventories.known(&change.entry.meta.uid).is_some()
            && (change.is_deleted
                || !decoded::<Application>(change.entry).is_some_and(|new| older_stores::is_new(&new)))
        {
            inventories.forget(&change.entry.meta.uid);
        }
    }

    fn reconcile(&self, application: &Application, view: &ClusterView<'_>) -> Plan {
        if is_deleting(application) {
            return Plan::nothing(); // `Deletions` or the garbage collector deletes its objects.
        }
        let inputs = Inputs::new(application, view);
        if let Some(plan) = self.inventories.as_ref().and_then(|found| older_stores::plan(&inputs, found)) {
            return plan;
        }
        let mut decisions = Decisions {
            inputs: &inputs,
            is_upgraded: self
                .store
                .as_ref()
                .is_none_or(|store| upgrade::has_reached(store, upgrade::APPLICATION_DECISIONS)),
            status: application.status.clone().unwrap_or_default(),
            plan: Plan::nothing(),
            events: Vec::new(),
            prerequisites: Vec::new(),
            writes: Vec::new(),
            housekeeping: Vec::new(),
            problems: Vec::new(),
        };
        decisions.decide();
        decisions.finish()
    }

    /// A plan has several stages, and concurrent writes share a commit.
    fn concurrency(&self) -> usize {
        32
    }
}

impl Decisions<'_> {
    fn decide(&mut self) {
        let inputs = self.inputs;
        if inputs.is_stopped() {
            return self.stop();
        }
        self.problems.extend(taken_name(inputs));
        self.problems.extend(readiness::of_missing_secret(inputs, &self.status, &mut self.plan));
        if !self.problems.is_empty() {
            return;
        }
        if self.status.history.is_empty() {
            self.adopt();
        }
        self.select_version();
        self.release();
        self.record_digest(Track::Stable);
        self.record_digest(Track::Canary);
        let is_held = release::needs_volume(inputs, &self.status);
        let trials = [Track::Stable, Track::Canary].map(|track| self.target(track));
        for trial in trials.iter().flatten().filter(|target| target.is_trial && !is_held) {
            self.judge(trial);
        }
        let targets = [Track::Stable, Track::Canary].map(|track| self.target(track));
        let has_canary = targets[1].is_some();
        if !has_canary {
            self.status.canary_version = None;
        }
        self.update_history();

        // A guest may send a message as soon as it runs.
        self.prerequisites =
            workload::claim_write(inputs).into_iter().chain(queues::writes(inputs, &self.status)).collect();
        self.writes.extend(queues::deletions(inputs, &self.status));
        if targets[0].is_none() {
            self.writes.extend(workload::writes_without_version(inputs));
        } else if is_held {
            self.writes.extend(stop::writes(inputs));
            self.problems.push(NotReady::progressing("it is stopped while a release command has its volume"));
        }
        let route = Route::new(inputs, &self.status);
        let live_percent = route.canary_percent().or_else(|| canary::service_percent(inputs));
        self.status.canary_percent = live_percent;
        let percent = canary::percent(inputs, &self.status, live_percent);
        let tracks: Vec<_> = targets
            .iter()
            .flatten()
            .filter(|_| !is_held)
            .filter_map(|target| self.run(target, percent))
            .collect();
        match readiness::of_failed_version(inputs, &self.status, &tracks) {
            Some(failure) => self.problems.push(failure),
            // The stable version's problems must not end the wait for a version that may fix them.
            None if self.is_releasing() => {}
            None => self.problems.extend(tracks.into_iter().map(|track| track.not_ready)),
        }
        self.expose(&route, percent);
        if !has_canary && let Some(writes) = canary::removal(inputs, live_percent.is_some(), &mut self.plan) {
            self.writes.extend(writes);
            self.problems.push(NotReady::progressing("waiting for nodes to stop using the canary"));
        }
        self.housekeeping.extend(cleanup::writes(inputs, &mut self.plan));
    }

    /// Keeps the history, the claim and the hosts of a stopped application. Their problems are reported at its start.
    fn stop(&mut self) {
        let inputs = self.inputs;
        if taken_name(inputs).is_none() {
            if self.status.history.is_empty() {
                self.adopt();
            }
            self.select_version();
            let route = Route::new(inputs, &self.status);
            self.expose(&route, route.canary_percent());
            let version = self.serving_version(Track::Stable).unwrap_or(&inputs.spec.version);
            let service =
                workload::service_write(inputs, Track::Stable, version, canary::service_percent(inputs));
            self.housekeeping.append(&mut self.writes);
            self.housekeeping.extend(service.into_iter().chain(workload::claim_write(inputs)));
            self.housekeeping.extend(cleanup::writes(inputs, &mut self.plan));
        }
        self.release();
        self.update_history();
        self.writes.extend(queues::writes(inputs, &self.status));
        self.writes.extend(queues::deletions(inputs, &self.status));
        self.writes.extend(stop::writes(inputs));
        let state = if self.writes.is_empty() {
            stop::state(inputs)
        } else {
            NotReady::progressing("it is stopping")
        };
        self.problems = vec![state];
    }

    /// Marks the reverted versions before it drops old ones, since a rollback may have returned to the oldest.
    fn update_history(&mut self) {
        if self.is_upgraded {
            rollback::mark_reverted(self.inputs.application, &mut self.status);
        }
        history::prune(&mut self.status);
    }

    /// Begins the history with the live objects.
    fn adopt(&mut self) {
        adoption::record_versions(self.inputs, &mut self.status);
        let adopted =
            self.status.version.map(|number| format!("took over the live objects as version {number}"));
        self.events.extend(adopted.map(|message| Event::normal("Adopted", message)));
    }

    /// Finds the spec's version in the history, or adds it. New secrets give a failed version another attempt.
    fn select_version(&mut self) {
        let inputs = self.inputs;
        let lacks_secrets = |stable: &Deployment| {
            secrets::hash_in(&stable.spec.template) != inputs.context.secrets_hash.as_deref()
        };
        let may_retry = inputs.is_secret_new()
            && inputs.deployment(Track::Stable).is_none_or(|stable| lacks_secrets(&stable));
        let version = &inputs.spec.version;
        let number = history::find(&self.status, version, may_retry).unwrap_or_else(|| {
            let author =
                inputs.application.metadata.annotations.as_ref().and_then(|all| all.get(AUTHOR)).cloned();
            let number =
                history::add(&mut self.status, version.clone(), VersionState::Starting, author, inputs.now);
            if !inputs.is_stopped() {
                self.events.push(Event::normal("VersionStarting", format!("starting version {number}")));
            }
            number
        });
        history::desire(&mut self.status, number);
        if let Some(record) = history::record_mut(&mut self.status, number) {
            record.logins.clone_from(&inputs.spec.logins);
            record.handlers = Some(naru_application::Handlers::of(inputs.spec));
        }
    }

    /// The version that `track` must run now. The serving version gets new secrets before a failed one has its next attempt,
    /// which may last until the deadline.
    fn target(&mut self, track: Track) -> Option<Target> {
        let wanted = history::target(&self.status, self.inputs.spec, track)?;
        let serving = history::serving_before_retry(&self.status, &wanted)
            .filter(|serving| workload::is_replacing_pods(self.inputs, serving, &mut self.plan));
        Some(serving.unwrap_or(wanted))
    }

    /// Starts and judges release commands. A version gets no pod before its own has succeeded.
    fn release(&mut self) {
        let releases = Releases::advance(self.inputs, &mut self.status, &mut self.plan);
        self.writes.extend(releases.writes);
        self.housekeeping.extend(releases.deletions);
        self.events.extend(releases.events);
        self.problems.extend(releases.progress.map(NotReady::progressing));
    }

    /// Records the digest of the track's version, if it has only a tag and a pod has pulled that.
    fn record_digest(&mut self, track: Track) {
        let inputs = self.inputs;
        if let Some(target) = history::target(&self.status, inputs.spec, track)
            && target.record.image_digest.is_none()
            && let Ok(template) = workload::template(inputs, &target)
            && image::named_digest(&template).is_none()
            && let Some(rollout) = workload::rollout_of(inputs, track, &template)
        {
            history::set_digest(&mut self.status, target.record.number, rollout.pulled_digest());
        }
    }

    /// Records the outcome of a version's trial, once it has one.
    fn judge(&mut self, trial: &Target) {
        let number = trial.record.number;
        match self.trial_state(trial) {
            RolloutState::Complete => {
                history::succeed(&mut self.status, trial);
                let message = format!("version {number} is ready on the {} track", trial.track.as_str());
                self.events.push(Event::normal("VersionReady", message));
            }
            RolloutState::Failed(failure) if trial.record.state != VersionState::Failed => {
                history::fail(&mut self.status, trial, failure.message, failure.log);
                let summary = self.status.record(number).map(readiness::failure_summary);
                self.events.extend(summary.map(|summary| Event::warning(VERSION_FAILED, summary)));
            }
            _ => {}
        }
    }

    fn trial_state(&mut self, trial: &Target) -> RolloutState {
        let (inputs, attempt) = (self.inputs, readiness::attempt(trial));
        let failed =
            |message: String| RolloutState::Failed(PodFailure { message, log: None, is_refusal: true });
        let template = match workload::template(inputs, trial) {
            Ok(template) => template,
            Err(error) => return failed(shortened(&error)),
        };
        let Some(rollout) = workload::rollout_of(inputs, trial.track, &template) else {
            let is_overdue =
                inputs.remaining(&[attempt, inputs.cache.started()], inputs.deadline()).is_zero();
            let problem = inputs.write_problem().filter(|_| is_overdue);
            return problem.map_or(RolloutState::Waiting(None), |problem| failed(problem.message));
        };
        let stale = attempt.map(|attempt| rollout.stale_pods(attempt)).unwrap_or_default();
        self.housekeeping.extend(stale.iter().map(|pod| Write::delete(&**pod)));
        match rollout.state(attempt, &mut self.plan) {
            // A version without pods proves nothing.
            RolloutState::Complete if rollout.deployment.spec.replicas == Some(0) => {
                RolloutState::Waiting(None)
            }
            state => state,
        }
    }

    /// Plans the track's Deployment, Service and autoscaler, and returns the reason for which the track is not ready.
    fn run(&mut self, target: &Target, canary_percent: Option<i32>) -> Option<TrackProblem> {
        let (inputs, record) = (self.inputs, &target.record);
        let serving = self.serving_version(target.track).unwrap_or(&record.version);
        let service = workload::service_write(inputs, target.track, serving, canary_percent);
        self.writes.extend(service);
        match workload::template(inputs, target) {
            Ok(template) => {
                match workload::deployment_write(inputs, target, &template) {
                    Some(write) => self.writes.push(write),
                    None => self.autoscale(target),
                }
                let rollout = workload::rollout_of(inputs, target.track, &template);
                if let Some((rollout, digest)) = rollout.as_ref().zip(record.image_digest.as_deref()) {
                    self.writes.extend(
                        rollout.pods_with_other_image(digest).iter().map(|pod| Write::delete(&**pod)),
                    );
                }
                readiness::of_track(inputs, target, rollout.as_ref(), &mut self.plan)
            }
            Err(error) => {
                let message = shortened(&format!("version {} cannot run: {error}", record.number));
                Some(TrackProblem { not_ready: NotReady::refused(message), is_replacing: false })
            }
        }
    }

    fn autoscale(&mut self, target: &Target) {
        match autoscaling::write(self.inputs, target) {
            Ok(write) => self.writes.extend(write),
            Err(problem) => self.problems.push(problem),
        }
    }

    fn is_releasing(&self) -> bool {
        let desired = self.status.desired_version.and_then(|number| self.status.record(number));
        desired.is_some_and(|record| !record.is_released())
    }

    fn serving_version(&self, track: Track) -> Option<&Version> {
        let number = if track == Track::Stable { self.status.version } else { self.status.canary_version };
        self.status.record(number?).map(|record| &record.version)
    }

    /// Plans the route, and reports the URL and the certificates.
    fn expose(&mut self, route: &Route<'_>, canary_percent: Option<i32>) {
        let inputs = self.inputs;
        let (write, problem) = route.reconcile(canary_percent);
        self.writes.extend(write);
        self.problems.extend(problem);

        let own_secret = inputs.spec.tls.as_ref().map(|tls| tls.secret_name.as_str());
        let certificate = acme::certificate_status(
            inputs.cache,
            &inputs.name.namespace,
            &route.hosts,
            own_secret,
            inputs.now,
        );
        self.status.url = if route.hosts.is_empty() {
            let version = self.serving_version(Track::Stable).unwrap_or(&inputs.spec.version);
            internal_address(&inputs.name, inputs.spec, version)
        } else {
            route.url(certificate.as_ref().is_some_and(|certificate| certificate.is_served))
        };
        if !route.hosts.is_empty() && self.status.url.is_none() {
            self.problems.push(NotReady::progressing("waiting for the default Gateway to get an address"));
        }
        let Some(certificate) = certificate else {
            return self.status.conditions.retain(|condition| condition.type_ != CERTIFICATE_READY);
        };
        if let Some(delay) = certificate.recheck_after {
            self.plan.requeue_after(delay);
        }
        let reason = match (certificate.is_ready, certificate.reason) {
            (true, _) => AVAILABLE,
            (false, acme::PENDING) => PROGRESSING,
            (false, _) => CERTIFICATE_FAILED,
        };
        self.set_condition(CERTIFICATE_READY, reason, certificate.message);
    }

    /// Completes the status, and orders the writes: the status first, since all others follow from it.
    fn finish(mut self) -> Plan {
        let (inputs, application) = (self.inputs, self.inputs.application);
        self.report_readiness();
        self.report_progress();
        self.report_pods();
        self.status.observed_generation = application.metadata.generation;
        self.report_secrets();

        let mut plan = self.plan;
        if let Some(error) = inputs.lasting_error {
            // The event comes first, because the write that fails may be that of the status.
            let event = Event::warning(WRITE_FAILED, shortened(&error.to_string()));
            plan.then([emit_event(application, event)]);
            plan.requeue_after(REFUSAL_INTERVAL);
        }
        if application.status.as_ref() != Some(&self.status) {
            plan.then([Write::update_status(Application {
                status: Some(self.status),
                ..application.clone()
            })]);
        }
        plan.then(self.events.into_iter().map(|event| emit_event(application, event)));
        plan.then(self.prerequisites.into_iter().map(remembered));
        // One stage, so that a refused write does not hold up the others.
        plan.then(self.writes.into_iter().map(remembered).chain(self.housekeeping));
        plan
    }

    fn report_readiness(&mut self) {
        let inputs = self.inputs;
        if !self.prerequisites.is_empty() || !self.writes.is_empty() {
            if let Some(problem) = inputs.write_problem() {
                self.add_write_problem(problem);
            } else if !inputs.was_ready() {
                self.problems.push(NotReady::progressing("its objects are being written"));
            }
            if inputs.write_error.is_some() {
                self.plan.requeue_after(REFUSAL_INTERVAL);
            }
        }
        let problem = self.problems.iter().min_by_key(|problem| problem.reason == PROGRESSING).cloned();
        match problem {
            Some(NotReady { reason, message }) => {
                if reason == REFUSED {
                    self.plan.requeue_after(REFUSAL_INTERVAL);
                }
                self.set_condition(READY, reason, message);
            }
            None => self.set_condition(READY, AVAILABLE, readiness::summary(inputs, &self.status)),
        }
    }

    /// Makes sure that the problem is shown. An error that may pass does not hide another, such as a failed version.
    fn add_write_problem(&mut self, problem: NotReady) {
        match self.problems.iter_mut().find(|other| other.reason != PROGRESSING) {
            Some(other) if problem.reason == WRITE_FAILED => {
                if !other.message.contains(&problem.message) {
                    other.message = format!("{}; {}", other.message, problem.message);
                }
            }
            _ => self.problems.insert(0, problem),
        }
    }

    /// Repeats a false `Ready` as one of the two conditions that Helm and Flux read through the library kstatus.
    fn report_progress(&mut self) {
        let problem = self
            .status
            .condition(READY)
            .filter(|ready| ![AVAILABLE, STOPPED].contains(&ready.reason.as_str()))
            .map(|ready| {
                let type_ =
                    if FINAL_REASONS.contains(&ready.reason.as_str()) { STALLED } else { RECONCILING };
                Condition {
                    type_: type_.into(),
                    status: "True".into(),
                    last_transition_time: Time(self.inputs.now),
                    ..ready.clone()
                }
            });
        self.status.conditions.retain(|old| {
            ![STALLED, RECONCILING].contains(&old.type_.as_str())
                || problem.as_ref().is_some_and(|new| new.type_ == old.type_)
        });
        if let Some(problem) = problem {
            self.store_condition(problem);
        }
    }

    fn report_secrets(&mut self) {
        let inputs = self.inputs;
        if inputs.secrets.ignored.is_some() && (inputs.is_secret_new() || inputs.last_ready().is_none()) {
            let name = inputs.name.secrets();
            let message = format!(
                "the Secret {name} is not used, because Naru does not manage it: add it to spec.secrets"
            );
            self.events.push(Event::warning("SecretIgnored", message));
        }
        self.status.observed_secrets = inputs.secret_version().map(str::to_owned);
        self.status.observed_other_secrets = inputs.secrets.other_versions();
    }

    fn report_pods(&mut self) {
        let name = &self.inputs.name;
        let stable = self.inputs.deployment(Track::Stable);
        let counts = stable.as_ref().and_then(|stable| stable.status.as_ref());
        self.status.replicas = counts.and_then(|counts| counts.replicas).unwrap_or(0);
        self.status.ready_replicas = counts.and_then(|counts| counts.ready_replicas).unwrap_or(0);
        self.status.selector = Some(format!("{},{TRACK}={}", name.selector(), Track::Stable.as_str()));
    }

    /// Sets a condition, which is true for the reason `Available`. A new problem is also an event.
    fn set_condition(&mut self, type_: &str, reason: &'static str, message: String) {
        let inputs = self.inputs;
        let is_new = self.status.condition(type_).is_none_or(|old| old.reason != reason);
        // Failed versions and failed writes have events of their own.
        if is_new && ![AVAILABLE, PROGRESSING, STOPPED, VERSION_FAILED, WRITE_FAILED].contains(&reason) {
            self.events.push(Event::warning(reason, message.clone()));
        }
        let new = Condition {
            type_: type_.into(),
            status: if reason == AVAILABLE { "True" } else { "False" }.into(),
            reason: reason.into(),
            message,
            observed_generation: inputs.application.metadata.generation,
            last_transition_time: Time(inputs.now),
        };
        self.store_condition(new);
    }

    fn store_condition(&mut self, new: Condition) {
        let mut conditions = Some(std::mem::take(&mut self.status.conditions));
        condition::set(&mut conditions, new, self.inputs.now);
        self.status.conditions = conditions.unwrap_or_default();
    }
}

/// Passes the write's error to the next reconcile, which reports it.
fn remembered(write: Write) -> Write {
    Write { is_remembered: true, ..write }
}

/// The first of the objects that the spec needs whose name another object has.
fn taken_name(inputs: &Inputs<'_>) -> Option<NotReady> {
    let (name, exposure) = (&inputs.name, inputs.spec.expose.unwrap_or_default());
    let mut needed = Vec::new();
    for track in std::iter::once(Track::Stable).chain(inputs.spec.canary.map(|_| Track::Canary)) {
        needed.push(("Deployment", inputs.key::<Deployment>(&name.name_of(track))));
        if exposure != Exposure::None {
            needed.push(("Service", inputs.key::<Service>(&name.name_of(track))));
        }
    }
    if exposure == Exposure::Public {
        needed.push(("HTTPRoute", route::key(inputs)));
    }
    if workload::wanted_claim(inputs).is_some() {
        needed.push(("PersistentVolumeClaim", inputs.key::<PersistentVolumeClaim>(&name.data_name())));
    }
    needed
        .iter()
        .find_map(|(kind, key)| inputs.name_conflict(kind, key))
        .or_else(|| queues::name_conflict(inputs))
}
