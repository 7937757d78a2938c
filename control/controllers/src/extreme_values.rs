//! Sets each number of the workload kinds to its extremes, and takes the object from creation to deletion. No controller
//! may panic, and none may plan a copy of a large template for every replica.

use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet},
    batch::v1::{CronJob, Job},
    core::v1::{Node, Pod, ReplicationController},
};
use naru_model::{Delete, Object};
use serde_json::{Value, from_value, json};

use crate::{
    cron_job::CronJobs,
    daemon_set::DaemonSets,
    deployment::Deployments,
    framework::{Action, Body, Controller, Typed, key_of},
    job::Jobs,
    replica_set::{ReplicaSets, ReplicationControllers},
    stateful_set::StatefulSets,
    testing::SimulatedCluster,
    ttl_after_finished::TtlAfterFinished,
};

const LAST_DAY: &str = "9999-12-30T22:00:00Z";

/// A cluster with the workload controllers, each with the resource that it reconciles.
struct Fixture {
    cluster: SimulatedCluster,
    controllers: Vec<(&'static str, Box<dyn Controller>)>,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = SimulatedCluster::default();
        cluster.add::<Node>(from_value(json!({"metadata": {"name": "amber"}})).unwrap());
        let controllers: Vec<(_, Box<dyn Controller>)> = vec![
            ("deployments.apps", Box::new(Typed(Deployments))),
            ("replicasets.apps", Box::new(Typed(ReplicaSets::new()))),
            ("replicationcontrollers", Box::new(Typed(ReplicationControllers::new()))),
            ("statefulsets.apps", Box::new(Typed(StatefulSets))),
            ("daemonsets.apps", Box::new(Typed(DaemonSets::default()))),
            ("cronjobs.batch", Box::new(Typed(CronJobs))),
            ("jobs.batch", Box::new(Typed(Jobs::default()))),
            ("jobs.batch", Box::new(Typed(TtlAfterFinished))),
        ];
        Self { cluster, controllers }
    }

    /// Lets a minute pass and reconciles everything, twice.
    fn run(&mut self) {
        for _ in 0..2 {
            self.cluster.advance(60);
            for (resource, controller) in &self.controllers {
                let keys: Vec<_> =
                    self.cluster.cache.entries(resource, None).map(|entry| entry.key.clone()).collect();
                for key in keys {
                    let mut plan = self.cluster.plan(&**controller, &key);
                    // A few of two billion pods are enough.
                    for stage in &mut plan.stages {
                        stage.writes.truncate(3);
                    }
                    self.cluster.carry_out(&plan);
                }
            }
        }
    }

    /// Makes every pod fail, with the latest time and the highest counts that a status can hold.
    fn fail_pods(&mut self) {
        let container = json!({"name": "main", "image": "", "imageID": "", "ready": false, "restartCount": i32::MAX,
            "state": {"terminated": {"exitCode": i32::MIN, "finishedAt": LAST_DAY}}});
        let status = json!({"phase": "Failed", "containerStatuses": [container, container]});
        for pod in self.cluster.list::<Pod>() {
            self.cluster
                .report::<Pod>("default", pod.name(), |pod| pod.status = from_value(status.clone()).unwrap());
        }
    }
}

/// The JSON pointers of all numbers in `value`.
fn numbers(value: &Value, pointer: &str) -> Vec<String> {
    match value {
        Value::Number(_) => vec![pointer.into()],
        Value::Object(fields) => {
            fields.iter().flat_map(|(name, value)| numbers(value, &format!("{pointer}/{name}"))).collect()
        }
        _ => Vec::new(),
    }
}

/// Sets the numbers at `pointers` to zero, or to the highest value of their type. The API refuses negative ones.
fn with_extremes<T: Object>(object: &Value, pointers: &[String], is_highest: bool) -> Value {
    let mut object = object.clone();
    for pointer in pointers {
        *object.pointer_mut(pointer).unwrap() = json!(if is_highest { i64::MAX } else { 0 });
        if from_value::<T>(object.clone()).is_err() {
            *object.pointer_mut(pointer).unwrap() = json!(i32::MAX);
        }
    }
    object
}

fn check<T: Object>(spec: Value) {
    let usual = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec});
    let all = numbers(&usual, "");
    for pointers in all.chunks(1).chain([&all[..]]) {
        for is_highest in [false, true] {
            println!("{} {pointers:?}, highest: {is_highest}", T::KIND);
            let object = with_extremes::<T>(&usual, pointers, is_highest);
            let mut fixture = Fixture::new();
            fixture.cluster.add::<T>(from_value(object.clone()).unwrap());
            fixture.run();
            fixture.cluster.make_all_ready();
            // A rollout, and in its middle a change to the usual numbers.
            for next in [&object, &usual] {
                let next = next.to_string().replace("hello:1", "hello:2");
                fixture.cluster.edit::<T>("default", "web", |object| {
                    let mut changed = json!(*object);
                    changed["spec"] = serde_json::from_str::<Value>(&next).unwrap()["spec"].take();
                    *object = from_value(changed).unwrap();
                });
                fixture.run();
                fixture.fail_pods();
                if fixture.cluster.find::<T>("default", "web").is_none() {
                    break;
                }
            }
            let options = Delete { propagation_policy: Some("Foreground".into()), ..Delete::default() };
            fixture.cluster.delete(&key_of::<T>("default", "web"), &options);
            fixture.run();
        }
    }
}

