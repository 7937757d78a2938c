//! The route that an Application stands for, as far as its hosts are concerned.
//!
//! The controller's write of the route would be refused, too, but only after the Application's client has got its response.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressClass;
use naru_application::{Application, Exposure, names::ApplicationName};
use naru_model::Object as _;
use naru_routing::{
    GATEWAY_GROUP, HttpMatch, HttpRoute, HttpRule, ParentReference, default_gateway, entrance::Entrance,
};
use naru_store::{Key, Scope, Snapshot};

/// An Application's route before and after a write that changes its hosts.
pub(super) struct RouteChange {
    pub old: Option<HttpRoute>,
    pub new: HttpRoute,
}

impl RouteChange {
    /// `None` if the application gains no host.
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
        let known = match old {
            Some(old) => hosts(&entrance, old),
            None => stored.as_ref().map(|route| route.spec.hostnames.clone()).unwrap_or_default(),
        };
        let wanted = hosts(&entrance, new);
        if wanted.iter().all(|host| known.contains(host)) {
            return None;
        }
        let route = |hostnames: Vec<String>| {
            let mut route = blank_route(new, stored.as_deref());
            route.spec.hostnames = hostnames;
            route
        };
        Some(Self { old: (!known.is_empty()).then(|| route(known)), new: route(wanted) })
    }

    /// Fails if another route of the namespace has all paths of a gained host. One of the two would get no requests.
    pub fn check_rivals(&self, view: &Snapshot) -> Result<(), String> {
        let (namespace, name) = (&self.new.metadata.namespace, &self.new.metadata.name);
        let is_gained = |host: &&String| {
            self.new.spec.hostnames.contains(host)
                && self.old.as_ref().is_none_or(|old| !old.spec.hostnames.contains(host))
        };
        let resource = resource();
        for entry in view.range(&Scope::namespace(&resource, namespace), None) {
            let Ok(other) = entry.brief::<HttpRoute>() else { continue };
            if let Some(host) = other.spec.hostnames.iter().find(is_gained)
                && other.metadata.name != *name
                && default_gateway::is_parent(&other.spec.parent_refs, namespace)
                && other.spec.rules.iter().any(has_all_paths)
            {
                return Err(format!(
                    "the HTTPRoute {} has the host {host} already: choose another one with --host",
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

fn hosts(entrance: &Entrance, application: &Application) -> Vec<String> {
    if application.spec.expose.unwrap_or_default() != Exposure::Public {
        Vec::new()
    } else if application.spec.hosts.is_empty() {
        vec![entrance.default_host(application.namespace(), application.name())]
    } else {
        application.spec.hosts.clone()
    }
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

fn has_all_paths(rule: &HttpRule) -> bool {
    let is_unconditional = |matcher: &HttpMatch| {
        let is_root = matcher.path.as_ref().is_none_or(|path| {
            path.r#type.as_deref().is_none_or(|kind| kind == "PathPrefix")
                && path.value.as_deref().is_none_or(|value| value == "/")
        });
        is_root && matcher.method.is_none() && matcher.headers.is_empty() && matcher.query_params.is_empty()
    };
    rule.matches.is_empty() || rule.matches.iter().any(is_unconditional)
}
