//! Finds the drivers of a node. Each has a socket in the directory `plugins_registry`, usually created by the program
//! `node-driver-registrar` that runs beside it.

use std::{
    collections::BTreeMap,
    fmt, fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use tonic::Code;

use crate::{CallError, Client, Driver, plugin};

const DEADLINE: Duration = Duration::from_secs(10);
const TYPE: &str = "CSIPlugin";

/// Identifies a socket file, to detect when it is recreated at the same path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SocketId {
    inode: u64,
    /// In nanoseconds.
    created: i128,
}

/// The sockets in the registration directory. Empty if the directory does not exist.
pub fn sockets(dir: &Path) -> io::Result<BTreeMap<PathBuf, SocketId>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        entries => entries?,
    };
    let mut sockets = BTreeMap::new();
    for entry in entries {
        let entry = entry?;
        // A socket may vanish at any time; a link may lead anywhere.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.file_type().is_socket() && !entry.file_name().as_encoded_bytes().starts_with(b".") {
            let created = i128::from(metadata.ctime()) * 1_000_000_000 + i128::from(metadata.ctime_nsec());
            sockets.insert(entry.path(), SocketId { inode: metadata.ino(), created });
        }
    }
    Ok(sockets)
}

/// The driver that registers itself on `socket`. `None` if this is another kind of plugin.
pub async fn driver(socket: &Path) -> Result<Option<Driver>, CallError> {
    let info = Client::new(socket)?.call(&plugin::InfoRequest {}, DEADLINE).await?;
    if info.r#type != TYPE {
        return Ok(None);
    }
    if !info.supported_versions.iter().any(|version| is_supported(version)) {
        let reason = format!("driver {} does not support version 1 of the interface", info.name);
        return Err(CallError::new(Code::FailedPrecondition, &reason));
    }
    let endpoint = if info.endpoint.is_empty() { socket } else { Path::new(&info.endpoint) };
    Driver::inspect(&info.name, endpoint).await.map(Some)
}

/// Reports the outcome of the registration to the driver's registrar.
pub async fn notify(socket: &Path, outcome: &Result<(), impl fmt::Display + Sync>) -> Result<(), CallError> {
    let error = outcome.as_ref().err().map(ToString::to_string).unwrap_or_default();
    let status = plugin::RegistrationStatus { plugin_registered: outcome.is_ok(), error };
    Client::new(socket)?.call(&status, DEADLINE).await.map(drop)
}

/// Whether this CSI version is supported, as `1`, `v1` and `1.2.3` are.
fn is_supported(version: &str) -> bool {
    version.trim_start_matches('v').split('.').next() == Some("1")
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_new_socket_at_the_same_path_is_another_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a-reg.sock");
        fs::write(dir.path().join("file"), "").expect("a file");
        let listener = UnixListener::bind(&path).expect("a socket");
        let before = sockets(dir.path()).expect("a directory");
        assert_eq!(before.keys().collect::<Vec<_>>(), [&path]);
        drop(listener);
        assert_eq!(sockets(dir.path()).expect("a directory"), before, "a dead driver stays registered");
        fs::remove_file(&path).expect("a socket");
        let _listener = UnixListener::bind(&path).expect("a socket");
        assert_ne!(sockets(dir.path()).expect("a directory"), before);
        assert!(sockets(&dir.path().join("none")).expect("nothing").is_empty());
    }

    #[test]
    fn version_1_is_supported_however_it_is_written() {
        assert!(["1", "v1", "1.0.0", "v1.9"].into_iter().all(is_supported));
        assert!(!["", "0.3.0", "10.0", "2"].into_iter().any(is_supported));
    }
}
