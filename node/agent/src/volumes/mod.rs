//! The volumes of pods, as files of this node: made before a pod's sandbox, refreshed while it runs, removed after it.
//!
//! Supported are emptyDir, hostPath, the kinds with text from the API (configMap, secret, downwardAPI, projected), and those of
//! `persistent`: claims, ephemeral volumes, CSI and NFS. Image volumes are no files of the agent: the runtime mounts them.
//! Every other kind is refused with a message that names it.

pub mod archive; // Volumes as tar archives.
pub mod bursts; // Measures tenants when the disk fills quickly.
pub mod disk_pressure; // Evicts pods when the node's disk is almost full.
mod node_storage;
mod persistent; // Claims and their PersistentVolumes.
mod pod_certificates; // Keys and certificates of `podCertificate` sources.
mod pod_memory;
pub mod provisioner; // Makes the volumes of the class `local`.
pub mod storage_limits; // Evicts pods that use more disk space than they may.
mod text_memory; // Bounds the memory that volumes with text from the API take.
mod tokens; // Tokens of service accounts.
mod writer; // Replaces all files of a volume at once.

pub use disk_pressure::NodeDisk;
pub use node_storage::NodeStorage;
pub use persistent::{PersistentVolumes, Space, VolumeUse};
pub use pod_certificates::PodCertificates;
pub use pod_memory::PodMemory;
pub use text_memory::{TextBudget, TextMemory};

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Instant,
};

use futures::future::join_all;
use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, ConfigMapProjection, Container, DownwardAPIVolumeFile,
    HostPathVolumeSource, KeyToPath, PodCertificateProjection, SecretProjection,
    ServiceAccountTokenProjection, Volume, VolumeDevice, VolumeMount, VolumeProjection,
};
use naru_files::guest_files;
use naru_protocol::IMAGE_SUB_PATH;
use persistent::NotReady;
use writer::{File, Payload};

use crate::{
    cluster::{ClusterError, Objects},
    container_config::{
        Environment,
        expansion::expand,
        field_path::{self, Addresses},
    },
    identity::Directories,
    pod::{
        PodView,
        resources::{self, Allocatable},
    },
    status::Events,
};

const DEFAULT_MODE: i32 = 0o644;
const DEFAULT_TOKEN_SECONDS: i64 = 3600;
/// The maximum length of an expanded `subPathExpr`, in bytes: Linux's `PATH_MAX`.
const MAX_SUB_PATH: usize = 4096;

/// The path of each volume, by name.
pub type VolumePaths = BTreeMap<String, PathBuf>;

/// The pulled image of each image volume, by the volume's name.
pub type VolumeImages = BTreeMap<String, cri::ImageSpec>;

/// A value of a ConfigMap or Secret that is to become a file: its path, content and mode.
type Selected<'a> = (&'a str, &'a [u8], i32);

/// Why a volume could not be set up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountFailure {
    pub volume: String,
    pub reason: NotReady,
}

impl MountFailure {
    /// The message of the `FailedMount` event, worded as by the kubelet.
    pub fn message(&self) -> String {
        let Self { volume, reason } = self;
        match reason {
            NotReady::SetUp(reason) => format!("MountVolume.SetUp failed for volume {volume:?} : {reason}"),
            NotReady::Claim(reason) => format!(
                "Unable to attach or mount volumes: unmounted volumes=[{volume}], unattached volumes=[], failed to process volumes=[{volume}]: {reason}"
            ),
        }
    }
}

/// The sources of a pod's volumes.
pub struct VolumeSources<'a> {
    pub pod: &'a PodView,
    pub objects: &'a Objects,
    pub certificates: &'a PodCertificates,
    pub persistent: &'a PersistentVolumes,
    pub events: &'a Events,
    pub directories: &'a Directories,
    pub addresses: &'a Addresses,
    pub allocatable: Allocatable,
    pub budget: TextBudget<'a>,
    /// ConfigMaps and Secrets must have been read at this time or later.
    pub not_before: Instant,
}

