//! The directories of provisioned volumes, below `volumes` in the agent's directory.
//!
//! A directory `NAME` has a file `NAME.new` beside it until its PersistentVolume is known to exist. Without that file,
//! it may hold user data, and is only removed when its PersistentVolume is deleted. `NAME.partial` is beside it while an
//! import fills it.

use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use naru_files::{durable, guest_files, project_quota};

const NEW: &str = "new";
/// The first quota project id that Naru uses. Other tools use low ids.
const FIRST_PROJECT: u32 = 1 << 30;

/// Limits the size of directories.
pub trait Quotas: Send + Sync + 'static {
    /// # Errors
    /// [`io::ErrorKind::Unsupported`] if the file system does not support quotas.
    fn limit(&self, dir: &Path, bytes: u64) -> io::Result<()>;
}

/// Project quotas of XFS and ext4.
pub struct ProjectQuotas;

impl Quotas for ProjectQuotas {
    fn limit(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        let mut hasher = DefaultHasher::new();
        dir.hash(&mut hasher);
        project_quota::limit(dir, FIRST_PROJECT | (hasher.finish() as u32 >> 2), bytes)
    }
}

pub struct VolumeDirs {
    root: PathBuf,
    quotas: Box<dyn Quotas>,
}

impl VolumeDirs {
    pub fn new(root: PathBuf, quotas: Box<dyn Quotas>) -> Self {
        Self { root, quotas }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn mark(&self, name: &str) -> PathBuf {
        self.root.join(format!("{name}.{NEW}"))
    }

    pub fn is_new(&self, name: &str) -> bool {
        self.mark(name).exists()
    }

    /// The names of all directories whose PersistentVolume may not exist.
    pub fn new_names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let name = |entry: fs::DirEntry| {
            let path = entry.path();
            let is_mark = path.extension().is_some_and(|extension| extension == NEW);
            is_mark.then(|| path.file_stem()?.to_str().map(str::to_owned)).flatten()
        };
        entries.filter_map(name).collect()
    }

    /// The file that exists while an import fills the directory.
    pub fn partial_mark(&self, name: &str) -> PathBuf {
        self.root.join(format!("{name}.partial"))
    }

    /// The names of all directories that are neither half imported nor half removed.
    pub fn complete_names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        names
            .filter(|name| {
                name.starts_with("pvc-") && !name.contains('.') && !self.partial_mark(name).exists()
            })
            .collect()
    }

    /// Creates the parent directory of all volumes.
    pub fn make_root(&self) -> io::Result<&Path> {
        durable::create_dirs(&self.root, 0o777)?;
        // Other users of the node must not start what containers leave there, such as programs that run as root.
        fs::set_permissions(&self.root, fs::Permissions::from_mode(0o700))?;
        Ok(&self.root)
    }

    /// Creates a world-writable directory, because containers may run as any user. It is on disk when this returns.
    pub fn make(&self, name: &str, bytes: u64) -> io::Result<PathBuf> {
        self.make_root()?;
        self.check_size(bytes)?;
        File::create(self.mark(name))?.sync_all()?;
        let path = self.path(name);
        match fs::create_dir(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => fs::set_permissions(&path, fs::Permissions::from_mode(0o777))?,
        }
        self.limit(&path, bytes)?;
        durable::flush_dir(&self.root)?;
        Ok(path)
    }

    /// Changes the size limit of a directory.
    pub fn resize(&self, name: &str, bytes: u64) -> io::Result<()> {
        self.check_size(bytes)?;
        self.limit(&self.path(name), bytes)
    }

    /// Marks the directory as belonging to a PersistentVolume.
    pub fn settle(&self, name: &str) -> io::Result<()> {
        or_missing(fs::remove_file(self.mark(name)))
    }

    /// Removes a directory with its contents, if it still exists.
    ///
    /// # Errors
    /// Also fails if the parent directory of all volumes is missing: their disk is then not mounted, and nothing would
    /// be removed.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        fs::metadata(&self.root)?;
        // A restored snapshot may name the volume again, and its pod must not find half of the files. If renaming fails,
        // as on a full disk, the directory is removed in place.
        let (path, removed) = (self.path(name), self.root.join(format!("{name}.removed")));
        let _ = fs::rename(&path, &removed);
        or_missing(guest_files::remove(&removed))?;
        or_missing(guest_files::remove(&path))?;
        or_missing(fs::remove_file(self.partial_mark(name)))?;
        self.settle(name)
    }

    fn limit(&self, path: &Path, bytes: u64) -> io::Result<()> {
        match self.quotas.limit(path, bytes) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            limited => limited,
        }
    }

    fn check_size(&self, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.root)?;
        let size = disk.f_blocks * disk.f_frsize;
        if bytes > size {
            let text = format!("{bytes} bytes were requested, but the node's disk has only {size}");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        if disk.f_bavail == 0 {
            return Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on the node's disk"));
        }
        Ok(())
    }
}

fn or_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
