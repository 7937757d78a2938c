//! Tests of the framework with small controllers, on a store in memory.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::FutureExt as _;
use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Event as CoreEvent, Namespace, ObjectReference},
        events::v1::Event as NewEvent,
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::Timestamp,
};
use naru_apimachinery::ApiClient;
use naru_model::Delete;
use naru_store::{Draft, Entry, Key, Revision, Scope};
use naru_tasks::Supervisor;
use parking_lot::Mutex;
use tokio::{task::JoinHandle, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    Cache, Change, ClusterView, Controller, Event, Hub, Plan, Report, Runner, RunnerSettings, Write, key_of,
};

const DEADLINE: Duration = Duration::from_mins(1);

async fn cluster() -> ApiClient {
    let client = naru_testing::client();
    let metadata = ObjectMeta { name: Some("default".into()), ..Default::default() };
    client.create(&Namespace { metadata, ..Default::default() }).await.unwrap();
    client
}

fn map(name: &str, value: &str) -> ConfigMap {
    let metadata =
        ObjectMeta { name: Some(name.into()), namespace: Some("default".into()), ..Default::default() };
    let data = BTreeMap::from([("value".to_owned(), value.to_owned())]);
    ConfigMap { metadata, data: Some(data), ..Default::default() }
}

fn hub(client: &ApiClient) -> Hub {
    Hub::new(client, Supervisor::default())
}

/// Runs one controller until the token is cancelled.
fn run(controller: Arc<dyn Controller>, client: &ApiClient) -> (CancellationToken, Vec<JoinHandle<()>>) {
    let shutdown = CancellationToken::new();
    let mut hub = hub(client);
    let runner = Runner::new(&mut hub, controller, client, RunnerSettings::default());
    let hub = Arc::new(hub);
    let runner = tokio::spawn(runner.run(hub.clone(), shutdown.clone()));
    let token = shutdown.clone();
    (shutdown, vec![runner, tokio::spawn(async move { hub.run(token).await })])
}

