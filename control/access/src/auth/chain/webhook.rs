//! An authorization webhook: gets a `SubjectAccessReview` if its conditions are true. Its responses are cached.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/webhook/>

use std::time::{Duration, Instant};

use k8s_openapi::api::authorization::v1::SubjectAccessReviewStatus;
use naru_model::selector::{FieldSelector, FieldTerm, Operator, Selector};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{AuthorizationDecision, Decision, conditions::Conditions};
use crate::{
    auth::{
        Attributes, User,
        reviewer::{ResponseCache, Reviewer},
    },
    log_limit::LogLimiter,
};

pub struct AccessReviews {
    pub reviewer: Reviewer,
    /// Whether reviews have version `v1beta1`, in which the field `groups` is called `group`.
    pub is_beta: bool,
    pub conditions: Conditions,
    /// The decision if the webhook fails.
    pub on_failure: Decision,
    /// How long responses are cached; zero disables the cache.
    pub allowed_for: Duration,
    pub refused_for: Duration,
    /// Cached responses, by a digest of the request.
    pub responses: ResponseCache<[u8; 32], SubjectAccessReviewStatus>,
    pub failures: LogLimiter,
}

impl AccessReviews {
    pub async fn call(&self, user: &User, attributes: &Attributes<'_>) -> AuthorizationDecision {
        let spec = spec(user, attributes);
        let status = match self.conditions.hold(&spec) {
            Ok(false) => return AuthorizationDecision::new(Decision::NoOpinion, ""),
            Ok(true) => self.status(&self.as_sent(&spec)).await,
            Err(error) => Err(error),
        };
        match status {
            Ok(status) => decision_of(status),
            Err(error) => {
                if let Some(count) = self.failures.count_event() {
                    tracing::warn!(count, error, "an authorization webhook failed");
                }
                AuthorizationDecision { error, ..AuthorizationDecision::new(self.on_failure, "") }
            }
        }
    }

    async fn status(&self, spec: &Value) -> Result<SubjectAccessReviewStatus, String> {
        let question = Sha256::digest(spec.to_string()).into();
        let now = Instant::now();
        if let Some(status) = self.responses.get(&question, now) {
            return Ok(status);
        }
        let status = self.reviewer.review(spec).await?;
        let status: SubjectAccessReviewStatus =
            naru_model::json::from_value(&status).map_err(|error| error.to_string())?;
        let period = if status.allowed { self.allowed_for } else { self.refused_for };
        self.responses.keep(question, status.clone(), now, period);
        Ok(status)
    }

    /// The `spec` without empty fields, as Go sends it.
    fn as_sent(&self, spec: &Value) -> Value {
        let mut sent = without_empty(spec);
        if let (true, Value::Object(fields)) = (self.is_beta, &mut sent)
            && let Some(groups) = fields.remove("groups")
        {
            fields.insert("group".into(), groups);
        }
        sent
    }
}

fn decision_of(status: SubjectAccessReviewStatus) -> AuthorizationDecision {
    let reason = status.reason.unwrap_or_default();
    match (status.denied == Some(true), status.allowed) {
        (true, true) => AuthorizationDecision {
            error: "webhook subject access review returned both allow and deny response".into(),
            ..AuthorizationDecision::new(Decision::Deny, reason)
        },
        (true, false) => AuthorizationDecision::new(Decision::Deny, reason),
        (false, true) => AuthorizationDecision::new(Decision::Allow, reason),
        (false, false) => AuthorizationDecision::new(Decision::NoOpinion, reason),
    }
}

/// The `SubjectAccessReviewSpec`. It includes empty fields, as conditions may read them.
fn spec(user: &User, request: &Attributes<'_>) -> Value {
    let mut spec =
        json!({ "user": *user.name, "uid": *user.uid, "groups": *user.groups, "extra": *user.extra });
    if request.resource.is_empty() {
        spec["nonResourceAttributes"] = json!({ "path": request.path, "verb": request.verb });
        return spec;
    }
    let mut resource = json!({
        "namespace": request.namespace,
        "verb": request.verb,
        "group": request.group,
        "version": request.version,
        "resource": request.resource,
        "subresource": request.subresource,
        "name": request.name,
    });
    for (field, terms) in [
        ("fieldSelector", field_terms(request.field_selector)),
        ("labelSelector", label_terms(request.label_selector)),
    ] {
        if !terms.is_empty() {
            resource[field] = json!({ "requirements": terms });
        }
    }
    spec["resourceAttributes"] = resource;
    spec
}

fn field_terms(selector: &str) -> Vec<Value> {
    let selector = FieldSelector::parse(selector).unwrap_or_default();
    let term = |term: &FieldTerm| {
        let operator = if term.is_equal { "In" } else { "NotIn" };
        json!({ "key": term.field, "operator": operator, "values": [term.value] })
    };
    selector.terms().iter().map(term).collect()
}

