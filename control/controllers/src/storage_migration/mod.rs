//! StorageVersionMigrations: write the objects of a resource again if they are stored in an old format.
//!
//! This is done with an empty patch, for which the registry writes the object only if its JSON differs from
//! the stored one. At most, watchers see a new `resourceVersion`. The store itself changes the encryption on
//! disk; a migration only waits for that.
//!
//! A resource has one running migration at a time. Its status records the progress, so that it can continue
//! after a restart: first `Running`, then a `resourceVersion` (newer objects need no migration), then
//! `Succeeded` or `Failed`, and at last `Running` becomes false, when the resource's definition is updated.
//!
//! Not here: resources of aggregated API servers. Their migrations fail.

#[cfg(test)]
mod tests;
mod walk; // Iterates over the objects.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::storagemigration::v1::StorageVersionMigration,
    apiextensions_apiserver::pkg::apis::apiextensions::v1::{
        CustomResourceDefinition, CustomResourceDefinitionCondition,
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::{SignedDuration, Timestamp},
};
use naru_access::auth::account_user;
use naru_apimachinery::{ApiClient, Served};
use naru_model::{Object as _, ResourceInfo, condition, custom_resource};
use naru_store::{Key, Revision};
use serde_json::json;

use super::{
    common::until,
    framework::{Cache, Change, ClusterView, Plan, Reconciler, Write, key_of, resource_of},
};
use walk::{Steps, Walk, WalkState, Walks};

const NAME: &str = "storage-version-migrator-controller";
const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// The condition type set on a CRD while its objects are being migrated.
const MIGRATING: &str = "StorageMigrating";
const NEEDED_VERBS: [&str; 3] = ["update", "patch", "list"];
/// How long after its creation a migration waits for its resource to be served, before treating it as missing.
const GRACE: SignedDuration = SignedDuration::from_mins(1);
/// The poll interval while waiting for the resource to be served according to its current CRD, or to be re-encrypted.
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub struct Migrations {
    client: ApiClient,
    walks: Arc<Walks>,
}

impl Migrations {
    /// `client` is used to find and write the objects.
    pub fn new(client: &ApiClient) -> Self {
        let client = client.acting_as(&account_user("kube-system", NAME));
        Self { client, walks: Arc::default() }
    }

    /// Does the next step of a running migration.
    fn go_on(&self, migration: &StorageVersionMigration, view: &ClusterView<'_>) -> Plan {
        let mut plan = Plan::nothing();
        let resource = target(migration);
        let kinds = self.client.catalog().kinds();
        let Some(served) = kinds.named(&resource) else {
            let created = migration.metadata.creation_timestamp.as_ref().map(|time| time.0);
            if created.unwrap_or_default() + GRACE > view.now {
                plan.requeue_after(RETRY_DELAY);
            } else {
                plan.then(failure(migration, "resource does not exist in discovery".into(), view.now));
            }
            return plan;
        };
        if !is_stored_as_defined(served, view.cache) {
            plan.requeue_after(RETRY_DELAY);
            return plan;
        }
        if !NEEDED_VERBS.iter().all(|verb| served.info.verbs.contains(verb)) {
            plan.then(failure(migration, unfit(served.info), view.now));
            return plan;
        }
        let since = migration.status.as_ref().and_then(|status| status.resource_version.as_deref());
        match since.and_then(|since| since.parse().ok()) {
            Some(since) => self.walk(migration, &served.storage, Revision(since), view, &mut plan),
            None => {
                // Everything that is written from now on has the current format.
                let now = self.client.store().snapshot().revision();
                let mut migration = migration.clone();
                migration.status.get_or_insert_default().resource_version = Some(now.0.to_string());
                plan.then([Write::update_status(migration)]);
            }
        }
        plan
    }

    /// Migrates objects that were last written before `since`, and reports the progress.
    fn walk(
        &self,
        migration: &StorageVersionMigration,
        storage: &str,
        since: Revision,
        view: &ClusterView<'_>,
        plan: &mut Plan,
    ) {
        let walk = self.walks.of(migration.uid());
        let so_far = running(progress(&walk));
        match &walk.state {
            WalkState::Done => {
                let reason = "StorageVersionMigrationSucceeded";
                let done = holding(SUCCEEDED, reason, "Migration completed".into());
                return plan.then(set_conditions(migration, [so_far, done], view.now));
            }
            WalkState::Failed(why) => {
                let why = format!(
                    "{}/{} not yet migrated. migration encountered unhandled error: {why}",
                    walk.left, walk.total
                );
                return plan.then(set_conditions(migration, [so_far, failed(why)], view.now));
            }
            WalkState::Troubled(_) => plan.then(set_conditions(migration, [so_far], view.now)),
            WalkState::InFlight | WalkState::Sealing => (),
        }
        let rest = until(walk.rests_until, view.now);
        if rest.is_zero() {
            plan.then([Write::effect(Steps {
                client: self.client.clone(),
                walks: self.walks.clone(),
                uid: migration.uid().into(),
                resource: storage.into(),
                since,
                walk,
            })]);
        }
        plan.requeue_after(rest);
    }
}

