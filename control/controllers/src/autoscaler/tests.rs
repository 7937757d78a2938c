use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus},
        core::v1::Pod,
    },
    apimachinery::pkg::apis::meta::v1::Time,
    jiff::SignedDuration,
};
use naru_apimachinery::{
    other_servers::{MetricQuery, MetricQueryError, MetricsApis},
    resource_usage::{Amounts, ContainerUsage, Measured, Usages},
};
use naru_model::{Object, condition};
use naru_store::Key;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::Autoscalers;
use crate::{
    framework::{Change, Controller as _, Typed, key_of},
    testing::{SimulatedCluster, labels, pod},
};

/// Metrics servers whose responses the test sets.
#[derive(Default)]
struct Meters {
    usages: Mutex<Arc<Usages>>,
    result: Mutex<Option<Value>>,
    received: Mutex<Vec<String>>,
}

impl MetricsApis for Meters {
    fn usages(&self) -> BoxFuture<'_, Arc<Usages>> {
        self.received.lock().push("usages".into());
        Box::pin(async { self.usages.lock().clone() })
    }

    fn query<'a>(&'a self, query: &'a MetricQuery) -> BoxFuture<'a, Result<Option<Value>, MetricQueryError>> {
        self.received.lock().push(format!("{}/{}", query.group, query.path));
        Box::pin(async { Ok(self.result.lock().clone()) })
    }
}

/// A Deployment `web` with ready pods that request 100m and 100Mi each, and its autoscaler.
struct AutoscalerTest {
    cluster: SimulatedCluster,
    controller: Typed<Autoscalers>,
    meters: Arc<Meters>,
}

fn from<T: Object>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

fn key() -> Key {
    key_of::<HorizontalPodAutoscaler>("default", "web")
}