/// The requirements of a label selector, except those for which reviews have no operator. Leaving these out
/// is safe: the rest selects more, not less.
fn label_terms(selector: &str) -> Vec<Value> {
    let selector = Selector::parse(selector).unwrap_or_default();
    let terms = selector.requirements().iter().filter_map(|requirement| {
        let operator = match requirement.operator() {
            Operator::Equals | Operator::DoubleEquals | Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(json!({ "key": requirement.key(), "operator": operator, "values": requirement.values() }))
    });
    terms.collect()
}

fn without_empty(value: &Value) -> Value {
    let is_empty = |value: &Value| match value {
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !is_empty(value));
            fields.map(|(name, value)| (name.clone(), without_empty(value))).collect()
        }
        Value::Array(items) => items.iter().map(without_empty).collect(),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use naru_model::validation::{FieldErrors, Path};

    use super::*;
    use crate::auth::testing::Server;

    /// Starts a server that allows everything to jane. Returns the reviews that it gets, and an authorizer
    /// that calls it.
    async fn webhook(conditions: &[&str], is_beta: bool) -> (Arc<Mutex<Vec<Value>>>, AccessReviews) {
        let sent = Arc::new(Mutex::new(Vec::new()));
        let memory = sent.clone();
        let server = Server::start(move |_, review| {
            memory.lock().push(review["spec"].clone());
            let status = json!({ "allowed": review["spec"]["user"] == "jane" });
            json!({ "apiVersion": review["apiVersion"], "kind": "SubjectAccessReview", "status": status })
        })
        .await;
        let dir = tempfile::tempdir().expect("a directory");
        let version = if is_beta { "authorization.k8s.io/v1beta1" } else { "authorization.k8s.io/v1" };
        let kubeconfig = server.kubeconfig(dir.path(), "/");
        let timeout = Duration::from_secs(5);
        let reviewer = Reviewer::open(&kubeconfig, version.into(), "SubjectAccessReview", timeout);
        let mut errors = FieldErrors::default();
        let conditions = Conditions::compile(conditions, &Path::new("c"), &mut errors);
        assert!(errors.is_empty(), "{errors:?}");
        let webhook = AccessReviews {
            reviewer: reviewer.expect("usable"),
            is_beta,
            conditions,
            on_failure: Decision::Deny,
            allowed_for: Duration::from_mins(1),
            refused_for: Duration::ZERO,
            responses: ResponseCache::default(),
            failures: LogLimiter::default(),
        };
        (sent, webhook)
    }

    fn list() -> Attributes<'static> {
        Attributes {
            verb: "list",
            version: "v1",
            resource: "pods",
            namespace: "shop",
            field_selector: "spec.nodeName=amber",
            label_selector: "app!=web,!canary",
            ..Attributes::default()
        }
    }

    #[tokio::test]
    async fn a_subject_access_review_has_the_user_and_the_request_attributes() {
        let jane = User::new("jane", vec!["devs".into()]);
        for (is_beta, groups) in [(false, "groups"), (true, "group")] {
            let (sent, webhook) = webhook(&[], is_beta).await;
            assert_eq!(webhook.call(&jane, &list()).await, AuthorizationDecision::new(Decision::Allow, ""));
            let path = Attributes { verb: "get", path: "/metrics", ..Attributes::default() };
            assert!(webhook.call(&jane, &path).await.is_allowed());
            let by = json!(["devs", "system:authenticated"]);
            let resource_attributes = json!({
                "namespace": "shop", "verb": "list", "version": "v1", "resource": "pods",
                "fieldSelector": { "requirements": [{ "key": "spec.nodeName", "operator": "In", "values": ["amber"] }] },
                "labelSelector": { "requirements": [
                    { "key": "app", "operator": "NotIn", "values": ["web"] },
                    { "key": "canary", "operator": "DoesNotExist" },
                ] },
            });
            let expected = [
                json!({ "user": "jane", groups: by, "resourceAttributes": resource_attributes }),
                json!({ "user": "jane", groups: by, "nonResourceAttributes": { "path": "/metrics", "verb": "get" } }),
            ];
            assert_eq!(*sent.lock(), expected);
        }
    }

    #[tokio::test]
    async fn webhook_responses_are_cached_for_their_configured_time() {
        let (sent, webhook) = webhook(&["request.resourceAttributes.resource == 'pods'"], false).await;
        let calls = || std::mem::take(&mut *sent.lock()).len();
        let (jane, joe) = (User::new("jane", vec![]), User::new("joe", vec![]));
        for _ in 0..2 {
            assert!(webhook.call(&jane, &list()).await.is_allowed());
        }
        assert_eq!(calls(), 1);
        for _ in 0..2 {
            assert_eq!(
                webhook.call(&joe, &list()).await,
                AuthorizationDecision::new(Decision::NoOpinion, "")
            );
        }
        assert_eq!(calls(), 2);
        let other = Attributes { resource: "nodes", ..list() };
        assert_eq!(webhook.call(&jane, &other).await, AuthorizationDecision::new(Decision::NoOpinion, ""));
        // The condition fails, as non-resource requests lack the field that it reads.
        let path = Attributes { verb: "get", path: "/metrics", ..Attributes::default() };
        assert_eq!(webhook.call(&jane, &path).await.outcome, Decision::Deny);
        assert_eq!(calls(), 0);
    }

    #[test]
    fn a_review_that_both_allows_and_denies_is_a_denial() {
        let status = SubjectAccessReviewStatus { allowed: true, denied: Some(true), ..Default::default() };
        let decision = decision_of(status);
        assert!(decision.outcome == Decision::Deny && !decision.error.is_empty());
    }
}
