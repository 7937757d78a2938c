//! The names that belong to a namespace without any claim: those that spell it, and those that an administrator has granted.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Namespace;
use naru_model::Object as _;
use serde::{Deserialize, Serialize};

use super::records;
use crate::{
    Objects,
    entrance::{DOMAINS, Entrance, TENANT, is_local},
    is_wildcard,
};

/// The domains of all namespaces. The most specific one that has a name decides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Domains {
    /// The cluster's domain. The names below it spell their owners; it has none itself.
    cluster: Option<String>,
    /// The namespace of each domain of [`DOMAINS`].
    granted: BTreeMap<String, String>,
    /// The names below the cluster's domain that a record lists, although they spell another namespace. They were claimed before the
    /// domain was set, and setting it must not take a site down.
    kept: BTreeMap<String, String>,
    /// The namespaces that can use no name outside their domains.
    tenants: BTreeSet<String>,
}

impl Domains {
    /// Reads the IngressClasses and the Namespaces.
    pub(super) fn new(objects: &Objects) -> Self {
        let cluster = Entrance::of(&objects.ingress_classes).domain.map(|domain| normalize(&domain));
        let mut domains = Self { cluster, ..Self::default() };
        for namespace in &objects.namespaces {
            let metadata = &namespace.metadata;
            if metadata.labels.as_ref().and_then(|all| all.get(TENANT)).is_some_and(|is| is == "true") {
                domains.tenants.insert(namespace.name().to_owned());
            }
            for domain in granted_domains(namespace) {
                domains.granted.entry(domain).or_insert_with(|| namespace.name().to_owned());
            }
        }
        let Some(suffix) = domains.cluster.as_ref().map(|cluster| format!(".{cluster}")) else {
            return domains;
        };
        for (namespace, records::Entry { host, .. }) in records::entries(objects) {
            let is_kept = host.ends_with(&suffix)
                && !is_wildcard(host)
                && !domains.tenants.contains(namespace)
                && domains.owner(host) != Some(namespace);
            if is_kept {
                domains.kept.entry(host.to_owned()).or_insert_with(|| namespace.to_owned());
            }
        }
        domains
    }

    /// The namespace in whose domains `host` is.
    pub(crate) fn owner<'a>(&'a self, host: &'a str) -> Option<&'a str> {
        if let Some(labels) = host.strip_suffix(".localhost") {
            return Some(spelled_namespace(labels));
        }
        let mut domain = host;
        loop {
            if let Some(namespace) = self.granted.get(domain) {
                return Some(namespace);
            }
            domain = domain.split_once('.')?.1;
            if self.cluster.as_deref() == Some(domain) {
                let labels = &host[..host.len() - domain.len() - 1];
                return Some(self.kept.get(host).map_or_else(|| spelled_namespace(labels), String::as_str));
            }
        }
    }

    /// Whether `host` belongs to `namespace` without a claim or a record.
    pub(super) fn is_given(&self, host: &str, namespace: &str) -> bool {
        self.owner(host) == Some(namespace) && !self.kept.contains_key(host)
    }

    /// Whether `namespace` is a tenant, and `host` is outside its domains.
    pub(crate) fn is_forbidden(&self, host: &str, namespace: &str) -> bool {
        self.tenants.contains(namespace) && self.owner(host) != Some(namespace)
    }

    /// Whether `namespace` may set cookies for the lower-case `domain`. A tenant must own it, and all names below it.
    pub fn allow_cookies(&self, domain: &str, namespace: &str) -> bool {
        if !self.is_tenant(namespace) {
            return true;
        }
        let is_within =
            |name: &str| name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
        self.owner(domain) == Some(namespace)
            // A grant of the cluster's domain gives only that one name.
            && !self.cluster.as_deref().is_some_and(is_within)
            && self.granted.iter().chain(&self.kept).all(|(name, owner)| owner == namespace || !is_within(name))
    }

    pub fn is_tenant(&self, namespace: &str) -> bool {
        self.tenants.contains(namespace)
    }

    pub(super) fn has_tenants(&self) -> bool {
        !self.tenants.is_empty()
    }

    /// Whether a claim of `namespace` to `host` can have an effect.
    pub(super) fn allow_claim(&self, host: &str, namespace: &str) -> bool {
        self.owner(host).map_or_else(|| !self.tenants.contains(namespace), |owner| owner == namespace)
    }

    /// The granted domains, with their namespaces.
    pub(super) fn granted(&self) -> impl Iterator<Item = (&String, &String)> {
        self.granted.iter()
    }

    /// A name that `namespace` could use instead of `host`.
    pub(super) fn example(&self, host: &str, namespace: &str) -> String {
        let domain = self.cluster.as_deref().filter(|_| !is_local(host)).unwrap_or("localhost");
        format!("NAME.{namespace}.{domain}")
    }
}

/// The domains in the Namespace's annotation [`DOMAINS`], in lower case.
pub fn granted_domains(namespace: &Namespace) -> impl Iterator<Item = String> {
    let list = namespace.metadata.annotations.as_ref().and_then(|all| all.get(DOMAINS));
    list.into_iter().flat_map(|list| list.split(',')).map(normalize).filter(|domain| !domain.is_empty())
}

/// The namespace that the labels before a domain spell: `default` for `NAME`, and `shop` for all that end in `.shop`.
fn spelled_namespace(labels: &str) -> &str {
    labels.rsplit_once('.').map_or("default", |(_, namespace)| namespace)
}

fn normalize(domain: &str) -> String {
    domain.trim().trim_start_matches("*.").trim_matches('.').to_ascii_lowercase()
}