impl VolumeSources<'_> {
    /// Sets up or refreshes all volumes that containers mount.
    pub async fn set_up(&self) -> Result<VolumePaths, Vec<MountFailure>> {
        let mut paths = VolumePaths::new();
        let mut failures = Vec::new();
        for volume in self.pod.spec().volumes.iter().flatten().filter(|volume| volume.image.is_none()) {
            let path = if is_persistent(volume) {
                self.persistent.set_up(self.pod, volume).await
            } else {
                self.volume(volume).await.map_err(NotReady::SetUp)
            };
            match path {
                Ok(path) => drop(paths.insert(volume.name.clone(), path)),
                Err(reason) => failures.push(MountFailure { volume: volume.name.clone(), reason }),
            }
        }
        if failures.is_empty() { Ok(paths) } else { Err(failures) }
    }

    async fn volume(&self, volume: &Volume) -> Result<PathBuf, String> {
        let uid = &self.pod.identity.uid;
        let text = |plugin| self.directories.text_volume(uid, plugin, &volume.name);
        if let Some(source) = &volume.empty_dir {
            let path = self.directories.volume(uid, "empty-dir", &volume.name);
            make_open_directory(&path).map_err(|error| error.to_string())?;
            // Without root, a memory volume is a directory on disk.
            if source.medium.as_deref() == Some("Memory") && rustix::process::geteuid().is_root() {
                let volume_limit = source.size_limit.as_ref().and_then(resources::units).unwrap_or_default();
                let pod_limit = resources::pod_resources(self.pod.spec()).memory_limit_in_bytes;
                let limits = [volume_limit, pod_limit, self.allocatable.memory_bytes].into_iter();
                let size = limits.filter(|bytes| *bytes > 0).min().map(i64::unsigned_abs);
                let mounted = naru_files::mount_memory(&path, size);
                mounted.map_err(|error| format!("cannot mount a file system in memory: {error}"))?;
            }
            self.give_to_group(&path)?;
            Ok(path)
        } else if let Some(source) = &volume.host_path {
            host_path(source)
        } else if let Some(source) = &volume.config_map {
            let (name, optional) = (source.name.clone(), source.optional);
            let projection = ConfigMapProjection { items: source.items.clone(), name, optional };
            let payload = self.config_map(&projection, source.default_mode.unwrap_or(DEFAULT_MODE)).await?;
            self.write(text("configmap"), payload)
        } else if let Some(source) = &volume.secret {
            let name = source.secret_name.clone().unwrap_or_default();
            let projection =
                SecretProjection { items: source.items.clone(), name, optional: source.optional };
            let payload = self.secret(&projection, source.default_mode.unwrap_or(DEFAULT_MODE)).await?;
            self.write(text("secret"), payload)
        } else if let Some(source) = &volume.downward_api {
            let items = source.items.as_deref().unwrap_or_default();
            let payload = self.downward(items, source.default_mode.unwrap_or(DEFAULT_MODE))?;
            self.write(text("downward-api"), payload)
        } else if let Some(source) = &volume.projected {
            let mode = source.default_mode.unwrap_or(DEFAULT_MODE);
            let directory = text("projected");
            let projections = source.sources.iter().flatten().enumerate().map(|(index, projection)| {
                self.projection(projection, (volume.name.as_str(), index), mode, &directory)
            });
            // Concurrently, because most projections call the API, and the pod waits for all.
            let projected = join_all(projections.collect::<Vec<_>>()).await;
            let mut payload = Payload::new();
            for part in projected {
                payload.extend(part?);
            }
            self.write(directory, payload)
        } else {
            Err(unsupported(volume))
        }
    }

    /// Lets the pod's `fsGroup` read and write the directory, and own the files that are created there.
    fn give_to_group(&self, dir: &Path) -> Result<(), String> {
        let group = fs_group(self.pod);
        let give = |group| {
            std::os::unix::fs::chown(dir, None, Some(group))?;
            fs::set_permissions(dir, fs::Permissions::from_mode(0o2777))
        };
        group.map_or(Ok(()), give).map_err(|error| format!("cannot give it to the pod's fsGroup: {error}"))
    }

    /// Writes the files of a volume filled from the API, readable by the pod's `fsGroup`.
    fn write(&self, directory: PathBuf, mut payload: Payload) -> Result<PathBuf, String> {
        let files: u64 = payload.iter().map(|(path, file)| writer::cost(path, file.content.len())).sum();
        self.budget.hold(&directory, files + writer::cost_of_retained(&directory))?;
        let Some(group) = fs_group(self.pod) else { return write(directory, payload) };
        for file in payload.values_mut() {
            file.mode |= 0o440;
        }
        let directory = write(directory, payload)?;
        let given = give_all_to_group(&directory, group);
        given.map_err(|error| format!("cannot give it to the pod's fsGroup: {error}"))?;
        Ok(directory)
    }

    /// The files of one projected source. `place` is the volume's name and the source's index; `directory` is the
    /// volume's path, which may not exist yet.
    async fn projection(
        &self,
        projection: &VolumeProjection,
        place: (&str, usize),
        mode: i32,
        directory: &Path,
    ) -> Result<Payload, String> {
        if let Some(source) = &projection.config_map {
            self.config_map(source, mode).await
        } else if let Some(source) = &projection.secret {
            self.secret(source, mode).await
        } else if let Some(source) = &projection.downward_api {
            self.downward(source.items.as_deref().unwrap_or_default(), mode)
        } else if let Some(source) = &projection.service_account_token {
            self.account_token(source, mode, directory).await
        } else if let Some(source) = &projection.pod_certificate {
            self.pod_certificate(source, place, mode, directory).await
        } else if let Some(source) = &projection.cluster_trust_bundle {
            self.trust_bundle(source, mode).await
        } else {
            Err("this kind of projection is not supported by this node".into())
        }
    }

    /// The service account token already in the volume, or a new one if it is due for renewal.
    async fn account_token(
        &self,
        source: &ServiceAccountTokenProjection,
        mode: i32,
        directory: &Path,
    ) -> Result<Payload, String> {
        let seconds = source.expiration_seconds.unwrap_or(DEFAULT_TOKEN_SECONDS);
        let held = fs::read_to_string(directory.join(&source.path)).ok();
        let token = match held.filter(|token| tokens::is_young(token, seconds, Timestamp::now())) {
            Some(token) => token,
            None => {
                let account = self.pod.spec().service_account_name.as_deref().unwrap_or("default");
                let audience = source.audience.as_deref().filter(|audience| !audience.is_empty());
                let pod = &self.pod.identity;
                let token = self.objects.account_token(pod, account, audience, seconds).await;
                token.map_err(|error| format!("failed to fetch token: {error}"))?
            }
        };
        let mut payload = Payload::new();
        self.add(&mut payload, &source.path, token.into_bytes(), mode)?;
        Ok(payload)
    }

    /// The files with the pod's key and certificate. Until a certificate is issued, the volume's existing files are
    /// reused.
    async fn pod_certificate(
        &self,
        source: &PodCertificateProjection,
        place: (&str, usize),
        mode: i32,
        directory: &Path,
    ) -> Result<Payload, String> {
        let certificates = self.certificates;
        let credential = certificates.credential(self.pod, place, source, self.events).await?;
        let credential = credential.map(|it| [format!("{}{}", it.key, it.chain), it.key, it.chain]);
        let paths = [&source.credential_bundle_path, &source.key_path, &source.certificate_chain_path];
        let mut payload = Payload::new();
        for (index, path) in paths.into_iter().enumerate() {
            let Some(path) = path.as_deref().filter(|path| !path.is_empty()) else { continue };
            let content = match &credential {
                Some(contents) => contents[index].clone().into_bytes(),
                None => fs::read(directory.join(path)).map_err(|_| "credential bundle is not issued yet")?,
            };
            self.add(&mut payload, path, content, mode)?;
        }
        Ok(payload)
    }

    /// The certificates to trust, selected by bundle name or by signer.
    async fn trust_bundle(
        &self,
        source: &ClusterTrustBundleProjection,
        mode: i32,
    ) -> Result<Payload, String> {
        let found = if let Some(name) = &source.name {
            self.objects.trust_anchors(name, self.not_before).await
        } else if let Some(signer) = &source.signer_name {
            self.objects.trust_anchors_of(signer, source.label_selector.as_ref(), self.not_before).await
        } else {
            return Err("ClusterTrustBundle projection requires either name or signerName to be set".into());
        };
        let content = match found {
            Err(ClusterError::NotFound(_)) if source.optional == Some(true) => Vec::new(),
            found => found.map_err(|error| error.to_string())?.as_bytes().to_vec(),
        };
        let mut payload = Payload::new();
        self.add(&mut payload, &source.path, content, mode)?;
        Ok(payload)
    }

    async fn config_map(&self, source: &ConfigMapProjection, mode: i32) -> Result<Payload, String> {
        let is_optional = source.optional == Some(true);
        let found =
            self.objects.config_map(&self.pod.identity.namespace, &source.name, self.not_before).await;
        let config_map = match found {
            Ok(config_map) => config_map,
            Err(ClusterError::NotFound(_)) if is_optional => return Ok(Payload::new()),
            Err(error) => return Err(error.to_string()),
        };
        let (text, binary) = (config_map.data.as_ref(), config_map.binary_data.as_ref());
        let Some(items) = source.items.as_deref().filter(|items| !items.is_empty()) else {
            let text = text.into_iter().flatten().map(|(key, value)| (key.as_str(), value.as_bytes(), mode));
            let binary =
                binary.into_iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice(), mode));
            return self.copy(text.chain(binary));
        };
        let lookup = |key: &str| match binary.and_then(|binary| binary.get(key)) {
            Some(value) => Some(value.0.as_slice()),
            None => text.and_then(|text| text.get(key)).map(String::as_bytes),
        };
        let files = select(items, lookup, mode, is_optional).map_err(|key| {
            format!("configmap {:?} references non-existent config key: {key}", source.name)
        })?;
        self.copy(files.into_iter())
    }

    async fn secret(&self, source: &SecretProjection, mode: i32) -> Result<Payload, String> {
        let is_optional = source.optional == Some(true);
        let secret =
            match self.objects.secret(&self.pod.identity.namespace, &source.name, self.not_before).await {
                Ok(secret) => secret,
                Err(ClusterError::NotFound(_)) if is_optional => return Ok(Payload::new()),
                Err(error) => return Err(error.to_string()),
            };
        let data = secret.data.as_ref();
        let Some(items) = source.items.as_deref().filter(|items| !items.is_empty()) else {
            return self.copy(
                data.into_iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice(), mode)),
            );
        };
        let lookup = |key: &str| data.and_then(|data| data.get(key)).map(|value| value.0.as_slice());
        let files = select(items, lookup, mode, is_optional)
            .map_err(|key| format!("secret {:?} references non-existent secret key: {key}", source.name))?;
        self.copy(files.into_iter())
    }

    fn downward(&self, items: &[DownwardAPIVolumeFile], mode: i32) -> Result<Payload, String> {
        let mut payload = Payload::new();
        for item in items {
            let content = if let Some(field) = &item.field_ref {
                field_path::value(self.pod.pod(), &field.field_path, self.addresses)?
            } else if let Some(field) = &item.resource_field_ref {
                let name = field.container_name.as_deref().unwrap_or_default();
                let container = self.pod.container(name).map(|(container, _)| container);
                let container = container.ok_or_else(|| format!("container {name} not found"))?;
                let requirements = container.resources.as_ref();
                resources::field_value(
                    &field.resource,
                    field.divisor.as_ref(),
                    requirements,
                    self.allocatable,
                )?
            } else {
                return Err(format!("{}: neither fieldRef nor resourceFieldRef", item.path));
            };
            self.add(&mut payload, &item.path, content.into_bytes(), item.mode.unwrap_or(mode))?;
        }
        Ok(payload)
    }

    /// Charges one file, and adds it to the payload.
    fn add(&self, payload: &mut Payload, path: &str, content: Vec<u8>, mode: i32) -> Result<(), String> {
        self.budget.charge([writer::cost(path, content.len())])?;
        add(payload, path, content, mode)
    }

    /// Charges the files, each with its path, content and mode, and only then copies them.
    fn copy<'f>(&self, files: impl Iterator<Item = Selected<'f>> + Clone) -> Result<Payload, String> {
        self.budget.charge(files.clone().map(|(path, content, _)| writer::cost(path, content.len())))?;
        let mut payload = Payload::new();
        for (path, content, mode) in files {
            add(&mut payload, path, content.to_vec(), mode)?;
        }
        Ok(payload)
    }
}

