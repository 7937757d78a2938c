//! Judges the applications in a snapshot, one at a time, so that the time is linear in their number.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Event};
use naru_application::{
    names::{ApplicationName, Track},
    queue::Queue,
};
use naru_health::{ListedTrack, NamespaceObjects, WorkloadList, listed_tracks, stored};
use naru_model::{
    Object as _,
    telemetry::{Workload, workload_name},
    tenant,
};
use naru_store::{Entry, Key, Scope, Snapshot};
use serde::Deserialize;

/// The inputs of one list.
pub struct StatusInputs {
    pub snapshot: Snapshot,
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    pub workloads: Vec<Workload>,
    pub unreachable_nodes: Vec<String>,
    pub may_read_events: bool,
    pub now: Timestamp,
}

/// Most events are no warnings, and the store keeps this much of each decoded.
#[derive(Deserialize)]
struct EventType {
    r#type: String,
}

/// Objects by a namespace and a name.
type ByName<T> = HashMap<(String, String), T>;

impl StatusInputs {
    /// The rows in the order of `naru status`.
    pub fn judge(mut self) -> Vec<ListedTrack> {
        let (warnings, mut queues) = (self.warnings(), self.queues());
        let mut workloads: ByName<_> = (self.workloads.drain(..))
            .map(|workload| ((workload.namespace.clone(), workload.name.clone()), workload))
            .collect();
        let judge = |name: ApplicationName| {
            let key = |object: &str| (name.namespace.clone(), object.to_owned());
            let objects = stored::application_objects(&self.snapshot, &name);
            let traffic = [Track::Stable, Track::Canary].into_iter().filter_map(|track| {
                workloads.remove(&key(&workload_name("Deployment", &name.name_of(track))))
            });
            let pods = objects.pods.iter().map(|pod| key(pod.name()));
            let subjects = pods.chain([key(&name.name), key(&name.data_name())]);
            let events = subjects.filter_map(|subject| warnings.get(&subject)).flatten().cloned().collect();
            // Only an application that is gone needs its ConfigMaps, which can be large.
            let config_maps: Vec<ConfigMap> = if objects.applications.is_empty() {
                stored::labelled(&self.snapshot, "configmaps", &name)
            } else {
                Vec::new()
            };
            let namespace = self.snapshot.get(&Key::new("namespaces", "", &name.namespace));
            listed_tracks(&NamespaceObjects {
                queues: queues.remove(&key(&name.name)).unwrap_or_default(),
                config_maps: config_maps.into_iter().map(|map| map.metadata).collect(),
                telemetry: WorkloadList {
                    items: traffic.map(Into::into).collect(),
                    unreachable_nodes: self.unreachable_nodes.clone(),
                },
                warnings: events,
                is_suspended: namespace.is_some_and(|entry| tenant::is_suspended(&*entry.meta.labels)),
                read_at: self.now,
                ..objects
            })
        };
        self.names().into_iter().flat_map(judge).collect()
    }

    fn scope(&self, resource: &str) -> Scope {
        self.namespace.as_ref().map_or_else(|| Scope::all(resource), |name| Scope::namespace(resource, name))
    }

    /// The applications, including deleted ones that may have left data.
    fn names(&self) -> BTreeSet<ApplicationName> {
        let named =
            |namespace: &str, name: &str| ApplicationName { namespace: namespace.into(), name: name.into() };
        let applications = self.snapshot.range(&self.scope("applications.naru.dev"), None);
        let mut names: BTreeSet<_> =
            applications.map(|entry| named(&entry.meta.namespace, &entry.meta.name)).collect();
        for resource in ["persistentvolumeclaims", "configmaps"] {
            for entry in self.snapshot.range(&self.scope(resource), None) {
                let owner = ApplicationName::in_labels(&entry.meta.labels);
                names.extend(owner.map(|owner| named(&entry.meta.namespace, owner)));
            }
        }
        names
    }

    /// The warning events, by the name of their object.
    fn warnings(&self) -> ByName<Vec<Event>> {
        let mut warnings = ByName::<Vec<_>>::new();
        if !self.may_read_events {
            return warnings;
        }
        let is_warning =
            |entry: &Arc<Entry>| entry.brief::<EventType>().is_ok_and(|event| event.r#type == "Warning");
        for entry in self.snapshot.range(&self.scope("events"), None).filter(is_warning) {
            let Some(event) = stored::decode::<Event>(&entry) else { continue };
            let subject = event.involved_object.name.clone().unwrap_or_default();
            warnings.entry((entry.meta.namespace.clone(), subject)).or_default().push(event);
        }
        warnings
    }

    /// The Queues, by the name of their application.
    fn queues(&self) -> ByName<Vec<Queue>> {
        let mut queues = ByName::<Vec<_>>::new();
        for entry in self.snapshot.range(&self.scope("queues.naru.dev"), None) {
            if let Some(owner) = ApplicationName::in_labels(&entry.meta.labels) {
                queues
                    .entry((entry.meta.namespace.clone(), owner.into()))
                    .or_default()
                    .extend(stored::decode(&entry));
            }
        }
        queues
    }
}
