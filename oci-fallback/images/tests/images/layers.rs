//! Unpacked layers as overlayfs shows them.

use std::{
    fs,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::Path,
};

use naru_oci_fallback::{Image, ImageStore, PullAuth, Settings};
use tar::EntryType;

use crate::support::*;

#[test]
fn a_layer_has_all_that_an_archive_can_say() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    if !is_able_to_unpack(&store) {
        return;
    }
    let device = |path: &str, major, minor| {
        Item::new(EntryType::Char, path, "", b"").with(|header| {
            header.set_device_major(major).unwrap();
            header.set_device_minor(minor).unwrap();
        })
    };
    let archive = tar_of(&[
        directory("srv")
            .with(|header| (header.set_mode(0o2750), header.set_gid(33), header.set_mtime(1000)).0),
        file("srv/su", b"x").with(|header| header.set_mode(0o4755)).attribute("mtime", b"1700000000.25"),
        file("srv/data", b"y").with(|header| header.set_uid(70_000)).attribute("SCHILY.xattr.user.a", b"b"),
        file("short", b"")
            .attribute("SCHILY.xattr.user.a", b"x\n\ny")
            .attribute("path", b"srv/lines")
            .attribute("uid", b"3000000"),
        hard_link("srv/same", "./srv/su"),
        symlink("srv/link", "/etc/motd"),
        Item::new(EntryType::Fifo, "srv/pipe", "", b""),
        device("null", 1, 3),
        device("disk", 8, 0),
        file("tmp/deep/file", b"z"),
        symlink("lib", "usr/lib"),
        directory("usr/lib"),
        file("lib/through", b"inside"),
        file("from-npm", b"")
            .with(|header| (header.as_old_mut().uid, header.as_old_mut().gid) = ([0; 8], [0; 8])),
        file("twice", b"first"),
        file("twice", b"second"),
    ]);
    let image = import_layers(&store, "all", &[archive]).unwrap();
    let layer = &linux(&image).layers[0];
    let stat = |path: &str| fs::symlink_metadata(layer.join(path)).unwrap();

    let srv = stat("srv");
    assert_eq!((srv.mode() & 0o7777, srv.gid(), srv.mtime()), (0o2750, 33, 1000));
    let su = stat("srv/su");
    assert_eq!((su.mode() & 0o7777, su.mtime(), su.mtime_nsec()), (0o4755, 1_700_000_000, 250_000_000));
    assert_eq!((stat("srv/same").ino(), su.nlink()), (su.ino(), 2));
    assert_eq!((stat("srv/data").uid(), stat("from-npm").uid()), (70_000, 0));
    let mut value = [0; 8];
    let length = rustix::fs::getxattr(layer.join("srv/data"), "user.a", &mut value).unwrap();
    assert_eq!(&value[..length], b"b");
    assert_eq!(fs::read_link(layer.join("srv/link")).unwrap(), Path::new("/etc/motd"));
    assert!(stat("srv/pipe").file_type().is_fifo() && stat("null").file_type().is_char_device());
    assert!(!layer.join("disk").exists(), "a disk is no harmless device");
    assert_eq!(stat("tmp/deep").mode() & 0o7777, 0o755);
    let length = rustix::fs::getxattr(layer.join("srv/lines"), "user.a", &mut value).unwrap();
    assert_eq!((&value[..length], stat("srv/lines").uid()), (b"x\n\ny".as_slice(), 3_000_000));
    assert_eq!(fs::read(layer.join("usr/lib/through")).unwrap(), b"inside");
    assert_eq!(fs::read(layer.join("twice")).unwrap(), b"second");
    // Other users of this host can't reach the set-uid program.
    assert_eq!(fs::metadata(dir.path().join("layers")).unwrap().permissions().mode() & 0o777, 0o700);
}

/// Lists all files that a container would see, with their content.
fn files_of(image: &Image) -> String {
    let layers = linux(image).layers.iter().rev().map(|layer| layer.display().to_string());
    let lower = layers.collect::<Vec<_>>().join(":");
    // overlayfs mounts a single layer only with an upper layer or a second lower one.
    let script = format!(
        "mount -t tmpfs none /mnt && mkdir /mnt/empty /mnt/all && mount -t overlay none -o lowerdir={lower}:/mnt/empty \
         /mnt/all && cd /mnt/all && find . -type f -printf '%P ' -exec cat {{}} \\; -printf '\\n' | sort"
    );
    run("unshare", &["-m", "sh", "-c", &script])
}

