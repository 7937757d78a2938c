//! Orders and renews certificates by ACME (RFC 8555), for the hosts of Ingresses and routes that request them.
//!
//! One key reconciles the cluster: the account's key, its thumbprint, and each namespace's list of hosts. Each of these
//! namespaces has a ledger, whose key reconciles its orders. So a namespace has one call to the CA in flight at most, and its
//! budget is charged in the write that begins an order.
//!
//! **Invariant:** a call is made only from a state that is stored, so a new leader repeats one call at most. Only the
//! response to that call is kept in memory. Keys are random, which is the one impurity of the reconciles.
//! Not here: responses to challenges, and who owns a host (`naru-routing`).
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc8555>

mod account; // The settings, and the account's key.
mod ca; // The calls to the CA.
mod certificate; // Keys and certificates.
mod decision; // The next step for a ledger.
mod hosts; // The plan for the cluster.
mod http_client;
mod ledger; // The stored state.
mod orders; // The plan for a ledger.
mod outcome; // The CA's responses, and how they change a ledger.
mod status;
#[cfg(test)]
mod tests;

pub use status::{PENDING, affected_hosts, certificate_status};

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{Namespace, Secret},
    networking::v1::{Ingress, IngressClass},
};
use naru_routing::GATEWAY_GROUP;
use naru_store::Key;

use crate::framework::{Cache, Change, ClusterView, Controller, Plan};

/// Changes within this interval are batched into one reconcile.
const PACE: Duration = Duration::from_millis(50);
/// The maximum number of calls to the CA in flight.
const CONCURRENCY: usize = 4;

/// The ACME client of the cluster. It does nothing unless the IngressClass has an e-mail address.
pub struct Acme {
    orders: orders::Orders,
}

impl Default for Acme {
    fn default() -> Self {
        Self { orders: orders::Orders::new(Arc::new(ca::RemoteCa)) }
    }
}

impl Controller for Acme {
    fn name(&self) -> &'static str {
        ledger::MANAGER
    }

    fn concerns(&self, change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        let key = &change.entry.key;
        let is_secret = change.is::<Secret>();
        if is_secret && ledger::namespace_of(key).is_some() {
            enqueue(key.clone());
            if change.is_deleted {
                enqueue(account::key());
            }
        } else if change.is::<IngressClass>() || (is_secret && *key == account::key()) {
            enqueue(account::key());
            for (namespace, _) in ledger::all(cache) {
                enqueue(ledger::key(namespace));
            }
        } else if is_secret {
            for namespace in change.states().filter_map(|entry| ledger::owner_of(entry)) {
                enqueue(ledger::key(namespace));
            }
        } else {
            let affects_hosts =
                change.is::<Ingress>() || change.is::<Namespace>() || key.resource().ends_with(GATEWAY_GROUP);
            if affects_hosts && account::is_enabled(cache) {
                enqueue(account::key());
            }
        }
    }

    fn reconcile(&self, key: &Key, view: &ClusterView<'_>) -> Plan {
        match ledger::namespace_of(key) {
            Some(namespace) => self.orders.plan(namespace, view),
            None => hosts::plan(view.cache),
        }
    }

    fn pace(&self) -> Duration {
        PACE
    }

    fn concurrency(&self) -> usize {
        CONCURRENCY
    }
}
