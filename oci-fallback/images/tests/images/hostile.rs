//! Archives that try to get out of their layer, or to fill memory and disk.

use std::{fs, os::unix::fs::MetadataExt};

use naru_oci_fallback::{ImageStore, Limits, Settings};
use tar::EntryType;

use crate::support::*;

/// Imports a layer beside a directory that it must not touch. `expected` is a substring of the error; empty means that
/// the archive is harmless once unpacked.
#[track_caller]
fn check(items: impl FnOnce(&str) -> Vec<Item>, expected: &str) {
    let dir = tempfile::tempdir().unwrap();
    let outside = dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("secret"), "untouched").unwrap();
    let limits = Limits { unpacked_bytes: 64 << 20, entries: 1000, path_steps: 10_000, ..Limits::default() };
    let settings = Settings { limits, ..Settings::default() };
    let store = ImageStore::open_with(&dir.path().join("store"), settings).unwrap();
    if !is_able_to_unpack(&store) {
        return;
    }
    let result = import_layers(&store, "hostile", &[tar_of(&items(outside.to_str().unwrap()))]);
    let secret = fs::metadata(outside.join("secret")).unwrap();
    assert_eq!((entries(&outside), secret.nlink(), secret.len()), (1, 1, 9), "the archive got out");
    if expected.is_empty() {
        result.unwrap();
        return;
    }
    let error = result.map(|image| image.digest).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
    for directory in ["layers", "tmp", "images", "blobs/sha256"] {
        assert_eq!(entries(&dir.path().join("store").join(directory)), 0, "something is left in {directory}");
    }
}

#[test]
fn paths_lead_nowhere_but_into_the_layer() {
    check(|_| vec![file("../../../outside/pwned", b"x")], "leads out of the layer");
    check(|_| vec![directory("a/../../..")], "leads out of the layer");
    check(|outside| vec![file(&format!("{outside}/secret"), b"x")], "");
    check(|_| vec![file(".wh...", b"")], "removes no file");
    check(|_| vec![file("a/.wh..", b"")], "removes no file");
}

#[test]
fn links_are_followed_inside_the_layer_at_most() {
    check(|outside| vec![symlink("out", outside), file("out/pwned", b"x")], "out/pwned");
    check(|outside| vec![symlink("out", outside), file("out/.wh.secret", b"")], "out/.wh.secret");
    check(|_| vec![symlink("out", "../../../../outside"), file("out/secret", b"x")], "out/secret");
    check(|_| vec![symlink("a", "/"), symlink("b", "a/.."), file("b/secret", b"x")], "");
    // A file replaces a link of the same name.
    check(|outside| vec![symlink("out", &format!("{outside}/secret")), file("out", b"x")], "");
    check(|outside| vec![symlink("out", outside), directory("out"), file("out/pwned", b"x")], "");
    check(|_| vec![symlink("loop", "loop"), file("loop/x", b"x")], "loop/x");
}

#[test]
fn hard_links_stay_in_the_layer() {
    check(|outside| vec![hard_link("x", &format!("{outside}/secret"))], "isn't a file of this layer");
    check(|_| vec![hard_link("x", "../../../outside/secret")], "leads out of the layer");
    check(
        |outside| vec![symlink("out", outside), hard_link("x", "out/secret")],
        "isn't a file of this layer",
    );
    // A hard link to a link is another link, and writing to it replaces it.
    let to_link = |outside: &str| {
        vec![symlink("out", &format!("{outside}/secret")), hard_link("x", "out"), file("x", b"x")]
    };
    check(to_link, "");
}

#[test]
fn layers_cannot_borrow_files_of_others() {
    let redirect = |_: &str| {
        let attribute = "SCHILY.xattr.trusted.overlay.redirect";
        vec![directory("etc").attribute(attribute, b"/root")]
    };
    check(redirect, "");
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    if is_able_to_unpack(&store) {
        let image = import_layers(&store, "x", &[tar_of(&redirect(""))]).unwrap();
        let etc = linux(&image).layers[0].join("etc");
        assert!(rustix::fs::getxattr(etc, "trusted.overlay.redirect", &mut [0_u8; 8]).is_err());
    }
}

