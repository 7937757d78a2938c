//! References between objects. Those to another namespace need a ReferenceGrant there.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Cluster, Objects, entrance, gateway_tls,
    grants::Grants,
    ingress, is_own,
    objects::{
        GATEWAY_GROUP, Gateway, ListenerSet, ListenerSpec, ObjectKey, ObjectReference, ParentReference,
    },
    status::Problem,
};

/// The object that holds a reference.
#[derive(Debug, Clone, Copy)]
pub(super) struct Referrer<'a> {
    pub kind: &'static str,
    pub namespace: &'a str,
}

/// The kind and key of a route's parent, if it is a Gateway API object.
pub(super) fn parent(reference: &ParentReference, namespace: &str) -> Option<(&'static str, ObjectKey)> {
    let is_ours = reference.group.as_deref().is_none_or(|group| group == GATEWAY_GROUP);
    let kind = match reference.kind.as_deref() {
        None | Some("Gateway") => "Gateway",
        Some("ListenerSet") => "ListenerSet",
        Some(_) => return None,
    };
    is_ours
        .then(|| (kind, ObjectKey::new(reference.namespace.as_deref().unwrap_or(namespace), &reference.name)))
}

/// Resolves a certificate reference to its Secret. `invalid` is the condition reason for a reference that is permitted
/// but unusable.
pub(super) fn find_certificate(
    from: Referrer<'_>,
    reference: &ObjectReference,
    invalid: &'static str,
    grants: &Grants<'_>,
    cluster: &dyn Cluster,
) -> Result<ObjectKey, Problem> {
    let kind = reference.kind.as_deref().unwrap_or("Secret");
    if kind != "Secret" || reference.group.as_deref().is_some_and(|group| !group.is_empty()) {
        return Err(Problem::new(invalid, format!("a certificate cannot be of kind {kind}")));
    }
    let secret = reference.key(from.namespace);
    if !grants.permit(from, "Secret", &secret) {
        let message = format!("no ReferenceGrant permits the use of the Secret {secret}");
        return Err(Problem::new("RefNotPermitted", message));
    }
    cluster.certificate_problem(&secret).map_or(Ok(secret), |why| Err(Problem::new(invalid, why)))
}

/// The Gateways of our classes.
pub(super) fn own_gateways(objects: &Objects) -> impl Iterator<Item = &Arc<Gateway>> {
    let classes = objects.gateway_classes.iter().filter(|class| is_own(class));
    let classes: BTreeSet<_> = classes.map(|class| &class.metadata.name).collect();
    objects.gateways.iter().filter(move |gateway| classes.contains(&gateway.spec.gateway_class_name))
}

/// The ConfigMaps with the CA certificates that gateways need to verify backends and clients.
pub fn ca_config_maps(objects: &Objects) -> BTreeSet<ObjectKey> {
    let backend_cas = objects.backend_tls_policies.iter().flat_map(|policy| policy.config_maps());
    let grants = &Grants::new(objects);
    let client_cas = own_gateways(objects).flat_map(|gateway| {
        let references = gateway.validations().flat_map(|validation| &validation.ca_certificate_refs);
        references.filter_map(|reference| gateway_tls::config_map(gateway, reference, grants).ok())
    });
    backend_cas.chain(client_cas).collect()
}

/// Whether a Gateway, ListenerSet, Ingress or route that Naru serves has a permitted certificate reference to the Secret.
pub fn is_certificate(objects: &Objects, secret: &ObjectKey) -> bool {
    let grants = Grants::new(objects);
    let is_meant = |from: Referrer<'_>, reference: &ObjectReference| {
        reference.key(from.namespace) == *secret && grants.permit(from, "Secret", secret)
    };
    let is_named = |kind, namespace: &str, listeners: &[ListenerSpec]| {
        let tls = listeners.iter().filter_map(|listener| listener.tls.as_ref());
        tls.flat_map(|tls| &tls.certificate_refs)
            .any(|reference| is_meant(Referrer { kind, namespace }, reference))
    };
    let has_gateway = |set: &ListenerSet| {
        let parent = parent(&set.spec.parent_ref, &set.metadata.namespace);
        own_gateways(objects).any(|gateway| parent == Some(("Gateway", gateway.key())))
    };
    let is_of_gateway = |gateway: &Arc<Gateway>| {
        is_named("Gateway", &gateway.metadata.namespace, &gateway.spec.listeners)
            || gateway
                .client_certificate_ref()
                .is_some_and(|reference| is_meant(gateway.referrer(), reference))
    };
    own_gateways(objects).any(is_of_gateway)
        || objects
            .listener_sets
            .iter()
            .filter(|set| has_gateway(set))
            .any(|set| is_named("ListenerSet", &set.metadata.namespace, &set.spec.listeners))
        || entrance::own_secrets(objects)
            .any(|(namespace, name)| namespace == secret.namespace && name == secret.name)
        || ingress::own(objects).any(|ingress| {
            let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
            ingress.metadata.namespace.as_ref() == Some(&secret.namespace)
                && tls.filter_map(|tls| tls.secret_name.as_ref()).any(|name| *name == secret.name)
        })
}
