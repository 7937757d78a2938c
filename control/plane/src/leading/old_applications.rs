//! Converts Applications with `storage.sqlite` or `storage.blobs`, from a store of format 1 or a snapshot up to format 4.
//!
//! Their pods had the claim at `/.naru/sqlite` and `/.naru/blobs`. Each version now gets these mounts from its
//! `podTemplatePatch`, so the data stays where it is. This comes before the controllers, whose first write would drop the
//! old fields, and it goes to the store, since the API cannot change a spec together with its history.

use std::time::Duration;

use naru_application::{
    claim::{STORE_PATHS, STORES, VOLUME},
    names::{ApplicationName, CONTAINER},
};
use naru_store::{Change, Draft, Entry, Key, Op, Precondition, Scope, Snapshot, Store, Term};
use serde_json::{Value, json};

const APPLICATIONS: &str = "applications.naru.dev";
const CLAIMS: &str = "persistentvolumeclaims";
const RETRY: Duration = Duration::from_secs(1);

/// Returns false if this member stops leading in `term` before all are converted.
pub(super) async fn convert_all(store: &Store, term: Term) -> bool {
    let writer = store.while_leading(term);
    loop {
        let view = store.snapshot();
        let transactions: Vec<_> =
            view.range(&Scope::all(APPLICATIONS), None).filter_map(|entry| writes(&entry, &view)).collect();
        let mut failure = None;
        for ops in transactions {
            failure = writer.transact(ops).await.err().or(failure);
        }
        let Some(error) = failure else { return true };
        tracing::warn!(%error, "cannot convert an Application of an earlier Naru; will retry");
        if tokio::time::timeout(RETRY, store.lost(term)).await.is_ok() {
            return false;
        }
    }
}

/// The writes of an Application and its claim. `None` if it has none of the old fields.
fn writes(entry: &Entry, view: &Snapshot) -> Option<Vec<Op>> {
    // Each new leader gets here for all Applications, so it parses only the likely ones.
    let text = str::from_utf8(&entry.json).ok()?;
    if !text.contains(r#""sqlite":true"#) && !text.contains(r#""blobs":true"#) {
        return None;
    }
    let name = ApplicationName { namespace: entry.key.namespace().into(), name: entry.key.name().into() };
    let stored_claim = view.get(&Key::new(CLAIMS, &name.namespace, &name.data_name()));
    let mut claim = stored_claim.as_ref().and_then(|claim| serde_json::from_slice::<Value>(&claim.json).ok());
    let mut application: Value = serde_json::from_str(text).ok()?;
    convert(&name, &mut application, claim.as_mut())?;
    let put = |entry: &Entry, object: &Value| Op {
        key: entry.key.clone(),
        precondition: Precondition::At(entry.revision),
        change: Change::Put(Draft::from_value(object).expect("it was a stored object")),
    };
    let claim_write = stored_claim.zip(claim).map(|(entry, claim)| put(&entry, &claim));
    Some([put(entry, &application)].into_iter().chain(claim_write).collect())
}

/// `None` if there is nothing to convert.
fn convert(name: &ApplicationName, application: &mut Value, claim: Option<&mut Value>) -> Option<()> {
    // A finished move to the replicated stores was recorded in either place, and could leave the spec as it was.
    let is_moved = application["status"]["move"]["state"] == "Done"
        || claim.as_ref().is_some_and(|claim| claim["metadata"]["annotations"][STORES] == "");
    let storage = application.pointer_mut("/spec/storage")?.as_object_mut()?;
    let mut stores = STORE_PATHS.to_vec();
    stores.retain(|(store, _)| storage.remove(*store) == Some(Value::Bool(true)));
    if stores.is_empty() {
        return None;
    }
    if is_moved {
        stores.clear();
    }
    storage.remove("move");
    let has_files = storage.get("paths").is_some_and(|paths| paths.get(0).is_some());
    if !has_files {
        application["spec"].as_object_mut()?.remove("storage");
    }
    if let Some(claim) = claim {
        let names: Vec<_> = stores.iter().map(|(store, _)| *store).collect();
        claim["metadata"]["annotations"][STORES] = names.join(",").into();
    }
    if !stores.is_empty() {
        mount(name, &stores, has_files, &mut application["spec"]);
        let history = application.pointer_mut("/status/history").and_then(Value::as_array_mut);
        for record in history.into_iter().flatten() {
            mount(name, &stores, has_files, &mut record["version"]);
        }
    }
    Some(())
}

