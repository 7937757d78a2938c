//! The Services that the routing table was computed from. A change of any other Service leaves the table as it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use naru_routing::ObjectKey;

use super::environment::Services;

/// The number of Services that single routes may add before all routes are computed again, which forgets unused ones.
const MAX_ADDED: usize = 1000;

/// The Services that one computation has looked up. `None` for one that did not exist.
pub type Lookups = BTreeMap<ObjectKey, Option<Arc<Service>>>;

#[derive(Default)]
pub struct UsedServices {
    lookups: BTreeMap<ObjectKey, Lookup>,
    /// The number of Services that [`Self::add`] has added.
    added: usize,
}

struct Lookup {
    service: Option<Arc<Service>>,
    /// The only HTTPRoutes that can depend on the Service. `None` if any part of the table can.
    routes: Option<Arc<BTreeSet<ObjectKey>>>,
}

impl UsedServices {
    /// The state after a computation of the whole table.
    pub fn new(lookups: Lookups) -> Self {
        let lookups = lookups.into_iter().map(|(key, service)| (key, Lookup { service, routes: None }));
        Self { lookups: lookups.collect(), added: 0 }
    }

    /// Adds the look-ups of a computation of these HTTPRoutes alone.
    pub fn add(&mut self, lookups: Lookups, routes: &BTreeSet<ObjectKey>) {
        let routes = Arc::new(routes.clone());
        for (key, service) in lookups {
            // A known Service keeps its earlier version, on which other routes still depend.
            if let Some(known) = self.lookups.get_mut(&key) {
                known.routes = None;
            } else {
                self.lookups.insert(key, Lookup { service, routes: Some(routes.clone()) });
                self.added += 1;
            }
        }
    }

    /// Whether the whole table must be computed, to bound the memory.
    pub fn is_full(&self) -> bool {
        self.added > MAX_ADDED
    }

    /// The HTTPRoutes whose Services have changed, which the caller must compute again. `None` stands for the whole table.
    pub fn take_outdated_routes(&mut self, services: &Services) -> Option<BTreeSet<ObjectKey>> {
        let (mut routes, mut keys) = (BTreeSet::new(), Vec::new());
        for (key, lookup) in &self.lookups {
            let current = services.get(&key.namespace, &key.name);
            if current.as_ref().map(Arc::as_ptr) != lookup.service.as_ref().map(Arc::as_ptr) {
                routes.extend(lookup.routes.as_ref()?.iter().cloned());
                keys.push(key.clone());
            }
        }
        for key in &keys {
            self.lookups.remove(key);
        }
        Some(routes)
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new("shop", name)
    }

    fn upsert(services: &Services, name: &str) {
        let metadata =
            ObjectMeta { namespace: Some("shop".into()), name: Some(name.into()), ..ObjectMeta::default() };
        services.upsert(Arc::new(Service { metadata, ..Service::default() }));
    }

    fn look_up(services: &Services, name: &str) -> Lookups {
        Lookups::from([(key(name), services.get("shop", name))])
    }

    #[test]
    fn only_a_service_of_the_table_changes_it() {
        let services = Services::default();
        upsert(&services, "web");
        let mut used = UsedServices::new(look_up(&services, "web"));
        upsert(&services, "database");
        assert_eq!(used.take_outdated_routes(&services), Some(BTreeSet::new()));
        services.remove(&("shop".into(), "web".into()));
        assert_eq!(used.take_outdated_routes(&services), None);
    }

    #[test]
    fn a_service_that_comes_after_its_route_changes_only_that() {
        let (services, mut used) = (Services::default(), UsedServices::default());
        let routes = BTreeSet::from([key("route")]);
        used.add(look_up(&services, "web"), &routes);
        upsert(&services, "web");
        assert_eq!(used.take_outdated_routes(&services), Some(routes.clone()));
        used.add(look_up(&services, "web"), &routes);
        assert_eq!(used.take_outdated_routes(&services), Some(BTreeSet::new()));
    }

    #[test]
    fn a_route_with_the_new_version_of_a_service_does_not_hide_its_change() {
        let (services, mut used) = (Services::default(), UsedServices::default());
        used.add(look_up(&services, "web"), &BTreeSet::from([key("first")]));
        upsert(&services, "web");
        used.add(look_up(&services, "web"), &BTreeSet::from([key("second")]));
        assert_eq!(used.take_outdated_routes(&services), None);
    }
}
