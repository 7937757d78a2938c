//! The objects of an application, beside other writers.

use k8s_openapi::api::{
    apps::v1::Deployment,
    autoscaling::v2::HorizontalPodAutoscaler,
    core::v1::{ConfigMap, PersistentVolumeClaim, Service},
};
use naru_model::Delete;
use serde_json::json;

use super::{APPLICATIONS, Fixture, ROUTES, from, key, web};
use crate::{
    framework::{Action, Body, key_of},
    testing::named,
};

fn set_image(deployment: &mut Deployment, image: &str) {
    deployment.spec.template.spec.as_mut().unwrap().containers[0].image = Some(image.into());
}

#[test]
fn changes_of_the_template_and_deletions_are_repaired_but_a_restart_stays() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.cluster.edit::<Deployment>("default", "web", |stable| set_image(stable, "other"));
    fixture.cluster.delete(&key_of::<Service>("default", "web"), &Delete::default());
    fixture.run();
    assert_eq!(fixture.serving(), ["v1"]);
    assert!(fixture.cluster.find::<Service>("default", "web").is_some());

    let pods = fixture.pod_names();
    fixture.cluster.edit::<Deployment>("default", "web", |stable| {
        let annotations = stable.spec.template.metadata.as_mut().unwrap().annotations.as_mut().unwrap();
        annotations.insert(naru_application::KUBECTL_RESTARTED_AT.into(), "noon".into());
    });
    fixture.run();
    assert_ne!(fixture.pod_names(), pods);
    assert_eq!(fixture.history(), "1 v1 Good");
    fixture.assert_at_rest();
}

#[test]
fn a_template_that_a_webhook_changes_is_written_once() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    // The annotation for the check of its start would be removed by another write.
    fixture.apply(json!({ "image": "v2", "replicas": 1, "firstRequest": false }));
    let mut writes = 0;
    for _ in 0..30 {
        let mut plan = fixture.cluster.plan(&APPLICATIONS, &key());
        for write in plan.stages.iter_mut().flat_map(|stage| &mut stage.writes) {
            if let Action::Update(Body::Deployment(deployment)) = &mut write.action {
                set_image(std::sync::Arc::make_mut(deployment), "mirror/v2");
                writes += 1;
            }
        }
        fixture.cluster.carry_out(&plan);
        fixture.run_others();
    }
    assert_eq!((writes, fixture.ready()), (1, "Available: version 2 serves".to_owned()));
}

#[test]
fn replicas_of_others_stay_unless_the_spec_has_a_number_and_there_is_no_autoscaler() {
    let scaled_to_3 = |fixture: &mut Fixture| {
        fixture.cluster.edit::<Deployment>("default", "web", |stable| stable.spec.replicas = Some(3));
        fixture.run();
        fixture.serving().len()
    };
    let mut fixture = Fixture::with(json!({ "image": "v1", "program": "Stateless" }));
    assert_eq!(scaled_to_3(&mut fixture), 3);
    fixture.deploy(json!({ "image": "v1", "program": "Stateless", "replicas": 2 }));
    assert_eq!(scaled_to_3(&mut fixture), 2);
    let spec = json!({ "maxReplicas": 5, "scaleTargetRef": { "kind": "Deployment", "name": "web" } });
    fixture.cluster.add::<HorizontalPodAutoscaler>(from(json!({ "metadata": named("web"), "spec": spec })));
    assert_eq!(scaled_to_3(&mut fixture), 3);
}

#[test]
fn a_taken_name_or_host_is_refused_until_it_is_free() {
    let mut fixture = Fixture::new();
    let foreign = fixture.cluster.add(Service { metadata: named("web"), ..Service::default() });
    fixture.deploy(json!({ "image": "v1" }));
    assert!(fixture.ready().starts_with("Refused: the Service web is not this application's"));
    assert_eq!(fixture.cluster.get::<Service>("default", "web"), foreign);
    assert!(fixture.pod_names().is_empty() && fixture.has_event("Refused"));

    let spec = json!({ "parentRefs": [{ "name": "default", "namespace": "kube-system" }], "hostnames": ["web.localhost"], "rules": [{}] });
    let object = json!({ "metadata": named("older"), "spec": spec });
    fixture.write(Action::CreateResource { resource: ROUTES, object }.into());
    fixture.cluster.delete(&key_of::<Service>("default", "web"), &Delete::default());
    fixture.run();
    assert!(fixture.ready().starts_with("Refused: the HTTPRoute older has the host web.localhost"));
    fixture.deploy(json!({ "image": "v1", "hosts": ["shop.localhost"] }));
    assert_eq!(fixture.ready(), "Available: version 1 serves");
}

