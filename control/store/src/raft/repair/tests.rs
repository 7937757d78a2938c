//! A single server with all three groups, whose files get damaged while it is stopped.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use futures::future::BoxFuture;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use tempfile::TempDir;

use super::{Loss, Remedy, Repaired, Subject, rebuild::Rebuild, staging::Staging};
use crate::{
    Change, DataBatch, DataStore, Encryptor, Key, MemberProblem, MemberStream, Op, Precondition, Store,
    StoreError, StoreKind, Transport, VALUES, ValueWrite,
    data::tests::UNLIMITED,
    raft::LocalCopy,
    tests::{contents, put},
};

const BLOCK: usize = 4096;
const ROUNDS: usize = 8;
const UID: &str = "0123-abcd";

struct NoNetwork;

struct Server {
    objects: Store,
    values: Store,
    data: DataStore,
}

/// The files of a stopped server, and all that it has acknowledged.
struct Image {
    files: Files,
    acknowledged: Vec<String>,
}

type Files = BTreeMap<PathBuf, Vec<u8>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum History {
    /// The logs have every write.
    Young,
    /// The logs have only the later writes.
    Purged,
    /// The later objects and keys are only in the logs.
    Crashed,
}

impl Transport for NoNetwork {
    fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

impl Server {
    async fn start(dir: &Path) -> Result<Self, StoreError> {
        let objects = Store::open(dir).await?;
        let others = async {
            let values = objects.open_secondary(objects.voters(), Arc::new(NoNetwork)).await?;
            Ok::<_, StoreError>((
                values,
                objects.open_data(objects.voters(), Arc::new(NoNetwork), None).await?,
            ))
        };
        let opened = others.await;
        if opened.is_err() {
            objects.close().await;
        }
        opened.map(|(values, data)| Self { objects, values, data })
    }

    async fn write(&self, round: usize) {
        let (name, value) = (format!("row-{round}"), format!("value {round}.").repeat(20 + round * 10));
        self.objects.transact(vec![put(&name, &value, Precondition::Any)]).await.unwrap();
        let change = Change::Value(ValueWrite::set(value.as_bytes(), UNLIMITED.unwrap()));
        let set = Op { key: Key::new(VALUES, UID, &name), precondition: Precondition::Any, change };
        self.values.transact(vec![set]).await.unwrap();
        let mut batch = DataBatch::new(&UID.into(), None);
        batch.put(&"small".into(), name.clone(), "1");
        batch.put(&"large".into(), name, value.repeat(9));
        self.data.write(batch).await.unwrap();
    }

    fn read(&self) -> Vec<String> {
        let mut all = Vec::new();
        for view in [self.objects.snapshot(), self.values.snapshot()] {
            all.extend(view.entries().map(|entry| format!("{} {:?}", entry.key.as_str(), entry.json)));
        }
        for space in ["small", "large"] {
            for row in self.data.view().unwrap().prefix(UID, space, b"").unwrap().map(Result::unwrap) {
                all.push(format!("{space} {:?} {:?}", row.key(), row.value().unwrap()));
            }
        }
        all.sort();
        all
    }
}

impl Image {
    async fn new(history: History) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(dir.path()).await.unwrap();
        for round in 0..ROUNDS {
            server.write(round).await;
            if round == ROUNDS / 2 && history != History::Young {
                server.objects.member.as_ref().unwrap().rewrite("").await.unwrap();
            }
        }
        let acknowledged = server.read();
        if history != History::Crashed {
            server.objects.checkpoint_before_stop().await;
        }
        server.objects.close().await;
        drop(server);
        Self { files: files(dir.path()), acknowledged }
    }

