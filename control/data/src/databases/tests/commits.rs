use naru_data_client::Record;

use super::*;
use crate::databases::{
    changes::MAX_DRAFTS,
    export,
    retention::{DRAFT_SILENCE, RECENT},
};

#[tokio::test]
async fn a_repeated_commit_gets_its_first_outcome_until_that_is_forgotten() {
    let fixture = Fixture::new();
    let parent = Some(fixture.write(&filled([1], 1), 1).await);
    let (winner, loser) = (commit(parent, &filled([1], 2), 1), commit(parent, &filled([1], 3), 1));
    let head = fixture.send(winner.clone()).await.unwrap();
    fixture.write(&filled([1, 2], 4), 2).await;

    let next_leader = Fixture::leader_of(fixture.store().clone());
    next_leader.advance(RECENT);
    next_leader.collect().await;
    assert_eq!(next_leader.send(winner.clone()).await, Ok(head));
    assert!(matches!(next_leader.send(loser).await, Err(Error::Conflict(_))));

    next_leader.advance(1);
    next_leader.collect().await;
    assert_eq!(next_leader.send(winner).await, Err(Error::OutcomeUnknown));
}

#[tokio::test]
async fn no_delayed_commit_or_import_revives_a_deleted_database() {
    let fixture = Fixture::new();
    let (first, import) =
        (commit(Some(Version::default()), &filled([1], 1), 1), commit(None, &filled([1], 2), 1));
    fixture.send(first.clone()).await.unwrap();
    let imported = fixture.send(import.clone()).await.unwrap();
    fixture.call(DatabaseOperation::Delete).await.unwrap();
    assert_eq!(fixture.read(imported.version).await, None);
    fixture.advance(100 * DAY);
    fixture.collect().await;
    assert_eq!(fixture.usage(), Usage::default());

    assert_eq!(fixture.send(first).await, Err(Error::OutcomeUnknown));
    assert_eq!(fixture.send(import).await, Ok(imported));
    let head = fixture.head().await;
    assert!(head.page_count == 0 && head.lineage != imported.lineage, "{head:?}");
    assert_eq!(fixture.databases.list(&fixture.tenant, None).await, Ok(Vec::new()));
}

#[tokio::test]
async fn truncated_pages_do_not_return() {
    let fixture = Fixture::new();
    let large = fixture.write(&filled(1..=30, 1), 30).await;
    fixture.write(&filled([1], 2), 2).await;
    let regrown = fixture.write(&filled([30], 3), 30).await;
    assert_eq!(fixture.read(regrown).await, Some([(1, 2), (2, 1), (30, 3)].into()));
    assert_eq!(fixture.read(large).await, Some(filled(1..=30, 1)));
    assert_eq!(fixture.begin(large).await.1, Some([1].into_iter().chain(3..=30).collect()));

    fixture.advance(RECENT + 1);
    fixture.collect().await;
    assert_eq!(fixture.usage().rows, 3);
}

#[tokio::test]
async fn abandoned_parts_block_nobody_and_are_collected() {
    let fixture = Fixture::new();
    let parent = Some(fixture.write(&filled([1], 1), 1).await);
    let large = || Commit { parts: 1, ..commit(parent, &Content::new(), 20) };
    let oldest = large();
    fixture.stage(&oldest, 0, &filled(1..=20, 2)).await.unwrap();
    fixture.advance(1);
    for _ in 1..MAX_DRAFTS {
        fixture.stage(&large(), 0, &filled(1..=20, 2)).await.unwrap();
    }
    let newest = large();
    assert!(matches!(fixture.stage(&newest, 0, &filled([20], 3)).await, Err(Error::Unavailable(_))));
    fixture.advance(DRAFT_SILENCE);
    fixture.stage(&newest, 0, &filled([20], 3)).await.unwrap();
    assert!(matches!(fixture.send(oldest).await, Err(Error::Expired(_))));

    let head = fixture.send(newest).await.unwrap();
    assert_eq!(fixture.read(head.version).await, Some([(1, 1), (20, 3)].into()));
    fixture.advance(RECENT + 1);
    fixture.collect().await;
    assert_eq!(fixture.usage().rows, 2);
}

#[tokio::test]
async fn a_restore_keeps_writers_away_stores_only_the_differences_and_can_be_undone() {
    let fixture = Fixture::new();
    let good = fixture.write(&filled(1..=20, 1), 20).await;
    let restore = DatabaseOperation::Restore { commit: Id::random(), version: good, to: None };
    fixture.write(&filled([1], 5), 20).await;
    let before = fixture.usage().bytes;
    let progress = fixture.call(restore.clone()).await;
    assert_eq!(progress, Ok(DatabaseResponse::Progress { done_pages: 10, total_pages: 20 }));
    assert!(matches!(fixture.try_write(&filled([1], 6), 20).await, Err(Error::Locked(_))));
    let (response, head) = (fixture.call(restore).await, fixture.head().await);
    assert_eq!(response, Ok(DatabaseResponse::Committed { head, is_contended: false }));
    assert!(fixture.usage().bytes < before / 10 * 11);
    assert_ne!(head.lineage, Id::default());
    assert_eq!(fixture.read(head.version).await, Some(filled(1..=20, 1)));

    fixture.advance(2 * DAY);
    fixture.collect().await;
    let undo = fixture.history(Some(head.version.number)).await.remove(0);
    assert_eq!(undo.reason.as_deref(), Some("before the restore of version 1"));
    assert_eq!(fixture.read(undo.version).await.unwrap()[&1], 5);
}

#[tokio::test]
async fn the_list_and_the_export_have_the_heads_that_have_pages() {
    let fixture = Fixture::new();
    fixture.write(&filled(1..=3, 1), 3).await;
    fixture.write(&filled([2], 2), 2).await;
    let (deleted, staged) = (fixture.database("deleted"), fixture.database("staged"));
    deleted.write(&filled([1], 1), 1).await;
    deleted.call(DatabaseOperation::Delete).await.unwrap();
    staged.stage(&commit(None, &Content::new(), 1), 0, &filled([1], 1)).await.unwrap();
    staged.call(DatabaseOperation::Mark("empty".into())).await.unwrap();
    assert_eq!(staged.history(None).await, []);

    let list = async |owner: &str| fixture.databases.list(&fixture.tenant, Some(owner.into())).await.unwrap();
    let listed: Vec<_> =
        list("shop").await.into_iter().map(|found| (found.name, found.stored_bytes)).collect();
    assert_eq!(listed, [(fixture.name.clone(), fixture.usage().bytes)]);
    assert_eq!(list("sho").await, []);

    let mut records = Vec::new();
    let mut emit = |record| {
        records.push(record);
        Ok(())
    };
    export(&fixture.store().view().unwrap(), &fixture.tenant.uid, &mut emit).unwrap();
    let header = Record::Database { name: fixture.name.clone(), page_count: 2 };
    assert_eq!(records, [header, Record::Pages(pages(&[(1, 1), (2, 2)].into())), Record::End]);
}
