//! Tests of snapshots with the data store: one application's data goes through a snapshot into another cluster.

use std::{collections::BTreeSet, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use jiff::Timestamp;
use naru_data::{Clock, Executor, LocalService, Tenant};
use naru_data_client::{
    DataService, Id, Record, Replay,
    blobs::{CHUNK_BYTES, ObjectName},
    databases::{DatabaseName, Page},
    queues::{Message, StoredMessage},
};
use naru_store::{Change, DataStore, Key, Op, Precondition, Quota, Store, ValueAttributes, ValueWrite};
use tokio::sync::mpsc;

use super::{go_on, key, put};
use crate::{
    ApplicationTarget, Backup, BackupSources, ClusterState, Contents, FORMAT, SnapshotSource, StoredValue,
    WriteValuesError,
};

/// A namespace, with a log of the writes to its key-value stores.
struct Target {
    service: LocalService,
    log: mpsc::UnboundedSender<String>,
}

impl ApplicationTarget for Target {
    fn data(&self) -> &dyn DataService {
        &self.service
    }

    fn retain_keys<'a>(
        &'a self,
        store: &'a str,
        kept: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), WriteValuesError>> {
        self.log.send(format!("{store} keeps {kept:?}")).unwrap();
        std::future::ready(Ok(())).boxed()
    }

    fn set<'a>(
        &'a self,
        store: &'a str,
        values: Vec<StoredValue<'a>>,
    ) -> BoxFuture<'a, Result<(), WriteValuesError>> {
        for (key, value, ValueAttributes { expires_at, metadata }) in values {
            let value = String::from_utf8_lossy(&value);
            self.log.send(format!("{store}: {key}={value} {expires_at:?} {metadata:?}")).unwrap();
        }
        std::future::ready(Ok(())).boxed()
    }
}

/// A database of several parts, a blob that needs several members of the archive, and a message.
fn records(owner: &str, object: &str, content: u8) -> Vec<Record> {
    let pages = |first: u32| {
        Record::Pages(
            (first..first + 150).map(|number| Page { number, data: vec![content; 9].into() }).collect(),
        )
    };
    let name = DatabaseName { owner: owner.into(), label: "default".into() };
    let mut records = vec![Record::Database { name, page_count: 300 }, pages(1), pages(151), Record::End];
    records.push(Record::Container { store: owner.into(), container: "c".into(), created: 1 });
    let name = ObjectName { container: "c".into(), object: object.into() };
    records.push(Record::Object { store: owner.into(), name, created: 2 });
    records.extend(vec![Record::Chunk(vec![content; CHUNK_BYTES].into()); 6]);
    let message = Message { id: Id([1; 16]), body: vec![1].into(), ..Message::default() };
    let message = StoredMessage { message, sent: 3, due: 4, ..StoredMessage::default() };
    records.extend([Record::End, Record::Message { queue: format!("{owner}.mail"), message }]);
    records
}

async fn fill(store: &DataStore, uid: &str, records: impl IntoIterator<Item = Record>) -> LocalService {
    let executor = Arc::new(Executor::new(store.clone(), Store::in_memory(), Clock::system()));
    let service = LocalService { executor, tenant: Tenant::unlimited("name", uid) };
    let mut replay = Replay::new(&service);
    for record in records {
        replay.apply(record).await.unwrap();
    }
    replay.finish().await.unwrap();
    service
}

fn exported(store: &DataStore, uid: &str) -> Vec<Record> {
    let mut records = Vec::new();
    let mut emit = |record| {
        records.push(record);
        Ok(())
    };
    naru_data::export(&store.view().unwrap(), uid, &mut emit).unwrap();
    records
}

