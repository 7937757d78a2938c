//! Decides whether to scale, roll out or wait, and writes the changes.

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::{Deployment, DeploymentSpec, ReplicaSet},
    core::v1::Pod,
};
use naru_model::{Object, owner, selector};
use naru_store::Key;

use super::{
    pinning,
    sets::{Sets, WorkingSet},
    status::Progress,
};
use crate::{
    common::{adopt, is_deleting, reference, release, selects},
    framework::{
        Action, Cache, Change, ClusterView, Event, Plan, Reconciler, Report, Write, controller_of, key_of,
    },
};

/// Carries out the rollouts of Deployments.
pub struct Deployments;

/// The input and result of one reconcile of a Deployment.
pub(super) struct Reconciliation<'a> {
    pub deployment: &'a Deployment,
    pub spec: &'a DeploymentSpec,
    pub view: &'a ClusterView<'a>,
    /// `spec.replicas`, or 1 if it is not set.
    pub replicas: i32,
    pub sets: Sets,
    pub progress: Progress,
    /// The new value of the Deployment's revision annotation.
    pub revision: Option<String>,
    /// Old ReplicaSets to delete, because of the revision history limit.
    pub outdated: Vec<Arc<ReplicaSet>>,
}

impl Reconciler for Deployments {
    type Object = Deployment;

    fn name(&self) -> &'static str {
        "deployment-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ReplicaSet>() {
            for set in change.states() {
                match controller_of(&set.meta) {
                    Some(owner) if owner.kind == "Deployment" => {
                        enqueue(key_of::<Deployment>(&set.meta.namespace, &owner.name));
                    }
                    Some(_) => (),
                    None if change.is_deleted => (),
                    None => cache
                        .list::<Deployment>(Some(&set.meta.namespace))
                        .filter(|deployment| {
                            selector::matches_api(&deployment.spec.selector, &*set.meta.labels)
                        })
                        .for_each(|deployment| {
                            enqueue(key_of::<Deployment>(deployment.namespace(), deployment.name()));
                        }),
                }
            }
        }
        // A rollout with the strategy Recreate waits until the last old pod is deleted. The set's status does
        // not count pods that are terminating.
        if change.is_deleted && change.is::<Pod>() {
            let set = controller_of(&change.entry.meta)
                .filter(|owner| owner.kind == "ReplicaSet")
                .and_then(|owner| cache.get::<ReplicaSet>(&change.entry.meta.namespace, &owner.name));
            if let Some(owner) = set.as_ref().and_then(|set| owner::controller_of(&set.metadata))
                && owner.kind == "Deployment"
            {
                enqueue(key_of::<Deployment>(&change.entry.meta.namespace, &owner.name));
            }
        }
    }

    fn reconcile(&self, deployment: &Deployment, view: &ClusterView<'_>) -> Plan {
        let spec = &deployment.spec;
        let is_empty = spec.selector.match_labels.as_ref().is_none_or(|labels| labels.is_empty())
            && spec.selector.match_expressions.as_ref().is_none_or(|terms| terms.is_empty());
        if is_empty {
            return complain_about_selector(deployment);
        }
        let mut plan = Plan::nothing();
        let mut sets = Sets::sort(claim(deployment, spec, view.cache, &mut plan), spec);
        pinning::keep_set(&mut sets, deployment);
        let mut reconciliation = Reconciliation {
            deployment,
            spec,
            view,
            replicas: spec.replicas.unwrap_or(1),
            sets,
            progress: Progress::start(deployment),
            revision: None,
            outdated: Vec::new(),
        };
        reconciliation.decide();
        reconciliation.write(plan)
    }

    fn pace(&self) -> std::time::Duration {
        std::time::Duration::from_millis(20)
    }
}

