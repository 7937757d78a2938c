//! Damage to each kind of file is found, and a loss of power is none.

use std::os::unix::fs::FileExt as _;

use openraft::RaftLogReader as _;
use redb::StorageBackend as _;
use tempfile::TempDir;

use super::*;
use crate::{
    Condition, Precondition,
    damage::DamageLatch,
    raft::{
        Log,
        checkpoint::Position,
        data::file::{FileSettings, StateFile},
        log::Expectation,
    },
    tests as objects,
};

const BLOCK: usize = 4096;
const ROWS: u8 = 12;

/// A data file at three times: with the first version of its rows, with the second, and after it was closed.
struct Images {
    dir: TempDir,
    earlier: Vec<u8>,
    later: Vec<u8>,
    closed: Vec<u8>,
}

impl Images {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = state_path(dir.path());
        let mut file = StateFile::create(&path, &settings(dir.path())).unwrap();
        let [earlier, later] = [1, 2].map(|revision| {
            for row in 0..ROWS {
                let batch = put("n", &row.to_string(), &value(row, revision), UNLIMITED);
                file.write(&[&batch], Position { revision, ..Position::default() }).unwrap();
            }
            file.sync().unwrap();
            fs::read(&path).unwrap()
        });
        drop(file);
        Self { closed: fs::read(&path).unwrap(), dir, earlier, later }
    }

    /// Returns the version of the rows in this file, which must be that of its position.
    fn open(&self, bytes: &[u8]) -> Result<u64, StoreError> {
        fs::write(state_path(self.dir.path()), bytes).unwrap();
        let file = StateFile::open(&settings(self.dir.path()))?;
        check_rows(&file).unwrap();
        file.backend.fail(ErrorKind::Other);
        Ok(file.position().revision)
    }

    /// `image` with this block as it was earlier.
    fn without_write(&self, image: &[u8], at: usize) -> Vec<u8> {
        with_bytes(image, at, self.earlier.get(at..at + BLOCK).unwrap_or(&[0; BLOCK]))
    }

    /// Counts the files that are refused. The others must have the right rows.
    fn count_refused(&self, damaged: impl Iterator<Item = Vec<u8>>) -> usize {
        let is_refused = |bytes: &Vec<u8>| match self.open(bytes) {
            Ok(_) => false,
            Err(StoreError::Damaged(damage)) => {
                assert!(fs::read(state_path(self.dir.path())).unwrap() == *bytes, "changed after {damage}");
                true
            }
            Err(error) => panic!("{error:?}"),
        };
        damaged.filter(is_refused).count()
    }
}

fn settings(dir: &Path) -> FileSettings {
    FileSettings {
        dir: dir.into(),
        encryptor: Arc::default(),
        reserve: Arc::default(),
        damage: DamageLatch::new(dir),
    }
}

fn value(row: u8, version: u64) -> Vec<u8> {
    format!("row {row} in version {version}.").repeat(60).into()
}

fn check_rows(file: &StateFile) -> Result<(), StoreError> {
    for row in 0..ROWS {
        let found = file.view()?.get("n", "s", row.to_string().as_bytes())?;
        assert!(
            found.is_some_and(|found| found == value(row, file.position().revision)),
            "row {row} is wrong"
        );
    }
    Ok(())
}

fn with_bytes(image: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    [&image[..at], bytes, &image[at + bytes.len()..]].concat()
}

fn written_blocks(image: &[u8]) -> impl Iterator<Item = usize> {
    (0..image.len()).step_by(BLOCK).filter(|at| image[*at..at + BLOCK] != [0; BLOCK])
}

/// Flips a bit in each copy of `text` in the file.
fn flip(path: &Path, text: &str) {
    let (bytes, file) = (fs::read(path).unwrap(), fs::File::options().write(true).open(path).unwrap());
    let places: Vec<_> = memchr::memmem::find_iter(&bytes, text).collect();
    assert!(!places.is_empty(), "{} lacks {text}", path.display());
    for at in places {
        file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
    }
}

async fn put_object(store: &Store, name: &str) {
    store.transact(vec![objects::put(name, "1", Precondition::Any)]).await.unwrap();
}

