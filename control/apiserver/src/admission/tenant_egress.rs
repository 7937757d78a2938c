//! Keeps a tenant from changing the NetworkPolicies that limit where its pods may connect.
//!
//! Policies only add to each other, and the role `edit` may write them. So any egress policy of a tenant's own would undo
//! the administrator's.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use naru_access::auth::{Attributes, Authorizer};
use naru_apimachinery::AnyObject;
use naru_model::ApiError;
use naru_routing::entrance::TENANT;
use naru_store::{Key, Snapshot};

use super::refused;
use crate::registry::ApiCall;

/// Checks a write of `object`, which replaces `old`.
pub(super) fn admit(
    view: &Snapshot,
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
    old: Option<&dyn AnyObject>,
) -> Result<(), ApiError> {
    std::iter::once(object).chain(old).try_for_each(|object| check(view, authorizer, call, object, "update"))
}

/// Checks the deletion of `object`.
pub(super) fn admit_delete(
    view: &Snapshot,
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
) -> Result<(), ApiError> {
    check(view, authorizer, call, object, "delete")
}

/// An administrator is a user who may do the same to the policies of `kube-system`.
fn check(
    view: &Snapshot,
    authorizer: &Authorizer,
    call: &ApiCall<'_>,
    object: &dyn AnyObject,
    verb: &str,
) -> Result<(), ApiError> {
    let Some(policy) = object.get::<NetworkPolicy>() else { return Ok(()) };
    let mut types = policy.spec.iter().flat_map(|spec| spec.policy_types.iter().flatten());
    let namespace = policy.metadata.namespace.as_deref().unwrap_or(call.namespace);
    let attributes = Attributes {
        verb,
        group: "networking.k8s.io",
        resource: "networkpolicies",
        namespace: "kube-system",
        ..Attributes::default()
    };
    if !types.any(|type_| type_ == "Egress")
        || !is_tenant(view, namespace)
        || authorizer.is_allowed(call.user, &attributes)
    {
        return Ok(());
    }
    let message = "in a tenant's namespace, only an administrator may change policies for egress: leave it out of \
                   policyTypes, or have an administrator make the change";
    Err(refused(call, object.name(), message.into()))
}

/// Whether the namespace is one of `naru tenant create`.
pub(super) fn is_tenant(view: &Snapshot, namespace: &str) -> bool {
    let key = Key::new("namespaces", "", namespace);
    view.get(&key).is_some_and(|entry| entry.meta.labels.get(TENANT).is_some_and(|value| value == "true"))
}
