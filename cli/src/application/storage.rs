//! Decides what an application keeps in its claim, and mounts that in the pod template.
//!
//! One claim has it all: SQLite databases at its top, blobs in `blobs`, and each directory of the container under its
//! own path in `files`. So a later version can add any of them to a claim that has data.

use std::path::Path;

use anyhow::{bail, ensure};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PodAffinity, PodAffinityTerm, PodAntiAffinity, PodTemplateSpec, VolumeMount,
};
use serde_json::json;

use super::{
    objects::{Application, CONTAINER, typed},
    version::main_container,
};
use crate::program::DataUse;

/// The value of `--storage-path` that stands for the databases and blobs of a WebAssembly image.
const WASM_PATH: &str = "/.naru";
const SQLITE_PATH: &str = "/.naru/sqlite";
const BLOBS_PATH: &str = "/.naru/blobs";
const VOLUME: &str = "naru-data";
const FILES_DIR: &str = "files/";
/// The claim's annotation with the kept directories, as a JSON list.
const PATHS: &str = "naru.dev/storage-paths";

/// Something that a claim keeps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    Sqlite,
    Blobs,
    /// A directory of the container, by its absolute path.
    Files(String),
}

/// The storage that the program and the flags request.
pub struct StorageRequest<'a> {
    pub data_use: &'a DataUse,
    /// Whether `--storage` is given.
    pub has_storage_flag: bool,
    /// Whether the application has a claim, which a deleted one may have left.
    pub has_claim: bool,
    pub paths: &'a [String],
    pub has_migrations: bool,
    pub no_storage: bool,
}

impl Data {
    /// The data that the template keeps in the application's claim.
    pub fn of(application: &Application, template: &PodTemplateSpec) -> Vec<Self> {
        let volume = claim_volume(application, template);
        let data = |mount: &VolumeMount| match mount.mount_path.as_str() {
            SQLITE_PATH => Self::Sqlite,
            BLOBS_PATH => Self::Blobs,
            path => Self::Files(path.into()),
        };
        mounts(template).filter(|mount| Some(&mount.name) == volume).map(data).collect()
    }

    /// A list for a message, such as `SQLite databases and blobs`.
    pub fn describe(all: &[Self]) -> String {
        let describe = |data: &Self| match data {
            Self::Sqlite => "SQLite databases".into(),
            Self::Blobs => "blobs".into(),
            Self::Files(path) => format!("files in {path}"),
        };
        all.iter().map(describe).collect::<Vec<_>>().join(" and ")
    }

    fn path(&self) -> &str {
        match self {
            Self::Sqlite => SQLITE_PATH,
            Self::Blobs => BLOBS_PATH,
            Self::Files(path) => path,
        }
    }

    fn mount(&self, volume: &str) -> VolumeMount {
        let sub_path = match self {
            Self::Sqlite => None,
            Self::Blobs => Some("blobs".into()),
            Self::Files(path) => Some(format!("{FILES_DIR}{}", path.trim_start_matches('/'))),
        };
        VolumeMount {
            name: volume.into(),
            mount_path: self.path().into(),
            sub_path,
            ..VolumeMount::default()
        }
    }
}

