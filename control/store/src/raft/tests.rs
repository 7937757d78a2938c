//! Tests of the persistent store: which data survives, and what is reported about the rest.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Instant,
};

use tokio::time::timeout;

use super::{checkpoint::Checkpoint, log::Expectation, *};
use crate::{
    Key, Precondition, Revision, Scope, Snapshot, Store,
    tests::{contents, delete, key, put},
};

async fn open(dir: &Path) -> Store {
    Store::open(dir).await.unwrap()
}

/// Opens the store, which must fail, and returns the error text.
async fn rejection(dir: &Path) -> String {
    match Store::open(dir).await {
        Err(StoreError::Unusable(reason)) => reason,
        Err(StoreError::Damaged(damage)) => damage.to_string(),
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("it opened"),
    }
}

async fn write(store: &Store, ops: Vec<Op>) -> Vec<Revision> {
    store.transact(ops).await.unwrap().into_iter().flatten().map(|entry| entry.revision).collect()
}

/// Fills the store with `count` objects named `n0`, `n1`, … in transactions of 100.
async fn fill(store: &Store, count: usize, value: &str) {
    for start in (0..count).step_by(100) {
        let names = (start..count.min(start + 100)).map(|number| format!("n{number}"));
        store.transact(names.map(|name| put(&name, value, Precondition::Any)).collect()).await.unwrap();
    }
}

/// All files below `dir` with their contents.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if path.file_name().unwrap() != "lock" {
            found.push((path.clone(), fs::read(&path).unwrap()));
        }
    }
    found.sort();
    found
}

fn newest_log(dir: &Path) -> PathBuf {
    let log = files(dir).into_iter().rev().find(|(path, _)| path.extension().is_some_and(|end| end == "log"));
    log.unwrap().0
}

#[tokio::test]
async fn a_reopened_store_has_all_objects_and_its_revision() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    write(&store, vec![put("a", "1", Precondition::Absent), put("b", "1", Precondition::Absent)]).await;
    write(&store, vec![put("a", "2", Precondition::At(Revision(1))), delete("b", Precondition::Present)])
        .await;
    let (before, revision) = (contents(&store.snapshot()), store.snapshot().revision());
    store.close().await;

    let store = open(dir.path()).await;
    assert_eq!((contents(&store.snapshot()), store.snapshot().revision()), (before, revision));
    assert_eq!(write(&store, vec![put("c", "1", Precondition::Absent)]).await, [Revision(5)]);
    // A watch from before the restart can continue, because the log was applied again.
    let mut watch = store.watch(Scope::all("configmaps"), Revision(3)).unwrap();
    assert_eq!(watch.next().await.unwrap().revision, Revision(4));
    store.close().await;
}

#[tokio::test]
async fn a_store_reopens_from_its_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    fill(&store, 300, "1").await;
    store.checkpoint().await.unwrap();
    write(&store, vec![delete("n7", Precondition::Present), put("n8", "2", Precondition::Present)]).await;
    store.checkpoint().await.unwrap();
    write(&store, vec![put("n9", "3", Precondition::Present)]).await;
    let before = contents(&store.snapshot());
    store.close().await;

    let store = open(dir.path()).await;
    assert_eq!(contents(&store.snapshot()), before);
    assert_eq!(store.snapshot().revision(), Revision(303));
    assert!(store.watch(Scope::all("configmaps"), Revision(301)).is_err());
    store.close().await;
}

#[tokio::test]
async fn the_log_is_purged_after_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    // Enough data for several log files, in more entries than are kept after a purge.
    let large = "x".repeat(100_000);
    for number in 0..consensus::KEPT_ENTRIES + 250 {
        write(&store, vec![put(&format!("n{}", number % 5), &large, Precondition::Any)]).await;
    }
    let oldest = dir.path().join("log/0000000001.log");
    assert!(oldest.exists());
    store.checkpoint().await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(10);
    while oldest.exists() {
        assert!(Instant::now() < deadline, "the oldest log file stays");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let before = contents(&store.snapshot());
    store.close().await;
    let store = open(dir.path()).await;
    assert_eq!(contents(&store.snapshot()), before);
    store.close().await;
}

