//! Which images are WebAssembly, and which file is their own program.

use std::{fs, os::unix::fs::MetadataExt as _};

use naru_oci_fallback::{ImageKind, ImageStore, Settings, WasmLayout};
use serde_json::{Value, json};

use crate::support::*;

const OLD: &[u8] = b"\0asm older";
const ELF: &[u8] = b"\x7fELF";

/// Imports an image for `platform`, which is this host's if empty, and describes the result. A store that unpacks
/// layers must agree with one that does not.
fn import(platform: &str, config: Value, layers: &[&[Item]]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let archives: Vec<_> = layers.iter().map(|items| tar_of(items)).collect();
    let mut config: Value = serde_json::from_slice(&linux_config(&archives, config)).unwrap();
    if let Some((os, architecture)) = platform.split_once('/') {
        config["os"] = os.into();
        config["architecture"] = architecture.into();
    }
    let layout = dir.path().join("layout");
    write_layout_with(&layout, &archives, config.to_string().as_bytes());
    let [unpacked, packed] = [false, true].map(|keeps_layers_packed| {
        let settings = Settings { keeps_layers_packed, ..Settings::default() };
        let store =
            ImageStore::open_with(&dir.path().join(keeps_layers_packed.to_string()), settings).unwrap();
        let image = match store.import_archive(&layout, Some("app")) {
            Ok(mut images) => images.remove(0),
            Err(error) => return error.to_string(),
        };
        assert!(!image.is_bare_module);
        match image.kind {
            ImageKind::Linux(_) => "Linux".to_owned(),
            ImageKind::Wasm { layout, .. } => {
                let has_program = matches!(layout, WasmLayout::Program | WasmLayout::ProgramWithFiles);
                assert_eq!(wasm_of(&image) == WASM, has_program);
                format!("{layout:?}")
            }
        }
    });
    assert_eq!(unpacked, packed);
    packed
}

#[test]
fn the_own_program_is_found_in_the_merged_layers() {
    let wasi = |config, layers: &[&[Item]]| import("wasi/wasm", config, layers);
    let on_path = json!({"Entrypoint": ["app"], "Env": ["PATH=/opt"]});
    assert_eq!(wasi(on_path, &[&[file("opt/app-1.2", WASM), symlink("opt/app", "app-1.2")]]), "Program");
    let named = || json!({"Cmd": ["/app.wasm"]});
    let old = [file("app.wasm", OLD)];
    assert_eq!(wasi(named(), &[&old, &[file("new", WASM), symlink("app.wasm", "new")]]), "Program");
    assert_eq!(wasi(named(), &[&[file("new", WASM), hard_link("app.wasm", "new")]]), "ProgramWithFiles");
    assert_eq!(wasi(named(), &[&old, &[file(".wh.app.wasm", b"")]]), "Files");
    assert_eq!(wasi(json!({}), &[&[file("only.wasm", WASM)]]), "Program");
    assert_eq!(wasi(json!({}), &[&old, &[file("other.wasm", WASM)]]), "Files");
}

#[test]
fn the_holes_of_a_sparse_program_count_for_its_size() {
    let mut item = Item::new(tar::EntryType::GNUSparse, "app.wasm", "", b"");
    let header = item.header.as_gnu_mut().unwrap();
    header.set_real_size(1 << 60);
    header.sparse[0].set_offset(1 << 60);
    header.sparse[0].set_length(0);
    let found = import("wasi/wasm", json!({"Cmd": ["/app.wasm"]}), &[&[item]]);
    assert!(found.contains("its files have more than"), "{found}");
}

#[test]
fn an_image_for_linux_is_webassembly_only_by_its_own_command_line_or_spin_manifest() {
    let base = [file("usr/bin/sh", ELF), file("usr/bin/app", WASM), symlink("bin", "/usr/bin")];
    let spin = [file("spin.toml", b""), file("app.wasm", WASM)];
    for (platform, otherwise) in [("", "Linux"), ("linux/s390x", "it is for linux/s390x")] {
        let rows: [(Value, &[&[Item]], &str); 7] = [
            (json!({"Entrypoint": ["/bin/app"]}), &[&base], "ProgramWithFiles"),
            (json!({"Cmd": ["app"]}), &[&base], "ProgramWithFiles"),
            (json!({"Entrypoint": ["sh"], "Cmd": ["app"]}), &[&base], otherwise),
            (json!({"Cmd": ["app"]}), &[&base, &[file("usr/.wh..wh..opq", b"")]], otherwise),
            (json!({}), &[&[file("app.wasm", WASM)]], otherwise),
            (json!({}), &[&spin], "SpinSources"),
            (json!({"Cmd": ["sh"]}), &[&base, &spin], otherwise),
        ];
        for (config, layers, expected) in rows {
            let found = import(platform, config.clone(), layers);
            assert!(found.contains(expected), "{platform} {config}: {found}");
        }
    }
}

#[test]
fn the_only_wasm_file_of_a_static_site_is_not_its_program() {
    let labels = json!({"dev.naru.assets": "/site"});
    let site = [file("site/index.html", b"hello"), file("site/app.wasm", WASM)];
    for platform in ["wasip2/wasm", "", "linux/s390x"] {
        assert_eq!(import(platform, json!({"Labels": labels}), &[&site]), "Files", "{platform}");
    }
    let named = json!({"Labels": labels, "Cmd": ["/site/app.wasm"]});
    assert_eq!(import("wasip2/wasm", named, &[&site]), "ProgramWithFiles");
}

#[test]
fn a_new_version_shares_the_intact_files_of_an_earlier_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = store(&dir.path().join("store"));
    let library_of = |version: &str| {
        let layers = [tar_of(&[file("library", b"large")]), tar_of(&[file("app", version.as_bytes())])];
        let layout = dir.path().join(version);
        write_layout_with(&layout, &layers, br#"{"os": "wasip2", "architecture": "wasm"}"#);
        let image = store.import_archive(&layout, Some(version)).unwrap().remove(0);
        store.files(&image).unwrap().content(&digest(b"large")).unwrap()
    };
    let (first, second) = (library_of("first"), library_of("second"));
    assert_eq!(first.metadata().unwrap().ino(), second.metadata().unwrap().ino());

    fs::write(first, "wrong").unwrap();
    assert_eq!(fs::read(library_of("third")).unwrap(), b"large");
}
