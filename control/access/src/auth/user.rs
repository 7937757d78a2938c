//! Authenticated callers.

use std::{collections::BTreeMap, sync::Arc};

use naru_model::{node_key, validation::names};

pub const ANONYMOUS: &str = "system:anonymous";
pub const AUTHENTICATED: &str = "system:authenticated";
pub const UNAUTHENTICATED: &str = "system:unauthenticated";
/// Members of this group may do everything, whatever the cluster's roles say.
pub const MASTERS: &str = "system:masters";
pub const NODES: &str = "system:nodes";
/// The key in [`Extra`] that identifies the certificate or token with which a user authenticated.
pub const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";
const NODE_PREFIX: &str = "system:node:";
const ACCOUNT_PREFIX: &str = "system:serviceaccount:";
const ALL_ACCOUNTS: &str = "system:serviceaccounts";

/// Extra attributes of a user, by key: for example, the pod that a service account token is bound to.
pub type Extra = BTreeMap<String, Vec<String>>;

/// An authenticated caller. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub name: Arc<str>,
    /// The user's uid; "" if the authenticator provides none.
    pub uid: Arc<str>,
    pub groups: Arc<[String]>,
    pub extra: Arc<Extra>,
    /// Whether this is a control-plane component, which sends its requests in process.
    pub is_own: bool,
}

impl User {
    /// An authenticated user; `system:authenticated` is added to `groups`.
    pub fn new(name: &str, mut groups: Vec<String>) -> Self {
        if !groups.iter().any(|group| group == AUTHENTICATED) {
            groups.push(AUTHENTICATED.into());
        }
        Self {
            name: name.into(),
            uid: "".into(),
            groups: groups.into(),
            extra: Arc::default(),
            is_own: false,
        }
    }

    /// The user of requests without credentials.
    pub fn anonymous() -> Self {
        let groups = Arc::new([UNAUTHENTICATED.to_owned()]);
        Self { name: ANONYMOUS.into(), uid: "".into(), groups, extra: Arc::default(), is_own: false }
    }

    /// A control-plane component under its usual name: a controller's service account, the scheduler, or
    /// `system:apiserver`, which may do everything, like the loopback client in Kubernetes.
    pub fn internal(name: &str) -> Self {
        let user = match account_of(name) {
            Some((namespace, account)) => Self::service_account(namespace, account, "", Extra::new()),
            None if name == "system:apiserver" => Self::new(name, vec![MASTERS.into()]),
            None => Self::new(name, Vec::new()),
        };
        Self { is_own: true, ..user }
    }

    pub fn service_account(namespace: &str, name: &str, uid: &str, extra: Extra) -> Self {
        let groups = vec![ALL_ACCOUNTS.to_owned(), format!("{ALL_ACCOUNTS}:{namespace}")];
        Self { uid: uid.into(), extra: Arc::new(extra), ..Self::new(&account_user(namespace, name), groups) }
    }

    pub fn is_member(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }

    /// Whether this is the control plane, a node or a member of `system:masters`.
    pub fn is_privileged(&self) -> bool {
        self.is_own || self.is_member(MASTERS) || self.node().is_some()
    }

    /// The name of the node, if this user is a node's agent.
    pub fn node(&self) -> Option<&str> {
        let name = self.name.strip_prefix(NODE_PREFIX).filter(|name| !name.is_empty())?;
        self.is_member(NODES).then_some(name)
    }

    /// The digest of the key to which a node's certificate is bound; see [`node_key`].
    pub fn node_key(&self) -> Option<&str> {
        self.extra.get(node_key::ANNOTATION)?.first().map(String::as_str)
    }
}

/// The namespace with the service accounts of `naru access grant`, which are named `WHO.NAMESPACE`.
pub const GRANTS_NAMESPACE: &str = "naru-access";

/// The user name `system:serviceaccount:NAMESPACE:NAME`.
pub fn account_user(namespace: &str, name: &str) -> String {
    format!("{ACCOUNT_PREFIX}{namespace}:{name}")
}

/// Namespace and name of the service account with this user name.
pub fn account_of(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix(ACCOUNT_PREFIX)?.split_once(':')?;
    (names::is_dns1123_label(namespace) && names::is_dns1123_subdomain(name)).then_some((namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_is_its_service_account() {
        let user = User::internal("system:serviceaccount:kube-system:job-controller");
        assert_eq!(&*user.name, "system:serviceaccount:kube-system:job-controller");
        assert_eq!(
            *user.groups,
            ["system:serviceaccounts", "system:serviceaccounts:kube-system", "system:authenticated"]
        );
    }

    #[test]
    fn a_service_account_user_name_is_split_into_namespace_and_name() {
        assert_eq!(account_of("system:serviceaccount:shop:ci"), Some(("shop", "ci")));
        for other in ["shop:ci", "system:serviceaccount:shop", "system:serviceaccount:shop:ci:x"] {
            assert_eq!(account_of(other), None, "{other}");
        }
    }

    #[test]
    fn a_node_user_needs_the_system_node_prefix_and_the_system_nodes_group() {
        let node = |name, group: &str| User::new(name, vec![group.into()]).node().map(str::to_owned);
        assert_eq!(node("system:node:amber", NODES), Some("amber".into()));
        assert_eq!(node("system:node:amber", "others"), None);
        assert_eq!(node("amber", NODES), None);
        assert_eq!(node("system:node:", NODES), None);
    }
}