fn autoscaler(name: &str, target: &str, metrics: &Value) -> HorizontalPodAutoscaler {
    let target = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": target });
    from(json!({
        "metadata": { "name": name, "namespace": "default" },
        "spec": { "scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 10, "metrics": metrics },
    }))
}

fn deployment(name: &str, app: &str, replicas: usize) -> Deployment {
    let labels = labels("app", app);
    from(json!({
        "metadata": { "name": name, "namespace": "default" },
        "spec": {
            "replicas": replicas, "selector": { "matchLabels": labels },
            "template": { "metadata": { "labels": labels }, "spec": { "containers": [] } },
        },
        "status": { "replicas": replicas },
    }))
}

fn cpu(percent: i32) -> Value {
    json!([{ "type": "Resource", "resource": { "name": "cpu", "target": { "type": "Utilization", "averageUtilization": percent } } }])
}

fn queue(target: &Value) -> Value {
    let metric = json!({ "name": "jobs", "selector": { "matchLabels": { "queue": "a" } } });
    json!([{ "type": "External", "external": { "metric": metric, "target": target } }])
}

impl AutoscalerTest {
    fn new(pods: usize, metrics: &Value) -> Self {
        let meters = Arc::new(Meters::default());
        let catalog = naru_testing::client().catalog().clone();
        let controller = Typed(Autoscalers::new(catalog, meters.clone()));
        let mut cluster = SimulatedCluster::default();
        cluster.add(deployment("web", "web", pods));
        for number in 0..pods {
            let (name, started) = (format!("web-{number}"), cluster.now);
            let mut pod = pod(&name, "web");
            let requests = json!({ "requests": { "cpu": "100m", "memory": "100Mi" } });
            pod.spec.as_mut().unwrap().containers[0].resources = serde_json::from_value(requests).unwrap();
            cluster.add(pod);
            cluster.set_ready("default", &name, true);
            cluster.report::<Pod>("default", &name, |pod| {
                pod.status.as_mut().unwrap().start_time = Some(Time(started));
            });
        }
        cluster.advance(60);
        cluster.add(autoscaler("web", "web", metrics));
        Self { cluster, controller, meters }
    }

    /// Sets the cpu and memory usage of each pod.
    fn use_up(&self, millicores: u64, mebibytes: u64) {
        let amounts = Amounts { cpu_nanocores: millicores * 1_000_000, memory_bytes: mebibytes << 20 };
        let (end, length) = (self.cluster.now, SignedDuration::from_secs(15));
        let pods = self.cluster.list::<Pod>().into_iter().map(|pod| {
            let value = vec![ContainerUsage { name: "main".into(), amounts }];
            (format!("default/{}", pod.name()), Measured { end, length, value })
        });
        *self.meters.usages.lock() = Arc::new(Usages::of_pods(pods.collect()));
    }

    /// Sets the number of jobs in the queue; with `None`, the metrics server does not respond.
    fn have_jobs(&self, jobs: Option<i32>) {
        let list = jobs.map(|jobs| json!({ "items": [{ "metricName": "jobs", "value": jobs.to_string() }] }));
        *self.meters.result.lock() = list;
    }

    fn reconcile(&mut self) {
        self.cluster.events.clear();
        self.cluster.settle(&self.controller, &key());
    }

    fn status(&self) -> HorizontalPodAutoscalerStatus {
        self.cluster.get::<HorizontalPodAutoscaler>("default", "web").status.clone().unwrap_or_default()
    }

    fn replicas(&self) -> i32 {
        self.cluster.get::<Deployment>("default", "web").spec.replicas.unwrap()
    }

    /// Status, reason and message of a condition.
    fn condition(&self, kind: &str) -> (String, String, String) {
        let status = self.status();
        let found =
            condition::find(status.conditions.as_ref(), kind).unwrap_or_else(|| panic!("no {kind}")).clone();
        (found.status, found.reason.unwrap(), found.message.unwrap())
    }

    fn events(&self) -> Vec<(&str, &str)> {
        self.cluster.events.iter().map(|(reason, message)| (reason.as_str(), message.as_str())).collect()
    }
}

#[test]
fn a_busy_deployment_grows_and_the_status_says_why() {
    let mut test = AutoscalerTest::new(3, &cpu(50));
    test.use_up(80, 1);
    test.reconcile();
    assert_eq!(test.replicas(), 5);
    let reason = "New size: 5; reason: cpu resource utilization (percentage of request) above target";
    assert_eq!(test.events(), [("SuccessfulRescale", reason)]);
    let status = test.status();
    assert_eq!(
        (status.current_replicas, status.desired_replicas, status.observed_generation),
        (Some(3), 5, Some(1))
    );
    assert_eq!(status.last_scale_time, Some(Time(test.cluster.now)));
    let current = json!({ "averageUtilization": 80, "averageValue": "80m" });
    assert_eq!(
        json!(status.current_metrics),
        json!([{ "type": "Resource", "resource": { "name": "cpu", "current": current } }])
    );
    let (_, reason, message) = test.condition("AbleToScale");
    assert_eq!(
        (reason.as_str(), message.as_str()),
        ("SucceededRescale", "the HPA controller was able to update the target scale to 5")
    );
    let message = "the HPA was able to successfully calculate a replica count from cpu resource utilization (percentage of request)";
    assert_eq!(test.condition("ScalingActive"), ("True".into(), "ValidMetricFound".into(), message.into()));
    assert_eq!(test.condition("ScalingLimited").1, "DesiredWithinRange");

    // No metrics are fetched and nothing is scaled before the next interval.
    assert_eq!(*test.meters.received.lock(), ["usages"]);
    test.cluster.advance(14);
    let plan = test.cluster.reconcile(&test.controller, &key());
    assert!(plan.is_nothing() && plan.again.is_some_and(|again| again.as_secs() == 1), "{plan:?}");
    test.cluster
        .edit::<HorizontalPodAutoscaler>("default", "web", |autoscaler| autoscaler.spec.max_replicas = 4);
    test.reconcile();
    assert_eq!(test.replicas(), 4);
    assert_eq!(test.events()[0].1, "New size: 4; reason: Current number of replicas above Spec.MaxReplicas");
    assert_eq!(test.meters.received.lock().len(), 1, "no figure is needed for that");
}

#[test]
fn an_idle_deployment_shrinks_after_five_minutes() {
    let memory = json!([{ "type": "Resource", "resource": { "name": "memory", "target": { "type": "AverageValue", "averageValue": "50Mi" } } }]);
    let mut test = AutoscalerTest::new(4, &memory);
    for minutes in 0..5 {
        test.use_up(0, 25);
        test.reconcile();
        assert_eq!(
            (test.replicas(), test.condition("AbleToScale").1.as_str()),
            (4, "ScaleDownStabilized"),
            "{minutes}"
        );
        test.cluster.advance(60);
    }
    assert_eq!(
        json!(test.status().current_metrics)[0]["resource"]["current"],
        json!({ "averageValue": "25Mi" })
    );
    test.reconcile();
    assert_eq!((test.replicas(), test.events()[0].1), (2, "New size: 2; reason: All metrics below target"));
}

#[test]
fn pods_that_request_nothing_have_no_utilization() {
    let mut test = AutoscalerTest::new(1, &cpu(50));
    test.reconcile();
    let why = "failed to get cpu utilization: unable to get metrics for resource cpu: no metrics returned from resource metrics API";
    assert_eq!(
        test.events(),
        [
            ("FailedGetResourceMetric", why),
            (
                "FailedComputeMetricsReplicas",
                &*format!(
                    "invalid metrics (1 invalid out of 1), first error is: failed to get cpu resource metric value: {why}"
                )
            ),
        ]
    );
    test.cluster
        .edit::<Pod>("default", "web-0", |pod| pod.spec.as_mut().unwrap().containers[0].resources = None);
    test.use_up(80, 1);
    test.cluster.advance(15);
    test.reconcile();
    let message = "the HPA was unable to compute the replica count: failed to get cpu utilization: missing request for cpu in container main of Pod web-0";
    assert_eq!(
        test.condition("ScalingActive"),
        ("False".into(), "FailedGetResourceMetric".into(), message.into())
    );
    let status = test.status();
    assert_eq!((status.current_replicas, json!(status.current_metrics)), (Some(1), json!([{ "type": "" }])));
}

#[test]
fn a_container_resource_metric_counts_only_that_container() {
    let metric = |container: &str| {
        let target = json!({ "type": "Utilization", "averageUtilization": 50 });
        json!([{ "type": "ContainerResource", "containerResource": { "name": "cpu", "container": container, "target": target } }])
    };
    let mut test = AutoscalerTest::new(2, &metric("main"));
    test.use_up(100, 1);
    test.reconcile();
    assert_eq!(
        test.events()[0].1,
        "New size: 4; reason: cpu container resource utilization (percentage of request) above target"
    );
    let mut test = AutoscalerTest::new(2, &metric("other"));
    test.use_up(100, 1);
    test.reconcile();
    let why = "failed to get cpu utilization: unable to get metrics for resource cpu: failed to get container metrics: \
               container other not present in metrics for pod default/web-0";
    assert_eq!(test.events()[0], ("FailedGetContainerResourceMetric", why));
}

#[test]
fn cpu_usage_of_starting_pods_is_ignored() {
    let mut test = AutoscalerTest::new(1, &cpu(50));
    let now = test.cluster.now;
    test.cluster.report::<Pod>("default", "web-0", |pod| {
        let ready = &mut pod.status.as_mut().unwrap().conditions.as_mut().unwrap()[0];
        ready.last_transition_time = Some(Time(now - SignedDuration::from_secs(5)));
    });
    test.use_up(500, 1);
    test.reconcile();
    let why =
        "failed to get cpu utilization: did not receive metrics for targeted pods (pods might be unready)";
    assert_eq!(test.events()[0], ("FailedGetResourceMetric", why));
    // Five minutes after its start, a pod counts as starting only if it was never ready.
    test.cluster.advance(300);
    test.use_up(500, 1);
    test.reconcile();
    assert_eq!(test.replicas(), 4);
}

#[test]
fn a_target_scaled_to_zero_disables_the_autoscaler() {
    let mut test = AutoscalerTest::new(0, &cpu(50));
    test.reconcile();
    let message = "scaling is disabled since the replica count of the target is zero";
    assert_eq!(test.condition("ScalingActive"), ("False".into(), "ScalingDisabled".into(), message.into()));
    assert_eq!((test.replicas(), test.events()), (0, Vec::new()));
    assert!(test.meters.received.lock().is_empty());
}

#[test]
fn an_unusable_scale_target_is_named_in_the_condition() {
    let target = |test: &mut AutoscalerTest, kind: &str, name: &str| {
        test.cluster.edit::<HorizontalPodAutoscaler>("default", "web", |autoscaler| {
            autoscaler.spec.scale_target_ref.kind = kind.into();
            autoscaler.spec.scale_target_ref.name = name.into();
        });
        test.reconcile();
        test.condition("AbleToScale")
    };
    let mut test = AutoscalerTest::new(1, &cpu(50));
    for (kind, name, why) in [
        ("Deployment", "gone", "deployments/scale.apps \"gone\" not found"),
        ("StatefulSet", "gone", "statefulsets.apps \"gone\" not found"),
        ("DaemonSet", "web", "the server could not find the requested resource"),
        ("Ship", "web", "no matches for kind \"Ship\" in group \"apps\""),
    ] {
        let message = format!("the HPA controller was unable to get the target's current scale: {why}");
        assert_eq!(target(&mut test, kind, name), ("False".into(), "FailedGetScale".into(), message));
        assert_eq!(test.events(), [("FailedGetScale", why)]);
    }
    assert_eq!(target(&mut test, "Deployment", "web").0, "True");
}

#[test]
fn a_refused_scale_is_reported_and_retried_later() {
    let mut test = AutoscalerTest::new(1, &cpu(50));
    test.use_up(100, 1);
    test.cluster.reconcile(&test.controller, &key());
    let error = naru_model::ApiError::Forbidden("too many".into());
    test.cluster.last_failure =
        Some(crate::framework::WriteFailure { error, is_requested: true, since: test.cluster.now });
    test.reconcile();
    assert_eq!(test.replicas(), 1);
    let message = "the HPA controller was unable to update the target scale: too many";
    assert_eq!(test.condition("AbleToScale"), ("False".into(), "FailedUpdateScale".into(), message.into()));
    test.cluster.advance(15);
    test.reconcile();
    assert_eq!(test.replicas(), 2);
}

#[test]
fn two_autoscalers_with_the_same_pods_are_both_disabled() {
    let mut test = AutoscalerTest::new(1, &cpu(50));
    test.use_up(100, 1);
    test.cluster.add(deployment("other", "other", 1));
    test.cluster.add(autoscaler("other", "other", &cpu(50)));
    test.cluster.add(deployment("again", "web", 1));
    test.cluster.add(autoscaler("again", "again", &cpu(50)));
    let reconcile_at = |test: &mut AutoscalerTest, name: &str| {
        test.cluster.settle(&test.controller, &key_of::<HorizontalPodAutoscaler>("default", name));
    };
    reconcile_at(&mut test, "other");
    reconcile_at(&mut test, "again");
    test.reconcile();
    let message =
        "pods by selector app=web are controlled by more than one HPA (e.g. [default/web default/again])";
    assert_eq!(test.condition("ScalingActive"), ("False".into(), "AmbiguousSelector".into(), message.into()));
    assert_eq!(test.events(), [("AmbiguousSelector", message), ("FailedComputeMetricsReplicas", message)]);
    // The other Deployment has lost its pods.
    test.cluster.delete(&key_of::<Deployment>("default", "again"), &Default::default());
    test.cluster.advance(15);
    reconcile_at(&mut test, "again");
    test.reconcile();
    assert_eq!(test.replicas(), 2);
}

#[test]
fn the_metric_with_most_replicas_wins_and_a_failed_one_prevents_scaling_down() {
    let both = |percent| {
        let mut metrics = cpu(percent);
        let other = queue(&json!({ "type": "AverageValue", "averageValue": "10" }));
        metrics.as_array_mut().unwrap().push(other[0].clone());
        metrics
    };
    let mut test = AutoscalerTest::new(2, &both(50));
    test.use_up(75, 1);
    test.have_jobs(Some(35));
    test.reconcile();
    let selector = "&LabelSelector{MatchLabels:map[string]string{queue: a,},MatchExpressions:[]LabelSelectorRequirement{},}";
    assert_eq!(
        test.events()[0].1,
        format!("New size: 4; reason: external metric jobs({selector}) above target")
    );
    let statuses = test.status().current_metrics.unwrap();
    assert_eq!(json!(statuses[1])["external"]["current"], json!({ "averageValue": "17500m" }));

    let mut test = AutoscalerTest::new(2, &both(50));
    test.use_up(75, 1);
    test.reconcile();
    assert_eq!(test.replicas(), 3);
    let why = format!(
        "unable to get external metric default/jobs/{selector}: unable to fetch metrics from external metrics API: the \
         server could not find the requested resource (get jobs.external.metrics.k8s.io)"
    );
    assert_eq!(test.events()[0], ("FailedGetExternalMetric", why.as_str()));

    let mut test = AutoscalerTest::new(2, &both(50));
    test.use_up(10, 1);
    test.reconcile();
    assert_eq!((test.replicas(), test.condition("ScalingActive").1.as_str()), (2, "FailedGetExternalMetric"));
}

#[test]
fn custom_and_external_metrics_are_read_from_their_api_servers() {
    let target = json!({ "type": "AverageValue", "averageValue": "10" });
    let value = json!({ "type": "Value", "value": "10" });
    let object = |version: &str, kind: &str| json!({ "apiVersion": version, "kind": kind, "name": "front" });
    let rate = json!({ "name": "hits" });
    let metrics = json!([
        { "type": "Pods", "pods": { "metric": rate, "target": target } },
        { "type": "Object", "object": { "metric": rate, "describedObject": object("networking.k8s.io/v1", "Ingress"), "target": value } },
        { "type": "Object", "object": { "metric": rate, "describedObject": object("v1", "Namespace"), "target": value } },
        queue(&value)[0],
    ]);
    let mut test = AutoscalerTest::new(1, &metrics);
    test.reconcile();
    let mut received = test.meters.received.lock().clone();
    received.sort();
    assert_eq!(
        received,
        [
            "custom.metrics.k8s.io/namespaces/default/ingresses.networking.k8s.io/front/hits",
            "custom.metrics.k8s.io/namespaces/default/metrics/hits",
            "custom.metrics.k8s.io/namespaces/default/pods/%2A/hits?labelSelector=app%3Dweb",
            "external.metrics.k8s.io/namespaces/default/jobs?labelSelector=queue%3Da",
        ]
    );
    let why = "unable to get metric hits: unable to fetch metrics from custom metrics API: no custom metrics API (custom.metrics.k8s.io) registered";
    assert_eq!(test.events()[0], ("FailedGetPodsMetric", why));
    let result =
        json!({ "items": [{ "describedObject": { "kind": "Pod", "name": "web-0" }, "value": "25" }] });
    *test.meters.result.lock() = Some(result);
    test.cluster.advance(15);
    test.reconcile();
    assert_eq!(
        (test.replicas(), test.events()[0].1),
        (3, "New size: 3; reason: pods metric hits above target")
    );
    let statuses = json!(test.status().current_metrics);
    assert_eq!(
        [
            &statuses[0]["pods"]["current"],
            &statuses[1]["object"]["current"],
            &statuses[3]["external"]["current"]
        ],
        [&json!({ "averageValue": "25" }), &json!({ "value": "25" }), &json!({ "value": "25" })]
    );
}

#[test]
fn missing_pods_are_an_error_only_for_metrics_that_need_them() {
    let mut test = AutoscalerTest::new(0, &queue(&json!({ "type": "Value", "value": "10" })));
    test.cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.replicas = Some(2));
    test.have_jobs(Some(10));
    test.reconcile();
    assert_eq!(test.condition("ScalingActive").1, "ValidMetricFound");
    test.have_jobs(Some(20));
    test.cluster.advance(15);
    test.reconcile();
    assert_eq!((test.replicas(), test.condition("ScalingActive").1.as_str()), (2, "FailedGetExternalMetric"));
}

