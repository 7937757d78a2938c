//! Volumes on an NFS server. The system's `mount` mounts them, which takes root and the package that has `mount.nfs`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use async_trait::async_trait;
use tokio::process::Command;

use super::plugin::{SetUp, Source, VolumePlugin, VolumeUse};
use crate::pod::PodView;

/// A server that does not respond keeps `mount` waiting for minutes.
const MOUNT_LIMIT: Duration = Duration::from_mins(2);

/// Mounts file systems.
#[async_trait]
pub trait Mounter: Send + Sync + 'static {
    /// Does nothing if something is mounted on `target` already.
    async fn mount(&self, kind: &str, source: &str, target: &Path, options: &str) -> Result<(), String>;

    /// Unmounts everything below `dir`.
    async fn unmount_below(&self, dir: &Path) -> Result<(), String>;
}

/// The system's `mount` command.
pub struct SystemMounter;

#[async_trait]
impl Mounter for SystemMounter {
    async fn mount(&self, kind: &str, source: &str, target: &Path, options: &str) -> Result<(), String> {
        if naru_files::is_mount_point(target).map_err(|error| error.to_string())? {
            return Ok(());
        }
        let mut command = Command::new("mount");
        command.args(["-t", kind]);
        if !options.is_empty() {
            command.args(["-o", options]);
        }
        // The source comes from the user, and must never be taken for an option.
        command.arg("--").arg(source).arg(target).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(MOUNT_LIMIT, command.output()).await;
        let output = output.map_err(|_| format!("mount of {source} did not end in time"))?;
        let output = output.map_err(|error| format!("mount cannot be run: {error}"))?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("mount of {source} failed: {}, {}", output.status, stderr.trim()))
    }

    async fn unmount_below(&self, dir: &Path) -> Result<(), String> {
        let dir = dir.to_owned();
        let unmounted = tokio::task::spawn_blocking(move || naru_files::unmount_below(&dir)).await;
        match unmounted.unwrap_or_else(|panic| Err(panic.into())) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.to_string()),
            _ => Ok(()),
        }
    }
}

pub struct NfsVolumes<M>(pub M);

#[async_trait]
impl<M: Mounter> VolumePlugin for NfsVolumes<M> {
    fn name(&self) -> &'static str {
        "nfs"
    }

    fn serves(&self, source: &Source) -> bool {
        matches!(source, Source::Nfs(_)) || source.persistent().is_some_and(|spec| spec.nfs.is_some())
    }

    async fn set_up(&self, volume_use: &VolumeUse, _: &PodView, dir: &Path) -> Result<SetUp, String> {
        let spec = volume_use.source.persistent();
        let nfs = match &volume_use.source {
            Source::Nfs(nfs) => Some(&**nfs),
            _ => spec.and_then(|spec| spec.nfs.as_ref()),
        };
        let nfs = nfs.ok_or("it is no NFS volume")?;
        let mut options = spec.and_then(|spec| spec.mount_options.clone()).unwrap_or_default();
        if volume_use.is_read_only || nfs.read_only == Some(true) {
            options.push("ro".into());
        }
        let path = mount_point(dir);
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        check_server(&nfs.server)?;
        let source = format!("{}:{}", nfs.server, nfs.path);
        self.0.mount("nfs", &source, &path, &options.join(",")).await?;
        // The server decides who owns the files.
        Ok(SetUp { path, takes_fs_group: false })
    }

    async fn tear_down(&self, _: &VolumeUse, dir: &Path) -> Result<(), String> {
        self.0.unmount_below(dir).await
    }
}

/// Accepts only a host name or an address. Anything else could have a special meaning to `mount`.
fn check_server(server: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".:-_[]%".contains(&byte);
    if server.starts_with('-') || !server.bytes().all(is_plain) {
        return Err(format!("{server:?} is not the name or address of an NFS server"));
    }
    Ok(())
}

/// A subdirectory of the volume's directory, so that the latter stays accessible while the server does not respond.
fn mount_point(dir: &Path) -> PathBuf {
    dir.join("mount")
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use serde_json::json;

    use super::*;
    use crate::{fakes::TempDir, identity::PodIdentity};

    #[derive(Default)]
    struct FakeMounter(Mutex<Vec<String>>);

    #[async_trait]
    impl Mounter for FakeMounter {
        async fn mount(&self, kind: &str, source: &str, target: &Path, options: &str) -> Result<(), String> {
            assert!(target.is_dir());
            self.0.lock().push(format!("mount -t {kind} -o {options} {source}"));
            Ok(())
        }

        async fn unmount_below(&self, dir: &Path) -> Result<(), String> {
            self.0.lock().push(format!("unmount {}", dir.display()));
            Ok(())
        }
    }

    #[test]
    fn only_names_and_addresses_are_servers() {
        for server in ["nas", "nas_1.example.com", "10.0.0.9", "[fd00::9%eth0]"] {
            assert_eq!(check_server(server), Ok(()));
        }
        for server in ["-T/tmp/fstab", "--bind", "LABEL=disk", "a,b", "a b", "/etc"] {
            assert!(check_server(server).unwrap_err().contains("not the name or address"), "{server}");
        }
    }

    #[tokio::test]
    async fn an_nfs_volume_is_mounted_with_its_options() {
        let directory = TempDir::new().unwrap();
        let volume = json!({ "spec": {
            "nfs": { "server": "nas", "path": "/data" }, "mountOptions": ["nfsvers=4.2", "hard"],
        } });
        let source =
            Source::Claimed { claim: "data".into(), volume: serde_json::from_value(volume).unwrap() };
        let pod = PodIdentity { namespace: "shop".into(), name: "web".into(), uid: "u".into() };
        let volume_use = VolumeUse { pod: pod.clone(), name: "v".into(), is_read_only: true, source };
        let plugin = NfsVolumes(FakeMounter::default());
        assert!(plugin.serves(&volume_use.source));
        let set_up = plugin.set_up(&volume_use, &PodView::packed(pod), directory.path()).await.unwrap();
        assert_eq!(set_up.path, directory.path().join("mount"));
        plugin.tear_down(&volume_use, directory.path()).await.unwrap();
        let calls = plugin.0.0.lock().clone();
        let unmount = format!("unmount {}", directory.path().display());
        assert_eq!(calls, ["mount -t nfs -o nfsvers=4.2,hard,ro nas:/data".to_owned(), unmount]);
    }
}