    /// A directory with these files, after `damage` has changed them.
    fn unpack(&self, mut damage: impl FnMut(&Path, &mut Vec<u8>)) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, mut bytes) in self.files.clone() {
            damage(&name, &mut bytes);
            fs::create_dir_all(dir.path().join(&name).parent().unwrap()).unwrap();
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        dir
    }

    /// Fails at a wrong result. Returns false if the server has needed the command.
    async fn heals(&self, dir: &Path) -> bool {
        let before = files(dir);
        let findings = super::verify(dir).unwrap();
        assert!(files(dir) == before, "a verification changes nothing");
        let has = |remedy| findings.iter().any(|finding| finding.remedy == remedy);
        let (server, is_healed) = match Server::start(dir).await {
            Ok(server) => (server, true),
            Err(error) => {
                assert!(error.to_string().contains("`naru repair "), "{error}");
                assert!(repair(dir).await.iter().any(|repaired| !repaired.losses.is_empty()));
                (Server::start(dir).await.unwrap(), false)
            }
        };
        assert_eq!(has(Remedy::Command), !is_healed, "{findings:?}");
        assert!(!is_healed || server.read() == self.acknowledged, "a wrong result after {findings:?}");
        for finding in findings.iter().filter(|finding| finding.remedy != Remedy::NotNeeded) {
            let is_it = |problem: &MemberProblem| matches!(problem, MemberProblem::Healed { store, .. } if *store == finding.store);
            assert!(server.objects.own_problems().iter().any(is_it), "{finding:?}");
        }
        server.write(ROUNDS).await;
        server.objects.close().await;
        assert!(super::verify(dir).unwrap().iter().all(|finding| finding.remedy == Remedy::NotNeeded));
        is_healed
    }
}

/// All files below `dir` by their relative names, except for the empty space of the reserves.
fn files(dir: &Path) -> Files {
    let mut found = Files::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), PathBuf::from(entry.file_name()));
        if path.is_dir() {
            found.extend(files(&path).into_iter().map(|(below, bytes)| (name.join(below), bytes)));
        } else if !name.ends_with("reserve") {
            found.insert(name, fs::read(path).unwrap());
        }
    }
    found
}

async fn repair(dir: &Path) -> Vec<Repaired> {
    Store::repair(dir, Encryptor::default()).await.unwrap()
}

/// The kind of a file: 0 for a state, 1 for a log, and 2 for the small ones.
fn kind(name: &Path) -> u64 {
    match name.extension().and_then(|extension| extension.to_str()) {
        Some("redb") => 0,
        Some("log") => 1,
        _ => 2,
    }
}

/// Flips one bit in each file of a kind, for each seed. Returns the number of servers that healed by themselves.
async fn judge(history: History, seeds: u64) -> u64 {
    let (image, mut healed) = (Image::new(history).await, 0);
    for seed in 0..seeds {
        let mut random = StdRng::seed_from_u64(seed);
        let dir = image.unpack(|name, bytes| {
            // A file and its copy cannot both be damaged.
            let is_spared =
                kind(name) != seed % 3 || name.extension().is_some_and(|extension| extension == "copy");
            // Most of a state file is unused, and has only zeros.
            let places: Vec<_> =
                (0..if is_spared { 0 } else { bytes.len() }).filter(|at| bytes[*at] != 0).collect();
            if let Some(&at) = places.choose(&mut random) {
                println!("seed {seed}: byte {at} of {}", name.display());
                bytes[at] ^= 1_u8 << random.random_range(0..8_u32);
            }
        });
        healed += u64::from(image.heals(dir.path()).await);
    }
    healed
}

/// Fills each block that has `text` with zeros.
fn erase(bytes: &mut [u8], text: &str) {
    for block in
        bytes.chunks_mut(BLOCK).filter(|block| memchr::memmem::find(block, text.as_bytes()).is_some())
    {
        block.fill(0);
    }
}

#[tokio::test]
async fn a_young_server_heals_from_a_flipped_bit_in_each_file() {
    assert_eq!(judge(History::Young, 9).await, 9);
}

#[tokio::test]
async fn a_server_with_purged_logs_heals_from_a_flipped_bit_in_each_file() {
    assert_eq!(judge(History::Purged, 9).await, 9);
}

#[tokio::test]
async fn a_crashed_server_heals_from_a_flipped_bit_or_names_the_command() {
    assert!(judge(History::Crashed, 6).await >= 4);
}

#[tokio::test]
async fn flipped_bits_give_no_wrong_result_a_thousand_times_in_soak() {
    assert_eq!(judge(History::Young, 333).await + judge(History::Purged, 333).await, 666);
    assert!(judge(History::Crashed, 333).await >= 222);
}

#[tokio::test]
async fn a_state_that_is_destroyed_is_rebuilt_from_a_whole_log_and_kept() {
    let image = Image::new(History::Young).await;
    let dir = image.unpack(|name, bytes| {
        if kind(name) == 0 {
            *bytes = b"destroyed".to_vec();
        }
    });
    assert!(image.heals(dir.path()).await);
    for group in ["", "keyvalue", "data"] {
        assert_eq!(fs::read(dir.path().join(group).join("damaged/1/state.redb")).unwrap(), b"destroyed");
    }
}

