//! Chooses where the logs of pods are, and keeps the links by which log collectors find them.
//!
//! In a shared directory such as `/var/log`, the names are the kubelet's:
//!
//! ```text
//! pods/NAMESPACE_POD_UID/CONTAINER/0.log
//! containers/POD_NAMESPACE_CONTAINER-ID.log      a link to it
//! ```
//!
//! Other nodes of the host use that directory, too. **Invariant:** a node removes only what it has a state record of. The
//! record of a pod is a directory in the node's data, with one link to each thing that the pod has in the shared directory.
//! A pod without a record has its logs in the node's data. The pod's directory names the path of its record, so a node that is
//! restored at the same path takes over the logs of its predecessor.
//!
//! All functions block. Not here: reading and rotating logs (`logs`).

use std::{
    collections::HashSet,
    ffi::OsStr,
    fs::{self, DirBuilder},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, symlink},
    },
    path::{Path, PathBuf},
};

use naru_files::guest_files;

use crate::identity::{Directories, PodIdentity};

/// The link in a pod's record that leads to its log directory. The other links are named after container ids.
const POD_LINK: &str = "pod";
/// The file in a pod's shared directory with the path of its record. No container can have this name.
const OWNER_FILE: &str = ".owner";
/// Logs may have secrets, so other users of the host must not read them.
const POD_DIR_MODE: u32 = 0o750;
/// The longest name of a file, in bytes.
const MAX_FILE_NAME: usize = 255;
const MAX_STEM: usize = MAX_FILE_NAME - ".log".len();

#[derive(Debug, Clone)]
pub struct LogDirs {
    private: PathBuf,
    records: PathBuf,
    /// The shared directory for new pods.
    shared: Option<PathBuf>,
}

impl LogDirs {
    pub fn new(directories: &Directories, shared: Option<PathBuf>) -> Self {
        Self { private: directories.private_logs(), records: directories.log_records(), shared }
    }

    /// The directory with the pod's logs. It may not exist.
    pub fn of_pod(&self, pod: &PodIdentity) -> PathBuf {
        let name = name_of(pod);
        fs::read_link(self.records.join(&name).join(POD_LINK)).unwrap_or_else(|_| self.private.join(name))
    }

    /// Gives the pod a place in the shared directory, unless it has one, and moves its earlier logs there. The runtime must
    /// have no container of the pod.
    ///
    /// # Errors
    /// The pod's logs stay in the node's data.
    pub fn share(&self, pod: &PodIdentity) -> io::Result<()> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let name = name_of(pod);
        let (record, private) = (self.records.join(&name), self.private.join(&name));
        forget_if_taken_over(&record)?;
        let dir = match fs::read_link(record.join(POD_LINK)) {
            Ok(dir) if dir.exists() => {
                set_owner(&dir, &record);
                return Ok(());
            }
            Ok(dir) => dir,
            Err(_) => {
                fs::create_dir_all(shared.join("containers"))?;
                let dir = shared.join("pods").join(&name);
                // A copy of this cluster, restored on the same host, has pods with the same uids.
                if owner(&dir).is_some_and(|owner| owner == record) && !private.exists() {
                    return take_over(&dir, &record, &shared.join("containers"));
                }
                if dir.exists() {
                    return Err(io::Error::other(format!("{} belongs to another node", dir.display())));
                }
                fs::create_dir_all(&record)?;
                symlink(&dir, record.join(POD_LINK))?;
                dir
            }
        };
        let made = DirBuilder::new().recursive(true).mode(POD_DIR_MODE).create(&dir);
        let moved = made.and_then(|()| if private.exists() { move_dir(&private, &dir) } else { Ok(()) });
        if moved.is_ok() {
            set_owner(&dir, &record);
        } else {
            self.remove_shared(name.as_ref())?;
        }
        moved
    }

    /// Links the log of a container's run, which is `log_path` below the pod's directory, if that is a shared one.
    pub fn link(&self, pod: &PodIdentity, container: &str, id: &str, log_path: &str) -> io::Result<()> {
        let record = self.records.join(name_of(pod));
        let Ok(dir) = fs::read_link(record.join(POD_LINK)) else { return Ok(()) };
        let mut stem = format!("{}_{}_{container}-{id}", pod.name, pod.namespace);
        stem.truncate(stem.floor_char_boundary(MAX_STEM));
        let shared = dir.ancestors().nth(2).ok_or(io::ErrorKind::InvalidData)?;
        let link = shared.join("containers").join(stem + ".log");
        symlink(&link, record.join(id))?;
        symlink(dir.join(log_path), link)
    }

    /// Removes the link to the log of a container's run.
    pub fn unlink(&self, pod: &PodIdentity, id: &str) -> io::Result<()> {
        remove_recorded_link(&self.records.join(name_of(pod)).join(id))
    }

    /// Removes all logs of the pod.
    pub fn remove(&self, pod: &PodIdentity) -> io::Result<()> {
        self.remove_named(name_of(pod).as_ref())
    }

    /// Removes the logs of all pods of this node, except for those with these uids.
    pub fn remove_others(&self, uids: &HashSet<String>) {
        let entries = [&self.private, &self.records].into_iter().flat_map(fs::read_dir).flatten().flatten();
        for name in entries.map(|entry| entry.file_name()) {
            if !name.to_string_lossy().rsplit('_').next().is_some_and(|uid| uids.contains(uid)) {
                let _ = self.remove_named(&name); // The next start tries again.
            }
        }
    }

    fn remove_named(&self, name: &OsStr) -> io::Result<()> {
        self.remove_shared(name)?;
        or_gone(guest_files::remove(&self.private.join(name)))
    }

    fn remove_shared(&self, name: &OsStr) -> io::Result<()> {
        let record = self.records.join(name);
        forget_if_taken_over(&record)?;
        for entry in fs::read_dir(&record).into_iter().flatten().flatten() {
            if entry.file_name() != POD_LINK {
                remove_recorded_link(&entry.path())?;
            }
        }
        or_gone(fs::read_link(record.join(POD_LINK)).and_then(|dir| guest_files::remove(&dir)))?;
        or_gone(fs::remove_dir_all(record))
    }
}

