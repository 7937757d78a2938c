//! Decides which node holds a floating address. Pure: the time is passed in.
//!
//! As in Kubernetes' leader election, a Lease expires when this node has seen no new version of it for its duration, so
//! clocks need not agree. Each write names the version that it builds on, so only one of several nodes succeeds.

use std::time::Duration;

use k8s_openapi::{api::coordination::v1::Lease, apimachinery::pkg::apis::meta::v1::MicroTime};
use serde_json::{Value, json};
use tokio::time::Instant;

pub const RENEW_EVERY: Duration = Duration::from_millis(500);
pub const LEASE_DURATION: Duration = Duration::from_secs(2);
/// The head start of preferred nodes over the others.
const HEAD_START: Duration = Duration::from_secs(2);
/// The annotation with which a holder that is not preferred offers the address. It keeps the address until another node
/// takes it, since there may be none.
const OFFERED: &str = "naru.dev/offered";

/// One node's view of a Lease.
pub struct Election {
    node: String,
    lease: Lease,
    /// When this node first saw the current version.
    seen_at: Instant,
    /// Whether the node is ready, and neither cordoned nor excluded from load balancers.
    pub is_preferred: bool,
}

impl Election {
    pub fn new(node: String, lease: Lease, now: Instant) -> Self {
        Self { node, lease, seen_at: now, is_preferred: false }
    }

    /// Records a version of the Lease, unless a later one is known: watch and responses come from different servers.
    /// Returns whether it is new.
    pub fn observe(&mut self, lease: Lease, now: Instant) -> bool {
        let version = |lease: &Lease| lease.metadata.resource_version.as_ref()?.parse::<u64>().ok();
        let is_new = version(&lease) > version(&self.lease);
        if is_new {
            (self.lease, self.seen_at) = (lease, now);
        }
        is_new
    }

    fn holder(&self) -> Option<&str> {
        self.lease.spec.as_ref()?.holder_identity.as_deref().filter(|holder| !holder.is_empty())
    }

    /// Whether the last known version names this node.
    pub fn is_holder(&self) -> bool {
        self.holder() == Some(&self.node)
    }

    /// Whether another node may have taken the Lease without this one knowing.
    pub fn is_expired(&self, now: Instant) -> bool {
        now >= self.seen_at + LEASE_DURATION
    }

    /// When this node should renew or take the Lease, unless it sees a new version before.
    pub fn write_at(&self) -> Instant {
        let is_offered =
            self.lease.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(OFFERED));
        let delay = match self.holder() {
            _ if self.is_holder() => RENEW_EVERY,
            None if self.is_preferred => Duration::ZERO,
            None => HEAD_START,
            Some(_) if self.is_preferred && is_offered => Duration::ZERO,
            Some(_) if self.is_preferred => LEASE_DURATION,
            Some(_) => LEASE_DURATION + HEAD_START,
        };
        self.seen_at + delay
    }

    /// The merge patch that renews or takes the Lease.
    pub fn patch(&self, time: &MicroTime) -> Value {
        let offered = (!self.is_preferred).then_some("true");
        let mut patch = json!({
            "metadata": { "resourceVersion": self.lease.metadata.resource_version, "annotations": { OFFERED: offered } },
            "spec": { "holderIdentity": self.node, "leaseDurationSeconds": LEASE_DURATION.as_secs(), "renewTime": time },
        });
        if !self.is_holder() {
            let transitions = self.lease.spec.as_ref().and_then(|spec| spec.lease_transitions);
            patch["spec"]["acquireTime"] = json!(time);
            patch["spec"]["leaseTransitions"] = json!(transitions.map_or(0, |count| count.saturating_add(1)));
        }
        patch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(version: u64, holder: &str, is_offered: bool) -> Lease {
        let annotations = is_offered.then(|| json!({ OFFERED: "true" }));
        let metadata = json!({ "resourceVersion": version.to_string(), "annotations": annotations });
        serde_json::from_value(json!({ "metadata": metadata, "spec": { "holderIdentity": holder } })).unwrap()
    }

    #[test]
    fn preferred_nodes_come_first_and_only_they_accept_an_offer() {
        let now = Instant::now();
        let delays = |holder, is_offered| {
            [true, false].map(|is_preferred| {
                let election = Election::new("amber".into(), lease(1, holder, is_offered), now);
                (Election { is_preferred, ..election }.write_at() - now).as_millis()
            })
        };
        assert_eq!(delays("", false), [0, 2000]);
        assert_eq!(delays("birch", false), [2000, 4000]);
        assert_eq!(delays("birch", true), [0, 4000]);
        assert_eq!(delays("amber", true), [500, 500]);
    }

    #[test]
    fn only_a_later_version_counts_as_a_renewal() {
        let (now, later) = (Instant::now(), Instant::now() + LEASE_DURATION);
        let mut election = Election::new("amber".into(), lease(10, "amber", false), now);
        assert!(!election.observe(lease(9, "birch", false), later));
        assert!(!election.observe(lease(10, "amber", false), later));
        assert!(election.is_holder() && election.is_expired(later));
        assert!(election.observe(lease(11, "birch", false), later));
        assert!(!election.is_holder() && !election.is_expired(later));
    }
}
