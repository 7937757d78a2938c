//! Keeps a tenant's pod within the tenant profile.

use naru_tenant_profile::check_bound_pod;

use super::Worker;
use crate::lifecycle::tenants::TenantError;

impl Worker {
    /// Evicts the pod if it is outside the profile. A new pod then starts nothing.
    pub(super) fn enforce_profile(&mut self) {
        // After the agent's restart, only the runtime knows this.
        if self.observed.containers.iter().any(|record| record.uses_linux_permission) {
            self.inbox.mark_linux_permission_used();
        }
        if self.memory.termination.is_none()
            && let Err(error) = self.check_profile()
        {
            self.evict(error.into());
        }
    }

    fn check_profile(&mut self) -> Result<(), TenantError> {
        let (tenants, namespace) = (&self.context.tenants, &self.pod.identity.namespace);
        tenants.check(namespace, &self.inbox)?;
        if !self.is_within_profile && tenants.allows_linux(namespace).is_some() {
            check_bound_pod(self.pod.spec(), namespace)?;
            self.is_within_profile = true;
        }
        Ok(())
    }

    /// Returns whether a container of this image uses its tenant's permission for Linux.
    ///
    /// # Errors
    /// A text for `CreateContainerConfigError`, if the permission is needed and this node does not know of it.
    pub(super) async fn use_linux_permission(&self, image_ref: &str) -> Result<bool, String> {
        let (context, namespace) = (&self.context, &self.pod.identity.namespace);
        if !self.inbox.is_tenant()
            || context.node.runtime.is_wasm(image_ref).await.map_err(|error| error.to_string())?
                != Some(false)
        {
            return Ok(false);
        }
        if context.tenants.allows_linux(namespace) != Some(true) {
            return Err(TenantError::Linux(namespace.clone()).to_string());
        }
        self.inbox.mark_linux_permission_used();
        Ok(true)
    }
}