#[tokio::test]
async fn checkpoints_are_made_as_the_log_grows() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let large = "x".repeat(1_000_000);
    for number in 0..CHECKPOINT_BYTES / 1_000_000 + 2 {
        write(&store, vec![put(&format!("n{}", number % 3), &large, Precondition::Any)]).await;
    }
    let deadline = Instant::now() + Duration::from_secs(10);
    while !dir.path().join("state.redb").exists() {
        assert!(Instant::now() < deadline, "no checkpoint was made");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    store.close().await;
    let store = open(dir.path()).await;
    assert_eq!(store.snapshot().count(&Scope::all("configmaps")), 3);
    store.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_increments_are_linearizable_and_leave_no_gap() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    write(&store, vec![put("counter", "0", Precondition::Absent)]).await;
    let increments = 16 * 20;
    let writers: Vec<_> = (0..16)
        .map(|_| {
            let store = store.clone();
            tokio::spawn(async move {
                let mut seen = Vec::new();
                while seen.len() < 20 {
                    let current = store.snapshot().get(&key("counter")).unwrap();
                    let object = current.typed::<k8s_openapi::api::core::v1::ConfigMap>().unwrap();
                    let value: u64 = object.data.as_ref().unwrap()["value"].parse().unwrap();
                    let op = put("counter", &(value + 1).to_string(), Precondition::At(current.revision));
                    match store.transact(vec![op]).await {
                        Ok(results) => seen.push(results[0].as_ref().unwrap().revision),
                        Err(StoreError::Precondition { current: Some(found), .. }) => {
                            assert!(found.revision > current.revision);
                        }
                        Err(other) => panic!("{other:?}"),
                    }
                }
                assert!(seen.is_sorted_by(|a, b| a < b));
                seen
            })
        })
        .collect();
    let mut revisions = Vec::new();
    for writer in writers {
        revisions.extend(writer.await.unwrap());
    }
    revisions.sort();
    assert_eq!(revisions, (2..increments + 2).map(Revision).collect::<Vec<_>>());
    assert_eq!(contents(&store.snapshot()), [format!("counter={increments}@{}", increments + 1)]);
    store.close().await;
}

#[tokio::test]
async fn concurrent_writes_share_log_entries() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let metrics = store.member.as_ref().unwrap().raft.metrics();
    let before = metrics.borrow().last_log_index.unwrap();
    let writes = (0..200).map(|number| {
        let store = store.clone();
        async move { store.transact(vec![put(&format!("n{number}"), "1", Precondition::Absent)]).await }
    });
    futures::future::try_join_all(writes).await.unwrap();
    let entries = metrics.borrow().last_log_index.unwrap() - before;
    assert!(entries <= 4, "200 writes took {entries} log entries");
    store.close().await;
}

#[tokio::test]
async fn a_directory_is_used_by_one_process_at_a_time() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let reason = rejection(dir.path()).await;
    let expected = format!("{} is in use by process {}", dir.path().display(), std::process::id());
    assert!(reason.contains(&expected), "{reason}");
    store.close().await;
    open(dir.path()).await.close().await;
}

#[tokio::test]
async fn a_directory_that_cannot_be_written_to_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    fs::write(&path, "mine").unwrap();
    for path in [path.clone(), path.join("below")] {
        let reason = rejection(&path).await;
        let expected = format!("cannot write to the data directory {}: ", path.display());
        assert!(reason.starts_with(&expected), "{reason}");
    }
    assert_eq!(fs::read(&path).unwrap(), b"mine");
}

#[tokio::test]
async fn a_directory_of_another_format_is_refused_and_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    write(&store, vec![put("a", "1", Precondition::Any)]).await;
    store.close().await;

    let format = dir.path().join("format");
    fs::remove_file(dir.path().join("format.copy")).unwrap();
    for (version, expected) in [("2\n", "an older Naru (format 2,"), ("1000\n", "a newer Naru (format 1000,")]
    {
        fs::write(&format, version).unwrap();
        let before = files(dir.path());
        let reason = rejection(dir.path()).await;
        assert!(reason.contains(expected), "{reason}");
        assert_eq!(files(dir.path()), before);
    }
}

