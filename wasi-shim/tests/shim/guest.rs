//! Guests that are separate crates. The end-to-end tests share this file.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

/// Builds a guest crate, once for all test processes.
pub fn guest(name: &str) -> PathBuf {
    // Read at run time, because checkouts with a common build directory may run each other's binaries.
    let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let top = Path::new(&package).join("..");
    let crate_dir = top.join("wasi-shim/tests/guests").join(name);
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join("guests");
    fs::create_dir_all(&out).unwrap();
    let lock = fs::File::create(out.join("lock")).unwrap();
    lock.lock().unwrap();
    let file = out.join(format!("{name}.wasm"));
    let changed = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    let sources = fs::read_dir(crate_dir.join("src")).unwrap().map(|source| source.unwrap().path());
    if changed(&file) < sources.filter_map(|source| changed(&source)).max() {
        let built = Command::new(top.join("samples/build-wasm.sh"))
            .arg(&crate_dir)
            .args(["--component", "-o"])
            .arg(&file)
            // The guest has its own build settings.
            .env_remove("CARGO_TARGET_DIR")
            .env_remove("RUSTFLAGS")
            .output()
            .unwrap();
        assert!(built.status.success(), "{name}: {}", String::from_utf8_lossy(&built.stderr));
    }
    file
}
