//! A directory tree in memory, whose files are named by digest.
//!
//! Invariant: all parents of an entry are directories of the tree. So writing it to disk never follows one of its links.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    ops::Range,
};

use serde::{Deserialize, Serialize};
use tar::EntryType;

use crate::{
    entries::{invalid, read_entries},
    manifest::archive_path,
    settings::Limits,
};

const MAX_ENTRIES: usize = 100_000;
/// The longest path, and the longest target of a link, in bytes.
const MAX_PATH: usize = 1024;
/// The most bytes of all paths and targets that are ever inserted into a tree, as JSON.
const MAX_NAME_BYTES: usize = 16 << 20;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FileTree {
    /// By their paths, such as `a/b.txt`.
    entries: BTreeMap<String, FileEntry>,
    #[serde(skip)]
    name_bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileEntry {
    Dir,
    /// A file with this digest.
    File(String),
    /// A small file with this content.
    Inline(Vec<u8>),
    Symlink(String),
}

impl FileTree {
    /// Adds an entry and its parents, which replace whatever is in their way.
    ///
    /// # Errors
    /// The path leaves the tree, or a limit is exceeded.
    pub fn insert(&mut self, path: &str, entry: FileEntry) -> io::Result<()> {
        let path = archive_path(path);
        if path.split('/').any(|name| name == "..") {
            return Err(invalid(format!("the path {path:.200} leaves its directory")));
        }
        if path.len() > MAX_PATH || matches!(&entry, FileEntry::Symlink(target) if target.len() > MAX_PATH) {
            return Err(invalid(format!("the path or target of {path:.200} has more than {MAX_PATH} bytes")));
        }
        if self.entries.len() >= MAX_ENTRIES {
            return Err(invalid(format!("it has more than {MAX_ENTRIES} files and directories")));
        }
        if path.is_empty() {
            return Ok(());
        }
        for (end, _) in path.rmatch_indices('/') {
            if self.entries.insert(path[..end].to_owned(), FileEntry::Dir) == Some(FileEntry::Dir) {
                break;
            }
            self.count_name(&path[..end])?;
        }
        self.count_name(&path)?;
        if let FileEntry::Symlink(target) = &entry {
            self.count_name(target)?;
        }
        if entry != FileEntry::Dir {
            self.empty(&path);
        }
        self.entries.insert(path, entry);
        Ok(())
    }

    fn count_name(&mut self, name: &str) -> io::Result<()> {
        // JSON has up to six bytes for a control character.
        self.name_bytes += name.len() + 5 * name.bytes().filter(u8::is_ascii_control).count();
        if self.name_bytes > MAX_NAME_BYTES {
            return Err(invalid(format!("the names of its files have more than {MAX_NAME_BYTES} bytes")));
        }
        Ok(())
    }

    pub fn get(&self, path: &str) -> Option<&FileEntry> {
        self.entries.get(&archive_path(path))
    }

    /// All entries, parents before their children.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &FileEntry)> {
        self.entries.iter().map(|(path, entry)| (path.as_str(), entry))
    }

    /// Puts the layer in an archive on top. `reserve` gets the size of each entry in bytes. `store` gets the content of
    /// each regular file, and returns the value of its [`FileEntry::File`]. Returns the layer's unpacked size in bytes.
    pub(crate) fn apply_archive(
        &mut self,
        archive: File,
        limits: &Limits,
        mut reserve: impl FnMut(u64) -> io::Result<()>,
        mut store: impl FnMut(&mut dyn Read) -> io::Result<String>,
    ) -> io::Result<u64> {
        let mut layer = Self::default();
        let bytes = read_entries(archive, limits, |entry, _| {
            reserve(entry.size())?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            let target = String::from_utf8_lossy(&entry.link_name_bytes().unwrap_or_default()).into_owned();
            let found = match entry.header().entry_type() {
                EntryType::Directory => Some(FileEntry::Dir),
                EntryType::Regular if path.ends_with('/') => Some(FileEntry::Dir),
                EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                    Some(FileEntry::File(store(entry)?))
                }
                EntryType::Symlink => Some(FileEntry::Symlink(target)),
                EntryType::Link => layer.get(&target).or_else(|| self.get(&target)).cloned(),
                _ => None,
            };
            found.map_or(Ok(()), |found| layer.insert(&path, found))
        })?;
        self.apply(layer).map(|()| bytes)
    }

    /// Puts a layer on top. Its whiteouts remove entries (OCI image specification, "Whiteouts").
    fn apply(&mut self, mut layer: Self) -> io::Result<()> {
        layer.entries.retain(|path, _| {
            let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
            match name.strip_prefix(".wh.") {
                None => return true,
                Some(".wh..opq") => self.empty(dir),
                Some(hidden) => {
                    let hidden = archive_path(&format!("{dir}/{hidden}"));
                    self.empty(&hidden);
                    self.entries.remove(&hidden);
                }
            }
            false
        });
        layer.entries.into_iter().try_for_each(|(path, entry)| self.insert(&path, entry))
    }

    /// Removes everything below `dir`.
    fn empty(&mut self, dir: &str) {
        if dir.is_empty() {
            return self.entries.clear();
        }
        // In ASCII, `0` follows `/`.
        let below = Range { start: format!("{dir}/"), end: format!("{dir}0") };
        self.entries.extract_if(below, |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(paths: &[&str]) -> FileTree {
        let mut tree = FileTree::default();
        for path in paths {
            tree.insert(path, FileEntry::Symlink("/etc".into())).unwrap();
        }
        tree
    }

    #[test]
    fn nothing_is_below_a_link_or_outside_the_tree() {
        assert_eq!(links(&["a", "a/passwd"]).get("a"), Some(&FileEntry::Dir));
        assert_eq!(links(&["a/b/passwd", "a"]).entries().count(), 1);
        assert!(FileTree::default().insert("a/../../b", FileEntry::Dir).is_err());
    }

    #[test]
    fn long_names_end_at_a_limit() {
        let (mut tree, target) = (FileTree::default(), "\x01".repeat(MAX_PATH));
        let inserted =
            (0..3000).try_for_each(|n| tree.insert(&n.to_string(), FileEntry::Symlink(target.clone())));
        assert!(inserted.unwrap_err().to_string().contains("the names of its files"));
        assert_eq!(serde_json::to_string(&links(&["a"])).unwrap(), r#"{"a":{"Symlink":"/etc"}}"#);
    }

    #[test]
    fn whiteouts_hide_only_lower_layers() {
        let mut tree = links(&["a/old", "a.txt", "b/c/d"]);
        tree.apply(links(&["a/+new", "a/.wh..wh..opq", ".wh.b"])).unwrap();
        assert_eq!(tree.entries().map(|(path, _)| path).collect::<Vec<_>>(), ["a", "a.txt", "a/+new"]);
    }
}
