//! The finalizer of Applications: stops all that runs, and then deletes the data or records that it is kept.
//!
//! **Invariant:** data is deleted only by `status.deletesData` and `status.deletion`, which the API server alone writes, after
//! checking the user's rights. A deletion that keeps the data always finishes, and so does any in a namespace that is deleted.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet},
        core::v1::{ConfigMap, Namespace, PersistentVolumeClaim, Secret, Service},
    },
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use naru_application::{
    Application, DataLayout, Deletion,
    conditions::{PROGRESSING, READY},
    data_users::{CLAIM, DataUsers, SECRET, Workloads},
    deletion::{EXIT_TIMEOUT, StoredData, data_record, deletes_data, is_awaited, is_record},
    names::{ApplicationName, FINALIZER},
    queue::Queue,
    task,
};
use naru_model::{Delete, Object as _, condition};
use naru_store::{Entry, Key};
use serde_json::json;

use super::{
    guest_data::{Inventories, Query},
    rollout::shortened,
    route::ROUTES,
};
use crate::{
    common::{emit_event, is_deleting},
    framework::{Action, Cache, Change, ClusterView, Event, Plan, Reconciler, Write, key_of, resource_of},
    garbage::ORPHAN,
};

/// The interval for what no change of an object announces: a store that is back, and a pod that is overdue.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Finishes the deletion of each Application that has the [`FINALIZER`].
pub struct Deletions {
    /// Without them, all data is kept.
    pub inventories: Option<Arc<Inventories>>,
}

/// The decisions of one reconcile.
struct Finalization<'a> {
    application: &'a Application,
    name: ApplicationName,
    deletion: &'a Deletion,
    view: ClusterView<'a>,
    plan: Plan,
}

impl Reconciler for Deletions {
    type Object = Application;

    fn name(&self) -> &'static str {
        "application-deletion-controller"
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let meta = &change.entry.meta;
        if change.is::<Application>()
            && change.is_deleted
            && let Some(inventories) = &self.inventories
        {
            inventories.forget(&meta.uid);
        }
        if change.is::<Namespace>() && meta.deletion_timestamp.is_some() {
            let applications = cache.entries(&resource_of::<Application>(), Some(&meta.name));
            applications.for_each(|entry| enqueue(entry.key.clone()));
        }
        if let Some(name) = application_of(change.entry) {
            let key = key_of::<Application>(&meta.namespace, name);
            if cache.entry(&key).is_some_and(|entry| entry.meta.deletion_timestamp.is_some()) {
                enqueue(key);
            }
        }
    }

    fn reconcile(&self, application: &Application, view: &ClusterView<'_>) -> Plan {
        let has =
            |wanted: &str| application.metadata.finalizers.iter().flatten().any(|found| found == wanted);
        if !is_deleting(application) || !has(FINALIZER) {
            return Plan::nothing();
        }
        let namespace = view.cache.entry(&key_of::<Namespace>("", application.namespace()));
        let is_moot = has(ORPHAN) || namespace.is_some_and(|entry| entry.meta.deletion_timestamp.is_some());
        let deletion = application.status.as_ref().and_then(|status| status.deletion.as_ref());
        let Some(deletion) = deletion.filter(|_| !is_moot) else {
            let mut plan = Plan::nothing();
            plan.then([remove_finalizer(application)]);
            return plan;
        };
        let name =
            ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
        let mut finalization =
            Finalization { application, name, deletion, view: *view, plan: Plan::nothing() };
        finalization.decide(self.inventories.as_ref());
        finalization.plan
    }

    /// Workers mostly wait for the stores.
    fn concurrency(&self) -> usize {
        32
    }
}

impl<'a> Finalization<'a> {
    fn decide(&mut self, inventories: Option<&Arc<Inventories>>) {
        let (application, now) = (self.application, self.view.now);
        let began = application.metadata.deletion_timestamp.as_ref().map_or(now, |time| time.0);
        let is_overdue = !deletes_data(application) && self.view.remaining(began, EXIT_TIMEOUT).is_zero();
        if !is_overdue && self.stop() {
            return;
        }
        let Some(inventories) = inventories.filter(|_| self.deletion.has_run || deletes_data(application))
        else {
            return self.finish(true);
        };
        let Some(inventory) = inventories.known(application.uid()) else {
            return inventories.query(application, Query::All, now, &mut self.plan);
        };
        match &inventory.data {
            Ok(data) if deletes_data(application) => self.delete_data(self.own(data), inventories),
            Ok(data) => {
                self.finish(
                    !self.own(data).is_empty() || !self.labelled(&resource_of::<Secret>()).is_empty(),
                );
            }
            Err(error) if deletes_data(application) => {
                let delay = self.view.remaining(inventory.requested_at, RETRY_INTERVAL);
                self.report(&format!("its data is not deleted yet: {error}"));
                if delay.is_zero() {
                    inventories.query(application, Query::All, now, &mut self.plan);
                }
                self.plan.requeue_after(delay);
            }
            Err(_) => self.finish(true),
        }
    }

