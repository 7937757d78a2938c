//! Lets one node at a time replace its runtime: the holder of a Lease that all nodes share.
//!
//! As in Kubernetes' leader election, the Lease expires when this node has seen no new version of it for its duration, so clocks
//! need not agree, and a holder that dies blocks nobody. Each write names the version that it builds on.

use std::{convert::Infallible, time::Duration};

use jiff::Timestamp;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
};
use naru_model::version::RUNTIME_UPGRADE_LEASE;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{ClusterError, ClusterResult, KubeClient};

const NAMESPACE: Option<&str> = Some("kube-node-lease");
const LEASE_DURATION: Duration = Duration::from_secs(30);
const RENEW_EVERY: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Turn {
    client: KubeClient,
    node: String,
    seen: SeenVersion,
}

/// The last version of the Lease, and when this node first saw it.
#[derive(Default)]
struct SeenVersion(Option<(Option<String>, Instant)>);

impl Turn {
    pub fn new(client: KubeClient, node: String) -> Self {
        Self { client, node, seen: SeenVersion::default() }
    }

    /// Takes or renews the Lease, unless another node holds it. Returns the name of that node.
    pub async fn take(&mut self) -> ClusterResult<Option<String>> {
        let spec = LeaseSpec {
            holder_identity: Some(self.node.clone()),
            lease_duration_seconds: Some(LEASE_DURATION.as_secs() as i32),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        };
        in_time(async {
            let lease = match self.client.get::<Lease>(NAMESPACE, RUNTIME_UPGRADE_LEASE).await {
                Err(ClusterError::NotFound(_)) => {
                    let metadata =
                        ObjectMeta { name: Some(RUNTIME_UPGRADE_LEASE.into()), ..ObjectMeta::default() };
                    self.client.create(NAMESPACE, &Lease { metadata, spec: Some(spec) }).await?;
                    return Ok(None);
                }
                lease => lease?,
            };
            if let Some(other) =
                self.seen.living_holder(&lease, Instant::now()).filter(|node| *node != self.node)
            {
                return Ok(Some(other.to_owned()));
            }
            let patch =
                json!({ "metadata": { "resourceVersion": lease.metadata.resource_version }, "spec": spec });
            self.client.merge::<Lease>(NAMESPACE, RUNTIME_UPGRADE_LEASE, &patch).await.map(|_| None)
        })
        .await
    }

    /// Renews the Lease for as long as this is polled. A replacement cannot be taken back, so failures change nothing.
    pub async fn keep(&mut self) -> Infallible {
        loop {
            sleep(RENEW_EVERY).await;
            let result = self.take().await;
            tracing::debug!(?result, "the renewal of the turn to replace the runtime");
        }
    }

    /// Lets the next node go on before the Lease would expire.
    pub async fn release(&self) -> ClusterResult<()> {
        in_time(async {
            let lease = self.client.get::<Lease>(NAMESPACE, RUNTIME_UPGRADE_LEASE).await?;
            if holder(&lease) == Some(self.node.as_str()) {
                let version = lease.metadata.resource_version;
                let patch =
                    json!({ "metadata": { "resourceVersion": version }, "spec": { "holderIdentity": null } });
                self.client.merge::<Lease>(NAMESPACE, RUNTIME_UPGRADE_LEASE, &patch).await?;
            }
            Ok(())
        })
        .await
    }
}

impl SeenVersion {
    /// Records this version of the Lease. Returns its holder, unless it has expired.
    fn living_holder<'a>(&mut self, lease: &'a Lease, now: Instant) -> Option<&'a str> {
        let version = &lease.metadata.resource_version;
        self.0.take_if(|(seen, _)| *seen != *version);
        let (_, since) = self.0.get_or_insert_with(|| (version.clone(), now));
        holder(lease).filter(|_| now.duration_since(*since) < LEASE_DURATION)
    }
}

fn holder(lease: &Lease) -> Option<&str> {
    lease.spec.as_ref()?.holder_identity.as_deref().filter(|holder| !holder.is_empty())
}

async fn in_time<T>(requests: impl Future<Output = ClusterResult<T>>) -> ClusterResult<T> {
    let result = timeout(REQUEST_TIMEOUT, requests).await;
    result.unwrap_or_else(|_| Err(ClusterError::no_response()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_holder_that_stops_renewing_loses_its_turn() {
        let (mut seen, start) = (SeenVersion::default(), Instant::now());
        let mut is_held = |version: &str, holder: &str, seconds| {
            let spec = json!({ "holderIdentity": holder, "leaseDurationSeconds": 1_000_000 });
            let lease = json!({ "metadata": { "resourceVersion": version }, "spec": spec });
            let lease: Lease = serde_json::from_value(lease).unwrap();
            seen.living_holder(&lease, start + Duration::from_secs(seconds)).is_some()
        };
        assert!(is_held("1", "birch", 0) && is_held("1", "birch", 29));
        assert!(is_held("2", "birch", 31) && is_held("2", "birch", 60));
        assert!(!is_held("2", "birch", 61));
        assert!(!is_held("3", "", 62));
    }
}
