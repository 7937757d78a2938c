//! The authorizers of a file (`--authorization-config`). They are called in the file's order until one allows or
//! denies; one without an opinion leaves the decision to the next.
//!
//! **Invariant:** requests of `system:masters` and of the control plane itself never come here. So no file
//! can stop the cluster from working, or administrators from repairing the file.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/authorization/>

mod conditions; // The `matchConditions` of webhooks.
mod config;
mod webhook;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use arc_swap::ArcSwap;
use k8s_openapi::api::rbac::v1::PolicyRule;

use super::{Attributes, Authorizer, User, config as files, rbac::everything, rejection};
use config::AuthorizationConfiguration;
use naru_model::ApiError;
use webhook::AccessReviews;

/// The decision of one authorizer, or of all together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    Allow,
    Deny,
    /// No opinion: another authorizer may allow the request. If none does, it is refused.
    NoOpinion,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorizationDecision {
    pub outcome: Decision,
    /// The reason for the decision; "" for none.
    pub reason: String,
    /// The error that kept an authorizer from deciding; "" for none.
    pub error: String,
}

impl AuthorizationDecision {
    pub fn new(outcome: Decision, reason: impl Into<String>) -> Self {
        Self { outcome, reason: reason.into(), error: String::new() }
    }

    pub fn is_allowed(&self) -> bool {
        self.outcome == Decision::Allow
    }

    /// # Errors
    /// The denial, in Kubernetes' words, or an internal error if an authorizer failed.
    pub fn enforce(self, user: &User, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        if self.is_allowed() {
            Ok(())
        } else if self.error.is_empty() {
            Err(rejection(user, attributes, &self.reason))
        } else {
            Err(ApiError::Internal(self.error))
        }
    }
}

/// The reasons and errors of authorizers that had no opinion.
#[derive(Default)]
pub struct Undecided {
    reasons: Vec<String>,
    errors: Vec<String>,
}

impl Undecided {
    /// Adds the decision of authorizer `name`. Returns it if it is final, that is, allows or denies.
    pub fn add(&mut self, name: &str, said: AuthorizationDecision) -> Option<AuthorizationDecision> {
        if said.outcome != Decision::NoOpinion {
            return Some(said);
        }
        if !said.reason.is_empty() {
            self.reasons.push(format!("{name}: {}", said.reason));
        }
        self.errors.extend(Some(said.error).filter(|error| !error.is_empty()));
        None
    }

    /// The final decision when no authorizer had an opinion.
    pub fn end(self) -> AuthorizationDecision {
        let error = match self.errors.as_slice() {
            [] | [_] => self.errors.concat(),
            many => format!("[{}]", many.join(", ")),
        };
        AuthorizationDecision {
            error,
            ..AuthorizationDecision::new(Decision::NoOpinion, self.reasons.join("\n"))
        }
    }
}

/// The authorizers of a configuration file.
pub struct Chain {
    members: ArcSwap<Vec<Member>>,
    path: PathBuf,
    /// The file's contents at start-up.
    text: String,
    /// The authorizer types that later versions of the file must still name.
    needed: Vec<String>,
}

struct Member {
    name: String,
    decider: Decider,
}

enum Decider {
    /// The Node authorizer, for node agents.
    Node,
    /// RBAC, by the cluster's roles.
    Roles,
    Always(AuthorizationDecision),
    Webhook(Box<AccessReviews>),
}

