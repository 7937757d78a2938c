//! Finds endpoints that are dead or frozen, without the control plane, and ejects them.
//!
//! A check begins when a client has a reason to doubt an endpoint ([`EndpointWatch`]), and probes it until it is responsive
//! or has left its Service. So endpoints without traffic get no probes, and no request is spent on finding out whether an
//! endpoint is back.
//!
//! **Invariant:** ejection only changes the order: a Service's ejected endpoints are chosen last. Not here: replacing a frozen
//! process, and Services that nftables forwards.

mod endpoint_watch; // Follows one attempt to use an endpoint.
mod probe; // One probe.
mod server; // Responds to the probes of other nodes.
#[cfg(test)]
mod tests;
mod witness; // Finds the node of an endpoint.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Weak},
    time::Duration,
};

use ahash::AHashMap;
use naru_shares::Pool;
use parking_lot::RwLock;
use probe::ProbeOutcome;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, sleep, timeout},
};
use witness::{PodRanges, Witness};

use super::{Choice, Frontend, Network};

pub use endpoint_watch::{EndpointWatch, Progress, WatchedBody};

/// The maximum number of endpoints that are checked at the same time. Further ones are not ejected.
const MAX_CHECKS: u64 = 4096;
/// The shortest time between two probes of an endpoint.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a success counts if the probe was a connection to the endpoint itself. A busy server must not get many.
const DIRECT_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// After this many probes without any packet from the endpoint or its node, the endpoint is lost: 4.5 seconds.
const LOST_AFTER: u32 = 3;
/// [`LOST_AFTER`] without a known node: a minute. A server with a full accept queue is just as silent as a lost host.
const LOST_WITHOUT_WITNESS_AFTER: u32 = 40;
/// An endpoint returns after this many refused probes in a row, because a NetworkPolicy may admit its clients and not this
/// node. A refusal costs a client little.
const MAX_REFUSALS: u32 = 20;
/// The maximum number of endpoints whose checks a new connection waits for.
const MAX_AWAITED_CHECKS: usize = 3;

pub(super) struct EndpointChecks {
    /// The endpoints that are being checked. Locked for a look-up, never over `.await`.
    running: RwLock<AHashMap<SocketAddr, watch::Sender<Health>>>,
    slots: Pool,
    /// Locked for a look-up or a change, never over `.await`.
    ranges: RwLock<PodRanges>,
}

/// The state of an endpoint that is being checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    /// The first probe is in flight.
    Unknown,
    Responsive,
    /// It accepts no connections. It may still serve those that it has.
    Refusing,
    /// Its host, runtime or worker does not respond. An overloaded one can look the same.
    Silent,
    /// Not even its host's kernel responds. The latest probe began at this time.
    Lost(Instant),
}

impl Default for EndpointChecks {
    fn default() -> Self {
        let slots = Pool::new("checks of endpoints", MAX_CHECKS);
        Self { running: RwLock::default(), slots, ranges: RwLock::default() }
    }
}

impl Health {
    /// The state after `count` probes in a row with this outcome. The last one began at `began`.
    fn after(outcome: ProbeOutcome, count: u32, witness: Witness, began: Instant) -> Self {
        let lost_after = if witness == Witness::Unknown { LOST_WITHOUT_WITNESS_AFTER } else { LOST_AFTER };
        match outcome {
            ProbeOutcome::Responsive => Self::Responsive,
            ProbeOutcome::Refused => Self::Refusing,
            ProbeOutcome::Unreachable if count >= lost_after => Self::Lost(began),
            ProbeOutcome::Frozen | ProbeOutcome::Unreachable => Self::Silent,
        }
    }

    fn is_ejected(self) -> bool {
        !matches!(self, Self::Unknown | Self::Responsive)
    }
}

impl Network {
    /// As [`Network::choose`], for a connection whose requests this process does not see, and so cannot send elsewhere
    /// later. If there is a choice, it waits for a recent probe of the endpoint's node.
    pub async fn choose_checked(
        &self,
        frontend: &Arc<Frontend>,
        client: IpAddr,
        failed: &[SocketAddr],
    ) -> Option<Choice> {
        let mut choice = self.choose(frontend, client, failed).await?;
        for _ in 0..MAX_AWAITED_CHECKS {
            let endpoint = choice.endpoint;
            if !frontend.has_other(client, endpoint, failed)
                || self.witness(endpoint) == Witness::Unknown
                || self.is_ejected(endpoint)
                || !self.checked_health(frontend, endpoint).await.is_ejected()
            {
                break;
            }
            choice.endpoint = self.choose_by_health(frontend, client, failed)?;
        }
        Some(choice)
    }

    /// As [`Network::choose`], for a gateway's request. Its first attempt stays on this node while the replicas there are not
    /// busier than the others, if `is_preferable` holds for them.
    pub async fn choose_nearby(
        &self,
        frontend: &Frontend,
        client: IpAddr,
        failed: &[SocketAddr],
        is_preferable: impl Fn(SocketAddr) -> bool,
    ) -> Option<Choice> {
        if failed.is_empty()
            && let Some(endpoint) =
                frontend.choose_nearby(client, is_preferable, |endpoint| !self.is_ejected(endpoint))
        {
            return Some(Choice { endpoint, wake_up: None });
        }
        self.choose(frontend, client, failed).await
    }

