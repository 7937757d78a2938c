//! Records why the data plane differs from what the agent has sent, for a condition of the node.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use super::Network;

/// The current reasons. Locked for a look-up or a change.
#[derive(Default)]
pub(super) struct StaleTables(Mutex<BTreeMap<StaleCause, String>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StaleCause {
    UnreadableRoutes,
    UnreadablePolicies,
    ServiceRules,
    PolicyRules,
}

impl StaleTables {
    /// Sets or clears a reason. It is cut off, since `nft` quotes the commands that it refuses.
    pub(super) fn set(&self, cause: StaleCause, reason: Option<&str>) {
        let mut reasons = self.0.lock();
        match reason {
            Some(reason) => _ = reasons.insert(cause, format!("{reason:.500}")),
            None => _ = reasons.remove(&cause),
        }
    }

    /// Records the entries of a table that this version cannot read.
    pub(super) fn set_unreadable(&self, cause: StaleCause, table: &str, names: &BTreeSet<String>) {
        let reason = names.first().map(|first| {
            let count = names.len();
            format!(
                "the runtime needs an upgrade to read entries of {table} ({count} in all, such as {first:?})"
            )
        });
        self.set(cause, reason.as_deref());
    }
}

impl Network {
    /// Why routes, Services or NetworkPolicies are not as the agent has last sent them. `None` if all are.
    pub fn stale_tables(&self) -> Option<String> {
        let reasons: Vec<String> = self.shared.stale_tables.0.lock().values().cloned().collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Records the names of all entries of the routing table that keep their old content, because they cannot be read.
    pub fn record_unreadable_routes(&self, names: &BTreeSet<String>) {
        self.shared.stale_tables.set_unreadable(StaleCause::UnreadableRoutes, "routes", names);
    }
}
