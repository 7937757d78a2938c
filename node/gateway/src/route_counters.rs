//! Counts the requests of each route for as long as it exists, whatever else changes in the table of routes.

use std::sync::Arc;

use ahash::{AHashMap, AHashSet};
use naru_network::Traffic;
use naru_telemetry::TrafficSample;
use parking_lot::RwLock;

/// The maximum number of counted routes. Beyond that, a new route evicts the least recently used one.
const MAX_ROUTES: usize = 10_000;

/// Request counters by route name. Locked for a look-up, never over `.await`.
#[derive(Default)]
pub struct RouteCounters(RwLock<AHashMap<String, Arc<Traffic>>>);

impl RouteCounters {
    pub fn of(&self, route: &str) -> Arc<Traffic> {
        if let Some(known) = self.0.read().get(route) {
            return Arc::clone(known);
        }
        let mut all = self.0.write();
        if all.len() >= MAX_ROUTES
            && let Some(oldest) =
                all.iter().min_by_key(|(_, traffic)| traffic.last_seen()).map(|(name, _)| name.clone())
        {
            all.remove(&oldest);
        }
        let traffic = all.entry(route.to_owned()).or_default();
        traffic.set_name(route.to_owned());
        Arc::clone(traffic)
    }

    /// Drops the counters of all routes but these.
    pub fn retain<'a>(&self, routes: impl Iterator<Item = &'a str>) {
        let routes: AHashSet<_> = routes.collect();
        self.0.write().retain(|name, _| routes.contains(name.as_str()));
    }

    pub fn report(&self) -> Vec<TrafficSample> {
        self.0.read().iter().map(|(name, traffic)| traffic.sample(vec![("route", name.clone())])).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_of_many_routes_are_evicted_for_new_ones() {
        let counters = RouteCounters::default();
        counters.of("used").add(1, 0);
        for number in 0..=MAX_ROUTES {
            counters.of(&number.to_string());
        }
        let routes = counters.report();
        assert_eq!(routes.len(), MAX_ROUTES);
        assert!(routes.iter().any(|route| route.labels[0].1 == "used"));
        counters.retain(["used", "new"].into_iter());
        assert_eq!(counters.report().len(), 1, "the others are deleted");
    }
}
