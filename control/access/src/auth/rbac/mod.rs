//! Role-based access control. Compiles the cluster's roles and bindings, and follows their changes.
//!
//! **Invariant:** a decision only reads memory. As in Kubernetes, a change counts shortly after it was
//! written, when its watch event arrives. Not here: the contents of the objects (`registry`) and who may
//! write them (`admission`).
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/rbac/>

mod defaults;
mod policy;
mod rules;

pub use defaults::{AUTO_UPDATE, Defaults, defaults};
pub use rules::{Rule, everything, missing};

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding};
use naru_model::Object;
use naru_store::{Event, Lagged, Scope, Snapshot, Store, StoreError, Watch};
use parking_lot::RwLock;
use policy::Policy;
use tokio_util::sync::CancellationToken;

use super::{Attributes, User};

pub const GROUP: &str = "rbac.authorization.k8s.io";
const ROLES: &str = "roles.rbac.authorization.k8s.io";
const ROLE_BINDINGS: &str = "rolebindings.rbac.authorization.k8s.io";
const CLUSTER_ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
const CLUSTER_ROLE_BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";
const RETRY: Duration = Duration::from_millis(100);

/// A user tries to grant permissions that they do not have. The text lists those, worded as in Kubernetes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EscalationError(String);

/// The compiled roles and bindings.
#[derive(Debug, Default)]
pub struct Rbac {
    /// The lock is held only to clone or replace the `Arc`.
    policy: RwLock<Arc<Policy>>,
    version: AtomicU64,
}

/// The parts of the policy that have to be compiled again.
#[derive(Default)]
struct StaleParts {
    /// A cluster role has changed: everything is compiled again, as any binding may refer to it.
    roles: bool,
    cluster_bindings: bool,
    namespaces: BTreeSet<String>,
}

impl Rbac {
    /// The default roles and bindings, for tests without a store.
    pub fn of_defaults() -> Self {
        let defaults = defaults();
        let mut policy = Policy::default();
        policy.set_cluster_roles(defaults.cluster_roles.iter());
        policy.set_cluster_bindings(defaults.cluster_role_bindings.iter());
        for namespace in ["kube-system", "kube-public"] {
            let roles = defaults.roles.iter().filter(|role| role.namespace() == namespace);
            let bindings = defaults.role_bindings.iter().filter(|binding| binding.namespace() == namespace);
            policy.set_namespace(namespace, roles, bindings);
        }
        Self { policy: RwLock::new(Arc::new(policy)), ..Self::default() }
    }

    fn read(&self) -> Arc<Policy> {
        self.policy.read().clone()
    }

