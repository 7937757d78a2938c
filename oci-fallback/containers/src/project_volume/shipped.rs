//! Lists the files in a directory of an image.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use super::record::{Content, RECORD_FILE};
use crate::seed::{MAX_BYTES, MAX_DEPTH, MAX_FILES};

/// Packages and Next.js's build are large, and programs write only caches there.
const UNCOPIED_DIRS: [&str; 2] = [".next", "node_modules"];

pub(super) struct ShippedFiles {
    pub dir: PathBuf,
    /// By their relative paths.
    pub entries: BTreeMap<PathBuf, Content>,
    /// The relative paths of those of `entries` whose content is not listed.
    pub uncopied_dirs: Vec<PathBuf>,
    /// The relative paths of the directories that the volume keeps. An empty one is the whole project.
    kept_dirs: Vec<PathBuf>,
    bytes: u64,
}

impl ShippedFiles {
    /// Lists the files in the relative `kept_dirs`. Leaves out the relative `mount_points`, since other volumes hide them.
    pub fn list(dir: &Path, kept_dirs: &[&Path], mount_points: &[&Path]) -> io::Result<Self> {
        let mut files = Self {
            dir: dir.to_owned(),
            entries: BTreeMap::new(),
            uncopied_dirs: Vec::new(),
            kept_dirs: kept_dirs.iter().map(PathBuf::from).collect(),
            bytes: 0,
        };
        files.add_dir(Path::new(""), mount_points, 0)?;
        Ok(files)
    }

    /// Whether `path` is in a kept directory. Those themselves are mounted, so an update must leave them as they are.
    pub fn covers(&self, path: &Path) -> bool {
        self.kept_dirs.iter().any(|dir| path.starts_with(dir)) && self.kept_dirs.iter().all(|dir| dir != path)
    }

    /// Whether `path` is in a directory that is kept by its own name, and so is meant for data.
    pub fn is_data(&self, path: &Path) -> bool {
        self.kept_dirs.iter().any(|dir| !dir.as_os_str().is_empty() && path.starts_with(dir))
    }

    fn add_dir(&mut self, inside: &Path, mount_points: &[&Path], depth: u32) -> io::Result<()> {
        for entry in fs::read_dir(self.dir.join(inside))? {
            let entry = entry?;
            let (path, metadata) = (inside.join(entry.file_name()), entry.metadata()?);
            if mount_points.contains(&path.as_path()) || path == Path::new(RECORD_FILE) {
                continue;
            }
            if !self.covers(&path) {
                if metadata.is_dir()
                    && depth < MAX_DEPTH
                    && self.kept_dirs.iter().any(|dir| dir.starts_with(&path))
                {
                    self.add_dir(&path, mount_points, depth + 1)?;
                }
                continue;
            }
            self.bytes = self.bytes.saturating_add(metadata.len());
            if self.entries.len() >= MAX_FILES as usize || self.bytes > MAX_BYTES || depth >= MAX_DEPTH {
                let limits = format!("{} GiB, {MAX_FILES} files or {MAX_DEPTH} levels", MAX_BYTES >> 30);
                return Err(io::Error::other(format!("they exceed {limits}")));
            }
            let content = if metadata.is_dir() {
                // Among data, the image's directory would hide packages that the program has installed.
                if UNCOPIED_DIRS.iter().any(|name| path.ends_with(name)) && !self.is_data(&path) {
                    self.uncopied_dirs.push(path.clone());
                } else {
                    self.add_dir(&path, mount_points, depth + 1)?;
                }
                Content::Directory
            } else if metadata.is_symlink() {
                Content::link(&fs::read_link(entry.path())?)
            } else if metadata.is_file() {
                Content::file(&File::open(entry.path())?)?
            } else {
                continue;
            };
            self.entries.insert(path, content);
        }
        Ok(())
    }
}
