//! Creates the pods of a job.

use k8s_openapi::{
    api::{
        batch::v1::{Job, JobSpec},
        core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_application::task;
use naru_model::{Object, owner::controller_reference};

use super::{
    failures::FailureEffect,
    pods::{FAILURES, IGNORED_FAILURES, INDEX, JobPod, TRACKING},
};
use crate::common::derived_name;

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// The maximum length of the prefix of a generated name.
const LONGEST_PREFIX: usize = 58;

/// A pod without an index.
pub fn pod(job: &Job, spec: &JobSpec) -> Pod {
    let template = spec.template.clone();
    let metadata = template.metadata.unwrap_or_default();
    let mut finalizers = metadata.finalizers.unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == TRACKING) {
        finalizers.push(TRACKING.into());
    }
    // A creation that has timed out may still take effect. With one name, its repetition cannot run a task twice.
    let is_task = metadata.labels.as_ref().and_then(task::application_in).is_some();
    Pod {
        metadata: ObjectMeta {
            name: is_task.then(|| job.name().to_owned()),
            generate_name: (!is_task).then(|| derived_name(job.name(), "-")),
            namespace: job.metadata.namespace.clone(),
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: Some(finalizers),
            owner_references: Some(vec![controller_reference(job)]),
            ..Default::default()
        },
        spec: template.spec,
        status: None,
    }
}

/// A pod for one index. Its environment contains the index, and its host name consists of the job's name and
/// the index.
pub fn pod_of_index(job: &Job, spec: &JobSpec, index: i32, replaced: Option<&JobPod>) -> Pod {
    let mut pod = pod(job, spec);
    let end = format!("-{index}-");
    let name: String = job.name().chars().take(LONGEST_PREFIX - end.len()).collect();
    pod.metadata.generate_name = Some(name + &end);
    pod.metadata.labels.get_or_insert_default().insert(INDEX.into(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX.into(), index.to_string());
    if spec.backoff_limit_per_index.is_some() {
        let (failures, ignored) = failures(replaced);
        annotations.insert(FAILURES.into(), failures.to_string());
        if ignored > 0 {
            annotations.insert(IGNORED_FAILURES.into(), ignored.to_string());
        }
    }
    if let Some(spec) = &mut pod.spec {
        spec.hostname = Some(format!("{}-{index}", job.name()));
        let containers = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
        containers.for_each(add_index_variable);
    }
    pod
}

/// The index's counted and ignored failures, including the replaced pod.
fn failures(replaced: Option<&JobPod>) -> (i32, i32) {
    match replaced.and_then(|pod| pod.failure.as_ref()) {
        Some(last) if last.effect == FailureEffect::Ignored => {
            (last.before, last.ignored_before.saturating_add(1))
        }
        Some(last) => (last.before.saturating_add(1), last.ignored_before),
        None => (0, 0),
    }
}

fn add_index_variable(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables.iter().any(|variable| variable.name == INDEX_VARIABLE) {
        return;
    }
    let field = ObjectFieldSelector { field_path: format!("metadata.labels['{INDEX}']"), api_version: None };
    variables.push(EnvVar {
        name: INDEX_VARIABLE.into(),
        value_from: Some(EnvVarSource { field_ref: Some(field), ..Default::default() }),
        value: None,
    });
}
