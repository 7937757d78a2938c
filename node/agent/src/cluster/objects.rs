//! ConfigMaps, Secrets, RuntimeClasses and ClusterTrustBundles, fetched when a pod needs them and kept for a moment.
//!
//! **Invariant:** a caller sees every write that was acknowledged before its `not_before`. A copy is dated by the time at
//! which its request was sent, and that request is a linearizable read, so a member that lags catches up first.
//!
//! Pods that start together share requests. There is no watch per object: a node may only see the objects that its pods name.

use std::{
    collections::HashMap,
    hash::RandomState,
    sync::Arc,
    time::{Duration, Instant},
};

use k8s_openapi::{
    api::{
        core::v1::{ConfigMap, Secret},
        node::v1::RuntimeClass,
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use naru_model::{pod::RUNTIME_HANDLERS, selector::Selector};
use parking_lot::Mutex;

use super::{Cluster, ClusterError, ClusterResult, trust_bundles};
use crate::identity::PodIdentity;

/// The maximum age of a cached object that any caller accepts.
const RECENT: Duration = Duration::from_secs(5);
/// The time after which an unused object is dropped. It is short, because no caller accepts one older than [`RECENT`].
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The `not_before` of a caller that can do with a copy that is a few seconds old.
pub fn recently() -> Instant {
    let now = Instant::now();
    now.checked_sub(RECENT).unwrap_or(now)
}

pub struct Objects {
    cluster: Arc<dyn Cluster>,
    config_maps: Cache<ConfigMap>,
    secrets: Cache<Secret>,
    runtime_classes: Cache<RuntimeClass>,
    /// Trust anchors as PEM, keyed by ClusterTrustBundle name or by signer and selector.
    trust_anchors: Cache<String>,
    /// The seed for ordering certificates. Random per agent, so that nobody relies on the order; constant while it
    /// runs, so that files do not change needlessly.
    certificate_order: RandomState,
}

type Slot<T> = Arc<tokio::sync::Mutex<Option<(Instant, ClusterResult<Arc<T>>)>>>;
/// Cache slots by namespace and name, each with the time of its last use.
type Slots<T> = HashMap<(String, String), (Instant, Slot<T>)>;

struct Cache<T> {
    /// Held briefly. Only the slot's own lock is held during an API request, so each object has one fetch in flight at
    /// most. The instant is that of the last sweep.
    slots: Mutex<(Slots<T>, Instant)>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self { slots: Mutex::new((Slots::new(), Instant::now())) }
    }
}

impl<T> Cache<T> {
    fn slot(&self, namespace: &str, name: &str, now: Instant) -> Slot<T> {
        let mut guard = self.slots.lock();
        let (slots, swept_at) = &mut *guard;
        if now.duration_since(*swept_at) >= FORGET_AFTER {
            *swept_at = now;
            slots.retain(|_, (used, _)| now.duration_since(*used) < FORGET_AFTER);
        }
        let entry = slots.entry((namespace.into(), name.into())).or_insert_with(|| (now, Slot::default()));
        entry.0 = now;
        entry.1.clone()
    }

    async fn get(
        &self,
        (namespace, name): (&str, &str),
        not_before: Instant,
        fetch: impl Future<Output = ClusterResult<T>>,
    ) -> ClusterResult<Arc<T>> {
        let slot = self.slot(namespace, name, Instant::now());
        let mut slot = slot.lock().await;
        if let Some((sent_at, result)) = &*slot
            && *sent_at >= not_before
        {
            return result.clone();
        }
        let sent_at = Instant::now();
        let result = fetch.await.map(Arc::new);
        *slot = Some((sent_at, result.clone()));
        result
    }
}

impl Objects {
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self {
            cluster,
            config_maps: Cache::default(),
            secrets: Cache::default(),
            runtime_classes: Cache::default(),
            trust_anchors: Cache::default(),
            certificate_order: RandomState::new(),
        }
    }

    pub async fn config_map(
        &self,
        namespace: &str,
        name: &str,
        not_before: Instant,
    ) -> ClusterResult<Arc<ConfigMap>> {
        let fetch = self.cluster.config_map(namespace, name);
        let result = self.config_maps.get((namespace, name), not_before, fetch).await;
        result.map_err(|error| as_kubelet(error, "configmap", name))
    }

    /// A new token of `account`, bound to `pod`.
    pub async fn account_token(
        &self,
        pod: &PodIdentity,
        account: &str,
        audience: Option<&str>,
        seconds: i64,
    ) -> ClusterResult<String> {
        self.cluster.account_token(pod, account, audience, seconds).await
    }

    pub async fn secret(
        &self,
        namespace: &str,
        name: &str,
        not_before: Instant,
    ) -> ClusterResult<Arc<Secret>> {
        let fetch = self.cluster.secret(namespace, name);
        let result = self.secrets.get((namespace, name), not_before, fetch).await;
        result.map_err(|error| as_kubelet(error, "secret", name))
    }

    /// The runtime handler for pods of this RuntimeClass. It is read from the object, except for built-in names that
    /// need none.
    pub async fn runtime_handler(&self, class: &str, not_before: Instant) -> ClusterResult<String> {
        if class.is_empty() || RUNTIME_HANDLERS.contains(&class) {
            return Ok(class.to_owned());
        }
        let fetch = self.cluster.runtime_class(class);
        let result = self.runtime_classes.get(("", class), not_before, fetch).await;
        let found = result.map_err(|error| as_kubelet(error, "RuntimeClass", class))?;
        Ok(found.handler.clone())
    }

    /// The certificates of one ClusterTrustBundle, as PEM.
    pub async fn trust_anchors(&self, name: &str, not_before: Instant) -> ClusterResult<Arc<String>> {
        const KIND: &str = "while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io";
        let fetch = async {
            let found = self.cluster.trust_bundle(name).await;
            found.map(|bundle| trust_bundles::unite(&[bundle], &self.certificate_order))
        };
        let result = self.trust_anchors.get(("", name), not_before, fetch).await;
        result.map_err(|error| as_kubelet(error, KIND, name))
    }

    /// The certificates of the signer's ClusterTrustBundles that match `selector`. An absent selector matches nothing.
    pub async fn trust_anchors_of(
        &self,
        signer: &str,
        selector: Option<&LabelSelector>,
        not_before: Instant,
    ) -> ClusterResult<Arc<String>> {
        const NONE: &str = "combination of signerName and labelSelector matched zero ClusterTrustBundles";
        if selector.is_none() {
            return Err(ClusterError::NotFound(NONE.into()));
        }
        let selector = Selector::from_api(selector)
            .map_err(|error| ClusterError::Refused(format!("while parsing label selector: {error}")))?
            .to_string();
        let fetch = async {
            let found = self.cluster.trust_bundles(signer, &selector).await?;
            if found.is_empty() {
                return Err(ClusterError::NotFound(NONE.into()));
            }
            Ok(trust_bundles::unite(&found, &self.certificate_order))
        };
        self.trust_anchors.get((signer, &selector), not_before, fetch).await
    }
}

