//! Opens files in directories that guests can write to. A guest may replace a directory with a link to anywhere on the
//! host at any moment, even between a check of a path and its use.
//!
//! So a path is resolved once, below its root. From then on it is opened component by component, and a component that
//! has become a link is rejected. A directory that must stay the same, whatever happens to its name, is kept open. This
//! needs no system call that an old kernel or a sandbox would reject, such as `openat2`.

use std::{
    ffi::{CStr, CString},
    fs::{self, File},
    io,
    os::fd::{AsRawFd as _, OwnedFd},
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, mkdirat, openat, renameat, unlinkat},
    io::Errno,
};

use crate::mounts::unmount_below;

/// Flags for a handle that identifies an existing directory or file, without opening its content.
const HANDLE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);
const DIR: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// A handle to the path `inside` below the directory `root`. No component of `inside` may be a link; the path to the
/// root is the host's responsibility.
pub fn open_below(root: &Path, inside: &Path) -> io::Result<File> {
    let mut opened = openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let mut parts = inside.components().peekable();
    while let Some(part) = parts.next() {
        let Component::Normal(name) = part else { return Err(io::ErrorKind::InvalidInput.into()) };
        // A link fails to open as a directory; the last component is checked below.
        let kind = if parts.peek().is_some() { OFlags::DIRECTORY } else { OFlags::empty() };
        opened = openat(&opened, name, HANDLE | kind, Mode::empty())?;
    }
    let opened = File::from(opened);
    if opened.metadata()?.is_symlink() { Err(Errno::LOOP.into()) } else { Ok(opened) }
}

/// Resolves the links in `inside`, a path below `root`, and creates missing directories. `root` itself has no links.
/// Links that stay below it are followed, and a directory is only created once its real location is certain.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if the path leaves the root.
pub fn make_below(root: &Path, inside: &Path) -> io::Result<PathBuf> {
    let mut resolved = PathBuf::new();
    for part in inside {
        let next = resolved.join(part);
        match root.join(&next).canonicalize() {
            Ok(found) => {
                let below = found.strip_prefix(root).map_err(|_| io::ErrorKind::PermissionDenied)?;
                below.clone_into(&mut resolved);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let parent = open_below(root, &resolved)?;
                // Fails on a dangling link.
                mkdirat(&parent, part, Mode::RWXU)?;
                let made = File::from(openat(&parent, part, DIR, Mode::empty())?);
                made.set_permissions(fs::metadata(root)?.permissions())?;
                resolved = next;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(resolved)
}

/// Opens a regular file for reading. Rejects symlinks, FIFOs (which could block the reader) and devices (opening some
/// has side effects).
pub fn open_file(path: &Path) -> io::Result<File> {
    reopen_to_read(&File::from(openat(CWD, path, HANDLE, Mode::empty())?))
}

/// As [`open_file`]. `path` begins with `root`, and no later component may be a link.
pub fn open_file_below(root: &Path, path: &Path) -> io::Result<File> {
    reopen_to_read(&open_below(root, path.strip_prefix(root).map_err(|_| io::ErrorKind::InvalidInput)?)?)
}

fn reopen_to_read(found: &File) -> io::Result<File> {
    if !found.metadata()?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))
}

/// Opens a regular file for appending, never a FIFO or device. `path` begins with `root`, and no later component may be
/// a link, which could point anywhere on the host. Missing components are created, the file with `mode`.
pub fn open_to_append(root: &Path, path: &Path, mode: u32) -> io::Result<File> {
    let inside = path.strip_prefix(root).map_err(|_| io::ErrorKind::InvalidInput)?;
    let (Some(parent), Some(name)) = (inside.parent(), inside.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let dir = match open_below(root, parent) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::create_dir_all(root)?;
            make_below(&root.canonicalize()?, parent)?;
            open_below(root, parent)?
        }
        opened => opened?,
    };
    let how = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::NONBLOCK;
    let flags = how | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(&dir, name, flags, Mode::from_raw_mode(mode))?);
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::ErrorKind::InvalidInput.into()) }
}

/// Removes a directory with its contents. Mounts below it are unmounted first, as they may be volumes with user data.
pub fn remove(dir: &Path) -> io::Result<()> {
    // A link in place of the directory must not determine what is unmounted.
    if fs::symlink_metadata(dir)?.is_dir() {
        unmount_below(dir)?;
    }
    remove_tree(dir)
}

