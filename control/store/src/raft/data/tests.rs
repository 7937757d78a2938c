//! The data store on disk, alone and with several members in one process.

mod damage;

use std::{
    collections::HashMap,
    fs,
    io::{self, ErrorKind},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::{DataStateMachine, file::state_path, location};
use crate::{
    DataBatch, DataError, DataLeader, DataStore, Encryptor, InitialVoters, MemberSettings, MemberStream,
    Revision, Role, Store, StoreError, Transport,
    data::tests::{Model, UNLIMITED, contents, put},
    raft::Member,
};

const NAMES: [&str; 3] = ["amber", "birch", "cedar"];

/// The running hosts by name.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<HashMap<String, Endpoint>>>);

#[derive(Clone)]
struct Endpoint {
    store: Store,
    data: Option<DataStore>,
    cut: CancellationToken,
}

struct Wire {
    network: Network,
    is_for_data: bool,
}

/// One member of both groups.
struct Host {
    name: &'static str,
    network: Network,
    store: Store,
    data: DataStore,
    following: AbortOnDropHandle<()>,
}

impl Transport for Wire {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn MemberStream>>> {
        let (other, is_for_data) = (self.network.0.lock().get(&address).cloned(), self.is_for_data);
        Box::pin(async move {
            let Some(Endpoint { store, data, cut }) =
                other.filter(|other| !is_for_data || other.data.is_some())
            else {
                return Err(ErrorKind::ConnectionRefused.into());
            };
            let (near, far) = tokio::io::duplex(1 << 20);
            tokio::spawn(cut.run_until_cancelled_owned(async move {
                match data.filter(|_| is_for_data) {
                    Some(data) => data.serve_member(far).await,
                    None => store.serve_member(far).await,
                }
            }));
            Ok(Box::new(near) as Box<dyn MemberStream>)
        })
    }
}

impl Network {
    async fn start(&self, name: &'static str, dir: &Path) -> Host {
        self.try_start(name, dir, Encryptor::default(), None).await.unwrap()
    }

    async fn try_start(
        &self,
        name: &'static str,
        dir: &Path,
        encryptor: Encryptor,
        data_dir: Option<&Path>,
    ) -> Result<Host, StoreError> {
        let wire = |is_for_data| Arc::new(Wire { network: self.clone(), is_for_data });
        let settings = MemberSettings { name: name.into(), transport: wire(false), has_others: false };
        let store = Store::open_member(dir, encryptor, settings).await.unwrap();
        let endpoint = Endpoint { store: store.clone(), data: None, cut: CancellationToken::new() };
        self.0.lock().insert(name.into(), endpoint);
        store.announce(name.into()).await.unwrap();
        store.read_index().await.unwrap();
        // The first member begins the group while it is alone.
        let data =
            match store.open_data(InitialVoters::default(), wire(true), data_dir.map(Path::to_owned)).await {
                Ok(data) => data,
                Err(error) => {
                    store.close().await;
                    return Err(error);
                }
            };
        self.0.lock().get_mut(name).unwrap().data = Some(data.clone());
        let following = AbortOnDropHandle::new(tokio::spawn(follow_members(data.clone(), store.clone())));
        Ok(Host { name, network: self.clone(), store, data, following })
    }

    /// The error of a start that must fail.
    async fn rejection(&self, dir: &Path, encryptor: Encryptor) -> String {
        self.try_start("amber", dir, encryptor, None).await.err().expect("it is refused").to_string()
    }

    /// Adds the other two members to `first`, in subdirectories of `parent`.
    async fn grow(&self, first: Host, parent: &Path) -> Vec<Host> {
        let mut hosts = vec![first];
        for &name in &NAMES[1..] {
            let id = hosts[0].store.add_member(name, name).await.unwrap();
            Store::prepare_join(&parent.join(name), id).unwrap();
            hosts.push(self.start(name, &parent.join(name)).await);
        }
        let is_settled = |member: &Member| {
            let metrics = member.metrics.borrow();
            let membership = metrics.membership_config.membership();
            membership.get_joint_config().len() == 1 && membership.voter_ids().count() == 3
        };
        until(|| {
            hosts
                .iter()
                .all(|host| is_settled(host.member()) && is_settled(host.store.member.as_ref().unwrap()))
        })
        .await;
        hosts
    }
}

impl Host {
    fn member(&self) -> &Member {
        &self.store.member.as_ref().unwrap().data.get().unwrap().0
    }

    fn state_machine(&self) -> &DataStateMachine {
        self.member().state_machine.data().unwrap()
    }

    async fn expect(&self, model: &Model) {
        // A member that needs a snapshot may take longer than one read waits.
        let deadline = Instant::now() + Duration::from_secs(30);
        while let Err(error) = self.data.read_index().await {
            assert!(Instant::now() < deadline, "{error}");
            sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(contents(&self.data.view().unwrap()), model.rows, "at {}", self.name);
    }

    async fn stop(self) {
        drop(self.following);
        self.network.0.lock().remove(self.name).unwrap().cut.cancel();
        self.store.close().await;
    }
}

async fn follow_members(data: DataStore, store: Store) {
    loop {
        let term = data.leads().await;
        tokio::select! {
            () = data.follow_members(&store) => (),
            () = data.lost(term) => (),
        }
    }
}

async fn until(mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !is_so() {
        assert!(Instant::now() < deadline, "it did not come true");
        sleep(Duration::from_millis(10)).await;
    }
}

async fn leader(hosts: &[Host]) -> usize {
    let mut leader = None;
    until(|| {
        leader = hosts.iter().position(|host| host.data.term().is_some());
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

/// All files below `dir`, except for the disk reserves.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| !path.ends_with("reserve"));
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn allocated_bytes(store_dir: &Path) -> u64 {
    fs::metadata(state_path(&location::default_dir(store_dir))).unwrap().blocks() * 512
}

fn has_text(dir: &Path, text: &str) -> bool {
    files(dir)
        .iter()
        .any(|path| memchr::memmem::find(&fs::read(path).unwrap_or_default(), text.as_bytes()).is_some())
}

/// Writes an encryption configuration for Secrets, with keys of these names.
fn write_keys(path: &Path, names: &[&str]) -> Encryptor {
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    let keys: Vec<_> = names
        .iter()
        .map(|name| format!("{{name: {name}, secret: {}}}", STANDARD.encode(name.repeat(16))))
        .collect();
    let text = format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n- resources: [secrets]\n  \
         providers:\n  - aesgcm: {{keys: [{}]}}\n  - identity: {{}}\n",
        keys.join(", ")
    );
    fs::write(path, text).unwrap();
    Encryptor::open(path).unwrap()
}

#[tokio::test]
async fn a_killed_member_has_every_acknowledged_batch() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(2));
    let (dir, copy) = (root.path().join("store"), root.path().join("copy"));
    let host = network.start("amber", &dir).await;
    model.write(&host.data, 40).await;
    host.state_machine().sync().await.unwrap();
    let synced = fs::read(state_path(&dir.join("data"))).unwrap();
    model.write(&host.data, 40).await;
    host.stop().await;

    // The file was never closed, and lacks the later batches. The log has them, as none was purged.
    fs::rename(&dir, &copy).unwrap();
    fs::write(state_path(&copy.join("data")), synced).unwrap();
    fs::write(copy.join("data/0.draft"), "half").unwrap();
    for _ in 0..2 {
        let host = network.start("amber", &copy).await;
        assert_eq!(contents(&host.data.view().unwrap()), model.rows);
        model.write(&host.data, 10).await;
        host.stop().await;
    }
    assert!(!copy.join("data/0.draft").exists());
}

#[tokio::test]
async fn a_member_that_is_alone_keeps_only_the_log_that_is_not_synced() {
    let (root, network) = (tempfile::tempdir().unwrap(), Network::default());
    let host = network.start("amber", root.path()).await;
    for number in 0..20 {
        host.data.write(put("n", "k", &vec![number; 1 << 20], UNLIMITED)).await.unwrap();
    }
    until(|| !root.path().join("data/log/0000000001.log").exists()).await;
    let log = &host.member().log;
    assert!(log.range().0.map(|id| id.index) <= host.state_machine().synced());
    host.stop().await;
    let host = network.start("amber", root.path()).await;
    assert_eq!(host.data.view().unwrap().get("n", "s", b"k").unwrap().unwrap()[0], 19);
    host.stop().await;
}

#[tokio::test]
async fn after_a_write_has_failed_on_a_full_disk_the_file_is_reopened_with_all_batches() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(3));
    let host = network.start("amber", root.path()).await;
    model.write(&host.data, 30).await;
    let fill_disk = host.state_machine().with_file(|file| {
        // This leaves something to sync, even if the batches were synced just now.
        file.write(&[], file.position().clone())?;
        file.backend.fail(ErrorKind::StorageFull);
        Ok(file.backend.clone())
    });
    let failed = fill_disk.await.unwrap();
    host.state_machine().sync().await.unwrap();
    assert!(failed.was_full());
    host.expect(&model).await;
    model.write(&host.data, 30).await;
    host.expect(&model).await;
    host.stop().await;
}

