use futures::FutureExt as _;

use super::*;
use crate::databases::retention::{HOUR, RECENT};

pub fn used(fixture: &Fixture) -> u64 {
    fixture.store().view().unwrap().namespace_usage(&fixture.tenant.uid).unwrap().bytes
}

/// A database of 20 pages, with a quota of this many times its size.
pub async fn with_quota(times: u64) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.write(&filled(1..=20, 0), 20).await;
    fixture.tenant.quota.namespace_bytes = times * used(&fixture);
    fixture
}

#[tokio::test]
async fn history_stays_within_its_budget_and_the_oldest_goes_first() {
    let fixture = with_quota(12).await;
    let mut versions = Vec::new();
    for value in 1..20 {
        versions.push(fixture.write(&filled(1..=20, value), 20).await);
        fixture.advance(HOUR);
        fixture.collect().await;
    }
    let kept = fixture.kept().await;
    assert!((4..=8).contains(&kept.len()) && versions.ends_with(&kept), "{kept:?}");
}

#[tokio::test]
async fn history_gives_way_to_the_writes_of_another_database() {
    let fixture = with_quota(6).await;
    for value in 1..4 {
        fixture.advance(HOUR);
        fixture.write(&filled(1..=20, value), 20).await;
    }
    let (other, before) = (fixture.database("other"), fixture.kept().await);
    let shortened = || fixture.databases.shortened.take().now_or_never();
    assert_eq!(shortened(), None);
    other.write(&filled(1..=50, 1), 50).await;
    assert_eq!(shortened(), Some(vec![(fixture.tenant.name.clone(), fixture.name.clone())]));
    assert_eq!(fixture.kept().await, before[1..]);

    // The namespace is almost full now, so the collector does not wait for a write to fail.
    fixture.advance(RECENT + 1);
    fixture.collect().await;
    assert_eq!(fixture.kept().await, before[2..]);
}

#[tokio::test]
async fn a_full_quota_allows_rewrites_and_deletions_within_a_bound() {
    let fixture = with_quota(1).await;
    let quota = fixture.tenant.quota.namespace_bytes;
    for value in 1..20 {
        let version = fixture.write(&filled(1..=10, value), 20).await;
        assert_eq!(fixture.read(version).await.unwrap().len(), 20);
        assert!(used(&fixture) <= 2 * quota);
    }
    let error = fixture.try_write(&filled(21..=30, 1), 30).await.unwrap_err();
    assert!(matches!(&error, Error::QuotaExceeded(text) if text.contains(&quota.to_string())), "{error}");

    fixture.call(DatabaseOperation::Delete).await.unwrap();
    fixture.database("next").write(&filled(1..=10, 1), 10).await;
    assert_eq!(fixture.usage(), Usage::default());
}
