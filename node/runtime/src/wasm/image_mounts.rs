//! The mounts that follow from a container's image: from its links, and from its `VOLUME`s.
//!
//! Both are found in the root directory before any guest can change it.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::fd::AsRawFd as _,
    path::Path,
};

use cap_primitives::fs::{OpenOptions, OpenOptionsExt as _, open};
use naru_wasi_shim::Mount;
use rustix::fs::OFlags;

use super::{
    files::{mount, normalized},
    mount_points::{MAX_DEPTH, create_below},
};

/// The most `VOLUME`s that become writable.
const MAX_VOLUMES: usize = 256;

/// Repeats each mount whose path has a link of the image in it, at the path that the link leads to. With a link from
/// `/var/run` to `/run`, a volume at `/var/run/app` is also at `/run/app`.
pub(super) fn add_aliases(mounts: &mut Vec<Mount>, root_dir: &Path) {
    let alias = |mount: &Mount| {
        let path = Path::new(&mount.guest_path);
        // The root directory has no mount point for a mount that is inside a volume.
        let guest_path = path.ancestors().take(MAX_DEPTH).find_map(|existing| {
            let rest = path.strip_prefix(existing).ok()?.to_str()?;
            Some(normalized(&format!("{}/{rest}", real_path(root_dir, existing)?)))
        })?;
        let is_new = mounts.iter().all(|other| other.guest_path != guest_path);
        is_new.then(|| Mount { guest_path, ..mount.clone() })
    };
    let aliases: Vec<_> = mounts.iter().filter_map(alias).collect();
    mounts.extend(aliases);
}

/// Mounts these directories of a read-only root directory again, writable. Skips those at or below another mount.
pub(super) fn add_volumes(mounts: &mut Vec<Mount>, root_dir: &Path, volumes: &[String]) {
    let create = |volume: &String| {
        let path = normalized(volume);
        create_below(root_dir, Path::new(&path[1..]), false).ok()?;
        real_path(root_dir, Path::new(&path))
    };
    // Sorted, so that an outer volume comes first.
    let paths: BTreeSet<_> = volumes.iter().take(MAX_VOLUMES).filter_map(create).collect();
    for path in paths {
        let covers =
            |other: &Mount| other.guest_path != "/" && Path::new(&path).starts_with(&other.guest_path);
        let dir = root_dir.join(&path[1..]);
        if path != "/" && dir.is_dir() && !mounts.iter().any(covers) {
            mounts.push(mount(dir, &path, false));
        }
    }
}

/// An absolute path in the container, with its links resolved. `None` if it does not exist, or leaves `root_dir`.
fn real_path(root_dir: &Path, path: &Path) -> Option<String> {
    let on_host = |file: &File| fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok();
    let (root, flags) = (File::open(root_dir).ok()?, OFlags::PATH.bits().cast_signed());
    let found =
        open(&root, path.strip_prefix("/").ok()?, OpenOptions::new().read(true).custom_flags(flags)).ok()?;
    let (root, found) = (on_host(&root)?, on_host(&found)?);
    found.strip_prefix(root).ok()?.to_str().map(normalized)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn mounts_follow_the_links_of_the_image_but_never_out_of_it() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("root");
        for dir in ["root/run/app", "root/var", "root/srv/cache", "outside"] {
            fs::create_dir_all(temp.path().join(dir)).unwrap();
        }
        for (link, target) in [("var/run", "../run"), ("cache", "srv/cache"), ("out", "../outside")] {
            symlink(target, root.join(link)).unwrap();
        }
        let mut mounts = vec![mount(root.clone(), "/", true)];
        mounts.extend(
            ["/var/run/app", "/var/run/app/inner", "/out"].map(|path| mount("other".into(), path, true)),
        );
        add_aliases(&mut mounts, &root);
        let volumes = ["/", "/new/inner", "new/", "/cache", "/out", "/out/new", "/run/app/data"];
        add_volumes(&mut mounts, &root, &volumes.map(str::to_owned));

        let added: Vec<_> =
            mounts[4..].iter().map(|added| (added.guest_path.as_str(), added.read_only)).collect();
        assert_eq!(
            added,
            [("/run/app", true), ("/run/app/inner", true), ("/new", false), ("/srv/cache", false)]
        );
        assert_eq!(mounts[7].dir.path(), root.join("srv/cache"));
        assert_eq!(fs::read_dir(temp.path().join("outside")).unwrap().count(), 0);
    }
}