impl Chain {
    /// # Errors
    /// The problem with the file.
    pub fn open(path: &Path) -> Result<Self, String> {
        let failed =
            |why: String| format!("the authorization configuration {} cannot be used: {why}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| failed(error.to_string()))?;
        let config = read(&text).map_err(failed)?;
        let members = ArcSwap::from_pointee(config.members(&[]).map_err(failed)?);
        Ok(Self { members, path: path.to_owned(), text, needed: config.local_types() })
    }

    /// Whether one of the local authorizers before the first webhook allows the request. These never deny.
    pub fn allows_at_once(&self, rules: &Authorizer, user: &User, attributes: &Attributes<'_>) -> bool {
        let members = self.members.load();
        let mut local = members.iter().map_while(|member| match &member.decider {
            Decider::Node => Some(rules.is_allowed_for_node(user, attributes)),
            Decider::Roles => Some(rules.rbac.is_allowed(user, attributes)),
            Decider::Always(decision) => Some(decision.is_allowed()),
            Decider::Webhook(_) => None,
        });
        local.any(|is_allowed| is_allowed)
    }

    /// Calls the authorizers in their order until one decides.
    pub async fn decide(
        &self,
        rules: &Authorizer,
        user: &User,
        attributes: &Attributes<'_>,
    ) -> AuthorizationDecision {
        let members = self.members.load_full();
        let mut undecided = Undecided::default();
        for Member { name, decider } in members.iter() {
            let said = match decider {
                Decider::Node => rules.authorize_node(user, attributes),
                Decider::Roles => rules.authorize_by_roles(user, attributes),
                Decider::Always(decision) => decision.clone(),
                Decider::Webhook(webhook) => webhook.call(user, attributes).await,
            };
            if let Some(decision) = undecided.add(name, said) {
                return decision;
            }
        }
        undecided.end()
    }

    /// The RBAC rules for `user` in `namespace`, and a message for each authorizer that cannot list its
    /// rules.
    pub fn rules(
        &self,
        rules: &Authorizer,
        user: &User,
        namespace: &str,
    ) -> (Vec<PolicyRule>, Vec<&'static str>) {
        let (mut known, mut unknown) = (Vec::new(), Vec::new());
        for member in self.members.load().iter() {
            match &member.decider {
                Decider::Node => unknown.extend(user.node().map(|_| super::NODE_RULES)),
                Decider::Roles => known.extend(rules.rbac.rules(user, namespace)),
                Decider::Always(decision) if decision.is_allowed() => known.extend(everything()),
                Decider::Always(_) => (),
                Decider::Webhook(_) => {
                    unknown.push("webhook authorizer does not support user rule resolution");
                }
            }
        }
        (known, unknown)
    }

    /// Reloads the file whenever it changes; never returns.
    pub async fn follow(&self) {
        let mut text = self.text.clone();
        loop {
            text = files::next_text(&self.path, &text).await;
            self.take_over(&text);
        }
    }

    fn take_over(&self, text: &str) {
        match read(text).and_then(|config| config.members(&self.needed)) {
            Ok(members) => {
                self.members.store(Arc::new(members));
                tracing::info!("reloaded the authorization configuration");
            }
            Err(error) => {
                tracing::error!(error, "the authorization configuration from before stays in force");
            }
        }
    }
}

fn read(text: &str) -> Result<AuthorizationConfiguration, String> {
    files::parse(text, "AuthorizationConfiguration")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::auth::{BLOCKING_PERMITS, MASTERS, testing::Server};

    /// The text of a configuration file with these authorizers.
    fn file(authorizers: Value) -> String {
        json!({
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "AuthorizationConfiguration",
            "authorizers": authorizers,
        })
        .to_string()
    }

    fn local(kind: &str) -> Value {
        json!({ "type": kind, "name": kind.to_lowercase() })
    }

    fn webhook(name: &str, kubeconfig: &Path, failure_policy: &str) -> Value {
        json!({ "type": "Webhook", "name": name, "webhook": {
            "timeout": "5s",
            "subjectAccessReviewVersion": "v1",
            "failurePolicy": failure_policy,
            "connectionInfo": { "type": "KubeConfigFile", "kubeConfigFile": kubeconfig },
        } })
    }

    fn open(authorizers: Value) -> Authorizer {
        let place = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(place.path(), file(authorizers)).expect("written");
        Authorizer::of_defaults().configured_by(Some(place.path())).expect("usable")
    }

    /// Checks whether `user` may list pods. Returns `Allow`, `Deny` or `None`, with the reason or error.
    async fn call(authorizer: &Authorizer, user: &User) -> String {
        let attributes =
            Attributes { verb: "get", resource: "pods", namespace: "shop", ..Attributes::default() };
        let AuthorizationDecision { outcome, reason, error } = authorizer.decide(user, &attributes).await;
        format!("{outcome:?} {reason}{error}").trim_end().to_owned()
    }

    #[tokio::test]
    async fn the_first_authorizer_that_allows_or_denies_decides() {
        let server = Server::start(|_, review| {
            let status = match review["spec"]["user"].as_str().unwrap_or_default() {
                "jane" => json!({ "allowed": true, "reason": "she cooks" }),
                "joe" => json!({ "allowed": false, "denied": true, "reason": "he eats" }),
                "broken" => return Value::Null,
                _ => json!({ "allowed": false, "reason": "who is that?" }),
            };
            json!({ "apiVersion": review["apiVersion"], "kind": review["kind"], "status": status })
        })
        .await;
        let dir = tempfile::tempdir().expect("a directory");
        let kubeconfig = server.kubeconfig(dir.path(), "/");
        let user_named = |name: &str| User::new(name, vec![]);
        let query_all = async |authorizers: Value, users: &[(&str, &str)]| {
            let authorizer = open(authorizers);
            for (name, expected) in users {
                let said = call(&authorizer, &user_named(name)).await;
                assert!(said.starts_with(*expected), "{name}: {said}");
            }
        };
        let hook = |failure_policy| webhook("kitchen", &kubeconfig, failure_policy);
        query_all(
            json!([hook("NoOpinion"), local("AlwaysAllow")]),
            &[("jane", "Allow she cooks"), ("joe", "Deny he eats"), ("other", "Allow"), ("broken", "Allow")],
        )
        .await;
        query_all(json!([local("AlwaysAllow"), hook("Deny")]), &[("joe", "Allow")]).await;
        query_all(json!([hook("Deny"), local("AlwaysAllow")]), &[("broken", "Deny Post \"https://")]).await;
        query_all(
            json!([hook("NoOpinion"), local("RBAC"), local("AlwaysDeny")]),
            &[
                ("other", "NoOpinion kitchen: who is that?\nalwaysdeny: Everything is forbidden."),
                ("broken", "NoOpinion alwaysdeny: Everything is forbidden.Post \"https://"),
            ],
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_slow_authorization_webhook_does_not_block_all_threads() {
        let server = Server::start(|_, review| {
            // A late response, so that callers really have to wait.
            std::thread::sleep(Duration::from_millis(50));
            json!({ "apiVersion": review["apiVersion"], "kind": review["kind"], "status": { "allowed": true } })
        })
        .await;
        let dir = tempfile::tempdir().expect("a directory");
        let hook = webhook("kitchen", &server.kubeconfig(dir.path(), "/"), "NoOpinion");
        let (authorizer, jane) = (open(json!([hook])), User::new("jane", vec![]));
        let attributes = |verb| Attributes { verb, resource: "pods", ..Attributes::default() };
        assert!(authorizer.is_allowed(&jane, &attributes("get")));
        let taken: Vec<_> = std::iter::from_fn(|| BLOCKING_PERMITS.try_acquire().ok()).collect();
        let refused = authorizer.explain(&jane, &attributes("list"));
        assert!(!refused.is_allowed() && refused.error.starts_with("too many requests"), "{refused:?}");
        // Callers that await the response do not need a permit.
        assert!(authorizer.authorize(&jane, &attributes("list")).await.is_ok());
        drop(taken);
    }

    #[tokio::test]
    async fn admins_and_the_control_plane_are_allowed_even_if_all_authorizers_deny() {
        let authorizer = open(json!([local("AlwaysDeny")]));
        assert_eq!(call(&authorizer, &User::new("root", vec![MASTERS.into()])).await, "Allow");
        let scheduler = User::internal("system:kube-scheduler");
        assert!(call(&authorizer, &scheduler).await.starts_with("Allow RBAC: allowed by"));
        // A user from outside with the scheduler's name is not part of the control plane.
        let named_so = User::new("system:kube-scheduler", vec![]);
        assert_eq!(call(&authorizer, &named_so).await, "NoOpinion alwaysdeny: Everything is forbidden.");
    }

    #[tokio::test]
    async fn only_a_valid_authorization_file_replaces_the_current_one() {
        let authorizer = open(json!([local("AlwaysDeny")]));
        let (chain, jane) = (authorizer.chain.as_ref().expect("there is one"), User::new("jane", vec![]));
        for wrong in [
            String::new(),
            file(json!([])),
            file(json!([local("AlwaysAllow")])), // `AlwaysDeny` is missing.
        ] {
            chain.take_over(&wrong);
            assert!(call(&authorizer, &jane).await.starts_with("NoOpinion"), "{wrong}");
        }
        chain.take_over(&file(json!([local("AlwaysAllow"), local("AlwaysDeny")])));
        assert_eq!(call(&authorizer, &jane).await, "Allow");
    }
}
