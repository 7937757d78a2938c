//! Layer archives: unpacking one must change nothing outside its directory.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    use std::{fs, os::unix::fs::MetadataExt as _};
    let dir = tempfile::tempdir().unwrap();
    let canary = dir.path().join("canary");
    fs::write(&canary, "canary").unwrap();
    let state = || {
        fs::symlink_metadata(&canary)
            .map(|file| (file.ino(), file.mode(), file.nlink(), file.uid(), file.mtime()))
            .unwrap()
    };
    let before = state();
    naru_oci_fallback::fuzzing::layer(naru_fuzz::archive(input), &dir.path().join("layer"));
    assert_eq!((state(), fs::read(&canary).unwrap()), (before, b"canary".to_vec()));
    assert!(fs::read_dir(&dir).unwrap().count() <= 2);
});
