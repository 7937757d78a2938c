//! The notes of `naru status` about data that is not replicated.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use naru_application::{
    Application,
    claim::{STORES, patched_stores},
    names::ApplicationName,
    volume::{BackupStatus, VolumeLock},
};
use naru_model::{
    Object as _,
    pod::{is_unreachable, node_name},
    storage::{DIRECTORY_PROVISIONER, PROVISIONER, SELECTED_NODE},
};

use super::objects::NamespaceObjects;

/// The node whose disk has the only copy of the data that the application keeps in its claim.
pub fn local_volume_node(
    objects: &NamespaceObjects,
    name: &ApplicationName,
    application: &Application,
) -> Option<String> {
    let claim = find(objects, name).filter(|claim| is_used(claim, application))?;
    let annotations = claim.metadata.annotations.as_ref()?;
    let is_local = annotations.get(PROVISIONER)? == DIRECTORY_PROVISIONER;
    annotations.get(SELECTED_NODE).filter(|_| is_local).cloned()
}

pub fn notes(objects: &NamespaceObjects, name: &ApplicationName, application: &Application) -> Vec<String> {
    let (claim, claim_name) = (find(objects, name), name.data_name());
    let Some(storage) = &application.spec.storage else {
        if claim.is_some_and(|claim| is_used(claim, application)) {
            let paths = patched_stores(&application.spec.version).join(" and ");
            return vec![format!(
                "its data in {paths} is in the claim {claim_name}: not replicated, and not in snapshots"
            )];
        }
        let unused = format!(
            "it does not use the claim {claim_name}: `kubectl delete pvc {claim_name} -n {}` deletes that",
            name.namespace
        );
        return claim.filter(|_| !is_mounted(objects, &claim_name)).map(|_| unused).into_iter().collect();
    };
    let backup = match (&storage.backup, claim.and_then(|claim| BackupStatus::of(claim).newest)) {
        (None, _) => "not in snapshots; add [backup] to naru.toml, or use `naru volume export`".into(),
        (Some(_), None) => "not backed up yet".into(),
        (Some(backup), Some(newest)) if !backup.copy && storage.paths.len() > 1 => {
            format!("backed up only as far as its dump command covers them, last at {}", newest.0)
        }
        (Some(_), Some(newest)) => format!("last backed up at {}", newest.0),
    };
    let mut notes = vec![format!(
        "its {} are in the claim {claim_name}: not replicated, and {backup}",
        storage.describe()
    )];
    notes.extend(
        stopped_for(objects, name).map(|operation| format!("it is stopped during {operation} of its volume")),
    );
    if storage.backup.is_some() && claim.is_some_and(|claim| BackupStatus::of(claim).error.is_some()) {
        // Unlike the problem, which alerts send out, the event has the dump's error output.
        let own =
            objects.warnings.iter().filter(|event| event.involved_object.uid == application.metadata.uid);
        let failures = own.filter(|event| event.reason.as_deref() == Some("BackupFailed"));
        let latest = failures.max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
        notes.extend(latest.and_then(|event| event.message.clone()));
    }
    notes.extend(local_volume_node(objects, name, application).map(|node| {
        if is_lost(objects, name, &node) {
            format!(
                "the node {node} has the only copy of that claim, and is lost or takes no pods: use `naru volume move` while \
                 it runs, or restore a backup with `naru volume import`"
            )
        } else {
            format!("its data is in a local volume of the node {node}, so it does not stay up if that host fails")
        }
    }));
    notes
}

/// Whether the claim has the application's directories, or its databases or blobs.
pub fn is_used(claim: &PersistentVolumeClaim, application: &Application) -> bool {
    let stores = claim.metadata.annotations.as_ref().and_then(|annotations| annotations.get(STORES));
    application.spec.storage.is_some() || stores.is_some_and(|stores| !stores.is_empty())
}

/// The operation on its volume for which the application is stopped, such as `a move`.
pub fn stopped_for(objects: &NamespaceObjects, name: &ApplicationName) -> Option<String> {
    VolumeLock::of(find(objects, name)?).filter(|lock| lock.stops_application).map(|lock| lock.operation)
}

