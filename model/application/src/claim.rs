//! The claim with an application's data, and its mounts.
//!
//! One claim has it all: SQLite databases at its top, blobs in `blobs`, and each directory of the container under its
//! own path in `files`. So a later version can add directories to a claim that has data.

use k8s_openapi::api::core::v1::{
    Affinity, PersistentVolumeClaim, PodAffinity, PodAffinityTerm, PodAntiAffinity, PodSpec, VolumeMount,
};
use serde_json::json;

use crate::{
    Storage, Version,
    manifest::{annotation, items, main_container, main_container_mut, retain, typed, volumes},
    names::{ApplicationName, CONTAINER},
};

/// The claim's annotation with the kept directories, as a JSON list. It outlives the application.
pub const PATHS: &str = "naru.dev/storage-paths";
/// The claim's annotation that says whether it has the current databases and blobs: `sqlite`, `blobs`, both with a comma,
/// or neither. Claims of earlier builds lack it.
pub const STORES: &str = "naru.dev/storage-stores";
/// The size of a claim for which the spec names none.
pub const DEFAULT_SIZE: &str = "1Gi";

pub const SQLITE_PATH: &str = "/.naru/sqlite";
pub const BLOBS_PATH: &str = "/.naru/blobs";
const VOLUME: &str = "naru-data";
const FILES_DIR: &str = "files/";

/// The claim that `storage` needs, without an owner. `None` if it keeps nothing.
pub fn manifest(name: &ApplicationName, storage: &Storage) -> Option<PersistentVolumeClaim> {
    if !storage.has_stores() && storage.paths.is_empty() {
        return None;
    }
    let size = storage.size.as_ref().map_or(DEFAULT_SIZE, |size| size.0.as_str());
    let mut metadata = name.metadata(&name.data_name());
    let paths = (!storage.paths.is_empty()).then(|| (PATHS.to_owned(), json!(storage.paths).to_string()));
    metadata.annotations =
        Some(paths.into_iter().chain([(STORES.to_owned(), stores_text(storage))]).collect());
    Some(typed(json!({
        "metadata": metadata,
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } },
    })))
}

/// The directories in the claim's annotation [`PATHS`].
pub fn recorded_paths(claim: &PersistentVolumeClaim) -> Vec<String> {
    annotation(&claim.metadata, PATHS).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The value of the annotation [`STORES`] for `storage`.
pub fn stores_text(storage: &Storage) -> String {
    let stores = [storage.sqlite.then_some("sqlite"), storage.blobs.then_some("blobs")];
    stores.into_iter().flatten().collect::<Vec<_>>().join(",")
}

/// The claim's annotation [`STORES`], as a storage without directories. `None` if it is unknown.
pub fn recorded_stores(claim: &PersistentVolumeClaim) -> Option<Storage> {
    let text = annotation(&claim.metadata, STORES)?;
    let has = |store: &str| text.split(',').any(|item| item == store);
    Some(Storage { sqlite: has("sqlite"), blobs: has("blobs"), ..Storage::default() })
}

/// The paths at which the version's patch mounts volumes in the program's container.
pub fn patched_mounts(version: &Version) -> Vec<&str> {
    let Some(patch) = &version.pod_template_patch else { return Vec::new() };
    let main = items(&patch.0["spec"]["containers"]).filter(|container| container["name"] == CONTAINER);
    let mounts = main.flat_map(|container| items(&container["volumeMounts"]));
    mounts.filter_map(|mount| mount["mountPath"].as_str()).collect()
}

/// Those of [`SQLITE_PATH`] and [`BLOBS_PATH`] at which the version's patch mounts a volume.
pub fn patched_stores(version: &Version) -> Vec<&'static str> {
    let patched = patched_mounts(version);
    let is_patched = |path: &&str| patched.iter().any(|mount| mount.trim_end_matches('/') == *path);
    [SQLITE_PATH, BLOBS_PATH].into_iter().filter(is_patched).collect()
}

/// The program's mounts of the claim.
pub fn mounts<'a>(name: &ApplicationName, pod: &'a PodSpec) -> Vec<&'a VolumeMount> {
    let volume = claim_volume(name, pod);
    let all = main_container(pod).into_iter().flat_map(|container| container.volume_mounts.iter().flatten());
    all.filter(|mount| Some(mount.name.as_str()) == volume).collect()
}

/// Whether two pods must never run at the same time. Naru's SQLite and blobs can be shared; a program's own files may
/// not.
pub fn is_exclusive(name: &ApplicationName, pod: &PodSpec) -> bool {
    mounts(name, pod)
        .iter()
        .any(|mount| mount.sub_path.as_ref().is_some_and(|path| path.starts_with(FILES_DIR)))
}

/// Mounts the data of `storage`. A path at which the pod has a mount already stays as it is.
pub(crate) fn mount(name: &ApplicationName, storage: &Storage, pod: &mut PodSpec) {
    let existing = claim_volume(name, pod).map(str::to_owned);
    let mut wanted = mounts_for(storage, existing.as_deref().unwrap_or(VOLUME));
    let Some(container) = main_container_mut(pod).filter(|_| !wanted.is_empty()) else { return };
    let present = container.volume_mounts.get_or_insert_default();
    wanted.retain(|new| present.iter().all(|old| old.mount_path != new.mount_path));
    let needs_volume = existing.is_none() && !wanted.is_empty();
    present.extend(wanted);
    if needs_volume {
        let volume = json!({ "name": VOLUME, "persistentVolumeClaim": { "claimName": name.data_name() } });
        pod.volumes.get_or_insert_default().push(typed(volume));
    }
    let must_be_alone = is_exclusive(name, pod);
    set_affinity(name, pod, !must_be_alone, must_be_alone);
}

