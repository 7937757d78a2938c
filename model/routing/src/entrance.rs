//! The cluster's public entrance: its domain, and HTTPS for the hosts of Ingresses and of the default Gateway.
//!
//! The settings are annotations of Naru's IngressClass, which control plane and nodes read, and tenants cannot write.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::IngressClass;

use crate::is_own_class;

/// The IngressClass annotation with the domain under which applications get their names: `--domain`.
pub const DOMAIN: &str = "gateway.naru.dev/domain";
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
pub const TENANT: &str = "naru.dev/tenant";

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
}