/// The pod's `fsGroup`. `None` if it has none, or if this process is not root and cannot change the group of files.
fn fs_group(pod: &PodView) -> Option<u32> {
    let group = pod.spec().security_context.as_ref()?.fs_group?;
    group.try_into().ok().filter(|_| rustix::process::geteuid().is_root())
}

/// Whether [`PersistentVolumes`] handles volumes of this type.
fn is_persistent(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some()
        || volume.ephemeral.is_some()
        || volume.csi.is_some()
        || volume.nfs.is_some()
}

fn write(path: PathBuf, payload: Payload) -> Result<PathBuf, String> {
    writer::write(&path, &payload).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

/// The files that `items` make of a ConfigMap or Secret. The error is the first key that is missing and not optional.
fn select<'a>(
    items: &'a [KeyToPath],
    lookup: impl Fn(&str) -> Option<&'a [u8]>,
    mode: i32,
    is_optional: bool,
) -> Result<Vec<Selected<'a>>, &'a str> {
    let mut files = Vec::new();
    for item in items {
        match lookup(&item.key) {
            Some(content) => files.push((item.path.as_str(), content, item.mode.unwrap_or(mode))),
            None if is_optional => (),
            None => return Err(item.key.as_str()),
        }
    }
    Ok(files)
}

fn add(payload: &mut Payload, path: &str, content: Vec<u8>, mode: i32) -> Result<(), String> {
    if !writer::is_safe(path) {
        return Err(format!("invalid path {path:?}: it must be relative and stay inside the volume"));
    }
    payload.insert(path.into(), File { content, mode: mode as u32 & 0o777 });
    Ok(())
}

