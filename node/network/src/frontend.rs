//! One port of a service, and the choice of an endpoint for a new connection.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use ipnet::IpNet;
use naru_protocol::dataplane::ServiceKey;
use naru_records::Timestamp;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

use super::{
    gateway_tokens::GatewayTokens,
    health::LocalEndpoints,
    locality::{Load, PendingRequest},
    split::SplitSequence,
    traffic::Traffic,
};

/// The largest number of clients that a port remembers for session affinity.
const MAX_CLIENTS: usize = 65_536;
/// The most endpoints whose loads one choice compares.
const MAX_COMPARED: usize = 32;

/// A port of a service or a node. It spreads connections and requests over the usable endpoints.
#[derive(Debug, Default)]
pub struct Frontend {
    targets: RwLock<Targets>,
    next: AtomicUsize,
    /// As `next`, for [`Frontend::choose_nearby`]: among the remote endpoints, and among the local ones.
    next_by_side: [AtomicUsize; 2],
    load: Load,
    canary_split: SplitSequence,
    /// The last endpoint of each client, for session affinity. Locked for a look-up, never over `.await`.
    clients: Mutex<HashMap<IpAddr, (SocketAddr, Instant)>>,
    /// Notified when the endpoints change.
    changed: Notify,
    /// When the Service last got endpoints after being scaled to zero.
    woke_at: Mutex<Option<Instant>>,
    /// When the first client began to wait, while the Service is scaled to zero.
    wanted_at: Mutex<Option<Timestamp>>,
    /// The Service's request counters, shared by all its ports.
    traffic: Arc<Traffic>,
    /// `None` until a gateway needs them for the current endpoints. Locked after the table, never over `.await`.
    pub(super) gateway_tokens: RwLock<Option<GatewayTokens>>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Targets {
    pub endpoints: Arc<[SocketAddr]>,
    /// Those of `endpoints` that are on this node, sorted.
    pub local: Arc<[SocketAddr]>,
    /// Separate endpoints for in-cluster clients, with `externalTrafficPolicy: Local`.
    pub inside: Option<Inside>,
    pub affinity: Option<Duration>,
    /// The allowed source ranges. Empty allows all clients.
    pub sources: Arc<[IpNet]>,
    /// The Service to wake, if it scales to zero. Connections then wait for endpoints.
    pub sleeper: Option<Arc<ServiceKey>>,
    /// Whether requests must pass through this process to be counted.
    pub is_counted: bool,
    /// The response to health checks, if this is a health check port. Its endpoint is then the port itself, for pods of
    /// this node.
    pub health: Option<Arc<LocalEndpoints>>,
    pub canary: Option<Arc<CanaryShare>>,
}

/// Another Service that gets a share of guests' calls.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CanaryShare {
    pub namespace: String,
    pub name: String,
    pub percent: u32,
}

/// The endpoints for clients in the cluster, to whom `externalTrafficPolicy` does not apply, as with kube-proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Inside {
    /// The addresses of clients in the cluster.
    pub clients: Arc<[IpNet]>,
    pub endpoints: Arc<[SocketAddr]>,
}

impl Targets {
    /// The endpoints that have an address of the same family as `address`.
    pub(super) fn in_family(&self, address: SocketAddr) -> Self {
        let in_family = |endpoints: &[SocketAddr]| -> Arc<[SocketAddr]> {
            endpoints.iter().copied().filter(|endpoint| endpoint.is_ipv4() == address.is_ipv4()).collect()
        };
        let inside = self.inside.clone();
        let inside = inside.map(|inside| Inside { endpoints: in_family(&inside.endpoints), ..inside });
        Self { endpoints: in_family(&self.endpoints), local: in_family(&self.local), inside, ..self.clone() }
    }

    /// Drops the in-cluster endpoints too if external clients have none and a socket of this process would accept their
    /// connections first. So load balancers see that the node does not serve the port.
    pub(super) fn refuse_strangers(self) -> Self {
        let is_loopback = self.by_side()[1].iter().any(|endpoint| endpoint.ip().is_loopback());
        let must_refuse =
            self.endpoints.is_empty() && self.sleeper.is_none() && !self.are_for_nftables() && !is_loopback;
        if must_refuse { Self { inside: None, ..self } } else { self }
    }

    /// The endpoints for clients outside the cluster, and for those inside. They often are the same.
    pub(super) fn by_side(&self) -> [&[SocketAddr]; 2] {
        let inside = self.inside.as_ref().map_or(&self.endpoints, |inside| &inside.endpoints);
        [&self.endpoints, inside]
    }