#[tokio::test]
async fn no_empty_store_begins_beside_that_of_an_interrupted_recovery() {
    let parent = tempfile::tempdir().unwrap();
    let (dir, draft) = (parent.path().join("store"), parent.path().join("store.new"));
    let store = open(&draft).await;
    write(&store, vec![put("a", "1", Precondition::Any)]).await;
    store.close().await;

    let reason = rejection(&dir).await;
    assert!(reason.contains("a recovery was interrupted: rename it to"), "{reason}");
    fs::rename(draft, &dir).unwrap();
    assert_eq!(contents(&open(&dir).await.snapshot()), ["a=1@1"]);
}

#[tokio::test]
async fn a_wrong_digit_in_the_format_version_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).await.close().await;
    let format = dir.path().join("format");
    let sound = fs::read(&format).unwrap();
    fs::write(&format, [sound[0] ^ 4, b'\n']).unwrap();
    assert_eq!(crate::verify_small_files(dir.path()).len(), 1);
    open(dir.path()).await.close().await;
    assert_eq!(fs::read(&format).unwrap(), sound);
}

#[tokio::test]
async fn a_corrupted_format_version_without_a_copy_is_refused() {
    expect_rejections("format is corrupted: ", |dir| {
        fs::remove_file(dir.join("format.copy")).unwrap();
        let damaged = [&b""[..], b"0\n", b"one", b"\xff1"];
        damaged.map(|bytes| (dir.join("format"), Some(bytes.to_vec()))).into()
    })
    .await;
}

#[tokio::test]
async fn after_close_writes_are_refused_and_reads_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    write(&store, vec![put("a", "1", Precondition::Any)]).await;
    store.close().await;
    store.close().await;
    let refused = store.transact(vec![put("b", "1", Precondition::Any)]).await;
    assert!(
        matches!(&refused, Err(StoreError::Unusable(reason)) if reason == "the store is closed"),
        "{refused:?}"
    );
    assert_eq!(contents(&store.snapshot()), ["a=1@1"]);
}

#[tokio::test]
async fn a_log_entry_without_disk_space_is_refused_before_it_is_written() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("log")).unwrap();
    let log =
        Log::open(&dir.path().join("log"), &Expectation::default(), Arc::default(), Arc::default()).unwrap();
    let before = files(dir.path());
    let error = log.reserve(1 << 55, false).await.unwrap_err();
    assert!(error.to_string().contains("0000000001.log: "), "{error}");
    assert_eq!(files(dir.path()), before);
    // Writes that fit still succeed.
    log.reserve(1000, false).await.unwrap();
}

#[tokio::test]
async fn the_log_is_kept_until_the_snapshot_that_replaces_it_is_on_disk() {
    use openraft::storage::RaftLogStorage as _;
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("log")).unwrap();
    let mut log =
        Log::open(&dir.path().join("log"), &Expectation::default(), Arc::default(), Arc::default()).unwrap();
    let installed = watch::Sender::new(state_machine::Installed::UpTo(0));
    log.follow_snapshots(installed.subscribe());
    let upto = LogId::new(LeaderId { term: 1, node_id: 1 }, 10);
    let range = log.clone();
    let mut purging = std::pin::pin!(log.purge(upto));
    assert!(timeout(Duration::from_millis(50), purging.as_mut()).await.is_err());
    assert_eq!(range.range(), (None, None));
    installed.send_replace(state_machine::Installed::UpTo(10));
    purging.await.unwrap();
    assert_eq!(range.range(), (Some(upto), Some(upto)));
}

#[tokio::test]
async fn an_interrupted_first_start_can_be_repeated() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("log")).unwrap();
    fs::write(dir.path().join("log/next.new"), "half").unwrap();
    fs::write(dir.path().join("state.new"), "half").unwrap();
    let store = open(dir.path()).await;
    assert!(!dir.path().join("state.new").exists());
    fill(&store, 10, "1").await;
    store.checkpoint().await.unwrap();
    store.close().await;
    let store = open(dir.path()).await;
    assert_eq!(store.snapshot().count(&Scope::all("configmaps")), 10);
    store.close().await;
}