fn unsupported(volume: &Volume) -> String {
    format!("volumes of type {} are not supported by this node", kind_of(volume))
}

/// The type of a volume: the name of its field in the spec.
fn kind_of(volume: &Volume) -> String {
    let value = serde_json::to_value(volume).unwrap_or_default();
    let mut fields = value.as_object().into_iter().flat_map(|fields| fields.keys());
    fields.find(|name| *name != "name").cloned().unwrap_or_else(|| "unknown".into())
}

/// Changes the group of everything in a directory that no container can write to.
fn give_all_to_group(dir: &Path, group: u32) -> std::io::Result<()> {
    std::os::unix::fs::lchown(dir, None, Some(group))?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            give_all_to_group(&entry.path(), group)?;
        } else {
            std::os::unix::fs::lchown(entry.path(), None, Some(group))?;
        }
    }
    Ok(())
}

/// Creates a world-writable directory, because containers may run as any user.
fn make_open_directory(path: &Path) -> std::io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o777))
}

fn host_path(source: &HostPathVolumeSource) -> Result<PathBuf, String> {
    let path = PathBuf::from(&source.path);
    let failed = |what: &str| format!("hostPath type check failed: {} is not {what}", path.display());
    let file_type = fs::metadata(&path).ok().map(|metadata| metadata.file_type());
    let ok = match source.type_.as_deref().unwrap_or_default() {
        "" => true,
        "DirectoryOrCreate" => {
            fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
            true
        }
        "FileOrCreate" if file_type.is_none() => {
            let made = fs::File::create_new(&path);
            made.map_err(|error| format!("{}: {error}", path.display()))?;
            true
        }
        "Directory" => file_type.is_some_and(|it| it.is_dir()),
        "File" | "FileOrCreate" => file_type.is_some_and(|it| it.is_file()),
        "Socket" => file_type.is_some_and(|it| it.is_socket()),
        "CharDevice" => file_type.is_some_and(|it| it.is_char_device()),
        "BlockDevice" => file_type.is_some_and(|it| it.is_block_device()),
        other => return Err(format!("{other} is an invalid volume type")),
    };
    let wanted = match source.type_.as_deref() {
        Some("Directory") => "a directory",
        Some("File" | "FileOrCreate") => "a file",
        Some("Socket") => "a socket file",
        Some("CharDevice") => "a character device",
        _ => "a block device",
    };
    if ok { Ok(path) } else { Err(failed(wanted)) }
}

