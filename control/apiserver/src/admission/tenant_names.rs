//! No tenant gets a namespace that the cluster itself uses, or creates on first use.
//!
//! A tenant called `naru-access` could create tokens for everybody's grants, and one called `default` would own the API's Service.

use k8s_openapi::api::core::v1::Namespace;
use naru_apimachinery::AnyObject;
use naru_model::{ApiError, tenant};

use super::chain::{Plugin, Write};

pub(super) struct TenantNames;

impl Plugin for TenantNames {
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        let name = object.name();
        if is_tenant(object)
            && !write.old.is_some_and(is_tenant)
            && (name == "default" || name.starts_with("kube-") || name.starts_with("naru-"))
        {
            let message =
                "a tenant cannot be called default, kube-* or naru-*: these namespaces are the cluster's own";
            return Err(write.refuse(object, message));
        }
        Ok(())
    }
}

fn is_tenant(object: &dyn AnyObject) -> bool {
    object.get::<Namespace>().is_some_and(|namespace| tenant::is_tenant(namespace.metadata.labels.as_ref()))
}
