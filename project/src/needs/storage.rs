//! Decides what an application keeps in its claim. SQLite databases and blobs need none: they are in the data store.
//!
//! **Invariant:** data that the current spec or a left-over claim keeps stays kept. Only `--unset storage.paths` drops any.

use std::path::Path;

use anyhow::{bail, ensure};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use naru_application::{
    ApplicationSpec, Exposure, ProgramKind, Storage, VolumeBackup,
    claim::{patched_mounts, recorded_paths},
};
use naru_model::quantity::Quantity;
use serde_json::{Value, json};

use super::{Target, merge::Merged};
use crate::program::DataUse;

/// The directory that is reserved for SQLite databases and blobs.
const WASM_PATH: &str = "/.naru";

/// `compose_volumes` are the image's `VOLUME`s that come from a Compose file. `default_volume` is one more directory to keep.
pub fn fit(
    merged: &mut Merged,
    compose_volumes: &[String],
    default_volume: Option<&str>,
    target: &Target<'_>,
) -> anyhow::Result<()> {
    let name = &target.name.name;
    let claim = target.existing.and_then(|existing| existing.claim.as_ref());
    let application = target.existing.and_then(|existing| existing.application.as_ref());
    let left_over = claim.filter(|_| application.is_none());
    let mut storage = match left_over {
        Some(claim) => Storage { paths: recorded_paths(claim), ..Storage::default() },
        None => application.and_then(|current| current.spec.storage.clone()).unwrap_or_default(),
    };
    let backup = merged.spec.storage.take().and_then(|storage| storage.backup);
    storage.backup = backup.filter(|backup| *backup != VolumeBackup::default() && target.existing.is_some());
    ensure!(
        storage.backup.as_ref().is_none_or(|backup| backup.copy == backup.dump.is_empty()),
        "a backup is either a dump or a copy: leave `backup.dump` or `backup.copy` out of naru.toml"
    );
    if merged.unset.contains("storage.paths") {
        storage.paths.clear();
    }
    if merged.given.get("storage.enabled") == Some(&json!(false)) {
        let origin = merged.origin("storage.enabled");
        if let Some(key) =
            ["storage.size", "storage.paths"].iter().find(|key| merged.given.contains_key(**key))
        {
            bail!("{name} is to get no storage, by {origin}: leave out that, or {}", merged.origin(key));
        }
        if uses_data_store(target.data_use) {
            merged.notes.push(format!(
                "{origin} concerns only a VOLUME: {name} keeps its SQLite databases and blobs"
            ));
        }
    } else {
        add_paths(&mut storage, default_volume.map(String::from));
        add_needs(&mut storage, merged, compose_volumes, target)?;
    }
    if let Some(size) = merged.given.get("storage.size").and_then(Value::as_str) {
        storage.size = Some(checked_size(size.parse()?, claim, merged, target)?.into());
    }
    let kept = storage.describe();
    let claim_name = target.name.data_name();
    if kept.is_empty() {
        ensure!(
            storage.backup.is_none(),
            "{name} has no volume, and snapshots have its other data: leave [backup] out of naru.toml"
        );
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
        check_replicas(&merged.spec, target)?;
        merged.notes.push(match &storage.backup {
            Some(backup) => format!(
                "the claim {claim_name} has the {kept}: servers with --snapshot-interval {}, and `naru status {name}` shows \
                 the last backup",
                if backup.copy { "stop the application to copy it" } else { "save its dump" }
            ),
            None => format!(
                "the claim {claim_name} has the only copy of the {kept}: back it up with [backup] in naru.toml, or with \
                 `naru volume export`"
            ),
        });
    }
    merged.spec.storage = Some(storage);
    Ok(())
}

/// Whether the program is known to have databases or blobs.
pub fn uses_data_store(data_use: &DataUse) -> bool {
    matches!(data_use, DataUse::Wasm { sqlite, blobs, .. } if *sqlite || *blobs)
        || matches!(data_use, DataUse::Workerd(_))
}