#[tokio::test]
async fn a_nearly_full_disk_refuses_growth_and_gets_the_space_of_deleted_rows() {
    let (root, network) = (tempfile::tempdir().unwrap(), Network::default());
    let host = network.start("amber", root.path()).await;
    let mut deletion = DataBatch::new(&"n".into(), None);
    for number in 0..32 {
        host.data.write(put("n", &number.to_string(), &vec![1; 255 << 10], UNLIMITED)).await.unwrap();
        deletion.delete(&"s".into(), number.to_string());
    }
    host.data.write(put("n", "last", b"1", UNLIMITED)).await.unwrap();
    let space = &host.state_machine().shared.space;
    space.set_margin_bytes(1 << 60);
    let refused = host.data.write(put("n", "more", b"1", UNLIMITED)).await;
    assert!(matches!(refused, Err(DataError::Store(StoreError::Full(_)))), "{refused:?}");
    host.data.write(deletion).await.unwrap();

    assert!(host.state_machine().compact().await.unwrap());
    assert!(fs::metadata(state_path(&root.path().join("data"))).unwrap().len() < 4 << 20);
    space.set_margin_bytes(1 << 20);
    host.data.write(put("n", "more", b"1", UNLIMITED)).await.unwrap();
    assert_eq!(host.data.view().unwrap().total_usage().unwrap().rows, 2);
    host.stop().await;
}

