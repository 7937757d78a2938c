use std::fs;

use naru_oci_fallback::{ImageKind, ImageStore, WasmLayout, content_digest};
use naru_wasm_spin::{FileContent, LockedApplication};
use tempfile::TempDir;

use super::*;
use crate::assets::{Assets, Fallback};

/// A core module whose `_start` does nothing.
const COMMAND: &[u8] =
    b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x0a\x01\x06_start\0\0\x0a\x04\x01\x02\0\x0b";

fn dir_with(files: &[(&str, &[u8])]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (path, content) in files {
        let path = dir.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, content).unwrap();
    }
    dir
}

fn load(dir: &TempDir, path: &str) -> Result<Program, String> {
    Program::load(dir.path().join(path).to_str().unwrap()).map_err(|error| format!("{error:#}"))
}

/// A Spin application in `app`, whose component is built outside of it, as in a Cargo workspace.
fn spin_dir(component: &str) -> TempDir {
    let manifest = format!(
        "spin_manifest_version = 2\napplication.name = 'My Shop'\n\
         trigger.http = [{{ route = '/...', component = 'web' }}]\n[component.web]\n{component}"
    );
    dir_with(&[
        ("app/spin.toml", manifest.as_bytes()),
        ("app/.env", b"a password"),
        ("app/top.txt", b"top"),
        ("app/assets/a.txt", b"a"),
        ("app/assets/b/c.txt", b"c"),
        ("app/assets/b/key", b"a password"),
        ("target/web.wasm", COMMAND),
    ])
}

#[test]
fn services_are_named_like_the_file_or_image() {
    for (file, expected) in
        [("hello_world.wasm", "hello-world"), ("3D.Shop.wasm", "d-shop"), ("7.wasm", "program")]
    {
        assert_eq!(load(&dir_with(&[(file, COMMAND)]), file).unwrap().name(), expected);
    }
    let image = Program::load("example.com:5000/shop/web:v1").unwrap();
    assert_eq!((image.name().as_str(), image.serves_http()), ("web", None));
    assert_eq!(image.reference("shop"), "example.com:5000/shop/web:v1");
}

#[test]
fn a_file_is_named_by_its_namespace_and_digest() {
    let program = load(&dir_with(&[("job.wasm", COMMAND)]), "job.wasm").unwrap();
    assert_eq!(program.reference("shop"), format!("naru.internal/shop/job@{}", content_digest(COMMAND)));
    assert_eq!((program.serves_http(), program.uses_sqlite), (Some(false), false));
}

#[test]
fn a_node_finds_exactly_the_selected_files_of_a_spin_application() {
    let dir = spin_dir(
        "source = '../target/web.wasm'\nfiles = ['*.txt', { source = 'assets', destination = '/www' }]\n\
         exclude_files = ['**/key']\nsqlite_databases = ['default']",
    );
    let program = load(&dir, "app").unwrap();
    assert_eq!(
        (program.name().as_str(), program.serves_http(), program.uses_sqlite),
        ("my-shop", Some(true), true)
    );
    let Content::Local { bytes, .. } = &program.content else { panic!("it is local") };

    let store = ImageStore::open(&dir.path().join("node")).unwrap();
    let mut pending = store.receive().unwrap();
    pending.write(bytes).unwrap();
    let image = pending.finish(&program.reference("shop"), None).unwrap();
    let ImageKind::Wasm { file, layout: WasmLayout::SpinArtifact } = &image.kind else { panic!("{image:?}") };
    let locked = LockedApplication::from_json(&fs::read_to_string(file).unwrap()).unwrap();
    let files = store.files(&image).unwrap();
    let content = |digest: &str| fs::read(files.content(digest).unwrap()).unwrap();
    let found = locked.files().map(|file| match file.unwrap() {
        (_, path, FileContent::Digest(digest)) => format!("{path}={}", content(&digest).escape_ascii()),
        inline => panic!("{inline:?}"),
    });
    assert_eq!(found.collect::<Vec<_>>(), ["top.txt=top", "www/a.txt=a", "www/b/c.txt=c"]);
    assert_eq!(content(&locked.resolve(&[]).unwrap().components[0].digest), COMMAND);
    assert!(files.content(&content_digest(b"a password")).is_err());
}

#[test]
fn a_spin_application_has_the_files_that_it_names_beside_its_directory() {
    let dir = spin_dir("source = '../target/web.wasm'\nfiles = [{ source = '../www', destination = '/' }]");
    fs::create_dir(dir.path().join("www")).unwrap();
    let reference = |content: &str| {
        fs::write(dir.path().join("www/index.html"), content).unwrap();
        load(&dir, "app").unwrap().reference("shop")
    };
    assert_ne!(reference("one"), reference("other"));
}