#[tokio::test]
async fn a_repair_without_a_state_and_a_log_says_that_anything_may_be_lost() {
    let image = Image::new(History::Young).await;
    let dir = image.unpack(|name, bytes| {
        if kind(name) < 2 {
            bytes.clear();
        }
    });
    let repaired = repair(dir.path()).await;
    assert_eq!(repaired.len(), 3);
    for Repaired { store, losses, .. } in repaired {
        assert!(losses.contains(&Loss::State), "{store:?}: {losses:?}");
    }
}

#[tokio::test]
async fn a_damaged_last_frame_is_skipped_only_if_it_is_known_what_that_had() {
    let image = Image::new(History::Purged).await;
    for has_end in [true, false] {
        let dir = image.unpack(|name, bytes| {
            if kind(name) == 1 {
                *bytes.last_mut().unwrap() ^= 1;
            } else if name.with_extension("").ends_with("end") && !has_end {
                bytes.clear();
            }
        });
        assert_eq!(image.heals(dir.path()).await, has_end);
    }
}

#[tokio::test]
async fn a_repair_keeps_the_writes_after_a_lost_one_and_names_its_object() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).await.unwrap();
    let at = |revision| Precondition::At(crate::Revision(revision));
    for op in [
        put("a", "1", Precondition::Absent),
        put("gone", "needle", Precondition::Absent),
        put("b", "1", Precondition::Absent),
        put("b", "2", at(3)),
        put("b", "too late", at(3)),
        put("a", "2", at(1)),
    ] {
        let _ = store.transact(vec![op]).await;
    }
    store.close().await;
    let log = dir.path().join("log/0000000001.log");
    let mut bytes = fs::read(&log).unwrap();
    let needle = memchr::memmem::find(&bytes, b"needle").unwrap();
    bytes[needle] ^= 1;
    fs::write(&log, &bytes).unwrap();
    assert!(matches!(Store::open(dir.path()).await, Err(StoreError::Damaged(_))));

    let [Repaired { losses, old_files, .. }] = &repair(dir.path()).await[..] else {
        panic!("one store is damaged")
    };
    let [Loss::Entries { first, last }, Loss::Writes(Subject { name, .. })] = &losses[..] else {
        panic!("{losses:?}")
    };
    assert_eq!((first, name.as_str()), (last, "configmaps gone"));
    assert_eq!(fs::read(old_files.join("log/0000000001.log")).unwrap(), bytes);
    let store = Store::open(dir.path()).await.unwrap();
    assert_eq!(contents(&store.snapshot()), ["a=2@4", "b=2@3"]);
    assert!(crate::Revision(0).is_before_restore(store.snapshot().revision()));
    store.close().await;
    assert_eq!(repair(dir.path()).await, []);
}

#[tokio::test]
async fn a_lost_page_stops_only_the_data_store_and_costs_only_its_rows() {
    let image = Image::new(History::Purged).await;
    let dir = image.unpack(|name, bytes| {
        if name == Path::new("data/state.redb") {
            erase(bytes, "value 4.value 4.");
        }
    });
    let objects = Store::open(dir.path()).await.unwrap();
    assert!(objects.open_data(objects.voters(), Arc::new(NoNetwork), None).await.is_err());
    assert!(matches!(
        objects.own_problems()[..],
        [MemberProblem::NeedsRepair { store: StoreKind::Data, .. }]
    ));
    objects.close().await;

    let [Repaired { losses, .. }] = &repair(dir.path()).await[..] else { panic!("one store is damaged") };
    let [Loss::SpaceRows { subject, lost, total: 8 }] = &losses[..] else { panic!("{losses:?}") };
    assert_eq!(subject.name, "large");
    let server = Server::start(dir.path()).await.unwrap();
    let saved = server.read();
    assert_eq!(saved.len() + *lost as usize, image.acknowledged.len());
    assert!(saved.iter().all(|row| image.acknowledged.contains(row)));
    server.objects.close().await;
}

#[tokio::test]
async fn a_server_heals_from_an_overwritten_header_in_each_state() {
    for history in [History::Purged, History::Crashed] {
        let image = Image::new(history).await;
        let dir = image.unpack(|name, bytes| {
            if kind(name) == 0 {
                bytes[..BLOCK].fill(0xaa);
            }
        });
        assert!(image.heals(dir.path()).await);
    }
}