#[test]
fn a_refused_claim_is_reported_and_keeps_the_old_pod() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    let (pods, refusal) = (fixture.pod_names(), "claims \"web-data\" is forbidden: exceeded quota");
    fixture.cluster.create_failures = vec![refusal.to_owned(); 100].into();
    fixture.deploy(json!({ "image": "v1", "storage": { "paths": ["/data"] } }));
    assert_eq!((fixture.ready(), fixture.pod_names()), (format!("Refused: {refusal}"), pods));

    fixture.cluster.create_failures.clear();
    fixture.wait(10);
    assert_eq!(fixture.ready(), "Available: version 1 serves");
    assert_eq!(json!(fixture.stable().spec.strategy), json!({ "type": "Recreate" }));
}

#[test]
fn data_survives_a_failed_version_and_the_application_and_is_never_unmounted_silently() {
    let spec = |image: &str| json!({ "image": image, "storage": { "paths": ["/data"] } });
    let mut fixture = Fixture::with(spec("v1"));
    fixture.deploy(spec("crashes"));
    assert!(fixture.ready().ends_with("version 1 serves instead") && !fixture.has_event("DataUnmounted"));
    assert_eq!(fixture.serving(), ["v1"]);
    fixture.deploy(json!({ "image": "v1" }));
    assert!(fixture.has_event("DataUnmounted"));

    fixture.cluster.delete(&key(), &Delete::default());
    fixture.run();
    assert!(fixture.pod_names().is_empty() && fixture.route().is_none());
    let claim = fixture.cluster.get::<PersistentVolumeClaim>("default", "web-data");
    assert_eq!(naru_application::claim::recorded_paths(&claim), ["/data"]);
}

#[test]
fn only_a_public_application_has_a_route_and_a_worker_must_run_for_a_while() {
    let mut fixture = Fixture::with(json!({ "image": "v1" }));
    fixture.deploy(json!({ "image": "v2", "expose": "TCP", "port": 5432 }));
    let service = fixture.cluster.get::<Service>("default", "web");
    assert_eq!(
        json!(service)["spec"]["ports"],
        json!([{ "name": "tcp", "port": 5432, "targetPort": "http" }])
    );
    assert_eq!((fixture.route(), fixture.status().url.as_deref()), (None, Some("web.default:5432")));

    fixture.deploy(json!({ "image": "v3", "expose": "None" }));
    assert_eq!(fixture.status().version, Some(2));
    fixture.wait(4);
    assert_eq!((fixture.status().version, fixture.status().url), (Some(3), None));
    assert!(fixture.cluster.find::<Service>("default", "web").is_none());
}

#[test]
fn migrations_stay_while_the_history_has_their_version() {
    let mut fixture = Fixture::new();
    for suffix in ["used", "unused"] {
        fixture
            .cluster
            .add(ConfigMap { metadata: web().metadata(&web().migrations(suffix)), ..ConfigMap::default() });
    }
    fixture.deploy(json!({ "image": "v1", "migrations": "web-migrations-used" }));
    fixture.deploy(json!({ "image": "v2" }));
    fixture.cluster.jump(86_400);
    fixture.wait(1);
    assert_eq!(fixture.cluster.list::<ConfigMap>().len(), 2);
    fixture.wait(600);
    assert!(fixture.cluster.find::<ConfigMap>("default", "web-migrations-unused").is_none());
    assert!(
        fixture
            .cluster
            .get::<ConfigMap>("default", "web-migrations-used")
            .metadata
            .owner_references
            .is_some()
    );
    fixture.assert_at_rest();
}
