use naru_data_client::Record;

use super::*;
use crate::queues::export;

fn exported(fixture: &Fixture) -> Vec<Record> {
    let mut records = Vec::new();
    let mut emit = |record: Record| {
        records.push(record);
        Ok(())
    };
    export(&fixture.rows.local().unwrap(), "uid", &mut emit).unwrap();
    records
}

/// Message 1 has failed, message 2 is in flight, and message 3 waits.
async fn one_of_each() -> (Fixture, Leader) {
    let fixture = Fixture::new(limits(1, 1)).await;
    let mut leader = fixture.leader();
    for number in 1..=3 {
        fixture.send(number).await;
    }
    leader.run().await;
    fixture.handlers.respond(ERROR);
    leader.run().await;
    assert_eq!((fixture.counts().await, fixture.handlers.count()), ((2, 1), 1));
    (fixture, leader)
}

#[tokio::test]
async fn a_repeated_id_or_key_adds_no_message() {
    let (fixture, _leader) = one_of_each().await;
    for number in 1..=3 {
        fixture.send(number).await;
    }
    assert_eq!(fixture.counts().await, (2, 1));

    let accepted = |number| Ok(QueueResponse::Accepted(id(number)));
    assert_eq!(fixture.execute(send(4, 0, Some("order"))).await, accepted(4));
    fixture.advance(599);
    assert_eq!(fixture.execute(send(5, 0, Some("order"))).await, accepted(4));
    fixture.advance(1);
    assert_eq!(fixture.execute(send(6, 0, Some("order"))).await, accepted(6));
    fixture.queues.collect(&fixture.tenant).await.unwrap();
    assert_eq!(fixture.execute(send(7, 0, Some("order"))).await, accepted(6));
    assert_eq!(fixture.counts().await, (4, 1));

    let before = fixture.row_count();
    fixture.advance(600);
    fixture.queues.collect(&fixture.tenant).await.unwrap();
    assert_eq!(fixture.row_count(), before - 2);
}

#[tokio::test]
async fn messages_outlive_their_queue_until_they_are_purged() {
    let (fixture, mut leader) = one_of_each().await;
    fixture.store(None).await;
    assert_eq!(fixture.execute(send(4, 0, None)).await, Err(Error::NotFound("queue \"shop.mail\"".into())));
    fixture.queues.collect(&fixture.tenant).await.unwrap();
    assert_eq!(fixture.counts().await, (2, 1));

    for (only_failed, count) in [(true, 1), (true, 0), (false, 1), (false, 1), (false, 0)] {
        assert_eq!(
            fixture.execute(QueueOperation::Purge { only_failed }).await,
            Ok(QueueResponse::Count(count))
        );
    }
    // The outcome of a purged message does not bring it back.
    fixture.handlers.respond(ERROR);
    leader.run().await;
    assert_eq!(fixture.row_count(), 0);
}

#[tokio::test]
async fn an_import_of_an_export_has_every_message_once() {
    let (fixture, _leader) = one_of_each().await;
    let (records, restored) = (exported(&fixture), Fixture::new(QueueSpec::default()).await);
    restored.store(None).await;
    for record in records.iter().chain(&records) {
        let Record::Message { message, .. } = record else { panic!("{record:?}") };
        assert_eq!(restored.execute(QueueOperation::Import(message.clone())).await, Ok(QueueResponse::Done));
    }
    assert_eq!(restored.counts().await, (2, 1));
    let again = exported(&restored);
    assert!(records.iter().all(|record| again.contains(record)), "{again:?}");
}

#[tokio::test]
async fn a_full_quota_refuses_messages_and_stops_no_delivery() {
    let mut fixture = Fixture::new(limits(1, 1)).await;
    fixture.send(1).await;
    fixture.tenant.quota.namespace_bytes = 1;
    assert!(matches!(fixture.execute(send(2, 0, None)).await, Err(Error::QuotaExceeded(_))));
    let mut leader = fixture.leader();
    leader.run().await;
    fixture.handlers.respond(ERROR);
    leader.run().await;
    assert_eq!(fixture.counts().await, (0, 1));
}
