//! Ingresses: one that names no class gets the default one. Neither they, routes nor Applications take a host from another namespace.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde::de::DeserializeOwned;

use super::{
    application_hosts,
    chain::{Plugin, Write},
    default_class,
};
use naru_apimachinery::AnyObject;
use naru_application::Application;
use naru_model::{ApiError, Object};
use naru_routing::{ClaimChange, ClaimSource, GATEWAY_GROUP, GrpcRoute, HostError, HttpRoute, Objects};
use naru_store::{Scope, Snapshot};

const CLASSES: &str = "ingressclasses.networking.k8s.io";
const INGRESSES: &str = "ingresses.networking.k8s.io";
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";
/// The annotation that named an Ingress's class before there was a field for it.
const ANNOTATION: &str = "kubernetes.io/ingress.class";

pub(super) struct DefaultIngressClass;

impl Plugin for DefaultIngressClass {
    fn mutate(&self, write: &Write<'_>, object: &mut dyn AnyObject) -> Result<(), ApiError> {
        let Some(ingress) = object.get_mut::<Ingress>().filter(|_| write.is_create()) else { return Ok(()) };
        let is_annotated = ingress
            .metadata
            .annotations
            .as_ref()
            .is_some_and(|annotations| annotations.contains_key(ANNOTATION));
        let spec = ingress.spec.get_or_insert_default();
        if spec.ingress_class_name.is_none() && !is_annotated {
            let class = default_class::<IngressClass>(write.view, CLASSES, &[IS_DEFAULT]);
            spec.ingress_class_name = class.and_then(|class| class.metadata.name.clone());
        }
        Ok(())
    }
}

/// Refuses a claim to a host that another namespace owns or routes, and claims beyond the namespace's budget.
pub(super) struct HostOwnership;

impl Plugin for HostOwnership {
    fn validate(&self, write: &Write<'_>, object: &dyn AnyObject) -> Result<(), ApiError> {
        let info = &write.call.served.info;
        if let Some(application) = object.get::<Application>() {
            return check_application(write, application).map_err(|message| write.refuse(object, message));
        }
        let checked = match (info.group, info.plural) {
            ("networking.k8s.io", "ingresses") => {
                let old = write.old.and_then(|old| old.get::<Ingress>());
                check(
                    write.view,
                    old.map(ClaimSource::Ingress),
                    object.get::<Ingress>().map(ClaimSource::Ingress),
                )
            }
            (GATEWAY_GROUP, "httproutes") => {
                let (old, new) = (write.old.and_then(decode::<HttpRoute>), decode::<HttpRoute>(object));
                check(
                    write.view,
                    old.as_ref().map(ClaimSource::HttpRoute),
                    new.as_ref().map(ClaimSource::HttpRoute),
                )
            }
            (GATEWAY_GROUP, "grpcroutes") => {
                let (old, new) = (write.old.and_then(decode::<GrpcRoute>), decode::<GrpcRoute>(object));
                check(
                    write.view,
                    old.as_ref().map(ClaimSource::GrpcRoute),
                    new.as_ref().map(ClaimSource::GrpcRoute),
                )
            }
            _ => Ok(()),
        };
        checked.map_err(|error| write.refuse(object, error.to_string()))
    }
}

/// Checks the route that the controller will write for the application.
fn check_application(write: &Write<'_>, new: &Application) -> Result<(), String> {
    let old = write.old.and_then(|old| old.get::<Application>());
    let classes = all::<IngressClass>(write.view, CLASSES);
    let Some(change) = application_hosts::RouteChange::new(write.view, &classes, old, new) else {
        return Ok(());
    };
    let (old, new) = (change.old.as_ref().map(ClaimSource::HttpRoute), ClaimSource::HttpRoute(&change.new));
    check(write.view, old, Some(new)).map_err(|error| error.to_string())?;
    change.check_rivals(write.view)
}

fn check(
    view: &Snapshot,
    old: Option<ClaimSource<'_>>,
    new: Option<ClaimSource<'_>>,
) -> Result<(), HostError> {
    let Some(new) = new else { return Ok(()) };
    let stored = Objects {
        ingress_classes: all(view, CLASSES),
        namespaces: all(view, "namespaces"),
        ..Objects::default()
    };
    let Some(change) = ClaimChange::new(&stored, old, new)? else { return Ok(()) };
    change.check(&Objects {
        ingresses: all(view, INGRESSES),
        http_routes: routes(view, "httproutes"),
        grpc_routes: routes(view, "grpcroutes"),
        ..stored
    })
}

/// A route that cannot be decoded has no effect, and so claims nothing.
fn decode<T: DeserializeOwned>(route: &dyn AnyObject) -> Option<T> {
    serde_json::from_value(route.to_value().ok()?).ok()
}

fn routes<T: DeserializeOwned + Send + Sync + 'static>(view: &Snapshot, plural: &str) -> Vec<Arc<T>> {
    let resource = format!("{plural}.{GATEWAY_GROUP}");
    view.range(&Scope::all(&resource), None).filter_map(|entry| entry.brief().ok()).collect()
}

pub(super) fn all<T: Object>(view: &Snapshot, resource: &str) -> Vec<Arc<T>> {
    view.range(&Scope::all(resource), None).filter_map(|entry| entry.typed().ok()).collect()
}
