//! Decides what an application keeps in its claim.
//!
//! **Invariant:** data that the current spec or a left-over claim keeps stays kept. Only `--unset storage.paths` drops any.

use std::path::Path;

use anyhow::{bail, ensure};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use naru_application::{ApplicationSpec, Exposure, Storage, claim::recorded_paths, names::CONTAINER};
use naru_model::quantity::Quantity;
use serde_json::{Value, json};

use super::{Target, merge::Merged};
use crate::program::DataUse;

/// The path that stands for the databases and blobs of a WebAssembly image.
const WASM_PATH: &str = "/.naru";

pub fn fit(merged: &mut Merged, target: &Target<'_>) -> anyhow::Result<()> {
    let name = &target.name.name;
    let claim = target.existing.and_then(|existing| existing.claim.as_ref());
    let left_over = claim.filter(|_| target.current().is_none());
    let mut storage = merged.spec.storage.take().unwrap_or_default();
    if merged.unset.contains("storage.paths") {
        storage.paths.clear();
    } else {
        add_paths(&mut storage, left_over.into_iter().flat_map(recorded_paths));
    }
    if merged.given.get("storage.enabled") == Some(&json!(false)) {
        let reason = format!("{name} is to get no storage, by {}", merged.origin("storage.enabled"));
        if let Some(key) = ["storage.size", "storage.paths", "migrations"]
            .iter()
            .find(|key| merged.given.contains_key(**key))
        {
            bail!("{reason}: leave out that, or {}", merged.origin(key));
        }
    } else {
        add_needs(&mut storage, merged, target, left_over.is_some())?;
    }
    if let Some(size) = merged.given.get("storage.size").and_then(Value::as_str) {
        storage.size = Some(checked_size(size.parse()?, claim, merged, target)?.into());
    }
    let kept = describe(&storage);
    let claim_name = target.name.data_name();
    if kept.is_empty() {
        if left_over.is_some() {
            merged.warn(format!(
                "the claim {claim_name} has data of an earlier {name}, which this one does not use"
            ));
        }
        return Ok(());
    }
    ensure!(
        claim.is_none_or(|claim| claim.metadata.deletion_timestamp.is_none()),
        "the claim {claim_name} is being deleted: deploy again when it is gone"
    );
    if target.existing.is_some() {
        check_replicas(&storage, &merged.spec, name)?;
        merged
            .notes
            .push(format!("the claim {claim_name} has the only copy of the {kept}: snapshots leave it out"));
    }
    merged.spec.storage = Some(storage);
    Ok(())
}

/// Adds the data that the settings name, and the data that the program may write.
fn add_needs(
    storage: &mut Storage,
    merged: &mut Merged,
    target: &Target<'_>,
    has_left_over_claim: bool,
) -> anyhow::Result<()> {
    let name = &target.name.name;
    let named = merged.given.get("storage.paths").and_then(Value::as_array).into_iter().flatten();
    let (reserved, files): (Vec<_>, Vec<_>) =
        named.filter_map(Value::as_str).map(String::from).partition(|path| path == WASM_PATH);
    let is_for_wasm = !reserved.is_empty() || merged.spec.version.migrations.is_some();
    let has_size = merged.given.contains_key("storage.size");
    ensure!(
        files.is_empty() || !matches!(target.data_use, DataUse::Wasm { is_spin: true, .. }),
        "{name} is a Spin application, whose components see no volumes: leave out {}",
        merged.origin("storage.paths")
    );
    add_paths(storage, files);

    // The patch may give a directory a volume of the user's own.
    let patched = patched_mounts(&merged.spec);
    let is_patched = |path: &str| patched.iter().any(|mount| Path::new(path).starts_with(mount));
    let is_wanted = describe(storage).is_empty() && (has_size || has_left_over_claim);
    let (sqlite, blobs, volumes) = match target.data_use {
        DataUse::Wasm { sqlite, blobs, volumes, .. } => (*sqlite || is_for_wasm, *blobs, volumes.as_slice()),
        DataUse::Linux { volumes } => {
            ensure!(!is_for_wasm, "{name} is a Linux image: {WASM_PATH} is for WebAssembly");
            (false, false, volumes.as_slice())
        }
        DataUse::WasmImage => (is_for_wasm || is_wanted, is_for_wasm || is_wanted, [].as_slice()),
        DataUse::Unknown { reason } => {
            ensure!(
                is_for_wasm || !is_wanted,
                "cannot tell where the image of {name} keeps its data ({reason}): name the directory with --storage-path, \
                 which is {WASM_PATH} for WebAssembly"
            );
            (is_for_wasm, is_for_wasm, [].as_slice())
        }
    };
    storage.sqlite |= sqlite && !is_patched("/.naru/sqlite");
    storage.blobs |= blobs && !is_patched("/.naru/blobs");
    let is_needed = |path: &&String| !is_patched(path) && !Path::new(path).starts_with(WASM_PATH);
    add_paths(storage, volumes.iter().filter(is_needed).cloned());

    if !describe(storage).is_empty() {
        return Ok(());
    }
    ensure!(
        !has_size,
        "{name} has no VOLUME, SQLite or blobs that a claim could keep: name a directory with --storage-path, or leave out {}",
        merged.origin("storage.size")
    );
    match target.data_use {
        _ if target.existing.is_none() => {}
        DataUse::Unknown { reason } => merged.warn(format!(
            "cannot tell whether the image stores data ({reason}); it keeps none without --storage-path"
        )),
        DataUse::WasmImage => {
            merged.warn(
                "cannot tell whether the image uses SQLite or blobs; it keeps none without --storage".into(),
            );
        }
        // Such a server is usually a database.
        DataUse::Linux { .. } if merged.spec.expose == Some(Exposure::Tcp) && patched.is_empty() => merged.warn(format!(
            "the image has no VOLUME, so {name} loses its files with each new version or secret: keep them with --storage-path"
        )),
        DataUse::Wasm { .. } | DataUse::Linux { .. } => {}
    }
    Ok(())
}