impl StorageRequest<'_> {
    /// Adds the mounts that the template lacks.
    pub fn apply(&self, application: &Application, template: &mut PodTemplateSpec) -> anyhow::Result<()> {
        let wanted = self.wanted(application, template)?;
        keep(application, template, wanted)
    }

    /// A warning if the program of `template` may write data that no volume keeps.
    pub fn warning(&self, application: &Application, template: &PodTemplateSpec) -> Option<String> {
        if let DataUse::Linux { volumes } | DataUse::Wasm { volumes, .. } = self.data_use {
            let lost: Vec<_> = unmounted(volumes, template).map(String::as_str).collect();
            if let Some(first) = lost.first() {
                return Some(format!(
                    "the image's VOLUME {} has no claim, so its files are lost whenever {} sleeps or restarts: keep \
                     them with --storage-path {first}",
                    lost.join(", "),
                    application.name
                ));
            }
        }
        match self.data_use {
            DataUse::Wasm { sqlite: false, blobs: false, is_spin: false, .. }
                if Data::of(application, template) == [Data::Sqlite] && !self.has_migrations =>
            {
                Some("the program imports neither SQLite nor blobs; its files are kept only with --storage-path".into())
            }
            _ if self.no_storage || !Data::of(application, template).is_empty() => None,
            DataUse::Unknown { reason } => Some(format!(
                "cannot tell whether the image stores data ({reason}); it keeps none without --storage-path"
            )),
            DataUse::WasmImage => Some(
                "cannot tell whether the image uses SQLite or blobs; it keeps none without --storage".into(),
            ),
            DataUse::Wasm { .. } | DataUse::Linux { .. } => None,
        }
    }

    fn wanted(&self, application: &Application, template: &PodTemplateSpec) -> anyhow::Result<Vec<Data>> {
        let name = &application.name;
        let wants_claim = self.has_storage_flag || self.has_claim;
        let mut files: Vec<_> =
            self.paths.iter().filter(|path| *path != WASM_PATH).cloned().map(Data::Files).collect();
        let is_for_wasm = self.has_migrations || files.len() < self.paths.len();
        match self.data_use {
            _ if self.no_storage => Ok(Vec::new()),
            DataUse::Wasm { is_spin: true, .. } if !files.is_empty() => {
                bail!(
                    "{name} is a Spin application, whose components see no volumes: leave out --storage-path"
                )
            }
            &DataUse::Wasm { sqlite, blobs, ref volumes, .. } => {
                // A claim that exists for SQLite or blobs is no request to keep files, which would rule out canaries.
                let wants_volumes =
                    self.has_storage_flag || (self.has_claim && !(sqlite || blobs || is_for_wasm));
                if wants_volumes && files.is_empty() && !is_exclusive(application, template) {
                    files.extend(unmounted(volumes, template).cloned().map(Data::Files));
                }
                let has_other_use = blobs || !files.is_empty() || is_exclusive(application, template);
                let sqlite = sqlite || is_for_wasm || (wants_claim && !has_other_use);
                let stores = sqlite.then_some(Data::Sqlite).into_iter().chain(blobs.then_some(Data::Blobs));
                Ok(stores.chain(files).collect())
            }
            DataUse::Linux { .. } if is_for_wasm => {
                bail!("{name} is a Linux image: --migrations and {WASM_PATH} are for WebAssembly")
            }
            DataUse::WasmImage | DataUse::Unknown { .. } if is_for_wasm => {
                Ok([Data::Sqlite, Data::Blobs].into_iter().chain(files).collect())
            }
            _ if !files.is_empty() || !wants_claim => Ok(files),
            DataUse::WasmImage => Ok(vec![Data::Sqlite, Data::Blobs]),
            _ if is_exclusive(application, template) => Ok(Vec::new()),
            DataUse::Linux { volumes } => {
                ensure!(
                    !volumes.is_empty(),
                    "the image of {name} has no VOLUME at which to mount the claim: name the directory with \
                     --storage-path, or give --no-storage"
                );
                Ok(unmounted(volumes, template).cloned().map(Data::Files).collect())
            }
            DataUse::Unknown { reason } => {
                ensure!(
                    Data::of(application, template).contains(&Data::Blobs),
                    "cannot tell where the image of {name} keeps its data ({reason}): name the directory with \
                     --storage-path, which is {WASM_PATH} for WebAssembly"
                );
                Ok(Vec::new())
            }
        }
    }
}

/// Mounts `data` from the claim. A path at which the template has a mount already stays as it is.
pub fn keep(
    application: &Application,
    template: &mut PodTemplateSpec,
    mut data: Vec<Data>,
) -> anyhow::Result<()> {
    data.retain(|data| mounts(template).all(|mount| mount.mount_path != data.path()));
    if data.is_empty() {
        return Ok(());
    }
    let volume = claim_volume(application, template).cloned();
    let pod = template.spec.get_or_insert_default();
    if volume.is_none() {
        let claim =
            json!({ "name": VOLUME, "persistentVolumeClaim": { "claimName": application.data_name() } });
        pod.volumes.get_or_insert_default().push(typed(claim));
    }
    let mounts = main_container(pod)?.volume_mounts.get_or_insert_default();
    mounts.extend(data.iter().map(|data| data.mount(volume.as_deref().unwrap_or(VOLUME))));
    set_affinity(application, template);
    Ok(())
}

/// Records on the claim which directories it keeps, for a deployment after the application's deletion.
pub fn record_paths(claim: &mut PersistentVolumeClaim, data: &[Data]) {
    let paths: Vec<_> = data.iter().filter(|data| matches!(data, Data::Files(_))).map(Data::path).collect();
    if !paths.is_empty() {
        claim.metadata.annotations.get_or_insert_default().insert(PATHS.into(), json!(paths).to_string());
    }
}