#[test]
fn upper_layers_remove_and_replace_what_lower_ones_have() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    if !is_able_to_unpack(&store) {
        return;
    }
    let base = tar_of(&[
        file("kept", b"1"),
        file("gone", b"1"),
        file("old/a", b"1"),
        file("old/b", b"1"),
        file("new/a", b"1"),
        file("new2/a", b"1"),
    ]);
    let top = tar_of(&[
        file(".wh.gone", b""),
        file("old/.wh..wh..opq", b""),
        file("old/c", b"2"),
        // Removed and made anew, in either order.
        file(".wh.new", b""),
        directory("new"),
        file("new/b", b"2"),
        directory("new2"),
        file("new2/b", b"2"),
        file(".wh.new2", b""),
    ]);
    // The same layer twice, which overlayfs would refuse.
    let image = import_layers(&store, "layers", &[top.clone(), base, top]).unwrap();
    assert_eq!(linux(&image).layers.len(), 2);
    assert_eq!(files_of(&image), "kept 1\nnew/b 2\nnew2/b 2\nold/c 2\n");
}

#[test]
fn a_volume_has_the_merged_layers_for_as_long_as_it_is_leased() {
    let base = tar_of(&[
        directory("bin").with(|header| (header.set_mode(0o750), header.set_gid(33)).0),
        file("bin/tool", b"1").with(|header| header.set_mode(0o755)),
        file("gone", b"1"),
        file("old/a", b"1"),
        file("was-dir/a", b"1"),
        symlink("was-link", "/etc"),
    ]);
    let top = tar_of(&[
        file("bin/other", b"2"),
        file(".wh.gone", b""),
        file("old/.wh..wh..opq", b""),
        file("old/b", b"2"),
        file("was-dir", b"2"),
        file("was-link/c", b"2"),
        symlink("link", "bin"),
    ]);
    // With packed layers, the store works as it does without root.
    for keeps_layers_packed in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { keeps_layers_packed, ..Settings::default() };
        let store = ImageStore::open_with(dir.path(), settings).unwrap();
        if !keeps_layers_packed && !is_able_to_unpack(&store) {
            return;
        }
        let image = import_layers(&store, "data", &[base.clone(), top.clone()]).unwrap();
        let (volume, lease) = store.volume(&image).unwrap();
        store.remove("data").unwrap();
        let script =
            format!("cd {} && find . ! -type d -printf '%P %y\\n' | LC_ALL=C sort", volume.display());
        let expected = "bin/other f\nbin/tool f\nlink l\nold/b f\nwas-dir f\nwas-link/c f\n";
        assert_eq!(run("sh", &["-c", &script]), expected, "packed: {keeps_layers_packed}");
        if !keeps_layers_packed {
            let [bin, tool] = ["bin", "bin/tool"].map(|path| volume.join(path).metadata().unwrap());
            assert_eq!((bin.mode() & 0o777, bin.gid(), tool.mode() & 0o777), (0o750, 33, 0o755));
        }
        drop(lease);
        assert!(!volume.exists());
    }
}

#[tokio::test]
async fn an_image_of_buildah_has_the_files_that_buildah_shows() {
    naru_test_needs::programs(&["buildah"]);
    let (registry, dir) = (Registry::start(false), tempfile::tempdir().unwrap());
    let store = store(&dir.path().join("store"));
    if !is_able_to_unpack(&store) {
        return;
    }
    let context = dir.path().join("context");
    fs::create_dir_all(context.join("etc/conf.d")).unwrap();
    for (path, content) in [("etc/a", "a"), ("etc/conf.d/b", "b"), ("c", "c")] {
        fs::write(context.join(path), content).unwrap();
    }
    let root = dir.path().join("buildah");
    let buildah = |args: &[&str]| {
        let root = root.to_str().unwrap();
        let run_root = format!("{root}-run");
        let global = ["--storage-driver=vfs", "--root", root, "--runroot", &run_root];
        run("buildah", &[&global, args].concat()).trim().to_owned()
    };
    let image = registry.name("built:v1");
    let first = buildah(&["from", "scratch"]);
    buildah(&["copy", "-q", &first, context.to_str().unwrap(), "/"]);
    buildah(&["commit", "-q", &first, "base"]);
    let second = buildah(&["from", "--pull-never", "localhost/base"]);
    let mounted = buildah(&["mount", &second]);
    fs::remove_file(Path::new(&mounted).join("etc/a")).unwrap();
    fs::remove_dir_all(Path::new(&mounted).join("etc/conf.d")).unwrap();
    fs::write(Path::new(&mounted).join("d"), "d").unwrap();
    buildah(&["commit", "-q", &second, "top"]);
    buildah(&["push", "-q", "--tls-verify=false", "localhost/top", &format!("docker://{image}")]);
    buildah(&["umount", &second]);

    let pulled = store.pull(&image, PullAuth::Anonymous).await.unwrap();
    assert_eq!(linux(&pulled).layers.len(), 2);
    assert_eq!(files_of(&pulled), "c c\nd d\n");
}
