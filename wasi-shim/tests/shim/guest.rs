//! Guests that are separate crates.

use std::{env, path::PathBuf};

/// A built guest of `tests/guests`.
pub fn guest(name: &str) -> PathBuf {
    let dir = env::var_os("NARU_SAMPLES").unwrap_or_else(|| "../build/samples".into());
    let file = PathBuf::from(dir).join(format!("guest-{name}.wasm"));
    assert!(file.exists(), "{} is missing: run `make guests`", file.display());
    file
}
