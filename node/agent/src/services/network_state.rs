//! The network state that the data plane feed maintains and pod workers wait for.

use super::{draining::Draining, environment::Services, policies::PolicyGate};

/// The cluster's Services, and how far the data plane has applied endpoints and NetworkPolicies.
#[derive(Default)]
pub struct NetworkState {
    pub services: Services,
    pub draining: Draining,
    /// Pods start only after the data plane knows their NetworkPolicies.
    pub policies: PolicyGate,
}
