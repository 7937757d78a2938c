//! Helpers of the fuzz targets. `make fuzz` runs them.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, sync::LazyLock};

use tokio::runtime::{Builder, Runtime};

/// Runs a future on the calling thread, so that the same input has the same coverage.
pub fn block_on(future: impl Future) {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());
    RUNTIME.block_on(future);
}

/// Calls `unpack` with the path of a directory to create, and panics if it changes anything beside that.
pub fn assert_confined(unpack: impl FnOnce(&Path)) {
    let dir = tempfile::tempdir().unwrap();
    let canary = dir.path().join("canary");
    fs::write(&canary, "canary").unwrap();
    let state = || {
        fs::symlink_metadata(&canary)
            .map(|file| (file.ino(), file.mode(), file.nlink(), file.uid(), file.mtime()))
            .unwrap()
    };
    let before = state();
    unpack(&dir.path().join("unpacked"));
    assert_eq!((state(), fs::read(&canary).unwrap()), (before, b"canary".to_vec()));
    assert!(fs::read_dir(&dir).unwrap().count() <= 2);
}

/// Builds a tar archive from `input`, with valid checksums, which the fuzzer's mutations would never produce.
///
/// An input that begins with `#` lists entries as `TYPE|PATH|LINK|CONTENT;`. Any other is an archive itself.
pub fn archive(input: &[u8]) -> Vec<u8> {
    let mut archive = match input.strip_prefix(b"#") {
        Some(listing) => listing.split(|byte| *byte == b';').flat_map(entry).collect(),
        None => input.to_vec(),
    };
    for block in archive.chunks_exact_mut(512).filter(|block| block[257..].starts_with(b"ustar")) {
        let mut header = tar::Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    archive
}

fn entry(line: &[u8]) -> Vec<u8> {
    let mut fields = line.splitn(4, |byte| *byte == b'|');
    let [kind, path, link, content] = std::array::from_fn(|_| fields.next().unwrap_or_default());
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o755);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(content.len() as u64);
    // The setters of `tar` would refuse hostile paths.
    let raw = header.as_old_mut();
    for (field, value) in [(&mut raw.linkflag[..], kind), (&mut raw.name, path), (&mut raw.linkname, link)] {
        field.iter_mut().zip(value).for_each(|(to, from)| *to = *from);
    }
    let mut entry = [header.as_bytes(), content].concat();
    entry.resize(entry.len().next_multiple_of(512), 0);
    entry
}