impl Reconciler for Migrations {
    type Object = StorageVersionMigration;

    fn name(&self) -> &'static str {
        NAME
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if !change.is::<StorageVersionMigration>() {
            return;
        }
        if change.is_deleted {
            self.walks.forget(&change.entry.meta.uid);
        }
        // Other migrations may be waiting for this one.
        cache
            .entries(&resource_of::<StorageVersionMigration>(), None)
            .for_each(|entry| enqueue(entry.key.clone()));
    }

    fn reconcile(&self, migration: &StorageVersionMigration, view: &ClusterView<'_>) -> Plan {
        match (is(migration, RUNNING), is_over(migration)) {
            (true, true) => finish(migration, view),
            (true, false) => self.go_on(migration, view),
            (false, false) if is_next(migration, view.cache) => begin(migration, view),
            (false, _) => Plan::nothing(),
        }
    }
}

/// Sets the migration condition on the resource's CRD, then starts the migration.
fn begin(migration: &StorageVersionMigration, view: &ClusterView<'_>) -> Plan {
    let mut plan = Plan::nothing();
    if let Some(definition) = view.cache.get::<CustomResourceDefinition>("", &target(migration)) {
        let message = format!("Migration {} is running", migration.name());
        plan.then(mark(&definition, ("True", "MigrationRunning", &message), None, view.now));
    }
    plan.then(set_conditions(migration, [running("The migration is running".into())], view.now));
    plan
}

/// Records the end of the migration in the resource's CRD. If the CRD has not changed since the start, all objects are
/// now in its storage version.
fn finish(migration: &StorageVersionMigration, view: &ClusterView<'_>) -> Plan {
    let mut plan = Plan::nothing();
    let definition = view.cache.get::<CustomResourceDefinition>("", &target(migration));
    if let Some(definition) = definition.filter(|definition| custom_resource::is_true(definition, MIGRATING))
    {
        let begun = migrating(&definition).and_then(|condition| condition.observed_generation);
        let is_same = begun == definition.metadata.generation;
        let (reason, message) = match (is(migration, SUCCEEDED), is_same) {
            (true, true) => (
                "MigrationSucceeded",
                "The migration has succeeded and the stored versions have been updated",
            ),
            (true, false) => (
                "MigrationSucceeded",
                "The migration has succeeded but the stored versions have not been updated due to a generation mismatch",
            ),
            (false, _) => ("MigrationFailed", "The migration has failed"),
        };
        let stored = storage_version(&definition).filter(|_| is(migration, SUCCEEDED) && is_same);
        plan.then(mark(&definition, ("False", reason, message), stored, view.now));
    }
    let over = Condition {
        status: "False".into(),
        ..holding(RUNNING, "MigrationCompleted", "Migration completed".into())
    };
    plan.then(set_conditions(migration, [over], view.now));
    plan
}

/// The qualified name of the resource to migrate, which is also the name of its CRD.
fn target(migration: &StorageVersionMigration) -> String {
    let resource = migration.spec.as_ref().map(|spec| &spec.resource);
    resource.map_or_else(String::new, |target| {
        if target.group.is_empty() {
            target.resource.clone()
        } else {
            format!("{}.{}", target.resource, target.group)
        }
    })
}

fn is(migration: &StorageVersionMigration, kind: &str) -> bool {
    condition::is_true(migration.status.as_ref().and_then(|status| status.conditions.as_ref()), kind)
}

fn is_over(migration: &StorageVersionMigration) -> bool {
    is(migration, SUCCEEDED) || is(migration, FAILED)
}

