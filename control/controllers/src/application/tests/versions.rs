//! Rollouts on the stable track.

use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Node, Pod},
};
use naru_application::Application;
use serde_json::json;

use super::{APPLICATIONS, Fixture, from, key};
use crate::framework::Cache;

fn idle_timeout(fixture: &Fixture) -> String {
    fixture.stable().metadata.annotations.as_ref().unwrap()[naru_model::sleep::IDLE_TIMEOUT].clone()
}

#[test]
fn a_new_version_replaces_the_old_one_without_a_gap_and_then_costs_nothing() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    assert_eq!(fixture.ready(), "Available: version 1 serves");
    assert_eq!(fixture.status().url.as_deref(), Some("http://web.localhost:8800"));

    fixture.apply(json!({ "image": "v2" }));
    fixture.run_checking(|fixture| {
        assert!(!fixture.serving().is_empty());
        assert!(!fixture.ready().starts_with("Available") || fixture.serving() == ["v2"]);
    });
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Good");
    assert_eq!((fixture.status().version, fixture.status().ready_replicas), (Some(2), 1));
    fixture.assert_at_rest();

    fixture.deploy(json!({ "image": "v1" }));
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Reverted, 3 v1 Good");
}

#[test]
fn the_annotation_of_an_earlier_rollback_becomes_a_state() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.deploy(json!({ "image": "v2" }));
    fixture.deploy(json!({ "image": "v3" }));
    let second = fixture.status().record(2).unwrap().time.as_ref().unwrap().0.as_second();
    // The first entry is that of another application, from which the manifest was copied.
    let reverted = json!(["1@7", format!("2@{second}")]).to_string();
    fixture.cluster.edit::<Application>("default", "web", |application| {
        application.metadata.annotations =
            Some([(naru_application::names::REVERTED.into(), reverted)].into());
    });
    fixture.run();
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Reverted, 3 v3 Good");
    fixture.assert_at_rest();
}

#[test]
fn a_version_that_exits_is_withdrawn_and_not_tried_again() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    let pods = fixture.pod_names();
    fixture.deploy(json!({ "image": "crashes" }));
    let failure = "version 2 did not start: it exited with code 1 (Error): token wrong";
    assert_eq!(fixture.ready(), format!("VersionFailed: {failure}; version 1 serves instead"));
    assert_eq!(fixture.status().record(2).unwrap().log.as_deref(), Some("hello\ntoken wrong"));
    assert_eq!(fixture.pod_names(), pods);
    assert!(fixture.has_event("VersionFailed"));
    fixture.assert_at_rest();

    fixture.deploy(json!({ "image": "v1" }));
    assert_eq!(fixture.history(), "1 v1 Good, 2 crashes Failed");
    assert_eq!(fixture.ready(), "Available: version 1 serves");
}

#[test]
fn a_plan_may_stop_after_any_stage() {
    for stages in [1, 2] {
        let mut fixture = Fixture::with(json!({ "image": "v1" }));
        for image in ["crashes", "v3"] {
            fixture.apply(json!({ "image": image }));
            for _ in 0..60 {
                let mut plan = fixture.cluster.plan(&APPLICATIONS, &key());
                plan.stages.truncate(stages);
                fixture.cluster.carry_out(&plan);
                fixture.run_others();
                assert!(!fixture.serving().is_empty());
            }
        }
        assert_eq!(fixture.history(), "1 v1 Good, 2 crashes Failed, 3 v3 Good");
    }
}

#[test]
fn a_failed_health_check_is_reported_with_its_status() {
    let mut fixture = Fixture::with(json!({ "image": "hangs", "healthPath": "/up" }));
    let event: k8s_openapi::api::core::v1::Event = from(json!({
        "metadata": { "namespace": "default", "name": format!("{}.1", fixture.pod_with("hangs")) },
        "involvedObject": {}, "reason": "Unhealthy", "message": "statuscode: 400",
    }));
    fixture.cluster.add(event);
    fixture.wait(180);
    assert!(
        fixture.ready().contains("/up did not respond with success (statuscode: 400)"),
        "{}",
        fixture.ready()
    );
}

