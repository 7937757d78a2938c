//! The problems of applications, queues and schedules.

use naru_application::{
    Application,
    conditions::{CERTIFICATE_FAILED, CERTIFICATE_READY, PROGRESSING, READY, STOPPED, VERSION_FAILED},
    names::ApplicationName,
    queue::{Queue, schedule_object_name},
    restored_volume::hold_reason,
    volume::{CLAIM_DELETING, backup_problem},
};
use naru_model::Object as _;

use super::{
    claim, history,
    objects::NamespaceObjects,
    problem::{AlertName, AlertName::*, Findings, ProblemId},
    rollout::condition,
    rows::rows_of,
};

pub fn namespace_findings(objects: &NamespaceObjects) -> Findings {
    let mut findings = Findings::default();
    if objects.is_suspended {
        return findings;
    }
    for application in objects.applications.iter().filter(|one| one.metadata.deletion_timestamp.is_none()) {
        judge_application(objects, application, &mut findings);
    }
    for queue in &objects.queues {
        judge_queue(queue, &mut findings);
    }
    findings
}

fn judge_application(objects: &NamespaceObjects, application: &Application, findings: &mut Findings) {
    let Findings { problems, undecided } = findings;
    let id = |alert: AlertName| alert.of_application(application.namespace(), application.name());
    let with_reason =
        |type_, reason: &str| condition(application, type_).filter(|found| found.reason == reason);
    let certificate = with_reason(CERTIFICATE_READY, CERTIFICATE_FAILED);
    problems.extend(certificate.map(|failed| id(CertificateFailing).because(&failed.message)));
    undecided.extend(with_reason(CERTIFICATE_READY, PROGRESSING).map(|_| id(CertificateFailing)));
    let name = ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
    let claim = claim::find(objects, &name).filter(|live| claim::is_used(live, application));
    if claim.is_some_and(|claim| claim.metadata.deletion_timestamp.is_some()) {
        problems.push(id(VolumeDeleting).because(CLAIM_DELETING));
    }
    let backup = claim.and_then(|claim| backup_problem(application, claim, objects.read_at));
    problems.extend(backup.map(|reason| id(BackupFailing).because(reason)));
    if application.spec.stopped {
        return;
    }
    problems.extend(claim.and_then(hold_reason).map(|reason| id(ApplicationFailing).because(reason)));
    if with_reason(READY, PROGRESSING).or(with_reason(READY, STOPPED)).is_some() {
        undecided.extend([VersionFailed, ApplicationFailing, RequestsFailing, ApplicationDegraded].map(id));
    }
    let has_failed_version = with_reason(READY, VERSION_FAILED).is_some();
    for row in rows_of(objects, application) {
        if has_failed_version {
            problems.extend(row.rollout_problem.iter().map(|reason| id(VersionFailed).because(reason)));
        }
        // A worse state hides the lesser problems, but does not end them.
        let (alert, hidden): (_, &[AlertName]) = match row.state {
            "failing" if row.fails_requests => (Some(RequestsFailing), &[ApplicationDegraded]),
            "failing" => (Some(ApplicationFailing), &[RequestsFailing, ApplicationDegraded]),
            "degraded" => (Some(ApplicationDegraded), &[]),
            "starting" => (None, &[ApplicationFailing, ApplicationDegraded]),
            _ => (None, &[]),
        };
        undecided.extend(hidden.iter().copied().map(id));
        undecided.extend(row.may_exit_again.then(|| id(ApplicationFailing)));
        if row.requests == 0 && !row.has_good_requests && row.traffic_percent > 0 && row.state != "stopped" {
            undecided.insert(id(RequestsFailing));
        }
        let track = if row.is_canary() { "its canary: " } else { "" };
        let reason = row.problem.or(row.rollout_problem.filter(|_| !has_failed_version));
        problems
            .extend(alert.zip(reason).map(|(alert, reason)| id(alert).because(format!("{track}{reason}"))));
    }
    // Last, because an alert has the first reason of its kind.
    let loss = history::loss(application, history::ALERT_PERIOD, objects.read_at);
    problems.extend(loss.map(|reason| id(ApplicationDegraded).because(reason)));
}