pub fn named_paths(merged: &Merged) -> impl Iterator<Item = &str> {
    merged
        .given
        .get("storage.paths")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

/// Adds the directories that the settings name, and those of the image's `VOLUME`s.
fn add_needs(
    storage: &mut Storage,
    merged: &mut Merged,
    compose_volumes: &[String],
    target: &Target<'_>,
) -> anyhow::Result<()> {
    let name = &target.name.name;
    let (reserved, files): (Vec<_>, Vec<_>) =
        named_paths(merged).map(String::from).partition(|path| path == WASM_PATH);
    // The size may be meant for the claim of the deployed application.
    let is_session = target.existing.is_none();
    ensure!(
        reserved.is_empty(),
        "SQLite databases and blobs are replicated, and need no claim: leave {WASM_PATH} out of {}",
        merged.origin("storage.paths")
    );
    ensure!(
        files.is_empty() || !matches!(target.data_use, DataUse::Wasm { is_spin: true, .. }),
        "{name} is a Spin application, whose components see no volumes: leave out {}",
        merged.origin("storage.paths")
    );
    if files.is_empty() && !is_session {
        check_image_is_read(target)?;
    }
    add_paths(storage, files);

    // The patch may give a directory a volume of the user's own.
    let patched = patched_mounts(&merged.spec.version);
    let has_own_volume = !patched.is_empty();
    if let DataUse::Wasm { volumes, .. } | DataUse::Linux { volumes, .. } = target.data_use {
        let is_needed = |path: &&String| {
            !patched.iter().chain(&[WASM_PATH]).any(|mount| Path::new(path).starts_with(mount))
        };
        let count = storage.paths.len();
        add_paths(storage, volumes.iter().filter(is_needed).cloned());
        // A first claim would limit a deployed application to one replica, and stop it for each rollout.
        if target.current().is_some()
            && count == 0
            && !storage.paths.is_empty()
            && storage.paths.iter().all(|path| compose_volumes.contains(path))
            && !merged.given.contains_key("storage.size")
        {
            let paths = std::mem::take(&mut storage.paths);
            merged.warn(format!(
                "{name} was deployed without a claim, so the volumes of its Compose file are not kept: to keep them, with one \
                 replica that stops for each deployment, give --storage-path {}; or set `storage.enabled = false` in naru.toml",
                paths.join(" --storage-path ")
            ));
        }
        let (old, new) = storage.paths.split_at(count);
        let is_left =
            |path: &&String| !volumes.contains(path) && named_paths(merged).all(|named| named != *path);
        if let Some((old, new)) = old.iter().find(is_left).zip(new.first()) {
            merged.warn(format!(
                "this image's VOLUME {new} is new to {name}, and the files in {old} stay there: move them if the \
                 program now looks in {new}"
            ));
        }
    }
    if !storage.paths.is_empty() || is_session {
        return Ok(());
    }
    ensure!(
        !merged.given.contains_key("storage.size"),
        "{name} has no VOLUME that is known, and SQLite databases and blobs need no claim: name a directory with \
         --storage-path, or leave out {}",
        merged.origin("storage.size")
    );
    // Such a server is usually a database. Its pod may be lost without a command that could ask.
    let is_tcp_server =
        matches!(target.data_use, DataUse::Linux { .. }) && merged.spec.expose == Some(Exposure::Tcp);
    ensure!(
        !is_tcp_server || has_own_volume,
        "the image has no VOLUME, so {name} would lose its files whenever its pod is replaced: keep them with --storage-path, \
         or give --no-storage if it writes none that must last"
    );
    Ok(())
}

/// Refuses an image whose `VOLUME`s are unknown. The directories that are kept already may not be those of this image.
fn check_image_is_read(target: &Target<'_>) -> anyhow::Result<()> {
    let reason = match target.data_use {
        DataUse::Unknown { reason } => reason,
        // An uploaded image never changes, and was read when it was uploaded.
        DataUse::WasmImage if !is_known_image(target) => "an uploaded image cannot be downloaded",
        DataUse::Wasm { .. } | DataUse::WasmImage | DataUse::Linux { .. } | DataUse::Workerd(_) => {
            return Ok(());
        }
    };
    bail!(
        "cannot read the image of {} ({reason}), so its files might not be kept: check its name and your login, and try \
         again; if only the nodes can read it, name the directories to keep with --storage-path, or give --no-storage",
        target.name.name
    )
}

/// Whether the application has the image now, or an earlier version of the same kind of WebAssembly had it.
fn is_known_image(target: &Target<'_>) -> bool {
    let Some(application) = target.existing.and_then(|existing| existing.application.as_ref()) else {
        return false;
    };
    let current = &application.spec.version;
    let mut history = application.status.iter().flat_map(|status| &status.history);
    current.image == target.image
        || (current.program.unwrap_or_default() != ProgramKind::Process
            && history.any(|record| {
                record.version.image == target.image && record.version.program == current.program
            }))
}

/// Adds those of `paths` that are in no kept directory.
fn add_paths(storage: &mut Storage, paths: impl IntoIterator<Item = String>) {
    for path in paths {
        if !storage.paths.iter().any(|kept| Path::new(&path).starts_with(kept)) {
            storage.paths.push(path);
        }
    }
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

fn check_replicas(spec: &ApplicationSpec, target: &Target<'_>) -> anyhow::Result<()> {
    let name = &target.name.name;
    ensure!(
        spec.max_replicas.is_none(),
        "two pods must not write the files in the claim of {name}, so it can have no autoscaler: remove `max-replicas` \
         from naru.toml"
    );
    ensure!(
        spec.replicas <= Some(1),
        "two pods must not write the files in the claim of {name}, so it can have one replica only: give --replicas 1, or \
         --no-storage if its VOLUME need not last"
    );
    Ok(())
}
