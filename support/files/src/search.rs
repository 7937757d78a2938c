//! A bounded search in a directory that a container may change meanwhile.

use std::{
    collections::VecDeque,
    fs,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use crate::disk_usage::open_found;

/// The number of directory entries after which a search gives up.
const MAX_ENTRIES: usize = 2000;

/// A regular file below `root` that is not empty, as near to `root` as possible. Follows no links. Blocks.
///
/// `is_ignored` excludes files and whole directories. Like the result, its paths are relative to `root`.
/// `is_wanted` gets a path to each file in which only the last component can have been replaced.
pub fn find_file(
    root: &Path,
    is_ignored: fn(&Path) -> bool,
    is_wanted: impl Fn(&Path, &fs::Metadata) -> bool,
) -> Option<PathBuf> {
    let top = fs::symlink_metadata(root).ok()?;
    let (mut dirs, mut remaining) = (VecDeque::from([(PathBuf::new(), top.ino())]), MAX_ENTRIES);
    while let Some((dir, inode)) = dirs.pop_front() {
        let Ok(Some(opened)) = open_found(&root.join(&dir), (top.dev(), inode)) else { continue };
        for entry in fs::read_dir(format!("/proc/self/fd/{}", opened.as_raw_fd())).ok()?.flatten() {
            remaining = remaining.checked_sub(1)?;
            let path = dir.join(entry.file_name());
            let Some(metadata) = entry.metadata().ok().filter(|_| !is_ignored(&path)) else { continue };
            if metadata.is_dir() {
                dirs.push_back((path, metadata.ino()));
            } else if metadata.is_file() && metadata.len() > 0 && is_wanted(&entry.path(), &metadata) {
                return Some(path);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_empty_files_and_ignored_directories_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir_all(root.join("app/tmp")).unwrap();
        fs::write(root.join("app/tmp/scratch"), "text").unwrap();
        fs::write(root.join("app/notes"), "").unwrap();
        std::os::unix::fs::symlink(root.join("app/tmp"), root.join("link")).unwrap();
        let find = || find_file(root, |path| path.ends_with("tmp"), |_, _| true);
        assert_eq!(find(), None);
        fs::write(root.join("app/notes"), "text").unwrap();
        assert_eq!(find(), Some("app/notes".into()));
    }
}