/// The paths of [`record_paths`].
pub fn recorded_paths(claim: &PersistentVolumeClaim) -> Vec<String> {
    let text = claim.metadata.annotations.as_ref().and_then(|all| all.get(PATHS));
    text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Whether two pods must never run at the same time. Naru's SQLite and blobs can be shared; a program's own files may
/// not.
pub fn is_exclusive(application: &Application, template: &PodTemplateSpec) -> bool {
    let volume = claim_volume(application, template);
    mounts(template).any(|mount| Some(&mount.name) == volume && is_of_files(mount))
}

/// Pods that share the claim must be on one node. Those that must not share it wait for each other, also where no rollout
/// orders them: a request may wake the application while its last pod is still exiting.
fn set_affinity(application: &Application, template: &mut PodTemplateSpec) {
    let term: PodAffinityTerm = typed(json!({
        "labelSelector": { "matchLabels": application.labels() },
        "topologyKey": "kubernetes.io/hostname",
    }));
    let is_exclusive = is_exclusive(application, template);
    let affinity = template.spec.get_or_insert_default().affinity.get_or_insert_default();
    let set = |terms: &mut Option<Vec<PodAffinityTerm>>, is_wanted: bool| {
        let others = terms.take().into_iter().flatten().filter(|other| *other != term);
        let all: Vec<_> = others.chain(is_wanted.then(|| term.clone())).collect();
        *terms = (!all.is_empty()).then_some(all);
    };
    let together = affinity.pod_affinity.get_or_insert_default();
    set(&mut together.required_during_scheduling_ignored_during_execution, !is_exclusive);
    let apart = affinity.pod_anti_affinity.get_or_insert_default();
    set(&mut apart.required_during_scheduling_ignored_during_execution, is_exclusive);
    affinity.pod_affinity.take_if(|together| *together == PodAffinity::default());
    affinity.pod_anti_affinity.take_if(|apart| *apart == PodAntiAffinity::default());
}

fn is_of_files(mount: &VolumeMount) -> bool {
    mount.sub_path.as_ref().is_some_and(|path| path.starts_with(FILES_DIR))
}

/// Those of an image's `volumes` that are in no mount.
fn unmounted<'a>(volumes: &'a [String], template: &'a PodTemplateSpec) -> impl Iterator<Item = &'a String> {
    volumes
        .iter()
        .filter(|path| !mounts(template).any(|mount| Path::new(path).starts_with(&mount.mount_path)))
}

/// The name of the template's volume for the application's claim.
fn claim_volume<'a>(application: &Application, template: &'a PodTemplateSpec) -> Option<&'a String> {
    let mut volumes = template.spec.iter().flat_map(|pod| pod.volumes.iter().flatten());
    let claim = application.data_name();
    let volume = volumes.find(|volume| {
        volume.persistent_volume_claim.as_ref().is_some_and(|source| source.claim_name == claim)
    });
    volume.map(|volume| &volume.name)
}

