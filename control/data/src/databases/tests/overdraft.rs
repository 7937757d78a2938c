//! Imports, restores and large transactions at a full quota, and the marks of their neighbours.

use naru_data_client::blobs::BlobOperation;

use super::{quota::used, *};
use crate::{
    databases::{loans::LOAN_TERM, retention::MINUTE},
    rows::credit,
};

/// The bytes of the quota that [`full`] leaves.
const FREE_BYTES: u64 = 5000;

impl Fixture {
    /// Stages the pages up to `page_count`, in parts of ten.
    async fn staged(&self, parent: Option<Version>, page_count: u32, value: u32) -> Result<Commit, Error> {
        let commit = Commit { parts: page_count / 10, ..commit(parent, &Content::new(), page_count) };
        if let Some(parent) = parent {
            self.call(DatabaseOperation::Reserve { commit: commit.id, parent }).await?;
        }
        for part in 0..commit.parts {
            self.stage(&commit, part, &filled(10 * part + 1..=10 * part + 10, value)).await?;
        }
        Ok(commit)
    }

    async fn import(&self, page_count: u32, value: u32) -> Result<Version, Error> {
        Ok(self.send(self.staged(None, page_count, value).await?).await?.version)
    }

    async fn restore(&self, version: Version, to: Option<&Self>) -> Result<Version, Error> {
        let (commit, to) = (Id::random(), to.map(|to| to.name.clone()));
        loop {
            let restore = DatabaseOperation::Restore { commit, version, to: to.clone() };
            if let DatabaseResponse::Committed { head, .. } = self.call(restore).await? {
                return Ok(head.version);
            }
        }
    }

    async fn wait(&self, millis: u64) {
        self.advance(millis);
        self.collect().await;
    }
}

/// A database of 40 pages, and one of 10 with two marked versions. They fill the quota, or else the cluster's limit.
async fn full(is_cluster: bool) -> (Fixture, Fixture) {
    let mut shop = Fixture::new();
    for value in 0..3 {
        shop.database("blog").import(10, value).await.unwrap();
    }
    shop.import(40, 1).await.unwrap();
    shop.wait(2 * MINUTE).await;
    let (bytes, quota) = (used(&shop) + FREE_BYTES, &mut shop.tenant.quota);
    *(if is_cluster { &mut quota.total_bytes } else { &mut quota.namespace_bytes }) = bytes;
    (shop.clone(), shop.database("blog"))
}

#[track_caller]
fn expect_refusal<T: std::fmt::Debug>(result: Result<T, Error>, reason: &str) {
    assert!(matches!(&result, Err(Error::QuotaExceeded(text)) if text.contains(reason)), "{result:?}");
}

#[tokio::test]
async fn a_full_database_is_replaced_and_restored_and_repays_with_its_own_history() {
    for (is_cluster, is_migration) in [(false, false), (false, true), (true, false)] {
        let (shop, blog) = full(is_cluster).await;
        let (good, marks, before) = (shop.head().await.version, blog.kept().await, used(&shop));
        shop.call(DatabaseOperation::Mark("before".into())).await.unwrap();
        let commit = shop.staged(is_migration.then_some(good), 40, 2).await.unwrap();
        let bad = shop.send(commit).await.unwrap().version;
        shop.wait(LOAN_TERM / 2).await;
        blog.write(&filled([11], 1), 11).await;

        let restored = shop.restore(good, None).await.unwrap();
        shop.wait(LOAN_TERM).await;
        assert_eq!(shop.kept().await, [bad, restored], "the loan covers one version");
        shop.wait(1).await;
        assert_eq!(shop.read(restored).await, Some(filled(1..=40, 1)));
        assert!(used(&shop) <= before + FREE_BYTES);
        assert_eq!(credit(&shop.store().view().unwrap(), &shop.tenant.uid), Ok(0));
        assert_eq!(blog.kept().await[..2], marks[..2]);
    }
}

#[tokio::test]
async fn a_loan_ends_with_its_database() {
    let (shop, _) = full(false).await;
    let lent = || credit(&shop.store().view().unwrap(), &shop.tenant.uid).unwrap();
    shop.import(40, 2).await.unwrap();
    assert!(lent() > 0);
    shop.call(DatabaseOperation::Delete).await.unwrap();
    assert_eq!(lent(), 0);
}

#[tokio::test]
async fn a_change_that_cannot_fit_is_refused_and_deletes_nothing() {
    let (shop, blog) = full(false).await;
    let (good, copy) = (shop.head().await.version, shop.database("copy"));
    let before = (shop.usage(), blog.usage());
    expect_refusal(shop.import(60, 2).await, "data quota of");
    let larger = Commit {
        pages: pages(&filled(41..=50, 2)),
        page_count: 50,
        ..shop.staged(None, 40, 2).await.unwrap()
    };
    expect_refusal(shop.send(larger).await, "data quota of");
    expect_refusal(shop.restore(good, Some(&copy)).await, "data quota of");
    assert_eq!((shop.usage(), blog.usage()), before);
    copy.write(&filled([1], 1), 1).await;
}

#[tokio::test]
async fn a_mark_gives_way_only_to_its_own_database() {
    let (shop, blog) = full(false).await;
    let marks = blog.kept().await;
    expect_refusal(shop.try_write(&filled(41..=45, 1), 45).await, "data quota of");
    shop.blob(BlobOperation::CreateContainer { container: "c".into(), created: None }).await.unwrap();
    expect_refusal(shop.finish(Id::random(), 0, 10_000).await, "data quota of");
    for value in 0..4 {
        shop.write(&filled(1..=40, value), 40).await;
    }
    shop.wait(2 * DAY).await;
    assert_eq!(blog.kept().await, marks);
    blog.write(&filled(11..=15, 1), 15).await;
    assert!(!blog.kept().await.contains(&marks[0]));
}

#[tokio::test]
async fn one_change_at_a_time_overdraws_and_others_keep_their_space() {
    let (shop, blog) = full(false).await;
    let commit = shop.staged(None, 40, 2).await.unwrap();
    expect_refusal(blog.import(30, 3).await, "at a time");
    shop.advance(10_000);
    shop.database("new").write(&filled([1], 1), 1).await;
    shop.send(commit).await.unwrap();
    blog.import(10, 3).await.unwrap();
    shop.wait(MINUTE).await;
    assert_eq!((shop.kept().await.len(), blog.kept().await.len()), (2, 4));
}

#[tokio::test]
async fn repeated_or_abandoned_overdrafts_gain_no_space() {
    let (shop, _) = full(false).await;
    let (quota, size) = (shop.tenant.quota.namespace_bytes, shop.usage().bytes);
    for value in 2..8 {
        shop.import(40, value).await.unwrap();
        assert!(used(&shop) < quota + 2 * size + FREE_BYTES);
        expect_refusal(shop.try_write(&filled(41..=50, 1), 50).await, "data quota of");
    }
    let parent = Some(shop.head().await.version);
    for _ in 0..6 {
        drop(shop.staged(parent, 40, 9).await);
        let database = super::model::load(&shop);
        shop.call(DatabaseOperation::Release(database.state.reservation.unwrap().commit)).await.unwrap();
        assert!(used(&shop) < quota + 2 * size + 3 * FREE_BYTES);
    }
    shop.call(DatabaseOperation::Delete).await.unwrap();
    shop.wait(2 * MINUTE).await;
    expect_refusal(shop.try_write(&filled(1..=50, 1), 50).await, "data quota of");
}