/// Adds to `storage` the data that the pod has in the places of this module.
pub(crate) fn add_mounted(name: &ApplicationName, pod: &PodSpec, storage: &mut Storage) {
    for mount in mounts(name, pod) {
        let path = &mount.mount_path;
        match path.as_str() {
            _ if mount.sub_path != sub_path(path) => {}
            SQLITE_PATH => storage.sqlite = true,
            BLOBS_PATH => storage.blobs = true,
            _ if storage.paths.contains(path) => {}
            _ => storage.paths.push(path.clone()),
        }
    }
}

/// Removes all that [`mount`] would add again. Mounts that a user has added or changed stay, with their volume.
pub(crate) fn unmount(name: &ApplicationName, pod: &mut PodSpec) {
    let mut storage = Storage::default();
    add_mounted(name, pod, &mut storage);
    let standard = mounts_for(&storage, VOLUME);
    let Some(container) = main_container_mut(pod).filter(|_| !standard.is_empty()) else { return };
    retain(&mut container.volume_mounts, |mount| !standard.contains(mount));
    let containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    let mut rest = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    if !rest.any(|mount| mount.name == VOLUME) {
        retain(&mut pod.volumes, |volume| volume.name != VOLUME);
    }
    set_affinity(name, pod, false, false);
}

fn mounts_for(storage: &Storage, volume: &str) -> Vec<VolumeMount> {
    let stores = [(storage.sqlite, SQLITE_PATH), (storage.blobs, BLOBS_PATH)];
    let stores = stores.into_iter().filter_map(|(is_kept, path)| is_kept.then_some(path));
    let mount_at = |path: &str| VolumeMount {
        name: volume.into(),
        mount_path: path.into(),
        sub_path: sub_path(path),
        ..VolumeMount::default()
    };
    stores.chain(storage.paths.iter().map(String::as_str)).map(mount_at).collect()
}

/// The claim's directory for a path of the container. `None` is its top.
fn sub_path(path: &str) -> Option<String> {
    match path {
        SQLITE_PATH => None,
        BLOBS_PATH => Some("blobs".into()),
        path => Some(format!("{FILES_DIR}{}", path.trim_start_matches('/'))),
    }
}

/// Pods that share the claim must be on one node. Those that must not share it wait for each other, also where no rollout
/// orders them: a request may wake the application while its last pod is still exiting.
fn set_affinity(name: &ApplicationName, pod: &mut PodSpec, is_together: bool, is_apart: bool) {
    let term: PodAffinityTerm = typed(json!({
        "labelSelector": { "matchLabels": name.labels() },
        "topologyKey": "kubernetes.io/hostname",
    }));
    let set = |terms: &mut Option<Vec<PodAffinityTerm>>, is_wanted: bool| {
        retain(terms, |other| *other != term);
        if is_wanted {
            terms.get_or_insert_default().push(term.clone());
        }
    };
    let affinity = pod.affinity.get_or_insert_default();
    let together = affinity.pod_affinity.get_or_insert_default();
    set(&mut together.required_during_scheduling_ignored_during_execution, is_together);
    let apart = affinity.pod_anti_affinity.get_or_insert_default();
    set(&mut apart.required_during_scheduling_ignored_during_execution, is_apart);
    affinity.pod_affinity.take_if(|together| *together == PodAffinity::default());
    affinity.pod_anti_affinity.take_if(|apart| *apart == PodAntiAffinity::default());
    pod.affinity.take_if(|affinity| *affinity == Affinity::default());
}

/// The name of the pod's volume for the application's claim.
fn claim_volume<'a>(name: &ApplicationName, pod: &'a PodSpec) -> Option<&'a str> {
    let claim = name.data_name();
    let volume = volumes(pod).find(|volume| {
        volume.persistent_volume_claim.as_ref().is_some_and(|source| source.claim_name == claim)
    });
    volume.map(|volume| volume.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_data_keeps_pods_together_and_files_keep_them_apart() {
        let web = ApplicationName::new("shop", "web").unwrap();
        let stores = Storage { sqlite: true, blobs: true, ..Storage::default() };
        let files = Storage { paths: vec!["/var/db".into()], ..Storage::default() };
        for (storage, sub_paths, affinity) in [
            (stores, vec![None, Some("blobs")], "podAffinity"),
            (files, vec![Some("files/var/db")], "podAntiAffinity"),
        ] {
            let plain: PodSpec = typed(json!({ "containers": [{ "name": "main" }] }));
            let mut pod = plain.clone();
            mount(&web, &storage, &mut pod);
            let found: Vec<_> =
                mounts(&web, &pod).into_iter().map(|mount| mount.sub_path.as_deref()).collect();
            assert_eq!(found, sub_paths);
            assert_eq!(json!(pod.affinity).as_object().unwrap().keys().collect::<Vec<_>>(), [affinity]);
            let claim = manifest(&web, &storage).unwrap();
            assert_eq!(
                Storage { paths: recorded_paths(&claim), ..recorded_stores(&claim).unwrap() },
                storage
            );

            let mut mounted = Storage::default();
            add_mounted(&web, &pod, &mut mounted);
            assert_eq!(mounted, storage);
            unmount(&web, &mut pod);
            assert_eq!(pod, plain);
        }
        assert_eq!(manifest(&web, &Storage::default()), None);
    }
}