/// The mounts of one container.
///
/// # Errors
/// A text for `CreateContainerConfigError`.
pub fn mounts(
    pod: &PodView,
    container: &Container,
    paths: &VolumePaths,
    images: &VolumeImages,
    environment: &Environment,
) -> Result<Vec<cri::Mount>, String> {
    let volumes = pod.spec().volumes.as_deref().unwrap_or_default();
    let mount = |mount: &VolumeMount| {
        if let Some(image) = images.get(&mount.name) {
            return image_mount(image.clone(), mount, environment);
        }
        let volume = volumes.iter().find(|volume| volume.name == mount.name);
        let path = paths.get(&mount.name);
        let (Some(volume), Some(path)) = (volume, path) else {
            return Err(format!(
                "cannot find volume {:?} to mount into container {:?}",
                mount.name, container.name
            ));
        };
        let host_path = host_path_of(volume, path, mount, environment)?;
        Ok(cri::Mount {
            container_path: mount.mount_path.clone(),
            host_path,
            readonly: mount.read_only.unwrap_or(false) || is_text(volume) || persistent::is_read_only(volume),
            recursive_read_only: is_recursively_read_only(mount),
            propagation: match mount.mount_propagation.as_deref() {
                Some("HostToContainer") => cri::MountPropagation::PropagationHostToContainer as i32,
                Some("Bidirectional") => cri::MountPropagation::PropagationBidirectional as i32,
                _ => cri::MountPropagation::PropagationPrivate as i32,
            },
            ..Default::default()
        })
    };
    container.volume_mounts.iter().flatten().map(mount).collect()
}

