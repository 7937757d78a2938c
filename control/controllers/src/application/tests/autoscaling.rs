//! The autoscalers of `maxReplicas`.

use k8s_openapi::api::{apps::v1::Deployment, autoscaling::v2::HorizontalPodAutoscaler};
use naru_model::{Delete, Object as _};
use serde_json::{Value, json};

use super::{Fixture, from};
use crate::{framework::key_of, testing::named};

fn spec(image: &str, mut fields: Value) -> Value {
    fields["image"] = image.into();
    fields["program"] = "Stateless".into();
    fields
}

/// The name and the bounds of each autoscaler.
fn autoscalers(fixture: &Fixture) -> Vec<String> {
    let all = fixture.cluster.list::<HorizontalPodAutoscaler>().into_iter();
    all.map(|one| format!("{} {}-{}", one.name(), one.spec.min_replicas.unwrap(), one.spec.max_replicas))
        .collect()
}

#[test]
fn the_scale_outlasts_a_deployment_and_ends_with_the_autoscaler() {
    let mut fixture = Fixture::with(spec("v1", json!({})));
    let first = fixture.pod_with("v1");
    fixture.deploy(spec("v1", json!({ "replicas": 2, "maxReplicas": 5 })));
    assert_eq!(autoscalers(&fixture), ["web 2-5"]);
    assert_eq!(fixture.serving(), ["v1"; 2]);
    fixture.cluster.edit::<Deployment>("default", "web", |stable| stable.spec.replicas = Some(4));
    fixture.run();
    assert!(fixture.pod_names().contains(&first));

    fixture.deploy(spec("v2", json!({ "maxReplicas": 5 })));
    assert_eq!(autoscalers(&fixture), ["web 1-5"]);
    assert_eq!(fixture.serving(), ["v2"; 4]);
    fixture.assert_at_rest();

    fixture.deploy(spec("v2", json!({})));
    assert!(autoscalers(&fixture).is_empty());
    assert_eq!(fixture.serving(), ["v2"]);
}

#[test]
fn a_canary_has_an_autoscaler_while_it_exists() {
    let stable = spec("v1", json!({ "maxReplicas": 3 }));
    let mut fixture = Fixture::with(stable.clone());
    fixture.deploy(spec("v2", json!({ "maxReplicas": 3, "canary": { "percent": 50 } })));
    assert_eq!(autoscalers(&fixture), ["web 1-3", "web-canary 1-3"]);
    fixture.deploy(stable);
    fixture.wait(2);
    assert_eq!(autoscalers(&fixture), ["web 1-3"]);
}

#[test]
fn another_autoscaler_of_the_same_pods_is_reported_and_left_alone() {
    for (name, kind) in [("web", "Deployment"), ("mine", "Deployment"), ("mine", "Application")] {
        let mut fixture = Fixture::new();
        let other =
            json!({ "minReplicas": 1, "maxReplicas": 9, "scaleTargetRef": { "kind": kind, "name": "web" } });
        fixture
            .cluster
            .add::<HorizontalPodAutoscaler>(from(json!({ "metadata": named(name), "spec": other })));
        fixture.deploy(spec("v1", json!({ "maxReplicas": 3 })));
        assert!(fixture.ready().starts_with(&format!("Refused: the HorizontalPodAutoscaler {name} ")));
        assert_eq!(autoscalers(&fixture), [format!("{name} 1-9")]);
        fixture.cluster.delete(&key_of::<HorizontalPodAutoscaler>("default", name), &Delete::default());
        fixture.run();
        assert_eq!(autoscalers(&fixture), ["web 1-3"]);
    }
}
