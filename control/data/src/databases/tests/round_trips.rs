use naru_data_client::Response;
use naru_guest_store::SMALL_BYTES;

use super::*;
use crate::{
    databases::{recent_pages, retention::RECENT},
    rows::encode,
};

#[tokio::test]
async fn a_lock_comes_with_the_changed_pages_that_fit_into_a_small_response() {
    let (fixture, holder) = (Fixture::new(), Id::random());
    let mut since = fixture.write(&filled(1..=40, 0), 40).await;
    for (written, attached) in [(3, 3), (32, 15), (33, 0)] {
        let next = fixture.write(&filled(1..=written, written), 40).await;
        let response = fixture.call(DatabaseOperation::Lock { since, holder }).await.unwrap();
        assert!(encode(&Response::Database(response.clone())).len() < SMALL_BYTES);
        let DatabaseResponse::Began { head, changed, pages } = response else { panic!("{response:?}") };
        assert_eq!((head.version, changed), (next, Some((1..=written).collect())));
        assert_eq!(content(&pages), filled(1..=attached, written));
        since = next;
    }
}

#[tokio::test]
async fn any_member_serves_the_recent_versions_that_it_has_applied() {
    let fixture = Fixture::new();
    let first = fixture.write(&filled([1], 1), 1).await;
    let lagging = fixture.store().view().unwrap();
    let second = fixture.write(&filled([1], 2), 1).await;
    let current = fixture.store().view().unwrap();
    for (view, version, age, expected) in [
        (&lagging, first, 0, Some(1)),
        (&lagging, second, 0, None),
        (&current, first, 0, Some(1)),
        (&current, first, RECENT / 2, None),
        (&current, second, RECENT / 2, Some(2)),
        (&current, Version { commit: Id::random(), ..second }, 0, None),
    ] {
        let pages =
            recent_pages(view.clone(), &fixture.tenant.uid, &fixture.name, version, vec![1], START + age);
        assert_eq!(pages.unwrap().map(|pages| content(&pages)[&1]), expected, "{version:?} {age}");
    }
}
