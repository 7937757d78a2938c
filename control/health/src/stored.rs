//! Finds an application's objects in a snapshot of the store, for those who judge all applications one at a time.

use naru_application::{Application, names::ApplicationName};
use naru_model::Object;
use naru_store::{Entry, IndexBucket, Key, Scope, Snapshot};

use super::objects::NamespaceObjects;

/// The Application with its Deployments, pods and claims.
pub fn application_objects(snapshot: &Snapshot, name: &ApplicationName) -> NamespaceObjects {
    let entry = snapshot.get(&Key::new("applications.naru.dev", &name.namespace, &name.name));
    NamespaceObjects {
        applications: Vec::from_iter(entry.and_then(|entry| decode::<Application>(&entry))),
        deployments: labelled(snapshot, "deployments.apps", name),
        pods: labelled(snapshot, "pods", name),
        claims: labelled(snapshot, "persistentvolumeclaims", name),
        ..NamespaceObjects::default()
    }
}

/// The objects of `resource` that have the application's labels.
pub fn labelled<T: Object>(snapshot: &Snapshot, resource: &str, name: &ApplicationName) -> Vec<T> {
    snapshot
        .range_in(&Scope::namespace(resource, &name.namespace), None, IndexBucket::for_labels(&name.labels()))
        .filter(|entry| ApplicationName::in_labels(&entry.meta.labels) == Some(name.name.as_str()))
        .filter_map(|entry| decode(&entry))
        .collect()
}

/// Bypasses the store's cache, which would otherwise keep all idle objects decoded.
pub fn decode<T: Object>(entry: &Entry) -> Option<T> {
    serde_json::from_slice(&entry.plain_json()).ok()
}
