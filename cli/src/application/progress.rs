//! Reads from an Application how far the cluster is with a command's write.

use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use naru_application::{
    Application,
    conditions::{READY, STOPPED},
    secrets,
};
pub use naru_health::rollout::{condition, describe_failure, failed_version, failure, is_rolled_out};
use naru_model::Object as _;

/// The writes whose outcome a command waits for.
pub struct Goal<'a> {
    pub written: &'a Application,
    /// The resource version of the application's Secret.
    pub secrets_version: Option<&'a str>,
    /// Whether the version and the canary's share must remain those of `written`.
    pub is_version_fixed: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Progress<'a> {
    /// With the controller's message, once it has seen the writes.
    Waiting(Option<&'a str>),
    /// The application is ready, has stopped as its spec says, or has a [`failure`].
    Settled,
    Replaced,
    Deleted,
}

impl Goal<'_> {
    pub fn progress<'a>(&self, live: &'a Application) -> Progress<'a> {
        if live.uid() != self.written.uid() || live.metadata.deletion_timestamp.is_some() {
            return Progress::Deleted;
        }
        let (ours, theirs) = (&self.written.spec, &live.spec);
        if self.is_version_fixed && (ours.version != theirs.version || ours.canary != theirs.canary) {
            return Progress::Replaced;
        }
        let observed_secrets = live.status.as_ref().and_then(|status| status.observed_secrets.as_deref());
        if !is_observed(live) || revision(observed_secrets) < revision(self.secrets_version) {
            return Progress::Waiting(None);
        }
        match condition(live, READY) {
            Some(ready) if ready.status == "True" || failure(live).is_some() => Progress::Settled,
            Some(ready) if ready.reason == STOPPED && live.spec.stopped => Progress::Settled,
            ready => Progress::Waiting(ready.map(|ready| ready.message.as_str())),
        }
    }
}

/// Whether the status is about the current spec.
pub fn is_observed(application: &Application) -> bool {
    let observed = application.status.as_ref().and_then(|status| status.observed_generation);
    observed.is_some() && observed >= application.metadata.generation
}

/// Whether the pod runs, and was made for other secrets than the application's Deployments have now.
pub fn runs_with_old_secrets(pod: &Pod, deployments: &[Deployment]) -> bool {
    let hash = pod.metadata.annotations.as_ref().and_then(|all| all.get(secrets::HASH)).map(String::as_str);
    naru_model::pod::phase(pod) == "Running"
        && deployments.iter().any(|deployment| secrets::hash_in(&deployment.spec.template) != hash)
}

/// A resource version as a number. In Naru, they are the store's revisions.
pub fn revision(resource_version: Option<&str>) -> Option<u64> {
    resource_version?.parse().ok()
}

#[cfg(test)]
mod tests {
    use naru_application::names::ApplicationName;
    use serde_json::{Value, json};

    use super::*;

    fn application(generation: i64, image: &str, status: Value) -> Application {
        let metadata = json!({ "uid": "one", "generation": generation });
        serde_json::from_value(json!({ "metadata": metadata, "spec": { "image": image }, "status": status }))
            .unwrap()
    }

    fn status(generation: i64, secrets: &str, reason: &str) -> Value {
        let ready = json!({
            "type": "Ready", "status": if reason == "Available" { "True" } else { "False" }, "reason": reason,
            "message": "text", "lastTransitionTime": "2026-01-01T00:00:00Z",
        });
        json!({ "observedGeneration": generation, "observedSecrets": secrets, "conditions": [ready] })
    }

    #[test]
    fn only_a_status_of_our_version_and_secrets_counts() {
        let written = application(2, "ours", Value::Null);
        let goal = Goal { written: &written, secrets_version: Some("20"), is_version_fixed: true };
        for (generation, image, status, expected) in [
            (2, "ours", status(1, "20", "Available"), Progress::Waiting(None)),
            (2, "ours", status(2, "9", "VersionFailed"), Progress::Waiting(None)),
            (2, "ours", status(2, "20", "Unavailable"), Progress::Waiting(Some("text"))),
            (2, "ours", status(2, "20", "Refused"), Progress::Settled),
            (3, "ours", status(3, "100", "Available"), Progress::Settled),
            (3, "theirs", status(3, "20", "Available"), Progress::Replaced),
        ] {
            assert_eq!(goal.progress(&application(generation, image, status)), expected);
        }
        let theirs = application(3, "theirs", status(3, "20", "Available"));
        assert_eq!(Goal { is_version_fixed: false, ..goal }.progress(&theirs), Progress::Settled);
    }

    #[test]
    fn a_failure_names_the_next_step() {
        let mut status = status(2, "20", "VersionFailed");
        (status["version"], status["desiredVersion"]) = (json!(1), json!(2));
        status["history"] = json!([{ "number": 2 }]);
        status["conditions"][0]["message"] = json!("failed quota: all: must specify limits.cpu");
        let web = ApplicationName::new("shop", "web").unwrap();
        assert_eq!(
            describe_failure(&web, &application(2, "ours", status)).unwrap(),
            "failed quota: all: must specify limits.cpu: deploy a fix, or \
             withdraw the failed one with `naru rollback web -n shop`"
        );
    }

    #[test]
    fn only_a_running_pod_with_another_hash_has_old_secrets() {
        let metadata = |hash: &str| json!({ "annotations": { secrets::HASH: hash } });
        let deployments =
            json!([{ "spec": { "selector": {}, "template": { "metadata": metadata("new") } } }]);
        let deployments: Vec<Deployment> = serde_json::from_value(deployments).unwrap();
        for (hash, phase, expected) in
            [("old", "Running", true), ("new", "Running", false), ("old", "Failed", false)]
        {
            let pod = json!({ "metadata": metadata(hash), "status": { "phase": phase } });
            assert_eq!(runs_with_old_secrets(&serde_json::from_value(pod).unwrap(), &deployments), expected);
        }
    }
}
