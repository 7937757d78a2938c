//! Canaries, and the order in which shares and objects change.

use k8s_openapi::api::{apps::v1::Deployment, core::v1::Service};
use serde_json::{Value, json};

use super::Fixture;

fn canary(image: &str, percent: i32) -> Value {
    json!({ "image": image, "program": "Stateless", "canary": { "percent": percent } })
}

fn plain(image: &str) -> Value {
    json!({ "image": image, "program": "Stateless" })
}

fn has_canary(fixture: &Fixture) -> bool {
    fixture.cluster.find::<Deployment>("default", "web-canary").is_some()
        && fixture.cluster.find::<Service>("default", "web-canary").is_some()
}

/// `v1` with `v2` as its canary at 30%.
fn with_canary() -> Fixture {
    let mut fixture = Fixture::with(plain("v1"));
    fixture.apply(canary("v2", 30));
    fixture.run_checking(|fixture| {
        assert!(fixture.canary_percent().is_none() || fixture.serving() == ["v1", "v2"]);
    });
    assert_eq!(fixture.ready(), "Available: version 1 serves, with version 2 as the canary");
    assert_eq!(fixture.status().canary_percent, Some(30));
    fixture
}

#[test]
fn a_promoted_canary_is_deleted_only_after_gateways_have_left_it() {
    let mut fixture = with_canary();
    fixture.deploy(canary("v2", 70));
    assert_eq!(fixture.canary_percent(), Some(70));

    fixture.apply(plain("v2"));
    fixture.run_checking(|fixture| {
        assert!(fixture.canary_percent() == Some(70) || fixture.serving() == ["v2", "v2"]);
    });
    assert!(fixture.canary_percent().is_none() && has_canary(&fixture));
    assert!(fixture.ready().starts_with("Progressing"));
    fixture.wait(2);
    assert!(!has_canary(&fixture));
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Good");
    assert_eq!(fixture.ready(), "Available: version 2 serves");
    fixture.assert_at_rest();
}

#[test]
fn the_stable_version_in_the_spec_removes_the_canary() {
    for spec in [plain("v1"), canary("v1", 30)] {
        let mut fixture = with_canary();
        fixture.deploy(spec);
        fixture.wait(2);
        assert_eq!(fixture.serving(), ["v1"]);
        assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Canary");
        assert_eq!(fixture.ready(), "Available: version 1 serves");
    }
}

#[test]
fn a_failed_canary_leaves_requests_where_they_went_before() {
    let mut fixture = with_canary();
    fixture.apply(canary("crashes", 90));
    fixture.run_checking(|fixture| assert_eq!(fixture.canary_percent(), Some(30)));
    assert_eq!(fixture.serving(), ["v1", "v2"]);
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Canary, 3 crashes Failed");
    assert!(fixture.ready().starts_with("VersionFailed"));

    let mut fixture = Fixture::with(plain("v1"));
    fixture.apply(canary("crashes", 90));
    fixture.run_checking(|fixture| assert_eq!(fixture.canary_percent(), None));
    assert!(!has_canary(&fixture) && fixture.ready().starts_with("VersionFailed"));
}

#[test]
fn a_canary_without_a_ready_pod_gets_no_requests() {
    let mut fixture = with_canary();
    let pod = fixture.pod_with("v2");
    for (is_ready, percent) in [(false, 0), (true, 30)] {
        fixture.cluster.set_ready("default", &pod, is_ready);
        fixture.run();
        assert_eq!(fixture.canary_percent(), Some(percent));
    }
}

#[test]
fn a_first_version_is_stable_even_with_a_canary_in_its_spec() {
    let fixture = Fixture::with(canary("v1", 10));
    assert_eq!(fixture.ready(), "Available: version 1 serves");
    assert!(!has_canary(&fixture));
}

#[test]
fn the_service_has_the_share_and_loses_it_before_the_canary_is_deleted() {
    for exposure in ["Public", "Private"] {
        let exposed = |mut spec: Value| {
            spec["expose"] = exposure.into();
            spec
        };
        let share = |fixture: &Fixture| {
            naru_application::canary_share::percent(&fixture.cluster.get::<Service>("default", "web"))
        };
        let mut fixture = Fixture::with(exposed(plain("v1")));
        fixture.deploy(exposed(canary("v2", 30)));
        assert_eq!((share(&fixture), fixture.status().canary_percent), (Some(30), Some(30)));
        fixture.deploy(exposed(plain("v1")));
        assert!(share(&fixture).is_none() && has_canary(&fixture));
        fixture.wait(2);
        assert!(!has_canary(&fixture));
        fixture.assert_at_rest();
    }
}
