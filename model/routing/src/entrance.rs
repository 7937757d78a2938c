//! The cluster's public entrance: its domain, and HTTPS for the hosts of Ingresses and of the default Gateway.
//!
//! The settings are annotations of Naru's IngressClass, which control plane and nodes read, and tenants cannot write.

mod https; // The hosts that request certificates.
#[cfg(test)]
mod tests;

pub use https::{ACME_LABEL, ACME_NAMESPACE, acme_hosts, acme_secret, is_acme_secret};
pub(crate) use https::{CertificateSource, add_certificates, own_secrets};

use std::{net::IpAddr, sync::Arc};

use k8s_openapi::api::networking::v1::IngressClass;

use crate::{
    EntranceRules, Gateway, Objects, Part, Table, default_gateway,
    ingress::{HTTP, HTTPS},
    is_own_class,
};

/// The IngressClass annotation with the domain under which applications get their names: `--domain`.
pub const DOMAIN: &str = "gateway.naru.dev/domain";
/// The IngressClass annotation that, if "false", leaves load balancers without a class to another controller: `--load-balancer`.
pub const LOAD_BALANCER: &str = "gateway.naru.dev/load-balancer";
/// The IngressClass annotation that turns ACME on, with the account's contact: `--acme-email`.
pub const ACME_EMAIL: &str = "gateway.naru.dev/acme-email";
/// The IngressClass annotation with the URL of the CA's directory, if that is not Let's Encrypt: `--acme-directory`.
pub const ACME_DIRECTORY: &str = "gateway.naru.dev/acme-directory";
/// The IngressClass annotation with the thumbprint of the ACME account's key (RFC 8555 §8.1). The controller sets it.
pub const ACME_THUMBPRINT: &str = "gateway.naru.dev/acme-thumbprint";
/// The annotation with which an Ingress or a route gets HTTPS: `acme`, or `secret/NAME` for a certificate of its own.
pub const TLS: &str = "gateway.naru.dev/tls";
/// The Namespace annotation with further domains that belong to it, separated by commas. Each includes the names below it.
pub const DOMAINS: &str = "gateway.naru.dev/domains";
/// The Namespace label, with the value `true`, that keeps it from using any host name outside its own domains.
pub const TENANT: &str = naru_model::pod::TENANT_MARK.0;

/// The settings of the entrance.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entrance {
    pub domain: Option<String>,
    pub acme_email: Option<String>,
    pub acme_directory: Option<String>,
    pub acme_thumbprint: Option<String>,
}

impl Entrance {
    /// Reads the settings from the cluster's IngressClasses.
    pub fn of(classes: &[Arc<IngressClass>]) -> Self {
        let setting = |name: &str| {
            let mut own = classes.iter().filter(|class| is_own_class(class));
            own.find_map(|class| {
                class.metadata.annotations.as_ref()?.get(name).filter(|value| !value.is_empty()).cloned()
            })
        };
        Self {
            domain: setting(DOMAIN),
            acme_email: setting(ACME_EMAIL),
            acme_directory: setting(ACME_DIRECTORY),
            acme_thumbprint: setting(ACME_THUMBPRINT),
        }
    }

    /// The host of an application that names none: `NAME.DOMAIN` in the namespace `default`, else `NAME.NAMESPACE.DOMAIN`.
    pub fn default_host(&self, namespace: &str, name: &str) -> String {
        let domain = self.domain.as_deref().unwrap_or("localhost");
        match namespace {
            "default" => format!("{name}.{domain}"),
            namespace => format!("{name}.{namespace}.{domain}"),
        }
    }

    /// Whether the settings put the routes of the default Gateway on the ports 80 and 443.
    pub fn is_public(&self) -> bool {
        self.domain.is_some() || self.acme_email.is_some()
    }
}

/// Whether the lower-case `host` is under `.localhost`. Gateways serve such names only to local clients.
pub fn is_local(host: &str) -> bool {
    host.ends_with(".localhost")
}

/// The URL of a host of the default Gateway's routes. `None` until that Gateway is ready enough for the URL to be known.
///
/// A cluster without root has loopback addresses, and cannot have the ports 80 and 443. Its URLs have the Gateway's own port,
/// which redirects to HTTPS on a node port.
pub fn url(
    entrance: &Entrance,
    default_gateway: Option<&Gateway>,
    host: &str,
    has_certificate: bool,
) -> Option<String> {
    let gateway = default_gateway?;
    if has_certificate || entrance.is_public() && !is_local(host) {
        let address = gateway.status.addresses.as_ref()?.first()?;
        if !address.value.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()) {
            return Some(format!("{}://{host}", if has_certificate { "https" } else { "http" }));
        }
    }
    Some(match default_gateway::port(gateway)? {
        80 => format!("http://{host}"),
        port => format!("http://{host}:{port}"),
    })
}

/// Whether the routes of the default Gateway are also served on the ports of the Ingresses.
pub(crate) fn is_shared(entrance: &Entrance, objects: &Objects) -> bool {
    let has_own_certificate = || {
        default_gateway::routes(objects).any(|(_, route, _)| {
            matches!(CertificateSource::new(&route.annotations), Some(CertificateSource::Secret(_)))
        })
    };
    objects.gateways.iter().any(|gateway| default_gateway::is_key(&gateway.key()))
        && (entrance.is_public() || has_own_certificate())
}

/// Marks the listeners that form the entrance.
pub(crate) fn mark_listeners(entrance: &Entrance, is_shared: bool, table: &mut Table) {
    let acme_thumbprint = entrance.acme_thumbprint.clone();
    let rules = EntranceRules { has_default_routes: is_shared, acme_thumbprint };
    for name in [HTTP, HTTPS].into_iter().chain(is_shared.then_some(default_gateway::LISTENER_PART)) {
        if let Some(Part::Listener(listener)) = table.parts.get_mut(name) {
            listener.entrance = Some(rules.clone());
        }
    }
}
