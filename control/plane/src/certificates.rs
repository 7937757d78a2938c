//! Renews the control plane's certificates while it runs, and with them the administrator's kubeconfig.

use std::{path::PathBuf, sync::Arc, time::Duration};

use naru_access::auth::pki::{Pki, PkiError, write_file};

/// The interval between checks. Certificates are renewed a month before they expire, so many checks can fail without
/// harm.
const CHECK_EVERY: Duration = Duration::from_hours(24);

/// A kubeconfig file with the permissions of the group `system:masters`.
pub(super) struct AdminKubeconfig {
    pub pki: Arc<Pki>,
    pub url: String,
    pub path: PathBuf,
}

impl AdminKubeconfig {
    pub fn write(&self) -> Result<(), PkiError> {
        let text = self.pki.kubeconfig(&self.url, "naru-admin", &self.pki.admin.identity());
        write_file(&self.path, &text, 0o600)
    }
}

/// Renews certificates that expire soon; never returns.
pub(super) async fn keep_renewed(admin: Arc<AdminKubeconfig>) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        for outcome in [admin.pki.renew(), admin.write()] {
            if let Err(error) = outcome {
                tracing::error!(%error, "a certificate is not renewed; the next attempt is tomorrow");
            }
        }
    }
}
