//! A suspended tenant gets no new pods, whoever creates them. Only a tenant can be suspended.

use k8s_openapi::api::core::v1::{Namespace, Pod};
use naru_access::auth::revocation::is_tenant_stopped;
use naru_apimachinery::AnyObject;
use naru_model::{ApiError, tenant};

use super::chain::{Plugin, Write};

pub(super) struct Suspension;

impl Plugin for Suspension {
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        let namespace = write.call.namespace;
        if write.is_create() && object.get::<Pod>().is_some() && is_tenant_stopped(write.view, namespace) {
            return Err(write.refuse(object, format!("the tenant {namespace} is suspended")));
        }
        if let Some(labels) = object.get::<Namespace>().and_then(|found| found.metadata.labels.as_ref())
            && labels.get(tenant::SUSPENDED).is_some_and(|value| value == "true")
            && !tenant::is_tenant(labels)
        {
            return Err(write.refuse(object, format!("the label {} is only for tenants", tenant::SUSPENDED)));
        }
        Ok(())
    }
}
