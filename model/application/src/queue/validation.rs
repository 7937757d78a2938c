//! The rules for a Queue's spec.

use std::{ops::RangeInclusive, time::Duration};

use k8s_openapi::{apimachinery::pkg::util::intstr::IntOrString, jiff::Timestamp};
use naru_model::validation::{FieldErrors, Path, names};

use super::object::{Queue, QueueSpec, Schedule, Target, parse_timeout};
use crate::{CronTimes, ScheduleError};

pub const MAX_SCHEDULES: usize = 16;
const MAX_CONCURRENCY: i64 = 256;
const MAX_ATTEMPTS: i64 = 100;
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(1);
const MAX_TIMEOUT_BYTES: usize = 32;
const MAX_PATH_BYTES: usize = 1024;
const MAX_CRON_BYTES: usize = 1024;
/// Every member has the spec in memory.
const MAX_BODY_BYTES: usize = 8 << 10;

/// Adds all that is wrong with the Queue's spec to `errors`. No message has the body of a schedule.
pub fn validate(queue: &Queue, errors: &mut FieldErrors) {
    validate_spec(&queue.spec, &Path::new("spec"), errors);
}

/// As [`validate`], for a spec at `path`.
pub fn validate_spec(spec: &QueueSpec, path: &Path, errors: &mut FieldErrors) {
    target(&spec.target, &path.child("target"), errors);
    for (field, value, max) in [
        ("maxConcurrency", spec.max_concurrency, MAX_CONCURRENCY),
        ("maxAttempts", spec.max_attempts, MAX_ATTEMPTS),
    ] {
        if let Some(value) = value.filter(|value| !(1..=max).contains(&i64::from(*value))) {
            errors.invalid(&path.child(field), value, &format!("must be between 1 and {max}, inclusive"));
        }
    }
    if let Some(text) = spec.timeout.as_deref() {
        if text.len() > MAX_TIMEOUT_BYTES {
            errors.too_long(&path.child("timeout"), MAX_TIMEOUT_BYTES);
        } else if parse_timeout(text).is_none_or(|timeout| !TIMEOUTS.contains(&timeout)) {
            errors.invalid(
                &path.child("timeout"),
                text,
                "must be a duration from 1s to 1h, such as 30s or 5m",
            );
        }
    }
    schedules(&spec.schedules, &path.child("schedules"), errors);
}

/// Checks a schedule's expression and time zone.
pub fn check_schedule(cron: &str, time_zone: Option<&str>) -> Result<(), ScheduleError> {
    if cron.len() > MAX_CRON_BYTES {
        return Err(ScheduleError::Expression(format!(
            "the expression may have at most {MAX_CRON_BYTES} bytes"
        )));
    }
    // The search covers five years, so its start does not matter.
    match CronTimes::parse(cron, time_zone)?.after(Timestamp::UNIX_EPOCH) {
        Some(_) => Ok(()),
        None => Err(ScheduleError::Expression("the expression matches no time".into())),
    }
}

fn target(target: &Target, path: &Path, errors: &mut FieldErrors) {
    if target.service.is_empty() {
        errors.required(&path.child("service"), "the name of a Service in the Queue's namespace");
    } else {
        errors.problems(&path.child("service"), &target.service, names::dns1123_label(&target.service));
    }
    match &target.port {
        Some(IntOrString::Int(port)) if !(1..=65_535).contains(port) => {
            errors.invalid(&path.child("port"), *port, "must be between 1 and 65535, inclusive");
        }
        Some(IntOrString::String(name)) => {
            errors.problems(&path.child("port"), name, names::dns1123_label(name));
        }
        _ => (),
    }
    let Some(text) = target.path.as_deref() else { return };
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:@?".contains(&byte);
    if text.len() > MAX_PATH_BYTES {
        errors.too_long(&path.child("path"), MAX_PATH_BYTES);
    } else if !text.starts_with('/') || !text.bytes().all(is_allowed) {
        errors.invalid(&path.child("path"), text, "must begin with /, and be percent-encoded as in a URL");
    }
}

