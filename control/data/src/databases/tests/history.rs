use super::*;
use crate::databases::{
    edit::MAX_MARKS,
    layout::CATALOG,
    pins::MAX_PIN,
    retention::{HOUR, MINUTE, MONTH, RECENT},
};

/// The times in the collector's schedule.
fn schedule(fixture: &Fixture) -> Vec<u64> {
    let keys = layout::schedule_key(0, "")..layout::schedule_key(u64::MAX, "");
    let rows = fixture.store().view().unwrap().range(&fixture.tenant.uid, &CATALOG, keys).unwrap();
    rows.map(|row| layout::field(row.unwrap().key(), 0)).collect()
}

#[tokio::test]
async fn history_is_thinned_to_minutes_then_to_hours_and_marks() {
    let fixture = Fixture::new();
    // Three commits a minute, from 00:58:00 to 01:01:00.
    fixture.advance(58 * MINUTE);
    let mut versions = Vec::new();
    for value in 0..10 {
        versions.push(fixture.write(&filled([1, 2 + value], value), 11).await);
        if value == 3 {
            fixture.call(DatabaseOperation::Mark("before the migration".into())).await.unwrap();
        }
        fixture.advance(20_000);
    }
    let check = async |wait: u64, expected: &[u32]| {
        fixture.advance(wait);
        fixture.collect().await;
        let kept: Vec<_> = expected.iter().map(|index| versions[*index as usize]).collect();
        assert_eq!(fixture.kept().await, kept);
        for (index, version) in (0..).zip(&versions) {
            let content: Content = (0..=index).map(|value| (2 + value, value)).chain([(1, index)]).collect();
            assert_eq!(fixture.read(*version).await, expected.contains(&index).then_some(content));
        }
    };
    check(0, &[2, 3, 5, 6, 7, 8, 9]).await;
    check(HOUR, &[2, 3, 5, 8, 9]).await;
    assert_eq!(schedule(&fixture), [START + 59 * MINUTE + DAY], "it costs nothing until a version expires");
    check(DAY, &[3, 5, 9]).await;
    check(MONTH - DAY - 2 * HOUR, &[3, 5, 9]).await;
    check(2 * HOUR, &[9]).await;
    assert_eq!((fixture.usage().rows, schedule(&fixture).len()), (11, 0));
}

#[tokio::test]
async fn a_version_stays_while_it_is_read_but_not_for_ever() {
    let fixture = Fixture::new();
    let exported = fixture.write(&filled([1], 1), 1).await;
    fixture.write(&filled([1], 2), 1).await;
    let mut waited = 0;
    while let Some(content) = fixture.read(exported).await {
        assert_eq!(content, filled([1], 1));
        assert!(waited < MAX_PIN + 5 * MINUTE);
        fixture.advance(RECENT / 2);
        waited += RECENT / 2;
        fixture.collect().await;
    }
    assert!(waited >= MAX_PIN, "{waited}");
}

#[tokio::test]
async fn the_oldest_mark_gives_way() {
    let fixture = Fixture::new();
    let mut versions = Vec::new();
    for value in 0..MAX_MARKS as u32 + 2 {
        versions.push(fixture.write(&filled([1], value), 1).await);
        fixture.call(DatabaseOperation::Mark(value.to_string())).await.unwrap();
    }
    fixture.collect().await;
    assert_eq!(fixture.kept().await, versions, "all are recent");
    fixture.advance(RECENT + 1);
    fixture.collect().await;
    assert_eq!(fixture.kept().await, versions[2..]);
}

#[tokio::test]
async fn a_leader_whose_clock_was_ahead_does_not_hold_up_the_collection() {
    let wrong = Fixture::new();
    wrong.advance(1000 * DAY);
    wrong.write(&filled([1], 1), 1).await;
    wrong.write(&filled([1], 2), 1).await;
    let right = Fixture::leader_of(wrong.store().clone());
    right.write(&filled([1], 3), 1).await;
    right.write(&filled([1], 4), 1).await;
    right.advance(MONTH + DAY);
    right.collect().await;
    assert_eq!(right.usage().rows, 1);
}
