//! OCI layouts and `docker save` archives, checked against skopeo.

use std::{fs, io::Cursor};

use naru_oci_fallback::{ArchivedBlob, Image, ImageArchive, ImageStore, PullError, Settings};
use serde_json::json;

use crate::support::*;

fn layers() -> [Vec<u8>; 2] {
    [tar_of(&[file("a", b"1"), file("b", b"1")]), tar_of(&[file("b", b"2")])]
}

/// Layers don't change, however an archive names and compresses them.
#[track_caller]
fn check(store: &ImageStore, image: &Image, names: &[&str]) {
    assert_eq!(image.names, names);
    assert_eq!((linux(image).layers.len(), image.cmd.as_slice()), (2, ["sh".to_owned()].as_slice()));
    for (dir, layer) in linux(image).layers.iter().zip(layers()) {
        assert_eq!(format!("sha256:{}", dir.file_name().unwrap().display()), digest(&layer));
    }
    if is_able_to_unpack(store) {
        assert_eq!(fs::read(linux(image).layers[1].join("b")).unwrap(), b"2");
    }
}

#[test]
fn archives_of_every_kind_are_imported_under_their_names() {
    naru_test_needs::programs(&["skopeo"]);
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    write_layout(&dir.path().join("layout"), &layers());
    let from = format!("oci:{}", path("layout"));
    run("skopeo", &["copy", "-q", &from, &format!("docker-archive:{}:web:v1", path("docker.tar"))]);
    run("skopeo", &["copy", "-q", &from, &format!("oci-archive:{}:example.com/web:v2", path("oci.tar"))]);
    run("gzip", &["-k", &path("oci.tar")]);

    let names = [
        ("layout", Some("web"), "docker.io/library/web:latest"),
        ("docker.tar", None, "docker.io/library/web:v1"),
        ("oci.tar", None, "example.com/web:v2"),
        ("oci.tar.gz", Some("example.com/web:v3"), "example.com/web:v3"),
    ];
    for (file, name, expected) in names {
        let store = store(&dir.path().join("stores").join(file));
        let images = store.import_archive(&dir.path().join(file), name).unwrap();
        assert_eq!(images.len(), 1);
        check(&store, &images[0], &[expected]);
    }
    let store = store(&dir.path().join("stores/none"));
    let error = store.import_archive(&dir.path().join("layout"), None).unwrap_err();
    assert!(error.to_string().contains("give a name"), "{error}");
}

#[test]
fn an_archive_cannot_borrow_the_layers_of_another_image() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, store) = (dir.path().join("layout"), store(&dir.path().join("store")));
    write_layout(&layout, &layers());
    store.import_archive(&layout, Some("owner")).unwrap();
    fs::remove_file(layout.join("blobs").join(digest(&gzip(&layers()[0])).replace(':', "/"))).unwrap();
    let error = store.import_archive(&layout, Some("thief")).unwrap_err();
    assert!(error.to_string().contains("is missing"), "{error}");
}

#[test]
fn a_name_cannot_pin_another_image() {
    let dir = tempfile::tempdir().unwrap();
    let (layout, store) = (dir.path().join("layout"), store(&dir.path().join("store")));
    write_layout(&layout, &layers());
    let other = format!("example.com/web@{}", digest(b"another image"));
    let error = store.import_archive(&layout, Some(&other)).unwrap_err();
    assert!(error.to_string().contains("not the one in this name"), "{error}");
    assert!(store.get(&other).is_none());
    let own = store.import_archive(&layout, Some("web")).unwrap().remove(0).digest;
    assert!(store.get(&format!("web@{own}")).is_some());
    let elsewhere = format!("example.com/web@{own}");
    assert!(store.get(&elsewhere).is_none());
    store.import_archive(&layout, Some(&elsewhere)).unwrap();
    assert!(store.get(&elsewhere).is_some());
}

#[test]
fn layers_are_compared_with_their_diff_ids_also_if_they_stay_packed() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { keeps_layers_packed: true, ..Settings::default() };
    let store = ImageStore::open_with(&dir.path().join("store"), settings).unwrap();
    let ([promised, other], saved) = (layers(), dir.path().join("saved"));
    let manifest = json!([{"Config": "config.json", "RepoTags": ["web:v1"], "Layers": ["layer.tar"]}]);
    let config = linux_config(std::slice::from_ref(&promised), json!({}));
    let import = |layer: &[u8]| {
        let manifest = manifest.to_string();
        let files = [
            file("manifest.json", manifest.as_bytes()),
            file("config.json", &config),
            file("layer.tar", layer),
        ];
        fs::write(&saved, tar_of(&files)).unwrap();
        store.import_archive(&saved, None)
    };
    let error = import(&other).unwrap_err();
    assert!(error.to_string().contains("its content has the digest"), "{error}");
    assert!(store.list().is_empty());
    import(&promised).unwrap();
}

