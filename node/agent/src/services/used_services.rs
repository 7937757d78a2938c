//! The Services that the routing table was computed from. A change of any other Service leaves the table as it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use naru_routing::{BackendReference, HttpFilter, HttpRoute, ObjectKey};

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

/// The result of [`UsedServices::take_outdated`].
#[derive(Debug, Default, PartialEq)]
pub struct Outdated {
    /// The HTTPRoutes that are known to depend on a changed Service.
    pub http_routes: BTreeSet<ObjectKey>,
    /// The changed Services on which any part of the table can depend.
    pub services: BTreeSet<ObjectKey>,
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

    /// Forgets the Services that have changed. The caller must compute again all that depends on them.
    pub fn take_outdated(&mut self, services: &Services) -> Outdated {
        let keys: Vec<ObjectKey> = match services.take_changed() {
            Some(keys) => keys.into_iter().map(|(namespace, name)| ObjectKey { namespace, name }).collect(),
            None => self.lookups.keys().cloned().collect(),
        };
        let mut outdated = Outdated::default();
        for key in keys {
            let Some(lookup) = self.lookups.get(&key) else { continue };
            let current = services.get(&key.namespace, &key.name);
            if current.as_ref().map(Arc::as_ptr) == lookup.service.as_ref().map(Arc::as_ptr) {
                continue;
            }
            match self.lookups.remove(&key).and_then(|lookup| lookup.routes) {
                Some(routes) => outdated.http_routes.extend(routes.iter().cloned()),
                None => _ = outdated.services.insert(key),
            }
        }
        outdated
    }
}

/// The routes that name one of the Services as a backend or as a mirror.
pub fn users<'a>(
    services: &BTreeSet<ObjectKey>,
    routes: impl Iterator<Item = &'a Arc<HttpRoute>>,
) -> BTreeSet<ObjectKey> {
    let keys: BTreeSet<(&str, &str)> =
        services.iter().map(|key| (key.namespace.as_str(), key.name.as_str())).collect();
    let is_user = |route: &HttpRoute| {
        let is_wanted = |backend: &BackendReference| {
            let namespace = backend.namespace.as_deref().unwrap_or(&route.metadata.namespace);
            keys.contains(&(namespace, backend.name.as_str()))
        };
        route.spec.rules.iter().any(|rule| has_backend(&rule.backend_refs, &rule.filters, &is_wanted))
    };
    routes.filter(|route| is_user(route)).map(|route| route.key()).collect()
}

fn has_backend(
    backends: &[BackendReference],
    filters: &[HttpFilter],
    is_wanted: &dyn Fn(&BackendReference) -> bool,
) -> bool {
    let mirrors = filters.iter().filter_map(|filter| filter.request_mirror.as_ref());
    let mut all = backends.iter().chain(mirrors.map(|mirror| &mirror.backend_ref));
    all.any(|backend| is_wanted(backend) || has_backend(&[], &backend.filters, is_wanted))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
    use serde_json::json;

    use super::*;
    use crate::services::environment::MAX_CHANGED;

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

    fn outdated_service(name: &str) -> Outdated {
        Outdated { services: BTreeSet::from([key(name)]), ..Outdated::default() }
    }

    #[test]
    fn a_change_among_very_many_is_noticed() {
        let services = Services::default();
        let mut used = UsedServices::new(look_up(&services, "web"));
        assert_eq!(used.take_outdated(&services), Outdated::default());
        for number in 0..=MAX_CHANGED {
            upsert(&services, &number.to_string());
        }
        upsert(&services, "web");
        assert_eq!(used.take_outdated(&services), outdated_service("web"));
    }

    #[test]
    fn the_users_of_a_service_include_mirrors_and_other_namespaces() {
        let mirror =
            json!([{ "type": "RequestMirror", "requestMirror": { "backendRef": { "name": "web" } } }]);
        let routes = [
            ("shop", "backend", json!({ "backendRefs": [{ "name": "web" }] })),
            ("shop", "mirror", json!({ "filters": mirror })),
            ("shop", "nested", json!({ "backendRefs": [{ "name": "other", "filters": mirror }] })),
            ("shop", "unrelated", json!({ "backendRefs": [{ "name": "other" }] })),
            ("blog", "foreign", json!({ "backendRefs": [{ "namespace": "shop", "name": "web" }] })),
            ("blog", "namesake", json!({ "backendRefs": [{ "name": "web" }] })),
        ];
        let routes = routes.map(|(namespace, name, rule)| {
            let route =
                json!({ "metadata": { "namespace": namespace, "name": name }, "spec": { "rules": [rule] } });
            Arc::new(serde_json::from_value::<HttpRoute>(route).unwrap())
        });
        let found = users(&BTreeSet::from([key("web")]), routes.iter());
        let names: Vec<&str> = found.iter().map(|route| route.name.as_str()).collect();
        assert_eq!(names, ["foreign", "backend", "mirror", "nested"]);
    }

    #[test]
    fn only_a_service_of_the_table_changes_it() {
        let services = Services::default();
        upsert(&services, "web");
        let mut used = UsedServices::new(look_up(&services, "web"));
        upsert(&services, "database");
        assert_eq!(used.take_outdated(&services), Outdated::default());
        services.remove(&("shop".into(), "web".into()));
        assert_eq!(used.take_outdated(&services), outdated_service("web"));
    }

    #[test]
    fn a_service_that_comes_after_its_route_changes_only_that() {
        let (services, mut used) = (Services::default(), UsedServices::default());
        let routes = BTreeSet::from([key("route")]);
        used.add(look_up(&services, "web"), &routes);
        upsert(&services, "web");
        assert_eq!(
            used.take_outdated(&services),
            Outdated { http_routes: routes.clone(), ..Outdated::default() }
        );
        used.add(look_up(&services, "web"), &routes);
        assert_eq!(used.take_outdated(&services), Outdated::default());
    }

    #[test]
    fn a_route_with_the_new_version_of_a_service_does_not_hide_its_change() {
        let (services, mut used) = (Services::default(), UsedServices::default());
        used.add(look_up(&services, "web"), &BTreeSet::from([key("first")]));
        upsert(&services, "web");
        used.add(look_up(&services, "web"), &BTreeSet::from([key("second")]));
        assert_eq!(used.take_outdated(&services), outdated_service("web"));
    }
}