#[test]
fn a_link_among_the_files_of_a_spin_application_must_lead_to_a_path_that_they_name() {
    let beside = "files = ['assets', { source = '../target', destination = '/t' }]";
    for (link, target, files, is_packed) in [
        ("assets/link", "../.env", "files = ['assets/*']", false),
        ("assets/link", "../../target", "files = ['assets/**/*']", false),
        ("link", "../target", "files = [{ source = 'link', destination = '/' }]", false),
        ("link", "../target", "files = [{ source = 'link/../target', destination = '/' }]", false),
        ("link.txt", "../target/web.wasm", "files = ['*.txt']", false),
        ("link", "../target/web.wasm", "files = ['*.txt']", true),
        ("assets/link", "b", "files = ['assets']", true),
        ("assets/link", "../.env", "files = ['assets']\nexclude_files = ['assets/link']", true),
        ("assets/link", "../../target", beside, true),
    ] {
        let dir = spin_dir(&format!("source = '../target/web.wasm'\n{files}"));
        std::os::unix::fs::symlink(target, dir.path().join("app").join(link)).unwrap();
        match load(&dir, "app") {
            Ok(_) => assert!(is_packed, "{link} in {files}"),
            Err(error) => {
                assert!(!is_packed && error.contains(&format!("link leads from {link}")), "{error}");
            }
        }
    }
}

#[test]
fn a_database_of_a_spin_file_server_is_published_or_left_out_only_on_request() {
    let all = "{ source = 'assets', destination = '/' }";
    for (source, files, is_packed) in [
        ("spin_static_fs", format!("[{all}]"), false),
        ("spin_static_fs", "['assets/*.db']".to_owned(), false),
        ("spin_static_fs", format!("[{all}]\nexclude_files = ['assets/a.db']"), true),
        ("spin_static_fs", format!("[{all}, 'assets/a.db']"), true),
        ("spin_static_fs", format!("[{all}, {{ source = './assets/a.db', destination = '/a.db' }}]"), true),
        ("web", format!("[{all}]"), true),
    ] {
        let dir = spin_dir(&format!("source = '../target/{source}.wasm'\nfiles = {files}"));
        fs::write(dir.path().join("target/spin_static_fs.wasm"), COMMAND).unwrap();
        fs::write(dir.path().join("app/assets/a.db"), "SQLite format 3\0").unwrap();
        let error = load(&dir, "app").err();
        assert_eq!(error.is_none(), is_packed, "{files}: {error:?}");
        assert!(
            error.is_none_or(|error| error.contains("assets/a.db among the public files has a database"))
        );
    }
}

#[test]
fn a_spin_file_server_publishes_no_secret_that_its_manifest_does_not_name() {
    for (secret, pattern) in
        [(".env", "assets/.env"), (".git/config", "assets/.git/**/*"), ("tls.key", "assets/tls.key")]
    {
        let packed = |source: &str, keys: &str| {
            let dir = spin_dir(&format!(
                "source = '../target/{source}.wasm'\nfiles = [{{ source = 'assets', destination = '/' }}]\n{keys}"
            ));
            fs::write(dir.path().join("target/spin_static_fs.wasm"), COMMAND).unwrap();
            let path = dir.path().join("app/assets").join(secret);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "TOKEN=1").unwrap();
            load(&dir, "app").map(drop)
        };
        let error = packed("spin_static_fs", "").unwrap_err();
        assert!(error.contains(&format!("list {pattern:?} in")), "{error}");
        packed("spin_static_fs", &format!("exclude_files = ['{pattern}']")).unwrap();
        packed("web", "").unwrap();
    }
}

#[test]
fn the_digest_of_a_spin_application_changes_only_with_its_content() {
    let component = "source = '../target/web.wasm'\nfiles = ['assets/*']";
    let (one, other) = (spin_dir(component), spin_dir(component));
    let reference = |dir| load(dir, "app/spin.toml").unwrap().reference("shop");
    fs::write(other.path().join("app/top.txt"), "not selected").unwrap();
    assert_eq!(reference(&one), reference(&other));
    fs::write(other.path().join("app/assets/a.txt"), "selected").unwrap();
    assert_ne!(reference(&one), reference(&other));
}

