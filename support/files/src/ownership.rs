//! Changes the group ownership of a volume's files.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{MetadataExt as _, PermissionsExt as _},
    },
    path::Path,
};

use rustix::{
    fs::{AtFlags, Gid, Mode, OFlags, chownat, openat},
    io::Errno,
};

use crate::disk_usage::open_found;

/// The group may read and write files, and enter directories, where new files inherit the directory's group.
const FILE_MODE: u32 = 0o660;
const DIR_MODE: u32 = 0o2770;

/// Whether the directory itself already belongs to the group. It is changed last, so its contents were changed too.
pub fn is_given_to_group(dir: &Path, group: u32) -> io::Result<bool> {
    let metadata = fs::metadata(dir)?;
    Ok(metadata.gid() == group && metadata.mode() & DIR_MODE == DIR_MODE)
}

/// Lets a group read and write everything in `dir`. Requires root. Containers may change files meanwhile: links are
/// not followed, and deleted files are skipped.
pub fn give_to_group(dir: &Path, group: u32) -> io::Result<()> {
    let top = fs::metadata(dir)?;
    let mut dirs = vec![(dir.to_owned(), top.ino())];
    while let Some((path, inode)) = dirs.pop() {
        let opened = match open_found(&path, (top.dev(), inode)) {
            Ok(Some(opened)) => opened,
            Ok(None) | Err(Errno::NOENT | Errno::NOTDIR) => continue,
            Err(error) => return Err(error.into()),
        };
        for entry in fs::read_dir(format!("/proc/self/fd/{}", opened.as_raw_fd()))? {
            let name = entry?.file_name();
            let handle = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            let file = match openat(&opened, &name, handle, Mode::empty()) {
                Ok(file) => File::from(file),
                Err(Errno::NOENT) => continue,
                Err(error) => return Err(error.into()),
            };
            let metadata = file.metadata()?;
            give(&file, &metadata, group)?;
            // Another file system in it is another volume.
            if metadata.is_dir() && metadata.dev() == top.dev() {
                dirs.push((path.join(name), metadata.ino()));
            }
        }
    }
    let dir = File::open(dir)?;
    give(&dir, &dir.metadata()?, group)
}

fn give(file: &File, metadata: &fs::Metadata, group: u32) -> io::Result<()> {
    if metadata.gid() != group {
        chownat(file, "", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
    }
    let wanted = if metadata.is_dir() { DIR_MODE } else { FILE_MODE };
    if metadata.is_symlink() || metadata.mode() & wanted == wanted {
        return Ok(());
    }
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    fs::set_permissions(path, fs::Permissions::from_mode(metadata.mode() & 0o7777 | wanted))
}

#[cfg(test)]
mod system {
    use super::*;

    #[test]
    fn a_group_gets_all_files_of_a_volume_and_nothing_else() {
        naru_test_needs::root();
        let directory = tempfile::tempdir().unwrap();
        let (volume, outside) = (directory.path().join("volume"), directory.path().join("outside"));
        fs::create_dir_all(volume.join("deep/er")).unwrap();
        fs::write(&outside, "").unwrap();
        fs::write(volume.join("deep/er/file"), "").unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("deep/link")).unwrap();
        assert!(!is_given_to_group(&volume, 4321).unwrap());
        give_to_group(&volume, 4321).unwrap();
        assert!(is_given_to_group(&volume, 4321).unwrap());
        let found = |path: &str| fs::symlink_metadata(volume.join(path)).unwrap();
        assert_eq!(found("deep/er/file").gid(), 4321);
        assert_eq!(found("deep/er/file").mode() & 0o777, 0o664);
        assert_eq!(found("deep").mode() & 0o7777, 0o2775);
        assert_eq!(found("deep/link").gid(), 4321);
        assert_ne!(fs::metadata(&outside).unwrap().gid(), 4321);
    }
}
