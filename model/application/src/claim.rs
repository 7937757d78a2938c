//! The claim with an application's data, and its mounts.
//!
//! Each directory of the container is under its own path in `files`, so a later version can add directories to a claim
//! that has data.

use k8s_openapi::api::core::v1::{
    Affinity, Container, PersistentVolumeClaim, PodAffinityTerm, PodAntiAffinity, PodSpec, VolumeMount,
};
use serde_json::json;

use crate::{
    Storage, Version,
    manifest::{annotation, items, main_container, main_container_mut, retain, typed, volumes},
    names::{ApplicationName, CONTAINER},
};

/// The claim's annotation with the kept directories, as a JSON list. It outlives the application.
pub const PATHS: &str = "naru.dev/storage-paths";
/// The claim's annotation that names the [`STORE_PATHS`] whose only copy it has, with commas between them.
pub const STORES: &str = "naru.dev/storage-stores";
/// The stores that a patch can mount from a volume, with their paths.
pub const STORE_PATHS: [(&str, &str); 2] = [("sqlite", "/.naru/sqlite"), ("blobs", "/.naru/blobs")];
/// The size of a claim for which the spec names none.
pub const DEFAULT_SIZE: &str = "1Gi";

/// The name of the claim's volume in pods.
pub const VOLUME: &str = "naru-data";
const FILES_DIR: &str = "files/";

/// The claim that `storage` needs, without an owner. `None` if it keeps nothing.
pub fn manifest(name: &ApplicationName, storage: &Storage) -> Option<PersistentVolumeClaim> {
    if storage.paths.is_empty() {
        return None;
    }
    let size = storage.size.as_ref().map_or(DEFAULT_SIZE, |size| size.0.as_str());
    let mut metadata = name.metadata(&name.data_name());
    metadata.annotations = Some([(PATHS.to_owned(), json!(storage.paths).to_string())].into());
    Some(typed(json!({
        "metadata": metadata,
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } },
    })))
}

/// The directories in the claim's annotation [`PATHS`].
pub fn recorded_paths(claim: &PersistentVolumeClaim) -> Vec<String> {
    annotation(&claim.metadata, PATHS).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// The directories of the volume in which the paths of `storage` are kept.
pub fn kept_dirs(storage: &Storage) -> Vec<String> {
    storage.paths.iter().filter_map(|path| mount_at(path, VOLUME).sub_path).collect()
}

/// The paths at which the version's patch mounts volumes in the program's container.
pub fn patched_mounts(version: &Version) -> Vec<&str> {
    let Some(patch) = &version.pod_template_patch else { return Vec::new() };
    let main = items(&patch.0["spec"]["containers"]).filter(|container| container["name"] == CONTAINER);
    let mounts = main.flat_map(|container| items(&container["volumeMounts"]));
    mounts.filter_map(|mount| mount["mountPath"].as_str()).collect()
}

/// Those of `/.naru/sqlite` and `/.naru/blobs` at which the version's patch mounts a volume.
pub fn patched_stores(version: &Version) -> Vec<&'static str> {
    let patched = patched_mounts(version);
    let is_patched = |path: &&str| patched.iter().any(|mount| mount.trim_end_matches('/') == *path);
    STORE_PATHS.map(|(_, path)| path).into_iter().filter(is_patched).collect()
}

/// The program's mounts of the claim.
pub fn mounts<'a>(name: &ApplicationName, pod: &'a PodSpec) -> Vec<&'a VolumeMount> {
    let volume = claim_volume(name, pod);
    let all = main_container(pod).into_iter().flat_map(|container| container.volume_mounts.iter().flatten());
    all.filter(|mount| Some(mount.name.as_str()) == volume).collect()
}

/// The directories that an application's claim keeps for `container`, if that runs the program or one of its tasks.
pub fn kept_paths<'a>(pod: &PodSpec, container: &'a Container) -> Vec<&'a str> {
    let has_claim = container.name == CONTAINER
        && volumes(pod).any(|volume| volume.name == VOLUME && volume.persistent_volume_claim.is_some());
    let mounts = container.volume_mounts.iter().flatten();
    let kept = mounts.filter(|mount| has_claim && **mount == mount_at(&mount.mount_path, VOLUME));
    kept.map(|mount| mount.mount_path.as_str()).collect()
}