/// Adds those of `paths` that are in no kept directory.
fn add_paths(storage: &mut Storage, paths: impl IntoIterator<Item = String>) {
    for path in paths {
        if !storage.paths.iter().any(|kept| Path::new(&path).starts_with(kept)) {
            storage.paths.push(path);
        }
    }
}

/// The paths at which the patch of the pod template mounts volumes in the program's container.
fn patched_mounts(spec: &ApplicationSpec) -> Vec<String> {
    let Some(patch) = &spec.version.pod_template_patch else { return Vec::new() };
    let containers = patch.0["spec"]["containers"].as_array().into_iter().flatten();
    let main = containers.filter(|container| container["name"] == CONTAINER);
    let mounts = main.flat_map(|container| container["volumeMounts"].as_array().into_iter().flatten());
    mounts.filter_map(|mount| mount["mountPath"].as_str().map(String::from)).collect()
}

/// An existing claim keeps its size, because growth could not be undone.
fn checked_size(
    size: Quantity,
    claim: Option<&PersistentVolumeClaim>,
    merged: &Merged,
    target: &Target<'_>,
) -> anyhow::Result<Quantity> {
    let requests = claim.and_then(|claim| claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref());
    let current = requests.and_then(|requests| Quantity::try_from(requests.get("storage")?).ok());
    if let Some(current) = current.filter(|current| current.value() != size.value()) {
        bail!(
            "the claim {} has {current} already: enlarge it with kubectl, or leave out {}",
            target.name.data_name(),
            merged.origin("storage.size")
        );
    }
    Ok(size)
}

fn check_replicas(storage: &Storage, spec: &ApplicationSpec, name: &str) -> anyhow::Result<()> {
    let has_several = spec.replicas > Some(1);
    ensure!(
        !has_several || storage.paths.is_empty(),
        "two pods must not write the files in the claim of {name}, so it can have one replica only: give --replicas 1, or \
         --no-storage if its VOLUME need not last"
    );
    ensure!(
        !(has_several && storage.sqlite),
        "{name} uses SQLite, so it can have one replica only: give --replicas 1, or --no-storage if it only imports SQLite"
    );
    Ok(())
}

/// A list for a message, such as `SQLite databases and blobs`. Empty if nothing is kept.
fn describe(storage: &Storage) -> String {
    let stores = [(storage.sqlite, "SQLite databases"), (storage.blobs, "blobs")];
    let stores = stores.into_iter().filter(|(is_kept, _)| *is_kept).map(|(_, text)| text.to_owned());
    stores
        .chain(storage.paths.iter().map(|path| format!("files in {path}")))
        .collect::<Vec<_>>()
        .join(" and ")
}
