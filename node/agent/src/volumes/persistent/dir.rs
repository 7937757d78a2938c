//! Volumes that are a path of this node: `local` and `hostPath`. Nothing is mounted, so this takes no privileges.

use std::{
    fs,
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use naru_model::node_volumes;

use super::plugin::{SetUp, Source, Space, VolumePlugin, VolumeUse};
use crate::{pod::PodView, volumes::host_path};

pub struct LocalVolumes;

pub struct HostPathVolumes;

#[async_trait]
impl VolumePlugin for LocalVolumes {
    fn name(&self) -> &'static str {
        "local-volume"
    }

    fn serves(&self, source: &Source) -> bool {
        source.persistent().is_some_and(|spec| spec.local.is_some())
    }

    async fn set_up(&self, volume_use: &VolumeUse, _: &PodView, _: &Path) -> Result<SetUp, String> {
        let local = volume_use.source.persistent().and_then(|spec| spec.local.as_ref());
        let path = PathBuf::from(&local.ok_or("it is no local volume")?.path);
        let Ok(found) = fs::metadata(&path) else {
            let advice = match &volume_use.source {
                Source::Claimed { volume, .. } if node_volumes::provider(volume).is_some() => {
                    ": the host has lost it, or a restored snapshot names a volume that was replaced or deleted since. Put \
                     the directory back, or restore an application's files with `naru volume import`"
                }
                _ => "",
            };
            return Err(format!("path {:?} does not exist{advice}", path.display().to_string()));
        };
        match (volume_use.source.is_device(), found.file_type().is_block_device()) {
            (true, false) => {
                Err(format!("{} is no block device, but the volumeMode is Block", path.display()))
            }
            (false, true) => Err(format!(
                "{} is a block device: mount its file system on the node, and name that directory in the PersistentVolume",
                path.display()
            )),
            (is_device, _) => Ok(SetUp { path, takes_fs_group: !volume_use.is_read_only && !is_device }),
        }
    }

    async fn tear_down(&self, _: &VolumeUse, _: &Path) -> Result<(), String> {
        Ok(())
    }

    /// The space on the whole disk, unless a quota limits the directory.
    async fn space(&self, volume_use: &VolumeUse) -> Option<Space> {
        Space::of_disk(Path::new(&volume_use.source.persistent()?.local.as_ref()?.path))
    }
}

#[async_trait]
impl VolumePlugin for HostPathVolumes {
    fn name(&self) -> &'static str {
        "host-path"
    }

    fn serves(&self, source: &Source) -> bool {
        source.persistent().is_some_and(|spec| spec.host_path.is_some())
    }

    async fn set_up(&self, volume_use: &VolumeUse, _: &PodView, _: &Path) -> Result<SetUp, String> {
        let source = volume_use.source.persistent().and_then(|spec| spec.host_path.as_ref());
        // The host's files keep their owners, as the kubelet has it.
        Ok(SetUp { path: host_path(source.ok_or("it is no hostPath volume")?)?, takes_fs_group: false })
    }

    async fn tear_down(&self, _: &VolumeUse, _: &Path) -> Result<(), String> {
        Ok(())
    }
}
