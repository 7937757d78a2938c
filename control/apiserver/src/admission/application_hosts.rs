//! The route that an Application stands for, as far as its hosts are concerned.
//!
//! The controller's write of the route would be refused, too, but only after the Application's client has got its response.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressClass;
use naru_application::{Address, Addresses, Application, names::ApplicationName, route};
use naru_model::Object as _;
use naru_routing::{GATEWAY_GROUP, HttpRoute, ParentReference, default_gateway, entrance::Entrance};
use naru_store::{Key, Scope, Snapshot};

/// An Application's route before and after a write that changes its hosts.
pub(super) struct RouteChange {
    pub old: Option<HttpRoute>,
    pub new: HttpRoute,
    gained: Vec<Address>,
}

impl RouteChange {
    /// `None` if the application gains no address.
    pub fn new(
        view: &Snapshot,
        classes: &[Arc<IngressClass>],
        old: Option<&Application>,
        new: &Application,
    ) -> Option<Self> {
        let entrance = Entrance::of(classes);
        let stored = view.get(&Key::new(&resource(), new.namespace(), new.name()));
        let stored = stored.and_then(|entry| entry.brief::<HttpRoute>().ok());
        // An Application that is created again adopts its route.
        let (old, wanted) = (old.map(|old| addresses(&entrance, old)), addresses(&entrance, new));
        let is_known = |address: &&Address| match &old {
            Some(old) => old.all().any(|known| known == *address),
            None => stored.as_ref().is_some_and(|route| route::has_address(route, address)),
        };
        let gained: Vec<_> = wanted.all().filter(|address| !is_known(address)).cloned().collect();
        if gained.is_empty() {
            return None;
        }
        let known = old
            .map(|old| old.hosts())
            .or_else(|| Some(stored.as_ref()?.spec.hostnames.clone()))
            .unwrap_or_default();
        let route = |hostnames: Vec<String>| {
            let mut route = blank_route(new, stored.as_deref());
            route.spec.hostnames = hostnames;
            route
        };
        Some(Self { old: (!known.is_empty()).then(|| route(known)), new: route(wanted.hosts()), gained })
    }

    /// Fails if another route of the namespace has a gained address. One of the two would get no requests.
    pub fn check_rivals(&self, view: &Snapshot) -> Result<(), String> {
        let (namespace, name) = (&self.new.metadata.namespace, &self.new.metadata.name);
        let resource = resource();
        for entry in view.range(&Scope::namespace(&resource, namespace), None) {
            let Ok(other) = entry.brief::<HttpRoute>() else { continue };
            if other.metadata.name != *name
                && let Some(address) = self.gained.iter().find(|address| route::has_address(&other, address))
            {
                return Err(format!(
                    "the HTTPRoute {} has the host {address} already: choose another host or path with --host",
                    other.metadata.name
                ));
            }
        }
        Ok(())
    }
}

fn resource() -> String {
    format!("httproutes.{GATEWAY_GROUP}")
}

fn addresses(entrance: &Entrance, application: &Application) -> Addresses {
    let name = ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
    Addresses::new(&name, &application.spec, entrance)
}

/// The application's route without hosts and rules. It has the age and the annotations of the stored one.
fn blank_route(application: &Application, stored: Option<&HttpRoute>) -> HttpRoute {
    let mut route = HttpRoute::default();
    match stored {
        Some(stored) => route.metadata.clone_from(&stored.metadata),
        None => route.metadata.creation_timestamp = jiff::Timestamp::now().to_string(),
    }
    let name = ApplicationName {
        namespace: application.namespace().to_owned(),
        name: application.name().to_owned(),
    };
    route.metadata.labels = name.labels();
    (route.metadata.namespace, route.metadata.name) = (name.namespace, name.name);
    route.spec.parent_refs = vec![ParentReference {
        name: default_gateway::NAME.to_owned(),
        namespace: Some(default_gateway::NAMESPACE.to_owned()),
        ..ParentReference::default()
    }];
    route
}