    /// The endpoints for connections of `client`.
    pub(super) fn endpoints_for(&self, client: IpAddr) -> &[SocketAddr] {
        let [outside, inside] = self.by_side();
        let is_inside = |inside: &Inside| inside.clients.iter().any(|range| range.contains(&client));
        if self.inside.as_ref().is_some_and(is_inside) { inside } else { outside }
    }

    pub(super) fn has(&self, endpoint: SocketAddr) -> bool {
        self.by_side().iter().any(|endpoints| endpoints.contains(&endpoint))
    }

    /// Whether there are endpoints for any client, inside or outside the cluster.
    pub(super) fn has_endpoints(&self) -> bool {
        self.by_side().iter().any(|endpoints| !endpoints.is_empty())
    }

    fn admit(&self, client: IpAddr) -> bool {
        self.sources.is_empty() || self.sources.iter().any(|source| source.contains(&client))
    }

    /// Whether the kernel can forward connections: it does not check their source, count or serve requests, or forward
    /// to loopback addresses.
    pub(super) fn are_for_nftables(&self) -> bool {
        self.sources.is_empty()
            && !self.is_counted
            && self.health.is_none()
            && !self.by_side().into_iter().flatten().any(|endpoint| endpoint.ip().is_loopback())
    }
}

impl Frontend {
    /// Creates a frontend without endpoints, which uses the Service's request counters.
    pub(super) fn new(traffic: &Arc<Traffic>) -> Self {
        Self { traffic: Arc::clone(traffic), ..Self::default() }
    }

    /// The Service's request counters.
    pub fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Whether this client may connect.
    pub(super) fn admits(&self, client: IpAddr) -> bool {
        self.targets().admit(client)
    }

    pub(super) fn set(&self, targets: Targets) {
        if targets.has_endpoints() && self.asleep().is_some() {
            *self.woke_at.lock() = Some(Instant::now());
        }
        self.load.set_endpoints(targets.by_side().into_iter().flatten().copied());
        *self.targets.write() = targets;
        *self.gateway_tokens.write() = None;
        self.wanted_at.lock().take_if(|_| self.asleep().is_none());
        self.changed.notify_waiters();
    }

    /// Whether connections are accepted: the Service has endpoints, or is scaled to zero and can be woken.
    pub fn accepts(&self) -> bool {
        let targets = self.targets();
        targets.has_endpoints() || targets.sleeper.is_some()
    }

    /// Whether requests must pass through this process to be counted.
    pub(super) fn is_counted(&self) -> bool {
        self.targets().is_counted
    }

    /// The Service, if it has no endpoints and wakes up on demand.
    pub fn asleep(&self) -> Option<Arc<ServiceKey>> {
        let targets = self.targets();
        if targets.has_endpoints() { None } else { targets.sleeper }
    }

    /// Records that a client waits for the Service to wake up. Returns when the first one began to.
    pub(super) fn record_wanted(&self, now: Timestamp) -> Timestamp {
        let mut wanted_at = self.wanted_at.lock();
        if self.asleep().is_some() { *wanted_at.get_or_insert(now) } else { now }
    }

    /// Whether the Service scaled up from zero less than `time` ago.
    pub(super) fn has_woken_within(&self, time: Duration) -> bool {
        self.woke_at.lock().is_some_and(|at| at.elapsed() < time)
    }

    /// Waits until there are endpoints, or the Service no longer wakes up on demand.
    pub(super) async fn awake(&self) {
        let mut changed = std::pin::pin!(self.changed.notified());
        loop {
            changed.as_mut().enable();
            if self.asleep().is_none() {
                return;
            }
            changed.as_mut().await;
            changed.set(self.changed.notified());
        }
    }

    /// The response to health checks, if this is a health check port.
    pub(super) fn health(&self) -> Option<Arc<LocalEndpoints>> {
        self.targets.read().health.clone()
    }

    /// Whether a canary gets a share of guests' calls.
    pub fn has_canary(&self) -> bool {
        self.targets.read().canary.is_some()
    }

    /// Counts a guest's call, and returns the canary if the call belongs to its share.
    pub(super) fn next_canary(&self) -> Option<Arc<CanaryShare>> {
        let canary = self.targets.read().canary.clone()?;
        (self.canary_split.next_below(100) < u64::from(canary.percent)).then_some(canary)
    }

    pub fn has_endpoint(&self, endpoint: SocketAddr) -> bool {
        self.targets().has(endpoint)
    }

