//! Migrates the objects of a resource in small batches, each followed by a delay as long as the batch took.

use std::{
    collections::HashMap,
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use k8s_openapi::jiff::Timestamp;
use naru_apimachinery::ApiClient;
use naru_model::{ApiError, Patch};
use naru_store::{Entry, Key, Revision, Scope};
use parking_lot::Mutex;
use serde_json::json;

use super::RETRY_DELAY;
use crate::framework::Effect;

/// The maximum duration of a batch, during which others may have to wait.
const WORK: Duration = Duration::from_millis(50);
const LEAST_REST: Duration = Duration::from_millis(10);
/// The delay after an error that may be temporary.
const RETRY: Duration = Duration::from_secs(5);
/// The number of objects that are sent to a conversion webhook at once.
const AT_ONCE: usize = 500;

/// The progress of a migration. It is lost in a restart, which is harmless: migrated objects are not written
/// again.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Walk {
    /// The last object that was processed.
    pub after: Option<Key>,
    /// The total number of objects, and how many are left.
    pub total: usize,
    pub left: usize,
    pub state: WalkState,
    pub rests_until: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum WalkState {
    #[default]
    InFlight,
    /// The next object cannot be written now. Try again later.
    Troubled(String),
    /// The next object can never be written.
    Failed(String),
    /// All objects are processed, but the store is still encrypting them as configured.
    Sealing,
    Done,
}

/// The progress of each migration, by uid.
#[derive(Default)]
pub struct Walks(
    /// The lock is held for single statements only.
    Mutex<HashMap<String, Walk>>,
);

impl Walks {
    pub fn of(&self, uid: &str) -> Walk {
        self.with(|walks| walks.get(uid).cloned().unwrap_or_default())
    }

    pub fn keep(&self, uid: &str, walk: Walk) {
        self.with(|walks| walks.insert(uid.into(), walk));
    }

    pub fn forget(&self, uid: &str) {
        self.with(|walks| walks.remove(uid));
    }

    fn with<T>(&self, act: impl FnOnce(&mut HashMap<String, Walk>) -> T) -> T {
        act(&mut self.0.lock())
    }
}

/// The effect that processes the next batch.
pub struct Steps {
    pub client: ApiClient,
    pub walks: Arc<Walks>,
    pub uid: String,
    /// The resource's name in the store.
    pub resource: String,
    /// Objects written after this revision have the current format.
    pub since: Revision,
    pub walk: Walk,
}

impl fmt::Debug for Steps {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Steps").field("resource", &self.resource).finish_non_exhaustive()
    }
}

impl Effect for Steps {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let (began, mut walk) = (Instant::now(), self.walk.clone());
            walk.state = self.go(&mut walk, began).await;
            let rest = match walk.state {
                WalkState::Troubled(_) => RETRY,
                WalkState::Sealing => RETRY_DELAY,
                _ => began.elapsed().max(LEAST_REST),
            };
            walk.rests_until = Timestamp::now() + rest;
            self.walks.keep(&self.uid, walk);
        })
    }
}

impl Steps {
    async fn go(&self, walk: &mut Walk, began: Instant) -> WalkState {
        let due = self.due(walk);
        if due.is_empty() {
            // Others may have changed or deleted the remaining objects.
            walk.left = 0;
            return if self.client.store().is_reencrypted() { WalkState::Done } else { WalkState::Sealing };
        }
        if let Err(problem) = self.convert(&due).await {
            return WalkState::Troubled(problem);
        }
        for entry in due {
            match self.rewrite(&entry).await {
                // An object that was changed has been written again, and a deleted one needs no migration.
                Ok(()) | Err(ApiError::Conflict { .. } | ApiError::NotFound { .. }) => (),
                Err(error) if may_pass(&error) => return WalkState::Troubled(error.to_string()),
                Err(error) => return WalkState::Failed(error.to_string()),
            }
            walk.after = Some(entry.key.clone());
            walk.left = walk.left.saturating_sub(1);
            if began.elapsed() >= WORK {
                break;
            }
            tokio::task::yield_now().await;
        }
        WalkState::InFlight
    }

    /// The next objects to process. On the first call, also counts all of them.
    fn due(&self, walk: &mut Walk) -> Vec<Arc<Entry>> {
        let (view, scope) = (self.client.store().snapshot(), Scope::all(&self.resource));
        let is_old = |entry: &Arc<Entry>| entry.revision <= self.since;
        if walk.after.is_none() {
            walk.total = view.count(&scope);
            walk.left = view.range(&scope, None).filter(is_old).count();
        }
        view.range(&scope, walk.after.as_ref()).filter(is_old).take(AT_ONCE).collect()
    }

    /// Sends the objects to a conversion webhook in one request. The results are cached for a while.
    async fn convert(&self, due: &[Arc<Entry>]) -> Result<(), String> {
        let served = self.client.catalog().kinds().named(&self.resource).cloned();
        match served {
            Some(served) => served.kind.prepare(due).await.map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }

    async fn rewrite(&self, entry: &Entry) -> Result<(), ApiError> {
        let patch = json!({ "metadata": { "resourceVersion": entry.revision.0.to_string() } });
        let (namespace, name) = (entry.key.namespace(), entry.key.name());
        let written =
            self.client.patch_resource(&self.resource, namespace, name, "", Patch::Merge(patch)).await;
        written.map(drop)
    }
}

/// Whether a later attempt may succeed.
fn may_pass(error: &ApiError) -> bool {
    matches!(error.reason(), "InternalError" | "ServiceUnavailable" | "Timeout" | "TooManyRequests")
}