impl Reconciliation<'_> {
    fn decide(&mut self) {
        if is_deleting(self.deployment) {
            return self.report_counts();
        }
        self.record_pause();
        if self.spec.paused == Some(true) || self.is_being_scaled() {
            self.adopt_revision();
            self.scale();
            if self.spec.paused == Some(true) {
                self.clean_up();
            }
            return self.report_counts();
        }
        if self.is_recreate() {
            self.recreate();
        } else {
            self.roll();
        }
        self.report_rollout();
    }

    pub fn is_recreate(&self) -> bool {
        let strategy = self.spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
        strategy == Some("Recreate")
    }

    /// Builds the plan. Scale-ups come before scale-downs, so that a failure loses no capacity. The status is written
    /// last, or first if it must report a failure that may recur.
    fn write(self, mut plan: Plan) -> Plan {
        let about = reference(self.deployment);
        let (grow, shrink): (Vec<_>, Vec<_>) =
            self.sets.iter().filter(|set| set.is_changed()).partition(|set| set.replicas() >= set.before());
        let writes =
            |sets: Vec<&WorkingSet>| sets.into_iter().map(|set| write_set(set, &about)).collect::<Vec<_>>();
        let (grow, shrink) = (writes(grow), writes(shrink));
        let stalled = self.stalled_status();
        let is_status_first = stalled.is_some() || self.view.last_failure.is_some();
        let status = if stalled.is_some() {
            (stalled != self.deployment.status)
                .then(|| Write::update_status(Deployment { status: stalled, ..self.deployment.clone() }))
        } else {
            self.status_write()
        };
        if is_status_first {
            plan.then(status.clone());
        }
        plan.then(grow);
        plan.then(shrink);
        plan.then(self.outdated.iter().map(|set| Write::delete(&**set)));
        if !is_status_first {
            plan.then(status);
        }
        if let Some(delay) = self.progress.requeue_after {
            plan.requeue_after(delay);
        }
        plan
    }

    /// Whether no ReplicaSet had pods, and one gets some now. The changed ReplicaSet triggers another reconcile, which
    /// reports them. Writing a status before that would only delay the pods, as the store writes one batch after the
    /// other.
    fn gets_first_pods(&self) -> bool {
        let is_known_and_empty = |set: &WorkingSet| set.original.is_some() && set.before() == 0;
        self.view.last_failure.is_none()
            && self.sets.iter().all(is_known_and_empty)
            && self.sets.iter().any(|set| set.replicas() > 0)
    }

    fn status_write(&self) -> Option<Write> {
        let metadata = &self.deployment.metadata;
        let annotations = metadata.annotations.as_ref();
        let known = annotations.and_then(|annotations| annotations.get(super::revision::REVISION));
        let is_revision_new = self.revision.is_some() && self.revision.as_ref() != known;
        let is_status_new = self.deployment.status.as_ref() != Some(&self.progress.status);
        if !is_revision_new && (!is_status_new || self.gets_first_pods()) {
            return None;
        }
        let mut deployment = self.deployment.clone();
        deployment.status = Some(self.progress.status.clone());
        if let Some(revision) = &self.revision {
            let annotations = deployment.metadata.annotations.get_or_insert_default();
            annotations.insert(super::revision::REVISION.into(), revision.clone());
        }
        Some(Write::update_status(deployment))
    }
}

fn write_set(set: &WorkingSet, about: &k8s_openapi::api::core::v1::ObjectReference) -> Write {
    let (before, after, name) = (set.before(), set.replicas(), set.set.name());
    let direction = if after > before { "up" } else { "down" };
    let success = (before != after).then(|| {
        Event::normal(
            "ScalingReplicaSet",
            format!("Scaled {direction} replica set {name} from {before} to {after}"),
        )
    });
    let is_new = set.original.is_none();
    let failure = is_new.then(|| {
        let message = format!("Failed to create new replica set \"{name}\": {{error}}");
        Event::warning("ReplicaSetCreateError", message)
    });
    let write = if is_new { Write::create(set.set.clone()) } else { Write::update(set.set.clone()) };
    write.reported(Report { about: about.clone(), success, failure })
}

/// The Deployment's ReplicaSets. Matching ones without an owner are adopted, and those that no longer match
/// are released.
fn claim(
    deployment: &Deployment,
    spec: &DeploymentSpec,
    cache: &Cache,
    plan: &mut Plan,
) -> Vec<Arc<ReplicaSet>> {
    let owned = cache.controlled_by::<ReplicaSet>(deployment.uid());
    let (mut sets, strangers): (Vec<_>, Vec<_>) = owned.partition(|set| selects(&spec.selector, &**set));
    if is_deleting(deployment) {
        return sets;
    }
    let mut claims = Vec::new();
    claims
        .extend(strangers.iter().filter(|set| !is_deleting(&***set)).map(|set| release(deployment, &**set)));
    let orphans = cache.uncontrolled::<ReplicaSet>(deployment.namespace());
    for set in orphans.filter(|set| !is_deleting(&**set) && selects(&spec.selector, &**set)) {
        claims.push(adopt(deployment, &*set));
        sets.push(set);
    }
    plan.then(claims);
    sets
}

fn complain_about_selector(deployment: &Deployment) -> Plan {
    let message = "This deployment is selecting all pods. A non-empty selector is required.";
    let report = Report {
        about: reference(deployment),
        success: Some(Event::warning("SelectingAll", message)),
        failure: None,
    };
    let mut plan = Plan::nothing();
    plan.then([Write::from(Action::EmitEvent).reported(report)]);
    plan
}
