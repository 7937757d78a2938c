//! Rolling updates: replaces old pods, on a few nodes at a time.

use super::{
    placement::NodeEligibility,
    reconcile::{Reconciliation, Site, Steps},
};
use crate::framework::Member;

/// The remaining pods of a node: one of the current template and one older.
struct Pair<'a> {
    site: &'a Site,
    new: Option<&'a Member>,
    old: Option<&'a Member>,
}

impl Reconciliation<'_> {
    pub fn roll(&self) -> Steps {
        let sites = self
            .sites
            .iter()
            .filter(|site| site.eligibility == NodeEligibility::MustRun || !site.pods.is_empty());
        let pairs: Vec<_> = sites.map(|site| self.pair(site)).collect();
        if self.max_surge() == 0 { self.replace(&pairs) } else { self.surge(&pairs) }
    }

    /// The node's current and old pod. After the repair step there is at most one of each.
    fn pair<'a>(&self, site: &'a Site) -> Pair<'a> {
        let staying = || site.pods.iter().filter(|pod| !pod.is_deleting());
        Pair {
            site,
            new: staying().find(|pod| self.is_current(pod)),
            old: staying().find(|pod| !self.is_current(pod)),
        }
    }

    /// Deletes old pods: all that are not available, and available ones up to the limit. The next repair
    /// creates their successors.
    fn replace(&self, pairs: &[Pair<'_>]) -> Steps {
        let mut unavailable = 0;
        let (mut idle, mut candidates) = (Vec::new(), Vec::new());
        for pair in pairs {
            match (pair.new, pair.old) {
                (Some(new), None) if self.is_available(new) => (),
                (None, Some(old)) if self.is_available(old) => candidates.push(old.clone()),
                (None, Some(old)) => {
                    unavailable += 1;
                    idle.push(old.clone());
                }
                _ => unavailable += 1,
            }
        }
        candidates.truncate(self.max_unavailable().saturating_sub(unavailable));
        idle.extend(candidates);
        Steps { delete: idle, ..Steps::default() }
    }

    /// Creates new pods beside old ones, up to the surge limit, and deletes an old pod once its replacement is
    /// available. Pods on nodes that no longer match are deleted as new ones become available.
    fn surge(&self, pairs: &[Pair<'_>]) -> Steps {
        let (mut surging, mut available) = (0, 0);
        let (mut steps, mut candidates, mut leaving) = (Steps::default(), Vec::new(), Vec::new());
        for Pair { site, new, old } in pairs {
            available += usize::from(old.or(*new).is_some_and(|pod| self.is_available(pod)));
            let Some(old) = old else { continue };
            match new {
                Some(new) if self.is_available(new) => steps.delete.push((*old).clone()),
                Some(_) => surging += 1,
                None => match (site.eligibility == NodeEligibility::MustRun, self.is_available(old)) {
                    (true, true) => candidates.push(site.node.clone()),
                    (true, false) => steps.create.push(site.node.clone()),
                    (false, true) => leaving.push((*old).clone()),
                    (false, false) => steps.delete.push((*old).clone()),
                },
            }
        }
        candidates.truncate(self.max_surge().saturating_sub(surging));
        steps.create.extend(candidates);
        leaving.truncate(available.saturating_sub(self.desired()));
        steps.delete.extend(leaving);
        steps
    }
}