/// Adds the claim to a version's patch. A mount that the patch has already stays, as it did before.
fn mount(name: &ApplicationName, stores: &[(&str, &str)], has_files: bool, version: &mut Value) {
    let pod = &mut version["podTemplatePatch"]["spec"];
    let volume = json!({ "name": VOLUME, "persistentVolumeClaim": { "claimName": name.data_name() } });
    let volume = find_or_add(&mut pod["volumes"], "/persistentVolumeClaim/claimName", volume)["name"].clone();
    let container = find_or_add(&mut pod["containers"], "/name", json!({ "name": CONTAINER }));
    for (store, path) in stores {
        let mut mount = json!({ "name": volume, "mountPath": path });
        // The databases are at the top of the claim.
        if *store == "blobs" {
            mount["subPath"] = "blobs".into();
        }
        find_or_add(&mut container["volumeMounts"], "/mountPath", mount);
    }
    // Pods that share the claim must be on one node. With kept files, there is only one at a time.
    if !has_files {
        let selector = json!({ "matchLabels": name.labels() });
        let term = json!({ "labelSelector": selector, "topologyKey": "kubernetes.io/hostname" });
        let terms = &mut pod["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"];
        find_or_add(terms, "", term);
    }
}

/// The item of `list` that equals `item` at the JSON pointer `key`. If there is none, `item` is added.
fn find_or_add<'a>(list: &'a mut Value, key: &str, item: Value) -> &'a mut Value {
    if !list.is_array() {
        *list = json!([]);
    }
    let items = list.as_array_mut().expect("it is an array");
    let index = items.iter().position(|other| other.pointer(key) == item.pointer(key)).unwrap_or_else(|| {
        items.push(item);
        items.len() - 1
    });
    &mut items[index]
}

#[cfg(test)]
mod tests {
    use naru_application::{Application, claim::patched_stores};

    use super::*;

    fn converted(mut application: Value, recorded: &str) -> (Value, Value) {
        let mut claim = json!({ "metadata": { "annotations": { STORES: recorded } } });
        let name = ApplicationName::new("shop", "web").unwrap();
        convert(&name, &mut application, Some(&mut claim)).unwrap();
        assert_eq!(convert(&name, &mut application.clone(), None), None);
        (application, claim["metadata"]["annotations"][STORES].take())
    }

    #[test]
    fn every_version_mounts_the_claim_beside_its_own_patch() {
        let patch = json!({ "spec": { "containers": [{ "name": "main", "workingDir": "/app" }] } });
        let storage = json!({ "sqlite": true, "blobs": true, "size": "2Gi" });
        let old = json!({
            "spec": { "image": "web:2", "podTemplatePatch": patch, "storage": storage },
            "status": { "history": [{ "number": 1, "version": { "image": "web:1" } }] },
        });
        let (new, recorded) = converted(old, "sqlite,blobs");
        let mounts = json!([
            { "name": "naru-data", "mountPath": "/.naru/sqlite" },
            { "name": "naru-data", "mountPath": "/.naru/blobs", "subPath": "blobs" },
        ]);
        assert_eq!(
            new["spec"]["podTemplatePatch"]["spec"]["containers"],
            json!([{ "name": "main", "workingDir": "/app", "volumeMounts": mounts }])
        );
        assert_eq!(recorded, "sqlite,blobs");
        let new: Application = serde_json::from_value(new).unwrap();
        assert_eq!(new.spec.storage, None);
        assert_eq!(
            patched_stores(&new.status.unwrap().history[0].version),
            ["/.naru/sqlite", "/.naru/blobs"]
        );
    }

    #[test]
    fn data_that_has_been_moved_is_not_hidden_by_its_old_copy() {
        let spec = json!({ "storage": { "sqlite": true, "move": "now", "paths": ["/files"] } });
        for (state, recorded) in [("Done", "sqlite"), ("", "")] {
            let old = json!({ "spec": spec, "status": { "move": { "state": state } } });
            let (new, recorded) = converted(old, recorded);
            assert_eq!((&new["spec"], recorded), (&json!({ "storage": { "paths": ["/files"] } }), json!("")));
        }
    }
}
