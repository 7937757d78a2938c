//! Makes connections wait for the pods that stopped with the last runtime.
//!
//! For a moment, EndpointSlices still have the old addresses of these pods, and then have them as not ready. So the table gets
//! changed slices: without the old addresses, and marked like those of a sleeping Service if no endpoint is left. Services with an
//! endpoint elsewhere are served at once, however many pods the node has to start.

use std::{collections::HashMap, net::IpAddr, time::Duration};

use naru_protocol::dataplane::{EndpointSlice, SliceKey};
use tokio::time::{Instant, sleep};

use super::RESUME_TIMEOUT;
use crate::{
    Network,
    table::{Change, Settings},
};

/// The time between checks for pods that have started at their old address, which may change no slice.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The slices that the table has in another form than the agent has sent them.
pub(super) type HeldSlices = HashMap<SliceKey, HeldSlice>;

pub(super) struct HeldSlice {
    sent: EndpointSlice,
    applied: EndpointSlice,
}

impl Network {
    /// Applies a batch of the agent's changes. Returns the errors for ports that could not be bound.
    pub(crate) fn commit_from_agent(
        &self,
        settings: Option<Settings>,
        mut changes: Vec<Change>,
    ) -> Vec<String> {
        let mut held_slices = self.shared.hand_over.held_slices.lock();
        if let Some(held_slices) = &mut *held_slices {
            if settings.is_some() {
                held_slices.clear();
            }
            let node = settings.clone().unwrap_or_else(|| self.table().settings.clone());
            for change in &mut changes {
                match change {
                    Change::Slice(slice) => *slice = self.hold(slice.clone(), &node, held_slices),
                    Change::NoSlice(key) => drop(held_slices.remove(key)),
                    Change::Service(_) | Change::NoService(_) => {}
                }
            }
        }
        let errors = self.commit(settings, changes);
        self.shared.hand_over.change_gate(|gate| gate.awaits_services = false);
        errors
    }

    /// Keeps the held slices up to date, and restores them after [`RESUME_TIMEOUT`].
    pub(super) async fn await_starting_pods(&self) {
        let deadline = Instant::now() + RESUME_TIMEOUT;
        while self.shared.hand_over.held_slices.lock().is_some() {
            sleep(CHECK_INTERVAL).await;
            if self.update_held_slices(Instant::now() >= deadline) {
                self.update_nftables().await;
            }
        }
    }

    /// Returns whether the table has changed.
    fn update_held_slices(&self, is_over: bool) -> bool {
        let mut held_slices = self.shared.hand_over.held_slices.lock();
        let (node, mut still_held) = (self.table().settings.clone(), HeldSlices::new());
        let mut changes = Vec::new();
        for HeldSlice { sent, applied } in held_slices.take().unwrap_or_default().into_values() {
            let slice = if is_over { sent } else { self.hold(sent, &node, &mut still_held) };
            if slice != applied {
                changes.push(Change::Slice(slice));
            }
        }
        *held_slices = (!is_over).then_some(still_held);
        let is_changed = !changes.is_empty();
        if is_changed {
            self.commit(None, changes);
        }
        is_changed
    }

    /// The form of a slice for the table. Records it in `held_slices` if it differs.
    fn hold(&self, sent: EndpointSlice, node: &Settings, held_slices: &mut HeldSlices) -> EndpointSlice {
        let (mut applied, mut awaits_pod) = (sent.clone(), false);
        for endpoint in &mut applied.endpoints {
            if endpoint.node_name != node.node_name || endpoint.pod_name.is_empty() {
                continue;
            }
            let is_gone = |address: IpAddr| {
                !node.node_addresses.contains(&address)
                    && self.recorder(address).is_none_or(|pod| pod.namespace() != endpoint.pod_namespace)
            };
            if endpoint.addresses.first().is_some_and(|address| address.parse().is_ok_and(is_gone)) {
                (endpoint.ready, endpoint.serving) = (false, false);
            }
            awaits_pod |= !endpoint.terminating;
        }
        applied.wakes_up |= awaits_pod && !applied.endpoints.iter().any(|endpoint| endpoint.ready);
        let key = sent.key.clone().unwrap_or_default();
        if applied == sent {
            held_slices.remove(&key);
        } else {
            held_slices.insert(key, HeldSlice { sent, applied: applied.clone() });
        }
        applied
    }
}

#[cfg(test)]
mod tests {
    use naru_protocol::dataplane::Endpoint;

    use super::*;
    use crate::{
        Protocol,
        table::tests::{endpoint, service, slice},
    };

    #[tokio::test]
    async fn a_service_waits_for_a_pod_of_this_node_only_if_it_has_no_other() {
        let network = Network::new();
        *network.shared.hand_over.held_slices.lock() = Some(HeldSlices::new());
        let pod = |address, state| Endpoint {
            pod_namespace: "shop".to_owned(),
            pod_name: "web".to_owned(),
            ..endpoint(address, state)
        };
        let (here, elsewhere) = ("192.0.2.1", "192.0.2.2");
        let services = [
            ("alone", vec![pod(here, "ready")]),
            ("starting", vec![pod(here, "down")]),
            ("paired", vec![pod(here, "ready"), pod(elsewhere, "ready")]),
            ("remote", vec![pod(elsewhere, "down")]),
            ("leaving", vec![pod(here, "ending")]),
        ];
        let changes = services.iter().zip(10..).flat_map(|((name, endpoints), number)| {
            [service(name, &format!("192.0.2.{number}"), |_| {}), slice(name, name, 80, endpoints.clone())]
        });
        let settings = Settings { node_name: "amber".to_owned(), ..Settings::default() };
        network.commit_from_agent(Some(settings), changes.collect());
        let outcomes = || {
            services.each_ref().map(|(name, _)| {
                let port = network.service_port("shop", name, 80, Protocol::Tcp).unwrap();
                let otherwise = if port.asleep().is_some() { "waits" } else { "fails" };
                let endpoint = port.choose([192, 0, 2, 99].into(), &[]);
                endpoint.map_or(otherwise.to_owned(), |endpoint| endpoint.ip().to_string())
            })
        };
        assert_eq!(outcomes(), ["waits", "waits", elsewhere, "fails", "fails"]);

        assert!(!network.update_held_slices(false));
        let stranger = network.telemetry().pod("bank", "Pod.web", "web");
        network.traffic(here.parse().unwrap()).set_recorder(&stranger);
        assert!(!network.update_held_slices(false), "a pod of another namespace has the address");
        network.release(here.parse().unwrap());
        let recorder = network.telemetry().pod("shop", "Pod.web", "web");
        network.traffic(here.parse().unwrap()).set_recorder(&recorder);
        assert!(network.update_held_slices(false));
        assert_eq!(outcomes()[..2], [here, "waits"]);
        assert!(network.update_held_slices(true));
        assert_eq!(outcomes()[..2], [here, "fails"]);
    }
}