#[tokio::test]
async fn a_repair_saves_all_rows_below_lost_inner_pages() {
    // The inner page of redb's own table for its allocator has at most two keys.
    let is_inner_page_of_rows = |block: &[u8]| matches!(block, [2, 0, 3..=255, 0, ..]);
    let image = Image::new(History::Purged).await;
    for has_header in [true, false] {
        let dir = image.unpack(|name, bytes| {
            if name == Path::new("data/state.redb") {
                for (index, block) in bytes.chunks_mut(BLOCK).enumerate() {
                    if is_inner_page_of_rows(block) || (index == 0 && !has_header) {
                        block.fill(0xaa);
                    }
                }
            }
        });
        let [Repaired { losses, .. }] = &repair(dir.path()).await[..] else { panic!("one store is damaged") };
        assert!(matches!(losses[..], [Loss::Index(_)]), "{losses:?}");
        let server = Server::start(dir.path()).await.unwrap();
        assert_eq!(server.read(), image.acknowledged);
        server.objects.close().await;
    }
}

#[tokio::test]
async fn a_cut_log_needs_the_command_whatever_is_left_of_the_record_of_its_end() {
    let image = Image::new(History::Crashed).await;
    for destroyed in [&["log/end"][..], &["log/end.copy"], &["log/end", "log/end.copy"]] {
        let dir = image.unpack(|name, bytes| {
            if name.starts_with("log") && kind(name) == 1 {
                bytes.pop();
            } else if destroyed.iter().any(|destroyed| name == Path::new(destroyed)) {
                bytes.clear();
            }
        });
        assert!(!image.heals(dir.path()).await, "{destroyed:?}");
    }
}

#[tokio::test]
async fn a_lost_block_of_objects_costs_only_its_rows_and_no_data_loses_its_namespace() {
    let image = Image::new(History::Purged).await;
    let dir = image.unpack(|name, bytes| {
        if name == Path::new("state.redb") {
            let places: Vec<_> = memchr::memmem::find_iter(bytes, "value 1.").collect();
            for at in places {
                bytes[at..at + 8].fill(0);
            }
        }
    });
    let [Repaired { losses, .. }] = &repair(dir.path()).await[..] else { panic!("one store is damaged") };
    let [Loss::Rows { lost: 1, .. }, Loss::Writes(subject), Loss::Namespace(name)] = &losses[..] else {
        panic!("{losses:?}")
    };
    assert_eq!(subject.name, "configmaps row-1");
    let server = Server::start(dir.path()).await.unwrap();
    assert_eq!(server.objects.snapshot().get(&Key::new("namespaces", "", name)).unwrap().meta.uid, UID);
    assert_eq!(
        server.read().iter().filter(|row| image.acknowledged.contains(row)).count(),
        image.acknowledged.len() - 1
    );
    server.objects.close().await;
}

#[tokio::test]
async fn a_crash_at_any_step_of_a_repair_loses_nothing() {
    let image = Image::new(History::Purged).await;
    let moves = [
        ("repair/draft", "repair/new"),
        ("state.redb", "repair/old/state.redb"),
        ("repair/new/state.redb", "state.redb"),
        ("log", "repair/old/log"),
        ("repair/new/log", "log"),
        ("repair/old", "damaged/1"),
    ];
    for done in 0..=moves.len() {
        let root = image.unpack(|name, bytes| {
            if name.starts_with("data") && kind(name) < 2 {
                bytes[0] ^= 1;
            }
        });
        let (dir, encryptor) = (root.path().join("data"), Arc::default());
        let examination = super::examine(&LocalCopy::new(root.path(), StoreKind::Data), &dir).unwrap();
        let staging = std::mem::ManuallyDrop::new(Staging::begin(&dir).unwrap());
        Rebuild { examination: &examination, encryptor: &encryptor, id: 1, into: &staging.draft() }
            .damaged_files()
            .unwrap();
        for (from, to) in &moves[..done] {
            fs::create_dir_all(dir.join(to).parent().unwrap()).unwrap();
            fs::rename(dir.join(from), dir.join(to)).unwrap();
        }
        drop(examination);
        assert!(image.heals(root.path()).await, "after {done} steps");
        assert!(dir.join("damaged/1/log").exists() && !dir.join("repair").exists());
    }
}
