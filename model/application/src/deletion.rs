//! The rules for the data that the deletion of an application removes or keeps.
//!
//! Stores and databases have only names. Two ConfigMaps therefore record whose they are: [`data_record`] and
//! [`older_stores_record`].
//!
//! **Invariant:** `status.deletesData` is true only by [`update_policy`]. An annotation alone, as in a copied manifest or as an
//! older server has stored it without checking the user's rights, deletes nothing.

use std::time::Duration;

use k8s_openapi::{
    api::core::v1::{ConfigMap, Pod},
    jiff::Timestamp,
};
use naru_model::{Object as _, pod::is_unreachable};
use serde_json::json;

use crate::{
    Application, DataLayout, Deletion, VersionState, data_layout,
    manifest::annotation,
    names::{ApplicationName, DELETE_DATA},
    task,
};

/// How long pods may take to exit: twice the default grace period.
pub const EXIT_TIMEOUT: Duration = Duration::from_mins(1);
/// The key of [`older_stores_record`], with one store on each line.
const OLDER_STORES: &str = "stores";

/// The data in the cluster's stores that has an application's name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredData {
    /// The key-value stores that have keys.
    pub stores: Vec<String>,
    /// The labels of the SQLite databases.
    pub databases: Vec<String>,
    /// The containers of the blob store.
    pub containers: Vec<String>,
    /// The queues that have messages.
    pub queues: Vec<String>,
}

impl StoredData {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The kinds of data that exist apart from key-value stores, for a message.
    pub fn replicated_kinds(&self) -> impl Iterator<Item = &'static str> + use<> {
        let kinds = [
            (!self.databases.is_empty(), "SQLite databases"),
            (!self.containers.is_empty(), "blobs"),
            (!self.queues.is_empty(), "messages"),
        ];
        kinds.into_iter().filter_map(|(exists, kind)| exists.then_some(kind))
    }
}

impl Deletion {
    /// Finds out which data belongs to the application. `config_maps` are those with its labels.
    pub fn new(
        name: &ApplicationName,
        application: Option<&Application>,
        config_maps: &[ConfigMap],
        has_deployment: bool,
    ) -> Self {
        let status = application.and_then(|application| application.status.as_ref());
        // The deletion removes the objects from which this was read.
        if let Some(begun) = status.and_then(|status| status.deletion.clone()) {
            return begun;
        }
        let find = |wanted: String| config_maps.iter().find(|map| map.name() == wanted);
        // An Application whose name was taken has never had the store of that name.
        let has_started = status.into_iter().flat_map(|status| &status.history).any(|record| {
            record.release.is_some() || record.has_served() || record.state == VersionState::Failed
        });
        let older = find(name.older_stores()).and_then(|record| record.data.as_ref()?.get(OLDER_STORES));
        Self {
            has_run: has_started || has_deployment || find(name.data_name()).is_some(),
            older_stores: older.into_iter().flat_map(|text| text.lines()).map(str::to_owned).collect(),
        }
    }

    /// The part of `data` that is the application's. One that has never run has only what `naru db import` has given it.
    pub fn own(&self, mut data: StoredData) -> StoredData {
        if !self.has_run {
            return StoredData { databases: data.databases, ..StoredData::default() };
        }
        data.stores.retain(|store| !self.older_stores.contains(store));
        data
    }
}

/// Whether the API server has accepted that the application's deletion includes its data.
pub fn deletes_data(application: &Application) -> bool {
    application.status.as_ref().is_some_and(|status| status.deletes_data)
}

/// Whether the application has the annotation [`DELETE_DATA`], and whether that names this very object.
pub fn is_annotation_valid(application: &Application) -> Option<bool> {
    annotation(&application.metadata, DELETE_DATA).map(|uid| uid == application.uid())
}

/// Makes `status.deletesData` follow the annotation in an update. Admission checks the rights of a user who turns it on.
///
/// A new spec shows that the application is still wanted, and so withdraws an earlier request.
pub fn update_policy(new: &mut Application, old: &Application) {
    let is_requested = annotation(&new.metadata, DELETE_DATA) == Some(old.uid());
    let is_new = is_annotation_valid(old) != Some(true) && old.metadata.deletion_timestamp.is_none();
    let is_accepted = is_requested && (is_new || (deletes_data(old) && new.spec == old.spec));
    if is_accepted != deletes_data(new) {
        new.status.get_or_insert_default().deletes_data = is_accepted;
    }
    if is_requested && !is_accepted {
        new.metadata.annotations.get_or_insert_default().remove(DELETE_DATA);
        new.metadata.annotations.take_if(|all| all.is_empty());
    }
}

/// Whether a deletion waits for the pod, in which a request could still write. The pods of a lost node stay until it returns.
pub fn is_awaited(pod: &Pod, now: Timestamp) -> bool {
    // A task's pod is never ready, so its conditions do not show the loss of its node.
    let overdue = now - EXIT_TIMEOUT / 2;
    let is_lost_task = pod.metadata.labels.as_ref().and_then(task::application_in).is_some()
        && pod.metadata.deletion_timestamp.as_ref().is_some_and(|deadline| deadline.0 < overdue);
    !is_unreachable(pod) && !is_lost_task
}

/// Records that the data of this name is that of a deleted application.
pub fn data_record(name: &ApplicationName, layout: &DataLayout) -> ConfigMap {
    let mut record = record(name, &name.data_name(), "key-value-store", name.name.clone());
    if *layout != DataLayout::default() {
        record.data.get_or_insert_default().insert(data_layout::KEY.into(), json!(layout).to_string());
    }
    record
}

/// Records the key-value stores that had keys before the application took them over.
pub fn older_stores_record(name: &ApplicationName, stores: &[String]) -> ConfigMap {
    record(name, &name.older_stores(), OLDER_STORES, stores.join("\n"))
}

/// Whether this is the name of one of the two records.
pub fn is_record(name: &ApplicationName, config_map: &str) -> bool {
    config_map == name.data_name() || config_map == name.older_stores()
}

fn record(application: &ApplicationName, name: &str, key: &str, value: String) -> ConfigMap {
    let data = Some([(key.to_owned(), value)].into());
    ConfigMap { metadata: application.metadata(name), data, ..ConfigMap::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_annotation_with_the_own_uid_sets_the_policy() {
        let application = |annotation: Option<&str>, deletes_data: bool, image: &str| -> Application {
            let metadata =
                json!({ "uid": "own", "annotations": annotation.map(|uid| json!({ DELETE_DATA: uid })) });
            let status = json!({ "deletesData": deletes_data });
            serde_json::from_value(
                json!({ "metadata": metadata, "spec": { "image": image }, "status": status }),
            )
            .unwrap()
        };
        let check = |before: Option<&str>, was_accepted: bool, after: Option<&str>, image: &str| {
            let mut new = application(after, was_accepted, image);
            update_policy(&mut new, &application(before, was_accepted, "v1"));
            (deletes_data(&new), is_annotation_valid(&new))
        };
        let own = Some("own");
        assert_eq!(check(None, false, own, "v1"), (true, Some(true)));
        assert_eq!(check(own, true, own, "v1"), (true, Some(true)));
        assert_eq!(check(own, true, None, "v1"), (false, None));
        assert_eq!(check(own, true, own, "v2"), (false, None));
        assert_eq!(check(None, false, Some("original"), "v1"), (false, Some(false)));
        // An older server has stored the annotation.
        assert_eq!(check(own, false, own, "v1"), (false, None));
    }
}
