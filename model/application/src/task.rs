//! The Job that runs one command with an application's image, variables, secrets and data.
//!
//! Its pod has another manager in its labels than the application's pods. So no Service selects it, it counts as no replica,
//! and it may run beside the one pod of an application with a claim.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::{
    api::{
        batch::v1::Job,
        core::v1::{Container, PodSpec, PodTemplateSpec},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_model::{Object as _, pod::DRAIN_PORT};
use serde_json::json;

use crate::{
    Application, ApplicationSpec, claim,
    manifest::{main_container_mut, typed},
    names::{ApplicationName, CONTAINER, INSTANCE, MANAGED_BY, TRACK},
    scaling::POD_IDLE_TIMEOUT,
    service_container,
    template::literal,
};

/// The time by which a Job's deadline follows that of its pod. A node that stops a pod keeps its log, but a Job deletes it.
pub const DEADLINE_MARGIN: Duration = Duration::from_mins(1);

const MANAGER: &str = "naru-task";
/// The label with `task` or `release`.
const COMPONENT: &str = "app.kubernetes.io/component";
const RELEASE: &str = "release";
/// Nothing sets this condition, so a Service of the user's own sends the pod no traffic either.
const READINESS_GATE: &str = "deploy.naru.dev/serves";
const WASM_TASK: &str = "wasm.naru.dev/task";
const RESTORE_POINT: &str = "wasm.naru.dev/restore-point";
const DEFAULT_RELEASE_TIMEOUT: Duration = Duration::from_mins(10);
/// Short, because a container's first process ignores SIGTERM unless it has a handler.
const GRACE_SECONDS: i64 = 5;
/// The time for which a finished task stays if its client has not deleted it.
const KEPT_SECONDS: u32 = 3600;

/// A command that runs once.
#[derive(Debug, Clone, Copy)]
pub struct Task<'a> {
    /// The program and its literal arguments. They replace the image's entrypoint.
    pub command: &'a [String],
    /// The time after which the command is stopped. It includes pulling and compiling the image.
    pub timeout: Duration,
    pub purpose: Purpose<'a>,
}

/// The reason for which a task runs.
#[derive(Debug, Clone, Copy)]
pub enum Purpose<'a> {
    /// A user has requested it. `id` has up to 16 random letters and digits.
    Requested { id: &'a str, has_stdin: bool },
    /// It precedes the version with this number. Its Job is created suspended.
    Release(i64),
}

impl Task<'_> {
    /// The Job, which is deleted with the application. `template` is that of the version's own pods.
    pub fn job(&self, application: &Application, mut template: PodTemplateSpec) -> Job {
        let name =
            ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
        let (job_name, labels) = match self.purpose {
            Purpose::Requested { id, .. } => (format!("{:.40}-task-{id}", name.name), labels(&name, "task")),
            Purpose::Release(number) => (release_name(application, number), release_labels(&name)),
        };
        let pod_labels = template.metadata.get_or_insert_default().labels.get_or_insert_default();
        pod_labels.remove(TRACK);
        pod_labels.extend(labels.clone());
        self.adapt(&name, template.metadata.get_or_insert_default(), template.spec.get_or_insert_default());

        let is_release = matches!(self.purpose, Purpose::Release(_));
        let owner = json!({
            "apiVersion": application.api_version, "kind": application.kind,
            "name": name.name, "uid": application.uid(), "controller": is_release,
        });
        typed(json!({
            "metadata": {
                "name": job_name, "namespace": name.namespace, "labels": labels, "ownerReferences": [owner],
            },
            "spec": {
                "backoffLimit": 0,
                "suspend": is_release,
                "activeDeadlineSeconds": seconds(self.timeout.saturating_add(DEADLINE_MARGIN)),
                "ttlSecondsAfterFinished": (!is_release).then_some(KEPT_SECONDS),
                "template": template,
            },
        }))
    }

    /// Makes a pod that would serve run the command instead, and finish with it. Its labels stay.
    pub fn adapt(&self, name: &ApplicationName, metadata: &mut ObjectMeta, pod: &mut PodSpec) {
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.remove(POD_IDLE_TIMEOUT);
        annotations.remove(DRAIN_PORT);
        annotations.insert(format!("{WASM_TASK}.{CONTAINER}"), "true".into());
        if let Purpose::Release(number) = self.purpose {
            let reason = format!("before the release of version {number}");
            annotations.insert(format!("{RESTORE_POINT}.{CONTAINER}"), reason);
        }
        service_container::remove(pod);
        pod.restart_policy = Some("Never".into());
        pod.active_deadline_seconds = Some(seconds(self.timeout));
        pod.termination_grace_period_seconds.get_or_insert(GRACE_SECONDS);
        pod.readiness_gates = Some(vec![typed(json!({ "conditionType": READINESS_GATE }))]);
        claim::share(name, pod);
        // As sidecars, the other containers stop when the command exits.
        for mut other in pod.containers.extract_if(.., |container| container.name != CONTAINER) {
            other.restart_policy = Some("Always".into());
            pod.init_containers.get_or_insert_default().push(other);
        }
        let others = pod.init_containers.iter_mut().flatten();
        for port in others.flat_map(|other| other.ports.iter_mut().flatten()) {
            port.host_port = None;
        }
        let Some(main) = main_container_mut(pod) else { return };
        let stdin = matches!(self.purpose, Purpose::Requested { has_stdin: true, .. }).then_some(true);
        *main = Container {
            command: Some(self.command.iter().map(|word| literal(word)).collect()),
            args: None,
            ports: None,
            readiness_probe: None,
            liveness_probe: None,
            startup_probe: None,
            lifecycle: None,
            resize_policy: None,
            restart_policy: None,
            restart_policy_rules: None,
            stdin,
            stdin_once: stdin,
            tty: None,
            ..main.clone()
        };
    }
}

