//! The file of `--authorization-config`: names the authorizers and their order.

use std::{fs, io, path::Path as FilePath, time::Duration};

use k8s_openapi::jiff::SignedDuration;
use naru_model::{
    duration::{self, DurationError},
    validation::{FieldErrors, Path, names, summary},
};
use serde::Deserialize;

use super::{
    AuthorizationDecision, Decider, Decision, Member, conditions::Conditions, webhook::AccessReviews,
};
use crate::{
    auth::reviewer::{ResponseCache, Reviewer},
    log_limit::LogLimiter,
};

const WEBHOOK: &str = "Webhook";
const TYPES: [&str; 5] = ["AlwaysAllow", "AlwaysDeny", "Node", "RBAC", WEBHOOK];
const MAX_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const ALLOWED_FOR: SignedDuration = SignedDuration::from_mins(5);
const REFUSED_FOR: SignedDuration = SignedDuration::from_secs(30);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct AuthorizationConfiguration {
    authorizers: Vec<AuthorizerConfiguration>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AuthorizerConfiguration {
    #[serde(rename = "type")]
    kind: String,
    name: String,
    webhook: Option<WebhookConfiguration>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WebhookConfiguration {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: GoDuration,
    cache_authorized_requests: Option<bool>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: GoDuration,
    cache_unauthorized_requests: Option<bool>,
    timeout: GoDuration,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: ConnectionInfo,
    match_conditions: Vec<MatchCondition>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ConnectionInfo {
    #[serde(rename = "type")]
    kind: String,
    kube_config_file: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct MatchCondition {
    expression: String,
}

/// A duration in Go's notation; zero if it is missing.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(try_from = "String")]
struct GoDuration(SignedDuration);

impl TryFrom<String> for GoDuration {
    type Error = DurationError;

    fn try_from(text: String) -> Result<Self, DurationError> {
        duration::parse_go(&text).map(Self)
    }
}

impl GoDuration {
    fn or(self, default: SignedDuration) -> SignedDuration {
        if self.0.is_zero() { default } else { self.0 }
    }
}

impl AuthorizationConfiguration {
    /// The types of all authorizers except webhooks.
    pub(super) fn local_types(&self) -> Vec<String> {
        let local = self.authorizers.iter().filter(|authorizer| authorizer.kind != WEBHOOK);
        local.map(|authorizer| authorizer.kind.clone()).collect()
    }

    /// Builds the authorizers. The file must list every authorizer type in `needed`.
    ///
    /// # Errors
    /// All problems with the file, in Kubernetes' words.
    pub(super) fn members(&self, needed: &[String]) -> Result<Vec<Member>, String> {
        let (root, mut errors) = (Path::new("authorizers"), FieldErrors::default());
        if self.authorizers.is_empty() {
            errors.required(&root, "at least one authorization mode must be defined");
        }
        let mut conditions = Vec::new();
        for (index, authorizer) in self.authorizers.iter().enumerate() {
            let before = &self.authorizers[..index];
            conditions.push(authorizer.check(before, &root.index(index), &mut errors));
        }
        if !errors.is_empty() {
            return Err(summary(&errors.0));
        }
        self.check_names(needed)?;
        self.authorizers
            .iter()
            .zip(conditions)
            .map(|(authorizer, conditions)| authorizer.member(conditions))
            .collect()
    }

    fn check_names(&self, needed: &[String]) -> Result<(), String> {
        let mut problems = Vec::new();
        for AuthorizerConfiguration { kind, name, .. } in &self.authorizers {
            let expected = kind.to_lowercase();
            if kind != WEBHOOK && *name != expected {
                problems.push(format!("expected name {expected} for authorizer {kind} instead of {name}"));
            }
        }
        let known = self.local_types();
        let mut missing: Vec<&str> =
            needed.iter().filter(|kind| !known.contains(kind)).map(String::as_str).collect();
        if !missing.is_empty() {
            missing.sort_unstable();
            problems.push(format!("missing required types: [{}]", missing.join(" ")));
        }
        match problems.as_slice() {
            [] => Ok(()),
            [one] => Err(one.clone()),
            many => Err(format!("[{}]", many.join(", "))),
        }
    }
}

impl AuthorizerConfiguration {
    /// Checks the authorizer, also against those `before` it, and returns its compiled conditions.
    fn check(&self, before: &[Self], path: &Path, errors: &mut FieldErrors) -> Conditions {
        let (kind, at) = (self.kind.as_str(), path.child("type"));
        if kind.is_empty() {
            errors.required(&at, "");
        } else if !TYPES.contains(&kind) {
            errors.not_supported(&at, kind, &TYPES);
        } else if kind != WEBHOOK && before.iter().any(|earlier| earlier.kind == kind) {
            errors.duplicate(&at, kind);
        } else {
            self.check_name(before, &path.child("name"), errors);
            match (&self.webhook, kind == WEBHOOK) {
                (Some(webhook), true) => return webhook.check(path, errors),
                (None, true) => errors.required(&path.child("webhook"), "required when type=Webhook"),
                (Some(_), false) => {
                    let detail = "may only be specified when type=Webhook";
                    errors.invalid(&path.child("webhook"), "non-null", detail);
                }
                (None, false) => (),
            }
        }
        Conditions::default()
    }

    fn check_name(&self, before: &[Self], path: &Path, errors: &mut FieldErrors) {
        let name = self.name.as_str();
        let problems = names::dns1123_subdomain(name);
        if name.is_empty() {
            errors.required(path, "");
        } else if before.iter().any(|earlier| earlier.name == name) {
            errors.duplicate(path, name);
        } else if !problems.is_empty() {
            let detail = format!("authorizer name is invalid: {}", problems.join(", "));
            errors.invalid(path, name, &detail);
        }
    }

    fn member(&self, conditions: Conditions) -> Result<Member, String> {
        let decider = match (self.kind.as_str(), &self.webhook) {
            ("Node", _) => Decider::Node,
            ("RBAC", _) => Decider::Roles,
            ("AlwaysAllow", _) => Decider::Always(AuthorizationDecision::new(Decision::Allow, "")),
            (_, Some(webhook)) => Decider::Webhook(Box::new(webhook.open(conditions)?)),
            _ => Decider::Always(AuthorizationDecision::new(Decision::NoOpinion, "Everything is forbidden.")),
        };
        Ok(Member { name: self.name.clone(), decider })
    }
}

impl WebhookConfiguration {
    fn check(&self, path: &Path, errors: &mut FieldErrors) -> Conditions {
        let timeout = self.timeout.0;
        if timeout.is_zero() {
            errors.required(&path.child("timeout"), "");
        } else if timeout.is_negative() || timeout > MAX_TIMEOUT {
            let detail = "must be > 0s and <= 30s";
            errors.invalid(&path.child("timeout"), duration::go(timeout), detail);
        }
        for (field, period) in
            [("authorizedTTL", self.authorized_ttl), ("unauthorizedTTL", self.unauthorized_ttl)]
        {
            if period.0.is_negative() {
                errors.invalid(&path.child(field), duration::go(period.0), "must be > 0s");
            }
        }
        let conditions_version = self.match_condition_subject_access_review_version.as_str();
        let at = path.child("matchConditionSubjectAccessReviewVersion");
        match conditions_version {
            "v1" => (),
            "" if self.match_conditions.is_empty() => (),
            "" => errors.required(&at, "required if match conditions are specified"),
            other => errors.not_supported(&at, other, &["v1"]),
        }
        for (field, value, known) in [
            ("subjectAccessReviewVersion", &self.subject_access_review_version, &["v1", "v1beta1"]),
            ("failurePolicy", &self.failure_policy, &["NoOpinion", "Deny"]),
        ] {
            if value.is_empty() {
                errors.required(&path.child(field), "");
            } else if !known.contains(&value.as_str()) {
                errors.not_supported(&path.child(field), value.as_str(), known);
            }
        }
        self.connection_info.check(&path.child("connectionInfo"), errors);
        let sources: Vec<&str> =
            self.match_conditions.iter().map(|condition| condition.expression.as_str()).collect();
        Conditions::compile(&sources, &path.child("matchConditions"), errors)
    }

    fn open(&self, conditions: Conditions) -> Result<AccessReviews, String> {
        let version = format!("authorization.k8s.io/{}", self.subject_access_review_version);
        let kubeconfig = FilePath::new(&self.connection_info.kube_config_file);
        // Negative durations were refused before.
        let period = |duration: SignedDuration| Duration::try_from(duration).unwrap_or_default();
        let kept_for = |is_kept: Option<bool>, ttl: GoDuration, default| {
            if is_kept == Some(false) { Duration::ZERO } else { period(ttl.or(default)) }
        };
        Ok(AccessReviews {
            reviewer: Reviewer::open(kubeconfig, version, "SubjectAccessReview", period(self.timeout.0))?,
            is_beta: self.subject_access_review_version == "v1beta1",
            conditions,
            on_failure: if self.failure_policy == "Deny" { Decision::Deny } else { Decision::NoOpinion },
            allowed_for: kept_for(self.cache_authorized_requests, self.authorized_ttl, ALLOWED_FOR),
            refused_for: kept_for(self.cache_unauthorized_requests, self.unauthorized_ttl, REFUSED_FOR),
            responses: ResponseCache::default(),
            failures: LogLimiter::default(),
        })
    }
}

impl ConnectionInfo {
    fn check(&self, path: &Path, errors: &mut FieldErrors) {
        let (file, at) = (self.kube_config_file.as_str(), path.child("kubeConfigFile"));
        match self.kind.as_str() {
            "KubeConfigFile" => (),
            "" => return errors.required(&path.child("type"), ""),
            // Kubernetes also has `InClusterConfig`, but here this server would call itself.
            other => return errors.not_supported(&path.child("type"), other, &["KubeConfigFile"]),
        }
        if file.is_empty() {
            return errors.required(&at, "");
        }
        if !FilePath::new(file).is_absolute() {
            return errors.invalid(&at, file, "must be an absolute path");
        }
        match fs::metadata(file) {
            Ok(metadata) if metadata.is_file() => (),
            Ok(_) => errors.invalid(&at, file, "must be a regular file"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let detail = format!("error loading file: stat {file}: no such file or directory");
                errors.invalid(&at, file, &detail);
            }
            Err(error) => errors.invalid(&at, file, &format!("error loading file: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[track_caller]
    fn check(authorizers: Value, needed: &[&str], expected: &str) {
        let config = json!({ "authorizers": authorizers });
        let config: AuthorizationConfiguration = naru_model::json::from_value(&config).expect("well-formed");
        let needed: Vec<String> = needed.iter().map(|kind| (*kind).to_owned()).collect();
        assert_eq!(config.members(&needed).err().unwrap_or_default(), expected, "{authorizers}");
    }

    #[test]
    fn authorizers_need_a_known_type_and_a_unique_name() {
        let node = json!({ "type": "Node", "name": "node" });
        let rbac = json!({ "type": "RBAC", "name": "rbac" });
        check(json!([node, rbac]), &["RBAC"], "");
        for (authorizers, expected) in [
            (json!([]), "authorizers: Required value: at least one authorization mode must be defined"),
            (json!([{}]), "authorizers[0].type: Required value"),
            (
                json!([{ "type": "ABAC", "name": "abac" }]),
                "authorizers[0].type: Unsupported value: \"ABAC\": supported values: \"AlwaysAllow\", \"AlwaysDeny\", \
                 \"Node\", \"RBAC\", \"Webhook\"",
            ),
            (json!([node, node]), "authorizers[1].type: Duplicate value: \"Node\""),
            (json!([{ "type": "Node" }]), "authorizers[0].name: Required value"),
            (
                json!([{ "type": "Node", "name": "a" }]),
                "[expected name node for authorizer Node instead of a, missing required types: [RBAC]]",
            ),
            (json!([node]), "missing required types: [RBAC]"),
            (
                json!([{ "type": "Webhook", "name": "a" }]),
                "authorizers[0].webhook: Required value: required when type=Webhook",
            ),
            (
                json!([{ "type": "RBAC", "name": "rbac", "webhook": {} }]),
                "authorizers[0].webhook: Invalid value: \"non-null\": may only be specified when type=Webhook",
            ),
        ] {
            check(authorizers, &["RBAC"], expected);
        }
    }

    #[test]
    fn the_webhook_settings_of_an_authorizer_are_validated() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (changes, expected) in [
            (json!({ "timeout": null }), "timeout: Required value"),
            (json!({ "timeout": "1m" }), "timeout: Invalid value: \"1m0s\": must be > 0s and <= 30s"),
            (json!({ "authorizedTTL": "-1s" }), "authorizedTTL: Invalid value: \"-1s\": must be > 0s"),
            (json!({ "subjectAccessReviewVersion": null }), "subjectAccessReviewVersion: Required value"),
            (
                json!({ "failurePolicy": "Allow" }),
                "failurePolicy: Unsupported value: \"Allow\": supported values: \"NoOpinion\", \"Deny\"",
            ),
            (
                json!({ "matchConditions": [{ "expression": "true" }] }),
                "matchConditionSubjectAccessReviewVersion: Required value: required if match conditions are specified",
            ),
            (
                json!({ "matchConditions": [{ "expression": "1" }], "matchConditionSubjectAccessReviewVersion": "v1" }),
                "matchConditions[0].expression: Invalid value: \"1\": must evaluate to bool but got int",
            ),
            (
                json!({ "connectionInfo": { "type": "InClusterConfig" } }),
                "connectionInfo.type: Unsupported value: \"InClusterConfig\": supported values: \"KubeConfigFile\"",
            ),
            (
                json!({ "connectionInfo": { "kubeConfigFile": "a" } }),
                "connectionInfo.kubeConfigFile: Invalid value: \"a\": must be an absolute path",
            ),
            (
                json!({ "connectionInfo": { "kubeConfigFile": "/none" } }),
                "connectionInfo.kubeConfigFile: Invalid value: \"/none\": error loading file: stat /none: no such file or \
                 directory",
            ),
        ] {
            let mut webhook = json!({
                "timeout": "3s",
                "subjectAccessReviewVersion": "v1",
                "failurePolicy": "Deny",
                "connectionInfo": { "type": "KubeConfigFile", "kubeConfigFile": file.path() },
            });
            json_patch::merge(&mut webhook, &changes);
            let authorizer = json!({ "type": "Webhook", "name": "a", "webhook": webhook });
            check(json!([authorizer]), &[], &format!("authorizers[0].{expected}"));
        }
    }

    #[test]
    fn durations_are_read_as_in_go() {
        let read = |text: &str| naru_model::json::from_value::<GoDuration>(&text.into());
        assert_eq!(read("1m30s").expect("a duration").0, SignedDuration::from_secs(90));
        assert_eq!(read("3").expect_err("no unit").to_string(), "time: missing unit in duration \"3\"");
    }
}