fn schedules(schedules: &[Schedule], path: &Path, errors: &mut FieldErrors) {
    if schedules.len() > MAX_SCHEDULES {
        return errors.too_many(path, schedules.len(), MAX_SCHEDULES);
    }
    for (index, schedule) in schedules.iter().enumerate() {
        let (path, name) = (path.index(index), schedule.name.as_str());
        if name.is_empty() {
            errors.required(&path.child("name"), "");
        } else if schedules[..index].iter().any(|earlier| earlier.name == name) {
            errors.duplicate(&path.child("name"), name);
        } else {
            errors.problems(&path.child("name"), name, names::dns1123_label(name));
        }
        if let Err(reason) = check_schedule(&schedule.cron, None) {
            errors.invalid(&path.child("cron"), format!("{:.100}", schedule.cron), &reason.to_string());
        } else if let Err(reason) = check_schedule(&schedule.cron, schedule.time_zone.as_deref()) {
            errors.invalid_whole(&path.child("timeZone"), &reason.to_string());
        }
        if schedule.body.as_ref().is_some_and(|body| body.len() > MAX_BODY_BYTES) {
            errors.too_long(&path.child("body"), MAX_BODY_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_wrong_setting_of_a_queue_is_refused_at_its_field() {
        let nightly = json!({ "name": "nightly", "cron": "0 3 * * *", "timeZone": "Europe/Berlin" });
        for (mut spec, expected) in [
            (json!({ "maxConcurrency": 256, "maxAttempts": 1, "timeout": "1h", "schedules": [nightly] }), ""),
            (json!({ "target": { "service": "web", "port": "http", "path": "/jobs?kind=a%20b" } }), ""),
            (json!({ "target": { "port": 0, "path": "jobs" } }), "target.service target.port target.path"),
            (
                json!({ "target": { "service": "web.other", "path": "/a\r\nb" } }),
                "target.service target.path",
            ),
            (
                json!({ "maxConcurrency": 0, "maxAttempts": 101, "timeout": "10ms" }),
                "maxConcurrency maxAttempts timeout",
            ),
            (json!({ "maxConcurrency": 257, "timeout": "-5s" }), "maxConcurrency timeout"),
            (json!({ "schedules": vec![&nightly; 17] }), "schedules"),
            (
                json!({ "schedules": [nightly, nightly, {}] }),
                "schedules[1].name schedules[2].name schedules[2].cron",
            ),
            (
                json!({ "schedules": [{ "name": "A", "cron": "@daily", "timeZone": "Mars", "body": "a".repeat(8193) }] }),
                "schedules[0].name schedules[0].timeZone schedules[0].body",
            ),
        ] {
            spec.as_object_mut().unwrap().entry("target").or_insert_with(|| json!({ "service": "web" }));
            let mut errors = FieldErrors::default();
            validate(&serde_json::from_value(json!({ "spec": spec })).unwrap(), &mut errors);
            let fields: Vec<_> =
                errors.0.iter().map(|error| error.field.trim_start_matches("spec.")).collect();
            assert_eq!(fields.join(" "), expected, "{errors:?}");
        }
    }

    #[test]
    fn a_schedule_that_would_never_run_is_refused_with_the_reason() {
        for (cron, expected) in [
            ("3 * * *", "expected 5 fields"),
            ("0 0 3 * * * 2030", "found 7"),
            ("60 * * * * *", "above maximum (59)"),
            ("0 0 31 2 *", "matches no time"),
            (", * * * * *", "matches no time"),
            ("TZ=UTC 0 3 * * *", "a setting of its own"),
        ] {
            let reason = check_schedule(cron, None).unwrap_err().to_string();
            assert!(reason.contains(expected), "{cron}: {reason}");
        }
        assert_eq!(check_schedule("0 0 29 2 *", Some("Asia/Tokyo")), Ok(()));
    }
}