/// Removes a directory however deeply a guest nested it. Non-empty directories are moved up to the top, so unlike
/// [`fs::remove_dir_all`] this needs neither a handle nor a stack frame per level.
pub fn remove_tree(dir: &Path) -> io::Result<()> {
    let top = openat(CWD, dir, DIR, Mode::empty())?;
    let mut moved = 0_u64;
    loop {
        let names = remove_files(&top)?;
        if names.is_empty() {
            // A file system may skip entries while others are being removed; then another pass is needed.
            match fs::remove_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => continue,
                removed => return removed,
            }
        }
        for name in names {
            let inner = openat(&top, &name, DIR, Mode::empty())?;
            for inside in remove_files(&inner)? {
                renameat_fresh(&inner, &inside, &top, &mut moved)?;
            }
            match unlinkat(&top, &name, AtFlags::REMOVEDIR) {
                Ok(()) | Err(Errno::NOTEMPTY | Errno::EXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Removes the files and empty subdirectories of a directory. Returns the names of the remaining entries.
fn remove_files(dir: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut left = Vec::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if [c".", c".."].contains(&name) {
            continue;
        }
        let is_dir = entry.file_type() == FileType::Directory;
        let flags = if is_dir { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        match unlinkat(dir, name, flags) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::ISDIR) => left.push(name.to_owned()),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(left)
}

/// Moves a directory to the top, under an unused name.
fn renameat_fresh(from: &OwnedFd, name: &CStr, top: &OwnedFd, moved: &mut u64) -> io::Result<()> {
    loop {
        *moved += 1;
        // Renaming onto a file or a non-empty directory fails; an empty directory may be replaced.
        match renameat(from, name, top, format!("moved-{moved}")) {
            Ok(()) => return Ok(()),
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write as _,
        os::unix::fs::{PermissionsExt as _, symlink},
    };

    use super::*;

    fn root() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap().join("root");
        fs::create_dir(&root).unwrap();
        fs::create_dir(root.with_file_name("outside")).unwrap();
        (dir, root)
    }

    #[test]
    fn directories_are_created_below_the_root_even_if_links_lead_out() {
        let (_dir, root) = root();
        let outside = root.with_file_name("outside");
        symlink(&outside, root.join("out")).unwrap();
        symlink("../outside", root.join("up")).unwrap();
        symlink("../outside/later", root.join("dangling")).unwrap();
        symlink("releases/5", root.join("current")).unwrap();
        fs::create_dir_all(root.join("releases/5")).unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o777)).unwrap();

        let made = |inside: &str| make_below(&root, inside.as_ref());
        assert_eq!(made("a/b").unwrap(), Path::new("a/b"));
        assert_eq!(fs::metadata(root.join("a/b")).unwrap().permissions().mode() & 0o777, 0o777);
        assert_eq!(made("current/conf").unwrap(), Path::new("releases/5/conf"));
        for path in ["out", "out/new", "up/new/er", "dangling", "dangling/new", ".."] {
            assert!(made(path).is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }

    #[test]
    fn a_directory_replaced_by_a_link_is_not_opened() {
        let (_dir, root) = root();
        fs::create_dir_all(root.join("a/b")).unwrap();
        let opens = |inside: &str| open_below(&root, inside.as_ref()).is_ok();
        assert!(opens("a/b") && opens(""));
        fs::rename(root.join("a"), root.join("was")).unwrap();
        symlink("was", root.join("a")).unwrap();
        assert!(!opens("a/b") && !opens("a") && !opens("../outside"));
    }

    #[test]
    fn links_and_pipes_are_not_opened_for_reading() {
        let (_dir, root) = root();
        fs::write(root.join("file"), "text").unwrap();
        symlink("file", root.join("link")).unwrap();
        rustix::fs::mknodat(CWD, root.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        assert!(open_file(&root.join("file")).is_ok());
        assert!(open_file(&root.join("link")).is_err() && open_file(&root.join("pipe")).is_err());
    }

    #[test]
    fn files_are_appended_to_through_no_link() {
        let (_dir, root) = root();
        let outside = root.with_file_name("outside");
        let append = |inside: &str, text: &str| {
            open_to_append(&root, &root.join(inside), 0o640)
                .and_then(|mut file| file.write_all(text.as_bytes()))
        };
        append("pod/web/0.log", "one").unwrap();
        append("pod/web/0.log", " two").unwrap();
        assert_eq!(fs::read_to_string(root.join("pod/web/0.log")).unwrap(), "one two");

        symlink(&outside, root.join("pod/out")).unwrap();
        symlink(outside.join("file"), root.join("pod/link")).unwrap();
        rustix::fs::mknodat(CWD, root.join("pod/pipe"), FileType::Fifo, Mode::RWXU, 0).unwrap();
        for path in ["pod/out/0.log", "pod/out/new/0.log", "pod/link", "pod/pipe", "../outside/file", ""] {
            assert!(append(path, "text").is_err(), "{path}");
        }
        assert_eq!(fs::read_dir(outside).unwrap().count(), 0);
    }

    #[test]
    fn directories_are_removed_however_deep_they_are_and_links_are_not_followed() {
        let (_dir, root) = root();
        let outside = root.with_file_name("outside");
        fs::write(outside.join("kept"), "").unwrap();
        // Too deep for any path, and for a thread's stack.
        let mut dir = openat(CWD, &root, DIR, Mode::empty()).unwrap();
        for _ in 0..20_000 {
            mkdirat(&dir, "d", Mode::RWXU).unwrap();
            dir = openat(&dir, "d", DIR, Mode::empty()).unwrap();
        }
        rustix::fs::symlinkat(&outside, &dir, "link").unwrap();
        drop(dir);
        fs::create_dir_all(root.join("moved-1/moved-2")).unwrap();
        fs::write(root.join("moved-3"), "").unwrap();
        fs::write(root.join("moved-1/file"), "").unwrap();
        remove(&root).unwrap();
        assert!(!root.exists() && outside.join("kept").exists());
        assert_eq!(remove(&root).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
