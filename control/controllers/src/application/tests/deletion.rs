//! The finalizer, and the record of older stores.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PersistentVolumeClaim};
use naru_application::{
    DataLayout, Deletion,
    deletion::{StoredData, data_record},
    names::{BOUND_STORES, FINALIZER},
};
use parking_lot::Mutex;

use super::*;
use crate::application::{Deletions, GuestData, GuestDataError, Inventories};

/// The data of the name `web`. `None` while the stores are down.
struct FakeStores(Mutex<Option<StoredData>>);

impl FakeStores {
    fn read(&self) -> Result<StoredData, GuestDataError> {
        self.0.lock().clone().ok_or_else(|| "no leader".into())
    }
}

impl GuestData for FakeStores {
    fn stores<'a>(&'a self, _: &'a ApplicationName) -> BoxFuture<'a, Result<Vec<String>, GuestDataError>> {
        Box::pin(async move { self.read().map(|data| data.stores) })
    }

    fn list<'a>(&'a self, _: &'a ApplicationName) -> BoxFuture<'a, Result<StoredData, GuestDataError>> {
        Box::pin(async move { self.read() })
    }

    fn delete<'a>(
        &'a self,
        _: &'a ApplicationName,
        deleted: &'a StoredData,
    ) -> BoxFuture<'a, Result<(), GuestDataError>> {
        Box::pin(async move {
            let mut data = self.read()?;
            data.stores.retain(|store| !deleted.stores.contains(store));
            data.databases.retain(|label| !deleted.databases.contains(label));
            *self.0.lock() = Some(data);
            Ok(())
        })
    }
}

/// An application with a claim, a secret, a database, a store of its own and an older one.
struct Deleted {
    fixture: Fixture,
    stores: Arc<FakeStores>,
    controller: Typed<Deletions>,
}

const ALL_KEPT: [&str; 6] = ["web", "web.older", "default", "claim", "secret", "record"];

fn all_data() -> StoredData {
    let (stores, databases) = (vec!["web".into(), "web.older".into()], vec!["default".into()]);
    StoredData { stores, databases, ..StoredData::default() }
}

impl Deleted {
    /// Deletes the Application as the API server does.
    fn new(deletes_data: bool) -> Self {
        let mut fixture = Fixture::new();
        fixture.set_token("right");
        fixture.deploy(json!({ "image": "v1", "storage": { "paths": ["/data"] } }));
        let cluster = &mut fixture.cluster;
        cluster.edit::<Application>("default", "web", |web| {
            web.metadata.finalizers = Some(vec![FINALIZER.into()]);
        });
        cluster.report::<Application>("default", "web", |web| {
            let status = web.status.get_or_insert_default();
            status.deletes_data = deletes_data;
            status.deletion = Some(Deletion { has_run: true, older_stores: vec!["web.older".into()] });
        });
        cluster.delete(&key(), &Delete::default());
        let stores = Arc::new(FakeStores(Mutex::new(Some(all_data()))));
        let controller = Typed(Deletions { inventories: Some(Inventories::new(stores.clone())) });
        Self { fixture, stores, controller }
    }

    /// Lets time pass. Returns whether the Application is gone.
    fn is_gone_after(&mut self, seconds: i64) -> bool {
        self.fixture.cluster.advance(seconds);
        for _ in 0..10 {
            self.fixture.cluster.reconcile(&self.controller, &key());
            self.fixture.collect_garbage();
        }
        self.fixture.cluster.cache.entry(&key()).is_none()
    }

    fn left(&self) -> Vec<String> {
        let (cluster, data) = (&self.fixture.cluster, self.stores.read().unwrap_or_default());
        let objects = [
            cluster.find::<PersistentVolumeClaim>("default", "web-data").map(|_| "claim".to_owned()),
            cluster.find::<Secret>("default", "web-secrets").map(|_| "secret".to_owned()),
            cluster.find::<ConfigMap>("default", "web-data").map(|_| "record".to_owned()),
        ];
        data.stores.into_iter().chain(data.databases).chain(objects.into_iter().flatten()).collect()
    }

    fn add_user(&mut self, annotation: &str) {
        let metadata =
            json!({ "namespace": "default", "name": "report", "annotations": { annotation: "web" } });
        self.fixture.cluster.add::<Pod>(from(json!({ "metadata": metadata })));
    }
}

#[test]
fn by_default_the_data_is_kept_and_recorded() {
    let mut deleted = Deleted::new(false);
    assert!(deleted.is_gone_after(0));
    assert_eq!(deleted.left(), ALL_KEPT);
    assert!(deleted.fixture.pod_names().is_empty() && deleted.fixture.route().is_none());
}