    /// Grows with each change of roles or bindings. A decision made after this call has at least this version.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub fn is_allowed(&self, user: &User, attributes: &Attributes<'_>) -> bool {
        self.read().find(user, attributes).is_some()
    }

    /// The reason why the request is allowed, as in Kubernetes' audit annotations; `None` if it is not.
    pub fn why_allowed(&self, user: &User, attributes: &Attributes<'_>) -> Option<String> {
        self.read().find(user, attributes).map(|grant| format!("RBAC: allowed by {}", grant.describe()))
    }

    /// An error message listing the bindings of `user` whose roles do not exist; "" if there are none.
    pub fn problems(&self, user: &User, namespace: &str) -> String {
        let policy = self.read();
        let problems: Vec<String> =
            policy.grants(user, namespace).filter_map(|grant| grant.problem()).collect();
        match problems.as_slice() {
            [] => String::new(),
            [one] => format!("RBAC: {one}"),
            many => format!("RBAC: [{}]", many.join(", ")),
        }
    }

    /// All rules that apply to `user` in `namespace`.
    pub fn rules(&self, user: &User, namespace: &str) -> Vec<PolicyRule> {
        let policy = self.read();
        let grants = policy.grants(user, namespace);
        grants.flat_map(|grant| grant.rules()).map(|rule| rule.source.clone()).collect()
    }

    /// Prevents privilege escalation: checks that `user` already holds every permission that it grants in `namespace`.
    ///
    /// # Errors
    /// Lists the missing permissions, worded as in Kubernetes.
    pub fn confirm_no_escalation(
        &self,
        user: &User,
        namespace: &str,
        wanted: &[PolicyRule],
    ) -> Result<(), EscalationError> {
        let held = self.rules(user, namespace);
        let missing = rules::missing(held.iter(), wanted);
        if missing.is_empty() {
            return Ok(());
        }
        Err(EscalationError(format!(
            "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
            user.name,
            rules::quoted(&user.groups),
            rules::describe(&missing)
        )))
    }

    /// Compiles the whole policy from `view`.
    pub fn refresh(&self, view: &Snapshot) {
        self.bring_up_to_date(view, StaleParts { roles: true, ..StaleParts::default() });
    }

    /// Follows changes of roles and bindings until `shutdown`.
    pub async fn follow(&self, store: &Store, shutdown: CancellationToken) {
        while !shutdown.is_cancelled() {
            tokio::select! {
                () = shutdown.cancelled() => return,
                outcome = self.watch(store) => {
                    if let Err(error) = outcome {
                        tracing::warn!(%error, "the access rules cannot be watched; trying again");
                    }
                    // Limits the retries if the store refuses every watch.
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    /// Compiles everything, then follows changes until a watch lags behind.
    async fn watch(&self, store: &Store) -> Result<(), StoreError> {
        let view = store.snapshot();
        let watch = |resource| store.watch(Scope::all(resource), view.revision());
        let mut watches =
            [watch(CLUSTER_ROLES)?, watch(CLUSTER_ROLE_BINDINGS)?, watch(ROLES)?, watch(ROLE_BINDINGS)?];
        self.refresh(&view);
        drop(view); // The snapshot would keep outdated objects in memory.
        loop {
            let [roles, bindings, local_roles, local_bindings] = &mut watches;
            let event = tokio::select! {
                event = roles.next() => event,
                event = bindings.next() => event,
                event = local_roles.next() => event,
                event = local_bindings.next() => event,
            };
            let mut stale = StaleParts::default();
            let Ok(()) = event.and_then(|event| stale.take_in(&event, &mut watches)) else { return Ok(()) };
            self.bring_up_to_date(&store.snapshot(), stale);
        }
    }

    fn bring_up_to_date(&self, view: &Snapshot, mut stale: StaleParts) {
        let mut policy = Policy::clone(&self.read());
        if stale.roles {
            policy = Policy::default();
            let roles = view.list::<ClusterRole>(&Scope::all(CLUSTER_ROLES));
            policy.set_cluster_roles(roles.iter().map(AsRef::as_ref));
            let bindings = view.range(&Scope::all(ROLE_BINDINGS), None);
            stale.namespaces = bindings.map(|entry| entry.meta.namespace.clone()).collect();
        }
        if stale.roles || stale.cluster_bindings {
            let bindings = view.list::<ClusterRoleBinding>(&Scope::all(CLUSTER_ROLE_BINDINGS));
            policy.set_cluster_bindings(bindings.iter().map(AsRef::as_ref));
        }
        for namespace in &stale.namespaces {
            let roles = view.list::<Role>(&Scope::namespace(ROLES, namespace));
            let bindings = view.list::<RoleBinding>(&Scope::namespace(ROLE_BINDINGS, namespace));
            let (roles, bindings) = (roles.iter().map(AsRef::as_ref), bindings.iter().map(AsRef::as_ref));
            policy.set_namespace(namespace, roles, bindings);
        }
        *self.policy.write() = Arc::new(policy);
        self.version.fetch_add(1, Ordering::Release);
    }
}

impl StaleParts {
    /// Processes `first` and all other pending watch events, since changes often come in bursts.
    fn take_in(&mut self, first: &Event, watches: &mut [Watch]) -> Result<(), Lagged> {
        self.add(first);
        for watch in watches {
            while let Some(event) = watch.try_next()? {
                self.add(&event);
            }
        }
        Ok(())
    }

    fn add(&mut self, event: &Event) {
        let key = &event.entry.key;
        match key.resource() {
            CLUSTER_ROLES => self.roles = true,
            CLUSTER_ROLE_BINDINGS => self.cluster_bindings = true,
            _ => drop(self.namespaces.insert(key.namespace().into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use serde_json::json;

    #[test]
    fn service_accounts_may_list_cluster_trust_bundles() {
        let defaults = Rbac::of_defaults();
        let may_read = |group: &str| {
            let attributes = Attributes {
                verb: "list",
                group: "certificates.k8s.io",
                resource: "clustertrustbundles",
                ..Attributes::default()
            };
            defaults.is_allowed(&User::new("somebody", vec![group.into()]), &attributes)
        };
        assert!(may_read("system:serviceaccounts") && !may_read("devs"));
    }

    #[tokio::test]
    async fn new_role_bindings_apply_and_deleted_ones_stop_applying() {
        let client = naru_testing::client();
        let rbac = Arc::new(Rbac::default());
        let (shutdown, store) = (CancellationToken::new(), client.store().clone());
        let (follower, ends) = (rbac.clone(), shutdown.clone());
        let task = tokio::spawn(async move { follower.follow(&store, ends).await });
        let jane = User::new("jane", vec![]);
        let attributes =
            Attributes { verb: "get", resource: "pods", namespace: "shop", ..Attributes::default() };
        let becomes = async |expected: bool| {
            let seen = async {
                while rbac.is_allowed(&jane, &attributes) != expected {
                    tokio::task::yield_now().await;
                }
            };
            tokio::time::timeout(Duration::from_secs(10), seen).await.expect("the change is seen");
        };
        let role = serde_json::from_value::<ClusterRole>(json!({
            "metadata": { "name": "look" },
            "rules": [{ "verbs": ["get"], "apiGroups": [""], "resources": ["pods"] }],
        }));
        client.create(&role.expect("a role")).await.expect("created");
        let binding = serde_json::from_value::<ClusterRoleBinding>(json!({
            "metadata": { "name": "jane" },
            "roleRef": { "apiGroup": GROUP, "kind": "ClusterRole", "name": "look" },
            "subjects": [{ "kind": "User", "name": "jane" }],
        }));
        client.create(&binding.expect("a binding")).await.expect("created");
        becomes(true).await;
        client.delete::<ClusterRole>("", "look", Default::default()).await.expect("deleted");
        becomes(false).await;
        assert_eq!(
            rbac.problems(&jane, "shop"),
            r#"RBAC: clusterrole.rbac.authorization.k8s.io "look" not found"#
        );
        shutdown.cancel();
        task.await.expect("no panic");
    }
}
