//! IngressClasses: name the controller that serves an Ingress.

use k8s_openapi::{
    api::networking::v1::{IngressClass, IngressClassParametersReference, IngressClassSpec},
    jiff::Timestamp,
};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, domain_prefixed_path, meta},
};
use serde_json::Value;

use crate::{
    Column, Kind,
    podspec::{OrEmpty, check},
    table,
};

pub struct IngressClasses;

const MAX_CONTROLLER: usize = 250;
/// The annotation that marks the default IngressClass.
const IS_DEFAULT: &str = "ingressclass.kubernetes.io/is-default-class";

static RESOURCE: ResourceInfo = ResourceInfo {
    group: "networking.k8s.io",
    namespaced: false,
    ..ResourceInfo::core("IngressClass", "ingressclasses", "ingressclass", &[])
};

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column("Controller", "string", 0, "Controller that is responsible for handling this class"),
    table::column("Parameters", "string", 0, "A reference to a resource with additional parameters"),
    table::AGE,
];

impl Kind for IngressClasses {
    type Object = IngressClass;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn default(&self, class: &mut IngressClass) {
        if let Some(parameters) = class.spec.as_mut().and_then(|spec| spec.parameters.as_mut()) {
            parameters.scope.get_or_insert_with(|| "Cluster".into());
        }
    }

    fn validate(&self, class: &IngressClass, errors: &mut FieldErrors) {
        let empty = IngressClassSpec::default();
        let spec = class.spec.as_ref().unwrap_or(&empty);
        let path = Path::new("spec");
        let (controller, at) = (spec.controller.or_empty(), path.child("controller"));
        if controller.len() > MAX_CONTROLLER {
            errors.too_long(&at, MAX_CONTROLLER);
        }
        domain_prefixed_path(controller, &at, errors);
        if let Some(parameters) = &spec.parameters {
            validate_parameters(parameters, &path.child("parameters"), errors);
        }
    }

    fn validate_update(&self, new: &IngressClass, old: &IngressClass, errors: &mut FieldErrors) {
        let controller = |class: &IngressClass| class.spec.as_ref().and_then(|spec| spec.controller.clone());
        let path = Path::new("spec").child("controller");
        meta::immutable_field(&path, &controller(new), &controller(old), errors);
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, class: &IngressClass, now: Timestamp) -> Vec<Value> {
        let spec = class.spec.as_ref();
        let parameters =
            spec.and_then(|spec| spec.parameters.as_ref()).map(|reference| match &reference.api_group {
                Some(group) => format!("{}.{group}/{}", reference.kind, reference.name),
                None => format!("{}/{}", reference.kind, reference.name),
            });
        let annotations = class.metadata.annotations.as_ref();
        let is_default = annotations
            .and_then(|annotations| annotations.get(IS_DEFAULT))
            .is_some_and(|value| value == "true");
        let name = class.metadata.name.or_empty();
        vec![
            if is_default { format!("{name} (default)") } else { name.into() }.into(),
            spec.map(|spec| spec.controller.or_empty()).unwrap_or_default().into(),
            parameters.unwrap_or_else(|| "<none>".into()).into(),
            table::age(&class.metadata, now),
        ]
    }
}

fn validate_parameters(reference: &IngressClassParametersReference, path: &Path, errors: &mut FieldErrors) {
    if let Some(group) = &reference.api_group {
        check::subdomain(group, &path.child("apiGroup"), errors);
    }
    check::path_segment(&reference.kind, &path.child("kind"), errors);
    check::path_segment(&reference.name, &path.child("name"), errors);
    let at = path.child("namespace");
    match (reference.scope.or_empty(), &reference.namespace) {
        ("Namespace", None) => errors.required(&at, "`parameters.scope` is set to 'Namespace'"),
        ("Namespace", Some(namespace)) => check::dns_label(namespace, &at, errors),
        ("Cluster", Some(_)) => errors.forbidden(&at, "`parameters.scope` is set to 'Cluster'"),
        ("Cluster", None) => (),
        (other, _) => errors.not_supported(&path.child("scope"), other, &["Cluster", "Namespace"]),
    }
}