    /// Whether `client` has an endpoint besides `endpoint` and those in `failed`.
    pub(super) fn has_other(&self, client: IpAddr, endpoint: SocketAddr, failed: &[SocketAddr]) -> bool {
        let targets = self.targets.read();
        targets.endpoints_for(client).iter().any(|other| *other != endpoint && !failed.contains(other))
    }

    /// The endpoint for a new connection of `client`; `failed` are those that just refused it.
    pub fn choose(&self, client: IpAddr, failed: &[SocketAddr]) -> Option<SocketAddr> {
        self.choose_among(client, |endpoint| !failed.contains(&endpoint))
    }

    /// An endpoint of this node, unless those are busier than the others; then one of the others. `None` if that side has no usable
    /// one, or if no preference applies. It applies if `is_preferable` holds for all endpoints of this node.
    pub(super) fn choose_nearby(
        &self,
        client: IpAddr,
        is_preferable: impl Fn(SocketAddr) -> bool,
        is_usable: impl Fn(SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        let targets = self.targets.read();
        let (local, remote) =
            (targets.local.len(), targets.endpoints.len().saturating_sub(targets.local.len()));
        if local == 0 || remote == 0 || targets.affinity.is_some() || !targets.admit(client) {
            return None;
        }
        let (endpoints, here) = (targets.endpoints.clone(), targets.local.clone());
        drop(targets);
        if !here.iter().copied().all(is_preferable) {
            return None;
        }
        let is_local = self.load.prefers_local(local, remote);
        let side = if is_local { &here } else { &endpoints };
        self.least_busy(&self.next_by_side[usize::from(is_local)], side, |endpoint| {
            here.binary_search(&endpoint).is_ok() == is_local && is_usable(endpoint)
        })
    }

    /// Counts a gateway's request.
    pub fn count_request(&self, endpoint: SocketAddr, is_local: bool) -> PendingRequest {
        self.load.add(endpoint, is_local)
    }

    pub(super) fn choose_among(
        &self,
        client: IpAddr,
        is_usable: impl Fn(SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        self.choose_at(client, is_usable, Instant::now())
    }

    fn choose_at(
        &self,
        client: IpAddr,
        is_usable: impl Fn(SocketAddr) -> bool,
        now: Instant,
    ) -> Option<SocketAddr> {
        let targets = self.targets();
        if !targets.admit(client) {
            return None;
        }
        let endpoints = targets.endpoints_for(client);
        let Some(timeout) = targets.affinity else {
            return self.least_busy(&self.next, endpoints, &is_usable);
        };
        let mut clients = self.clients.lock();
        let remembered = clients
            .get(&client)
            .filter(|(endpoint, used)| {
                now.duration_since(*used) < timeout && endpoints.contains(endpoint) && is_usable(*endpoint)
            })
            .map(|(endpoint, _)| *endpoint);
        let endpoint = remembered.or_else(|| self.least_busy(&self.next, endpoints, &is_usable))?;
        if clients.len() >= MAX_CLIENTS && !clients.contains_key(&client) {
            clients.retain(|_, (_, used)| now.duration_since(*used) < timeout);
            if clients.len() >= MAX_CLIENTS {
                return Some(endpoint); // Affinity is best effort; the memory limit is strict.
            }
        }
        clients.insert(client, (endpoint, now));
        Some(endpoint)
    }

    /// The endpoint with the fewest requests in flight. Those with equally many take turns.
    fn least_busy(
        &self,
        next: &AtomicUsize,
        endpoints: &[SocketAddr],
        is_usable: impl Fn(SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        // The counter is read once: other threads advance it, and could make this one miss the only usable endpoint.
        let first = next.fetch_add(1, Ordering::Relaxed).checked_rem(endpoints.len())?;
        let in_turn = endpoints[first..].iter().chain(&endpoints[..first]).copied().enumerate();
        let mut best: Option<(usize, usize, SocketAddr)> = None;
        for (skipped, endpoint) in in_turn.filter(|(_, endpoint)| is_usable(*endpoint)).take(MAX_COMPARED) {
            let candidate = (self.load.of(endpoint), skipped, endpoint);
            best = Some(best.map_or(candidate, |best| best.min(candidate)));
            if candidate.0 == 0 {
                break;
            }
        }
        let Some((_, skipped, endpoint)) = best else {
            next.fetch_sub(1, Ordering::Relaxed); // No endpoint was chosen, so the rotation stays.
            return None;
        };
        if skipped > 0 {
            next.fetch_add(skipped, Ordering::Relaxed);
        }
        Some(endpoint)
    }

    pub(super) fn targets(&self) -> Targets {
        self.targets.read().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frontend(endpoints: &[&str], affinity: Option<Duration>) -> Frontend {
        let frontend = Frontend::default();
        set(&frontend, endpoints, affinity);
        frontend
    }

    fn set(frontend: &Frontend, endpoints: &[&str], affinity: Option<Duration>) {
        let endpoints = endpoints.iter().map(|endpoint| endpoint.parse().unwrap()).collect();
        frontend.set(Targets { endpoints, affinity, ..Targets::default() });
    }

    fn client(last: u8) -> IpAddr {
        IpAddr::from([127, 0, 0, last])
    }

    #[test]
    fn a_local_endpoint_is_preferred_while_it_is_not_busier() {
        let frontend = frontend(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"], None);
        frontend.set(Targets { local: ["127.0.0.1:2".parse().unwrap()].into(), ..frontend.targets() });
        let choose = || frontend.choose_nearby(client(1), |_| true, |_| true).map(|endpoint| endpoint.port());
        assert_eq!([choose(), choose()], [Some(2); 2]);
        let begin = |_| {
            choose()
                .map(|port| (port, frontend.count_request(([127, 0, 0, 1], port).into(), port == 2)))
                .unwrap()
        };
        let (ports, pending): (Vec<_>, Vec<_>) = (0..7).map(begin).unzip();
        assert_eq!(ports, [2, 1, 3, 2, 1, 3, 2]);
        drop(pending);
        assert_eq!(choose(), Some(2));

        assert_eq!(frontend.choose_nearby(client(1), |_| false, |_| true), None);
        assert_eq!(frontend.choose_nearby(client(1), |_| true, |endpoint| endpoint.port() != 2), None);
        frontend.set(Targets { affinity: Some(Duration::from_secs(1)), ..frontend.targets() });
        assert_eq!(choose(), None);
    }

    #[test]
    fn a_busy_endpoint_is_passed_over_also_after_a_change_of_the_others() {
        let frontend = frontend(&["127.0.0.1:1", "127.0.0.1:2"], None);
        let choose = || frontend.choose(client(1), &[]).unwrap();
        let slow = frontend.count_request(choose(), false);
        assert_eq!([choose(), choose()].map(|endpoint| endpoint.port()), [2, 2]);
        set(&frontend, &["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"], None);
        assert!((0..6).all(|_| choose().port() != 1));
        drop(slow);
        assert!((0..3).any(|_| choose().port() == 1));
    }

    #[test]
    fn endpoints_are_chosen_in_turn_without_failed_ones() {
        let frontend = frontend(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"], None);
        let chosen: Vec<_> = (0..4).map(|_| frontend.choose(client(1), &[]).unwrap().port()).collect();
        assert_eq!(chosen, [1, 2, 3, 1]);
        let failed = ["127.0.0.1:2".parse().unwrap(), "127.0.0.1:3".parse().unwrap()];
        assert_eq!(frontend.choose(client(1), &failed).unwrap().port(), 1);
        set(&frontend, &[], None);
        assert_eq!(frontend.choose(client(1), &[]), None);
    }

    #[test]
    fn only_clients_of_the_source_ranges_get_an_endpoint() {
        let frontend = frontend(&["127.0.0.1:1"], None);
        let sources = ["127.0.0.4/30".parse().unwrap()].into();
        frontend.set(Targets { sources, ..frontend.targets() });
        assert_eq!(frontend.choose(client(3), &[]), None);
        assert!(frontend.choose(client(4), &[]).is_some());
    }

    #[test]
    fn a_client_stays_with_its_endpoint_until_it_goes_or_time_is_up() {
        let timeout = Duration::from_secs(10);
        let frontend = frontend(&["127.0.0.1:1", "127.0.0.1:2"], Some(timeout));
        let now = Instant::now();
        let first = frontend.choose_at(client(1), |_| true, now).unwrap();
        for second in 0..9 {
            let again = frontend.choose_at(client(1), |_| true, now + Duration::from_secs(second)).unwrap();
            assert_eq!(again, first);
        }
        assert_ne!(frontend.choose_at(client(2), |_| true, now).unwrap(), first);
        // Each use extends the affinity; then it expires.
        let late = now + Duration::from_secs(8) + timeout;
        frontend.choose_at(client(3), |_| true, late).unwrap();
        assert_ne!(frontend.choose_at(client(1), |_| true, late).unwrap(), first);
        // The endpoint was removed.
        set(&frontend, &["127.0.0.1:7"], Some(timeout));
        assert_eq!(frontend.choose_at(client(2), |_| true, late).unwrap().port(), 7);
    }
}