/// Rewords a not-found error as the kubelet does, with the object's kind instead of its resource.
fn as_kubelet(error: ClusterError, kind: &str, name: &str) -> ClusterError {
    match error {
        ClusterError::NotFound(_) => ClusterError::NotFound(format!("{kind} {name:?} not found")),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_that_no_pod_uses_any_more_are_dropped() {
        let cache = Cache::<String>::default();
        let start = Instant::now();
        let unused = Arc::downgrade(&cache.slot("shop", "unused", start));
        let used = Arc::downgrade(&cache.slot("shop", "used", start + FORGET_AFTER / 2));
        cache.slot("shop", "other", start + FORGET_AFTER);
        assert_eq!((unused.strong_count(), used.strong_count()), (0, 1));
    }

    #[tokio::test]
    async fn a_response_is_shared_only_with_pods_that_arrived_before_its_request() {
        let (cache, key) = (Cache::<&str>::default(), ("shop", "login"));
        let (early, mut late) = (Instant::now(), None);
        let overtaken = async {
            // The server has read the old value. It changes, and a pod arrives, before the response does.
            late = Some(Instant::now());
            Ok("old")
        };
        cache.get(key, early, overtaken).await.unwrap();
        assert_eq!(*cache.get(key, early, async { Ok("new") }).await.unwrap(), "old");
        assert_eq!(*cache.get(key, late.unwrap(), async { Ok("new") }).await.unwrap(), "new");
    }
}