#[tokio::test]
async fn a_torn_last_record_is_cut_off_silently() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    write(&store, vec![put("a", "1", Precondition::Any)]).await;
    let end = fs::read(dir.path().join("log/end")).unwrap();
    write(&store, vec![put("a", "2", Precondition::Any)]).await;
    store.close().await;
    let log = newest_log(dir.path());
    let text = fs::read(&log).unwrap();
    fs::write(&log, &text[..text.len() - 3]).unwrap();
    // The crash happened before the second write was flushed.
    for record in ["log/end", "log/end.copy"] {
        fs::write(dir.path().join(record), &end).unwrap();
    }
    let store = open(dir.path()).await;
    assert_eq!(contents(&store.snapshot()), ["a=1@1"]);
    assert_eq!(write(&store, vec![put("a", "3", Precondition::At(Revision(1)))]).await, [Revision(2)]);
    store.close().await;
}

/// Damages a store with a checkpoint and a log in all ways that `damage` returns. Each time, the error must
/// be one sentence that contains `named` and says what to do, and no file may change.
async fn expect_rejections(named: &str, damage: impl Fn(&Path) -> Vec<(PathBuf, Option<Vec<u8>>)>) {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    fill(&store, 200, "1").await;
    // Afterwards, the log has only the later writes, and the checkpoint only the earlier ones.
    store.member.as_ref().unwrap().rewrite("").await.unwrap();
    fill(&store, 100, "2").await;
    store.close().await;
    for (path, replacement) in damage(dir.path()) {
        let original = fs::read(&path).unwrap();
        match replacement {
            Some(bytes) => fs::write(&path, bytes).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        let before = files(dir.path());
        let reason = rejection(dir.path()).await;
        assert!(reason.contains(named) && reason.contains("naru repair"), "{reason}");
        assert!(
            !reason.contains('\n') && reason.matches(&*dir.path().to_string_lossy()).count() >= 1,
            "{reason}"
        );
        assert_eq!(files(dir.path()), before, "{reason}");
        fs::write(&path, original).unwrap();
    }
    // With the original files, it opens again.
    let store = open(dir.path()).await;
    assert_eq!(store.snapshot().revision(), Revision(300));
    store.close().await;
}

#[tokio::test]
async fn a_corrupted_log_with_writes_that_the_state_lacks_is_refused() {
    expect_rejections("0000000002.log is corrupted at byte", |dir| {
        let path = newest_log(dir);
        let text = fs::read(&path).unwrap();
        let mut damaged = Vec::new();
        for at in [60, 65, 90, text.len() / 2, text.len() - 2] {
            let mut bytes = text.clone();
            bytes[at] ^= 0x10;
            damaged.push((path.clone(), Some(bytes)));
        }
        damaged.push((path, Some(Vec::new())));
        damaged
    })
    .await;
}

/// The newest log file, cut after its first frame.
fn cut_log(dir: &Path) -> (PathBuf, Vec<u8>) {
    let path = newest_log(dir);
    let text = fs::read(&path).unwrap();
    let len = u32::from_le_bytes(text[4..8].try_into().unwrap()) as usize;
    (path, text[..=16 + len].to_vec())
}

#[tokio::test]
async fn a_log_that_lost_its_latest_writes_is_refused() {
    expect_rejections("the latest writes are missing", |dir| {
        let (path, cut) = cut_log(dir);
        vec![(path.clone(), Some(cut)), (path, None)]
    })
    .await;
}

#[tokio::test]
async fn the_operator_can_accept_the_loss_of_the_latest_writes() {
    // With a checkpoint that is ahead of the remaining log, and without a checkpoint.
    for has_state in [true, false] {
        for is_whole_log_gone in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let store = open(dir.path()).await;
            fill(&store, 200, "1").await;
            store.close().await;
            // A new term, which must not be used again.
            let store = open(dir.path()).await;
            if has_state {
                store.checkpoint().await.unwrap();
            }
            fill(&store, 100, "2").await;
            store.close().await;
            if is_whole_log_gone {
                fs::remove_dir_all(dir.path().join("log")).unwrap();
            } else {
                let (path, cut) = cut_log(dir.path());
                fs::write(path, cut).unwrap();
            }
            let reason = rejection(dir.path()).await;
            let accept = dir.path().join("accept-loss");
            assert!(reason.contains("missing") && reason.contains("naru repair"), "{reason}");
            fs::write(&accept, "").unwrap();
            // Raft may have made a later checkpoint by itself.
            let saved = Checkpoint::new(dir.path(), Arc::default(), Arc::default()).load().unwrap();
            let expected = saved.map_or(0, |(view, _)| view.revision().0);
            assert!(expected >= if has_state { 200 } else { 0 });
            for round in 0..3 {
                let store = open(dir.path()).await;
                assert_eq!(store.snapshot().revision(), Revision(expected + round));
                write(&store, vec![put("later", &round.to_string(), Precondition::Any)]).await;
                store.close().await;
                assert!(!accept.exists());
            }
        }
    }
}