/// The name of the Job of a version's release command. An application that is created again counts from 1 again.
pub fn release_name(application: &Application, number: i64) -> String {
    format!("{:.30}-release-{number}-{:.6}", application.name(), application.uid())
}

/// The time in which a release command must finish.
pub fn release_timeout(spec: &ApplicationSpec) -> Duration {
    let seconds = spec.progress_deadline_seconds;
    seconds.map_or(DEFAULT_RELEASE_TIMEOUT, |seconds| Duration::from_secs(seconds.unsigned_abs().into()))
}

/// The labels of the Jobs and pods of the application's release commands.
pub fn release_labels(name: &ApplicationName) -> BTreeMap<String, String> {
    labels(name, RELEASE)
}

/// The labels that the Jobs and pods of all of the application's tasks have, also those of release commands.
pub fn common_labels(name: &ApplicationName) -> BTreeMap<String, String> {
    [(MANAGED_BY.into(), MANAGER.into()), (INSTANCE.into(), name.name.clone())].into()
}

/// Selects the Jobs and pods of all of the application's tasks, also those of release commands.
pub fn selector(name: &ApplicationName) -> String {
    format!("{MANAGED_BY}={MANAGER},{INSTANCE}={}", name.name)
}

/// The name of the application whose task has these labels.
pub fn application_in(labels: &BTreeMap<String, String>) -> Option<&str> {
    labels.get(MANAGED_BY).filter(|manager| *manager == MANAGER)?;
    labels.get(INSTANCE).map(String::as_str)
}

fn labels(name: &ApplicationName, component: &str) -> BTreeMap<String, String> {
    [(MANAGED_BY, MANAGER), (INSTANCE, name.name.as_str()), (COMPONENT, component)]
        .map(|(label, value)| (label.to_owned(), value.to_owned()))
        .into()
}

/// A deadline within the API's bounds.
fn seconds(duration: Duration) -> i64 {
    i32::try_from(duration.as_secs().max(1)).unwrap_or(i32::MAX).into()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{TemplateContext, names::Track, pod_template};

    #[test]
    fn a_task_runs_beside_the_pod_that_has_the_claim_and_serves_nothing() {
        let patch = json!({ "spec": { "containers": [{ "name": "proxy", "image": "proxy" }] } });
        let spec: ApplicationSpec = typed(json!({
            "image": "web", "args": ["serve"], "storage": { "paths": ["/db"] }, "podTemplatePatch": patch,
        }));
        let name = ApplicationName::new("shop", "web").unwrap();
        let template =
            pod_template(&name, &spec, &spec.version, Track::Stable, &TemplateContext::default()).unwrap();
        let command = ["echo".to_owned(), "$(A)".to_owned()];
        let purpose = Purpose::Requested { id: "a1", has_stdin: false };
        let task = Task { command: &command, timeout: Duration::from_secs(5), purpose };
        let template = task.job(&Application::new("shop", "web", spec), template).spec.unwrap().template;

        let labels = template.metadata.unwrap().labels.unwrap();
        assert_eq!((ApplicationName::in_labels(&labels), application_in(&labels)), (None, Some("web")));
        let pod = json!(template.spec);
        let main = &pod["containers"][0];
        assert_eq!(main["command"], json!(["echo", "$$(A)"]));
        assert_eq!(main["volumeMounts"][0]["mountPath"], "/db");
        assert_eq!(pod["initContainers"][0]["restartPolicy"], "Always");
        for absent in [&main["args"], &main["readinessProbe"], &pod["affinity"]["podAntiAffinity"]] {
            assert_eq!(*absent, Value::Null);
        }
    }
}