#[test]
fn what_is_saved_is_read_by_others_and_by_us() {
    naru_test_needs::root(); // skopeo gives unpacked files their owner.
    naru_test_needs::programs(&["skopeo"]);
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir.path().join("store"));
    let image = import_layers(&store, "web:v1", &layers()).unwrap();
    let saved = dir.path().join("saved.tar");
    store.save("web:v1", fs::File::create(&saved).unwrap()).unwrap();
    for kind in ["oci-archive", "docker-archive"] {
        let found = run("skopeo", &["inspect", "--config", &format!("{kind}:{}", saved.display())]);
        let found: serde_json::Value = serde_json::from_str(&found).unwrap();
        assert_eq!(found["rootfs"]["diff_ids"], json!(layers().map(|layer| digest(&layer))), "{kind}");
    }
    let other = crate::support::store(&dir.path().join("other"));
    let again = other.import_archive(&saved, None).unwrap().remove(0);
    assert_eq!(again.digest, image.digest);
    check(&other, &again, &["docker.io/library/web:v1"]);
}

#[test]
fn a_damaged_archive_leaves_no_image() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir.path().join("store"));
    let layout = dir.path().join("layout");
    write_layout(&layout, &layers());
    let layer = layout.join("blobs").join(digest(&gzip(&layers()[0])).replace(':', "/"));
    fs::write(&layer, b"damaged").unwrap();
    let error = store.import_archive(&layout, Some("x")).unwrap_err();
    assert!(error.to_string().contains("is damaged"), "{error}");
    fs::remove_file(layer).unwrap();
    let error = store.import_archive(&layout, Some("x")).unwrap_err();
    assert!(error.to_string().contains("is missing"), "{error}");
    fs::write(dir.path().join("text"), "no archive").unwrap();
    assert!(store.import_archive(&dir.path().join("text"), Some("x")).is_err());
    assert!(store.list().is_empty());
}

#[test]
fn an_archive_that_comes_in_pieces_gets_the_name_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir.path().join("store"));
    let image = import_layers(&store, "web:v1", &layers()).unwrap();
    let mut saved = Vec::new();
    store.save("web:v1", &mut saved).unwrap();

    let other = crate::support::store(&dir.path().join("other"));
    let receive = |name: &str, digest: &str| {
        let mut pending = other.receive().unwrap();
        saved.chunks(1000).for_each(|chunk| pending.write(chunk).unwrap());
        pending.finish(name, Some(digest))
    };
    // A WebAssembly file had this name.
    let mut wasm = other.receive().unwrap();
    wasm.write(WASM).unwrap();
    wasm.finish("web", None).unwrap();
    let received = receive("web", &digest(&saved)).unwrap();
    assert_eq!(received.digest, image.digest);
    check(&other, &received, &["web"]);
    assert_eq!(other.list().len(), 1);
    let error = receive("web", &digest(b"another")).unwrap_err();
    assert!(error.to_string().contains("instead of"), "{error}");
}

/// Imports an archive as a node does.
fn receive(
    store: &ImageStore,
    name: &str,
    archive: &[u8],
    stored: &[ArchivedBlob],
) -> Result<Image, PullError> {
    let mut pending = store.receive().unwrap();
    pending.use_stored_layers(stored.iter().map(|layer| layer.digest.clone()).collect());
    pending.write(archive).unwrap();
    pending.finish(name, None)
}

#[test]
fn an_archive_may_lack_only_the_layers_of_its_own_namespace() {
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { keeps_layers_packed: true, ..Settings::default() };
    let store = ImageStore::open_with(&dir.path().join("store"), settings).unwrap();
    write_layout(&dir.path().join("layout"), &layers());
    let mut oci = tar::Builder::new(Vec::new());
    oci.append_dir_all(".", dir.path().join("layout")).unwrap();
    // Before version 25, Docker wrote no manifest, and a link for a repeated layer.
    let [lower, upper] = layers();
    let saved = json!([{"Config": "c.json", "Layers": ["1/layer.tar", "2/layer.tar", "3/layer.tar"]}]);
    let docker = tar_of(&[
        symlink("1/layer.tar", "../3/layer.tar"),
        file("2/layer.tar", &upper),
        file("3/layer.tar", &lower),
        file("c.json", &linux_config(&[lower.clone(), upper.clone(), lower.clone()], json!({"Cmd": ["sh"]}))),
        file("manifest.json", saved.to_string().as_bytes()),
    ]);

    for whole in [oci.into_inner().unwrap(), docker] {
        let image = ImageArchive::read(Cursor::new(&whole)).unwrap();
        assert_eq!(image.layers.len(), 2);
        let (name, base) =
            (|path: &str| format!("naru.internal/{path}@{}", image.digest), &image.layers[..1]);
        let rest = image.pack_without(base, Cursor::new(&whole)).unwrap();
        receive(&store, &name("bank/one"), &whole, &[]).unwrap();
        // A new namespace of the same name is not told of the layers.
        for (path, stored) in [("thief/two", base), ("bank/two", &base[..0])] {
            let error = receive(&store, &name(path), &rest, stored).unwrap_err();
            assert!(error.to_string().contains("is missing"), "{error}");
        }
        assert_eq!(receive(&store, &name("bank/two"), &rest, base).unwrap().digest, image.digest);
    }
}
