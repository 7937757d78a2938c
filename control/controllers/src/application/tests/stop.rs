//! Stopped applications.

use naru_application::{queue::Queue, scales_to_zero};

use super::*;

const STOPPED: &str = "Stopped: it is stopped";

#[test]
fn a_stop_lasts_until_the_pods_have_exited_and_nothing_undoes_it() {
    let mut fixture = Fixture::with(json!({ "image": "v1", "scaleToZero": true }));
    fixture.cluster.pods_terminate_slowly = true;
    fixture.deploy(json!({ "image": "v1", "scaleToZero": true, "stopped": true }));
    let pod = fixture.pod_with("v1");
    assert_eq!(fixture.ready(), format!("Progressing: it is stopping: the pod {pod} has not exited"));
    fixture.cluster.report::<Pod>("default", &pod, |pod| {
        pod.status.get_or_insert_default().phase = Some("Succeeded".into());
    });
    fixture.is_node_paused = true;
    fixture.cluster.edit::<Deployment>("default", "web", |web| web.spec.replicas = Some(1));
    fixture.run();
    assert_eq!((fixture.ready().as_str(), fixture.stable().spec.replicas), (STOPPED, Some(0)));
    assert!(!scales_to_zero(&fixture.stable()));
    fixture.assert_at_rest();
}

#[test]
fn a_start_restores_the_canary_and_only_the_queues_that_were_running() {
    let queues = json!([{ "name": "mail" }, { "name": "paused" }]);
    let mut fixture = Fixture::with(json!({ "image": "v1", "queues": queues }));
    fixture.cluster.edit::<Queue>("default", "web.paused", |queue| queue.spec.suspend = true);
    for stopped in [false, true, false] {
        fixture.deploy(
            json!({ "image": "v2", "canary": { "percent": 10 }, "queues": queues, "stopped": stopped }),
        );
        let is_suspended = |name| fixture.cluster.get::<Queue>("default", name).spec.suspend;
        assert_eq!(["web.mail", "web.paused"].map(is_suspended), [stopped, true]);
        assert_eq!(fixture.serving().join(" "), if stopped { "" } else { "v1 v2" });
    }
    assert_eq!(fixture.canary_percent(), Some(10));
    fixture.assert_at_rest();
}

#[test]
fn a_new_version_is_tried_at_the_start_without_a_pod_of_the_old_one() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.deploy(json!({ "image": "v2", "stopped": true }));
    fixture.wait(1000);
    assert_eq!((fixture.ready().as_str(), fixture.pod_names().len()), (STOPPED, 0));
    fixture.apply(json!({ "image": "v2" }));
    fixture.run_checking(|fixture| assert_ne!(fixture.serving(), ["v1"]));
    assert_eq!(fixture.ready(), "Available: version 2 serves");

    fixture.deploy(json!({ "image": "crashes", "stopped": true }));
    fixture.deploy(json!({ "image": "crashes" }));
    assert_eq!(fixture.serving(), ["v2"]);
}
