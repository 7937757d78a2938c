//! Services without endpoints that get some when somebody connects.
//!
//! A connection waits here, unread, until its Service has an endpoint. Meanwhile the control plane learns that the Service is
//! wanted. **Invariant:** the number of connections that wait is limited, for each Service, for its namespace and in all,
//! and so is their time.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use naru_protocol::dataplane::ServiceKey;
use naru_records::{Period, Timestamp};
use naru_shares::{Permit, Pool};
use tokio::sync::watch;

use super::{Frontend, Network};

/// The maximum number of waiting connections; more are refused. Data from their clients stays in the kernel's buffers.
const MAX_WAITING_CONNECTIONS: u64 = 16_384;
/// The maximum number of connections that may wait for one Service to wake.
const MAX_WAITING_FOR_SERVICE: usize = 1024;
/// How long after a Service woke up endpoints that refuse connections are retried. Without a readiness probe, a pod is
/// ready before its server listens.
const STARTING: Duration = Duration::from_secs(10);
/// The back-off after the first, second, … refused connection, in milliseconds.
const BACKOFFS: [u64; 4] = [20, 100, 500, 2500];
/// How long a connection waits for a Service to wake before it is refused. Allows for an image pull.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The endpoint for a connection or request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Choice {
    pub endpoint: SocketAddr,
    /// How long the client has waited for the Service to wake up.
    pub wake_up: Option<Period>,
}

pub(super) struct Sleepers {
    /// The number of waiting connections for each Service that has any.
    wanted: watch::Sender<HashMap<ServiceKey, usize>>,
    slots: Pool,
}

impl Default for Sleepers {
    fn default() -> Self {
        let slots = Pool::new("waiting connections", MAX_WAITING_CONNECTIONS);
        Self { wanted: watch::Sender::new(HashMap::new()), slots }
    }
}

/// Signals the control plane to wake a Service, until this value is dropped.
struct WakeRequest {
    network: Network,
    service: Arc<ServiceKey>,
    _slot: Permit,
}

impl Drop for WakeRequest {
    fn drop(&mut self) {
        self.network.shared.sleepers.wanted.send_if_modified(|wanted| {
            let Some(count) = wanted.get_mut(&*self.service) else { return false };
            *count -= 1;
            *count == 0 && wanted.remove(&*self.service).is_some()
        });
    }
}

impl Network {
    /// The endpoint for a new connection of `client`; `failed` are those that just refused it. Wakes the Service if it
    /// sleeps, and waits until it has endpoints. Shortly after a wake-up, it may return one of `failed`, after a delay.
    /// An ejected endpoint is chosen only if there is no other.
    pub async fn choose(&self, frontend: &Frontend, client: IpAddr, failed: &[SocketAddr]) -> Option<Choice> {
        let at_once = |endpoint| Choice { endpoint, wake_up: None };
        if let Some(endpoint) = self.choose_by_health(frontend, client, failed) {
            return Some(at_once(endpoint));
        }
        if !frontend.admits(client) {
            return None;
        }
        if let Some(service) = frontend.asleep() {
            let _request = self.request_wake(service)?;
            let began = Timestamp::now();
            let wanted_at = frontend.record_wanted(began);
            tokio::time::timeout(TIMEOUT, frontend.awake()).await.ok()?;
            if let Some(endpoint) = self.choose_by_health(frontend, client, failed) {
                if let Some(pod) = self.recorder(endpoint.ip()) {
                    pod.record_wake_up(Period::until_now(wanted_at));
                }
                return Some(Choice { endpoint, wake_up: Some(Period::until_now(began)) });
            }
        }
        // If the Service is awake, its first endpoint may have come just now.
        if let Some(endpoint) = self.choose_by_health(frontend, client, failed) {
            return Some(at_once(endpoint));
        }
        let backoff =
            BACKOFFS.get(failed.len().checked_sub(1)?).filter(|_| frontend.has_woken_within(STARTING))?;
        // No event signals that a server has begun to listen.
        tokio::time::sleep(Duration::from_millis(*backoff)).await;
        self.choose_by_health(frontend, client, &[]).map(at_once)
    }

