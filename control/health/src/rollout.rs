//! Reads the outcome of a rollout, and puts a failure into words.

use k8s_openapi::{api::apps::v1::Deployment, apimachinery::pkg::apis::meta::v1::Condition};
use naru_application::{
    Application, VersionRecord,
    conditions::{FINAL_REASONS, READY, VERSION_FAILED},
    names::ApplicationName,
};

/// Whether all of the Deployment's pods are of its current template, and available.
pub fn is_rolled_out(deployment: &Deployment) -> bool {
    deployment.status.as_ref().is_some_and(|status| {
        let counts = [status.replicas, status.updated_replicas, status.available_replicas];
        status.observed_generation >= deployment.metadata.generation
            && counts.iter().all(|count| count.unwrap_or(0) == deployment.spec.replicas.unwrap_or(1))
    })
}

pub fn condition<'a>(application: &'a Application, type_: &str) -> Option<&'a Condition> {
    application.status.as_ref()?.condition(type_)
}

/// The condition `Ready`, if waiting will not make it true.
pub fn failure(application: &Application) -> Option<&Condition> {
    let is_final = |ready: &&Condition| FINAL_REASONS.contains(&ready.reason.as_str());
    condition(application, READY).filter(|ready| ready.status != "True").filter(is_final)
}

/// The record of the spec's version, if that has failed.
pub fn failed_version(application: &Application) -> Option<&VersionRecord> {
    failure(application).filter(|ready| ready.reason == VERSION_FAILED)?;
    let status = application.status.as_ref()?;
    status.record(status.desired_version?)
}

/// The [`failure`] as one sentence. For a failed version, that has the reason, the version that serves, and the next step.
pub fn describe_failure(name: &ApplicationName, application: &Application) -> Option<String> {
    let message = failure(application)?.message.trim_end_matches('.').to_owned();
    let Some(status) = application.status.as_ref().filter(|_| failed_version(application).is_some()) else {
        return Some(message);
    };
    let other_way = match status.version {
        Some(_) => "withdraw the failed one with `naru rollback",
        None => "run `naru delete",
    };
    Some(format!("{message}: deploy a fix, or {other_way} {}`", name.arguments()))
}