fn name_of(pod: &PodIdentity) -> String {
    let max_length = MAX_FILE_NAME.saturating_sub(pod.namespace.len() + pod.uid.len() + "__".len());
    format!("{}_{}_{}", pod.namespace, &pod.name[..pod.name.floor_char_boundary(max_length)], pod.uid)
}

/// The path of the record that a pod's shared directory belongs to.
fn owner(dir: &Path) -> Option<PathBuf> {
    fs::read(dir.join(OWNER_FILE)).ok().map(|path| OsStr::from_bytes(&path).into())
}

fn set_owner(dir: &Path, record: &Path) {
    // Without the file, only a restored node cannot use the directory.
    let _ = fs::write(dir.join(OWNER_FILE), record.as_os_str().as_bytes());
}

/// Records a pod's directory, and the links to it in `links`, which a lost node has left.
fn take_over(dir: &Path, record: &Path, links: &Path) -> io::Result<()> {
    fs::create_dir_all(record)?;
    symlink(dir, record.join(POD_LINK))?;
    for entry in fs::read_dir(links)?.flatten() {
        if fs::read_link(entry.path()).is_ok_and(|log| log.starts_with(dir)) {
            symlink(entry.path(), record.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Removes the record if this node's data was moved, and a node at its earlier path has taken over the pod's directory.
fn forget_if_taken_over(record: &Path) -> io::Result<()> {
    let owner = fs::read_link(record.join(POD_LINK)).ok().and_then(|dir| owner(&dir));
    // Two paths can lead to the same record.
    match owner.and_then(|owner| owner.canonicalize().ok()) {
        Some(owner) if owner != record.canonicalize()? && owner.join(POD_LINK).exists() => {
            fs::remove_dir_all(record)
        }
        _ => Ok(()),
    }
}

/// Replaces the empty directory `to`, and keeps its permissions. Fails if it is on another file system.
fn move_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::set_permissions(from, fs::metadata(to)?.permissions())?;
    fs::rename(from, to)
}

fn remove_recorded_link(record: &Path) -> io::Result<()> {
    or_gone(fs::read_link(record).and_then(fs::remove_file))?;
    or_gone(fs::remove_file(record))
}

fn or_gone(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::TempDir;

    fn node(host: &TempDir, name: &str) -> LogDirs {
        LogDirs::new(&Directories::new(host.path().join(name)), Some(host.path().join("log")))
    }

    fn pod(name: &str) -> PodIdentity {
        PodIdentity { namespace: "shop".into(), name: name.into(), uid: format!("uid-{}", name.len()) }
    }

    fn write_log(logs: &LogDirs, pod: &PodIdentity) {
        fs::create_dir_all(logs.of_pod(pod).join("c")).unwrap();
        fs::write(logs.of_pod(pod).join("c/0.log"), "a line").unwrap();
    }

    #[test]
    fn a_pod_with_the_longest_name_has_a_log() {
        let (host, pod) = (TempDir::new().unwrap(), pod(&"a".repeat(253)));
        let logs = node(&host, "amber");
        logs.share(&pod).unwrap();
        write_log(&logs, &pod);
        logs.remove_others(&HashSet::from([pod.uid.clone()]));
        assert!(logs.of_pod(&pod).join("c/0.log").exists());
    }

    fn shared_names(host: &TempDir) -> Vec<String> {
        let entries =
            ["pods", "containers"].map(|dir| fs::read_dir(host.path().join("log").join(dir)).unwrap());
        let mut names: Vec<_> = entries
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn nodes_that_share_a_log_directory_remove_only_their_own_files() {
        let host = TempDir::new().unwrap();
        let (amber, birch, web, db) = (node(&host, "amber"), node(&host, "birch"), pod("web"), pod("db"));
        for (logs, pod) in [(&amber, &web), (&birch, &db)] {
            logs.share(pod).unwrap();
            write_log(logs, pod);
            logs.link(pod, "c", "1", "c/0.log").unwrap();
        }
        assert_eq!(
            fs::read_to_string(host.path().join("log/containers/web_shop_c-1.log")).unwrap(),
            "a line"
        );
        birch.share(&web).expect_err("amber has a pod with that uid");
        birch.remove(&web).unwrap();
        amber.remove_others(&[web.uid.clone()].into());
        assert_eq!(
            shared_names(&host),
            ["db_shop_c-1.log", "shop_db_uid-2", "shop_web_uid-3", "web_shop_c-1.log"]
        );

        amber.remove_others(&HashSet::new());
        birch.unlink(&db, "1").unwrap();
        assert_eq!(shared_names(&host), ["shop_db_uid-2"]);
        birch.remove(&db).unwrap();
        assert!(shared_names(&host).is_empty());
        assert_eq!(fs::read_dir(&birch.records).unwrap().count(), 0);
    }

    #[test]
    fn a_restored_node_takes_over_the_logs_of_its_predecessor() {
        let host = TempDir::new().unwrap();
        let (amber, web) = (node(&host, "amber"), pod("web"));
        amber.share(&web).unwrap();
        write_log(&amber, &web);
        amber.link(&web, "c", "1", "c/0.log").unwrap();
        fs::rename(host.path().join("amber"), host.path().join("amber.old")).unwrap();

        amber.share(&web).unwrap();
        node(&host, "amber.old").remove(&web).unwrap();
        assert_eq!(amber.of_pod(&web), host.path().join("log/pods/shop_web_uid-3"));
        assert_eq!(shared_names(&host), ["shop_web_uid-3", "web_shop_c-1.log"]);
        amber.remove(&web).unwrap();
        assert!(shared_names(&host).is_empty());
    }

    #[test]
    fn logs_from_before_the_shared_directory_are_kept() {
        let host = TempDir::new().unwrap();
        let (logs, web) = (node(&host, "amber"), pod("web"));
        write_log(&logs, &web);
        assert_eq!(logs.of_pod(&web), host.path().join("amber/pods-log/shop_web_uid-3"));
        logs.share(&web).unwrap();
        let without_shared = LogDirs { shared: None, ..logs };
        assert_eq!(without_shared.of_pod(&web), host.path().join("log/pods/shop_web_uid-3"));
        assert_eq!(fs::read_to_string(without_shared.of_pod(&web).join("c/0.log")).unwrap(), "a line");
    }

    #[test]
    fn a_long_link_name_is_shortened() {
        let host = TempDir::new().unwrap();
        let (logs, long) = (node(&host, "amber"), pod(&"a".repeat(200)));
        logs.share(&long).unwrap();
        logs.link(&long, "c", &"1".repeat(64), "c/0.log").unwrap();
        assert_eq!(shared_names(&host)[0].len(), 255);
    }
}
