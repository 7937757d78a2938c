//! Large transactions keep other writers away.

use super::*;

async fn reserve(fixture: &Fixture, large: &Commit) -> Result<DatabaseResponse, Error> {
    fixture.call(DatabaseOperation::Reserve { commit: large.id, parent: large.parent.unwrap() }).await
}

/// A database of one page, and the commit for which it is reserved.
async fn reserved() -> (Fixture, Commit) {
    let fixture = Fixture::new();
    let large = commit(Some(fixture.write(&filled([1], 1), 1).await), &filled([1], 2), 1);
    reserve(&fixture, &large).await.unwrap();
    (fixture, large)
}

async fn is_locked(fixture: &Fixture) -> bool {
    match fixture.try_write(&filled([1], 3), 1).await {
        Ok(_) => false,
        Err(Error::Locked(_)) => true,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn a_reservation_outlives_its_leader_and_ends_with_its_commit() {
    let (old, large) = reserved().await;
    let fixture = Fixture::leader_of(old.store().clone());
    let lock =
        || fixture.call(DatabaseOperation::Begin { since: Version::default(), lock: Some(Id::random()) });
    assert!(matches!(lock().await, Err(Error::Conflict(_))));
    for _ in 0..3 {
        fixture.advance(10_000);
        assert!(matches!(lock().await, Err(Error::Locked(_))) && is_locked(&fixture).await);
        reserve(&fixture, &large).await.unwrap();
    }
    let other = Commit { id: Id::random(), ..large.clone() };
    assert!(matches!(reserve(&fixture, &other).await, Err(Error::Locked(_))));
    assert_eq!(fixture.read(fixture.head().await.version).await, Some(filled([1], 1)));

    fixture.send(large.clone()).await.unwrap();
    assert!(matches!(reserve(&fixture, &large).await, Err(Error::Conflict(_))));
    assert!(!is_locked(&fixture).await);
}

#[tokio::test]
async fn a_reservation_ends_with_its_own_release_or_with_silence() {
    let (fixture, large) = reserved().await;
    for (commit, expected) in [(Id::random(), true), (large.id, false)] {
        fixture.call(DatabaseOperation::Release(commit)).await.unwrap();
        assert_eq!(is_locked(&fixture).await, expected);
    }

    let (fixture, large) = reserved().await;
    fixture.advance(21_000);
    assert!(!is_locked(&fixture).await);
    assert!(matches!(fixture.send(large).await, Err(Error::Conflict(_))));
}

#[tokio::test]
async fn a_waiting_writer_gets_the_lock_when_the_reservation_ends() {
    let (fixture, large) = reserved().await;
    let begin = DatabaseOperation::Begin { since: Version::default(), lock: Some(Id::random()) };
    let mut waiting = Box::pin(fixture.call(begin));
    assert!(futures::poll!(&mut waiting).is_pending());
    let committed = fixture.send(large).await.unwrap();
    assert!(matches!(waiting.await, Ok(DatabaseResponse::Began { head, .. }) if head == committed));
}
