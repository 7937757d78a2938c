//! The objects of a namespace in aggregated API servers.
//!
//! They can only be listed and deleted through requests to these servers. An effect in the controller's plan does that,
//! and the result is kept here for the namespace's next reconcile.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    sync::Arc,
};

use futures::future::BoxFuture;
use k8s_openapi::{
    jiff::{SignedDuration, Timestamp},
    kube_aggregator::pkg::apis::apiregistration::v1::APIService,
};
use naru_apimachinery::other_servers::{OtherServers, RemainingContent};
use parking_lot::Mutex;

use crate::framework::{Cache, Effect};

/// How long a cached result stays valid.
pub(super) const FRESH: SignedDuration = SignedDuration::from_secs(5);

/// The API versions of aggregated API servers, and whether each is marked as available.
pub(super) type Versions = BTreeMap<String, bool>;

pub(super) fn versions(cache: &Cache) -> Versions {
    let services = cache.list::<APIService>(None);
    let theirs = services.filter_map(|service| {
        let spec = service.spec.as_ref().filter(|spec| spec.service.is_some())?;
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let mut available = conditions.filter(|condition| condition.type_ == "Available");
        let is_available = available.any(|condition| condition.status == "True");
        Some((format!("{}/{}", text(&spec.group), text(&spec.version)), is_available))
    });
    theirs.collect()
}

/// The cached result of emptying one namespace on aggregated API servers.
#[derive(Debug, Clone)]
struct Seen {
    at: Timestamp,
    /// The API versions at the time of the request.
    versions: Versions,
    found: RemainingContent,
}

/// A cache of the objects remaining on aggregated API servers, by namespace uid.
pub(super) struct AggregatedContents {
    servers: Arc<dyn OtherServers>,
    clock: fn() -> Timestamp,
    /// The lock is held for single statements only.
    seen: Mutex<HashMap<String, Seen>>,
}

impl AggregatedContents {
    pub fn new(servers: Arc<dyn OtherServers>, clock: fn() -> Timestamp) -> Arc<Self> {
        Arc::new(Self { servers, clock, seen: Mutex::default() })
    }

    /// A recent result, if the API versions have not changed since.
    pub fn known(&self, uid: &str, versions: &Versions, now: Timestamp) -> Option<RemainingContent> {
        let seen = self.seen.lock();
        let is_fresh = |seen: &&Seen| now.duration_since(seen.at) < FRESH && seen.versions == *versions;
        seen.get(uid).filter(is_fresh).map(|seen| seen.found.clone())
    }

    pub fn forget(&self, uid: &str) {
        self.seen.lock().remove(uid);
    }
}

/// The effect that deletes a namespace's objects on other servers.
pub(super) struct DeleteAggregatedContents {
    pub aggregated: Arc<AggregatedContents>,
    pub namespace: String,
    pub uid: String,
    pub versions: Versions,
}

impl fmt::Debug for DeleteAggregatedContents {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("DeleteAggregatedContents")
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

impl Effect for DeleteAggregatedContents {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let available = self.versions.iter().filter(|(_, is_available)| **is_available);
            let available: Vec<String> = available.map(|(version, _)| version.clone()).collect();
            let found = self.aggregated.servers.empty(&self.namespace, &available).await;
            let seen = Seen { at: (self.aggregated.clock)(), versions: self.versions.clone(), found };
            let mut known = self.aggregated.seen.lock();
            known.insert(self.uid.clone(), seen);
        })
    }
}
