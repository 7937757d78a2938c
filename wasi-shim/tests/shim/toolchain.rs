//! `samples/build-wasm.sh`, which builds the guests: its error messages.

use std::{env, fs, path::Path, process::Command};

#[test]
fn building_a_crate_without_cdylib_is_refused_with_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("src")).unwrap();
    fs::write(dir.path().join("src/lib.rs"), "").unwrap();
    // The same profile as for the guests, for which the standard library is already built.
    let manifest = r#"
        package = { name = "nothing", edition = "2024" }
        profile.release = { opt-level = "s", panic = "abort" }
        workspace = {}"#;
    fs::write(dir.path().join("Cargo.toml"), manifest).unwrap();
    let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let built = Command::new(Path::new(&package).join("../samples/build-wasm.sh"))
        .arg(dir.path())
        .arg("--component")
        .env_remove("CARGO_TARGET_DIR")
        .env_remove("RUSTFLAGS")
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&built.stderr);
    assert!(!built.status.success() && stderr.contains(r#"crate-type = ["cdylib"]"#), "{stderr}");
}