#[test]
fn an_autoscaler_scales_to_zero_without_work_and_back() {
    let mut test = AutoscalerTest::new(1, &queue(&json!({ "type": "AverageValue", "averageValue": "10" })));
    test.cluster.edit::<HorizontalPodAutoscaler>("default", "web", |autoscaler| {
        autoscaler.spec.min_replicas = Some(0);
    });
    test.have_jobs(Some(0));
    test.reconcile();
    test.cluster.advance(300);
    test.reconcile();
    assert_eq!((test.replicas(), test.condition("ScaledToZero").0.as_str()), (0, "True"));
    test.have_jobs(Some(15));
    test.cluster.advance(15);
    test.reconcile();
    assert_eq!((test.replicas(), test.condition("ScaledToZero").0.as_str()), (2, "False"));
    // If somebody else scales to zero, the autoscaler does not interfere.
    test.cluster.edit::<Deployment>("default", "web", |deployment| deployment.spec.replicas = Some(0));
    test.cluster.advance(15);
    test.reconcile();
    assert_eq!((test.replicas(), test.condition("ScalingActive").1.as_str()), (0, "ScalingDisabled"));
}

#[test]
fn the_memory_of_a_deleted_autoscaler_is_freed() {
    let mut test = AutoscalerTest::new(1, &cpu(50));
    test.use_up(50, 1);
    test.reconcile();
    let entry = test.cluster.cache.entry(&key()).cloned().expect("it is there");
    let memories = &test.controller.0.memories;
    assert_ne!(memories.of(&entry.meta.uid).0, Default::default());
    let change = Change { entry: &entry, previous: None, is_deleted: true };
    test.controller.concerns(&change, &test.cluster.cache, &mut |_| ());
    assert_eq!(memories.of(&entry.meta.uid).0, Default::default());
}
