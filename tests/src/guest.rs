//! The wasm programs that tests run.

use std::path::{Path, PathBuf};

/// A built sample: `hello`, `worker`, …
pub fn sample(name: &str) -> PathBuf {
    // `make test` builds no other guest. One that is left from an earlier run must not hide that.
    if name.starts_with("guest-") && name != "guest-spin5" {
        naru_test_needs::system_tier(name);
    }
    let dir =
        std::env::var_os("NARU_SAMPLES").map_or_else(|| crate::checkout("build/samples"), PathBuf::from);
    let file = dir.join(format!("{name}.wasm"));
    assert!(file.exists(), "{} is missing: run `make samples guests clients`", file.display());
    file
}

/// Writes the bytes into `dir` as a wasm file, valid or not.
pub fn write_guest(dir: &Path, name: &str, bytes: &[u8]) -> PathBuf {
    let file = dir.join(name);
    std::fs::write(&file, bytes).expect("the temp dir is writable");
    file
}

/// A built guest of `wasi-shim/tests/guests`.
pub fn guest(name: &str) -> PathBuf {
    sample(&format!("guest-{name}"))
}
