//! The day on which the token of a Secret was last used.
//!
//! The day is stored in a label of the Secret, so that unused tokens can be found. The controller `token_uses` writes
//! the labels.

use std::collections::HashMap;

use k8s_openapi::{api::core::v1::Secret, jiff::Timestamp};
use naru_model::Object;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// The label with the date of the last use.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";

/// Uses of legacy tokens that have not yet been written to their Secrets' last-used labels.
#[derive(Default)]
pub struct TokenUses {
    /// Pending uses by the Secret's namespace and name. The lock is held for one map operation.
    waiting: Mutex<HashMap<(String, String), TokenUse>>,
    came: Notify,
}

/// The last use of the token of one Secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenUse {
    pub namespace: String,
    pub secret: String,
    pub uid: String,
    /// A date, such as `2026-01-31`.
    pub day: String,
}

impl TokenUses {
    fn waiting(&self) -> MutexGuard<'_, HashMap<(String, String), TokenUse>> {
        self.waiting.lock()
    }

    /// Records that the token of `secret` was used at `now`, unless its label says so already.
    pub fn record(&self, secret: &Secret, now: Timestamp) {
        let day = now.strftime("%Y-%m-%d").to_string();
        let labels = secret.metadata.labels.as_ref();
        // Dates in this format sort correctly as strings.
        if labels.and_then(|labels| labels.get(LAST_USED)).is_some_and(|used| *used >= day) {
            return;
        }
        let (namespace, name) = (secret.namespace().to_owned(), secret.name().to_owned());
        let token_use =
            TokenUse { namespace: namespace.clone(), secret: name.clone(), uid: secret.uid().into(), day };
        self.waiting().insert((namespace, name), token_use);
        self.came.notify_one();
    }

    /// Takes the uses that were recorded since the last call, or waits for the first.
    pub async fn next(&self) -> Vec<TokenUse> {
        loop {
            let uses: Vec<_> = std::mem::take(&mut *self.waiting()).into_values().collect();
            if !uses.is_empty() {
                return uses;
            }
            self.came.notified().await;
        }
    }
}