#[test]
fn entries_are_found_by_resource_and_namespace() {
    let mut cache = Cache::default();
    let now = Timestamp::UNIX_EPOCH;
    let draft = Draft::from_value(&serde_json::json!({ "metadata": {} })).unwrap();
    let keys = [("events", "a"), ("events", "ab"), ("events.events.k8s.io", "a"), ("events", "b")]
        .map(|(resource, namespace)| Key::new(resource, namespace, "x"));
    for key in &keys {
        let entry = Arc::new(Entry::new(key.clone(), Revision(1), &draft));
        let change = Change { entry: &entry, previous: None, is_deleted: false };
        assert_eq!(change.is::<CoreEvent>(), key.resource() == "events");
        assert_eq!(change.is::<NewEvent>(), key.resource() != "events");
        assert!(!change.is::<Namespace>());
        assert!(cache.put(entry, now).is_none());
    }
    let found = |cache: &Cache, resource: &str, namespace: Option<&str>| {
        cache.entries(resource, namespace).map(|entry| entry.key.clone()).collect::<Vec<_>>()
    };
    assert_eq!(found(&cache, "events", None), [keys[0].clone(), keys[1].clone(), keys[3].clone()]);
    assert_eq!(found(&cache, "events", Some("a")), keys[..1]);
    assert_eq!(found(&cache, "events.events.k8s.io", Some("a")), keys[2..3]);
    assert!(found(&cache, "event", None).is_empty());
    for key in &keys {
        assert_eq!(cache.entry(key).map(|entry| &entry.key), Some(key));
        assert!(cache.remove(key, now).is_some() && cache.entry(key).is_none());
    }
    assert_eq!(cache.keys().count(), 0);
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !is_so() {
        assert!(Instant::now() < deadline, "{what} does not come");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// For each ConfigMap `NAME`, creates five ConfigMaps with that name as their value. Panics at `poison`.
#[derive(Default)]
struct Fives {
    created: Mutex<BTreeMap<String, usize>>,
}

impl Controller for Fives {
    /// The name of a controller whose role allows it to create ConfigMaps.
    fn name(&self) -> &'static str {
        "root-ca-cert-publisher"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ConfigMap>() {
            let map = change.entry.typed::<ConfigMap>().unwrap();
            enqueue(key_of::<ConfigMap>("default", &map.data.as_ref().unwrap()["value"]));
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        assert!(key.name() != "poison", "a bug in a reconciler");
        let mut plan = Plan::nothing();
        let maps = view.cache.list::<ConfigMap>(Some("default"));
        let made = maps.filter(|map| {
            map.metadata.generate_name.is_some() && map.data.as_ref().unwrap()["value"] == key.name()
        });
        let missing = 5 - made.count().min(5);
        let mut child = map("", key.name());
        child.metadata.name = None;
        child.metadata.generate_name = Some("child-".into());
        plan.then_slowly(std::iter::repeat_n(Write::create(child), missing));
        *self.created.lock().entry(key.name().into()).or_default() += missing;
        plan
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_reconciled_again_only_after_the_cache_has_its_last_write() {
    let client = cluster().await;
    let controller = Arc::new(Fives::default());
    let (shutdown, tasks) = run(controller.clone(), &client);
    for number in 0..20 {
        client.create(&map(&format!("m{number}"), &format!("m{number}"))).await.unwrap();
    }
    let count = || client.store().snapshot().count(&Scope::all("configmaps"));
    until("five maps for each", || count() == 120).await;
    // Each new ConfigMap triggers another reconcile, and no reconcile may see fewer than were created.
    until("rest", || controller.created.lock().values().sum::<usize>() >= 100).await;
    assert_eq!(controller.created.lock().values().sum::<usize>(), 100);
    assert_eq!(count(), 120);
    shutdown.cancel();
    for task in tasks {
        task.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_reconciler_affects_only_its_key() {
    let client = cluster().await;
    let (shutdown, _tasks) = run(Arc::new(Fives::default()), &client);
    client.create(&map("poison", "poison")).await.unwrap();
    client.create(&map("fine", "fine")).await.unwrap();
    until("five maps", || client.store().snapshot().count(&Scope::all("configmaps")) == 7).await;
    shutdown.cancel();
}

/// Tries to create a ConfigMap that exists, and one that is invalid.
struct Unlucky;

impl Controller for Unlucky {
    fn name(&self) -> &'static str {
        "root-ca-cert-publisher"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ConfigMap>() {
            enqueue(change.entry.key.clone());
        }
    }

    fn reconcile(&self, key: &Key, _view: &ClusterView<'_>) -> Plan {
        let create = |name| {
            Write::create(map(name, "")).reported(Report {
                about: ObjectReference { name: Some(key.name().into()), ..Default::default() },
                success: None,
                failure: Some(Event::warning("FailedCreate", "{error}")),
            })
        };
        let mut plan = Plan::nothing();
        plan.then([create(key.name()), create("No Name")]);
        plan
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_writes_become_events_except_for_name_conflicts() {
    let client = cluster().await;
    let (shutdown, _tasks) = run(Arc::new(Unlucky), &client);
    client.create(&map("taken", "")).await.unwrap();
    let events = || client.store().snapshot().list::<CoreEvent>(&Scope::all("events"));
    // After the second event, all events of the first attempt were written.
    until("the second rejection", || events().iter().any(|event| event.count >= Some(2))).await;
    shutdown.cancel();
    let messages = events().iter().filter_map(|event| event.message.clone()).collect::<Vec<_>>();
    assert!(matches!(&messages[..], [one] if one.contains("No Name")), "{messages:?}");
}

/// Records the number of ConfigMaps at each decision.
#[derive(Default)]
struct Census(Mutex<Vec<usize>>);

impl Controller for Census {
    fn name(&self) -> &'static str {
        "census"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ConfigMap>() {
            enqueue(change.entry.key.clone());
        }
    }

    fn reconcile(&self, _key: &Key, view: &ClusterView<'_>) -> Plan {
        self.0.lock().push(view.cache.entries("configmaps", None).count());
        Plan::nothing()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controllers_start_only_after_the_cache_has_all_objects() {
    const MAPS: usize = 2000;
    // The runner that is notified last waits for the hub's own thread. The others do not.
    const RUNNERS: usize = 3;
    let client = cluster().await;
    for number in 0..MAPS {
        client.create(&map(&format!("m{number}"), "1")).await.unwrap();
    }
    let (census, shutdown) = (Arc::new(Census::default()), CancellationToken::new());
    let mut hub = hub(&client);
    let runner = |_| Runner::new(&mut hub, census.clone(), &client, RunnerSettings::default());
    let runners = (0..RUNNERS).map(runner).collect::<Vec<_>>();
    let hub = Arc::new(hub);
    for runner in runners {
        tokio::spawn(runner.run(hub.clone(), shutdown.clone()));
    }
    let token = shutdown.clone();
    tokio::spawn(async move { hub.run(token).await });
    until("a reconcile of each map", || census.0.lock().len() == RUNNERS * MAPS).await;
    assert_eq!(census.0.lock().iter().min(), Some(&MAPS));
    shutdown.cancel();
}

/// Records the changes that it is notified of.
#[derive(Default)]
struct Diary(Mutex<Vec<(String, bool)>>);

impl Controller for Diary {
    fn name(&self) -> &'static str {
        "diary"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, _enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ConfigMap>() {
            self.0.lock().push((change.entry.key.name().into(), change.is_deleted));
        }
    }

    fn reconcile(&self, _key: &Key, _view: &ClusterView<'_>) -> Plan {
        Plan::nothing()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_wakes_only_subscribed_controllers() {
    let client = cluster().await;
    client.create(&map("a", "1")).await.unwrap();
    let mut hub = hub(&client);
    let concerned = hub.subscribe(Arc::new(Census::default()));
    let unconcerned = hub.subscribe(Arc::new(Diary::default()));
    let (hub, shutdown) = (Arc::new(hub), CancellationToken::new());
    let (runs, token) = (hub.clone(), shutdown.clone());
    tokio::spawn(async move { runs.run(token).await });
    hub.caught_up(client.store().snapshot().revision()).await;
    assert!(concerned.wakeup.notified().now_or_never().is_some());
    assert!(unconcerned.wakeup.notified().now_or_never().is_none());
    shutdown.cancel();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hub_that_fell_behind_lists_again_and_delivers_missed_changes() {
    let client = cluster().await;
    let diary = Arc::new(Diary::default());
    let mut hub = hub(&client);
    hub.subscribe(diary.clone());
    let hub = Arc::new(hub);
    let follow = |hub: &Arc<Hub>| {
        let (token, hub) = (CancellationToken::new(), hub.clone());
        let shutdown = token.clone();
        (shutdown, tokio::spawn(async move { hub.run(token).await }))
    };
    for name in ["stays", "changes", "goes"] {
        client.create(&map(name, "1")).await.unwrap();
    }
    let (shutdown, task) = follow(&hub);
    hub.caught_up(client.store().snapshot().revision()).await;
    shutdown.cancel();
    task.await.unwrap();
    assert_eq!(diary.0.lock().len(), 3);

    // While the hub is not running, one ConfigMap is changed, one deleted and one created.
    client.update(&map("changes", "2")).await.unwrap();
    client.delete::<ConfigMap>("default", "goes", Delete::default()).await.unwrap();
    client.create(&map("comes", "1")).await.unwrap();
    diary.0.lock().clear();
    let (shutdown, task) = follow(&hub);
    hub.caught_up(client.store().snapshot().revision()).await;
    shutdown.cancel();
    task.await.unwrap();
    let mut seen = diary.0.lock().clone();
    seen.sort();
    assert_eq!(seen, [("changes".into(), false), ("comes".into(), false), ("goes".into(), true)]);
    let names = hub.read(|cache| cache.keys().map(|key| key.as_str().to_owned()).collect::<Vec<_>>());
    assert!(!names.contains(&"configmaps/default/goes".to_owned()), "{names:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cache_follows_the_store_in_its_order_under_load() {
    let client = cluster().await;
    let mut hub = hub(&client);
    let order = Arc::new(Order::default());
    hub.subscribe(order.clone());
    let hub = Arc::new(hub);
    let shutdown = CancellationToken::new();
    let (running, token) = (hub.clone(), shutdown.clone());
    let task = tokio::spawn(async move { running.run(token).await });
    let writers = (0..8).map(|writer| {
        let client = client.clone();
        tokio::spawn(async move {
            for number in 0..25 {
                client.create(&map(&format!("m-{writer}-{number}"), "1")).await.unwrap();
                let metadata = ObjectMeta {
                    name: Some(format!("s-{writer}-{number}")),
                    namespace: Some("default".into()),
                    ..Default::default()
                };
                let secret = k8s_openapi::api::core::v1::Secret { metadata, ..Default::default() };
                client.create(&secret).await.unwrap();
            }
        })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
    hub.caught_up(client.store().snapshot().revision()).await;
    shutdown.cancel();
    task.await.unwrap();
    let order = order.0.lock();
    assert_eq!(order.len(), 401);
    assert!(order.is_sorted(), "events of different resources keep the store's order");
}

/// Records the revisions that it is notified of.
#[derive(Default)]
struct Order(Mutex<Vec<u64>>);

impl Controller for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, _enqueue: &mut dyn FnMut(Key)) {
        self.0.lock().push(change.entry.revision.0);
    }

    fn reconcile(&self, _key: &Key, _view: &ClusterView<'_>) -> Plan {
        Plan::nothing()
    }
}

/// Panics when it is notified of a ConfigMap named `poison`.
#[derive(Default)]
struct Squeamish {
    shown: Mutex<Vec<String>>,
    reconciled: Mutex<Vec<String>>,
}

impl Controller for Squeamish {
    fn name(&self) -> &'static str {
        "squeamish"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ConfigMap>() {
            self.shown.lock().push(change.entry.key.name().into());
            assert_ne!(change.entry.key.name(), "poison");
            enqueue(change.entry.key.clone());
        }
    }

    fn reconcile(&self, key: &Key, _view: &ClusterView<'_>) -> Plan {
        self.reconciled.lock().push(key.name().into());
        Plan::nothing()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_panics_on_a_change_misses_only_that_one() {
    let (client, supervisor) = (cluster().await, Supervisor::default());
    let (squeamish, diary) = (Arc::new(Squeamish::default()), Arc::new(Diary::default()));
    let mut hub = Hub::new(&client, supervisor.clone());
    let runner = Runner::new(&mut hub, squeamish.clone(), &client, RunnerSettings::default());
    hub.subscribe(diary.clone());
    let hub = Arc::new(hub);
    let (followed, runs) = (hub.clone(), hub.clone());
    supervisor.keep("squeamish", move |shutdown| runner.clone().run(followed.clone(), shutdown));
    supervisor.keep("watch hub", move |shutdown| {
        let hub = runs.clone();
        async move { hub.run(shutdown).await }
    });
    for name in ["a", "poison", "b"] {
        client.create(&map(name, "1")).await.unwrap();
    }
    until("a reconcile of what follows", || squeamish.reconciled.lock().contains(&"b".to_owned())).await;
    until("all changes", || diary.0.lock().len() == 3).await;
    let names = ["a", "poison", "b"].map(|name| (name.to_owned(), false));
    assert_eq!(*diary.0.lock(), names);
    assert_eq!(supervisor.failures(), BTreeMap::from([("squeamish".to_owned(), 1)]));
    supervisor.shutdown().cancel();
    supervisor.stopped().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_hub_rebuilds_its_cache() {
    let client = cluster().await;
    let diary = Arc::new(Diary::default());
    let mut hub = hub(&client);
    hub.subscribe(diary.clone());
    for (name, is_half_done) in [("a", false), ("b", true)] {
        client.create(&map(name, "1")).await.unwrap();
        hub.leave_half_done(is_half_done);
        let shutdown = CancellationToken::new();
        tokio::select! {
            () = hub.run(shutdown) => (),
            () = hub.caught_up(client.store().snapshot().revision()) => (),
        }
    }
    let shown = ["a", "a", "b"].map(|name| (name.to_owned(), false));
    assert_eq!(*diary.0.lock(), shown, "what was there is shown again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_long_decision_stops_no_other_task() {
    let client = cluster().await;
    let hub = Arc::new(hub(&client));
    let follower = Arc::clone(&hub);
    let following = tokio::spawn(async move { follower.run(CancellationToken::new()).await });
    hub.caught_up(client.store().snapshot().revision()).await;
    let (begin, begun) = tokio::sync::oneshot::channel();
    let (finish, finished) = std::sync::mpsc::channel();
    let deciding = tokio::spawn(async move {
        hub.read_long(|_| {
            begin.send(()).unwrap();
            finished.recv_timeout(DEADLINE)
        })
    });
    begun.await.unwrap();
    // The hub blocks on the first of these changes.
    let writing = tokio::spawn(async move {
        for name in ["a", "b", "c"] {
            client.create(&map(name, "1")).await.unwrap();
            tokio::task::yield_now().await;
        }
        finish.send(())
    });
    assert_eq!(deciding.await.unwrap(), Ok(()));
    writing.await.unwrap().unwrap();
    following.abort();
}

/// Blocks the hub on a ConfigMap until a message arrives.
struct Blocking {
    begun: tokio::sync::Notify,
    messages: Mutex<std::sync::mpsc::Receiver<()>>,
    has_message: Mutex<bool>,
}

impl Controller for Blocking {
    fn name(&self) -> &'static str {
        "blocking"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, _enqueue: &mut dyn FnMut(Key)) {
        if change.is::<ConfigMap>() {
            self.begun.notify_one();
            *self.has_message.lock() = self.messages.lock().recv_timeout(DEADLINE).is_ok();
        }
    }

    fn reconcile(&self, _key: &Key, _view: &ClusterView<'_>) -> Plan {
        Plan::nothing()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn filling_the_cache_stops_no_other_task() {
    let client = cluster().await;
    client.create(&map("a", "1")).await.unwrap();
    let (resume, messages) = std::sync::mpsc::channel();
    let (begun, messages) = (tokio::sync::Notify::new(), Mutex::new(messages));
    let blocking = Arc::new(Blocking { begun, messages, has_message: Mutex::new(false) });
    let mut hub = hub(&client);
    hub.subscribe(blocking.clone());
    let hub = Arc::new(hub);
    let follower = Arc::clone(&hub);
    let following = tokio::spawn(async move { follower.run(CancellationToken::new()).await });
    blocking.begun.notified().await;
    tokio::spawn(async move { resume.send(()) }).await.unwrap().unwrap();
    hub.caught_up(client.store().snapshot().revision()).await;
    assert!(*blocking.has_message.lock());
    following.abort();
}

#[test]
fn deleted_nodes_are_forgotten_when_others_follow_much_later() {
    let mut cache = Cache::default();
    let at = |second: i64| Timestamp::from_second(second).unwrap();
    for (name, second) in [("amber", 60), ("birch", 3600), ("cedar", 3660)] {
        let key = Key::new("nodes", "", name);
        let draft = Draft::from_value(&serde_json::json!({ "metadata": { "name": name } })).unwrap();
        cache.put(Arc::new(Entry::new(key.clone(), Revision(1), &draft)), at(0));
        cache.remove(&key, at(second));
    }
    assert_eq!(cache.missing_since("amber"), Some(at(0)), "as for a node that was never seen");
    assert_eq!(cache.missing_since("birch"), Some(at(3600)));
}
