use naru_clock::{ClockHistory, VirtualClock};
use naru_model::usage::{Hour, MAX_BATCH_ROWS, UsageBatch, UsageCounts, UsageReport, UsageRow};
use naru_store::{Change, Draft, Key, Op, Precondition, Scope, Store};
use serde_json::{Value, json};

use super::{
    batches,
    records::{self, COUNTS, CURSORS, LedgerError, STORAGE},
    report, retention, storage,
};

/// The first hour of a day, in which the tenant `shop` is created.
const START: u32 = 20_000 * 24;
const HOUR_MILLIS: u64 = 3_600_000;

/// Hours count from [`START`].
struct Fixture(Store);

fn clock(hour: u32) -> ClockHistory {
    ClockHistory::steady(u64::from(START + hour) * HOUR_MILLIS)
}

/// Each row has a tenant, an hour and requests.
fn batch(id: u64, follows: Option<u64>, rows: &[(&str, u32, u64)]) -> UsageBatch {
    let row = |(tenant, hour, requests): &(&str, u32, u64)| UsageRow {
        hour: Hour(START + hour),
        tenant: (*tenant).into(),
        counts: UsageCounts { requests: *requests, cpu_microseconds: 2, bytes_sent: 3 },
    };
    UsageBatch { id, follows, rows: rows.iter().map(row).collect() }
}

impl Fixture {
    async fn new() -> Self {
        let fixture = Self(Store::in_memory());
        fixture.create_shop("uid").await;
        fixture
    }

    async fn create_shop(&self, uid: &str) {
        let (labels, created) = (json!({ "naru.dev/tenant": "true" }), Hour(START).start());
        let metadata = json!({ "name": "shop", "uid": uid, "labels": labels, "creationTimestamp": created });
        self.put(Key::new("namespaces", "", "shop"), json!({ "metadata": metadata })).await;
    }

    async fn put(&self, key: Key, object: Value) {
        let change = Change::Put(Draft::from_value(&object).unwrap());
        self.write(vec![Op { key, precondition: Precondition::Any, change }]).await;
    }

    /// Returns the number of writes.
    async fn write(&self, ops: Vec<Op>) -> usize {
        if ops.is_empty() { 0 } else { self.0.transact(ops).await.unwrap().len() }
    }

    async fn add(&self, node: &str, batch: &UsageBatch, hour: u32) -> usize {
        self.write(batches::add(&self.0.snapshot(), node, batch, &clock(hour)).unwrap()).await
    }

    async fn sample(&self, hour: u32, data_bytes: u64) -> usize {
        let used = json!({ "naru.dev/data-bytes": data_bytes.to_string(), "requests.storage": "1Ki" });
        let quota =
            json!({ "metadata": { "name": "tenant", "namespace": "shop" }, "status": { "used": used } });
        self.put(Key::new("resourcequotas", "shop", "tenant"), quota).await;
        let view = self.0.snapshot();
        let shop = records::tenants(&view).next().unwrap();
        self.write(Vec::from_iter(storage::sample(&view, &shop.meta, Hour(START + hour)).unwrap())).await
    }

    async fn expire(&self, clock: &ClockHistory) -> usize {
        self.write(retention::deletions(&self.0.snapshot(), clock)).await
    }

    fn report(&self, since: u32, now: u32) -> UsageReport {
        let view = self.0.snapshot();
        let shop = records::tenants(&view).next().unwrap();
        report(&view, &shop.meta, Hour(START + since), Hour(START + now)).unwrap()
    }

    fn requests(&self, since: u32, now: u32) -> Vec<u64> {
        self.report(since, now).hours.iter().map(|hour| hour.counts.requests).collect()
    }

    fn data_bytes(&self, since: u32, now: u32) -> Vec<u64> {
        self.report(since, now).hours.iter().map(|hour| hour.storage.data_bytes).collect()
    }
}

#[tokio::test]
async fn the_batches_of_all_nodes_add_up_and_none_counts_twice() {
    let ledger = Fixture::new().await;
    let first = batch(1, None, &[("uid", 23, 1), ("uid", 25, 2)]);
    // This write's outcome is unknown, and it arrives after its repetition.
    let late = batches::add(&ledger.0.snapshot(), "a", &first, &clock(25)).unwrap();
    assert_eq!([ledger.add("a", &first, 25).await, ledger.add("a", &first, 25).await], [3, 0]);
    ledger.0.transact(late).await.unwrap_err();
    ledger.add("b", &batch(1, None, &[("uid", 25, 10)]), 25).await;
    ledger.add("a", &batch(2, Some(1), &[("uid", 25, 100)]), 25).await;
    // A node that returns with an old batch is only told to go on.
    assert_eq!(ledger.add("a", &first, 25).await, 1);
    assert_eq!(ledger.requests(23, 26), [1, 0, 112, 0]);
    assert_eq!(
        ledger.report(24, 26).total,
        UsageCounts { requests: 112, cpu_microseconds: 6, bytes_sent: 9 }
    );
}

