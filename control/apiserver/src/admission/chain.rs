//! The small admission plugins, in Kubernetes' order. Each mutates a write or rejects it.
//!
//! A plugin first checks for the kind that it handles, so it costs one comparison for writes of other kinds. Plugins
//! that need more than a view of the store (service accounts, RBAC, quotas) are called from `mod.rs`.

use super::{
    declared_features, ingress, limit_ranger, mountable_secrets, node_taint, pod_security, runtime_class,
    storage::{DefaultStorageClass, ProtectInUse, Resize},
    topology,
};
use naru_apimachinery::{AnyObject, Subresource};
use naru_model::ApiError;
use naru_store::Snapshot;

use crate::registry::ApiCall;

/// The write that is being admitted. An update changes `subresource` of the stored object `old`.
#[derive(Clone, Copy)]
pub(super) struct Write<'a> {
    pub call: &'a ApiCall<'a>,
    pub subresource: Subresource,
    pub view: &'a Snapshot,
    pub old: Option<&'a dyn AnyObject>,
}

impl Write<'_> {
    pub fn is_create(&self) -> bool {
        self.old.is_none()
    }

    /// Whether the write may set the resources of a pod's containers: creation and `resize` do.
    pub fn sets_resources(&self) -> bool {
        self.is_create() || self.subresource == Subresource::Spec("resize")
    }

    /// The error `pods "web" is forbidden: MESSAGE`.
    pub fn refuse(&self, object: &dyn AnyObject, message: impl Into<String>) -> ApiError {
        let resource = self.call.served.qualified.clone();
        ApiError::Refused {
            resource,
            name: object.name().into(),
            message: message.into(),
            causes: Vec::new(),
        }
    }
}

/// One admission plugin.
pub(super) trait Plugin: Send + Sync {
    /// Before validation: adds defaults that depend on the cluster.
    fn mutate(&self, _write: &Write<'_>, _object: &mut dyn AnyObject) -> Result<(), ApiError> {
        Ok(())
    }

    /// After validation: refuses the write or adds warnings.
    fn validate(&self, _write: &Write<'_>, _object: &dyn AnyObject) -> Result<(), ApiError> {
        Ok(())
    }
}

static PLUGINS: &[&dyn Plugin] = &[
    &super::annotations::OwnAnnotations,
    &super::suspension::Suspension,
    &limit_ranger::LimitRanger,
    &mountable_secrets::MountableSecrets,
    &node_taint::TaintNodesByCondition,
    &DefaultStorageClass,
    &ProtectInUse,
    &Resize,
    &runtime_class::RuntimeClasses,
    &super::isolation::Isolation,
    &pod_security::PodSecurity,
    &super::tenant_pods::TenantPods,
    &super::tenant_profile::TenantProfile,
    &ingress::DefaultIngressClass,
    &ingress::HostOwnership,
    &super::tenant_names::TenantNames,
    &topology::PodTopologyLabels,
    &declared_features::NodeDeclaredFeatures,
];

/// Whether plugins see writes of `subresource`. They do not for status and scale.
fn is_admission_target(subresource: Subresource) -> bool {
    matches!(subresource, Subresource::Whole | Subresource::Spec(_))
}

pub(super) fn mutate(write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
    if !is_admission_target(write.subresource) {
        return Ok(());
    }
    PLUGINS.iter().try_for_each(|plugin| plugin.mutate(write, object))
}

pub(super) fn validate(write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
    if !is_admission_target(write.subresource) {
        return Ok(());
    }
    PLUGINS.iter().try_for_each(|plugin| plugin.validate(write, object))
}
