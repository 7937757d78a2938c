//! Tests of indexed jobs.

use k8s_openapi::api::batch::v1::{SuccessPolicy, SuccessPolicyRule};

use super::*;
use crate::job::pods::{FAILURES, INDEX};

fn indexed(completions: i32, parallelism: i32, change: impl FnOnce(&mut JobSpec)) -> SimulatedCluster {
    cluster(Some(completions), parallelism, |spec| {
        spec.completion_mode = Some("Indexed".into());
        change(spec);
    })
}

/// The active pod with this index.
fn of_index(cluster: &SimulatedCluster, index: i32) -> Option<Arc<Pod>> {
    let has_index = |pod: &Arc<Pod>| {
        pod.metadata.labels.as_ref().is_some_and(|labels| labels.get(INDEX) == Some(&index.to_string()))
    };
    active(cluster).into_iter().find(has_index)
}

fn finish_index(cluster: &mut SimulatedCluster, index: i32, code: i32) {
    let name = of_index(cluster, index).expect("the index is being worked on").name().to_owned();
    finish(cluster, &name, code);
    settle(cluster);
}

#[test]
fn each_pod_of_an_indexed_job_has_its_completion_index() {
    let mut cluster = indexed(5, 2, |_| ());
    settle(&mut cluster);
    let pod = of_index(&cluster, 1).expect("the first two are there");
    assert!(pod.name().starts_with("count-1-"), "{}", pod.name());
    let spec = pod.spec.as_ref().expect("a spec");
    assert_eq!(spec.hostname.as_deref(), Some("count-1"));
    let variable = &spec.containers[0].env.as_ref().expect("it is told")[0];
    assert_eq!(variable.name, "JOB_COMPLETION_INDEX");
    assert_eq!(pod.metadata.annotations.as_ref().and_then(|all| all.get(INDEX)), Some(&"1".to_owned()));

    finish_index(&mut cluster, 1, 0);
    assert!(of_index(&cluster, 2).is_some());
    finish_index(&mut cluster, 2, 0);
    finish_index(&mut cluster, 3, 0);
    assert_eq!(status(&cluster).completed_indexes.as_deref(), Some("1-3"));
    assert_eq!(counts(&cluster), (2, 3, 0));
    finish_index(&mut cluster, 0, 0);
    finish_index(&mut cluster, 4, 0);
    assert_eq!(status(&cluster).completed_indexes.as_deref(), Some("0-4"));
    assert!(finished_condition(&cluster.get::<Job>("default", "count")).is_some());
}

#[test]
fn duplicate_and_surplus_pods_of_an_indexed_job_are_deleted() {
    let mut cluster = indexed(3, 3, |_| ());
    settle(&mut cluster);
    let mut twin = (*of_index(&cluster, 0).expect("index 0 is there")).clone();
    (twin.metadata.name, twin.metadata.uid) = (Some("twin".into()), None);
    cluster.add(twin);
    settle(&mut cluster);
    assert_eq!(active(&cluster).len(), 3);
    cluster.edit::<Job>("default", "count", |job| {
        let spec = job.spec.get_or_insert_default();
        (spec.completions, spec.parallelism) = (Some(2), Some(2));
    });
    settle(&mut cluster);
    assert_eq!(active(&cluster).len(), 2);
    assert!(of_index(&cluster, 2).is_none());
}

#[test]
fn each_index_has_its_own_backoff_limit() {
    let mut cluster = indexed(3, 3, |spec| {
        spec.backoff_limit = Some(i32::MAX);
        spec.backoff_limit_per_index = Some(1);
    });
    settle(&mut cluster);
    finish_index(&mut cluster, 0, 1);
    assert!(of_index(&cluster, 0).is_none(), "it waits");
    assert_eq!(cluster.plan(&jobs(), &key()).again, Some(Duration::from_secs(10)));
    cluster.advance(10);
    settle(&mut cluster);
    let again = of_index(&cluster, 0).expect("its second pod");
    let failures = again.metadata.annotations.as_ref().and_then(|all| all.get(FAILURES));
    assert_eq!(failures, Some(&"1".to_owned()));
    finish_index(&mut cluster, 0, 1);
    assert_eq!((status(&cluster).failed_indexes.as_deref(), counts(&cluster)), (Some("0"), (2, 0, 2)));
    finish_index(&mut cluster, 1, 0);
    finish_index(&mut cluster, 2, 0);
    assert_eq!(conditions(&cluster), ["FailureTarget FailedIndexes", "Failed FailedIndexes"]);
    assert_eq!(counts(&cluster), (0, 2, 2));
}

#[test]
fn an_index_does_not_succeed_after_it_failed() {
    let mut cluster = indexed(2, 2, |spec| spec.backoff_limit_per_index = Some(0));
    settle(&mut cluster);
    cluster.report::<Job>("default", "count", |job| {
        job.status.get_or_insert_default().failed_indexes = Some("0".into());
    });
    finish_index(&mut cluster, 0, 0);
    let status = status(&cluster);
    assert_eq!((status.completed_indexes, status.failed_indexes.as_deref()), (None, Some("0")));
}

#[test]
fn more_failed_indexes_than_allowed_fail_the_job() {
    let mut cluster = indexed(4, 4, |spec| {
        (spec.backoff_limit_per_index, spec.max_failed_indexes) = (Some(0), Some(1));
    });
    settle(&mut cluster);
    finish_index(&mut cluster, 3, 1);
    assert!(conditions(&cluster).is_empty());
    finish_index(&mut cluster, 1, 1);
    assert!(conditions(&cluster).contains(&"Failed MaxFailedIndexesExceeded".into()));
    assert_eq!((active(&cluster).len(), status(&cluster).failed_indexes.as_deref()), (0, Some("1,3")));
}

#[test]
fn a_success_policy_completes_a_job_after_some_indexes() {
    let rule = SuccessPolicyRule { succeeded_indexes: Some("0,2-3".into()), succeeded_count: Some(2) };
    let mut cluster = indexed(4, 4, |spec| {
        spec.success_policy = Some(SuccessPolicy { rules: vec![rule] });
    });
    settle(&mut cluster);
    finish_index(&mut cluster, 1, 0);
    finish_index(&mut cluster, 2, 0);
    assert!(conditions(&cluster).is_empty());
    finish_index(&mut cluster, 0, 0);
    assert_eq!(conditions(&cluster), ["SuccessCriteriaMet SuccessPolicy", "Complete SuccessPolicy"]);
    assert_eq!(counts(&cluster), (0, 3, 0), "the pod that was not needed has not failed");
    assert_eq!(active(&cluster).len(), 0);
}
