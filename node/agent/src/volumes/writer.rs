//! A directory of files that change all at once: readers see the old set or the new one, never a mixture.
//!
//! The files live in a directory with a timestamped name; `..data` is a symbolic link to it, and each file's name at
//! the top is a link through `..data`. Exchanging that one link changes everything; the kubelet does the same, and
//! programs that watch for such changes rely on these names.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt, symlink},
    path::{Component, Path, PathBuf},
};

use jiff::Timestamp;

const DATA: &str = "..data";
const NEW_DATA: &str = "..data_tmp";
const NOTHING: &str = "..nothing";
const MOUNTED: &str = ".mounted";
/// The bytes that a file in memory takes at least, and that a directory is assumed to take.
const PAGE: u64 = 4096;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub content: Vec<u8>,
    pub mode: u32,
}

/// Files by path relative to the volume.
pub type Payload = BTreeMap<String, File>;

/// Whether the path stays inside the volume and does not start with the reserved prefix `..`.
pub fn is_safe(path: &str) -> bool {
    !path.is_empty()
        && !path.starts_with("..")
        && Path::new(path).components().all(|part| matches!(part, Component::Normal(_)))
}

/// The path of a directory or file in the volume. If there is none, an empty directory is created, as by the kubelet,
/// unless a file with this name is still to come.
pub fn part(directory: &Path, path: &str) -> io::Result<PathBuf> {
    let part = directory.join(path);
    if part.is_dir() {
        // A mounted file is copied or held open, but a mounted directory must still have its files after the next
        // update.
        let version = fs::read_link(directory.join(DATA))?;
        fs::write(mark(directory, &version), "")?;
        return Ok(directory.join(version).join(path));
    }
    if part.exists() {
        return Ok(part);
    }
    let nothing = directory.join(NOTHING);
    fs::create_dir_all(&nothing)?;
    Ok(nothing)
}

/// The marker file that says that a directory of this version is mounted: the version then stays as long as the volume.
fn mark(directory: &Path, version: &Path) -> PathBuf {
    directory.join(format!("{}{MOUNTED}", version.display()))
}

/// The bytes of memory that a file of `len` bytes takes: whole pages, and one for each directory in its path.
pub fn cost(path: &str, len: usize) -> u64 {
    PAGE * ((len as u64).div_ceil(PAGE).max(1) + path.matches('/').count() as u64)
}

/// The bytes of memory that the volume's old versions take, which stay because they were mounted.
pub fn cost_of_retained(directory: &Path) -> u64 {
    let cost_of_version = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let version = name.to_str()?.strip_suffix(MOUNTED).filter(|version| version.starts_with(".."))?;
        let is_current =
            fs::read_link(directory.join(DATA)).is_ok_and(|current| current == Path::new(version));
        (!is_current).then(|| cost_below(&directory.join(version)))
    };
    fs::read_dir(directory).into_iter().flatten().flatten().filter_map(cost_of_version).sum()
}

fn cost_below(directory: &Path) -> u64 {
    let cost_of_entry = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => PAGE + cost_below(&entry.path()),
        Ok(metadata) => cost("", metadata.len() as usize),
        Err(_) => 0,
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(cost_of_entry).sum()
}

/// Makes the directory hold exactly the payload; true if anything changed. A new volume that cannot be written is
/// removed, and an existing one is left with a single version.
pub fn write(directory: &Path, payload: &Payload) -> io::Result<bool> {
    fs::create_dir_all(directory)?;
    let Ok(old) = fs::read_link(directory.join(DATA)) else {
        let written = write_version(directory, payload).and_then(|()| link_names(directory, payload, true));
        return written.map(|()| true).inspect_err(|_| {
            let _ = fs::remove_dir_all(directory);
        });
    };
    if is_current(&directory.join(&old), payload) {
        return Ok(false);
    }
    write_version(directory, payload)?;
    let linked = link_names(directory, payload, false);
    if !mark(directory, &old).exists() {
        fs::remove_dir_all(directory.join(old))?;
    }
    linked.map(|()| true)
}

/// Writes the payload to a new directory, and points `..data` to it.
fn write_version(directory: &Path, payload: &Payload) -> io::Result<()> {
    let name = format!("..{}", Timestamp::now().strftime("%Y_%m_%d_%H_%M_%S.%f"));
    let (fresh, link) = (directory.join(&name), directory.join(NEW_DATA));
    let written = write_files(&fresh, payload).and_then(|()| {
        remove_if_there(&link)?;
        symlink(&name, &link)?;
        fs::rename(&link, directory.join(DATA))
    });
    // On a full disk, each attempt would leave a directory behind.
    written.inspect_err(|_| {
        let _ = fs::remove_dir_all(&fresh);
    })
}

fn is_current(directory: &Path, payload: &Payload) -> bool {
    let matches = |(path, file): (&String, &File)| {
        let path = directory.join(path);
        let has_mode =
            fs::metadata(&path).is_ok_and(|metadata| metadata.permissions().mode() & 0o777 == file.mode);
        has_mode && fs::read(&path).is_ok_and(|content| content == file.content)
    };
    count_files(directory).is_ok_and(|count| count == payload.len()) && payload.iter().all(matches)
}

