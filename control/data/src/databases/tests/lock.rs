use std::time::Duration;

use naru_data_client::databases::{LOCK_SILENCE, LOCK_WAIT};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::*;
use crate::databases::locks::{MAX_LOCKS, MAX_WAITING};

const A: Id = Id([1; 16]);
const B: Id = Id([2; 16]);
const C: Id = Id([3; 16]);

async fn lock(fixture: &Fixture, holder: Id) -> Result<DatabaseResponse, Error> {
    fixture.call(DatabaseOperation::Begin { since: Version::default(), lock: Some(holder) }).await
}

/// Lets all other tasks run until they wait. The clock is paused.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

async fn waiter(fixture: &Fixture, holder: Id) -> JoinHandle<Result<DatabaseResponse, Error>> {
    let fixture = fixture.clone();
    let task = tokio::spawn(async move { lock(&fixture, holder).await });
    settle().await;
    task
}

/// Returns `is_contended`.
async fn write(fixture: &Fixture, holder: Id, keeps_lock: bool) -> bool {
    let commit =
        Commit { holder, keeps_lock, ..commit(Some(fixture.head().await.version), &filled([1], 1), 1) };
    let response = fixture.call(DatabaseOperation::Commit(commit)).await.unwrap();
    settle().await;
    matches!(response, DatabaseResponse::Committed { is_contended: true, .. })
}

#[tokio::test(start_paused = true)]
async fn writers_get_the_lock_in_the_order_of_arrival() {
    let fixture = Fixture::new();
    lock(&fixture, A).await.unwrap();
    assert!(!write(&fixture, A, true).await);
    let (second, third) = (waiter(&fixture, B).await, waiter(&fixture, C).await);
    assert!(write(&fixture, A, true).await);
    fixture.call(DatabaseOperation::Unlock(C)).await.unwrap();
    settle().await;
    assert!(!second.is_finished());

    write(&fixture, A, false).await;
    let again = waiter(&fixture, A).await;
    assert!(second.is_finished() && !third.is_finished());
    let head = fixture.head().await;
    assert!(matches!(second.await.unwrap(), Ok(DatabaseResponse::Began { head: seen, .. }) if seen == head));

    // A refused commit releases the lock, too.
    let stale = Commit { holder: B, ..commit(Some(Version::default()), &filled([1], 1), 1) };
    assert!(matches!(fixture.send(stale).await, Err(Error::Conflict(_))));
    settle().await;
    assert!(third.is_finished() && !again.is_finished());
}

#[tokio::test(start_paused = true)]
async fn a_silent_holder_loses_the_lock_and_a_cancelled_waiter_its_place() {
    let fixture = Fixture::new();
    lock(&fixture, A).await.unwrap();
    waiter(&fixture, B).await.abort();
    settle().await;
    assert!(!write(&fixture, A, true).await);
    let renewed = Instant::now();
    lock(&fixture, C).await.unwrap();
    assert!(renewed.elapsed().abs_diff(LOCK_SILENCE) < Duration::from_millis(10));
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_tries_again_keeps_its_place() {
    let fixture = Fixture::new();
    lock(&fixture, A).await.unwrap();
    let second = waiter(&fixture, B).await;
    sleep(LOCK_WAIT / 2).await;
    write(&fixture, A, true).await;
    let third = waiter(&fixture, C).await;
    assert!(matches!(second.await.unwrap(), Err(Error::Conflict(_))));
    let second = waiter(&fixture, B).await;
    fixture.call(DatabaseOperation::Unlock(A)).await.unwrap();
    settle().await;
    assert!(second.is_finished() && !third.is_finished());
}

#[tokio::test(start_paused = true)]
async fn locks_and_waiters_are_bounded_in_each_namespace() {
    let fixture = Fixture::new();
    let (locks, space) = (&fixture.databases.locks, layout::space(&fixture.name));
    let (hostile, other): (Arc<str>, Arc<str>) = ("hostile".into(), "other".into());
    let acquire = async |namespace: &Arc<str>, space: &Arc<str>| {
        locks.writer(namespace, space, Id::random()).acquire().await
    };
    let is_refused = |result: &Result<(), Error>| matches!(result, Err(Error::Unavailable(_)));

    let mut waiters = Vec::new();
    for _ in 0..=MAX_WAITING {
        waiters.push(Box::pin(acquire(&hostile, &space)));
        let _ = futures::poll!(waiters.last_mut().unwrap());
    }
    assert!(is_refused(&acquire(&hostile, &space).await));
    for index in 1..MAX_LOCKS {
        acquire(&hostile, &Arc::from(index.to_string())).await.unwrap();
    }
    let further: Arc<str> = "further".into();
    assert!(is_refused(&acquire(&hostile, &further).await));
    acquire(&other, &space).await.unwrap();

    drop(waiters);
    sleep(Duration::from_mins(1)).await;
    acquire(&hostile, &further).await.unwrap();
}