    /// An endpoint that is not in `failed`: an ejected one only if there is no other. After a failure, those that have just
    /// responded to a probe come first.
    pub(super) fn choose_by_health(
        &self,
        frontend: &Frontend,
        client: IpAddr,
        failed: &[SocketAddr],
    ) -> Option<SocketAddr> {
        let running = self.shared.checks.running.read();
        if running.is_empty() {
            return frontend.choose(client, failed);
        }
        let health = |endpoint| running.get(&endpoint).map_or(Health::Unknown, |health| *health.borrow());
        let choose = |is_usable: fn(Health) -> bool| {
            frontend
                .choose_among(client, |endpoint| !failed.contains(&endpoint) && is_usable(health(endpoint)))
        };
        let proven = if failed.is_empty() { None } else { choose(|health| health == Health::Responsive) };
        proven.or_else(|| choose(|health| !health.is_ejected())).or_else(|| frontend.choose(client, failed))
    }

    fn is_ejected(&self, endpoint: SocketAddr) -> bool {
        self.shared.checks.running.read().get(&endpoint).is_some_and(|health| health.borrow().is_ejected())
    }

    /// The state after the latest probe. Waits for one if none is recent.
    async fn checked_health(&self, frontend: &Arc<Frontend>, endpoint: SocketAddr) -> Health {
        let Some(mut health) = self.check(frontend, endpoint, Health::Unknown) else {
            return Health::Unknown;
        };
        health.wait_for(|health| *health != Health::Unknown).await.map_or(Health::Unknown, |health| *health)
    }

    /// Ejects an endpoint that has refused a connection.
    fn eject(&self, frontend: &Arc<Frontend>, endpoint: SocketAddr) {
        self.check(frontend, endpoint, Health::Refusing);
        if let Some(health) = self.shared.checks.running.read().get(&endpoint) {
            health.send_if_modified(|health| {
                let is_new = !health.is_ejected();
                if is_new {
                    *health = Health::Refusing;
                }
                is_new
            });
        }
    }

    /// Follows the endpoint's check, which starts in the state `initial` unless it is running. The channel closes when the
    /// check ends. `None` if the Service's namespace has its share of checks.
    fn check(
        &self,
        frontend: &Arc<Frontend>,
        endpoint: SocketAddr,
        initial: Health,
    ) -> Option<watch::Receiver<Health>> {
        let checks = &self.shared.checks;
        if let Some(health) = checks.running.read().get(&endpoint) {
            return Some(health.subscribe());
        }
        // Requests are also dropped when the process stops.
        let runtime = Handle::try_current().ok()?;
        let slot =
            self.share_of(&checks.slots, Ipv4Addr::UNSPECIFIED.into(), Some(frontend)).try_take(1).ok()?;
        let mut running = checks.running.write();
        let health = running.entry(endpoint).or_insert_with(|| {
            let health = watch::Sender::new(initial);
            let (network, frontend, own) = (self.clone(), Arc::downgrade(frontend), health.clone());
            runtime.spawn(async move {
                let _slot = slot;
                network.run_check(&frontend, endpoint, &own).await;
            });
            health
        });
        Some(health.subscribe())
    }

    async fn run_check(
        &self,
        frontend: &Weak<Frontend>,
        endpoint: SocketAddr,
        health: &watch::Sender<Health>,
    ) {
        let (mut last, mut count) = (ProbeOutcome::Responsive, 0_u32);
        loop {
            let (began, witness) = (Instant::now(), self.witness(endpoint));
            let was_refused = *health.borrow() == Health::Refusing;
            let outcome = self.probe(endpoint, witness, was_refused).await;
            if outcome != last {
                tracing::debug!(%endpoint, ?outcome, "a probe changes the state of an endpoint");
                (last, count) = (outcome, 0);
            }
            count = count.saturating_add(1);
            health.send_replace(Health::after(outcome, count, witness, began));
            // The other outcomes are timeouts. Their next probe is in flight when the endpoint comes back.
            if matches!(outcome, ProbeOutcome::Responsive | ProbeOutcome::Refused) {
                sleep(PROBE_INTERVAL).await;
            }
            if witness == Witness::Unknown {
                let mut changes = health.subscribe();
                let _ = timeout(DIRECT_PROBE_INTERVAL, changes.wait_for(|health| health.is_ejected())).await;
            }
            let is_in_use = health.receiver_count() > 0
                || frontend.upgrade().is_some_and(|frontend| frontend.has_endpoint(endpoint));
            let is_given_up = outcome == ProbeOutcome::Refused && count >= MAX_REFUSALS;
            let mut running = self.shared.checks.running.write();
            if !health.borrow().is_ejected() || !is_in_use || is_given_up {
                running.remove(&endpoint);
                return;
            }
        }
    }
}