#[tokio::test]
async fn a_node_cannot_add_records_outside_tenants_and_their_hours() {
    let (ledger, now) = (Fixture::new().await, 42 * 24);
    let rows = [("other", now, 1), ("uid", 0, 1), ("uid", now + 99, u64::MAX), ("uid", now, 1)];
    assert_eq!(ledger.add("a", &batch(1, None, &rows), now).await, 2);
    assert_eq!(ledger.requests(now, now), [u64::MAX]);
    let oversized = batch(2, Some(1), &vec![("uid", now, 1); MAX_BATCH_ROWS + 1]);
    let refused = batches::add(&ledger.0.snapshot(), "a", &oversized, &clock(now));
    assert!(matches!(refused, Err(LedgerError::OversizedBatch(_))));
}

#[tokio::test]
async fn an_hour_has_its_largest_size_and_a_steady_size_needs_no_write() {
    let ledger = Fixture::new().await;
    for (hour, bytes, writes) in [(1, 5, 1), (1, 9, 1), (1, 7, 1), (2, 7, 0), (3, 2, 1), (30, 2, 0)] {
        assert_eq!(ledger.sample(hour, bytes).await, writes, "{bytes} in hour {hour}");
    }
    assert_eq!(ledger.data_bytes(0, 4), [0, 9, 7, 7, 2]);
    assert_eq!(ledger.report(30, 30).hours[0].storage.volume_bytes, 1024);
}

#[tokio::test]
async fn old_days_expire_but_their_last_size_holds() {
    let (ledger, now) = (Fixture::new().await, 43 * 24);
    ledger.add("removed", &batch(1, None, &[("uid", 0, 1)]), 0).await;
    ledger.add("a", &batch(1, None, &[("uid", 3 * 24, 1)]), 3 * 24).await;
    for (day, bytes) in [(0, 1), (1, 2), (5, 3)] {
        ledger.sample(day * 24, bytes).await;
    }
    let jumping = VirtualClock::new(u64::from(START) * HOUR_MILLIS);
    jumping.jump((u64::from(now) * HOUR_MILLIS).cast_signed());
    assert_eq!(ledger.expire(&jumping.history()).await, 0);

    let before = ledger.report(0, now);
    assert_eq!(ledger.expire(&clock(now)).await, 3);
    assert_eq!(ledger.report(0, now), before);
    assert_eq!((before.hours.len(), before.total.requests, before.hours[0].storage.data_bytes), (961, 1, 2));
}

#[tokio::test]
async fn a_new_tenant_of_the_same_name_inherits_nothing() {
    let ledger = Fixture::new().await;
    ledger.add("a", &batch(1, None, &[("uid", 0, 1)]), 0).await;
    ledger.sample(0, 1).await;
    ledger.create_shop("next").await;
    ledger.add("a", &batch(2, Some(1), &[("uid", 0, 1)]), 0).await;
    assert_eq!((ledger.requests(0, 0), ledger.data_bytes(0, 0)), (vec![0], vec![0]));
    assert_eq!(ledger.expire(&clock(0)).await, 2);
}

#[tokio::test]
async fn the_stored_form_does_not_change() {
    let ledger = Fixture::new().await;
    ledger.add("a", &batch(7, None, &[("uid", 1, 1)]), 1).await;
    ledger.sample(1, 5).await;
    let view = ledger.0.snapshot();
    let stored = [COUNTS, STORAGE, CURSORS].map(|resource| {
        let entry = view.range(&Scope::all(resource), None).next().unwrap();
        format!("{} {}", entry.key.as_str(), String::from_utf8_lossy(&entry.json))
    });
    assert_eq!(
        stored,
        [
            r#"usage-counts.naru.dev//uid/020000 {"480001":[1,2,3]}"#,
            r#"usage-storage.naru.dev//uid/020000 {"480001":[[5,0,1024],[5,0,1024]]}"#,
            r#"usage-cursors.naru.dev//a {"batch":7,"hour":480001}"#,
        ]
    );
}
