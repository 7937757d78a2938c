//! Distinguishes a pod that has failed from one that is still starting.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};

use crate::{names::CONTAINER, service_container};

/// The reason for which a pod that is not ready will not become so by waiting, in one line.
pub fn is_failure(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let explained = |summary: String, message: Option<&String>| match message.and_then(|text| cause(text)) {
        Some(line) => format!("{summary}: {line}"),
        None => summary,
    };
    if status.phase.as_deref() == Some("Failed") {
        return Some(explained(status.reason.clone().unwrap_or("Failed".into()), status.message.as_ref()));
    }
    containers(pod).find_map(|container| {
        if let Some(exit) = failed_exit(pod, container) {
            let subject = if is_service(pod, container) { "its service" } else { "it" };
            let reason = exit.reason.as_deref().unwrap_or("Error");
            return Some(explained(
                format!("{subject} exited with code {} ({reason})", exit.exit_code),
                exit.message.as_ref(),
            ));
        }
        let waiting = container.state.as_ref()?.waiting.as_ref()?;
        let reason = waiting.reason.clone()?;
        let is_normal = matches!(reason.as_str(), "ContainerCreating" | "PodInitializing");
        (!is_normal).then(|| explained(reason, waiting.message.as_ref()))
    })
}

/// The last exit of a service that has been started again.
pub fn last_service_exit(pod: &Pod) -> Option<&ContainerStateTerminated> {
    failed_exit(pod, containers(pod).find(|container| is_service(pod, container))?)
}

/// The termination message of the pod's failed container: usually the end of its log.
pub fn failure_log(pod: &Pod) -> Option<&str> {
    containers(pod).find_map(|container| failed_exit(pod, container))?.message.as_deref()
}

/// The line of a message that is most likely to say why. A log, which ends with a line end, has it last; a trap has it first.
pub(crate) fn cause(message: &str) -> Option<&str> {
    // Rust prints this hint after the text of a panic.
    let mut lines =
        message.trim_end().lines().filter(|line| !line.starts_with("note: run with `RUST_BACKTRACE"));
    if !message.ends_with('\n') {
        return lines.next();
    }
    let last = lines.next_back()?;
    // workerd follows the error of a module with errors about the exports that are missing as a result.
    if let Some(error) = message.lines().find_map(|line| line.strip_prefix("service application: ")) {
        return Some(error);
    }
    // Node.js ends the report of an uncaught error with its stack, its properties, and its own version.
    let error = last.starts_with("Node.js v").then(|| lines.rfind(|line| names_error(line)));
    Some(error.flatten().unwrap_or(last))
}

/// Whether a line begins like `TypeError: …`, `Error [ERR_X]: …` or `[error: …]`.
fn names_error(line: &str) -> bool {
    let name = line.split([':', ' ']).next().unwrap_or_default();
    ["Error", "error", "Exception"].iter().any(|suffix| name.ends_with(suffix))
}

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses))
        .flatten()
}

fn is_service(pod: &Pod, container: &ContainerStatus) -> bool {
    container.name == service_container::NAME && pod.spec.as_ref().is_some_and(service_container::is_in)
}

fn failed_exit<'a>(pod: &Pod, container: &'a ContainerStatus) -> Option<&'a ContainerStateTerminated> {
    let exit =
        container.state.iter().chain(&container.last_state).find_map(|state| state.terminated.as_ref())?;
    match exit.reason.as_deref() {
        Some("Completed" | "OutputLost") if container.name != CONTAINER && !is_service(pod, container) => {
            None
        }
        // The node has lost the container, and starts it again. If that keeps happening, the container waits in a back-off.
        Some("WorkerLost" | "ContainerStatusUnknown") => None,
        _ => Some(exit),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::manifest::typed;

    #[test]
    fn a_crash_of_node_is_explained_by_its_error() {
        let log = "Error: earlier\n  throw err;\n  ^\n\nError: Cannot find module 'pg'\nRequire stack:\n- /app/a.js\n    \
                   at require (node:internal) {\n  error: 1\n}\n\nNode.js v20.1.0\n";
        assert_eq!(cause(log), Some("Error: Cannot find module 'pg'"));
        assert_eq!(cause("Error: earlier\nno port\n"), Some("no port"));
    }

    #[test]
    fn a_worker_that_does_not_load_is_explained_by_its_own_error() {
        let log = "service application: Uncaught Error: no key\n  at bundle.js:1:7\nservice application: no such entrypoint\n";
        assert_eq!(cause(log), Some("Uncaught Error: no key"));
    }

    #[test]
    fn a_container_that_starts_or_was_lost_has_not_failed() {
        for (state, expected) in [
            (json!({ "waiting": { "reason": "ContainerCreating" } }), None),
            (json!({ "terminated": { "exitCode": 137, "reason": "WorkerLost" } }), None),
            (
                json!({ "waiting": { "reason": "ErrImagePull", "message": "no such image" } }),
                Some("ErrImagePull: no such image"),
            ),
            (
                json!({ "terminated": { "exitCode": 134, "message": "unreachable\n  0: main" } }),
                Some("it exited with code 134 (Error): unreachable"),
            ),
            (
                json!({ "terminated": { "exitCode": 1, "message": "starting\npermission denied\n" } }),
                Some("it exited with code 1 (Error): permission denied"),
            ),
            (
                json!({ "terminated": { "exitCode": 134, "message": "no port\nnote: run with `RUST_BACKTRACE=1`\n" } }),
                Some("it exited with code 134 (Error): no port"),
            ),
        ] {
            let status = json!({ "name": "main", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state });
            let pod: Pod = typed(json!({ "status": { "containerStatuses": [status] } }));
            assert_eq!(is_failure(&pod).as_deref(), expected);
        }
    }
}
