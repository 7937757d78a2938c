//! Service accounts whose pods may only use the Secrets that the account lists. An annotation turns this on,
//! which Kubernetes has deprecated and still honours.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::{EnvFromSource, EnvVar, Pod, PodSpec, ServiceAccount};
use naru_apimachinery::{AnyObject, Subresource};
use naru_model::{ApiError, Object as _};
use naru_store::Key;

use super::{
    chain::{Plugin, Write},
    service_account::ACCOUNTS,
};

const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

pub(super) struct MountableSecrets;

impl Plugin for MountableSecrets {
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        let is_requested = write.is_create() || write.subresource == Subresource::Spec("ephemeralcontainers");
        let Some(spec) = object.get::<Pod>().filter(|_| is_requested).and_then(|pod| pod.spec.as_ref())
        else {
            return Ok(());
        };
        let name = spec.service_account_name.as_deref().unwrap_or_default();
        let entry = write.view.get(&Key::new(ACCOUNTS, write.call.namespace, name));
        let Some(account) = entry.and_then(|entry| entry.typed::<ServiceAccount>().ok()) else {
            return Ok(());
        };
        let annotations = account.metadata.annotations.as_ref();
        let is_strict = annotations.and_then(|all| all.get(ANNOTATION)).is_some_and(|value| is_true(value));
        if !is_strict {
            return Ok(());
        }
        check(&account, spec, write.is_create()).map_err(|message| write.refuse(object, message))
    }
}

/// Whether Go's `strconv.ParseBool` reads `text` as true.
fn is_true(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "TRUE" | "true" | "True")
}

/// Checks the Secrets that a new pod refers to; of an existing pod, only those of its ephemeral containers.
fn check(account: &ServiceAccount, spec: &PodSpec, is_new: bool) -> Result<(), String> {
    let secrets = account.secrets.iter().flatten().filter_map(|secret| secret.name.as_deref());
    let secrets: HashSet<&str> = secrets.collect();
    let check = |name: &str, what: &str| {
        if secrets.contains(name) {
            return Ok(());
        }
        let account = account.name();
        Err(format!(
            "{what} secret.secretName=\"{name}\" is not allowed because service account {account} does not reference that \
             secret"
        ))
    };
    let check_environment =
        |container: &str, env: &Option<Vec<EnvVar>>, from: &Option<Vec<EnvFromSource>>| {
            for variable in env.iter().flatten() {
                let source = variable.value_from.as_ref().and_then(|source| source.secret_key_ref.as_ref());
                if let Some(secret) = source {
                    check(&secret.name, &format!("{container} with envVar {} referencing", variable.name))?;
                }
            }
            let sources = from.iter().flatten().filter_map(|source| source.secret_ref.as_ref());
            for secret in sources {
                check(&secret.name, &format!("{container} with envFrom referencing"))?;
            }
            Ok(())
        };
    if !is_new {
        return spec.ephemeral_containers.iter().flatten().try_for_each(|container| {
            let name = format!("ephemeral container {}", container.name);
            check_environment(&name, &container.env, &container.env_from)
        });
    }
    for secret in spec.volumes.iter().flatten().filter_map(|volume| volume.secret.as_ref()) {
        check(secret.secret_name.as_deref().unwrap_or_default(), "volume with")?;
    }
    for container in spec.init_containers.iter().flatten() {
        let name = format!("init container {}", container.name);
        check_environment(&name, &container.env, &container.env_from)?;
    }
    for container in &spec.containers {
        check_environment(&format!("container {}", container.name), &container.env, &container.env_from)?;
    }
    let may_pull = |name: &str| account.image_pull_secrets.iter().flatten().any(|secret| secret.name == name);
    for (index, secret) in spec.image_pull_secrets.iter().flatten().enumerate() {
        if !may_pull(&secret.name) {
            return Err(format!(
                "imagePullSecrets[{index}].name=\"{}\" is not allowed because service account {} does not reference that \
                 imagePullSecret",
                secret.name,
                account.name()
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn pods_may_only_use_secrets_that_their_service_account_lists_if_it_enforces_that() {
        let account = json!({
            "metadata": { "name": "ci" }, "secrets": [{ "name": "own" }], "imagePullSecrets": [{ "name": "pull" }],
        });
        let account: ServiceAccount = serde_json::from_value(account).expect("an account");
        let env = |name: &str| json!([{ "name": "A", "valueFrom": { "secretKeyRef": { "name": name, "key": "a" } } }]);
        let container = |name: &str| json!([{ "name": "c", "env": env(name) }]);
        let cases = [
            (json!({ "containers": container("own"), "imagePullSecrets": [{ "name": "pull" }] }), ""),
            (
                json!({ "containers": container("x") }),
                "container c with envVar A referencing secret.secretName=\"x\"",
            ),
            (
                json!({ "initContainers": container("x"), "containers": [] }),
                "init container c with envVar A referencing secret.secretName=\"x\"",
            ),
            (
                json!({ "containers": [{ "name": "c", "envFrom": [{ "secretRef": { "name": "x" } }] }] }),
                "container c with envFrom referencing secret.secretName=\"x\"",
            ),
            (
                json!({ "volumes": [{ "name": "v", "secret": { "secretName": "x" } }], "containers": [] }),
                "volume with secret.secretName=\"x\"",
            ),
            (
                json!({ "containers": [], "imagePullSecrets": [{ "name": "own" }] }),
                "imagePullSecrets[0].name=\"own\"",
            ),
        ];
        for (spec, expected) in cases {
            let text = spec.to_string();
            let spec: PodSpec = serde_json::from_value(spec).expect("a spec");
            let outcome = check(&account, &spec, true).err().unwrap_or_default();
            assert!(
                outcome.starts_with(expected) && outcome.is_empty() == expected.is_empty(),
                "{text}: {outcome}"
            );
            assert_eq!(check(&account, &spec, false), Ok(()), "it has no ephemeral containers");
        }
        let debugger: Value = json!({ "containers": [], "ephemeralContainers": container("x") });
        let spec: PodSpec = serde_json::from_value(debugger).expect("a spec");
        assert!(
            check(&account, &spec, false).is_err_and(|why| why.starts_with("ephemeral container c with"))
        );
    }
}