#[tokio::test]
async fn values_of_any_size_take_little_more_on_the_disk_and_in_the_quota() {
    for len in [1400, 2100, 4101, 6200, 33_000, 255 << 10] {
        let (root, count) = (tempfile::tempdir().unwrap(), (3 << 20) / len);
        let store = DataStore::create(root.path(), Encryptor::default()).unwrap();
        let mut batch = DataBatch::new(&"n".into(), None);
        (0..count).for_each(|number| batch.put(&"s".into(), format!("{number:025}"), vec![1; len]));
        store.write(batch).await.unwrap();
        let counted = store.view().unwrap().total_usage().unwrap().bytes;
        store.finish().await.unwrap();
        let percent = [counted, allocated_bytes(root.path())].map(|bytes| 100 * bytes / (count * len) as u64);
        assert!(percent.iter().all(|percent| *percent < 125), "values of {len} bytes take {percent:?} %");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_space_of_deleted_rows_returns_while_reads_and_writes_go_on() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(9));
    let host = network.start("amber", root.path()).await;
    let mut deletion = DataBatch::new(&"large".into(), None);
    for number in 0..40 {
        host.data.write(put("large", &number.to_string(), &vec![1; 1 << 20], UNLIMITED)).await.unwrap();
        deletion.delete(&"s".into(), number.to_string());
    }
    host.state_machine().sync().await.unwrap();
    let (backup, full) = (host.data.view().unwrap(), allocated_bytes(root.path()));
    host.data.write(deletion).await.unwrap();
    let deadline = Instant::now() + Duration::from_mins(1);
    while allocated_bytes(root.path()) > full / 2 {
        assert!(Instant::now() < deadline, "the file does not shrink");
        model.write(&host.data, 5).await;
        assert_eq!(contents(&host.data.view().unwrap()), model.rows);
    }
    model.write(&host.data, 50).await;
    assert_eq!(contents(&backup).len(), 40, "a view outlives its file");
    host.stop().await;
    let host = network.start("amber", root.path()).await;
    host.expect(&model).await;
    host.stop().await;
}

#[tokio::test]
async fn values_are_encrypted_like_secrets_and_follow_a_change_of_keys() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(4));
    let (dir, keys) = (root.path().join("store"), root.path().join("keys.yaml"));
    let secret = |host: &Host| host.data.view().unwrap().get("vault", "s", b"k").unwrap().unwrap();
    let host = network.start("amber", &dir).await;
    host.data.write(put("vault", "k", b"hunter2", UNLIMITED)).await.unwrap();
    model.rows.insert(("vault".into(), "s".into(), "k".into()), "hunter2".into());
    model.write(&host.data, 20).await;
    host.stop().await;
    assert!(has_text(&dir, "hunter2"));

    let host = network.try_start("amber", &dir, write_keys(&keys, &["k2"]), None).await.unwrap();
    let primary = host.store.member.clone().unwrap();
    let (rewritten, ()) = tokio::join!(primary.rewrite("k2"), model.write(&host.data, 20));
    rewritten.unwrap();
    host.data.write(put("vault", "k", b"hunter2", UNLIMITED)).await.unwrap();
    assert!(!has_text(&dir, "hunter2") && has_text(&dir, "aesgcm:v1:k2:"));
    // The old key is dropped at once, which is safe while the process runs.
    write_keys(&keys, &["k3"]);
    host.store.encryptor.reload().unwrap();
    assert_eq!(secret(&host), "hunter2");
    primary.rewrite("k3").await.unwrap();
    assert!(!has_text(&dir, "aesgcm:v1:k2:"));
    host.stop().await;

    for encryptor in [Encryptor::default(), write_keys(&keys, &["k2"])] {
        let reason = network.rejection(&dir, encryptor).await;
        assert!(reason.contains("is encrypted with key \"k3\" of aesgcm"), "{reason}");
    }
    let host = network.try_start("amber", &dir, write_keys(&keys, &["k3"]), None).await.unwrap();
    host.expect(&model).await;
    host.stop().await;
}

