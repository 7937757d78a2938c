//! Creates the job for one scheduled time.

use k8s_openapi::{
    api::batch::v1::{CronJob, Job},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
    jiff::{Timestamp, tz::TimeZone},
};
use naru_model::{Object, owner::controller_reference};

/// The annotation with the time for which a job was scheduled.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// The Job's name for a scheduled time. It is deterministic, so the Job cannot be created twice.
pub fn name(cron_job: &CronJob, moment: Timestamp) -> String {
    format!("{}-{}", cron_job.name(), moment.as_second() / 60)
}

pub fn job(cron_job: &CronJob, moment: Timestamp, zone: &TimeZone) -> Job {
    let template = cron_job.spec.job_template.clone();
    let metadata = template.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    let local = moment.to_zoned(zone.clone());
    let format = if local.offset().seconds() == 0 { "%Y-%m-%dT%H:%M:%SZ" } else { "%Y-%m-%dT%H:%M:%S%:z" };
    annotations.insert(SCHEDULED.into(), local.strftime(format).to_string());
    Job {
        metadata: ObjectMeta {
            name: Some(name(cron_job, moment)),
            namespace: cron_job.metadata.namespace.clone(),
            labels: metadata.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference(cron_job)]),
            ..Default::default()
        },
        spec: template.spec,
        status: None,
    }
}

/// The time for which a job was scheduled; `None` if somebody else created it.
pub fn moment_of(job: &Job) -> Option<Timestamp> {
    job.metadata.annotations.as_ref()?.get(SCHEDULED)?.parse().ok()
}
