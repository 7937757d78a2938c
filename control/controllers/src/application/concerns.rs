//! Finds the Applications that a change affects. Only rare changes cost more than a look-up.

use std::sync::Arc;

use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::Job,
    core::v1::{ConfigMap, LimitRange, Namespace, PersistentVolumeClaim, Pod, Secret, Service},
    networking::v1::IngressClass,
};
use naru_application::{Application, names::ApplicationName, queue::Queue, task};
use naru_model::tenant;
use naru_routing::{Gateway, HttpRoute, default_gateway, entrance};
use naru_store::{Entry, Key};

use super::route::{GATEWAYS, ROUTES};
use crate::{
    acme,
    framework::{Cache, Change, decoded, key_of, resource_of},
};

pub fn enqueue_affected(change: &Change<'_>, cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
    let key = &change.entry.key;
    let mut enqueue_one = |namespace: &str, name: &str| {
        let key = key_of::<Application>(namespace, name);
        if cache.entry(&key).is_some() {
            enqueue(key);
        }
    };
    let has_fixed_name = change.is::<Deployment>()
        || change.is::<Service>()
        || change.is::<Secret>()
        || change.is::<PersistentVolumeClaim>()
        || key.resource() == ROUTES;
    if has_fixed_name || change.is::<Pod>() || change.is::<ReplicaSet>() || change.is::<ConfigMap>() {
        for name in change.states().filter_map(|entry| ApplicationName::in_labels(&entry.meta.labels)) {
            enqueue_one(key.namespace(), name);
        }
    }
    if change.is::<Job>() || change.is::<Pod>() {
        for name in change.states().filter_map(|entry| task::application_in(&entry.meta.labels)) {
            enqueue_one(key.namespace(), name);
        }
    }
    if has_fixed_name && change.is_deleted {
        // The object may have been another's, and in the way.
        let shortened = ["-canary", "-data"].into_iter().filter_map(|suffix| key.name().strip_suffix(suffix));
        shortened.chain([key.name()]).for_each(|name| enqueue_one(key.namespace(), name));
    }
    if change.is::<Queue>() {
        if is_more_than_status(change) {
            enqueue_one(key.namespace(), key.name().split('.').next().unwrap_or_default());
        }
    } else if change.is::<Secret>() {
        for name in secret_users(cache, key) {
            enqueue_one(key.namespace(), &name);
        }
        for (namespace, host) in acme::affected_hosts(change) {
            let names = routed(cache, &namespace, |route| route.spec.hostnames.contains(&host));
            for name in names {
                enqueue_one(&namespace, &name);
            }
        }
        if change.states().any(is_certificate) {
            let own = format!("secret/{}", key.name());
            let names = routed(cache, key.namespace(), |route| {
                route.metadata.annotations.get(entrance::TLS) == Some(&own)
            });
            for name in names {
                enqueue_one(key.namespace(), &name);
            }
        }
    } else if change.is::<HorizontalPodAutoscaler>() && is_more_than_status(change) {
        enqueue_one(key.namespace(), key.name().trim_end_matches("-canary"));
        for autoscaler in change.states().filter_map(decoded::<HorizontalPodAutoscaler>) {
            enqueue_one(key.namespace(), autoscaler.spec.scale_target_ref.name.trim_end_matches("-canary"));
        }
    } else if let Some(namespace) = affected_namespace(change) {
        let applications =
            cache.entries(&resource_of::<Application>(), Some(namespace).filter(|name| !name.is_empty()));
        applications.for_each(|application| enqueue(application.key.clone()));
    }
}

/// Filters the changes of objects whose status changes every few seconds.
fn is_more_than_status(change: &Change<'_>) -> bool {
    let is_same = |previous: &Arc<Entry>| {
        let (old, new) = (&previous.meta, &change.entry.meta);
        old.generation == new.generation
            && old.labels == new.labels
            && old.owner_references == new.owner_references
    };
    change.is_deleted || !change.previous.is_some_and(is_same)
}

/// The namespace whose Applications the change affects without exception. Empty for all namespaces.
fn affected_namespace<'a>(change: &Change<'a>) -> Option<&'a str> {
    let key = &change.entry.key;
    let differs = |read: fn(&Entry) -> Option<String>| {
        change.is_deleted || change.previous.is_none_or(|previous| read(previous) != read(change.entry))
    };
    if change.is::<Namespace>() {
        return differs(|namespace| Some(tenant::is_restricted(&namespace.meta.labels).to_string()))
            .then_some(key.name());
    }
    let is_default_gateway = key.resource() == GATEWAYS
        && (key.namespace(), key.name()) == (default_gateway::NAMESPACE, default_gateway::NAME);
    // The Gateway's status counts its routes, so most of its changes mean nothing for URLs.
    if change.is::<IngressClass>() || (is_default_gateway && differs(address_of)) {
        return Some("");
    }
    change.is::<LimitRange>().then_some(key.namespace())
}

/// The port and the first address of a Gateway, on which URLs depend.
fn address_of(gateway: &Entry) -> Option<String> {
    let gateway = gateway.brief::<Gateway>().ok()?;
    let address = gateway.status.addresses.iter().flatten().next().map(|address| address.value.as_str());
    Some(format!("{}:{}", address.unwrap_or_default(), default_gateway::port(&gateway)?))
}

/// The names of the applications whose spec names the Secret, and of the one after which it is named.
fn secret_users(cache: &Cache, secret: &Key) -> Vec<String> {
    // Searching the text is much cheaper than decoding each Application.
    let may_name = |entry: &&Arc<Entry>| {
        std::str::from_utf8(&entry.plain_json()).is_ok_and(|json| json.contains(secret.name()))
    };
    let resource = resource_of::<Application>();
    let applications = cache
        .entries(&resource, Some(secret.namespace()))
        .filter(may_name)
        .filter_map(decoded::<Application>);
    let users =
        applications.filter(|application| application.spec.secrets.iter().any(|name| name == secret.name()));
    let namesake = secret.name().strip_suffix("-secrets").map(str::to_owned);
    users.filter_map(|application| application.metadata.name.clone()).chain(namesake).collect()
}

fn is_certificate(secret: &Arc<Entry>) -> bool {
    std::str::from_utf8(&secret.json).is_ok_and(|json| json.contains("\"tls.crt\""))
}

/// The names of the namespace's applications whose routes `is_chosen` accepts.
fn routed(cache: &Cache, namespace: &str, is_chosen: impl Fn(&HttpRoute) -> bool) -> Vec<String> {
    let routes = cache.entries(ROUTES, Some(namespace));
    let chosen = routes.filter(|route| route.brief::<HttpRoute>().is_ok_and(|route| is_chosen(&route)));
    chosen.filter_map(|route| ApplicationName::in_labels(&route.meta.labels)).map(str::to_owned).collect()
}
