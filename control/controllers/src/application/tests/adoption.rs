//! Objects that are older than the history.

use k8s_openapi::api::apps::v1::Deployment;
use naru_application::{Application, ApplicationSpec, TemplateContext, names::Track, pod_template};
use serde_json::json;

use super::{Fixture, from, web};

/// Adds the Deployment that `kubectl delete --cascade=orphan` leaves of an Application.
fn add_orphan(fixture: &mut Fixture, image: &str) {
    let (spec, track) = (from::<ApplicationSpec>(json!({ "image": image })), Track::Stable);
    let template = pod_template(&web(), &spec, &spec.version, track, &TemplateContext::default()).unwrap();
    let mut deployment = naru_application::deployment(&web(), &spec, &spec.version, track, template, None);
    deployment.spec.progress_deadline_seconds = Some(600);
    fixture.cluster.add(deployment);
    fixture.run();
}

#[test]
fn an_application_that_is_created_again_keeps_its_pods() {
    let mut fixture = Fixture::new();
    add_orphan(&mut fixture, "v1");
    let pods = fixture.pod_names();
    fixture.deploy(json!({ "image": "v1" }));
    assert_eq!((fixture.history(), fixture.pod_names()), ("1 v1 Good".to_owned(), pods));
    assert_eq!(fixture.stable().metadata.owner_references.as_ref().unwrap()[0].kind, "Application");
    fixture.assert_at_rest();
}

#[test]
fn the_version_of_an_unfinished_rollout_is_not_adopted_as_good() {
    let mut fixture = Fixture::new();
    add_orphan(&mut fixture, "v1");
    fixture.cluster.edit::<Deployment>("default", "web", |stable| {
        stable.spec.template.spec.as_mut().unwrap().containers[0].image = Some("hangs".into());
    });
    fixture.run();
    fixture.deploy(json!({ "image": "crashes" }));
    assert_eq!(fixture.history(), "1 v1 Good, 2 crashes Failed");
    assert_eq!(fixture.serving(), ["v1"]);
}

#[test]
fn a_lost_status_changes_no_pod_and_no_share() {
    let mut fixture = Fixture::new();
    fixture.set_token("right");
    let env = json!({ "A": "$(B)" });
    fixture.deploy(json!({ "image": "v1", "env": env, "limits": { "cpu": "1" } }));
    // The API's default, with which Deployments report their progress.
    let with_deadline = |deployment: &mut Deployment| deployment.spec.progress_deadline_seconds = Some(600);
    fixture.cluster.edit::<Deployment>("default", "web", with_deadline);
    fixture.deploy(json!({ "image": "v2", "commit": "abc", "canary": { "percent": 30 } }));
    fixture.cluster.edit::<Deployment>("default", "web-canary", with_deadline);
    fixture.run();
    let (pods, history) = (fixture.pod_names(), fixture.history());

    fixture.cluster.report::<Application>("default", "web", |application| {
        application.status = Some(Default::default());
    });
    fixture.run_checking(|fixture| assert_eq!(fixture.canary_percent(), Some(30)));
    assert_eq!((fixture.pod_names(), fixture.history()), (pods, history));
    assert_eq!(json!(fixture.status().record(1).unwrap().version.env), env);
}
