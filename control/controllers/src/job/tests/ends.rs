//! Tests of jobs that finish before all of their pods have succeeded.

use k8s_openapi::api::{
    batch::v1::{
        PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern,
        PodFailurePolicyRule,
    },
    core::v1::{ContainerStatus, PodCondition},
};

use super::*;

/// A rule for exit codes of the container `main`.
fn on_codes(action: &str, operator: &str, values: &[i32]) -> PodFailurePolicyRule {
    let on_exit_codes = PodFailurePolicyOnExitCodesRequirement {
        container_name: Some("main".into()),
        operator: operator.into(),
        values: values.into(),
    };
    PodFailurePolicyRule {
        action: action.into(),
        on_exit_codes: Some(on_exit_codes),
        on_pod_conditions: None,
    }
}

#[test]
fn too_many_failures_fail_the_job_and_stop_its_other_pods() {
    let mut cluster = cluster(Some(4), 2, |spec| spec.backoff_limit = Some(0));
    cluster.pods_terminate_slowly = true;
    settle(&mut cluster);
    let pods = active(&cluster);
    finish(&mut cluster, pods[0].name(), 1);
    settle(&mut cluster);
    assert_eq!(conditions(&cluster), ["FailureTarget BackoffLimitExceeded"], "one pod still ends");
    assert_eq!((counts(&cluster), status(&cluster).terminating), ((0, 0, 2), Some(1)));
    cluster.finish_pods();
    settle(&mut cluster);
    assert_eq!(conditions(&cluster), ["FailureTarget BackoffLimitExceeded", "Failed BackoffLimitExceeded"]);
    assert_eq!((counts(&cluster), status(&cluster).completion_time), ((0, 0, 2), None));
    let event = ("BackoffLimitExceeded".into(), "Job has reached the specified backoff limit".into());
    assert_eq!(cluster.events.last(), Some(&event));
}

#[test]
fn container_restarts_beyond_the_backoff_limit_fail_the_job() {
    let mut cluster = cluster(Some(1), 1, |spec| {
        spec.backoff_limit = Some(2);
        spec.template.spec.get_or_insert_default().restart_policy = Some("OnFailure".into());
    });
    settle(&mut cluster);
    for (restarts, expected) in [(1, 0), (2, 2)] {
        let name = cluster.list::<Pod>()[0].name().to_owned();
        cluster.report::<Pod>("default", &name, |pod| {
            let container = ContainerStatus {
                name: "main".into(),
                restart_count: restarts,
                ..ContainerStatus::default()
            };
            pod.status.get_or_insert_default().container_statuses = Some(vec![container]);
        });
        settle(&mut cluster);
        assert_eq!(conditions(&cluster).len(), expected);
    }
}

#[test]
fn an_interrupted_plan_does_not_change_the_outcome_of_a_job() {
    for cut in 0..10 {
        let mut cluster = cluster(Some(3), 3, |spec| {
            (spec.backoff_limit, spec.active_deadline_seconds) = (Some(0), Some(30));
        });
        cluster.pods_terminate_slowly = true;
        settle(&mut cluster);
        cluster.advance(30);
        carry_out_some(&mut cluster, cut);
        settle(&mut cluster);
        assert_eq!(conditions(&cluster), ["FailureTarget DeadlineExceeded"], "cut off after {cut} writes");
    }
}

#[test]
fn the_active_deadline_fails_the_job_when_it_passes() {
    let mut cluster = cluster(Some(1), 1, |spec| spec.active_deadline_seconds = Some(30));
    assert_eq!(cluster.reconcile(&jobs(), &key()).again, Some(Duration::from_secs(30)));
    cluster.advance(30);
    settle(&mut cluster);
    assert_eq!(conditions(&cluster), ["FailureTarget DeadlineExceeded", "Failed DeadlineExceeded"]);
    assert_eq!((counts(&cluster), cluster.list::<Pod>().len()), ((0, 0, 1), 0));
}

#[test]
fn the_pod_failure_policy_can_fail_ignore_or_count_a_failure() {
    let policy = PodFailurePolicy {
        rules: vec![
            on_codes("FailJob", "In", &[42]),
            PodFailurePolicyRule {
                action: "Ignore".into(),
                on_exit_codes: None,
                on_pod_conditions: Some(vec![PodFailurePolicyOnPodConditionsPattern {
                    type_: "DisruptionTarget".into(),
                    status: Some("True".into()),
                }]),
            },
            on_codes("Count", "NotIn", &[42]),
        ],
    };
    let mut cluster = cluster(Some(1), 1, |spec| {
        spec.backoff_limit = Some(1);
        spec.pod_failure_policy = Some(policy);
    });
    settle(&mut cluster);
    for (is_disrupted, code, failed) in [(true, 137, 0), (false, 1, 1), (false, 42, 2)] {
        let name = active(&cluster)[0].name().to_owned();
        if is_disrupted {
            cluster.report::<Pod>("default", &name, |pod| {
                let condition = PodCondition {
                    type_: "DisruptionTarget".into(),
                    status: "True".into(),
                    ..PodCondition::default()
                };
                pod.status.get_or_insert_default().conditions = Some(vec![condition]);
            });
        }
        finish(&mut cluster, &name, code);
        settle(&mut cluster);
        assert_eq!(counts(&cluster).2, failed, "{code}");
        cluster.advance(100);
        settle(&mut cluster);
    }
    let failed = status(&cluster).conditions.unwrap_or_default().pop().expect("a condition");
    assert_eq!((failed.type_.as_str(), failed.reason.as_deref()), ("Failed", Some("PodFailurePolicy")));
    let message = failed.message.unwrap_or_default();
    assert!(message.starts_with("Container main for pod default/count-"), "{message}");
    assert!(message.ends_with(" failed with exit code 42 matching FailJob rule at index 0"), "{message}");
}
