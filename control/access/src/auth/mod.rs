//! Authentication and authorization: who sends a request, and whether they are allowed to.
//!
//! An [`Authenticator`] finds the user: `pki` issues certificates, `tokens` checks bearer tokens. An
//! [`Authorizer`] decides in Kubernetes' order: the group `system:masters` is allowed everything, then come
//! the rules for nodes (`node`), then the cluster's roles (`rbac`). The first one that allows a request
//! decides. A configuration file can change the order and add webhooks (`chain`).
//! In the namespace of a suspended tenant, only rights for the whole cluster count.

mod attributes;
mod authenticator;
mod chain; // Authorizers of a configuration file.
mod config; // Reads configuration files.
mod der; // Encodes certificates.
mod node;
pub mod pki;
pub mod rbac;
mod reviewer; // Webhooks for tokens and access.
pub mod revocation;
pub mod signing;
#[cfg(test)]
mod testing; // An HTTPS server for tests.
mod tokens;
mod user;

use std::{path::Path, pin::pin, sync::Arc};

use futures::FutureExt as _;
use k8s_openapi::api::rbac::v1::PolicyRule;
use tokio::sync::Semaphore;

pub use attributes::{Attributes, rejection};
pub use authenticator::{
    AuthenticationConfigError, AuthenticationSettings, Authenticator, ClientCertificate, Unauthenticated,
};
pub use chain::{AuthorizationDecision, Decision};
use naru_model::ApiError;
use naru_store::Store;
pub use tokens::{
    Binding, JoinAttempt, JoinPurpose, JoinToken, LAST_USED, LentToken, OidcSettings, ParseJoinPurposeError,
    ParseJoinTokenError, QUEUE_AUDIENCE, Reference, SignedToken, StoredToken, TokenError, TokenIssuer,
    TokenReviewSettings, TokenSpec, TokenUse, TokenUsedError, TokenUses, bootstrap_expiration,
    bootstrap_secret_key, bound_to_pod,
};
pub use user::{
    ANONYMOUS, AUTHENTICATED, CREDENTIAL_ID, Extra, GRANTS_NAMESPACE, MASTERS, NODES, UNAUTHENTICATED, User,
    account_of, account_user,
};

use chain::{Chain, Undecided};
use rbac::Rbac;

const NODE_RULES: &str = "node authorizer does not support user rule resolution";

/// Permits for threads that block on an authorization webhook. If all threads of the runtime blocked, none would be
/// left to receive the responses.
static BLOCKING_PERMITS: Semaphore = Semaphore::const_new(64);

/// Why a file with an `AuthorizationConfiguration` cannot be used. The text names the file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AuthorizationConfigError(String);

/// Decides whether a user may do something.
#[derive(Default)]
pub struct Authorizer {
    pub rbac: Arc<Rbac>,
    /// The store in which the rules for nodes look up pods and other objects.
    store: Option<Store>,
    /// The authorizers of a configuration file, which replace the default order.
    chain: Option<Chain>,
}

impl Authorizer {
    /// An authorizer without any roles until `rbac` is refreshed.
    pub fn new(store: Store) -> Self {
        Self { store: Some(store), ..Self::default() }
    }

    /// An authorizer for tests, with the default roles and no store.
    pub fn of_defaults() -> Self {
        Self { rbac: Arc::new(Rbac::of_defaults()), ..Self::default() }
    }

    /// Adds the authorizers of a file with an `AuthorizationConfiguration`, if there is one.
    ///
    /// # Errors
    /// The problem with the file.
    pub fn configured_by(self, file: Option<&Path>) -> Result<Self, AuthorizationConfigError> {
        Ok(Self { chain: file.map(Chain::open).transpose().map_err(AuthorizationConfigError)?, ..self })
    }

    /// Reloads the configuration file whenever it changes. Returns immediately if there is no file; otherwise never
    /// returns.
    pub async fn follow_file(&self) {
        if let Some(chain) = &self.chain {
            chain.follow().await;
        }
    }

    /// The configured authorizer chain, if it applies to `user`. It never applies to `system:masters` or the control
    /// plane itself.
    fn chain_for(&self, user: &User) -> Option<&Chain> {
        self.chain.as_ref().filter(|_| !user.is_own && !user.is_member(MASTERS))
    }

    /// Whether only the cluster-wide rights of `user` count in `namespace`, because its tenant is suspended.
    pub fn is_suspended_for(&self, user: &User, namespace: &str) -> bool {
        !namespace.is_empty()
            && !user.is_privileged()
            && self
                .store
                .as_ref()
                .is_some_and(|store| revocation::is_tenant_stopped(&store.snapshot(), namespace))
    }

