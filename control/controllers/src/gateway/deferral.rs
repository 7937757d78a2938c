//! Defers the reconcile of all routes in a cluster that has many.
//!
//! That reconcile takes time in proportion to the routes, and one deployment would cause several. A route that depends on no
//! other gets its status at once. Only other statuses wait, such as a Gateway's count of routes: nodes compute their tables
//! themselves, so no request does.
//!
//! **Invariant:** a complete reconcile follows every change within [`MAX_DELAY`].

use std::{collections::BTreeSet, time::Duration};

use k8s_openapi::{
    api::core::v1::{ConfigMap, Secret, Service},
    jiff::Timestamp,
};
use naru_routing::{Budgets, Gateway, HttpRoute, Objects, Statuses, have_given_hosts, leads_to_gateway};
use naru_store::{Entry, Key};

use super::{GATEWAYS, HTTP_ROUTES, objects, statuses};
use crate::{
    common::{later, until},
    framework::{Change, ClusterView, Plan, Write, decoded},
};

/// With fewer HTTPRoutes, every reconcile is complete.
pub const MIN_ROUTES: usize = 300;
pub const MAX_DELAY: Duration = Duration::from_secs(10);

/// The changes since the last complete reconcile, all of which can wait for the next.
pub struct Deferral {
    /// An upper bound of the used budgets: earlier versions of routes count until the next complete reconcile.
    budgets: Budgets,
    /// The HTTPRoutes that have changed since the last reconcile. `None` if no object has changed, as for a timer or a retry.
    changed_routes: Option<BTreeSet<Key>>,
    /// The time of the next complete reconcile.
    deadline: Option<Timestamp>,
}

impl Deferral {
    /// The state after a complete reconcile of `objects`; `None` if these have few routes.
    pub fn new(objects: &Objects, budgets: Budgets) -> Option<Self> {
        (objects.http_routes.len() >= MIN_ROUTES).then_some(Self {
            budgets,
            changed_routes: None,
            deadline: None,
        })
    }

    /// Records a change. Returns false if it needs a complete reconcile now.
    pub fn record(&mut self, change: &Change<'_>) -> bool {
        let routes = self.changed_routes.get_or_insert_default();
        let (entry, previous) = (change.entry, change.previous);
        match entry.key.resource() {
            HTTP_ROUTES => {
                if !change.is_deleted && !previous.is_some_and(|previous| is_same_route(previous, entry)) {
                    routes.insert(entry.key.clone());
                }
                true
            }
            GATEWAYS => {
                !change.is_deleted && previous.is_some_and(|previous| is_same_gateway(previous, entry))
            }
            _ if change.is::<Service>() => {
                !change.states().filter_map(decoded::<Service>).any(|service| leads_to_gateway(&service))
            }
            _ => change.is::<Secret>() || change.is::<ConfigMap>(),
        }
    }

    /// The plan for the changed routes alone; `None` if the reconcile must be complete.
    pub fn plan(&mut self, view: &ClusterView<'_>) -> Option<Plan> {
        let changed = self.changed_routes.take()?;
        let remaining = until(*self.deadline.get_or_insert_with(|| later(view.now, MAX_DELAY)), view.now);
        if remaining.is_zero() {
            return None;
        }
        let mut plan = Plan::nothing();
        if !changed.is_empty() {
            plan.then(self.route_statuses(&changed, view)?);
        }
        plan.requeue_after(remaining);
        Some(plan)
    }

    /// `None` if one of the routes depends on others, or lacks its Gateway, which may have to be created.
    fn route_statuses(&mut self, changed: &BTreeSet<Key>, view: &ClusterView<'_>) -> Option<Vec<Write>> {
        let routes = changed.iter().filter_map(|key| view.cache.entry(key)?.brief::<HttpRoute>().ok());
        let objects = Objects { http_routes: routes.collect(), ..objects::without_routes(view.cache) };
        if !have_given_hosts(&objects) {
            return None;
        }
        let routing = naru_routing::route(&objects, &objects::CachedCluster(view.cache));
        self.budgets.add(routing.budgets);
        if routing.statuses.routes.len() < objects.http_routes.len()
            || changed.iter().any(|key| self.budgets.is_exceeded(key.namespace()))
        {
            return None;
        }
        let routes = Objects { http_routes: objects.http_routes, ..Objects::default() };
        Some(statuses::writes(
            &routes,
            Statuses { routes: routing.statuses.routes, ..Statuses::default() },
            view,
        ))
    }
}

/// Whether two versions of an HTTPRoute differ at most in their status.
fn is_same_route(old: &Entry, new: &Entry) -> bool {
    let (Ok(old), Ok(new)) = (old.brief::<HttpRoute>(), new.brief::<HttpRoute>()) else { return false };
    old.metadata == new.metadata && old.spec == new.spec
}

/// Whether two versions of a Gateway differ at most in their status.
fn is_same_gateway(old: &Entry, new: &Entry) -> bool {
    let (Ok(old), Ok(new)) = (old.brief::<Gateway>(), new.brief::<Gateway>()) else { return false };
    old.metadata == new.metadata && old.spec == new.spec
}