fn mounts(template: &PodTemplateSpec) -> impl Iterator<Item = &VolumeMount> {
    let containers = template.spec.iter().flat_map(|pod| &pod.containers);
    let main = containers.filter(|container| container.name == CONTAINER);
    main.flat_map(|container| container.volume_mounts.iter().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::Trigger;

    /// Deploys one version after the other, each with `--storage` or with paths. Returns what the last one keeps, with its
    /// warning, or the error.
    fn deploy(versions: &[(&DataUse, bool, &[&str])]) -> String {
        let web = Application::new("shop", "web").unwrap();
        let (mut template, mut warning) = (web.first_deployment().spec.template, None);
        for &(data_use, has_storage_flag, paths) in versions {
            let paths: Vec<_> = paths.iter().map(ToString::to_string).collect();
            let request = StorageRequest {
                data_use,
                has_storage_flag,
                has_claim: !Data::of(&web, &template).is_empty(),
                paths: &paths,
                has_migrations: false,
                no_storage: false,
            };
            if let Err(error) = request.apply(&web, &mut template) {
                return error.to_string();
            }
            let once = template.clone();
            request.apply(&web, &mut template).unwrap();
            assert_eq!(template, once, "the same flags make no new version");
            warning = request.warning(&web, &template);
        }
        let (data, pod) = (Data::of(&web, &template), template.spec.as_ref().unwrap());
        let affinity = pod.affinity.clone().unwrap_or_default();
        let is_exclusive = is_exclusive(&web, &template);
        assert_eq!(affinity.pod_anti_affinity.is_some(), is_exclusive);
        assert_eq!(affinity.pod_affinity.is_some(), !is_exclusive && !data.is_empty());
        Data::describe(&data) + &warning.map(|warning| format!("; {warning}")).unwrap_or_default()
    }

    #[test]
    fn webassembly_keeps_what_it_can_import() {
        let imports = |sqlite, blobs| DataUse::Wasm {
            sqlite,
            blobs,
            is_spin: false,
            volumes: Vec::new(),
            trigger: Trigger::Http,
        };
        assert_eq!(deploy(&[(&imports(false, false), false, &[])]), "");
        assert_eq!(deploy(&[(&imports(false, true), false, &[])]), "blobs");
        let both = "SQLite databases and blobs";
        assert_eq!(deploy(&[(&imports(true, false), false, &[]), (&imports(false, true), true, &[])]), both);
        assert_eq!(deploy(&[(&DataUse::WasmImage, true, &[])]), both);
        assert!(deploy(&[(&DataUse::WasmImage, false, &[])]).starts_with("; cannot tell whether"));
    }

    #[test]
    fn webassembly_keeps_files_only_in_the_named_paths() {
        let command = DataUse::Wasm {
            sqlite: false,
            blobs: false,
            is_spin: false,
            volumes: Vec::new(),
            trigger: Trigger::Http,
        };
        assert_eq!(deploy(&[(&command, false, &["/data"]), (&command, true, &[])]), "files in /data");
        assert!(deploy(&[(&command, true, &[])]).ends_with("its files are kept only with --storage-path"));
        let spin = DataUse::Wasm {
            sqlite: true,
            blobs: false,
            is_spin: true,
            volumes: Vec::new(),
            trigger: Trigger::Http,
        };
        assert!(deploy(&[(&spin, true, &["/data"])]).contains("see no volumes"));
    }

    #[test]
    fn a_webassembly_image_keeps_its_volumes_or_gets_a_warning() {
        let image = |sqlite| DataUse::Wasm {
            sqlite,
            blobs: false,
            is_spin: false,
            volumes: vec!["/a".into()],
            trigger: Trigger::Http,
        };
        let (plain, sqlite) = (image(false), image(true));
        assert_eq!(deploy(&[(&plain, true, &[]), (&plain, false, &[])]), "files in /a");
        assert!(deploy(&[(&plain, false, &[])]).starts_with("; the image's VOLUME /a has no claim"));
        assert_eq!(deploy(&[(&sqlite, true, &[])]), "SQLite databases and files in /a");
        let twice = deploy(&[(&sqlite, false, &[]), (&sqlite, false, &[])]);
        assert!(twice.starts_with("SQLite databases; the image's VOLUME /a has no claim"), "{twice}");
    }

    #[test]
    fn a_linux_image_keeps_its_volumes_or_the_named_paths() {
        let two = DataUse::Linux { volumes: vec!["/a".into(), "/b/c".into()] };
        assert_eq!(deploy(&[(&two, true, &[])]), "files in /a and files in /b/c");
        assert!(deploy(&[(&two, false, &[])]).starts_with("; the image's VOLUME /a, /b/c has no claim"));
        let named = deploy(&[(&two, false, &["/b"]), (&two, true, &[])]);
        assert!(named.starts_with("files in /b; the image's VOLUME /a has no claim"), "{named}");
        assert!(deploy(&[(&DataUse::Linux { volumes: Vec::new() }, true, &[])]).contains("has no VOLUME"));
        assert_eq!(
            deploy(&[(&two, true, &[]), (&DataUse::WasmImage, true, &[])]),
            "files in /a and files in /b/c and SQLite databases and blobs"
        );
    }

    #[test]
    fn an_image_that_cannot_be_read_needs_a_path_once() {
        let unknown = DataUse::Unknown { reason: "denied".into() };
        assert!(deploy(&[(&unknown, false, &[])]).starts_with("; cannot tell whether"));
        assert!(deploy(&[(&unknown, true, &[])]).starts_with("cannot tell where"));
        for (path, kept) in [("/a", "files in /a"), ("/.naru", "SQLite databases and blobs")] {
            assert_eq!(deploy(&[(&unknown, false, &[path]), (&unknown, true, &[])]), kept);
        }
    }
}
