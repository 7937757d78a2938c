//! Secrets, which belong to all versions.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Secret};
use serde_json::json;

use super::Fixture;

/// The hashes of the secrets with which the pods have started.
fn hashes(fixture: &Fixture) -> BTreeSet<String> {
    let pods = fixture.cluster.list::<Pod>();
    pods.iter()
        .map(|pod| pod.metadata.annotations.as_ref().unwrap()["deploy.naru.dev/secrets"].clone())
        .collect()
}

fn with_token(token: &str, image: &str) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.set_token(token);
    fixture.deploy(json!({ "image": image }));
    fixture
}

#[test]
fn a_new_secret_reaches_both_tracks_and_no_rollback_restores_the_old_one() {
    let mut fixture = with_token("leaked", "v1");
    fixture.deploy(json!({ "image": "v2", "canary": { "percent": 30 } }));
    let leaked = hashes(&fixture);

    fixture.set_token("fresh");
    fixture.run_checking(|fixture| {
        assert!(!fixture.ready().starts_with("Available") || hashes(fixture).is_disjoint(&leaked));
        assert_eq!(fixture.canary_percent(), Some(30));
        assert!(fixture.serving().len() >= 2);
    });
    let secret = fixture.cluster.get::<Secret>("default", "web-secrets");
    assert_eq!(fixture.status().observed_secrets, secret.metadata.resource_version);
    assert!(fixture.ready().starts_with("Available") && secret.metadata.owner_references.is_none());
    assert_eq!(fixture.history(), "1 v1 Good, 2 v2 Canary");

    let fresh = hashes(&fixture);
    for image in ["v2", "v1"] {
        fixture.deploy(json!({ "image": image }));
        fixture.wait(2);
    }
    assert_eq!((fixture.serving(), hashes(&fixture)), (vec!["v1".to_owned()], fresh));
}

#[test]
fn a_wrong_secret_fails_no_good_version_and_is_not_shown() {
    let mut fixture = with_token("right", "v1");
    fixture.set_token("wrong");
    fixture.run();
    let failure =
        "version 1 does not start with the current secrets: it exited with code 1 (Error): token ***";
    assert_eq!(fixture.ready(), format!("SecretsFailed: {failure}"));
    assert_eq!((fixture.history(), fixture.serving().len()), ("1 v1 Good".to_owned(), 1));

    fixture.set_token("better");
    fixture.run();
    assert_eq!(fixture.ready(), "Available: version 1 serves");
}

#[test]
fn only_new_values_give_a_failed_version_another_attempt() {
    let mut fixture = with_token("wrong", "v1");
    let pods = fixture.pod_names();
    fixture.cluster.edit::<Secret>("default", "web-secrets", |secret| {
        secret.metadata.annotations = Some([("note".to_owned(), "new".to_owned())].into());
    });
    fixture.run();
    assert_eq!((fixture.history(), fixture.pod_names()), ("1 v1 Failed".to_owned(), pods));

    fixture.set_token("right");
    fixture.run();
    assert_eq!(fixture.history(), "1 v1 Failed, 2 v1 Good");
}

#[test]
fn the_serving_version_gets_new_secrets_before_a_failed_one_is_tried_again() {
    let mut fixture = with_token("leaked", "v1");
    fixture.deploy(json!({ "image": "hangs" }));
    fixture.wait(181);
    let leaked = hashes(&fixture);

    fixture.set_token("fresh");
    fixture.run_checking(|fixture| assert!(!fixture.serving().is_empty()));
    assert!(hashes(&fixture).is_disjoint(&leaked));
    assert_eq!(fixture.history(), "1 v1 Good, 2 hangs Failed, 3 hangs Starting");
    fixture.wait(181);

    // Secrets with which the serving version fails may suit the other.
    fixture.set_token("wrong");
    fixture.run();
    assert_eq!(fixture.history(), "1 v1 Good, 2 hangs Failed, 3 hangs Failed, 4 hangs Failed");
    assert_eq!(fixture.serving(), ["v1"]);
}

/// Writes a Secret without the application's labels.
fn set_foreign_token(fixture: &mut Fixture, name: &str, token: &str) {
    fixture.cluster.advance(1);
    let data = Some([("TOKEN".to_owned(), k8s_openapi::ByteString(token.into()))].into());
    if fixture.cluster.find::<Secret>("default", name).is_some() {
        fixture.cluster.edit::<Secret>("default", name, |secret| secret.data = data);
    } else {
        let metadata = super::from(json!({ "namespace": "default", "name": name }));
        fixture.cluster.add(Secret { metadata, data, ..Secret::default() });
    }
    fixture.run();
}

fn true_conditions(fixture: &Fixture) -> Vec<String> {
    fixture.status().conditions.into_iter().filter(|one| one.status == "True").map(|one| one.type_).collect()
}

#[test]
fn a_named_secret_is_awaited_and_its_new_values_replace_the_pods() {
    let mut fixture = Fixture::with(json!({ "image": "v1", "secrets": ["vault"] }));
    assert_eq!(true_conditions(&fixture), ["Reconciling"]);
    fixture.wait(181);
    assert_eq!(true_conditions(&fixture), ["Stalled"]);
    assert!(fixture.pod_names().is_empty());

    set_foreign_token(&mut fixture, "vault", "one");
    assert_eq!(true_conditions(&fixture), ["Ready"]);
    let first = hashes(&fixture);
    set_foreign_token(&mut fixture, "vault", "two");
    assert!(hashes(&fixture).is_disjoint(&first));
    assert_eq!((fixture.history(), fixture.serving().len()), ("1 v1 Good".to_owned(), 1));
}

#[test]
fn naming_an_older_secret_gives_a_failed_version_another_attempt() {
    let mut fixture = Fixture::with(json!({ "image": "crashes" }));
    set_foreign_token(&mut fixture, "web-secrets", "one");
    assert_eq!(fixture.history(), "1 crashes Failed");
    fixture.deploy(json!({ "image": "crashes", "secrets": ["web-secrets"] }));
    assert_eq!(fixture.history(), "1 crashes Failed, 2 crashes Failed");
}
