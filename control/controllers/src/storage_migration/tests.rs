use k8s_openapi::api::core::v1::ConfigMap;
use naru_model::Object;
use naru_store::{Change as StoreChange, Draft, Op, Precondition};
use naru_tasks::Supervisor;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::*;
use crate::{
    ControllerSettings,
    framework::{Effect as _, Typed},
    spawn,
    testing::SimulatedCluster,
};

fn migration(name: &str, group: &str, resource: &str) -> StorageVersionMigration {
    let resource = json!({ "group": group, "resource": resource });
    from(json!({ "metadata": { "name": name }, "spec": { "resource": resource } }))
}

fn from<T: Object>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

fn key(name: &str) -> Key {
    key_of::<StorageVersionMigration>("", name)
}

/// Status, reason and message of a condition.
fn condition_of(migration: &StorageVersionMigration, kind: &str) -> (String, String, String) {
    let conditions = migration.status.as_ref().and_then(|status| status.conditions.as_ref());
    let found = condition::find(conditions, kind).cloned().expect("it is told");
    (found.status, found.reason, found.message)
}

/// The controller, with a registry of the built-in kinds.
fn controller() -> Typed<Migrations> {
    Typed(Migrations::new(&naru_testing::client()))
}

#[test]
fn migrations_of_the_same_resource_run_one_after_the_other() {
    let (mut cluster, controller) = (SimulatedCluster::default(), controller());
    for (name, resource) in [("first", "cups"), ("second", "cups"), ("other", "bowls")] {
        cluster.add(migration(name, "toys.example.com", resource));
    }
    assert!(cluster.reconcile(&controller, &key("second")).is_nothing(), "it waits");
    let runs = |cluster: &SimulatedCluster, name: &str| {
        is(&cluster.get::<StorageVersionMigration>("", name), RUNNING)
    };
    for name in ["other", "first"] {
        cluster.reconcile(&controller, &key(name));
        assert!(runs(&cluster, name));
    }
    assert!(cluster.reconcile(&controller, &key("second")).is_nothing(), "it still waits");

    // `cups` are not defined yet, but may be soon.
    assert_eq!(cluster.reconcile(&controller, &key("first")).again, Some(RETRY_DELAY));
    cluster.advance(61);
    cluster.reconcile(&controller, &key("first"));
    let first = cluster.get::<StorageVersionMigration>("", "first");
    let why = ("True", "StorageVersionMigrationFailed", "resource does not exist in discovery");
    assert_eq!(condition_of(&first, FAILED), (why.0.into(), why.1.into(), why.2.into()));
    cluster.reconcile(&controller, &key("first"));
    assert!(!runs(&cluster, "first"));
    cluster.reconcile(&controller, &key("second"));
    assert!(runs(&cluster, "second"));
}

#[test]
fn the_status_of_a_migration_shows_its_progress() {
    let (mut cluster, controller) = (SimulatedCluster::default(), controller());
    let uid = cluster.add(migration("all", "", "configmaps")).uid().to_owned();
    let walk = |state: WalkState| Walk { total: 7, left: 3, state, ..Walk::default() };
    let mut reconcile = |walk: Walk| {
        controller.0.walks.keep(&uid, walk);
        cluster.reconcile(&controller, &key("all"));
        cluster.get::<StorageVersionMigration>("", "all")
    };
    reconcile(Walk::default());
    let begun = reconcile(Walk::default());
    assert_eq!(begun.status.as_ref().and_then(|status| status.resource_version.as_deref()), Some("0"));

    // The migration is waiting between batches, so only its progress is reported.
    let rests_until = Timestamp::MAX;
    let troubled = reconcile(Walk { rests_until, ..walk(WalkState::Troubled("too busy".into())) });
    let text = "The migration is running, 3/7 objects not yet migrated; transient error: too busy";
    assert_eq!(condition_of(&troubled, RUNNING).2, text);
    let failed = reconcile(walk(WalkState::Failed("it is odd".into())));
    let text = "3/7 not yet migrated. migration encountered unhandled error: it is odd";
    assert_eq!(condition_of(&failed, FAILED).2, text);
}

#[tokio::test]
async fn objects_deleted_during_a_migration_do_not_count_as_remaining() {
    let (client, walks) = (naru_testing::client(), Arc::new(Walks::default()));
    let after = Some(key_of::<ConfigMap>("shop", "first"));
    let steps = Steps {
        client,
        walks: walks.clone(),
        uid: "all".into(),
        resource: "configmaps".into(),
        since: Revision(9),
        walk: Walk { after, total: 2, left: 1, ..Walk::default() },
    };
    steps.run().await;
    let walk = walks.of("all");
    assert_eq!((walk.state, walk.left), (WalkState::Done, 0));
}