    /// Deletes all that is not data. Returns whether something may still run.
    fn stop(&mut self) -> bool {
        let (cache, uid) = (self.view.cache, self.application.uid());
        // A schedule would go on adding messages.
        let resources =
            [ROUTES.into(), resource_of::<Queue>(), resource_of::<Service>(), resource_of::<Deployment>()];
        let running: Vec<_> = resources.iter().flat_map(|resource| self.labelled(resource)).collect();
        let mut config_maps = self.labelled(&resource_of::<ConfigMap>());
        config_maps.retain(|entry| !is_record(&self.name, entry.key.name()));
        // The garbage collector would wait for the Application to be gone, while its tasks go on writing.
        let jobs = cache.owned_by(uid).filter(|entry| {
            entry.key.resource() == "jobs.batch" && application_of(entry) == Some(self.name.name.as_str())
        });
        let jobs: Vec<_> = jobs.filter(|entry| entry.meta.namespace == self.name.namespace).collect();
        let doomed = running.iter().chain(&config_maps).chain(&jobs);
        let deletions: Vec<_> = doomed.filter_map(|entry| delete(entry)).collect();

        let pods = cache.pods_in(&self.name.namespace).filter(|pod| {
            application_of(&pod.entry) == Some(self.name.name.as_str())
                && pod.pod().is_none_or(|pod| is_awaited(&pod, self.view.now))
        });
        let sets = self.labelled(&resource_of::<ReplicaSet>());
        let objects = running.iter().chain(&sets).map(|entry| entry.key.clone());
        let awaited = objects.chain(pods.map(|pod| pod.entry.key.clone())).next();
        if deletions.is_empty() {
            let Some(key) = awaited else { return false };
            self.report(&format!("waiting for the deletion of {}/{}", key.resource(), key.name()));
        } else if let Some(error) = self.view.lasting_failure {
            self.report(&error.to_string());
        }
        self.plan.then(deletions);
        self.plan.requeue_after(RETRY_INTERVAL);
        true
    }

    /// The part of `data` that is the application's.
    fn own(&self, data: &StoredData) -> StoredData {
        let mut own = self.deletion.own(data.clone());
        // Anybody may give a Queue such a name.
        own.queues.retain(|queue| {
            let object = self.view.cache.entry(&key_of::<Queue>(&self.name.namespace, queue));
            object.is_none_or(|object| self.is_labelled(object))
        });
        own
    }

    fn delete_data(&mut self, mut data: StoredData, inventories: &Arc<Inventories>) {
        let (application, users) = (self.application, self.users());
        let claims = self.labelled(&resource_of::<PersistentVolumeClaim>());
        let secrets = self.labelled(&resource_of::<Secret>());
        let objects = claims.iter().map(|claim| (CLAIM, claim.meta.name.clone()));
        let objects: Vec<_> =
            objects.chain(secrets.iter().map(|secret| (SECRET, secret.meta.name.clone()))).collect();
        if let Err(error) = users.check_unshared(self.deletion.has_run || !data.is_empty(), &objects) {
            self.warn(format!("{error}, so all of its data is kept"));
            return self.finish(true);
        }
        let (shared, unshared): (Vec<_>, Vec<_>) =
            data.stores.into_iter().partition(|store| users.of_store(store).is_some());
        data.stores = unshared;
        if !data.is_empty() {
            let rest = StoredData { stores: shared, ..StoredData::default() };
            return inventories.query(
                application,
                Query::Delete { data, rest },
                self.view.now,
                &mut self.plan,
            );
        }
        if let Some(error) = self.view.lasting_failure {
            self.report(&error.to_string());
        }
        // Secrets may encrypt the data, so they are deleted after it.
        self.plan.then(claims.iter().filter_map(|claim| delete(claim)));
        self.plan.then(secrets.iter().filter_map(|secret| delete(secret)));
        if !shared.is_empty() {
            self.warn(format!(
                "other workloads use the key-value stores {}, which are kept",
                shared.join(", ")
            ));
        }
        self.finish(!shared.is_empty());
    }