/// An encrypted snapshot with `shop` and `shop-2` in the namespace `team`, and another `shop` in `other`.
async fn snapshot(file: &std::path::Path) -> SnapshotSource {
    let (objects, values, data) = (Store::in_memory(), Store::in_memory(), DataStore::in_memory());
    put(&objects, Key::new("namespaces", "", "other"), "other-uid").await;
    put(&objects, Key::new("namespaces", "", "team"), "old-uid").await;
    fill(&data, "old-uid", [records("shop", "old", 1), records("shop-2", "old", 1)].concat()).await;
    fill(&data, "other-uid", records("shop", "old", 9)).await;
    fill(&data, "deleted-uid", records("shop", "old", 9)).await;
    for (uid, name) in [
        ("old-uid", "shop/a/b"),
        ("old-uid", "shop.carts/c"),
        ("old-uid", "shop-2/d"),
        ("other-uid", "shop/e"),
    ] {
        let attributes = match name {
            "shop.carts/c" => ValueAttributes { expires_at: Some(7), metadata: Some("note") },
            _ => ValueAttributes::default(),
        };
        let quota = Quota { namespace_bytes: 9999, total_bytes: 9999 };
        let change = Change::Value(ValueWrite::set_with(b"old", attributes, quota));
        let key = Key::new(naru_store::VALUES, uid, name);
        values.transact(vec![Op { key, precondition: Precondition::Any, change }]).await.unwrap();
    }
    let state = ClusterState {
        objects: objects.snapshot(),
        values: values.snapshot(),
        data: Some(data.view().unwrap()),
        images: Vec::new(),
        images_guard: Box::new(()),
    };
    let backup = Backup::collect(&BackupSources::default(), state, Timestamp::UNIX_EPOCH).unwrap();
    fill(&data, "old-uid", records("shop", "too late", 5)).await;
    let (mut pieces, mut bytes) = (backup.into_pieces(Some(key(200))), Vec::new());
    while let Some(piece) = pieces.next_piece().await.unwrap() {
        bytes.extend_from_slice(&piece);
    }
    std::fs::write(file, bytes).unwrap();
    SnapshotSource::file(file, Some(key(200))).unwrap()
}

#[tokio::test]
async fn one_application_is_restored_into_a_recreated_namespace_and_its_neighbour_is_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    let source = snapshot(&dir.path().join("snapshot")).await;
    assert!(source.find_application("team", "blog", &go_on).unwrap().is_empty());
    let data = source.find_application("team", "shop", &go_on).unwrap();
    let counts =
        |each, keys| Contents { databases: each, blobs: each, messages: each, keys, ..Contents::default() };
    assert_eq!((data.summary.about.format, &data.summary.contents), (FORMAT, &Some(counts(3, 4))));
    assert_eq!(data.contents, counts(1, 2));

    let (store, (log, mut logged)) = (DataStore::in_memory(), mpsc::unbounded_channel());
    let service =
        fill(&store, "new-uid", [records("shop", "new", 2), records("shop-2", "new", 2)].concat()).await;
    let restoring = move || source.restore_application(&data, &Target { service, log }, &go_on);
    tokio::task::spawn_blocking(restoring).await.unwrap().unwrap();

    fill(&store, "expected", [records("shop", "old", 1), records("shop-2", "new", 2)].concat()).await;
    let is_expected = exported(&store, "new-uid") == exported(&store, "expected");
    assert!(is_expected);
    let writes: BTreeSet<_> = std::iter::from_fn(|| logged.try_recv().ok()).collect();
    let expected = [
        r#"shop keeps {"a/b"}"#,
        r#"shop.carts keeps {"c"}"#,
        "shop: a/b=old None None",
        r#"shop.carts: c=old Some(7) Some("note")"#,
    ];
    assert_eq!(writes, BTreeSet::from(expected.map(str::to_owned)));
}

#[tokio::test]
async fn a_restore_is_refused_beforehand_unless_it_fits_in_place_of_the_present_data() {
    let dir = tempfile::tempdir().unwrap();
    let source = snapshot(&dir.path().join("snapshot")).await;
    let data = source.find_application("team", "shop", &go_on).unwrap();
    let full_of = async |owner| {
        let store = DataStore::in_memory();
        let mut service = fill(&store, "uid", records(owner, "new", 2)).await;
        service.tenant.quota.namespace_bytes = store.view().unwrap().total_usage().unwrap().bytes + 2000;
        service
    };
    let refused = data.check_quota(&full_of("blog").await).await;
    assert!(matches!(refused, Err(crate::RestoreError::TooLarge { .. })), "{refused:?}");

    let (service, (log, _logged)) = (full_of("shop").await, mpsc::unbounded_channel());
    data.check_quota(&service).await.unwrap();
    let restoring = move || source.restore_application(&data, &Target { service, log }, &go_on);
    tokio::task::spawn_blocking(restoring).await.unwrap().unwrap();
}
