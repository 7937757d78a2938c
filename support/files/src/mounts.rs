//! Mount points, and the file systems in memory that are mounted for pods. Mounting needs root.

use std::{
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::{
    fs::{AtFlags, StatxAttributes, StatxFlags, statx},
    io::Errno,
};

/// Mounts a tmpfs on `dir`, limited to `max_bytes` or by default to half of the host's memory. Does nothing if the
/// directory is already a mount point.
///
/// # Errors
/// The process may not mount.
pub fn mount_memory(dir: &Path, max_bytes: Option<u64>) -> io::Result<()> {
    if is_mount_point(dir)? {
        return Ok(());
    }
    let size = max_bytes.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), dir, Some("tmpfs"), flags, Some(format!("mode=0777{size}").as_str()))?;
    Ok(())
}

/// Whether something is mounted on `dir`. Does not access the mount: its server may not respond.
pub fn is_mount_point(dir: &Path) -> io::Result<bool> {
    let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else { return Ok(true) };
    let dir = parent.canonicalize()?.join(name);
    Ok(mount_points()?.contains(&dir))
}

/// To be called before the entry `name` of `dir` is removed, renamed or replaced for a guest. The kernel protects only the mount
/// points of the caller's mount namespace, and a worker's has none of the host's: it would unmount them there.
///
/// # Errors
/// `EBUSY` if something is mounted on the entry. A mount that `dir` does not show, since it was made later, is not found.
pub fn refuse_mount_point(dir: &File, name: &Path) -> Result<(), Errno> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    match statx(dir, name, flags, StatxFlags::empty()) {
        Ok(entry) if entry.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) => Err(Errno::BUSY),
        // Without `statx`, workers have no mount namespace of their own.
        Ok(_) | Err(Errno::NOENT | Errno::NOSYS) => Ok(()),
        // A mounted file system may refuse or fail the call, as FUSE does for other users.
        Err(error) => Err(error),
    }
}

/// Unmounts everything at or below `dir`, the latest first.
///
/// # Errors
/// The directory does not exist, or the process may not unmount.
pub fn unmount_below(dir: &Path) -> io::Result<()> {
    let dir = dir.canonicalize()?;
    for point in mount_points()?.iter().rev().filter(|point| point.starts_with(&dir)) {
        umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    }
    Ok(())
}

/// The mount points of this process, in order of mounting.
fn mount_points() -> io::Result<Vec<PathBuf>> {
    let text = fs::read("/proc/self/mountinfo")?;
    let lines = text.split(|byte| *byte == b'\n');
    Ok(lines.filter_map(|line| line.split(|byte| *byte == b' ').nth(4)).map(unescaped).collect())
}

/// Decodes the octal escapes in a mount path, such as `\040` for a space.
pub(crate) fn unescaped(text: &[u8]) -> PathBuf {
    let mut plain = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, others)) = rest.split_first() {
        let code = others.get(..3).and_then(|digits| std::str::from_utf8(digits).ok());
        let code = code.filter(|_| *first == b'\\').and_then(|digits| u8::from_str_radix(digits, 8).ok());
        plain.push(code.unwrap_or(*first));
        rest = if code.is_some() { &others[3..] } else { others };
    }
    OsString::from_vec(plain).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_and_backslashes_in_mount_points_are_decoded() {
        assert_eq!(unescaped(br"/a\040b\134c"), Path::new(r"/a b\c"));
        assert_eq!(unescaped(b"/plain"), Path::new("/plain"));
    }

    mod system {
        use super::*;

        #[test]
        fn a_directory_with_a_mounted_file_system_can_be_removed() {
            naru_test_needs::root();
            let dir = tempfile::tempdir().unwrap();
            let inner = dir.path().join("pod/volume one");
            fs::create_dir_all(&inner).unwrap();
            mount_memory(&inner, Some(1 << 20)).unwrap();
            mount_memory(&inner, Some(1 << 20)).unwrap();
            fs::write(inner.join("small"), "x").unwrap();
            assert!(fs::write(inner.join("large"), vec![1; 2 << 20]).is_err(), "it has a limit");
            crate::guest_files::remove(&dir.path().join("pod")).unwrap();
            assert!(!mount_points().unwrap().iter().any(|point| point.starts_with(dir.path())));
        }
    }
}
