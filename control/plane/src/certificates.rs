//! Renews the control plane's certificates while it runs, and with them the kubeconfigs that contain them.

use std::{path::PathBuf, sync::Arc, time::Duration};

use naru_access::auth::pki::{Pki, PkiError, write_file};

/// The interval between checks. It is short because a clock that is set can invalidate all certificates at once.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The delay after a failed renewal.
const RETRY_AFTER: Duration = Duration::from_mins(10);

/// The kubeconfig files that a member writes.
pub(super) struct Kubeconfigs {
    pub pki: Arc<Pki>,
    pub url: String,
    /// The file with the permissions of the group `system:masters`.
    pub admin: PathBuf,
    /// The file with which a node on this host requests its own certificate.
    pub node_bootstrap: PathBuf,
}

impl Kubeconfigs {
    pub fn write(&self) -> Result<(), PkiError> {
        let text = self.pki.kubeconfig(&self.url, "naru-admin", &self.pki.admin.identity());
        write_file(&self.admin, &text, 0o600)?;
        let text = self.pki.kubeconfig(&self.url, "naru-node-bootstrap", &self.pki.node_bootstrap.identity());
        // The member must start also if its disk has no space for a new file.
        if let Err(error) = write_file(&self.node_bootstrap, &text, 0o600) {
            tracing::warn!(%error, "a new node on this host cannot join with --bootstrap-kubeconfig");
        }
        Ok(())
    }
}

/// Renews certificates that expire soon, or are not valid yet; never returns.
pub(super) async fn keep_renewed(kubeconfigs: Arc<Kubeconfigs>) {
    let mut has_failed = false;
    loop {
        tokio::time::sleep(if has_failed { RETRY_AFTER } else { CHECK_EVERY }).await;
        if !std::mem::take(&mut has_failed) && !kubeconfigs.pki.needs_renewal() {
            continue;
        }
        for outcome in [kubeconfigs.pki.renew(), kubeconfigs.write()] {
            if let Err(error) = outcome {
                tracing::error!(%error, "a certificate is not renewed; the next attempt is in {RETRY_AFTER:?}");
                has_failed = true;
            }
        }
    }
}