#[test]
fn the_record_gets_the_layout_of_the_latest_application() {
    for has_earlier_record in [false, true] {
        let mut deleted = Deleted::new(false);
        let cluster = &mut deleted.fixture.cluster;
        if has_earlier_record {
            cluster.add(data_record(
                &web(),
                &DataLayout { workflows: vec!["old".into()], ..DataLayout::default() },
            ));
        }
        cluster.edit::<Application>("default", "web", |web| {
            web.metadata.annotations = Some([(BOUND_STORES.into(), r#"["web.kv"]"#.into())].into());
        });
        assert!(deleted.is_gone_after(0));
        let record = deleted.fixture.cluster.get::<ConfigMap>("default", "web-data");
        let expected = DataLayout { bound_stores: ["web.kv".into()].into(), ..DataLayout::default() };
        assert_eq!(DataLayout::new(None, Some(&record)), expected);
    }
}

#[test]
fn data_is_deleted_after_the_last_pod_apart_from_older_stores() {
    let mut deleted = Deleted::new(true);
    deleted.fixture.cluster.pods_terminate_slowly = true;
    assert!(!deleted.is_gone_after(0) && !deleted.is_gone_after(600));
    assert_eq!(deleted.left(), ALL_KEPT[..5]);
    assert!(deleted.fixture.ready().contains("waiting for the deletion of pods/web-"));
    deleted.fixture.cluster.finish_pods();
    assert!(deleted.is_gone_after(0));
    assert_eq!(deleted.left(), ["web.older"]);
}

#[test]
fn data_that_another_workload_uses_stays() {
    for (annotation, left) in [
        ("wasm.naru.dev/sqlite", &ALL_KEPT[..]),
        ("wasm.naru.dev/key-value-store", &["web", "web.older", "record"][..]),
    ] {
        let mut deleted = Deleted::new(true);
        deleted.add_user(annotation);
        assert!(deleted.is_gone_after(0) && deleted.fixture.has_event("DataKept"), "{annotation}");
        assert_eq!(deleted.left(), left, "{annotation}");
    }
}

#[test]
fn a_store_that_is_down_delays_only_the_deletion_of_data() {
    let [mut keeping, mut deleting] = [false, true].map(Deleted::new);
    *keeping.stores.0.lock() = None;
    assert!(keeping.is_gone_after(0));
    assert_eq!(keeping.left(), ["claim", "secret", "record"]);

    *deleting.stores.0.lock() = None;
    assert!(!deleting.is_gone_after(0));
    assert!(deleting.fixture.ready().ends_with("its data is not deleted yet: no leader"));
    assert_eq!(deleting.left(), ["claim", "secret"]);
    *deleting.stores.0.lock() = Some(all_data());
    assert!(deleting.is_gone_after(5));
    assert_eq!(deleting.left(), ["web.older"]);
}

#[test]
fn neither_a_pod_nor_a_full_quota_holds_up_a_deletion_that_keeps_the_data() {
    let mut deleted = Deleted::new(false);
    deleted.fixture.cluster.pods_terminate_slowly = true;
    deleted.fixture.cluster.create_failures.push_back("exceeded quota".into());
    assert!(!deleted.is_gone_after(0) && deleted.is_gone_after(60));
    assert!(deleted.fixture.has_event("DataKept"));
    assert_eq!(deleted.left(), ALL_KEPT[..5]);
}

#[test]
fn a_deleted_namespace_waits_for_no_store() {
    let mut deleted = Deleted::new(true);
    *deleted.stores.0.lock() = None;
    assert!(!deleted.is_gone_after(0));
    let namespace = json!({ "metadata": { "name": "default" }, "spec": { "finalizers": ["kubernetes"] } });
    deleted.fixture.cluster.add::<Namespace>(from(namespace));
    deleted.fixture.cluster.delete(&key_of::<Namespace>("", "default"), &Delete::default());
    assert!(deleted.is_gone_after(0));
}

#[test]
fn a_finalizer_that_the_api_server_has_not_added_deletes_no_data() {
    let mut deleted = Deleted::new(true);
    let cluster = &mut deleted.fixture.cluster;
    cluster.report::<Application>("default", "web", |web| web.status.get_or_insert_default().deletion = None);
    assert!(deleted.is_gone_after(0));
    assert_eq!(deleted.left(), ALL_KEPT[..5]);
}

#[test]
fn older_stores_are_recorded_before_anything_runs() {
    let check = |data: Option<StoredData>, is_left_by_namesake: bool| {
        let inventories = Some(Inventories::new(Arc::new(FakeStores(Mutex::new(data)))));
        let (controller, mut fixture) = (Typed(Applications { store: None, inventories }), Fixture::new());
        if is_left_by_namesake {
            fixture.cluster.add(data_record(&web(), &DataLayout::default()));
        }
        fixture.apply(json!({ "image": "v1" }));
        for _ in 0..3 {
            if fixture.cluster.find::<Deployment>("default", "web").is_none() {
                fixture.cluster.reconcile(&controller, &key());
            }
        }
        assert_eq!(fixture.history(), "1 v1 Starting");
        let record = fixture.cluster.find::<ConfigMap>("default", "web-older-stores");
        record.and_then(|record| record.data.as_ref()?.get("stores").cloned())
    };
    assert_eq!(check(Some(all_data()), false).as_deref(), Some("web\nweb.older"));
    assert_eq!([check(Some(all_data()), true), check(None, false)], [None, None]);
}