#[test]
fn a_damaged_data_file_is_refused_unchanged_or_has_the_right_rows() {
    let images = Images::new();
    for image in [&images.later, &images.closed] {
        let blocks = || written_blocks(image);
        let refused = [
            images.count_refused(blocks().map(|at| with_bytes(image, at + 2, &[image[at + 2] ^ 1]))),
            images.count_refused(blocks().map(|at| with_bytes(image, at, &[0; BLOCK]))),
            images.count_refused(blocks().map(|at| images.without_write(image, at))),
            images.count_refused(blocks().flat_map(|at| [at, at + 100]).map(|len| image[..len].to_vec())),
        ];
        assert!(refused.iter().all(|count| *count >= 4), "{refused:?}");
    }
}

#[test]
fn no_flipped_bit_in_the_header_of_a_data_file_gives_wrong_rows_in_soak() {
    const HEADER_BITS: usize = 320 * 8;
    let images = Images::new();
    for image in [&images.later, &images.closed] {
        let flipped = |bit: usize| with_bytes(image, bit / 8, &[image[bit / 8] ^ (1 << (bit % 8))]);
        assert!(images.count_refused((0..HEADER_BITS).map(flipped)) > 1000);
    }
}

#[test]
fn a_loss_of_power_during_a_sync_is_no_damage() {
    let images = Images::new();
    assert_eq!(images.open(&images.later).unwrap(), 2);
    // The header changes only once all other blocks are flushed.
    let mut torn = images.without_write(&images.later, 0);
    for at in written_blocks(&images.later) {
        torn = images.without_write(&torn, at);
        assert_eq!(images.open(&torn).unwrap(), 1);
    }
}

#[test]
fn blocks_that_change_under_an_open_data_file_are_never_read_or_built_on() {
    let images = Images::new();
    let (path, settings) = (state_path(images.dir.path()), settings(images.dir.path()));
    let mut file = StateFile::open(&settings).unwrap();
    // A leaf begins with its type and its number of rows, which no row's checksum covers.
    let mut bytes = fs::read(&path).unwrap();
    for leaf in bytes.chunks_mut(BLOCK).filter(|block| memchr::memmem::find(block, b"row 9 in").is_some()) {
        leaf[2] -= 1;
    }
    fs::write(&path, &bytes).unwrap();
    assert!(matches!(check_rows(&file), Err(StoreError::Damaged(_))));
    assert!(matches!(file.write(&[], Position::default()), Err(StoreError::Damaged(_))));
    drop(file);
    assert!(fs::read(&path).unwrap() == bytes);
}

#[test]
fn a_value_that_was_damaged_before_it_was_written_stops_the_group() {
    let images = Images::new();
    let settings = settings(images.dir.path());
    let file = StateFile::open(&settings).unwrap();
    for at in memchr::memmem::find_iter(&images.closed, "row 9 in") {
        file.backend.write(at as u64, b"R").unwrap();
    }
    check_rows(&file).unwrap_err();
    assert!(settings.damage.get().unwrap().problem.contains("a row of"));
}

#[tokio::test]
async fn a_damaged_log_entry_is_not_passed_on() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).await.unwrap();
    put_object(&store, "needle").await;
    store.close().await;
    let expected = Expectation::default();
    let mut log = Log::open(&dir.path().join("log"), &expected, Arc::default(), Arc::default()).unwrap();
    log.try_get_log_entries(..).await.unwrap();
    flip(&dir.path().join("log/0000000001.log"), "needle");
    log.try_get_log_entries(..).await.unwrap_err();
    assert!(expected.damage.get().unwrap().problem.contains("0000000001.log is corrupted at byte"));
    log.roll().await.unwrap_err();
}

#[tokio::test]
async fn a_checkpoint_is_not_built_on_one_whose_writes_were_lost() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).await.unwrap();
    let state_machine = store.member.as_ref().unwrap().state_machine.objects().unwrap();
    state_machine.checkpoint().unwrap();
    let earlier = fs::read(state_path(dir.path())).unwrap();
    put_object(&store, "a").await;
    state_machine.checkpoint().unwrap();
    fs::write(state_path(dir.path()), earlier).unwrap();
    state_machine.checkpoint().unwrap_err();
    state_machine.checkpoint().unwrap();
    store.close().await;
    assert_eq!(objects::contents(&Store::open(dir.path()).await.unwrap().snapshot()), ["a=1@1"]);
}