/// A workload's spec: `fields`, a selector and a template.
fn spec(mut fields: Value) -> Value {
    // A Job's controller reads these counts from its pods, which get them from the template.
    let most = i32::MAX.to_string();
    let annotations = json!({
        "batch.kubernetes.io/job-index-failure-count": most,
        "batch.kubernetes.io/job-index-ignored-failure-count": most,
    });
    fields["selector"] = json!({"matchLabels": {"app": "web"}});
    fields["template"] = json!({
        "metadata": {"labels": {"app": "web"}, "annotations": annotations},
        "spec": {"containers": [{"name": "main", "image": "hello:1"}]},
    });
    fields
}

#[test]
fn no_number_of_a_deployment_makes_a_controller_panic() {
    check::<Deployment>(spec(json!({
        "replicas": 2, "minReadySeconds": 1, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 1,
        "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 1}},
    })));
    let mut replicated = spec(json!({"replicas": 2, "minReadySeconds": 1}));
    check::<ReplicaSet>(replicated.clone());
    replicated["selector"] = json!({"app": "web"});
    check::<ReplicationController>(replicated);
}

#[test]
fn no_number_of_a_stateful_set_or_daemon_set_makes_a_controller_panic() {
    check::<StatefulSet>(spec(json!({
        "replicas": 2, "minReadySeconds": 1, "revisionHistoryLimit": 1, "ordinals": {"start": 1},
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 1, "maxUnavailable": 1}},
    })));
    check::<DaemonSet>(spec(json!({
        "minReadySeconds": 1, "revisionHistoryLimit": 1,
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}},
    })));
}

#[test]
fn no_number_of_a_job_or_cron_job_makes_a_controller_panic() {
    check::<Job>(spec(json!({
        "parallelism": 2, "completions": 3, "backoffLimit": 6, "activeDeadlineSeconds": 600, "ttlSecondsAfterFinished": 600,
    })));
    check::<Job>(spec(json!({
        "completionMode": "Indexed", "parallelism": 2, "completions": 3, "backoffLimitPerIndex": 1, "maxFailedIndexes": 2,
    })));
    check::<CronJob>(json!({
        "schedule": "*/3 * * * *", "jobTemplate": {"spec": spec(json!({}))},
        "startingDeadlineSeconds": 600, "successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 1,
    }));
}

/// The bytes of JSON in the pods and claims that one reconcile plans for a workload with 100 replicas.
fn planned_bytes<T: Object>(controller: &dyn Controller, mut spec: Value, padding: &str) -> usize {
    spec["template"]["spec"]["containers"][0]["args"] = json!([padding]);
    let mut cluster = SimulatedCluster::default();
    for index in 0..100 {
        cluster.add::<Node>(from_value(json!({"metadata": {"name": format!("n{index}")}})).unwrap());
    }
    cluster.add::<T>(
        from_value(json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec})).unwrap(),
    );
    let plan = cluster.plan(controller, &key_of::<T>("default", "web"));
    let created = plan.writes().filter_map(|write| match &write.action {
        Action::Create(body @ (Body::Pod(_) | Body::PersistentVolumeClaim(_))) => Some(body.to_json().1),
        _ => None,
    });
    created.map(|object| object.to_string().len()).sum()
}

#[test]
fn one_reconcile_makes_few_copies_of_a_large_template() {
    let large = "x".repeat(100_000);
    let parallel = spec(json!({"replicas": 100, "podManagementPolicy": "Parallel"}));
    let mut claims = parallel.clone();
    claims["volumeClaimTemplates"] = json!([{"metadata": {"name": "data", "annotations": {"a": large}}}]);
    let job = |mode: &str| spec(json!({"completionMode": mode, "parallelism": 100, "completions": 100}));
    let (sets, jobs) = (Typed(ReplicaSets::new()), Typed(Jobs::default()));
    for (name, bytes) in [
        ("ReplicaSet", planned_bytes::<ReplicaSet>(&sets, spec(json!({"replicas": 100})), &large)),
        ("StatefulSet", planned_bytes::<StatefulSet>(&Typed(StatefulSets), parallel, &large)),
        ("claims", planned_bytes::<StatefulSet>(&Typed(StatefulSets), claims, "")),
        ("DaemonSet", planned_bytes::<DaemonSet>(&Typed(DaemonSets::default()), spec(json!({})), &large)),
        ("Job", planned_bytes::<Job>(&jobs, job("NonIndexed"), &large)),
        ("indexed Job", planned_bytes::<Job>(&Typed(Jobs::default()), job("Indexed"), &large)),
    ] {
        assert!((100_000..1_100_000).contains(&bytes), "{name}: {bytes} bytes");
    }
}
