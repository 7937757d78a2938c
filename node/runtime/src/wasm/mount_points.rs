//! Creates mount points, so that listings show mounts and their parents.
//!
//! WASI's mounts are a list of directories that know nothing of each other. So, as an OCI runtime does, we put an empty
//! directory or file where each one is, into the mount around it. That happens once for a container, and costs its
//! instances nothing.

use std::{
    fs::File,
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use cap_primitives::fs::{DirOptions, OpenOptions, create_dir, open};
use naru_wasi_shim::{HostDir, Mount};
use rustix::fs::OFlags;

use crate::mounts::{DEFAULT_MESSAGE_PATH, TOKEN_DIR};

/// The most directories that are created for one mount.
pub(super) const MAX_DEPTH: usize = 32;

/// Creates the mount points in the container's own directories, which are below `own_dir`, and in writable volumes.
pub(super) fn create(mounts: &[Mount], own_dir: &Path) {
    let paths: Vec<_> = mounts.iter().map(|mount| Path::new("/").join(&mount.guest_path)).collect();
    for (mount, path) in mounts.iter().zip(&paths) {
        let around = mounts.iter().zip(&paths).filter_map(|(outer, outer_path)| {
            let inside = path.strip_prefix(outer_path).ok()?;
            (outer.file.is_none() && outer_path != path).then_some((outer, inside))
        });
        let Some((outer, inside)) = around.min_by_key(|(_, inside)| inside.iter().count()) else { continue };
        let is_own = matches!(&outer.dir, HostDir::At(dir) if dir.starts_with(own_dir));
        // A project's directory that is mounted at `/` is not littered with the mounts that every pod has.
        let is_standard = [TOKEN_DIR, DEFAULT_MESSAGE_PATH].contains(&mount.guest_path.as_str());
        if (is_own || !(outer.read_only || is_standard))
            && let Err(error) = create_below(&outer.dir.path(), inside, mount.file.is_some())
        {
            // The mount works all the same.
            tracing::debug!(%error, mount = mount.guest_path, "listings do not show a mount");
        }
    }
}

/// Creates `path` and its parents, unless they exist. Links are followed only within `dir`, which guests may be changing.
pub(super) fn create_below(dir: &Path, path: &Path, is_file: bool) -> io::Result<()> {
    let depth = path.iter().count();
    if depth > MAX_DEPTH {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    let flags = (OFlags::PATH | OFlags::DIRECTORY).bits().cast_signed();
    let dir = File::options().read(true).custom_flags(flags).open(dir)?;
    let mut next = PathBuf::new();
    for (index, name) in path.iter().enumerate() {
        next.push(name);
        let created = if is_file && index + 1 == depth {
            open(&dir, &next, OpenOptions::new().write(true).create_new(true)).map(drop)
        } else {
            create_dir(&dir, &next, &DirOptions::new())
        };
        match created {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn mount_points_are_in_the_mount_around_them_and_never_outside() {
        let temp = tempfile::tempdir().unwrap();
        let at = |path: &str| temp.path().join(path);
        for dir in ["own/root/run", "writable", "read-only", "other", "outside"] {
            fs::create_dir_all(at(dir)).unwrap();
        }
        symlink("run", at("own/root/link")).unwrap();
        symlink(at("outside"), at("writable/absolute")).unwrap();
        symlink("../outside", at("writable/up")).unwrap();
        symlink("../outside/file", at("writable/dangling")).unwrap();
        let mount = |dir: &str, guest_path: &str, read_only| Mount {
            dir: at(dir).into(),
            file: None,
            guest_path: guest_path.into(),
            read_only,
        };
        let file = |guest_path: &str| Mount { file: Some("name".into()), ..mount("other", guest_path, true) };
        let mut mounts = vec![
            mount("own/root", "/", true),
            mount("writable", "/var/", false),
            mount("read-only", "/srv/config", true),
            file("/etc/app/key"),
            file("/var/dangling"),
        ];
        let others = [
            "/link/a",
            "/var/b/c",
            "/srv/config/d",
            TOKEN_DIR,
            "/var/absolute/e",
            "/var/up/f",
            "/../../outside/g",
        ];
        mounts.extend(others.map(|guest_path| mount("other", guest_path, true)));
        create(&mounts, &at("own"));

        for dir in ["own/root/var", "own/root/srv/config", "own/root/run/a", "writable/b/c"] {
            assert!(at(dir).is_dir(), "{dir}");
        }
        assert!(at("own/root/etc/app/key").is_file() && !at("writable/run").exists());
        for dir in ["own/root/var", "read-only", "outside"] {
            assert_eq!(fs::read_dir(at(dir)).unwrap().count(), 0, "{dir}");
        }
    }
}