#[tokio::test]
async fn a_restored_store_does_not_start_from_its_log_alone() {
    let dir = tempfile::tempdir().unwrap();
    crate::restore(dir.path(), Encryptor::default(), Revision(1), io::empty()).unwrap();
    Store::open(dir.path()).await.unwrap().close().await;
    fs::remove_file(state_path(dir.path())).unwrap();
    let error = Store::open(dir.path()).await.err().expect("it is refused");
    assert!(error.to_string().contains("state.redb is missing"), "{error}");
}

#[tokio::test]
async fn a_restored_store_that_loses_files_before_its_first_start_does_not_begin_empty() {
    for lost in ["state.redb", "keyvalue/state.redb", "keyvalue", "data/state.redb", "data"] {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("store");
        crate::restore(&dir, Encryptor::default(), Revision(1), io::empty()).unwrap();
        crate::restore_secondary(&dir, Encryptor::default(), Revision(1), io::empty()).unwrap();
        DataStore::create(&dir, Encryptor::default()).unwrap().finish().await.unwrap();
        fs::rename(dir.join(lost), root.path().join("lost")).unwrap();
        let wire = || Arc::new(Wire { network: Network::default(), is_for_data: true });
        let start = async {
            let store = Store::open(&dir).await?;
            store.open_secondary(store.voters(), wire()).await?;
            store.open_data(store.voters(), wire(), None).await.map(drop)
        };
        let error = start.await.expect_err(lost);
        assert!(error.to_string().contains("is missing"), "{lost}: {error}");
    }
}

#[tokio::test]
async fn the_scrub_of_a_single_server_rewrites_logs_and_checkpoints_and_stops_at_damaged_rows() {
    let (root, network) = (tempfile::tempdir().unwrap(), Network::default());
    let host = network.start("amber", root.path()).await;
    let primary = host.store.member.clone().unwrap();
    put_object(&host.store, "needle").await;
    host.data.write(put("n", "needle", b"1", UNLIMITED)).await.unwrap();
    for (member, file) in [
        (&*primary, "log/0000000001.log"),
        (&*primary, "state.redb"),
        (host.member(), "data/log/0000000001.log"),
    ] {
        flip(&root.path().join(file), "needle");
        member.scrub().await.unwrap();
    }
    host.stop().await;

    let host = network.start("amber", root.path()).await;
    assert_eq!(objects::contents(&host.store.snapshot()), ["needle=1@1"]);
    assert!(host.data.view().unwrap().get("n", "s", b"needle").unwrap().is_some());
    host.data.write(put("n", "thread", b"1", UNLIMITED)).await.unwrap();
    host.state_machine().sync().await.unwrap();
    host.member().scrub().await.unwrap();
    flip(&root.path().join("data/state.redb"), "thread");
    assert!(matches!(host.member().scrub().await, Err(StoreError::Damaged(_))));
    assert!(host.data.view().is_err() && host.data.read_index().await.is_err());
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_outcomes_differ_is_outvoted_and_the_others_are_not() {
    let (root, network) = (tempfile::tempdir().unwrap(), Network::default());
    let first = network.start("amber", &root.path().join("amber")).await;
    // The others get the digests of these writes with snapshots.
    put_object(&first.store, "early").await;
    first.data.write(put("n", "early", b"1", UNLIMITED)).await.unwrap();
    first.store.member.as_ref().unwrap().rewrite_data().await.unwrap();
    let hosts = network.grow(first, root.path()).await;
    let wrong = leader(&hosts).await;

    let stray =
        |file: &mut StateFile| file.write(&[&put("n", "k", b"1", UNLIMITED)], file.position().clone());
    hosts[wrong].state_machine().with_file(stray).await.unwrap();
    hosts[wrong].store.cache.apply([&[objects::put("stray", "1", Precondition::Any)][..]]);
    let mut batch = DataBatch::new(&"n".into(), None);
    batch.expect(&"s".into(), "k", Condition::Present);
    // The writes may fail, since their leader stops.
    let writer = &hosts[(wrong + 1) % 3];
    let _ = writer.data.write(batch).await;
    until(|| hosts[wrong].member().damage.get().is_some()).await;
    let _ = writer.store.transact(vec![objects::put("late", "1", Precondition::Any)]).await;
    let is_damaged = |host: &Host| {
        [host.member(), host.store.member.as_ref().unwrap()].map(|member| member.damage.get().is_some())
    };
    until(|| is_damaged(&hosts[wrong]) == [true; 2]).await;
    for (index, host) in hosts.into_iter().enumerate() {
        assert_eq!(is_damaged(&host), [index == wrong; 2]);
        host.stop().await;
    }
}