    /// The request as the authorizers must see it.
    fn effective<'a>(&self, user: &User, attributes: &Attributes<'a>) -> Attributes<'a> {
        let namespace =
            if self.is_suspended_for(user, attributes.namespace) { "" } else { attributes.namespace };
        Attributes { namespace, ..*attributes }
    }

    /// Whether the request is allowed without calling a webhook. If not, a webhook may still allow it.
    fn allows_at_once(&self, user: &User, attributes: &Attributes<'_>) -> bool {
        let attributes = &self.effective(user, attributes);
        match self.chain_for(user) {
            None => {
                user.is_member(MASTERS)
                    || self.is_allowed_for_node(user, attributes)
                    || self.rbac.is_allowed(user, attributes)
            }
            Some(chain) => chain.allows_at_once(self, user, attributes),
        }
    }

    /// Whether the request is allowed, for callers that cannot await. Blocks the thread if a webhook has to
    /// be called.
    pub fn is_allowed(&self, user: &User, attributes: &Attributes<'_>) -> bool {
        self.allows_at_once(user, attributes)
            || (self.chain_for(user).is_some() && self.explain(user, attributes).is_allowed())
    }

    /// # Errors
    /// The denial, in Kubernetes' words.
    pub async fn authorize(&self, user: &User, attributes: &Attributes<'_>) -> Result<(), ApiError> {
        if self.allows_at_once(user, attributes) {
            return Ok(());
        }
        self.decide(user, attributes).await.enforce(user, attributes)
    }

    /// The decision with its reason, for callers that cannot await.
    pub fn explain(&self, user: &User, attributes: &Attributes<'_>) -> AuthorizationDecision {
        let mut deciding = pin!(self.decide(user, attributes));
        // Without a webhook the future is ready at once.
        let decided = deciding.as_mut().now_or_never();
        decided.unwrap_or_else(|| {
            let Ok(_permit) = BLOCKING_PERMITS.try_acquire() else {
                let error = "too many requests wait for an authorization webhook".into();
                return AuthorizationDecision {
                    error,
                    ..AuthorizationDecision::new(Decision::NoOpinion, "")
                };
            };
            tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(deciding))
        })
    }

    /// The decision with its reason.
    pub async fn decide(&self, user: &User, attributes: &Attributes<'_>) -> AuthorizationDecision {
        let effective = self.effective(user, attributes);
        let decision = match self.chain_for(user) {
            None => self.decide_by_rules(user, &effective),
            // Boxed, to keep the futures of other requests small.
            Some(chain) => Box::pin(chain.decide(self, user, &effective)).await,
        };
        // Only the tenant's own users learn the reason.
        if effective.namespace != attributes.namespace
            && !decision.is_allowed()
            && self.rbac.is_allowed(user, attributes)
        {
            let reason = format!("the tenant {} is suspended", attributes.namespace);
            return AuthorizationDecision::new(Decision::Deny, reason);
        }
        decision
    }

    fn decide_by_rules(&self, user: &User, attributes: &Attributes<'_>) -> AuthorizationDecision {
        if user.is_member(MASTERS) {
            return AuthorizationDecision::new(Decision::Allow, "");
        }
        let mut undecided = Undecided::default();
        let decided = undecided.add("node", self.authorize_node(user, attributes));
        let decided = decided.or_else(|| undecided.add("rbac", self.authorize_by_roles(user, attributes)));
        decided.unwrap_or_else(|| undecided.end())
    }

    fn decide_for_node(&self, user: &User, attributes: &Attributes<'_>) -> Option<Result<(), String>> {
        node::decide(self.store.as_ref(), user, attributes)
    }

    fn is_allowed_for_node(&self, user: &User, attributes: &Attributes<'_>) -> bool {
        self.decide_for_node(user, attributes).is_some_and(|decision| decision.is_ok())
    }

    fn authorize_node(&self, user: &User, attributes: &Attributes<'_>) -> AuthorizationDecision {
        match self.decide_for_node(user, attributes) {
            Some(Ok(())) => AuthorizationDecision::new(Decision::Allow, ""),
            decision => AuthorizationDecision::new(
                Decision::NoOpinion,
                decision.and_then(Result::err).unwrap_or_default(),
            ),
        }
    }

    fn authorize_by_roles(&self, user: &User, attributes: &Attributes<'_>) -> AuthorizationDecision {
        match self.rbac.why_allowed(user, attributes) {
            Some(why) => AuthorizationDecision::new(Decision::Allow, why),
            None => {
                let problems = self.rbac.problems(user, attributes.namespace);
                let reason = if problems.is_empty() { tokens::why_refused(user) } else { problems };
                AuthorizationDecision::new(Decision::NoOpinion, reason)
            }
        }
    }

    /// The RBAC rules for `user` in `namespace`, and a message for each authorizer that cannot list its
    /// rules.
    pub fn rules(&self, user: &User, namespace: &str) -> (Vec<PolicyRule>, Vec<&'static str>) {
        match self.chain_for(user) {
            None => (self.rbac.rules(user, namespace), user.node().map(|_| NODE_RULES).into_iter().collect()),
            Some(chain) => chain.rules(self, user, namespace),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_forbidden_message_has_the_reason_of_each_authorizer() {
        let authorizer = Authorizer::of_defaults();
        let amber = User::new("system:node:amber", vec![NODES.into()]);
        let attributes =
            Attributes { verb: "update", resource: "secrets", namespace: "shop", ..Attributes::default() };
        let said = authorizer.explain(&amber, &attributes);
        assert_eq!(
            said,
            AuthorizationDecision::new(Decision::NoOpinion, "node: can only read resources of this type")
        );
        assert!(!authorizer.is_allowed(&amber, &attributes));
        let refused = authorizer.authorize(&amber, &attributes).await.expect_err("refused").to_string();
        assert!(refused.ends_with(": node: can only read resources of this type"), "{refused}");
    }
}
