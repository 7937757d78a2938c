//! Tests of whole snapshots: what comes back, and what is refused.

mod data;

use std::{
    fs,
    io::{self, Write as _},
    path::Path,
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use naru_store::{Change, Draft, Key, Op, Precondition, Scope, Snapshot, Store};
use serde_json::json;
use tempfile::TempDir;

use super::*;

const IMAGE: &str = "server/images/blobs/sha256/0123";

/// A data directory with a key, two objects and an image, and a snapshot of it.
struct Saved {
    dir: TempDir,
    bytes: Vec<u8>,
}

/// A key whose bytes count up from `first`, which must be at least 128.
pub(crate) fn key(first: u8) -> SnapshotKey {
    SnapshotKey::parse(BASE64.encode((first..first + 32).collect::<Vec<_>>()).as_bytes()).unwrap()
}

fn go_on(_: u64) -> io::Result<()> {
    Ok(())
}

async fn put(store: &Store, key: Key, uid: &str) {
    let draft = Draft::from_value(&json!({ "metadata": { "name": key.name(), "uid": uid } })).unwrap();
    store
        .transact(vec![Op { key, precondition: Precondition::Any, change: Change::Put(draft) }])
        .await
        .unwrap();
}

impl Saved {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("data");
        for (path, text) in
            [("server/pki/ca.key", "a key"), ("network", "loopback\n"), (IMAGE, "\0asm module")]
        {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        }
        let store = Store::in_memory();
        put(&store, Key::new("secrets", "b", "a"), "u").await;
        put(&store, Key::new("persistentvolumeclaims", "b", "files"), "v").await;
        let state = ClusterState {
            objects: store.snapshot(),
            values: Snapshot::default(),
            data: None,
            images: vec![(root.join(IMAGE), 11)],
            images_guard: Box::new(()),
        };
        let sources =
            BackupSources { root, paths: vec!["network", "missing", "server/pki"], encryption: None };
        let mut bytes = Vec::new();
        Backup::collect(&sources, state, Timestamp::UNIX_EPOCH).unwrap().write(&mut bytes).unwrap();
        Self { dir, bytes }
    }

    fn source(&self, bytes: &[u8], key: Option<SnapshotKey>) -> SnapshotSource {
        let file = self.dir.path().join("snapshot");
        fs::write(&file, bytes).unwrap();
        SnapshotSource::file(&file, key).unwrap()
    }

    /// Checks these bytes, and restores them into the directory `name`.
    fn restore(&self, bytes: &[u8], name: &str) -> Result<Summary, String> {
        let source = self.source(bytes, None);
        let restored =
            source.verify(&go_on).and_then(|_| source.restore(&self.dir.path().join(name), &go_on));
        restored.map(|restored| restored.summary).map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_snapshot_brings_back_objects_keys_and_images_and_names_the_claims() {
    let saved = Saved::new().await;
    let summary = saved.restore(&saved.bytes, "new").unwrap();
    assert_eq!(summary.about.format, FORMAT);
    assert_eq!(summary.contents.unwrap().omitted_claims, ["b/files"]);
    let dir = saved.dir.path().join("new");
    assert_eq!(fs::read(dir.join("server/pki/ca.key")).unwrap(), b"a key");
    assert_eq!(fs::read(dir.join("network")).unwrap(), b"loopback\n");
    assert_eq!(fs::read(dir.join(IMAGE)).unwrap(), b"\0asm module");
    let store = Store::open(&dir.join("server/store")).await.unwrap();
    let secrets: Vec<_> = store.snapshot().range(&Scope::all("secrets"), None).collect();
    assert_eq!((&*secrets[0].meta.uid, secrets[0].revision.0), ("u", 1));
}

#[tokio::test]
async fn an_encrypted_snapshot_needs_its_key_and_a_key_an_encrypted_snapshot() {
    let saved = Saved::new().await;
    let (dir, mut encrypted) = (saved.dir.path().join("new"), Vec::new());
    let mut writer = key(200).encrypt(&mut encrypted).unwrap();
    writer.write_all(&saved.bytes).unwrap();
    writer.finish().unwrap();
    for (bytes, key, expected) in [
        (&encrypted[..], None, "is encrypted: name its key"),
        (&encrypted[..], Some(key(201)), "is encrypted with another key"),
        (&encrypted[..encrypted.len() - 1], Some(key(200)), "is incomplete"),
        (&saved.bytes[..], Some(key(200)), "is not an encrypted snapshot"),
    ] {
        let error = saved.source(bytes, key).restore(&dir, &go_on).unwrap_err().to_string();
        assert!(error.contains(expected) && !dir.exists(), "{error}");
    }
    saved.source(&encrypted, Some(key(200))).restore(&dir, &go_on).unwrap();
    assert_eq!(fs::read(dir.join("server/pki/ca.key")).unwrap(), b"a key");
}

#[tokio::test]
async fn an_unusable_snapshot_is_refused_and_leaves_nothing() {
    let saved = Saved::new().await;
    let check = |bytes: &[u8], expected: &str| {
        let error = saved.restore(bytes, "new").unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert!(!saved.dir.path().join("new").exists());
    };
    let len = saved.bytes.len();
    for cut in [1024, len / 2, len - 1024, len - 1] {
        check(&saved.bytes[..cut], "is damaged or incomplete");
    }
    for damaged in (700..len - 1500).step_by(499) {
        let mut bytes = saved.bytes.clone();
        bytes[damaged] ^= 1;
        check(&bytes, "is damaged or incomplete");
        // Also without a check beforehand.
        let dir = saved.dir.path().join("new");
        assert!(saved.source(&bytes, None).restore(&dir, &go_on).is_err() && !dir.exists());
    }
    for foreign in [&b""[..], b"text", &[0; 4096], &saved.bytes[512..]] {
        check(foreign, "is not a snapshot of a Naru cluster");
    }
    let text = String::from_utf8_lossy(&saved.bytes[..1024])
        .replace(&format!("\"format\": {FORMAT}"), "\"format\": 9");
    check(text.as_bytes(), "was made by a newer Naru (format 9");
}

#[tokio::test]
async fn snapshots_of_earlier_formats_are_restored_even_without_a_list_of_contents() {
    use sha2::{Digest as _, Sha256};

    let saved = Saved::new().await;
    let end = saved.bytes.chunks(512).position(|block| block.starts_with(CONTENTS.as_bytes())).unwrap() * 512;
    let field = format!("\"format\": {FORMAT}");
    let digit =
        saved.bytes.windows(field.len()).position(|text| text == field.as_bytes()).unwrap() + field.len() - 1;
    for format in 1..=4 {
        let (mut body, mut tail) =
            (saved.bytes[..end].to_vec(), saved.bytes[saved.bytes.len() - 2048..].to_vec());
        body[digit] = b'0' + format;
        tail[512..576].copy_from_slice(hex::encode(Sha256::digest(&body)).as_bytes());
        let summary = saved.restore(&[body, tail].concat(), &format!("format-{format}")).unwrap();
        assert_eq!((summary.about.format, summary.contents), (format.into(), None));
    }
}

#[tokio::test]
async fn only_an_empty_directory_is_filled() {
    let saved = Saved::new().await;
    let dir = saved.dir.path().join("new");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("mine"), "text").unwrap();
    let error = saved.restore(&saved.bytes, "new").unwrap_err();
    assert!(error.ends_with("is not empty: a cluster can only be restored into an empty or new directory"));
    let names = |dir: &Path| fs::read_dir(dir).unwrap().count();
    assert_eq!(names(&dir), 1);
    fs::remove_file(dir.join("mine")).unwrap();
    // Leftovers of an attempt that was killed do not count.
    fs::create_dir_all(dir.join("restoring/server")).unwrap();
    saved.restore(&saved.bytes, "new").unwrap();
    assert_eq!(names(&dir), 2);
}

#[tokio::test]
async fn a_start_finishes_an_interrupted_restore_or_says_that_it_cannot() {
    let saved = Saved::new().await;
    let dir = saved.dir.path().join("new");
    fs::create_dir_all(dir.join("restoring/server")).unwrap();
    let error = super::finish_restore(&dir).unwrap_err().to_string();
    assert!(error.contains("run `naru snapshot restore` again"), "{error}");

    // The power fails when only some of the files have been moved.
    saved.restore(&saved.bytes, "new").unwrap();
    fs::create_dir(dir.join("restoring.complete")).unwrap();
    fs::rename(dir.join("server"), dir.join("restoring.complete/server")).unwrap();
    super::finish_restore(&dir).unwrap();
    assert_eq!(fs::read(dir.join("server/pki/ca.key")).unwrap(), b"a key");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2);
}
