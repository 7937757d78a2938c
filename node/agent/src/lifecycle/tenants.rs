//! The tenants of the cluster, and the pods that may not run in their namespaces.
//!
//! Admission cannot tell a Linux image from WebAssembly, and does not see the pods that are older than a namespace's labels.

use k8s_openapi::api::core::v1::Namespace;
use naru_model::tenant::{self, ALLOW_LINUX};
use naru_tenant_profile::Violation;
use parking_lot::Mutex;

use crate::{
    cluster::{Listed, WatchEvent},
    pod::{Eviction, Inbox, Workers},
    services::usable_event,
};

/// Why a pod may not run in a tenant's namespace.
#[derive(Debug, thiserror::Error)]
pub(super) enum TenantError {
    #[error("the pod was created before its namespace became a tenant's")]
    OlderThanTenant,
    #[error(
        "this tenant may run only WebAssembly: an administrator allows Linux images with \
         `kubectl label namespace {0} {ALLOW_LINUX}=true`"
    )]
    Linux(String),
    #[error(transparent)]
    Field(#[from] Violation),
}

impl From<TenantError> for Eviction {
    fn from(error: TenantError) -> Self {
        Self::Forbidden(error.to_string())
    }
}

#[derive(Default)]
pub(super) struct Tenants {
    /// By namespace. The lock is held only briefly.
    settings: Mutex<Listed<String, TenantSettings>>,
}

#[derive(PartialEq)]
struct TenantSettings {
    allows_linux: bool,
    image_bytes: u64,
}

impl Tenants {
    /// Applies an event of the watch on tenants' namespaces, and notifies the workers of the pods in those that changed.
    pub fn apply(&self, event: WatchEvent<Namespace>, workers: &Workers) {
        // 403: a cluster other than Naru's may not let a node read namespaces.
        let Some(event) = usable_event(event, &[403]) else { return };
        let changed = self.settings.lock().apply(event, |Namespace { metadata, .. }| {
            let settings = TenantSettings {
                allows_linux: tenant::allows_linux(&metadata.labels),
                image_bytes: tenant::image_bytes(metadata.annotations.as_ref()),
            };
            (metadata.name.unwrap_or_default(), Some(settings))
        });
        for (namespace, _) in changed {
            for inbox in workers.in_namespace(&namespace) {
                match self.check(&namespace, &inbox) {
                    Ok(()) => inbox.push_retry(),
                    // The worker may be stuck in a hook, which only an eviction interrupts.
                    Err(error) => inbox.push_eviction(error.into()),
                }
            }
        }
    }

    pub fn are_listed(&self) -> bool {
        self.settings.lock().is_complete()
    }

    /// `None` if the namespace is not known to be a tenant's.
    pub fn allows_linux(&self, namespace: &str) -> Option<bool> {
        self.settings.lock().objects().get(namespace).map(|settings| settings.allows_linux)
    }

    /// The limit for a tenant's images and their compiled code.
    pub fn image_bytes(&self, namespace: &str) -> Option<u64> {
        self.settings.lock().objects().get(namespace).map(|settings| settings.image_bytes)
    }

    /// Checks the pod of `inbox` against the labels of its namespace.
    pub fn check(&self, namespace: &str, inbox: &Inbox) -> Result<(), TenantError> {
        match self.allows_linux(namespace) {
            // Without admission's marks, its guests would be in the shared worker process.
            Some(_) if !inbox.is_tenant() => Err(TenantError::OlderThanTenant),
            Some(false) if inbox.uses_linux_permission() => Err(TenantError::Linux(namespace.into())),
            _ => Ok(()),
        }
    }
}