#[test]
fn a_migration_updates_stored_versions_of_the_crd() {
    let (mut cluster, controller) = (SimulatedCluster::default(), controller());
    let version = |name: &str, storage: bool| json!({ "name": name, "served": true, "storage": storage });
    cluster.add(from::<CustomResourceDefinition>(json!({
        "metadata": { "name": "cups.toys.example.com" },
        "spec": {
            "group": "toys.example.com", "scope": "Namespaced", "names": { "plural": "cups", "kind": "Cup" },
            "versions": [version("v1", false), version("v2", true)],
        },
        "status": { "storedVersions": ["v1", "v2"] },
    })));
    let definition =
        |cluster: &SimulatedCluster| cluster.get::<CustomResourceDefinition>("", "cups.toys.example.com");
    let stored = |cluster: &SimulatedCluster| {
        definition(cluster).status.clone().and_then(|status| status.stored_versions)
    };
    let message = |cluster: &SimulatedCluster| {
        migrating(&definition(cluster)).and_then(|condition| condition.message.clone())
    };
    let mut migrate = |name: &str, outcome: Condition, meanwhile: &dyn Fn(&mut SimulatedCluster)| {
        cluster.add(migration(name, "toys.example.com", "cups"));
        cluster.reconcile(&controller, &key(name));
        assert_eq!(message(&cluster), Some(format!("Migration {name} is running")));
        meanwhile(&mut cluster);
        cluster.report::<StorageVersionMigration>("", name, |migration| {
            let status = migration.status.get_or_insert_default();
            condition::set(&mut status.conditions, outcome, Timestamp::default());
        });
        cluster.settle(&controller, &key(name));
        let migration = cluster.get::<StorageVersionMigration>("", name);
        assert_eq!(condition_of(&migration, RUNNING).1, "MigrationCompleted");
        (message(&cluster).unwrap_or_default(), stored(&cluster).unwrap_or_default())
    };
    let succeeded = || holding(SUCCEEDED, "S", String::new());
    let both = ["v1".to_owned(), "v2".to_owned()];
    let (message, stored) = migrate("a", failed("odd".into()), &|_| ());
    assert_eq!((message.as_str(), &stored[..]), ("The migration has failed", &both[..]));
    let (message, stored) = migrate("b", succeeded(), &|cluster| {
        cluster.edit::<CustomResourceDefinition>("", "cups.toys.example.com", |definition| {
            definition.spec.scope = "Cluster".into();
        });
    });
    assert!(message.ends_with("due to a generation mismatch"), "{message}");
    assert_eq!(stored, both);
    let (message, stored) = migrate("c", succeeded(), &|_| ());
    assert!(message.ends_with("and the stored versions have been updated"), "{message}");
    assert_eq!(stored, ["v2"]);
}

/// Stores a ConfigMap with a field that ConfigMaps no longer have.
async fn store_old(client: &ApiClient, name: &str, key: &str) -> Revision {
    let old = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "data": { key: "1" }, "legacy": true,
        "metadata": {
            "name": name, "namespace": "shop", "uid": name, "creationTimestamp": "2026-01-01T00:00:00Z",
        },
    });
    let draft = Draft::from_value(&old).expect("a draft");
    let op = Op {
        key: key_of::<ConfigMap>("shop", name),
        precondition: Precondition::Any,
        change: StoreChange::Put(draft),
    };
    let written = client.store().transact(vec![op]).await.expect("stored");
    written[0].as_ref().expect("an entry").revision
}

/// Migrates all ConfigMaps with the real controllers, and returns the finished migration.
async fn migrated(client: &ApiClient) -> Arc<StorageVersionMigration> {
    let supervisor = Supervisor::default();
    let _stop = supervisor.shutdown().clone().drop_guard();
    spawn(client, ControllerSettings::default(), &supervisor);
    client.create(&migration("all", "", "configmaps")).await.expect("a migration");
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let entry = client.store().snapshot().get(&key("all")).expect("it is there");
        let migration = entry.typed::<StorageVersionMigration>().expect("a migration");
        if is_over(&migration) && !is(&migration, RUNNING) {
            return migration;
        }
        assert!(Instant::now() < deadline, "the migration does not end: {migration:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_rewrites_only_objects_stored_in_an_old_format() {
    let client = naru_testing::client();
    let old = store_old(&client, "old", "a").await;
    // This one was written again by a client, so it has the current format.
    store_old(&client, "new", "a").await;
    let patch = naru_model::Patch::Merge(json!({ "data": { "b": "2" } }));
    let new = client.patch::<ConfigMap>("shop", "new", "", patch).await.expect("patched").revision;

    let migration = migrated(&client).await;
    assert!(is(&migration, SUCCEEDED), "{migration:?}");
    let view = client.store().snapshot();
    let entry = |name: &str| view.get(&key_of::<ConfigMap>("shop", name)).expect("it is there");
    assert_eq!(entry("new").revision, new);
    assert!(entry("old").revision > old);
    let json: Value = serde_json::from_slice(&entry("old").json).expect("JSON");
    assert_eq!((json.get("legacy"), &json["data"]), (None, &json!({ "a": "1" })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_that_cannot_be_written_fails_the_migration() {
    let client = naru_testing::client();
    store_old(&client, "odd", "no key").await;
    let migration = migrated(&client).await;
    let (_, _, why) = condition_of(&migration, FAILED);
    let start = "1/1 not yet migrated. migration encountered unhandled error: ConfigMap \"odd\" is invalid: ";
    assert!(why.starts_with(start), "{why}");
}
