//! Prevents users from granting rights that they do not have, unless they may `escalate` roles or `bind`
//! them.

use k8s_openapi::{
    api::rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_access::auth::{
    Attributes, Authorizer, MASTERS,
    rbac::{GROUP, everything},
};
use naru_apimachinery::AnyObject;
use naru_model::ApiError;
use naru_store::{Key, Store};

use crate::registry::ApiCall;

/// The permissions that a role or binding grants.
enum GrantedRights<'a> {
    Role { rules: &'a [PolicyRule], aggregates: bool },
    Binding(&'a RoleRef),
}

impl<'a> GrantedRights<'a> {
    fn of(object: &'a dyn AnyObject) -> Option<Self> {
        let rules = |rules: &'a Option<Vec<PolicyRule>>| rules.as_deref().unwrap_or_default();
        if let Some(role) = object.get::<Role>() {
            Some(Self::Role { rules: rules(&role.rules), aggregates: false })
        } else if let Some(role) = object.get::<ClusterRole>() {
            Some(Self::Role { rules: rules(&role.rules), aggregates: role.aggregation_rule.is_some() })
        } else if let Some(binding) = object.get::<RoleBinding>() {
            Some(Self::Binding(&binding.role_ref))
        } else {
            object.get::<ClusterRoleBinding>().map(|binding| Self::Binding(&binding.role_ref))
        }
    }
}

pub(super) fn admit(
    store: &Store,
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    new: &dyn AnyObject,
    old: Option<&dyn AnyObject>,
) -> Result<(), ApiError> {
    if call.served.info.group != GROUP || call.user.is_member(MASTERS) {
        return Ok(());
    }
    let Some(rights) = GrantedRights::of(new) else { return Ok(()) };
    if old.is_some_and(|old| differs_for_the_collector_only(new, old)) {
        return Ok(());
    }
    let refuse = |message: String| ApiError::Refused {
        resource: call.served.qualified.clone(),
        name: new.name().into(),
        message,
        causes: Vec::new(),
    };
    let confirm = |rules: &[PolicyRule]| {
        authorizer
            .rbac
            .confirm_no_escalation(call.user, call.namespace, rules)
            .map_err(|error| refuse(error.to_string()))
    };
    match rights {
        GrantedRights::Role { rules, aggregates } => {
            let attributes = Attributes { name: new.name(), ..call.attributes("escalate", "") };
            if authorizer.is_allowed(call.user, &attributes) {
                return Ok(());
            }
            let did_aggregate = old
                .and_then(|old| old.get::<ClusterRole>())
                .is_some_and(|role| role.aggregation_rule.is_some());
            if aggregates || did_aggregate {
                // An aggregated role can collect any rules, so its writer needs all rights.
                let message = "must have cluster-admin privileges to use an aggregationRule";
                confirm(&everything()).map_err(|_| refuse(message.into()))?;
            }
            confirm(rules)
        }
        GrantedRights::Binding(role) => {
            let plural = if role.kind == "Role" { "roles" } else { "clusterroles" };
            let attributes = Attributes { resource: plural, name: &role.name, ..call.attributes("bind", "") };
            if authorizer.is_allowed(call.user, &attributes) {
                return Ok(());
            }
            confirm(&rules_of(store, call.namespace, plural, role)?)
        }
    }
}

fn rules_of(
    store: &Store,
    namespace: &str,
    plural: &str,
    role: &RoleRef,
) -> Result<Vec<PolicyRule>, ApiError> {
    let resource = format!("{plural}.{GROUP}");
    let namespace = if plural == "roles" { namespace } else { "" };
    let entry = store.snapshot().get(&Key::new(&resource, namespace, &role.name));
    let entry = entry.ok_or_else(|| ApiError::NotFound { resource, name: role.name.clone() })?;
    let rules = if plural == "roles" {
        entry.typed::<Role>().map(|role| role.rules.clone())
    } else {
        entry.typed::<ClusterRole>().map(|role| role.rules.clone())
    };
    Ok(rules.map_err(|error| ApiError::Internal(error.to_string()))?.unwrap_or_default())
}

/// Whether the update changes only fields that the garbage collector writes.
fn differs_for_the_collector_only(new: &dyn AnyObject, old: &dyn AnyObject) -> bool {
    let mut copy = new.boxed();
    let ObjectMeta { owner_references, finalizers, managed_fields, resource_version, .. } =
        old.meta().clone();
    let meta = copy.meta_mut();
    (meta.owner_references, meta.finalizers) = (owner_references, finalizers);
    (meta.managed_fields, meta.resource_version) = (managed_fields, resource_version);
    matches!((copy.to_value(), old.to_value()), (Ok(new), Ok(old)) if new == old)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use naru_access::auth::User;

    use naru_model::Patch;

    use crate::registry::Registry;

    const VIEWER: &str = "system:serviceaccount:kube-system:job-controller";
    const AGGREGATOR: &str = "system:serviceaccount:kube-system:clusterrole-aggregation-controller";

    fn object<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("a valid object")
    }

    fn role(rules: Value) -> ClusterRole {
        object(json!({ "metadata": { "name": "mine" }, "rules": rules }))
    }

    /// Runs `change` as an unprivileged user and returns the error message.
    async fn error_of(
        user: &str,
        change: impl AsyncFnOnce(&Registry, &User) -> Result<(), ApiError>,
    ) -> String {
        let client = crate::testing::client();
        let powerful = role(json!([{ "verbs": ["get"], "apiGroups": [""], "resources": ["secrets"] }]));
        client.create(&powerful).await.expect("the server itself may");
        let outcome = change(client.registry(), &User::internal(user)).await;
        outcome.err().map(|error| error.to_string()).unwrap_or_default()
    }

    async fn create<T: naru_model::Object>(
        registry: &Registry,
        user: &User,
        object: T,
    ) -> Result<(), ApiError> {
        let served = registry.kinds().of::<T>().expect("it is served").clone();
        let call = ApiCall::of(user, &served, object.namespace(), "");
        registry.create(&call, Box::new(object.clone())).await.map(drop)
    }

    fn other(rules: Value) -> ClusterRole {
        object(json!({ "metadata": { "name": "other" }, "rules": rules }))
    }

    fn binding() -> ClusterRoleBinding {
        let role = json!({ "apiGroup": GROUP, "kind": "ClusterRole", "name": "mine" });
        object(json!({ "metadata": { "name": "x" }, "roleRef": role }))
    }

    #[tokio::test]
    async fn a_user_may_grant_rights_that_it_has() {
        let jobs = json!([{ "verbs": ["get", "list"], "apiGroups": ["batch"], "resources": ["jobs"] }]);
        assert_eq!(
            error_of(VIEWER, async |registry, user| create(registry, user, other(jobs)).await).await,
            ""
        );
    }

    #[tokio::test]
    async fn a_user_cannot_grant_rights_that_it_lacks() {
        let secrets = json!([{ "verbs": ["get", "list"], "apiGroups": [""], "resources": ["secrets"] }]);
        let groups = r#"groups=["system:serviceaccounts" "system:serviceaccounts:kube-system" "system:authenticated"]"#;
        let attempt = format!(
            "user {VIEWER:?} ({groups}) is attempting to grant RBAC permissions not currently held:\n"
        );
        assert_eq!(
            error_of(VIEWER, async |registry, user| create(registry, user, other(secrets)).await).await,
            format!(
                "clusterroles.rbac.authorization.k8s.io \"other\" is forbidden: {attempt}\
                 {{APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\" \"list\"]}}"
            )
        );
        assert_eq!(
            error_of(VIEWER, async |registry, user| create(registry, user, binding()).await).await,
            format!(
                "clusterrolebindings.rbac.authorization.k8s.io \"x\" is forbidden: {attempt}\
                 {{APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\"]}}"
            )
        );
    }

    #[tokio::test]
    async fn the_escalate_verb_allows_writing_any_role_but_not_binding_it() {
        let all = json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }]);
        assert_eq!(
            error_of(AGGREGATOR, async |registry, user| create(registry, user, other(all)).await).await,
            ""
        );
        let refused =
            error_of(AGGREGATOR, async |registry, user| create(registry, user, binding()).await).await;
        assert!(refused.contains("not currently held"), "{refused}");
    }

    #[tokio::test]
    async fn only_admins_may_write_aggregation_rules() {
        let mut role = other(json!([]));
        role.aggregation_rule =
            Some(object(json!({ "clusterRoleSelectors": [{ "matchLabels": { "a": "b" } }] })));
        assert_eq!(
            error_of(VIEWER, async |registry, user| create(registry, user, role).await).await,
            "clusterroles.rbac.authorization.k8s.io \"other\" is forbidden: must have cluster-admin privileges to use \
             an aggregationRule"
        );
    }

    #[tokio::test]
    async fn finalizers_of_a_role_change_without_holding_its_rights() {
        let patch = async |patch: Value| {
            error_of(VIEWER, async |registry, user| {
                let served = Arc::clone(registry.kinds().of::<ClusterRole>().expect("it is served"));
                let call = ApiCall::of(user, &served, "", "mine");
                registry
                    .patch(&call, naru_apimachinery::Subresource::Whole, &Patch::Merge(patch), &[])
                    .await
                    .map(drop)
            })
            .await
        };
        assert_eq!(patch(json!({ "metadata": { "finalizers": ["a.b/c"] } })).await, "");
        assert!(
            patch(json!({ "metadata": { "labels": { "a": "b" } } })).await.contains("not currently held")
        );
    }
}