#[test]
fn a_sleeping_application_stays_awake_until_a_hanging_version_has_missed_its_deadline() {
    let mut fixture = Fixture::with(json!({ "image": "v1", "idleTimeout": "15s" }));
    fixture.cluster.edit::<Deployment>("default", "web", |stable| stable.spec.replicas = Some(0));
    fixture.run_checking(|fixture| assert!(fixture.ready().starts_with("Available")));
    assert!(fixture.pod_names().is_empty());

    fixture.deploy(json!({ "image": "hangs", "idleTimeout": "15s" }));
    fixture.wait(179);
    assert_eq!(fixture.ready(), "Progressing: version 2 is starting");
    assert_eq!((fixture.serving(), idle_timeout(&fixture)), (vec!["v1".to_owned()], "1h".to_owned()));
    fixture.wait(1);
    assert!(
        fixture.ready().contains("it was not ready within 180s: nothing listened"),
        "{}",
        fixture.ready()
    );
    assert_eq!((fixture.pod_names().len(), idle_timeout(&fixture)), (1, "15s".to_owned()));
}

#[test]
fn only_a_version_with_new_migrations_has_ten_minutes() {
    for (migrations, seconds) in [("old", 180), ("new", 600)] {
        let mut fixture = Fixture::with(json!({ "image": "v1", "migrations": "old" }));
        fixture.deploy(json!({ "image": "hangs", "migrations": migrations }));
        fixture.wait(seconds);
        assert!(fixture.ready().contains(&format!("not ready within {seconds}s")), "{}", fixture.ready());
    }
}

#[test]
fn a_jump_of_the_clock_neither_ends_nor_prolongs_a_trial() {
    for jump in [86_400, -86_400] {
        let mut fixture = Fixture::with(json!({ "image": "v1" }));
        fixture.deploy(json!({ "image": "hangs" }));
        fixture.cluster.jump(jump);
        fixture.wait(170);
        assert_eq!(fixture.history(), "1 v1 Good, 2 hangs Starting", "{jump}");
        fixture.wait(10);
        assert!(fixture.ready().contains("not ready within 180s"), "{}", fixture.ready());
    }
}

#[test]
fn a_version_that_was_never_ready_is_never_good() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.deploy(json!({ "image": "hangs" }));
    fixture.deploy(json!({ "image": "v3", "replicas": 0 }));
    assert_eq!(fixture.history(), "1 v1 Good, 2 hangs Superseded, 3 v3 Starting");
    fixture.wait(1000);
    fixture.deploy(json!({ "image": "v3", "replicas": 2 }));
    assert_eq!(fixture.history(), "1 v1 Good, 2 hangs Superseded, 3 v3 Good");
}

#[test]
fn a_first_version_keeps_trying() {
    let mut fixture = Fixture::with(json!({ "image": "crashes" }));
    assert!(
        fixture.ready().starts_with("VersionFailed") && fixture.ready().ends_with("no version serves yet")
    );
    fixture.cluster.make_all_ready();
    fixture.run();
    assert_eq!(fixture.history(), "1 crashes Good");
    assert_eq!(fixture.ready(), "Available: version 1 serves");
}

#[test]
fn a_pod_of_an_earlier_attempt_is_replaced_and_fails_nothing() {
    let mut fixture = Fixture::with(json!({ "image": "hangs" }));
    let stale = fixture.pod_with("hangs");
    fixture.set_container_state(&stale, json!({ "waiting": { "reason": "ImagePullBackOff" } }));
    fixture.run();
    fixture.deploy(json!({ "image": "hangs", "commit": "pushed" }));
    assert_eq!(fixture.history(), "1 hangs Failed, 2 hangs Starting");
    assert_ne!(fixture.pod_with("hangs"), stale);
}