#[tokio::test]
async fn a_separate_directory_is_remembered_followed_and_never_replaced_by_an_empty_one() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(5));
    let [dir, first, second, third] =
        ["store", "first", "second", "third"].map(|name| root.path().join(name));
    for parent in [None, Some(&first), None, Some(&first), Some(&second)] {
        let parent = parent.map(PathBuf::as_path);
        let host = network.try_start("amber", &dir, Encryptor::default(), parent).await.unwrap();
        host.expect(&model).await;
        model.write(&host.data, 10).await;
        host.stop().await;
    }
    assert!(!location::default_dir(&dir).exists() && files(&first).is_empty());

    fs::rename(&second, &third).unwrap();
    let reason = network.rejection(&dir, Encryptor::default()).await;
    assert!(reason.starts_with("the data store is missing from") && reason.contains("second"), "{reason}");
    let host = network.try_start("amber", &dir, Encryptor::default(), Some(&third)).await.unwrap();
    host.expect(&model).await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_members_of_a_restored_store_get_its_rows() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(6));
    let dir = root.path().join("amber");
    let restored = DataStore::create(&dir, Encryptor::default()).unwrap();
    model.write(&restored, 60).await;
    restored.finish().await.unwrap();
    crate::restore(&dir, Encryptor::default(), Revision(1), io::empty()).unwrap();
    network.start("amber", &dir).await.stop().await;

    let hosts = network.grow(network.start("amber", &dir).await, root.path()).await;
    for host in &hosts {
        host.expect(&model).await;
        model.write(&host.data, 5).await;
        assert_eq!(contents(&host.data.view().unwrap()), model.rows, "a member reads its own writes");
    }
    let first = leader(&hosts).await;
    let follower = &hosts[(first + 1) % 3].data;
    let known = DataLeader::At(NAMES[first].into());
    until(|| follower.leader() == known).await;
    tokio::join!(follower.leader_changed(&known), hosts[first].store.hand_over());
    assert!(hosts[first].data.term().is_none());

    follower.read_index().await.unwrap();
    hosts[(first + 1) % 3].store.remove_member(NAMES[first]).await.unwrap();
    until(|| follower.members().iter().filter(|member| member.role != Role::Learner).count() == 2).await;
    for host in hosts {
        host.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lags_gets_the_log_or_a_snapshot_and_can_go_on_alone() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(7));
    let mut hosts = network.grow(network.start("amber", &root.path().join("amber")).await, root.path()).await;
    let dir = root.path().join("cedar");
    for is_purged in [false, true] {
        let cedar = hosts.pop().unwrap();
        cedar.store.hand_over().await;
        cedar.stop().await;
        model.write(&hosts[leader(&hosts).await].data, 30).await;
        if is_purged {
            let purges = hosts.iter().map(|host| host.store.member.as_ref().unwrap().rewrite_data());
            futures::future::try_join_all(purges).await.unwrap();
        }
        hosts.push(network.start("cedar", &dir).await);
        hosts[2].expect(&model).await;
        until(|| hosts[2].member().log.range().0.is_some() == is_purged).await;
    }
    model.write(&hosts[2].data, 10).await;
    while let Some(host) = hosts.pop() {
        host.stop().await;
    }

    let old = Store::leave_others(&dir, Encryptor::default()).await.unwrap().expect("there were others");
    assert!(state_path(&location::default_dir(&old)).exists());
    let alone = network.start("cedar", &dir).await;
    alone.expect(&model).await;
    model.write(&alone.data, 10).await;
    assert_eq!(alone.data.members().len(), 1);
    alone.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_nearly_full_disk_hands_over_and_catches_up_later() {
    let (root, network, mut model) = (tempfile::tempdir().unwrap(), Network::default(), Model::new(8));
    let hosts = network.grow(network.start("amber", &root.path().join("amber")).await, root.path()).await;
    let first = leader(&hosts).await;
    let (full, other) = (&hosts[first], &hosts[(first + 1) % 3]);
    full.state_machine().shared.space.set_margin_bytes(1 << 60);
    model.write(&other.data, 20).await;
    assert!(full.data.term().is_none());
    full.state_machine().shared.space.set_margin_bytes(1 << 20);
    full.expect(&model).await;
    for host in hosts {
        host.stop().await;
    }
}