#[test]
fn bad_input_is_explained() {
    let mut tar = [0; 512];
    tar[257..262].copy_from_slice(b"ustar");
    let dir = dir_with(&[("busybox.tar", &tar), ("script.wasm", b"#!/bin/sh"), ("empty/a", b"")]);
    for (path, expected) in [
        ("busybox.tar", "import them with `naru image import"),
        ("script.wasm", "not a WebAssembly file: it is a script"),
        ("missing", "cannot read"),
        ("empty", "has no project"),
    ] {
        let error = load(&dir, path).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
    for (component, expected) in [
        ("source = 'web.wasm'", "web.wasm does not exist: build it first"),
        ("source = 'top.txt'", "not a WebAssembly file"),
        ("source = '../target/web.wasm'\nfiles = ['dist/**/*']", "name dist, which does not exist"),
        ("source = '../target/web.wasm'\nfiles = ['../*']", "leaves its directory"),
        ("source = '../target/web.wasm'\ndependencies.auth = '<1'", "highest version of auth"),
    ] {
        let error = load(&spin_dir(component), "app").err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
    assert!(Program::load("Not a name").is_err());
}

#[test]
fn a_node_finds_the_parts_of_an_image_whose_digest_changes_only_with_them() {
    let files: [(&str, &[u8]); 3] = [("job.wasm", COMMAND), ("app/main.py", b"one"), ("app/lib/a.py", b"a")];
    let (one, other) = (dir_with(&files), dir_with(&files));
    let pack = |dir: &TempDir| {
        let parts = ImageParts {
            module: Some(dir.path().join("job.wasm")),
            layers: vec![FileLayer { source: dir.path().join("app"), target: "/opt/app".into() }],
            env: vec![("A".into(), "1".into())],
            working_dir: Some("/opt/app".into()),
            ..ImageParts::default()
        };
        Program::of_parts(&parts, "job", &[]).unwrap()
    };
    let program = pack(&one);
    let older = fs::File::options().write(true).open(other.path().join("app/main.py")).unwrap();
    older.set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(program.reference("shop"), pack(&other).reference("shop"));
    fs::write(other.path().join("app/main.py"), "two").unwrap();
    assert_ne!(program.reference("shop"), pack(&other).reference("shop"));

    let Content::Local { bytes, .. } = &program.content else { panic!("it is local") };
    let store = ImageStore::open(&one.path().join("node")).unwrap();
    let mut pending = store.receive().unwrap();
    pending.write(bytes).unwrap();
    let image = pending.finish(&program.reference("shop"), None).unwrap();
    assert!(matches!(image.kind, ImageKind::Wasm { layout: WasmLayout::ProgramWithFiles, .. }), "{image:?}");
    assert_eq!(image.content_digest, content_digest(COMMAND));
    assert_eq!((image.env.join(" "), image.working_dir.as_deref()), ("A=1".into(), Some("/opt/app")));
    let files = store.files(&image).unwrap();
    assert_eq!(fs::read(files.content(&content_digest(b"one")).unwrap()).unwrap(), b"one");
}

#[test]
fn assets_that_could_have_no_effect_are_refused() {
    let dir = dir_with(&[("job.wasm", COMMAND), ("site/a.txt", b""), ("empty/.env", b"")]);
    for (module, site, fallback, is_handler_first, expected) in [
        (Some("job.wasm"), "site", None, false, "not a wasi:http service"),
        (None, "site", None, true, "has no handler"),
        (None, "site", Some(Fallback::SinglePageApplication), false, "needs an index.html"),
        (None, "site", Some(Fallback::NotFoundPage), false, "needs a 404.html"),
        (None, "empty", None, false, "no file to serve"),
        (None, "missing", None, false, "not a directory"),
    ] {
        let parts = ImageParts {
            module: module.map(|name| dir.path().join(name)),
            assets: Some(Assets {
                dir: dir.path().join(site),
                fallback,
                is_handler_first,
                ..Assets::default()
            }),
            ..ImageParts::default()
        };
        let error = Program::of_parts(&parts, "web", &[]).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn a_site_is_served_where_its_page_expects_unless_the_user_names_a_base() {
    let dir = dir_with(&[("index.html", b"<script src=/shop/a.js></script>"), ("a.js", b"")]);
    for (base, expected) in [(None, Some("/shop/")), (Some("/"), None), (Some("/other/"), Some("/other/"))] {
        let assets = Assets { dir: dir.path().into(), base: base.map(String::from), ..Assets::default() };
        let parts = ImageParts { assets: Some(assets), ..ImageParts::default() };
        let program = Program::of_parts(&parts, "web", &[]).unwrap();
        let Content::Local { bytes, .. } = program.content() else { panic!("no archive") };
        let image = PackedImage::read(bytes).unwrap();
        assert_eq!(image.config["config"]["Labels"]["dev.naru.assets.base"].as_str(), expected);
    }
}

#[test]
fn a_published_port_is_chosen_unless_the_image_exposes_only_others() {
    for (exposed, expected) in [(&[][..], 5173), (&["80/tcp", "3000/tcp"], 3000), (&["80/tcp"], 80)] {
        let exposed: Vec<_> = exposed.iter().map(ToString::to_string).collect();
        let data_use = DataUse::of_linux_image(&[], &exposed).with_published_ports(&[5173, 3000]);
        assert!(matches!(&data_use, DataUse::Linux { ports, .. } if *ports == [expected]), "{data_use:?}");
    }
}
