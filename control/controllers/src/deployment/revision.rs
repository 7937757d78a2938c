//! The name, revision number and annotations of the current template's ReplicaSet.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::apps::v1::{ReplicaSet, ReplicaSetSpec},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_application::first_request::FIRST_REQUEST;
use naru_model::{
    Object,
    owner::{controller_reference, is_controlled_by},
};

use super::{
    reconcile::Reconciliation,
    sets::{WorkingSet, is_same_template},
};
use crate::common::{derived_name, next_collision, template_hash};

pub const HASH_LABEL: &str = "pod-template-hash";
pub const REVISION: &str = "deployment.kubernetes.io/revision";
const HISTORY: &str = "deployment.kubernetes.io/revision-history";
const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";
const MAXIMUM: &str = "deployment.kubernetes.io/max-replicas";
const HISTORY_LENGTH: usize = 2000;

/// Annotations of a Deployment that are not copied to its ReplicaSets.
const OWN_ANNOTATIONS: [&str; 7] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    HISTORY,
    DESIRED,
    MAXIMUM,
    ROLLBACK_TO,
    FIRST_REQUEST,
];
const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";

impl Reconciliation<'_> {
    /// Updates the revision and annotations of the new ReplicaSet, if it exists.
    pub fn adopt_revision(&mut self) {
        let revision = self.next_revision();
        let Some(mut new) = self.sets.new.take() else { return };
        self.inherit_annotations(&mut new);
        raise_revision(&mut new, revision);
        let min_ready_seconds = self.spec.min_ready_seconds.filter(|seconds| *seconds != 0);
        let spec = &mut new.set.spec;
        if spec.min_ready_seconds.filter(|seconds| *seconds != 0) != min_ready_seconds {
            spec.min_ready_seconds = min_ready_seconds;
        }
        self.revision = new.annotation(REVISION).map(Into::into);
        self.record_set_found(new.set.name());
        self.sets.new = Some(new);
    }

    /// As `adopt_revision`, and creates the new ReplicaSet if it is missing. If another set already has its
    /// name, the collision count is increased, and the next attempt uses another name.
    pub fn ensure_new_set(&mut self) {
        if self.sets.new.is_some() {
            return self.adopt_revision();
        }
        let collisions = self.progress.status.collision_count;
        let hash = template_hash(&self.spec.template, collisions);
        let name = derived_name(self.deployment.name(), &format!("-{hash}"));
        if let Some(other) = self.view.cache.get::<ReplicaSet>(self.deployment.namespace(), &name) {
            let template = other.spec.template.as_ref();
            let is_ours = is_controlled_by(&other.metadata, self.deployment)
                && template.is_some_and(|template| is_same_template(template, &self.spec.template));
            if !is_ours {
                self.progress.status.collision_count = Some(next_collision(collisions));
                self.progress.requeue_after = Some(std::time::Duration::ZERO);
            }
            return; // The set is ours, but not adopted yet or being deleted. Wait for the next change.
        }
        let revision = self.next_revision();
        let mut new = WorkingSet { set: self.blank_set(name, &hash), original: None };
        self.inherit_annotations(&mut new);
        raise_revision(&mut new, revision);
        let replicas = self.wanted_of_new(0);
        new.set_replicas(replicas);
        annotate_sizes(&mut new, self.replicas, self.max_replicas());
        self.revision = Some(revision.to_string());
        self.record_set_created(new.set.name());
        self.sets.new = Some(new);
    }

    fn next_revision(&self) -> i64 {
        self.sets.old.iter().map(revision_of).max().unwrap_or(0).saturating_add(1)
    }

    fn inherit_annotations(&self, set: &mut WorkingSet) {
        for (name, value) in self.deployment.metadata.annotations.iter().flatten() {
            if !OWN_ANNOTATIONS.contains(&name.as_str()) {
                set.annotate(name, value);
            }
        }
    }

    fn blank_set(&self, name: String, hash: &str) -> ReplicaSet {
        let mut template = self.spec.template.clone();
        let labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
        labels.insert(HASH_LABEL.into(), hash.into());
        let labels = labels.clone();
        let mut selector = self.spec.selector.clone();
        selector.match_labels.get_or_insert_default().insert(HASH_LABEL.into(), hash.into());
        ReplicaSet {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: self.deployment.metadata.namespace.clone(),
                labels: Some(labels),
                annotations: Some(BTreeMap::new()),
                owner_references: Some(vec![controller_reference(self.deployment)]),
                ..Default::default()
            },
            spec: ReplicaSetSpec {
                min_ready_seconds: self.spec.min_ready_seconds.filter(|seconds| *seconds != 0),
                replicas: Some(0),
                selector,
                template: Some(template),
            },
            status: None,
        }
    }
}

/// Annotates the ReplicaSet with the Deployment's desired and maximum replicas, which proportional scaling uses.
pub fn annotate_sizes(set: &mut WorkingSet, desired: i32, maximum: i32) {
    set.annotate(DESIRED, &desired.to_string());
    set.annotate(MAXIMUM, &maximum.to_string());
}

/// The revision number of the set; 0 without one.
pub fn revision_of(set: &WorkingSet) -> i64 {
    set.annotation(REVISION).and_then(|revision| revision.parse().ok()).unwrap_or(0)
}

/// The Deployment's desired replicas when the ReplicaSet was last scaled.
pub fn desired_of(set: &WorkingSet) -> Option<i32> {
    set.annotation(DESIRED)?.parse().ok()
}

pub fn maximum_of(set: &WorkingSet) -> Option<i32> {
    set.annotation(MAXIMUM)?.parse().ok()
}

/// Raises the ReplicaSet's revision number and adds the old one to its revision history. A rollback gives a ReplicaSet
/// several revisions.
fn raise_revision(set: &mut WorkingSet, revision: i64) {
    let old = set.annotation(REVISION).map(ToOwned::to_owned);
    if old.as_deref().is_some_and(|old| old.parse::<i64>().map_or(true, |old| old >= revision)) {
        return;
    }
    set.annotate(REVISION, &revision.to_string());
    let Some(old) = old else { return };
    let history = match set.annotation(HISTORY) {
        Some(history) if !history.is_empty() => format!("{history},{old}"),
        _ => old,
    };
    let mut history = history.as_str();
    while history.len() > HISTORY_LENGTH {
        history = history.split_once(',').map_or("", |(_, rest)| rest);
    }
    let history = history.to_owned();
    set.annotate(HISTORY, &history);
}
