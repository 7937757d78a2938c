//! Durable Objects and Workflows of `tests/projects/objects`, on workerd, with default settings on three hosts.
//!
//! The gate runs none of these tests. They print the time of each failover, and assert no time but a generous deadline.

mod clients;
mod fixture;

use std::time::{Duration, Instant};

use clients::{Clients, History};
use fixture::{APPLICATION, CONTAINER, Fixture, Replica};
use naru_data_client::blobs::{BlobOperation, BlobResponse};
use naru_tests::{eventually, eventually_within, signal};
use rustix::process::Signal;

/// The counter of the clients.
const COUNTER: &str = "shared";
/// The queries with which the Worker calls it by RPC, or with `fetch`.
const BY_RPC: &str = "name=shared";
const BY_FETCH: &str = "name=shared&fetch";
/// The time after which an alarm or a sleeping Workflow is due. It is shorter than a lease.
const DUE_MS: u32 = 15_000;
/// The writes after which the bucket must be small again. Each is a blob at first.
const MANY_WRITES: u64 = 1000;
const SMALL_BUCKET_BLOBS: usize = 30;
const SMALL_BUCKET_BYTES: u64 = 200_000;

/// A fault of the replica that owns the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// It is replaced by a new version.
    Rollout,
    Kill,
    Freeze,
    /// Its host is cut off from the others. Clients still reach it.
    Partition,
    PowerLoss,
}

#[tokio::test]
async fn objects_go_on_after_the_loss_of_their_owner_in_soak() {
    let (mut fixture, mut history) = (Fixture::start().await, History::default());
    for fault in [Fault::Partition, Fault::Rollout, Fault::PowerLoss, Fault::Kill, Fault::Freeze] {
        let owner = fixture.owner(COUNTER).await;
        // When an object has moved, workerd repeats a `fetch`. It leaves that to the application for a call by RPC.
        let query = if matches!(fault, Fault::Rollout | Fault::Partition) { BY_FETCH } else { BY_RPC };
        let (clients, others) = (Clients::start(&fixture, query), owner.other_hosts());
        clients.are_served(0..3).await;
        let (alarm, order) = (format!("alarm-{fault:?}"), format!("order-{fault:?}"));
        // An object belongs to the replica that gets its first request.
        fixture.ask(&owner, &format!("/order?name={order}&ms={DUE_MS}"));
        eventually("the Workflow sleeps", async || {
            let status = fixture.ask(&owner, &format!("/order-status?name={order}"));
            if status == "waiting" { Ok(()) } else { Err(status) }
        })
        .await;
        fixture.ask(&owner, &format!("/later?name={alarm}&ms={DUE_MS}&target=after-{alarm}"));
        assert_eq!(fixture.ask(&owner, &format!("/owner?name={alarm}")), owner.pod.as_str());

        let began = Instant::now();
        fault.inject(&mut fixture, &owner);
        clients.are_served(others).await;
        // Both count on other objects, so that no request of the test wakes them.
        fixture.wait_for_count(&format!("after-{alarm}"), 1).await;
        fixture.wait_for_count(&order, 2).await;
        let awake = began.elapsed();
        fault.repair(&mut fixture, &owner).await;
        fixture.replicas().await;
        clients.are_served(0..3).await;
        eventually("the Workflow has its result", async || {
            let output = fixture.get(&format!("/ordered?name={order}")).await?;
            if output[0] == 1 { Ok(()) } else { Err(output.to_string()) }
        })
        .await;

        let requests = clients.stop();
        println!("{fault:?}: the alarm and the Workflow had run after {awake:.1?}");
        requests.print(others, began);
        history.check(&requests);
        if fault == Fault::Rollout {
            requests.assert_none_failed();
        }
    }
}

#[tokio::test]
async fn a_large_object_costs_no_lease_and_outlives_its_host_in_soak() {
    let mut fixture = Fixture::start().await;
    let owner = fixture.owner(COUNTER).await;
    let clients = Clients::start(&fixture, BY_RPC);
    clients.are_served(0..3).await;
    let began = Instant::now();
    let size = fixture.ask(&owner, "/fill?name=large&megabytes=100");
    assert_eq!(size, 100_000_000);
    println!("100 MB were stored in {:.1?}", began.elapsed());
    clients.are_served(0..3).await;
    let requests = clients.stop();
    requests.print(owner.other_hosts(), began);
    requests.assert_none_failed();
    assert_eq!(fixture.owner("large").await.pod, owner.pod);

    let began = Instant::now();
    Fault::PowerLoss.inject(&mut fixture, &owner);
    let read = async || fixture.get("/fill?name=large&megabytes=0").await;
    assert_eq!(eventually_within(Duration::from_mins(5), "the object is back", read).await, size);
    println!("100 MB were back after {:.1?}", began.elapsed());
}