#[tokio::test]
async fn a_directory_without_its_end_mark_and_reserve_opens() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    fill(&store, 100, "1").await;
    store.close().await;
    for file in ["log/end", "reserve"] {
        fs::remove_file(dir.path().join(file)).unwrap();
    }
    let store = open(dir.path()).await;
    assert_eq!(store.snapshot().revision(), Revision(100));
    store.close().await;
    // Transactions that were refused before are refused again.
    let store = open(dir.path()).await;
    store.checkpoint().await.unwrap();
    store.close().await;
    let (path, cut) = cut_log(dir.path());
    fs::write(path, cut).unwrap();
    // The record of the log's end has gone back, too.
    super::log_end::EndFiles::open(&dir.path().join("log"), super::log_end::LogEnd::default()).unwrap();
    let reason = rejection(dir.path()).await;
    assert!(reason.contains("log ends before what state.redb holds"), "{reason}");
}

#[tokio::test]
async fn a_corrupted_or_truncated_state_with_writes_that_the_log_lacks_is_refused() {
    expect_rejections("state.redb is corrupted", |dir| {
        let path = dir.join("state.redb");
        let text = fs::read(&path).unwrap();
        let mut damaged: Vec<_> =
            [0, 1, 100, 4096].into_iter().map(|len| (path.clone(), Some(text[..len].to_vec()))).collect();
        damaged.push((path.clone(), Some(vec![0; text.len()])));
        damaged.push((path.clone(), Some(b"not a database".repeat(1000))));
        // Change every copy of an object, since the first copy may be outdated.
        let needle = b"\"value\":\"1\"";
        let mut bytes = text.clone();
        let places = text.windows(needle.len()).enumerate().filter(|(_, window)| window == needle);
        places.for_each(|(at, _)| bytes[at + 9] ^= 1);
        assert_ne!(bytes, text);
        damaged.push((path, Some(bytes)));
        damaged
    })
    .await;
}

#[test]
fn after_a_failure_a_checkpoint_is_a_new_file() {
    let dir = tempfile::tempdir().unwrap();
    let (cache, checkpoint) = (
        Arc::new(Cache::new(Snapshot::default())),
        Checkpoint::new(dir.path(), Arc::default(), Arc::default()),
    );
    let state_machine = StateMachine::new(cache.clone(), checkpoint.clone(), None);
    cache.apply([&[put("a", "1", Precondition::Any)][..]]);
    state_machine.checkpoint().unwrap();
    fs::write(dir.path().join("state.redb"), "not a database").unwrap();
    state_machine.checkpoint().unwrap_err();
    state_machine.checkpoint().unwrap();
    let (view, _) = checkpoint.load().unwrap().unwrap();
    assert_eq!(contents(&view), ["a=1@1"]);
}

#[tokio::test]
async fn a_missing_state_is_rebuilt_from_a_whole_log() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    fill(&store, 200, "1").await;
    store.checkpoint().await.unwrap();
    let before = contents(&store.snapshot());
    store.close().await;
    fs::remove_file(dir.path().join("state.redb")).unwrap();
    let store = open(dir.path()).await;
    assert_eq!(contents(&store.snapshot()), before);
    store.close().await;
}