fn image_mount(
    mut image: cri::ImageSpec,
    mount: &VolumeMount,
    environment: &Environment,
) -> Result<cri::Mount, String> {
    image.annotations.extend(sub_path_of(mount, environment)?.map(|path| (IMAGE_SUB_PATH.to_owned(), path)));
    let container_path = mount.mount_path.clone();
    Ok(cri::Mount { container_path, readonly: true, image: Some(image), ..Default::default() })
}

/// The mount's `subPath`, or its expanded `subPathExpr`.
fn sub_path_of(mount: &VolumeMount, environment: &Environment) -> Result<Option<String>, String> {
    let replaced = |text: &String| {
        expand(text, MAX_SUB_PATH, |name| environment.get(name)).ok_or_else(|| {
            format!("subPathExpr of volumeMount {:?} expands to more than {MAX_SUB_PATH} bytes", mount.name)
        })
    };
    let expanded = mount.sub_path_expr.as_ref().map(replaced).transpose()?;
    Ok(expanded.or_else(|| mount.sub_path.clone()).filter(|path| !path.is_empty()))
}

/// Whether a mounted volume must be refreshed periodically.
pub fn may_change(volume: &Volume) -> bool {
    is_text(volume) || (is_persistent(volume) && volume.nfs.is_none())
}

