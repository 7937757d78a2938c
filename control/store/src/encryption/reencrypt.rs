//! Reloads the encryption keys when their file changes, and encrypts the store again if necessary.

use std::time::Duration;

use super::Encryptor;
use crate::raft::Member;

/// The poll interval for the encryption configuration file. A poll is one system call.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay after a failed re-encryption.
const RETRY: Duration = Duration::from_secs(5);

/// Re-encrypts the store whenever the keys change. Runs until the future is dropped.
pub async fn reencrypt_on_key_change(member: &Member, encryptor: &Encryptor) {
    let mut seen = encryptor.stamp();
    loop {
        let wanted = encryptor.fingerprint();
        if member.mark() != wanted {
            match member.rewrite(&wanted).await {
                Ok(()) => tracing::info!("all stored objects are encrypted as configured"),
                Err(error) => {
                    tracing::error!(%error, "cannot encrypt the stored objects again; will retry");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            }
        }
        while encryptor.stamp() == seen {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        seen = encryptor.stamp();
        if let Err(error) = encryptor.reload() {
            tracing::error!(%error, "the previous keys stay in use");
        }
    }
}