/// Whether two pods must never run at the same time, because they would write the same files.
pub fn is_exclusive(name: &ApplicationName, pod: &PodSpec) -> bool {
    !mounts(name, pod).is_empty()
}

/// Mounts the data of `storage`. A path at which the pod has a mount already stays as it is.
pub(crate) fn mount(name: &ApplicationName, storage: &Storage, pod: &mut PodSpec) {
    let existing = claim_volume(name, pod).map(str::to_owned);
    let volume = existing.as_deref().unwrap_or(VOLUME);
    let mut wanted: Vec<_> = storage.paths.iter().map(|path| mount_at(path, volume)).collect();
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
    set_anti_affinity(name, pod, must_be_alone);
}

/// Removes all that [`mount`] would add again. Mounts that a user has added or changed stay, with their volume.
pub(crate) fn unmount(name: &ApplicationName, pod: &mut PodSpec) {
    let standard: Vec<_> =
        mounts(name, pod).iter().map(|mount| mount_at(&mount.mount_path, VOLUME)).collect();
    let Some(container) = main_container_mut(pod).filter(|_| !standard.is_empty()) else { return };
    retain(&mut container.volume_mounts, |mount| !standard.contains(mount));
    let containers = pod.containers.iter().chain(pod.init_containers.iter().flatten());
    let mut rest = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    if !rest.any(|mount| mount.name == VOLUME) {
        retain(&mut pod.volumes, |volume| volume.name != VOLUME);
    }
    set_anti_affinity(name, pod, false);
}

/// Lets a task's pod run beside the application's. It prefers that node, because a volume may be attached to only one.
pub(crate) fn share(name: &ApplicationName, pod: &mut PodSpec) {
    if is_exclusive(name, pod) {
        set_anti_affinity(name, pod, false);
        let together = pod.affinity.get_or_insert_default().pod_affinity.get_or_insert_default();
        let terms = together.preferred_during_scheduling_ignored_during_execution.get_or_insert_default();
        terms.push(typed(json!({ "weight": 100, "podAffinityTerm": affinity_term(name) })));
    }
}

/// Selects the nodes of the application's pods.
fn affinity_term(name: &ApplicationName) -> PodAffinityTerm {
    typed(
        json!({ "labelSelector": { "matchLabels": name.labels() }, "topologyKey": "kubernetes.io/hostname" }),
    )
}

fn mount_at(path: &str, volume: &str) -> VolumeMount {
    VolumeMount {
        name: volume.into(),
        mount_path: path.into(),
        sub_path: Some(format!("{FILES_DIR}{}", path.trim_start_matches('/'))),
        ..VolumeMount::default()
    }
}

/// Makes pods wait for each other, also where no rollout orders them: a request may wake the application while its last
/// pod is still exiting.
fn set_anti_affinity(name: &ApplicationName, pod: &mut PodSpec, is_wanted: bool) {
    let term = affinity_term(name);
    let affinity = pod.affinity.get_or_insert_default();
    let apart = affinity.pod_anti_affinity.get_or_insert_default();
    let terms = &mut apart.required_during_scheduling_ignored_during_execution;
    retain(terms, |other| *other != term);
    if is_wanted {
        terms.get_or_insert_default().push(term);
    }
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
    fn kept_files_keep_pods_apart() {
        let web = ApplicationName::new("shop", "web").unwrap();
        let storage = Storage { paths: vec!["/var/db".into()], ..Storage::default() };
        let plain: PodSpec = typed(json!({ "containers": [{ "name": "main" }] }));
        let mut pod = plain.clone();
        mount(&web, &storage, &mut pod);
        assert_eq!(mounts(&web, &pod)[0].sub_path.as_deref(), Some("files/var/db"));
        assert!(pod.affinity.as_ref().unwrap().pod_anti_affinity.is_some());
        unmount(&web, &mut pod);
        assert_eq!(pod, plain);

        assert_eq!(recorded_paths(&manifest(&web, &storage).unwrap()), storage.paths);
        assert_eq!(manifest(&web, &Storage::default()), None);
    }
}
