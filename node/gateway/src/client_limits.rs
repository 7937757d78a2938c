//! Limits the requests and connections of each client of a route, on this node.
//!
//! A client is an IPv4 address or an IPv6 /64 network. Each request in flight counts as a connection, so that HTTP/2 and a
//! proxy's shared connections are no way around the limit. Counts belong to the route's name, and outlast changes of its rules.
//! A site with a /56 network therefore counts as up to 256 clients.
//!
//! **Invariant:** the number of addresses that visitors have does not decide the memory here.

use std::{
    collections::hash_map::Entry,
    fmt, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    num::NonZeroU32,
    sync::Arc,
    time::Duration,
};

use ahash::{AHashMap, RandomState};
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter, clock::Clock as _};
use naru_routing::client_limits::{Rate, RatePeriod, RouteLimits};
use parking_lot::Mutex;

/// The number of clients in each of the two generations of [`Rates`].
const GENERATION: usize = 50_000;

/// The /96 under which a translator shows IPv4 clients (RFC 6052). All of them would share one /64.
const TRANSLATED: Ipv6Addr = Ipv6Addr::new(0x64, 0xff9b, 0, 0, 0, 0, 0, 0);

/// A hash that identifies a limit of a route, and a client.
type ClientKey = (u64, IpAddr);

/// The counts of all routes of a node. Each lock is held for a look-up.
#[derive(Default)]
pub struct ClientCounts {
    /// Seeded at random, so that no tenant can choose a route name that collides with another.
    hasher: RandomState,
    rates: Mutex<Rates>,
    /// Only clients with a request in flight have an entry.
    connections: Mutex<AHashMap<ClientKey, u32>>,
}

/// The rate limiters of the most recent clients. governor's own map has no bound, and forgets only by scanning all keys.
#[derive(Default)]
struct Rates {
    current: AHashMap<ClientKey, DefaultDirectRateLimiter>,
    /// Dropped when `current` is full. A client that returns before then keeps its state.
    previous: AHashMap<ClientKey, DefaultDirectRateLimiter>,
}

/// Applies the limits of one route.
pub struct ClientLimiter {
    counts: Arc<ClientCounts>,
    requests: Option<(u64, Quota)>,
    connections: Option<(u64, NonZeroU32)>,
    reports: DefaultDirectRateLimiter,
}

/// Counts as a connection of a client until it is dropped.
pub struct ClientPermit {
    counts: Arc<ClientCounts>,
    key: ClientKey,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitExceeded {
    Requests { wait: Duration },
    Connections,
}

impl ClientLimiter {
    pub fn new(counts: &Arc<ClientCounts>, route: &str, limits: RouteLimits) -> Self {
        Self {
            counts: Arc::clone(counts),
            requests: limits.requests.map(|rate| (counts.hasher.hash_one((route, rate)), quota(rate))),
            connections: limits.connections.map(|max| (counts.hasher.hash_one(route), max)),
            reports: RateLimiter::direct(Quota::per_second(NonZeroU32::MIN)),
        }
    }

    /// Counts a request. There is a permit if the route limits connections.
    pub fn admit(&self, address: IpAddr) -> Result<Option<ClientPermit>, LimitExceeded> {
        let permit =
            self.connections.map(|(id, max)| self.connect((id, network(address)), max)).transpose()?;
        if let Some((id, quota)) = self.requests {
            self.counts.rates.lock().check((id, network(address)), quota)?;
        }
        Ok(permit)
    }

    /// True once a second, so that a flood of refusals does not displace the application's own log.
    pub fn may_report(&self) -> bool {
        self.reports.check().is_ok()
    }

    fn connect(&self, key: ClientKey, max: NonZeroU32) -> Result<ClientPermit, LimitExceeded> {
        let mut connections = self.counts.connections.lock();
        let count = connections.entry(key).or_default();
        if *count >= max.get() {
            return Err(LimitExceeded::Connections);
        }
        *count += 1;
        Ok(ClientPermit { counts: Arc::clone(&self.counts), key })
    }
}

impl fmt::Debug for ClientLimiter {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClientLimiter").finish_non_exhaustive()
    }
}

impl Rates {
    fn check(&mut self, key: ClientKey, quota: Quota) -> Result<(), LimitExceeded> {
        let Self { current, previous } = self;
        if current.len() >= GENERATION {
            mem::swap(current, previous);
            current.clear();
        }
        let known_or_new = || previous.remove(&key).unwrap_or_else(|| RateLimiter::direct(quota));
        let limiter = &*current.entry(key).or_insert_with(known_or_new);
        limiter
            .check()
            .map_err(|until| LimitExceeded::Requests { wait: until.wait_time_from(limiter.clock().now()) })
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = self.counts.connections.lock().entry(self.key) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

impl LimitExceeded {
    /// The text for the client.
    pub fn text(self) -> &'static str {
        match self {
            Self::Requests { .. } => "too many requests from this client",
            Self::Connections => "too many connections from this client",
        }
    }

    /// The value of `Retry-After`, rounded up.
    pub fn retry_after_seconds(self) -> u64 {
        match self {
            Self::Requests { wait } => wait.as_secs() + 1,
            Self::Connections => 1,
        }
    }
}

fn quota(rate: Rate) -> Quota {
    match rate.period {
        RatePeriod::Second => Quota::per_second(rate.count),
        RatePeriod::Minute => Quota::per_minute(rate.count),
        RatePeriod::Hour => Quota::per_hour(rate.count),
    }
}

/// A host with IPv6 chooses the last 64 bits of its address itself.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) if address.to_bits() >> 32 == TRANSLATED.to_bits() >> 32 => {
            Ipv4Addr::from_bits(address.to_bits() as u32).into()
        }
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use naru_routing::client_limits::parse_rate;

    use super::*;

    fn hourly(counts: &Arc<ClientCounts>, route: &str) -> ClientLimiter {
        let limits =
            RouteLimits { body_bytes: None, requests: parse_rate("1/h"), connections: NonZeroU32::new(1) };
        ClientLimiter::new(counts, route, limits)
    }

    #[test]
    fn each_network_has_its_own_rate_for_each_route() {
        let counts = Arc::default();
        for (route, address, is_admitted) in [
            ("a", "2001:db8::1", true),
            ("a", "2001:db8::ffff:0:0:2", false),
            ("a", "2001:db8:0:1::1", true),
            ("b", "2001:db8::1", true),
            ("a", "::ffff:192.0.2.1", true),
            ("a", "::ffff:192.0.2.2", true),
            ("a", "192.0.2.1", false),
            ("a", "64:ff9b::192.0.2.2", false),
            ("a", "64:ff9b::192.0.2.3", true),
        ] {
            assert_eq!(
                hourly(&counts, route).admit(address.parse().unwrap()).is_ok(),
                is_admitted,
                "{address}"
            );
        }
    }

    #[test]
    fn many_addresses_take_bounded_memory_and_do_not_reset_an_active_client() {
        let limiter = hourly(&Arc::default(), "a");
        let is_admitted = |number: usize| limiter.admit(Ipv4Addr::from_bits(number as u32).into()).is_ok();
        for number in 0..3 * GENERATION {
            assert!(is_admitted(number));
            assert!(number % 1000 != 0 || !is_admitted(0));
        }
        let rates = limiter.counts.rates.lock();
        assert!(rates.current.len() + rates.previous.len() <= 2 * GENERATION);
        assert!(limiter.counts.connections.lock().is_empty());
    }
}
