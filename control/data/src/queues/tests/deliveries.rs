use prometheus_client::{encoding::text::encode, registry::Registry};

use super::*;
use crate::queues::{QueueMetrics, dispatcher};

#[tokio::test]
async fn a_message_is_delivered_when_it_is_due_and_leaves_no_row() {
    let fixture = Fixture::new(QueueSpec::default()).await;
    let mut leader = fixture.leader();
    assert_eq!(leader.run().await, Idle { deadline: None, wants_messages: true });
    assert_eq!(fixture.row_count(), 0);

    fixture.execute(send(1, 60, None)).await.unwrap();
    assert_eq!(leader.run().await.deadline, Some(START + 60_000));
    assert_eq!(fixture.handlers.count(), 0);
    fixture.advance(60);
    leader.run().await;
    let delivery = fixture.handlers.respond(OK);
    assert_eq!(
        (delivery.path.as_str(), delivery.attempt, delivery.sent),
        ("/.naru/queues/shop.mail", 1, START)
    );
    assert_eq!(delivery.message.body.to_vec(), [1]);
    assert_eq!(leader.run().await.deadline, None);
    assert_eq!(fixture.row_count(), 0);
}

#[tokio::test]
async fn a_message_that_keeps_failing_is_kept_reported_and_can_be_retried() {
    let fixture = Fixture::new(limits(1, 2)).await;
    let mut leader = fixture.leader();
    fixture.send(1).await;
    for attempt in [1, 2] {
        leader.run().await;
        assert_eq!(fixture.handlers.respond(ERROR).attempt, attempt);
        leader.run().await;
        assert_eq!(fixture.handlers.count(), 0);
        fixture.advance(1);
    }
    assert_eq!(fixture.counts().await, (0, 1));
    let failed = fixture.failed(None).await;
    assert_eq!((failed[0].attempts, failed[0].last_error.as_deref()), (2, Some("status 500")));
    assert_eq!(fixture.failed(Some(id(1))).await, []);
    let event = || status::observe(&leader.context, &key()).event;
    assert!(event().unwrap().message.unwrap().contains("status 500"));

    assert_eq!(fixture.execute(QueueOperation::Retry(Some(id(2)))).await, Ok(QueueResponse::Count(0)));
    assert_eq!(fixture.execute(QueueOperation::Retry(None)).await, Ok(QueueResponse::Count(1)));
    fixture.set_spec(limits(1, 1)).await;
    leader.run().await;
    assert_eq!(fixture.handlers.respond(ERROR).attempt, 1);
    leader.run().await;

    // The next event waits for ten minutes, and the message is kept for 14 days.
    let has_event = || status::observe(&leader.context, &key()).event.is_some();
    assert!(!has_event());
    fixture.advance(14 * 86_400 - 1);
    assert!(has_event());
    fixture.queues.collect(&fixture.tenant).await.unwrap();
    assert_eq!(fixture.counts().await, (0, 1));
    fixture.advance(1);
    fixture.queues.collect(&fixture.tenant).await.unwrap();
    assert_eq!(fixture.row_count(), 0);
}

#[tokio::test]
async fn waiting_for_a_pod_uses_no_attempt_and_shows_in_the_status() {
    let fixture = Fixture::new(limits(1, 1)).await;
    let mut leader = fixture.leader();
    let reason = |leader: &Leader| leader.status().conditions[0].reason.clone();
    fixture.handlers.has_no_pod.store(true, SeqCst);
    fixture.send(1).await;
    leader.run().await;
    assert_eq!(reason(&leader), "NoReadyPod");

    fixture.handlers.has_no_pod.store(false, SeqCst);
    fixture.advance(5);
    leader.run().await;
    fixture.handlers.respond(DeliveryOutcome::Unreachable("connection refused".into()));
    leader.run().await;
    assert_eq!((reason(&leader).as_str(), fixture.handlers.count()), ("Unreachable", 0));

    fixture.advance(5);
    leader.run().await;
    assert_eq!(fixture.handlers.respond(OK).attempt, 1);
    leader.run().await;
    assert_eq!((reason(&leader).as_str(), fixture.counts().await), ("Ready", (0, 0)));
}

#[tokio::test]
async fn a_new_leader_counts_the_old_claims_and_a_late_response_changes_nothing() {
    let fixture = Fixture::new(limits(1, 10)).await;
    let (mut old, mut new) = (fixture.leader(), fixture.leader());
    fixture.send(1).await;
    old.run().await;
    fixture.send(2).await;
    assert_eq!(new.run().await, Idle { deadline: Some(START + 2000), wants_messages: false });
    assert_eq!(fixture.handlers.count(), 1);

    // The claim expires. The second message goes first, and then the first has its second attempt.
    fixture.advance(2);
    new.run().await;
    fixture.handlers.in_flight.lock().swap(0, 1);
    assert_eq!(fixture.handlers.respond(OK).message.id, id(2));
    fixture.advance(1);
    new.run().await;
    assert_eq!(fixture.handlers.respond(OK).attempt, 1);
    old.run().await;
    assert_eq!(fixture.counts().await, (1, 0));
    assert_eq!(fixture.handlers.respond(OK).attempt, 2);
    new.run().await;
    assert_eq!(fixture.row_count(), 0);
}