fn count_files(directory: &Path) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        count += if entry.file_type()?.is_dir() { count_files(&entry.path())? } else { 1 };
    }
    Ok(count)
}

fn write_files(directory: &Path, payload: &Payload) -> io::Result<()> {
    fs::create_dir(directory)?;
    fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
    for (name, file) in payload {
        let path = directory.join(name);
        if let Some(parent) = path.parent().filter(|_| name.contains('/')) {
            fs::create_dir_all(parent)?;
        }
        // Nobody else can read the file before it has its mode.
        let mut made = fs::File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        made.write_all(&file.content)?;
        made.set_permissions(fs::Permissions::from_mode(file.mode))?;
    }
    Ok(())
}

/// Creates links for new top-level names, and removes stale ones.
fn link_names(directory: &Path, payload: &Payload, is_first: bool) -> io::Result<()> {
    let top = |path: &str| path.split('/').next().unwrap_or_default().to_owned();
    let wanted: BTreeSet<_> = payload.keys().map(|path| top(path)).collect();
    for name in &wanted {
        match symlink(Path::new(DATA).join(name), directory.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    if is_first {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if !text.starts_with("..") && !wanted.contains(text.as_ref()) {
            remove_if_there(&directory.join(&name))?;
        }
    }
    Ok(())
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fakes::TempDir;

    fn payload(files: &[(&str, &str)]) -> Payload {
        let file = |content: &str| File { content: content.into(), mode: 0o644 };
        files.iter().map(|(path, content)| ((*path).to_owned(), file(content))).collect()
    }

    #[test]
    fn volume_files_are_replaced_atomically_and_only_if_changed() {
        let directory = TempDir::new().unwrap();
        let volume = directory.path().join("v");
        assert!(write(&volume, &payload(&[("a", "1"), ("sub/b", "2")])).unwrap());
        assert_eq!(fs::read_to_string(volume.join("sub/b")).unwrap(), "2");
        assert!(fs::symlink_metadata(volume.join("a")).unwrap().is_symlink());
        let first = fs::read_link(volume.join(DATA)).unwrap();
        assert!(!write(&volume, &payload(&[("a", "1"), ("sub/b", "2")])).unwrap());
        assert_eq!(fs::read_link(volume.join(DATA)).unwrap(), first);

        assert!(write(&volume, &payload(&[("a", "3"), ("c", "4")])).unwrap());
        assert_eq!(fs::read_to_string(volume.join("a")).unwrap(), "3");
        assert!(fs::symlink_metadata(volume.join("sub")).is_err());
        assert!(!volume.join(first).exists());
    }

    #[test]
    fn a_missing_sub_path_is_an_empty_directory() {
        let directory = TempDir::new().unwrap();
        assert!(write(directory.path(), &payload(&[("a", "1")])).unwrap());
        let missing = part(directory.path(), "b").unwrap();
        assert_eq!(fs::read_dir(missing).unwrap().count(), 0);
        assert!(!write(directory.path(), &payload(&[("a", "1")])).unwrap());
        assert!(write(directory.path(), &payload(&[("b", "2")])).unwrap());
        assert_eq!(fs::read_to_string(part(directory.path(), "b").unwrap()).unwrap(), "2");
    }

    #[test]
    fn a_mounted_subdirectory_keeps_its_files_after_a_change() {
        let directory = TempDir::new().unwrap();
        assert!(write(directory.path(), &payload(&[("sub/a", "1")])).unwrap());
        let old = part(directory.path(), "sub").unwrap();
        assert!(write(directory.path(), &payload(&[("sub/a", "2")])).unwrap());
        let new = part(directory.path(), "sub").unwrap();
        assert!(write(directory.path(), &payload(&[("b", "3")])).unwrap());
        assert_eq!([old, new].map(|dir| fs::read_to_string(dir.join("a")).unwrap()), ["1", "2"]);
        assert_eq!(cost_of_retained(directory.path()), 2 * cost("sub/a", 1));
    }

    #[test]
    fn a_new_volume_that_cannot_be_written_is_removed_and_an_existing_one_keeps_its_files() {
        let directory = TempDir::new().unwrap();
        let volume = directory.path().join("v");
        let impossible = payload(&[("a", "2"), ("a/b", "3")]);
        assert!(write(&volume, &impossible).is_err());
        assert!(!volume.exists());
        assert!(write(&volume, &payload(&[("a", "1")])).unwrap());
        assert!(write(&volume, &impossible).is_err());
        assert_eq!(fs::read_to_string(volume.join("a")).unwrap(), "1");
        assert_eq!(fs::read_dir(&volume).unwrap().count(), 3, "the version, `..data` and `a`");
    }

    #[test]
    fn a_changed_mode_is_a_change() {
        let directory = TempDir::new().unwrap();
        let mut files = payload(&[("a", "1")]);
        assert!(write(directory.path(), &files).unwrap());
        files.get_mut("a").unwrap().mode = 0o400;
        assert!(write(directory.path(), &files).unwrap());
    }

    #[test]
    fn paths_stay_inside_the_volume() {
        for (path, safe) in [
            ("a", true),
            ("a/b", true),
            ("../a", false),
            ("/a", false),
            ("a/../../b", false),
            ("..x", false),
            ("", false),
        ] {
            assert_eq!(is_safe(path), safe, "{path}");
        }
    }
}