pub fn find<'a>(objects: &'a NamespaceObjects, name: &ApplicationName) -> Option<&'a PersistentVolumeClaim> {
    let claim_name = name.data_name();
    objects.claims.iter().find(|claim| claim.name() == claim_name)
}

/// Whether any pod has the claim as a volume, as that of an earlier version may.
fn is_mounted(objects: &NamespaceObjects, claim_name: &str) -> bool {
    let volumes =
        objects.pods.iter().flat_map(|pod| &pod.spec).flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .filter_map(|volume| volume.persistent_volume_claim.as_ref())
        .any(|source| source.claim_name == claim_name)
}

/// Whether the node does not respond, or does not take a pod that can run nowhere else. Tenants cannot read nodes.
fn is_lost(objects: &NamespaceObjects, name: &ApplicationName, node: &str) -> bool {
    let lacks_node = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        (node_name(pod) == Some(node) && is_unreachable(pod))
            || conditions.any(|condition| condition.reason.as_deref() == Some("Unschedulable"))
    };
    objects.telemetry.unreachable_nodes.iter().any(|silent| silent == node)
        || objects
            .pods
            .iter()
            .any(|pod| ApplicationName::of(&pod.metadata).as_ref() == Some(name) && lacks_node(pod))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn the_lost_node_of_a_claim_is_named() {
        let web = ApplicationName::new("shop", "web").unwrap();
        let check = |spec: Value, reason: &str| {
            let annotations = json!({ PROVISIONER: DIRECTORY_PROVISIONER, SELECTED_NODE: "amber" });
            let claim = json!({ "metadata": { "name": "web-data", "annotations": annotations } });
            let conditions = json!([{ "type": "PodScheduled", "status": "False", "reason": reason }]);
            let pod = json!({ "metadata": web.metadata("web-1"), "status": { "conditions": conditions } });
            let objects = NamespaceObjects {
                claims: vec![from_value(claim).unwrap()],
                pods: vec![from_value(pod).unwrap()],
                ..NamespaceObjects::default()
            };
            notes(&objects, &web, &Application::new("shop", "web", from_value(spec).unwrap())).join("\n")
        };
        let kept = json!({ "storage": { "paths": ["/db"] } });
        let healthy = check(kept.clone(), "");
        assert!(healthy.contains("local volume of the node amber"), "{healthy}");
        assert!(
            check(kept, "Unschedulable")
                .contains("the node amber has the only copy of that claim, and is lost")
        );
        assert!(check(json!({}), "").starts_with("it does not use the claim web-data"));
    }

    #[test]
    fn a_claim_with_databases_is_not_called_unused() {
        let claim = json!({ "metadata": { "name": "web-data", "annotations": { STORES: "sqlite" } } });
        let objects =
            NamespaceObjects { claims: vec![from_value(claim).unwrap()], ..NamespaceObjects::default() };
        let main =
            json!({ "name": "main", "volumeMounts": [{ "name": "data", "mountPath": "/.naru/sqlite" }] });
        let spec = from_value(json!({ "podTemplatePatch": { "spec": { "containers": [main] } } })).unwrap();
        let notes = notes(
            &objects,
            &ApplicationName::new("shop", "web").unwrap(),
            &Application::new("shop", "web", spec),
        );
        assert!(
            notes.concat().starts_with("its data in /.naru/sqlite is in the claim web-data"),
            "{notes:?}"
        );
    }

    #[test]
    fn a_claim_that_a_pod_mounts_is_not_called_unused() {
        let volume = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "web-data" } });
        let objects = NamespaceObjects {
            claims: vec![from_value(json!({ "metadata": { "name": "web-data" } })).unwrap()],
            pods: vec![from_value(json!({ "spec": { "containers": [], "volumes": [volume] } })).unwrap()],
            ..NamespaceObjects::default()
        };
        let web = Application::new("shop", "web", from_value(json!({})).unwrap());
        assert_eq!(notes(&objects, &ApplicationName::new("shop", "web").unwrap(), &web).concat(), "");
    }
}