#[tokio::test]
async fn a_new_leader_frees_the_old_slots_long_before_their_timeout_and_keeps_its_own() {
    let fixture = Fixture::new(QueueSpec { timeout: Some("15m".into()), ..limits(1, 10) }).await;
    fixture.send(1).await;
    fixture.leader().run().await;
    assert_eq!(fixture.handlers.respond(OK).message.id, id(1));
    fixture.send(2).await;

    let mut new = fixture.leader();
    new.run().await;
    fixture.advance(1);
    new.run().await;
    assert_eq!(fixture.handlers.count(), 0);
    fixture.advance(1);
    new.run().await;
    assert_eq!(fixture.handlers.count(), 1);

    fixture.advance(14 * 60);
    assert_eq!(new.run().await, Idle { deadline: Some(START + 907_000), wants_messages: false });
    assert_eq!(fixture.handlers.count(), 1);
    assert_eq!(fixture.handlers.respond(OK).message.id, id(2));
    new.run().await;
    let repeated = fixture.handlers.respond(OK);
    assert_eq!((repeated.message.id, repeated.attempt), (id(1), 2));
}

#[tokio::test]
async fn a_namespace_waits_at_its_share_of_the_deliveries_and_leaves_the_rest() {
    let fixture = Fixture::new(QueueSpec::default()).await;
    let mut leader = fixture.leader();
    let pool = leader.context.bytes_in_flight.clone();
    let hold_all = |namespace: &str| {
        let share = pool.share(namespace);
        std::iter::from_fn(|| share.try_take(16 << 10).ok()).collect::<Vec<_>>()
    };
    let own = hold_all("default");
    fixture.send(1).await;
    leader.run().await;
    assert_eq!(fixture.handlers.count(), 0);

    let _hostile = ["a", "b", "c"].map(hold_all);
    drop(own);
    leader.run().await;
    assert_eq!(fixture.handlers.count(), 1);
}

#[tokio::test]
async fn a_suspended_queue_accepts_messages_and_an_unchanged_status_is_not_written() {
    let fixture = Fixture::new(QueueSpec { suspend: true, ..QueueSpec::default() }).await;
    let mut leader = fixture.leader();
    fixture.now.fetch_add(1, SeqCst);
    fixture.send(1).await;
    leader.run().await;
    let queue = status::observe(&leader.context, &key()).queue.unwrap();
    let stored = queue.status.as_ref().unwrap();
    assert_eq!((stored.backlog, stored.conditions[0].reason.as_str()), (1, "Suspended"));
    assert_eq!(fixture.handlers.count(), 0);
    fixture.store(Some(&queue)).await;
    fixture.advance(60);
    assert!(status::observe(&leader.context, &key()).queue.is_none());
}

#[tokio::test]
async fn the_dispatcher_follows_requests_and_objects_and_its_series_vanish() {
    async fn until(condition: impl Fn() -> bool) {
        let waiting = async {
            while !condition() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_mins(1), waiting).await.unwrap();
    }
    let fixture = Fixture::new(QueueSpec::default()).await;
    let (context, mut registry) = (fixture.context(&fixture.queues), Registry::default());
    QueueMetrics::register(&mut registry).follow(&context);
    let scrape = || {
        status::observe(&context, &key());
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        text
    };
    let term = tokio::spawn(dispatcher::run(context.clone()));
    until(|| scrape().contains(r#"naru_queue_backlog_messages{namespace="default",queue="shop.mail"} 0"#))
        .await;
    run_other_tasks().await;
    fixture.send(1).await;
    until(|| fixture.handlers.count() == 1).await;
    fixture.handlers.respond(OK);
    until(|| fixture.row_count() == 0).await;
    assert!(scrape().contains(r#"outcome="succeeded"} 1"#));

    fixture.store(None).await;
    until(|| context.roster.handle(&key()).is_none()).await;
    assert!(!scrape().contains(QUEUE));
    fixture.set_spec(QueueSpec::default()).await;
    until(|| scrape().contains(QUEUE)).await;
    term.abort();
    until(|| !scrape().contains(QUEUE)).await;
}

#[tokio::test]
async fn an_error_of_the_store_shows_in_the_status_while_it_lasts() {
    // Only the worker reads the claims. The status needs the schedules, too.
    for space in ["claims", "schedules"] {
        let fixture = Fixture::new(QueueSpec::default()).await;
        let mut leader = fixture.leader();
        let (space, mut batch) = (Arc::from(format!("queues/{QUEUE}/{space}")), fixture.tenant.batch());
        batch.put(&space, "damaged", "");
        fixture.rows.write(batch.clone()).await.unwrap();
        leader.worker.step().await.unwrap_err();
        assert_eq!(leader.status().conditions[0].reason, "Ready");

        fixture.advance(3);
        let error = leader.worker.step().await.unwrap_err();
        let shown = leader.status().conditions.remove(0);
        assert_eq!(
            (&*shown.status, &*shown.reason, shown.message),
            ("False", "StoreError", error.to_string())
        );

        batch.delete(&space, "damaged");
        fixture.rows.write(batch).await.unwrap();
        leader.run().await;
        assert_eq!(leader.status().conditions[0].reason, "Ready");
    }
}

#[tokio::test]
async fn a_status_that_keeps_being_rejected_causes_one_event() {
    let leader = Fixture::new(QueueSpec::default()).await.leader();
    let error = naru_model::ApiError::BadRequest("no statuses today".into());
    let reject = || status::rejection_event(&leader.context, &key(), &Queue::default(), &error);
    assert!(reject().is_none() && reject().is_none());
    assert!(reject().unwrap().message.unwrap().contains("no statuses today"));
    assert!(reject().is_none());
}