/// Whether the migration can start: no other one for the resource is running, and no older one is waiting.
fn is_next(migration: &StorageVersionMigration, cache: &Cache) -> bool {
    let rank = |migration: &StorageVersionMigration| {
        (migration.metadata.creation_timestamp.as_ref().map(|time| time.0), migration.name().to_owned())
    };
    let (resource, own_rank) = (target(migration), rank(migration));
    let others = cache.list::<StorageVersionMigration>(None);
    let mut others = others.filter(|other| other.name() != migration.name() && target(other) == resource);
    !others.any(|other| is(&other, RUNNING) || (!is_over(&other) && rank(&other) < own_rank))
}

/// Whether objects are written in the CRD's current storage version.
fn is_stored_as_defined(served: &Served, cache: &Cache) -> bool {
    let Some(definition) = cache.get::<CustomResourceDefinition>("", &served.qualified) else { return true };
    let version = storage_version(&definition).unwrap_or_default();
    served.kind.stored_as() == format!("{}/{version}", definition.spec.group)
}

fn storage_version(definition: &CustomResourceDefinition) -> Option<&str> {
    let storage = definition.spec.versions.iter().find(|version| version.storage);
    storage.map(|version| version.name.as_str())
}

fn migrating(definition: &CustomResourceDefinition) -> Option<&CustomResourceDefinitionCondition> {
    let conditions = definition.status.as_ref().and_then(|status| status.conditions.as_ref());
    conditions.into_iter().flatten().find(|condition| condition.type_ == MIGRATING)
}

/// Sets the CRD's condition and makes `stored` its only stored version. Writes only if that changes the CRD.
fn mark(
    definition: &CustomResourceDefinition,
    (state, reason, message): (&str, &str, &str),
    stored: Option<&str>,
    now: Timestamp,
) -> Option<Write> {
    let generation = definition.metadata.generation;
    let is_same = |old: &CustomResourceDefinitionCondition| {
        (old.status.as_str(), old.message.as_deref(), old.observed_generation)
            == (state, Some(message), generation)
    };
    if migrating(definition).is_some_and(is_same) {
        return None;
    }
    let mut status = definition.status.clone().unwrap_or_default();
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|condition| condition.type_ != MIGRATING);
    conditions.push(CustomResourceDefinitionCondition {
        type_: MIGRATING.into(),
        status: state.into(),
        reason: Some(reason.into()),
        message: Some(message.into()),
        observed_generation: generation,
        last_transition_time: Some(Time(now)),
    });
    if let Some(stored) = stored {
        status.stored_versions = Some(vec![stored.into()]);
    }
    let metadata =
        json!({ "uid": definition.uid(), "resourceVersion": definition.metadata.resource_version });
    let key = key_of::<CustomResourceDefinition>("", definition.name());
    Some(Write::merge_patch(key, "status", json!({ "metadata": metadata, "status": status })))
}

/// A condition that is true. [`set_conditions`] adds its transition time.
fn holding(kind: &str, reason: &str, message: String) -> Condition {
    Condition {
        type_: kind.into(),
        status: "True".into(),
        reason: reason.into(),
        message,
        observed_generation: None,
        last_transition_time: Time(Timestamp::default()),
    }
}

fn running(message: String) -> Condition {
    holding(RUNNING, "MigrationRunning", message)
}

fn failed(why: String) -> Condition {
    holding(FAILED, "StorageVersionMigrationFailed", why)
}

fn failure(migration: &StorageVersionMigration, why: String, now: Timestamp) -> Option<Write> {
    set_conditions(migration, [failed(why)], now)
}

/// Writes the conditions, if they have changed.
fn set_conditions(
    migration: &StorageVersionMigration,
    conditions: impl IntoIterator<Item = Condition>,
    now: Timestamp,
) -> Option<Write> {
    let mut migration = migration.clone();
    let status = migration.status.get_or_insert_default();
    let mut is_news = false;
    for condition in conditions {
        is_news |= condition::set(&mut status.conditions, condition, now);
    }
    is_news.then(|| Write::update_status(migration))
}

/// A message with the progress of a migration.
fn progress(walk: &Walk) -> String {
    let (left, total) = (walk.left, walk.total);
    let mut text = if left > 0 {
        format!("The migration is running, {left}/{total} objects not yet migrated")
    } else {
        format!("The migration is running, {total} objects verified migrated")
    };
    if let WalkState::Troubled(why) = &walk.state {
        text = format!("{text}; transient error: {why}");
    }
    text
}

fn unfit(info: &ResourceInfo) -> String {
    format!(
        "resource \"{}/{}, Resource={}\" does not support discovery operations: [{}]",
        info.group,
        info.version,
        info.plural,
        NEEDED_VERBS.join(" ")
    )
}