/// The devices of one container: its volumes with the mode `Block`.
///
/// # Errors
/// A text for `CreateContainerConfigError`.
pub fn devices(
    pod: &PodView,
    container: &Container,
    paths: &VolumePaths,
) -> Result<Vec<cri::Device>, String> {
    let volumes = pod.spec().volumes.as_deref().unwrap_or_default();
    let device = |device: &VolumeDevice| {
        let volume = volumes.iter().find(|volume| volume.name == device.name);
        let (Some(volume), Some(path)) = (volume, paths.get(&device.name)) else {
            return Err(format!(
                "cannot find volume {:?} to pass into container {:?}",
                device.name, container.name
            ));
        };
        Ok(cri::Device {
            container_path: device.device_path.clone(),
            host_path: path.display().to_string(),
            permissions: if persistent::is_read_only(volume) { "r" } else { "mrw" }.into(),
        })
    };
    container.volume_devices.iter().flatten().map(device).collect()
}

/// Whether the volume holds text from the API, which may change.
pub fn is_text(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

fn is_recursively_read_only(mount: &VolumeMount) -> bool {
    matches!(mount.recursive_read_only.as_deref(), Some("Enabled" | "IfPossible"))
}

/// The host path that is mounted. In a path with `/./`, containers can change what follows. The runtime opens that part
/// once, when it creates the container, and follows no links there.
fn host_path_of(
    volume: &Volume,
    path: &Path,
    mount: &VolumeMount,
    environment: &Environment,
) -> Result<String, String> {
    let sub_path = sub_path_of(mount, environment)?;
    let failed = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::PermissionDenied => {
            format!("failed to prepare subPath for volumeMount {:?}: it leaves the volume", mount.name)
        }
        _ => format!("failed to prepare subPath for volumeMount {:?}: {error}", mount.name),
    };
    if let Some(sub_path) = sub_path.as_ref().filter(|sub_path| !writer::is_safe(sub_path)) {
        return Err(format!("unable to mount subPath {sub_path:?}: it must not leave the volume"));
    }
    // As containerd does, and only now: until a container mounts it, somebody else may make a file there.
    if sub_path.is_none() && (volume.host_path.is_some() || is_persistent(volume)) && !path.exists() {
        fs::create_dir_all(path)
            .map_err(|error| format!("cannot make the directory {}: {error}", path.display()))?;
    }
    let is_recursive = is_recursively_read_only(mount);
    match sub_path {
        Some(sub_path) if is_text(volume) => {
            let path = writer::part(path, &sub_path).map_err(failed)?;
            Ok(path.display().to_string())
        }
        Some(sub_path) => {
            let root = path.canonicalize().map_err(failed)?;
            let inside = guest_files::make_below(&root, sub_path.as_ref()).map_err(failed)?;
            let inside = inside
                .to_str()
                .ok_or_else(|| failed(std::io::Error::other("it leads to a name that is not UTF-8")))?;
            Ok(format!("{}/./{inside}", root.display()))
        }
        // Only privileged containers may do this. They also get the node's mounts, which a directory that is opened
        // once would lack.
        None if mount.mount_propagation.as_deref() == Some("Bidirectional") => Ok(path.display().to_string()),
        // Another pod may have a parent directory mounted. And a directory that is opened once can be mounted without
        // its submounts, which would be writable.
        None if (volume.host_path.is_some() || is_persistent(volume) || is_recursive) && path.is_dir() => {
            Ok(format!("{}/./", path.display()))
        }
        None => Ok(path.display().to_string()),
    }
}

#[cfg(test)]
mod tests;
