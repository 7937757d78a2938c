//! Objects that are older than the history.

use k8s_openapi::api::{apps::v1::Deployment, core::v1::Secret};
use naru_application::{
    Application, ApplicationSpec, TemplateContext, adopted_spec, names::Track, pod_template,
};
use serde_json::json;

use super::{Fixture, from, web};

/// Adds a Deployment as an earlier release made it. With `token`, it has that secret from a Secret of its own.
fn add_earlier(fixture: &mut Fixture, track: Track, image: &str, token: Option<(&str, &str)>) {
    let spec: ApplicationSpec = from(json!({ "image": image }));
    let mut template =
        pod_template(&web(), &spec, &spec.version, track, &TemplateContext::default()).unwrap();
    naru_application::remove_data_store(&mut template);
    let container = &mut template.spec.as_mut().unwrap().containers[0];
    container.termination_message_policy = Some("File".into());
    if let Some((secret, value)) = token {
        let source = json!({ "secretKeyRef": { "name": secret, "key": "TOKEN" } });
        container.env = Some(vec![from(json!({ "name": "TOKEN", "valueFrom": source }))]);
        let data = Some([("TOKEN".to_owned(), k8s_openapi::ByteString(value.into()))].into());
        fixture.cluster.add(Secret { metadata: web().metadata(secret), data, ..Secret::default() });
    }
    let mut deployment = naru_application::deployment(&web(), &spec, &spec.version, track, template, None);
    deployment.spec.progress_deadline_seconds = Some(600);
    fixture.cluster.add(deployment);
    fixture.run();
}

#[test]
fn an_application_of_an_earlier_release_keeps_its_pods() {
    let mut fixture = Fixture::new();
    add_earlier(&mut fixture, Track::Stable, "v1", None);
    let pods = fixture.pod_names();
    fixture.deploy(json!(adopted_spec(&fixture.stable(), None, None, None)));
    assert_eq!((fixture.history(), fixture.pod_names()), ("1 v1 Good".to_owned(), pods));
    assert_eq!(fixture.stable().metadata.owner_references.as_ref().unwrap()[0].kind, "Application");
    fixture.assert_at_rest();
}

#[test]
fn only_new_versions_get_the_data_store_and_never_lose_it() {
    let has_data_store =
        |fixture: &Fixture| naru_application::has_data_store(&fixture.stable().spec.template);
    let mut fixture = Fixture::new();
    add_earlier(&mut fixture, Track::Stable, "v1", None);
    fixture.deploy(json!({ "image": "crashes" }));
    assert_eq!((has_data_store(&fixture), fixture.serving()), (false, vec!["v1".to_owned()]));

    fixture.deploy(json!({ "image": "v2" }));
    fixture.deploy(json!({ "image": "v1" }));
    assert!(has_data_store(&fixture));
    let pods = fixture.pod_names();
    fixture.cluster.report::<Application>("default", "web", |application| {
        for record in &mut application.status.as_mut().unwrap().history {
            record.data_store = false;
        }
    });
    fixture.run();
    assert_eq!((has_data_store(&fixture), fixture.pod_names()), (true, pods));
}

#[test]
fn the_version_that_a_killed_command_left_is_not_adopted_as_good() {
    let mut fixture = Fixture::new();
    add_earlier(&mut fixture, Track::Stable, "v1", None);
    fixture.cluster.edit::<Deployment>("default", "web", |stable| {
        stable.spec.template.spec.as_mut().unwrap().containers[0].image = Some("hangs".into());
    });
    fixture.run();
    fixture.deploy(json!({ "image": "crashes" }));
    assert_eq!(fixture.history(), "1 v1 Good, 2 crashes Failed");
    assert_eq!(fixture.serving(), ["v1"]);
}

#[test]
fn nothing_is_adopted_while_the_tracks_differ_in_a_secret() {
    let mut fixture = Fixture::new();
    add_earlier(&mut fixture, Track::Stable, "v1", Some(("web-0000000a", "production")));
    add_earlier(&mut fixture, Track::Canary, "v2", Some(("web-0000000b", "trial")));
    let pods = fixture.pod_names();
    fixture.deploy(json!({ "image": "v2", "canary": { "percent": 30 } }));
    assert!(fixture.status().conditions[0].message.contains("naru secret set TOKEN"));
    assert_eq!((fixture.pod_names(), fixture.cluster.list::<Secret>().len()), (pods, 2));
    fixture.set_token("chosen");
    fixture.run();
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Canary");
}

#[test]
fn the_secrets_of_versions_become_the_applications_unless_it_has_them() {
    for (existing, expected) in [(None, "fresh"), (Some("newest"), "newest")] {
        let mut fixture = Fixture::new();
        add_earlier(&mut fixture, Track::Stable, "v1", Some(("web-0000000a", "fresh")));
        add_earlier(&mut fixture, Track::Canary, "v2", Some(("web-0000000b", "fresh")));
        if let Some(token) = existing {
            fixture.set_token(token);
        }
        fixture.apply(json!({ "image": "v2", "canary": { "percent": 30 } }));
        fixture.run_checking(|fixture| {
            assert!(fixture.serving().len() >= 2);
            assert!(
                fixture.status().observed_generation.is_none() || fixture.status().observed_secrets.is_some()
            );
        });
        assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Canary");
        let secrets = fixture.cluster.list::<Secret>();
        assert_eq!(secrets.len(), 1);
        assert_eq!(secrets[0].data.as_ref().unwrap()["TOKEN"].0, expected.as_bytes());
    }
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