/// The errors of handlers are left out, because they may quote messages.
fn judge_queue(queue: &Queue, findings: &mut Findings) {
    let Some(status) = &queue.status else { return };
    let (namespace, name) = (queue.namespace(), queue.name());
    let owner = ApplicationName::of(&queue.metadata).map(|owner| owner.name);
    let id = |alert: AlertName| ProblemId {
        namespace: Some(namespace.into()),
        application: owner.clone(),
        queue: Some(name.into()),
        ..alert.of_cluster()
    };
    if let Some(stall) = status.not_delivering().filter(|_| !queue.spec.suspend) {
        let reason = format!("the queue {name} does not deliver: {}", stall.message);
        findings.problems.push(id(QueueStalled).because(reason));
    }
    if status.failed == 0 {
        return;
    }
    let advice = format!("see `naru queue failed {name} -n {namespace}`");
    let schedule = (status.schedules.iter()).find(|schedule| {
        owner.as_ref().is_some_and(|owner| schedule_object_name(owner, &schedule.name) == name)
    });
    let Some(schedule) = schedule else {
        let reason = format!("the queue {name} has given up on {} of its messages: {advice}", status.failed);
        return findings.problems.push(id(MessagesFailed).because(reason));
    };
    // Unlike a message, a failed run is made up for by the next good one.
    match schedule.last_result.as_deref() {
        None | Some("Succeeded" | "Purged") => {}
        Some("Running") => _ = findings.undecided.insert(id(ScheduleFailed)),
        Some(_) => {
            let reason = format!("the last run of the schedule {} has failed: {advice}", schedule.name);
            findings.problems.push(id(ScheduleFailed).because(reason));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::rows::tests::objects;

    /// The names of the problems, and of the undecided ones.
    fn check(objects: &NamespaceObjects) -> (Vec<AlertName>, Vec<AlertName>) {
        let Findings { problems, undecided } = namespace_findings(objects);
        (
            problems.iter().map(|one| one.id.alertname).collect(),
            undecided.iter().map(|id| id.alertname).collect(),
        )
    }

    #[test]
    fn only_good_requests_or_a_stop_end_failing_ones() {
        let with = |requests: u64, errors: u64| {
            objects(json!({}), json!({ "intervals": [{ "requests": requests, "errors": errors }] }), &[])
        };
        assert_eq!(check(&with(4, 4)).0, [RequestsFailing]);
        assert_eq!(check(&with(0, 0)), (vec![], vec![RequestsFailing]));
        assert_eq!(check(&with(4, 0)), (vec![], vec![]));
        let mut stopped = with(4, 4);
        stopped.applications[0].spec.stopped = true;
        assert_eq!(check(&stopped), (vec![], vec![]));
    }

    #[test]
    fn conditions_become_problems_unless_waiting_is_enough() {
        for (type_, reason, expected) in [
            (READY, PROGRESSING, vec![]),
            (READY, VERSION_FAILED, vec![VersionFailed]),
            (READY, "SecretsFailed", vec![ApplicationDegraded]),
            (READY, "Unavailable", vec![ApplicationDegraded]),
            (CERTIFICATE_READY, PROGRESSING, vec![]),
            (CERTIFICATE_READY, CERTIFICATE_FAILED, vec![CertificateFailing]),
        ] {
            let time = "2026-01-01T00:00:00Z";
            let condition =
                json!({ "type": type_, "status": "False", "reason": reason, "lastTransitionTime": time });
            let status = json!({ "version": 1, "conditions": [condition] });
            assert_eq!(check(&objects(status, json!({}), &[])).0, expected, "{reason}");
        }
    }

    #[test]
    fn a_schedule_recovers_with_its_next_run_but_failed_messages_stay() {
        let queue = |name: &str, failed: i64, result: &str| {
            let status: Value =
                json!({ "failed": failed, "schedules": [{ "name": "nightly", "lastResult": result }] });
            let metadata = ApplicationName::new("shop", "web").unwrap().metadata(name);
            let queues = vec![from_value(json!({ "metadata": metadata, "status": status })).unwrap()];
            check(&NamespaceObjects { queues, ..NamespaceObjects::default() })
        };
        let nightly = "web.schedule.nightly";
        assert_eq!(queue(nightly, 0, "500"), (vec![], vec![]));
        assert_eq!(queue(nightly, 1, "500"), (vec![ScheduleFailed], vec![]));
        assert_eq!(queue(nightly, 1, "Running"), (vec![], vec![ScheduleFailed]));
        assert_eq!(queue(nightly, 1, "Succeeded"), (vec![], vec![]));
        assert_eq!(queue("web.mail", 1, "Succeeded"), (vec![MessagesFailed], vec![]));
    }

    #[test]
    fn an_outdated_volume_is_a_problem_until_it_is_replaced() {
        let mut objects = objects(json!({}), json!({}), &[]);
        objects.applications[0].spec.storage = from_value(json!({ "paths": ["/db"] })).unwrap();
        let record = r#"{"volume":"old","search":{"found":{"host":"birch","path":"/v/new"}}}"#;
        let metadata = json!({ "name": "web-data", "annotations": { "naru.dev/restored-volume": record } });
        for (volume, expected) in [("old", vec![ApplicationFailing]), ("imported", vec![])] {
            objects.claims =
                vec![from_value(json!({ "metadata": metadata, "spec": { "volumeName": volume } })).unwrap()];
            assert_eq!(check(&objects).0, expected);
        }
    }

    #[test]
    fn lost_restore_points_are_a_problem_for_an_hour_and_stay_in_the_status() {
        let mut objects = objects(json!({}), json!({}), &[]);
        let annotation = (history::HISTORY_SHORTENED_AT.to_owned(), "1970-01-01T00:00:00Z".to_owned());
        objects.applications[0].metadata.annotations = Some([annotation].into());
        for (minute, expected) in [(59, vec![ApplicationDegraded]), (61, vec![])] {
            objects.read_at = jiff::Timestamp::from_second(minute * 60).unwrap();
            assert_eq!(check(&objects).0, expected);
            assert!(crate::rows(&objects)[0].warnings.concat().contains("lost restore points"));
        }
    }

    #[test]
    fn a_claim_that_is_being_deleted_is_a_problem() {
        let mut objects = objects(json!({}), json!({}), &[]);
        objects.applications[0].spec.storage = from_value(json!({ "paths": ["/db"] })).unwrap();
        let name = format!("{}-data", objects.applications[0].name());
        for time in [None, Some("2026-01-01T00:00:00Z")] {
            let metadata = json!({ "name": name, "deletionTimestamp": time });
            objects.claims = vec![from_value(json!({ "metadata": metadata })).unwrap()];
            assert_eq!(check(&objects).0.contains(&VolumeDeleting), time.is_some());
        }
    }
}