#[test]
fn time_without_a_node_or_a_leader_does_not_count() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.deploy(json!({ "image": "hangs" }));

    // A new leader begins with a new cache.
    fixture.cluster.advance(1000);
    let mut cache = Cache::default();
    cache.follow(&naru_kinds::builtin());
    let old = std::mem::replace(&mut fixture.cluster.cache, cache);
    for key in old.keys() {
        fixture.cluster.cache.put(old.entry(key).unwrap().clone(), fixture.cluster.now);
    }
    fixture.run();
    assert_eq!(fixture.ready(), "Progressing: version 2 is starting");

    let lost = json!({ "conditions": [{ "type": "Ready", "status": "Unknown" }] });
    fixture.cluster.add::<Node>(from(json!({ "metadata": { "name": "amber" }, "status": lost })));
    let pod = fixture.pod_with("hangs");
    fixture
        .cluster
        .edit::<Pod>("default", &pod, |pod| pod.spec.as_mut().unwrap().node_name = Some("amber".into()));
    fixture.wait(1000);
    assert_eq!(fixture.ready(), "Progressing: version 2 is starting: its node amber does not respond");
}

#[test]
fn a_pod_that_fits_nowhere_fails_its_version_soon() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    let ready = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });
    fixture.cluster.add::<Node>(from(json!({ "metadata": { "name": "amber" }, "status": ready })));
    fixture.deploy(json!({ "image": "hangs" }));
    let (pod, now) = (fixture.pod_with("hangs"), fixture.cluster.now.to_string());
    let full = json!({
        "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "full", "lastTransitionTime": now,
    });
    fixture.cluster.report::<Pod>("default", &pod, |pod| {
        pod.status.as_mut().unwrap().conditions = Some(vec![from(full)]);
    });
    fixture.wait(19);
    assert_eq!(fixture.ready(), "Progressing: version 2 is starting: full");
    fixture.wait(1);
    assert_eq!(fixture.ready(), "VersionFailed: version 2 did not start: full; version 1 serves instead");
}

#[test]
fn failures_do_not_push_good_versions_out_of_the_history() {
    let mut fixture = Fixture::new();
    for number in 1..=20 {
        let image = if number <= 8 { "good" } else { "crashes" };
        fixture.deploy(json!({ "image": image, "restartedAt": number.to_string() }));
    }
    let numbers: Vec<_> = fixture.status().history.iter().map(|record| record.number).collect();
    assert_eq!(numbers, [3, 4, 5, 6, 7, 8, 15, 16, 17, 18, 19, 20]);
}

#[test]
fn a_version_from_before_the_default_seccomp_profile_keeps_its_pods_and_only_a_new_one_gets_it() {
    let is_confined =
        |fixture: &Fixture| naru_application::seccomp::has_default(&fixture.stable().spec.template);
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    assert!(is_confined(&fixture));
    fixture.cluster.report::<naru_application::Application>("default", "web", |application| {
        application.status.as_mut().unwrap().history[0].default_seccomp = false;
    });
    fixture.run();
    for (spec, expected) in [
        (json!({ "image": "crashes" }), false),
        (json!({ "image": "v1", "restartedAt": "noon" }), false),
        (json!({ "image": "v2" }), true),
        (json!({ "image": "v1" }), false),
    ] {
        fixture.deploy(spec.clone());
        assert_eq!(is_confined(&fixture), expected, "{spec}");
    }
}

#[test]
fn pods_with_the_requests_of_an_earlier_release_stay_until_their_secrets_change() {
    let requests = |fixture: &Fixture| {
        json!(fixture.stable().spec.template)["spec"]["containers"][0]["resources"]["requests"].clone()
    };
    let mut fixture = Fixture::new();
    // With a minimum, the template is that of the earlier release.
    fixture.cluster.add(from::<k8s_openapi::api::core::v1::LimitRange>(json!({
        "metadata": { "namespace": "default", "name": "bounds" },
        "spec": { "limits": [{ "type": "Container", "min": { "cpu": "1m", "memory": "1" } }] },
    })));
    fixture
        .deploy(json!({ "image": "v1", "program": "Stateless", "limits": { "cpu": "1", "memory": "64Mi" } }));
    fixture
        .cluster
        .edit::<k8s_openapi::api::core::v1::LimitRange>("default", "bounds", |range| range.spec = None);
    fixture.has_timer = true;
    fixture.run();
    assert_eq!(requests(&fixture), json!({ "cpu": "10m", "memory": "1Mi" }));
    fixture.set_token("new");
    fixture.run();
    assert_eq!(requests(&fixture), json!({ "cpu": "0", "memory": "256Ki" }));
}