#[tokio::test]
async fn objects_are_compacted_restored_and_deleted_in_soak() {
    let mut fixture = Fixture::start().await;
    let clients = Clients::start(&fixture, BY_RPC);
    clients.are_served(0..3).await;
    let before = clients.highest();
    let snapshot = fixture.save_snapshot();
    clients.are_served(0..3).await;
    let saved = before..=clients.highest();
    clients.reach(saved.end() + MANY_WRITES).await;
    History::default().check(&clients.stop());
    wait_for_small_bucket(&fixture).await;
    let last = fixture.count(COUNTER).await;

    // An owner would go on from its own copy, and leave a gap in the restored log.
    let restore = ["snapshot", "restore", &snapshot, "--app", APPLICATION, "--yes"];
    let refusal = fixture.naru(&restore).refused();
    assert!(refusal.contains("naru stop objects"), "{refusal}");

    fixture.naru(&["delete"]).ok();
    fixture.deploy(&[]);
    assert_eq!(fixture.count(COUNTER).await, last);

    fixture.naru(&["stop"]).ok();
    fixture.naru(&restore).ok();
    fixture.naru(&["start"]).ok();
    let restored = fixture.count(COUNTER).await;
    assert!(saved.contains(&restored), "{restored} is not in {saved:?}");

    fixture.naru(&["delete", APPLICATION, "--data", "--yes"]).ok();
    fixture.deploy(&[]);
    assert_eq!(fixture.count(COUNTER).await, 0);

    fixture.restore_on_fresh_hosts(&snapshot).await;
    fixture.replicas().await;
    assert_eq!(fixture.count(COUNTER).await, restored);
    assert_eq!(fixture.get(&format!("/add?name={COUNTER}")).await, Ok((restored + 1).into()));
}

/// The store keeps a deleted blob for a minute.
async fn wait_for_small_bucket(fixture: &Fixture) {
    let api = fixture.api().await;
    let size = eventually_within(Duration::from_mins(3), "the bucket is small", async || {
        let list = BlobOperation::List { container: CONTAINER.into(), after: None };
        let names = api.blob("default", APPLICATION, list).await;
        match (names, api.blob("default", APPLICATION, BlobOperation::Size).await) {
            (BlobResponse::Names(names), BlobResponse::Count(bytes))
                if names.len() <= SMALL_BUCKET_BLOBS && bytes <= SMALL_BUCKET_BYTES =>
            {
                Ok(format!("{} blobs and {bytes} bytes", names.len()))
            }
            found => Err(format!("{found:?}")),
        }
    });
    println!("{MANY_WRITES} writes have left {}", size.await);
}

impl Fault {
    fn inject(self, fixture: &mut Fixture, owner: &Replica) {
        let hosts = &mut fixture.hosts;
        match self {
            Self::Rollout => fixture.deploy(&["--env", "VERSION=2"]),
            Self::Kill => signal(owner.pid, Signal::KILL),
            Self::Freeze => signal(owner.pid, Signal::STOP),
            Self::Partition => {
                let others = owner.other_hosts().map(|index| &hosts[index]);
                fixture.network.partition(&[&hosts[owner.host]], &others);
            }
            Self::PowerLoss => {
                // With the cable in place, the kernel would close the connections of the killed processes.
                hosts[owner.host].unplug();
                hosts[owner.host].crash();
            }
        }
    }

    async fn repair(self, fixture: &mut Fixture, owner: &Replica) {
        match self {
            Self::Rollout | Self::Kill => {}
            Self::Freeze => signal(owner.pid, Signal::CONT),
            Self::Partition => fixture.network.heal(),
            Self::PowerLoss => {
                let host = &mut fixture.hosts[owner.host];
                host.boot();
                host.start_again("server");
                host.start_again("node");
                host.server_is_ready().await;
            }
        }
    }
}