#[test]
fn what_unpacks_to_too_much_ends_at_a_limit() {
    let zeros = |count: usize| vec![0; count];
    check(|_| vec![file("bomb", &zeros(65 << 20))], "more than 67108864 bytes");
    check(|_| (0..=1000).map(|number| directory(&number.to_string())).collect(), "more than 1000 entries");
    check(|_| vec![file("x", b"").attribute("SCHILY.xattr.user.a", &zeros(2 << 20))], "header has more than");
    // A file of a terabyte that needs no byte in the archive.
    let sparse = |_: &str| {
        let mut item = Item::new(EntryType::GNUSparse, "sparse", "", b"");
        let header = item.header.as_gnu_mut().unwrap();
        header.set_real_size(1 << 40);
        header.sparse[0].set_offset(1 << 40);
        header.sparse[0].set_length(0);
        vec![item]
    };
    check(sparse, "more than 67108864 bytes");
}

/// Each path resolution step costs time, so these limits bound the time to unpack a layer.
#[test]
fn deep_directories_and_long_links_end_at_a_limit() {
    let deep =
        |top: usize| file("x", b"").attribute("path", format!("{top}/{}x", "a/".repeat(300)).as_bytes());
    // The steps for new directories are linear in their number, not quadratic.
    check(|_| (0..3).map(deep).collect(), "");
    check(|_| (0..4).map(deep).collect(), "more than 1000 directories");
    let again = |_: &str| {
        let below =
            |name: usize| file("x", b"").attribute("path", format!("{}{name}", "a/".repeat(900)).as_bytes());
        (0..20).flat_map(|name| [below(name), file(&name.to_string(), b"")]).collect()
    };
    check(again, "nested too deeply");
    let long = "a/".repeat(300);
    let links = |_: &str| {
        vec![
            file("x", b"").attribute("path", format!("{long}x").as_bytes()),
            symlink("link", "").attribute("linkpath", long.as_bytes()),
            file("link/y", b""),
        ]
    };
    check(links, "its links lead too far");
}

#[test]
fn zeros_need_no_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(dir.path());
    if !is_able_to_unpack(&store) {
        return;
    }
    let image = import_layers(&store, "zeros", &[tar_of(&[file("zeros", &vec![0; 32 << 20])])]).unwrap();
    let zeros = fs::metadata(linux(&image).layers[0].join("zeros")).unwrap();
    assert_eq!(zeros.len(), 32 << 20);
    assert!(zeros.blocks() * 512 < 1 << 20, "{} blocks", zeros.blocks());
}

#[test]
fn a_layer_that_is_not_what_the_config_says_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir.path().join("store"));
    if !is_able_to_unpack(&store) {
        return;
    }
    let (announced, sent) = (tar_of(&[file("a", b"1")]), tar_of(&[file("a", b"2")]));
    let layout = dir.path().join("layout");
    write_layout(&layout, std::slice::from_ref(&announced));
    // The layer's compressed digest is right in the manifest, and the diff ID in the config is not.
    let packed = (digest(&gzip(&announced)), gzip(&sent));
    let manifests = fs::read_dir(layout.join("blobs/sha256")).unwrap().map(|entry| entry.unwrap().path());
    let manifest = manifests.into_iter().find(|path| {
        fs::read(path).is_ok_and(|bytes| {
            bytes.starts_with(b"{") && String::from_utf8_lossy(&bytes).contains("layers\":[{")
        })
    });
    let manifest = fs::read_to_string(manifest.unwrap()).unwrap();
    let manifest = manifest.replace(&packed.0, &digest(&packed.1));
    fs::write(layout.join("blobs").join(digest(&packed.1).replace(':', "/")), &packed.1).unwrap();
    fs::write(layout.join("blobs").join(digest(manifest.as_bytes()).replace(':', "/")), &manifest).unwrap();
    let index = format!(
        r#"{{"schemaVersion":2,"manifests":[{{"digest":"{}","size":{}}}]}}"#,
        digest(manifest.as_bytes()),
        manifest.len()
    );
    fs::write(layout.join("index.json"), index).unwrap();
    let error = store.import_archive(&layout, Some("x")).unwrap_err().to_string();
    assert!(error.contains(&format!("instead of {}", digest(&announced))), "{error}");
}

#[test]
fn line_feeds_in_attributes_hide_no_names_and_no_files() {
    let marked = |value: &[u8]| file("harmless", b"").attribute("SCHILY.xattr.user.a", value);
    check(|_| vec![marked(b"x\n13 path=evil\n")], "can be read in two ways");
    check(
        |_| vec![marked(b"x\ny").attribute("size", b"512"), file("hidden", b"")],
        "can be read in two ways",
    );
}