    /// As [`Self::wake`], if the Service admits this client.
    pub(super) fn wake_for_datagram(&self, frontend: &Arc<Frontend>, client: IpAddr) {
        if frontend.asleep().is_some() && frontend.admits(client) {
            self.wake(frontend);
        }
    }

    /// Wakes the Service if it is scaled to zero, whoever its clients may be. Does not wait.
    pub fn wake(&self, frontend: &Arc<Frontend>) {
        let Some(service) = frontend.asleep() else { return };
        let is_wanted = self.shared.sleepers.wanted.borrow().contains_key(&*service);
        if is_wanted {
            return;
        }
        if let Some(request) = self.request_wake(service) {
            let frontend = Arc::clone(frontend);
            tokio::spawn(async move {
                let _request = request;
                let _ = tokio::time::timeout(TIMEOUT, frontend.awake()).await;
            });
        }
    }

    /// `None` if too many connections wait already.
    fn request_wake(&self, service: Arc<ServiceKey>) -> Option<WakeRequest> {
        let sleepers = &self.shared.sleepers;
        let slot = sleepers.slots.share(&service.namespace).try_take(1).ok()?;
        let mut is_full = false;
        sleepers.wanted.send_if_modified(|wanted| match wanted.get_mut(&*service) {
            Some(count) => {
                is_full = *count >= MAX_WAITING_FOR_SERVICE;
                *count += usize::from(!is_full);
                false
            }
            None => wanted.insert((*service).clone(), 1).is_none(),
        });
        (!is_full).then(|| WakeRequest { network: self.clone(), service, _slot: slot })
    }

    /// The Services for which connections wait.
    pub fn wanted(&self) -> watch::Receiver<HashMap<ServiceKey, usize>> {
        self.shared.sleepers.wanted.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::frontend::Targets;

    fn service(name: &str) -> Arc<ServiceKey> {
        Arc::new(ServiceKey { namespace: "shop".to_owned(), name: name.to_owned() })
    }

    #[test]
    fn one_service_cannot_use_up_all_waiting_slots() {
        let network = Network::new();
        let waiting: Vec<_> = (0..2000).filter_map(|_| network.request_wake(service("back"))).collect();
        assert_eq!(waiting.len(), MAX_WAITING_FOR_SERVICE);
        assert!(network.request_wake(service("front")).is_some());
        drop(waiting);
        assert!(network.wanted().borrow().is_empty());
    }

    #[tokio::test]
    async fn only_clients_of_the_source_ranges_wake_a_service() {
        let (network, frontend) = (Network::new(), Arc::new(Frontend::default()));
        let sources = ["10.0.0.0/8".parse().unwrap()].into();
        frontend.set(Targets { sources, sleeper: Some(service("back")), ..Targets::default() });
        let (stranger, client) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([10, 0, 0, 1]));
        assert_eq!(network.choose(&frontend, stranger, &[]).now_or_never(), Some(None));
        network.wake_for_datagram(&frontend, stranger);
        assert!(network.wanted().borrow().is_empty());
        // A burst of datagrams counts as one waiter.
        for _ in 0..3 {
            network.wake_for_datagram(&frontend, client);
        }
        assert_eq!(network.wanted().borrow().values().collect::<Vec<_>>(), [&1]);
    }

    #[test]
    fn one_namespace_cannot_use_up_all_waiting_slots() {
        let network = Network::new();
        let wait = |number: u64| network.request_wake(service(&(number % 100).to_string()));
        let waiting: Vec<_> = (0..MAX_WAITING_CONNECTIONS).filter_map(wait).collect();
        assert_eq!(waiting.len() as u64, MAX_WAITING_CONNECTIONS / 8 * 7);
        let neighbour = ServiceKey { namespace: "bank".to_owned(), name: "safe".to_owned() };
        assert!(network.request_wake(Arc::new(neighbour)).is_some());
    }
}
