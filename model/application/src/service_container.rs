//! The second container of a [`WithService`](crate::ProgramKind::WithService) program.
//!
//! It is a copy of the main container, so both have the same image, variables, secrets, mounts and limits. Their commands
//! tell the runtime which part of the image to run.

use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::json;

use crate::manifest::{main_container_mut, typed};

/// The container's name, and its command.
pub const NAME: &str = "service";
/// The command of the main container.
const MAIN_COMMAND: &str = "components";
/// The time for which the service of a deleted pod goes on. The requests in flight may still call it.
const STOP_DELAY_SECONDS: u32 = 3;

/// Whether the pod has the container. One of this name that a patch has added does not count.
pub fn is_in(pod: &PodSpec) -> bool {
    pod.containers.iter().any(is_service)
}

/// Adds the container, or makes it a copy of the main container again.
pub fn add(pod: &mut PodSpec) {
    remove(pod);
    let Some(main) = main_container_mut(pod) else { return };
    main.command = Some(vec![MAIN_COMMAND.into()]);
    let service = Container {
        name: NAME.into(),
        command: Some(vec![NAME.into()]),
        ports: None,
        readiness_probe: None,
        liveness_probe: None,
        startup_probe: None,
        lifecycle: Some(typed(json!({ "preStop": { "sleep": { "seconds": STOP_DELAY_SECONDS } } }))),
        stdin: None,
        stdin_once: None,
        ..main.clone()
    };
    pod.containers.push(service);
}

/// Undoes [`add`].
pub(crate) fn remove(pod: &mut PodSpec) {
    if is_in(pod)
        && let Some(main) = main_container_mut(pod)
    {
        main.command = None;
    }
    pod.containers.retain(|container| !is_service(container));
}

fn is_service(container: &Container) -> bool {
    container.name == NAME && container.command.as_ref().is_some_and(|command| *command == [NAME])
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::{Value, json};

    use crate::{
        ApplicationSpec, TemplateContext, adopted_version, deployment, is_failure,
        manifest::typed,
        names::{ApplicationName, Track},
        pod_template,
        scaling::POD_IDLE_TIMEOUT,
    };

    #[test]
    fn a_service_shares_one_pod_that_never_idles_and_must_not_exit() {
        let name = ApplicationName::new("shop", "web").unwrap();
        // The settings are those of a later version, which has failed.
        let spec: ApplicationSpec =
            typed(json!({ "image": "web:1", "program": "WithService", "replicas": 3, "idleTimeout": "1m" }));
        let context =
            TemplateContext { secret_keys: ["TOKEN".to_owned()].into(), ..TemplateContext::default() };
        let template = pod_template(&name, &spec, &spec.version, Track::Stable, &context).unwrap();
        assert_eq!(adopted_version(&name, &spec, &template, None), spec.version);

        let rendered = json!(template);
        let service = &rendered["spec"]["containers"][1];
        assert_eq!((&service["env"][0]["name"], &service["ports"]), (&json!("TOKEN"), &Value::Null));
        assert_eq!(rendered["metadata"]["annotations"][POD_IDLE_TIMEOUT], Value::Null);
        let made = deployment(&name, &spec, &spec.version, Track::Stable, template, None).spec;
        assert_eq!((made.replicas, made.min_ready_seconds), (Some(1), Some(3)));

        let status = json!({
            "name": "service", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": { "terminated": { "exitCode": 0, "reason": "Completed" } },
        });
        let pod: Pod =
            typed(json!({ "spec": rendered["spec"], "status": { "containerStatuses": [status] } }));
        assert_eq!(is_failure(&pod).unwrap(), "its service exited with code 0 (Completed)");
    }
}