#[tokio::test]
async fn installing_a_snapshot_replaces_the_state_of_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    fill(&store, 50, "1").await;
    let leader = store.member.as_ref().unwrap().state_machine.objects().unwrap();
    let RaftSnapshot { meta, snapshot } = leader.build_snapshot().await.unwrap();
    let digest = snapshot.digest();
    let mut bytes = snapshot_stream::encode(&snapshot.into_view().unwrap());
    let received = |bytes: &[u8]| SnapshotData::Received {
        state: bytes.to_vec().into(),
        chunks: Snapshot::default(),
        digest,
    };

    let other = tempfile::tempdir().unwrap();
    let cache = Arc::new(Cache::new(Snapshot::default()));
    let follower =
        StateMachine::new(cache.clone(), Checkpoint::new(other.path(), Arc::default(), Arc::default()), None);
    follower.install_snapshot(meta.clone(), received(&bytes)).await.unwrap();
    assert_eq!(contents(&cache.snapshot()), contents(&store.snapshot()));
    assert_eq!(cache.revision(), Revision(50));
    assert_eq!(follower.position().digest, leader.position().digest);
    assert_eq!(Some(follower.applied()), meta.last_log_id.map(|id| id.index));
    follower.has_applied(follower.applied()).await;
    let (view, position) =
        Checkpoint::new(other.path(), Arc::default(), Arc::default()).load().unwrap().unwrap();
    assert_eq!((contents(&view), position.is_installed), (contents(&store.snapshot()), true));

    // A damaged snapshot stream changes nothing.
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    assert!(follower.install_snapshot(meta.clone(), received(&bytes)).await.is_err());
    assert_eq!(cache.revision(), Revision(50));
    store.close().await;
}

#[tokio::test]
async fn an_outdated_snapshot_stream_ends_with_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let state_machine = store.member.as_ref().unwrap().state_machine.objects().unwrap();
    state_machine.build_snapshot().await.unwrap();
    let old = state_machine.snapshot().unwrap();
    fill(&store, 1, "1").await;
    store.checkpoint().await.unwrap();
    let error = old.snapshot.into_view().err().unwrap();
    assert!(error.to_string().contains("a newer snapshot"), "{error}");
    store.close().await;
}

#[tokio::test]
async fn a_store_of_ten_thousand_objects_can_be_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let value = "x".repeat(1000);
    fill(&store, 10_000, &value).await;
    store.checkpoint().await.unwrap();
    fill(&store, 3_000, "later").await;
    let revision = store.snapshot().revision();
    store.close().await;
    let store = open(dir.path()).await;
    assert_eq!(store.snapshot().revision(), revision);
    assert_eq!(store.snapshot().count(&Scope::all("configmaps")), 10_000);
    assert!(store.snapshot().get(&Key::new("configmaps", "default", "n9999")).is_some());
    store.close().await;
}

/// openraft's test suite for log and state machine implementations.
mod conformance {
    use std::sync::Arc;

    use openraft::{
        StorageError,
        testing::log::{StoreBuilder, Suite},
    };
    use tempfile::TempDir;

    use super::*;

    struct Builder;

    impl StoreBuilder<Types, Log, GroupState, TempDir> for Builder {
        async fn build(&self) -> Result<(TempDir, Log, GroupState), StorageError<Types>> {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir(dir.path().join("log")).unwrap();
            let log =
                Log::open(&dir.path().join("log"), &Expectation::default(), Arc::default(), Arc::default())
                    .unwrap();
            let cache = Arc::new(Cache::new(Snapshot::default()));
            let state_machine =
                StateMachine::new(cache, Checkpoint::new(dir.path(), Arc::default(), Arc::default()), None);
            Ok((dir, log, GroupState::Objects(state_machine)))
        }
    }

    #[tokio::test]
    async fn the_storage_passes_the_test_suite_of_openraft() {
        Suite::test_all(Builder).await.unwrap();
    }
}
