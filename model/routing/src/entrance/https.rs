//! The hosts for which Ingresses and routes request HTTPS by the annotation [`TLS`], and the Secrets with their certificates.
//!
//! Certificates are in the routes' own entries of the table, so that a new route changes no listener.
//!
//! **Invariant:** a certificate is ordered and served only for the namespace that owns the host. Sharing a host does not share that.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use k8s_openapi::api::networking::v1::Ingress;
use naru_model::Object as _;

use super::{Entrance, TLS, is_local};
use crate::{
    Certificate, Cluster, ObjectKey, Objects, Part, Problem, Table, default_gateway, host_owners::HostOwners,
    ingress, is_wildcard, part_name,
};

/// The namespace of all [`acme_secret`]s. Tenants can neither read nor write them there.
pub const ACME_NAMESPACE: &str = "kube-system";
/// The label that every [`acme_secret`] must have, with any value. Nodes may read all Secrets of [`ACME_NAMESPACE`] that have it,
/// in one watch. So the account's key must not have it.
pub const ACME_LABEL: &str = "gateway.naru.dev/acme-certificate";

const ACME_PREFIX: &str = "naru-acme.";
/// The maximum length of a Secret's name, in bytes.
const MAX_NAME: usize = 253;

/// The value of the annotation [`TLS`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertificateSource<'a> {
    Acme,
    /// The name of a Secret in the object's namespace.
    Secret(&'a str),
}

/// A host for which an object requests HTTPS.
struct HttpsRequest<'a> {
    kind: &'static str,
    namespace: &'a str,
    name: &'a str,
    host: &'a str,
    source: CertificateSource<'a>,
}

impl<'a> CertificateSource<'a> {
    /// `None` if the annotation is missing or invalid.
    pub fn new(annotations: &'a BTreeMap<String, String>) -> Option<Self> {
        match annotations.get(TLS)?.as_str() {
            "acme" => Some(Self::Acme),
            value => value
                .strip_prefix("secret/")
                .filter(|name| (1..=MAX_NAME).contains(&name.len()))
                .map(Self::Secret),
        }
    }

    pub fn of_ingress(ingress: &'a Ingress) -> Option<Self> {
        Self::new(ingress.metadata.annotations.as_ref()?)
    }

    /// Why the Secret that an object of `namespace` names cannot be used, if so.
    pub fn problem(self, namespace: &str, cluster: &dyn Cluster) -> Option<Problem> {
        let Self::Secret(name) = self else { return None };
        let why = cluster.certificate_problem(&ObjectKey::new(namespace, name))?;
        Some(Problem::new("InvalidCertificateRef", why))
    }
}

/// The TLS Secret with the certificate that ACME has issued for a namespace's host. It needs the label [`ACME_LABEL`].
///
/// Gateways ignore it while it lacks `tls.crt` or `tls.key`, or they are empty. The name has the namespace, so that a host's next
/// owner gets a key of its own.
pub fn acme_secret(namespace: &str, host: &str) -> ObjectKey {
    ObjectKey::new(ACME_NAMESPACE, &format!("{ACME_PREFIX}{namespace}.{host}"))
}

/// Whether the key is that of an [`acme_secret`].
pub fn is_acme_secret(secret: &ObjectKey) -> bool {
    secret.namespace == ACME_NAMESPACE && secret.name.starts_with(ACME_PREFIX)
}

/// The namespaces and hosts for which certificates are to be ordered, whether or not the cluster has an ACME account.
///
/// `objects` must have the Namespaces, IngressClasses, Ingresses, HTTPRoutes and GRPCRoutes.
pub fn acme_hosts(objects: &Objects) -> BTreeSet<(String, String)> {
    let owners = HostOwners::new(objects);
    requests(objects)
        .filter(|request| request.source == CertificateSource::Acme && request.secret(&owners).is_some())
        .map(|request| (request.namespace.to_owned(), request.host.to_owned()))
        .collect()
}

/// The Secrets that objects name in the annotation, whoever owns their hosts.
pub(crate) fn own_secrets(objects: &Objects) -> impl Iterator<Item = (&str, &str)> {
    requests(objects).filter_map(|request| match request.source {
        CertificateSource::Secret(name) => Some((request.namespace, name)),
        CertificateSource::Acme => None,
    })
}

/// Adds the certificates to the routes that the entrance serves.
pub(crate) fn add_certificates(
    entrance: &Entrance,
    objects: &Objects,
    owners: &HostOwners<'_>,
    table: &mut Table,
) {
    let has_acme = entrance.acme_email.is_some();
    for request in requests(objects).filter(|request| has_acme || request.source != CertificateSource::Acme) {
        let Some(secret) = request.secret(owners) else { continue };
        let Some(Part::Route(route)) = table.parts.get_mut(&request.part_name()) else { continue };
        let listeners = [ingress::HTTPS, default_gateway::LISTENER_PART];
        if route.attachments.iter().any(|attachment| listeners.contains(&attachment.listener.as_str())) {
            route.certificates.push(Certificate { hostname: request.host.to_owned(), secret });
        }
    }
}

impl HttpsRequest<'_> {
    /// `None` if the namespace does not own the host, or no CA can certify it.
    fn secret(&self, owners: &HostOwners<'_>) -> Option<ObjectKey> {
        if owners.owner(self.host) != Some(self.namespace) {
            return None;
        }
        match self.source {
            CertificateSource::Secret(name) => Some(ObjectKey::new(self.namespace, name)),
            CertificateSource::Acme => Some(acme_secret(self.namespace, self.host))
                .filter(|secret| is_certifiable(self.host) && secret.name.len() <= MAX_NAME),
        }
    }

    fn part_name(&self) -> String {
        let key = ObjectKey::new(self.namespace, self.name);
        if self.kind == "Ingress" { ingress::part_name(&key, self.host) } else { part_name(self.kind, &key) }
    }
}

/// Whether HTTP-01 can prove the name (RFC 8555 §8.3).
fn is_certifiable(host: &str) -> bool {
    host.contains('.') && !is_wildcard(host) && !is_local(host) && host.parse::<IpAddr>().is_err()
}

fn requests(objects: &Objects) -> impl Iterator<Item = HttpsRequest<'_>> {
    let route_requests = default_gateway::routes(objects).filter_map(|(kind, route, hosts)| {
        let (namespace, name) = (route.namespace.as_str(), route.name.as_str());
        let source = CertificateSource::new(&route.annotations)?;
        Some(hosts.iter().map(move |host| HttpsRequest { kind, namespace, name, host, source }))
    });
    let ingress_requests = ingress::own(objects).filter_map(|ingress| {
        let (namespace, name) = (ingress.namespace(), ingress.name());
        let source = CertificateSource::of_ingress(ingress)?;
        let hosts = hosts_without_certificate(ingress).into_iter();
        Some(hosts.map(move |host| HttpsRequest { kind: "Ingress", namespace, name, host, source }))
    });
    route_requests.flatten().chain(ingress_requests.flatten())
}

/// The hosts that have paths, and for which `spec.tls` names no Secret.
fn hosts_without_certificate(ingress: &Ingress) -> BTreeSet<&str> {
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let mut hosts: BTreeSet<&str> =
        rules.filter(|rule| rule.http.is_some()).filter_map(|rule| rule.host.as_deref()).collect();
    let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    let tls = tls.filter(|tls| tls.secret_name.as_ref().is_some_and(|name| !name.is_empty()));
    for host in tls.flat_map(|tls| tls.hosts.iter().flatten()) {
        hosts.remove(host.as_str());
    }
    hosts
}
