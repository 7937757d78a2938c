//! The interface of a type of volume.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{CSIVolumeSource, NFSVolumeSource, PersistentVolume, PersistentVolumeSpec};
use serde::{Deserialize, Serialize};

use crate::{identity::PodIdentity, pod::PodView};

/// A pod's use of a volume. It is recorded on disk from before the volume is set up until it is torn down.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VolumeUse {
    pub pod: PodIdentity,
    /// The volume's name in the pod's spec.
    pub name: String,
    pub is_read_only: bool,
    pub source: Source,
}

impl VolumeUse {
    /// The name of the claim, if the volume has one.
    pub fn claim(&self) -> Option<&str> {
        match &self.source {
            Source::Claimed { claim, .. } => Some(claim),
            Source::Inline(_) | Source::Nfs(_) => None,
        }
    }
}

/// The source of a volume's files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Source {
    /// A PersistentVolume that is bound to a claim of the pod's namespace.
    Claimed { claim: String, volume: Box<PersistentVolume> },
    /// A CSI ephemeral inline volume, created for this pod alone.
    Inline(Box<CSIVolumeSource>),
    /// An NFS volume declared directly in the pod's spec.
    Nfs(Box<NFSVolumeSource>),
}

impl Source {
    /// The name of the PersistentVolume, if there is one.
    pub fn volume_name(&self) -> Option<&str> {
        match self {
            Self::Claimed { volume, .. } => volume.metadata.name.as_deref(),
            Self::Inline(_) | Self::Nfs(_) => None,
        }
    }

    /// `None` for a volume without a PersistentVolume.
    pub fn persistent(&self) -> Option<&PersistentVolumeSpec> {
        match self {
            Self::Claimed { volume, .. } => volume.spec.as_ref(),
            Self::Inline(_) | Self::Nfs(_) => None,
        }
    }

    /// Whether containers get the volume as a raw block device.
    pub fn is_device(&self) -> bool {
        self.persistent().is_some_and(|spec| spec.volume_mode.as_deref() == Some("Block"))
    }
}

/// A volume that has been set up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetUp {
    /// A directory, or the device of a volume with the mode `Block`.
    pub path: PathBuf,
    /// Whether the agent should change the files' group to the pod's `fsGroup`.
    pub takes_fs_group: bool,
}

/// A volume's usage statistics, as far as they are known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Space {
    pub bytes: Option<Amounts>,
    pub inodes: Option<Amounts>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amounts {
    pub total: i64,
    pub used: i64,
    pub available: i64,
}

impl Space {
    /// The space of the file system that has `path`.
    pub fn of_disk(path: &Path) -> Option<Self> {
        let disk = rustix::fs::statvfs(path).ok()?;
        let bytes = |blocks: u64| (blocks * disk.f_frsize) as i64;
        let used = disk.f_blocks.saturating_sub(disk.f_bfree);
        let inodes = Amounts {
            total: disk.f_files as i64,
            used: disk.f_files.saturating_sub(disk.f_ffree) as i64,
            available: disk.f_ffree as i64,
        };
        let bytes =
            Amounts { total: bytes(disk.f_blocks), used: bytes(used), available: bytes(disk.f_bavail) };
        Some(Self { bytes: Some(bytes), inodes: Some(inodes) })
    }
}

/// Makes one type of volume available to pods.
///
/// # Guarantees
/// The calls for one use never overlap. `dir` is `pods/UID/volumes/kubernetes.io~NAME/VOLUME` in the agent's
/// directory, as with the kubelet; it may be missing. It is removed after [`VolumePlugin::tear_down`] has succeeded.
///
/// # Contracts
/// Each call returns within a bounded time, and may be cancelled at any `.await`.
#[async_trait]
pub trait VolumePlugin: Send + Sync + 'static {
    /// The plugin's name in paths, such as `csi`.
    fn name(&self) -> &'static str;

    fn serves(&self, source: &Source) -> bool;

    /// Must be idempotent: it is called before every container start, usually with the volume already set up.
    ///
    /// # Errors
    /// The reason, for a `FailedMount` event. The agent retries with back-off.
    async fn set_up(&self, volume_use: &VolumeUse, pod: &PodView, dir: &Path) -> Result<SetUp, String>;

    /// Undoes [`VolumePlugin::set_up`], even if that was interrupted. The pod's containers have exited.
    ///
    /// # Errors
    /// The reason. The agent tries again, and the pod stays until then.
    async fn tear_down(&self, volume_use: &VolumeUse, dir: &Path) -> Result<(), String>;

    /// The usage statistics of a volume that is set up.
    async fn space(&self, _of: &VolumeUse) -> Option<Space> {
        None
    }

    /// The name for `volumesInUse` of the Node, if a controller attaches volumes of this type to nodes.
    fn attached_name(&self, _source: &Source) -> Option<String> {
        None
    }
}