    fn users(&self) -> DataUsers {
        let (cache, namespace) = (self.view.cache, Some(self.name.namespace.as_str()));
        let workloads = Workloads {
            applications: cache.list(namespace).collect(),
            deployments: cache.list(namespace).collect(),
            stateful_sets: cache.list(namespace).collect(),
            daemon_sets: cache.list(namespace).collect(),
            jobs: cache.list(namespace).collect(),
            cron_jobs: cache.list(namespace).collect(),
            pods: cache.list(namespace).collect(),
        };
        DataUsers::new(&self.name, &workloads)
    }

    /// Leaves the records of the data if any is kept, and removes the finalizer.
    fn finish(&mut self, is_data_kept: bool) {
        let (cache, name) = (self.view.cache, self.name.clone());
        let record = |record: String| cache.entry(&key_of::<ConfigMap>(&name.namespace, &record));
        if !(is_data_kept && self.deletion.has_run) {
            // Left alone, the first record would make the older stores those of the next application.
            for entry in [name.data_name(), name.older_stores()].into_iter().filter_map(record) {
                let write = delete(entry).filter(|_| self.is_labelled(entry));
                self.plan.then(write);
            }
        } else if let Some(write) = self.data_record() {
            // A full quota must not prevent a deletion.
            let failure = self.view.last_failure;
            match failure.filter(|error| error.code() == 403 || self.view.lasting_failure.is_some()) {
                Some(error) => {
                    self.warn(format!("a later `naru delete --data` will not find its data: {error}"));
                }
                None => self.plan.then([Write { is_remembered: true, ..write }]),
            }
        }
        self.plan.then([remove_finalizer(self.application)]);
    }

    /// The write that makes the record of the data current, unless it is.
    fn data_record(&self) -> Option<Write> {
        let stored = self.view.cache.get::<ConfigMap>(&self.name.namespace, &self.name.data_name());
        let layout = DataLayout::new(Some(self.application), stored.as_deref());
        let wanted = data_record(&self.name, &layout);
        let Some(stored) = stored else { return Some(Write::create(wanted)) };
        let is_outdated = ApplicationName::of(&stored.metadata).as_ref() == Some(&self.name)
            && DataLayout::new(None, Some(&stored)) != layout;
        is_outdated.then(|| Write::update(ConfigMap { data: wanted.data, ..(*stored).clone() }))
    }

    /// Says in the condition `Ready` what the deletion waits for.
    fn report(&mut self, problem: &str) {
        let mut application = self.application.clone();
        let ready = Condition {
            type_: READY.into(),
            status: "False".into(),
            reason: PROGRESSING.into(),
            message: shortened(&format!("it is being deleted: {problem}")),
            observed_generation: application.metadata.generation,
            last_transition_time: Time(self.view.now),
        };
        let status = application.status.get_or_insert_default();
        let mut conditions = Some(std::mem::take(&mut status.conditions));
        condition::set(&mut conditions, ready, self.view.now);
        status.conditions = conditions.unwrap_or_default();
        status.observed_generation = application.metadata.generation;
        if application.status != self.application.status {
            self.plan.then([Write::update_status(application)]);
        }
    }

    fn warn(&mut self, message: String) {
        self.plan.then([emit_event(self.application, Event::warning("DataKept", message))]);
    }

    fn labelled(&self, resource: &str) -> Vec<&'a Arc<Entry>> {
        let entries = self.view.cache.entries(resource, Some(&self.name.namespace));
        entries.filter(|entry| self.is_labelled(entry)).collect()
    }

    fn is_labelled(&self, entry: &Entry) -> bool {
        ApplicationName::in_labels(&entry.meta.labels) == Some(self.name.name.as_str())
    }
}

/// The name of the application to which the object, or its task, belongs by its labels.
fn application_of(entry: &Entry) -> Option<&str> {
    ApplicationName::in_labels(&entry.meta.labels).or_else(|| task::application_in(&entry.meta.labels))
}

/// `None` if the object is being deleted already.
fn delete(entry: &Entry) -> Option<Write> {
    let options = Delete {
        uid: Some(entry.meta.uid.clone()),
        propagation_policy: Some("Background".into()),
        ..Delete::default()
    };
    entry.meta.deletion_timestamp.is_none().then(|| Action::Delete { key: entry.key.clone(), options }.into())
}

fn remove_finalizer(application: &Application) -> Write {
    let metadata = &application.metadata;
    let others: Vec<_> = metadata.finalizers.iter().flatten().filter(|other| *other != FINALIZER).collect();
    let others = (!others.is_empty()).then_some(others);
    let metadata =
        json!({ "uid": metadata.uid, "resourceVersion": metadata.resource_version, "finalizers": others });
    let key = key_of::<Application>(application.namespace(), application.name());
    Write::merge_patch(key, "", json!({ "metadata": metadata }))
}
