//! Writes an application's HTTPRoute, and reads whether the gateway accepts it.

use std::{borrow::Cow, sync::Arc};

use naru_application::{Addresses, ApplicationStatus, route};
use naru_model::{Delete, owner::controller_reference};
use naru_routing::{
    Gateway, HttpRoute, default_gateway,
    entrance::{self, Entrance},
};
use naru_store::{Entry, Key};
use serde_json::{Value, json};

use super::inputs::{Inputs, NotReady, addresses};
use crate::framework::{Action, Write, controller_of};

pub const ROUTES: &str = "httproutes.gateway.networking.k8s.io";
pub const GATEWAYS: &str = "gateways.gateway.networking.k8s.io";

/// The route that an application has, and the hosts that it must have.
pub struct Route<'a> {
    inputs: &'a Inputs<'a>,
    entrance: Entrance,
    entry: Option<&'a Arc<Entry>>,
    live: Option<Value>,
    addresses: Addresses,
    /// Empty unless the application is public.
    pub hosts: Vec<String>,
}

impl<'a> Route<'a> {
    /// A version may rely on a login that its successor does not need, so it keeps that for as long as it serves.
    pub fn new(inputs: &'a Inputs<'a>, status: &ApplicationStatus) -> Self {
        let serving =
            [status.version, status.canary_version].into_iter().filter_map(|number| status.record(number?));
        let mut spec = Cow::Borrowed(inputs.spec);
        for record in
            serving.filter(|record| !record.logins.is_empty() && record.logins != inputs.spec.logins)
        {
            spec.to_mut().keep_logins(&inputs.name, &record.logins);
        }
        let (entrance, addresses) = addresses(inputs.cache, &inputs.name, &spec);
        let entry = inputs.entry(&key(inputs));
        Self {
            inputs,
            entrance,
            entry,
            live: entry.and_then(|entry| parsed(entry)),
            hosts: addresses.hosts(),
            addresses,
        }
    }

    /// The canary's share in the live route.
    pub fn canary_percent(&self) -> Option<i32> {
        route::canary_percent(&self.inputs.name, self.live.as_ref()?)
    }

    /// The URL of the first host, once the default Gateway has an address.
    pub fn url(&self, has_certificate: bool) -> Option<String> {
        let gateway =
            self.inputs.cache.entry(&Key::new(GATEWAYS, default_gateway::NAMESPACE, default_gateway::NAME));
        let gateway = gateway.and_then(|gateway| gateway.brief::<Gateway>().ok());
        let first = self.addresses.served.first()?;
        let origin = entrance::url(&self.entrance, gateway.as_deref(), &first.host, has_certificate)?;
        Some(origin + first.path.trim_end_matches('/'))
    }

    /// The write that gives the route its hosts and `canary_percent`, and the reason for which it has no effect yet.
    pub fn reconcile(&self, canary_percent: Option<i32>) -> (Option<Write>, Option<NotReady>) {
        if self.hosts.is_empty() {
            let deletion = self.entry.map(|entry| {
                let options = Delete { uid: Some(entry.meta.uid.clone()), ..Delete::default() };
                Write::from(Action::Delete { key: entry.key.clone(), options })
            });
            return (deletion, None);
        }
        let inputs = self.inputs;
        if let Some(taken) = self.taken_address() {
            // The shares must still follow the canary.
            let wanted = self.live.clone().map(|live| route::with_shares(&inputs.name, canary_percent, live));
            return (wanted.and_then(|wanted| self.write(wanted)), Some(taken));
        }
        let wanted =
            route::manifest(&inputs.name, inputs.spec, &self.addresses, canary_percent, self.live.as_ref());
        let bypass = (!self.addresses.logins.is_empty() && route::has_added_rules(&inputs.name, &wanted)).then(|| {
            NotReady::refused(format!(
                "a rule that was added to the HTTPRoute {} leads to the application without its login: remove it",
                inputs.name.name
            ))
        });
        match self.write(wanted) {
            Some(write) => (Some(write), bypass.or_else(|| Some(waiting()))),
            None => (None, bypass.or_else(|| self.rejection())),
        }
    }

    fn write(&self, mut wanted: Value) -> Option<Write> {
        let inputs = self.inputs;
        if self.entry.is_none_or(|entry| controller_of(&entry.meta).is_none()) {
            let mut owners = self.entry.map(|entry| entry.meta.owner_references.to_vec()).unwrap_or_default();
            owners.push(controller_reference(inputs.application));
            wanted["metadata"]["ownerReferences"] = json!(owners);
        }
        let Some(live) = &self.live else {
            return Some(Action::CreateResource { resource: ROUTES, object: wanted }.into());
        };
        // The metadata has the resource version, so the lists cannot replace newer ones.
        (wanted != *live).then(|| {
            Write::merge_patch(
                key(inputs),
                "",
                json!({ "metadata": wanted["metadata"], "spec": wanted["spec"] }),
            )
        })
    }

    /// A refusal if another route of the namespace has an address that this one does not have yet. One of the two would get
    /// no requests. The API refuses the hosts of other namespaces.
    fn taken_address(&self) -> Option<NotReady> {
        let (name, cache) = (&self.inputs.name, self.inputs.cache);
        let has = |entry: &Entry, address| {
            entry.brief::<HttpRoute>().is_ok_and(|route| route::has_address(&route, address))
        };
        let mut new =
            self.addresses.all().filter(|address| !self.entry.is_some_and(|own| has(own, *address)));
        new.find_map(|address| {
            let mut others = cache.routes_with_host(&name.namespace, &address.host);
            let other = others.find(|other| other.key.name() != name.name && has(other, address))?.key.name();
            Some(NotReady::refused(format!(
                "the HTTPRoute {other} has the host {address} already: choose another one"
            )))
        })
    }

    /// The reason for which the live route does not serve all of its hosts.
    fn rejection(&self) -> Option<NotReady> {
        let Some(live) = self.entry.and_then(|entry| entry.brief::<HttpRoute>().ok()) else {
            return Some(waiting());
        };
        let conditions = live.status.parents.iter().flat_map(|parent| &parent.conditions);
        let mut current =
            conditions.clone().filter(|found| found.observed_generation == live.metadata.generation);
        if let Some(found) = current.find(|found| found.reason == naru_routing::INVALID_LOGIN) {
            return Some(NotReady::refused(format!("its login admits nobody: {}", found.message)));
        }
        let accepted: Vec<_> = conditions
            .filter(|found| {
                found.r#type == "Accepted" && found.observed_generation == live.metadata.generation
            })
            .collect();
        // Naru's gateway has a message in a true condition only if other namespaces own some of the hosts.
        let own = live
            .status
            .parents
            .iter()
            .all(|parent| parent.controller_name == naru_routing::GATEWAY_CONTROLLER);
        match accepted.iter().find(|found| found.status != "True" || (own && !found.message.is_empty())) {
            Some(found) => {
                Some(NotReady::refused(format!("the gateway does not accept the route: {}", found.message)))
            }
            None => accepted.is_empty().then(waiting),
        }
    }
}

pub fn key(inputs: &Inputs<'_>) -> Key {
    Key::new(ROUTES, &inputs.name.namespace, &inputs.name.name)
}

fn waiting() -> NotReady {
    NotReady::progressing("waiting for the gateway to accept the route")
}

fn parsed(entry: &Entry) -> Option<Value> {
    serde_json::from_slice(&entry.plain_json()).ok()
}
