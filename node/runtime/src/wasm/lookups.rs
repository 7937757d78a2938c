//! Divides the name look-ups in flight among namespaces.
//!
//! A look-up outside the cluster takes a blocking thread or two sockets, for as long as a name server of the guest's choice
//! stays silent. The host's resolver cannot be cancelled, so such a look-up counts until it ends, even if the guest is gone.

use std::{sync::LazyLock, time::Duration};

use naru_shares::{Permit, Pool, Share};
use naru_wasi_shim::NetworkError;

/// How long a look-up waits for its turn.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Both pools together are smaller than tokio's 512 blocking threads.
static ANY_NAME: LazyLock<Pool> = LazyLock::new(|| Pool::new("name look-ups", 256));
/// Keeps Services reachable while the outside's name servers are down. It has a bound, too, because an ExternalName leads
/// outside.
static CLUSTER_NAMES: LazyLock<Pool> = LazyLock::new(|| Pool::new("look-ups of cluster names", 64));

/// A namespace's share of the look-ups.
#[derive(Clone)]
pub struct Lookups {
    any_name: Share,
    cluster_names: Share,
}

impl Lookups {
    pub fn new(namespace: &str) -> Self {
        Self { any_name: ANY_NAME.share(namespace), cluster_names: CLUSTER_NAMES.share(namespace) }
    }

    /// Waits until the namespace may begin another look-up.
    ///
    /// # Errors
    /// None of its other look-ups ended in time.
    pub async fn permit(&self, is_cluster_name: impl FnOnce() -> bool) -> Result<Permit, NetworkError> {
        if let Ok(permit) = self.any_name.try_take(1) {
            return Ok(permit);
        }
        let share = if is_cluster_name() { &self.cluster_names } else { &self.any_name };
        // Boxed, so that the future of a look-up that does not wait stays small.
        Box::pin(tokio::time::timeout(TIMEOUT, share.take(1))).await.map_err(|_| {
            NetworkError::LimitReached(
                "the namespace has its share of the node's name look-ups; more are refused",
            )
        })
    }
}

/// Runs `lookup` to its end, also if the caller gives up, and holds `permit` until then.
pub async fn finish<T: Send + 'static>(
    permit: Permit,
    lookup: impl Future<Output = T> + Send + 'static,
) -> Result<T, NetworkError> {
    let mut lookup = Box::pin(async move {
        let _permit = permit;
        lookup.await
    });
    // Most names are in the cluster's table, and need no task.
    if let Some(found) = futures::FutureExt::now_or_never(&mut lookup) {
        return Ok(found);
    }
    tokio::spawn(lookup).await.map_err(|error| NetworkError::Other(error.to_string()))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn abandoned_lookups_count_and_hold_up_only_their_own_namespace() {
        let (pool, cluster_pool) = (Pool::new("any", 16), Pool::new("cluster", 16));
        let [greedy, modest] = ["a", "b"].map(|namespace| Lookups {
            any_name: pool.share(namespace),
            cluster_names: cluster_pool.share(namespace),
        });
        for _ in 0..14 {
            let permit = greedy.permit(|| false).await.unwrap();
            assert!(finish(permit, std::future::pending::<()>()).now_or_never().is_none());
        }
        assert!(greedy.permit(|| false).now_or_never().is_none());
        assert!(greedy.permit(|| true).now_or_never().is_some());
        assert!(modest.permit(|| false).now_or_never().is_some());
    }
}
