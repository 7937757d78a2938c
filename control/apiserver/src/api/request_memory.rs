//! Bounds the memory of requests in flight, and divides it among namespaces.
//!
//! Bodies are charged by their length from before they are read until the response. A parsed object can take a hundred times
//! as much as its text, so a tenant's writes also take turns.

use std::{sync::Arc, time::Duration};

use naru_access::auth::{Attributes, User, account_of};
use naru_model::{ApiError, tenant};
use naru_shares::{PerNamespace, Permit, Pool};
use naru_store::{Key, Store};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::extra_thread::LONG_BODY;

/// The memory for all bodies. One account gets half of it.
const POOL_BYTES: u64 = 128 << 20;
/// The charge for a request beside its body.
const OVERHEAD_BYTES: usize = 16 << 10;
/// Bodies of nodes and administrators up to this size are not charged, so that a full pool stops no heartbeat.
const FREE_BYTES: usize = 64 << 10;
/// The writes of one tenant that are processed at once. One with a large body or object is processed alone.
const CONCURRENT_WRITES: u32 = 4;

/// The budgets of one API server.
pub struct RequestMemory {
    bodies: Pool,
    writes: PerNamespace<Semaphore>,
}

/// The share of one request, which is returned when this is dropped.
pub struct RequestCharge {
    pool: Pool,
    /// `namespace/NAME` or `user/NAME`.
    account: String,
    is_trusted: bool,
    /// `None` if the account's writes need not take turns.
    writes: Option<Arc<Semaphore>>,
    bytes: Option<Permit>,
    turn: Option<OwnedSemaphorePermit>,
}

impl Default for RequestMemory {
    fn default() -> Self {
        Self {
            bodies: Pool::with_reserve("request bodies", POOL_BYTES, POOL_BYTES / 2),
            writes: PerNamespace::new(),
        }
    }
}

impl RequestMemory {
    /// An empty charge for a request. The request must have been authorized, or anybody could use up a namespace's share.
    pub fn open(&self, store: &Store, user: &User, attributes: &Attributes<'_>) -> RequestCharge {
        let is_trusted = user.is_privileged();
        // A tenant can create any number of service accounts, so those have no shares of their own.
        let home =
            account_of(&user.name).map(|(namespace, _)| namespace).filter(|home| is_tenant(store, home));
        let namespace = home.unwrap_or(attributes.namespace);
        let account = if is_trusted || namespace.is_empty() {
            format!("user/{}", user.name)
        } else {
            format!("namespace/{namespace}")
        };
        // Every user may send reviews about itself, which belong to no namespace.
        let takes_turns =
            !is_trusted && (is_tenant(store, namespace) || attributes.resource.starts_with("selfsubject"));
        let writes = takes_turns
            .then(|| self.writes.get_or_insert_with(&account, || Semaphore::new(CONCURRENT_WRITES as usize)));
        RequestCharge { pool: self.bodies.clone(), account, is_trusted, writes, bytes: None, turn: None }
    }
}

impl RequestCharge {
    /// Grows the charge to cover a body of `len` bytes. It never waits, because waiting requests would take memory, too.
    pub fn cover(&mut self, len: usize) -> Result<(), ApiError> {
        if self.is_trusted && len <= FREE_BYTES {
            return Ok(());
        }
        let needed = (len + OVERHEAD_BYTES) as u64;
        let covered = match &mut self.bytes {
            Some(held) if held.units() >= needed => Ok(()),
            Some(held) => held.try_grow(needed - held.units()),
            None => self.pool.share(&self.account).try_take(needed).map(|held| self.bytes = Some(held)),
        };
        covered.map_err(|_| ApiError::TooManyRequests {
            message: format!(
                "too many large requests of {} are in flight, please try again later",
                self.account
            ),
            retry_after: Duration::from_secs(1),
        })
    }

    /// Waits until a write may parse `len` bytes.
    pub async fn take_turn(&mut self, len: usize) {
        if let Some(writes) = self.writes.clone() {
            self.turn =
                writes.acquire_many_owned(if len > LONG_BODY { CONCURRENT_WRITES } else { 1 }).await.ok();
        }
    }
}

pub fn is_tenant(store: &Store, namespace: &str) -> bool {
    let entry = store.snapshot().get(&Key::new("namespaces", "", namespace));
    entry.is_some_and(|entry| tenant::is_tenant(&*entry.meta.labels))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use k8s_openapi::api::core::v1::Namespace;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn all_accounts_of_a_tenant_have_one_share_which_leaves_room_for_others() {
        let (client, memory) = (crate::testing::client(), RequestMemory::default());
        for name in ["a", "b"] {
            let namespace = json!({ "metadata": { "name": name, "labels": { tenant::LABEL: "true" } } });
            client.create(&serde_json::from_value::<Namespace>(namespace).unwrap()).await.unwrap();
        }
        let open = |user: &str, namespace: &str| {
            memory.open(
                client.store(),
                &User::new(user, vec![user.into()]),
                &Attributes { namespace, ..Attributes::default() },
            )
        };
        let large = |user: &str, namespace: &str| {
            let mut charge = open(user, namespace);
            charge.cover(1).and_then(|()| charge.cover(3 << 20)).ok().map(|()| charge)
        };
        let mut held: Vec<_> =
            (0..100).map_while(|index| large(&format!("system:serviceaccount:a:n{index}"), "")).collect();
        assert_eq!(held.len(), 21);
        held[0].take_turn(3 << 20).await;
        let can_write = |user: &str, namespace: &str| {
            [large(user, namespace).is_some(), open(user, namespace).take_turn(1).now_or_never().is_some()]
        };
        assert_eq!(can_write("alice", "a"), [false; 2]);
        assert_eq!(can_write("bob", "b"), [true; 2]);
        assert_eq!(can_write("system:masters", "a"), [true; 2]);
        held.clear();
        assert_eq!(can_write("alice", "a"), [true; 2]);
    }
}
