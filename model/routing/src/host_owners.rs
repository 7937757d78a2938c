//! Decides which namespace a host name of Ingresses belongs to.
//!
//! An Ingress claims the hosts for which it names a certificate, even while the Secret is missing. The oldest claim wins. A
//! wildcard covers one label, as in certificates, and does not affect older claims.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::Ingress;

use super::{Objects, ingress, table::HostOwner};

/// The annotation of an IngressClass that lets rules claim their hosts, too, if it is `true`.
pub const EXCLUSIVE_HOSTS: &str = "gateway.naru.dev/exclusive-hosts";
/// The annotation of an Ingress with the namespaces that may use its hosts: a list with commas, or `*`.
pub(super) const SHARED_WITH: &str = "gateway.naru.dev/share-hosts-with";
const EVERYBODY: &str = "*";

/// The claims that have won, by host name.
pub(super) struct HostOwners<'a>(BTreeMap<&'a str, Claim<'a>>);

struct Claim<'a> {
    namespace: &'a str,
    shared_with: BTreeSet<&'a str>,
}

impl<'a> HostOwners<'a> {
    pub fn new(objects: &'a Objects) -> Self {
        let mut classes = objects.ingress_classes.iter().filter(|class| ingress::is_own_class(class));
        let rules_claim = classes.any(|class| {
            class
                .metadata
                .annotations
                .as_ref()
                .and_then(|all| all.get(EXCLUSIVE_HOSTS))
                .is_some_and(|is| is == "true")
        });
        let mut owners = Self(BTreeMap::new());
        for ingress in ingress::oldest_first(objects) {
            let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
            let shared_with = ingress.metadata.annotations.as_ref().and_then(|all| all.get(SHARED_WITH));
            for host in claimed_hosts(ingress, rules_claim) {
                if !owners.admit(host, namespace) {
                    continue;
                }
                // A claim below the namespace's own wildcard does not end the sharing of that.
                let inherited = owners.claim(host).filter(|claim| claim.namespace == namespace);
                let inherited = inherited.map(|claim| claim.shared_with.clone()).unwrap_or_default();
                let claim = owners.0.entry(host).or_insert(Claim { namespace, shared_with: inherited });
                if claim.namespace == namespace {
                    claim
                        .shared_with
                        .extend(shared_with.iter().flat_map(|list| list.split(',')).map(str::trim));
                }
            }
        }
        owners
    }

    fn claim(&self, host: &str) -> Option<&Claim<'a>> {
        let wildcard = || self.0.get(format!("*.{}", host.split_once('.')?.1).as_str());
        self.0.get(host).or_else(wildcard)
    }

    /// Whether rules of `namespace` for `host` have an effect.
    pub fn admit(&self, host: &str, namespace: &str) -> bool {
        self.claim(host).is_none_or(|claim| {
            claim.namespace == namespace
                || [namespace, EVERYBODY].iter().any(|name| claim.shared_with.contains(name))
        })
    }

    /// Whether `host` belongs to another namespace, which may share it.
    pub fn is_foreign(&self, host: &str, namespace: &str) -> bool {
        self.claim(host).is_some_and(|claim| claim.namespace != namespace)
    }

    pub fn to_table(&self) -> Vec<HostOwner> {
        let owner = |(hostname, claim): (&&str, &Claim<'_>)| {
            let namespaces =
                claim.shared_with.iter().chain([&claim.namespace]).map(|name| (*name).to_owned());
            let namespaces = (!claim.shared_with.contains(EVERYBODY)).then(|| namespaces.collect());
            HostOwner { hostname: (*hostname).to_owned(), namespaces }
        };
        self.0.iter().map(owner).collect()
    }
}

/// The hosts of an Ingress's certificates. A certificate without hosts is for those of the rules.
fn claimed_hosts(ingress: &Ingress, rules_claim: bool) -> impl Iterator<Item = &str> {
    let tls = ingress.spec.iter().flat_map(|spec| spec.tls.iter().flatten());
    let tls = tls.filter(|tls| tls.secret_name.as_ref().is_some_and(|name| !name.is_empty()));
    let rules_claim = rules_claim || tls.clone().any(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty));
    let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
    let of_rules = rules.filter(move |_| rules_claim).filter_map(|rule| rule.host.as_ref());
    let hosts = tls.flat_map(|tls| tls.hosts.iter().flatten()).chain(of_rules);
    hosts.map(String::as_str).filter(|host| !host.is_empty())
}

/// A host that `namespace` would take from another one if `before` became `after`.
///
/// The age of an Ingress says nothing about that of its claims. So the API server refuses such a change.
pub fn taken_host(before: &Objects, after: &Objects, namespace: &str) -> Option<String> {
    let (before, after) = (HostOwners::new(before), HostOwners::new(after));
    let is_taken = |host: &&&str| !before.admit(host, namespace) && after.admit(host, namespace);
    before.0.keys().chain(after.0.keys()).find(is_taken).map(|host| (*host).to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};

    use super::*;
    use crate::INGRESS_CONTROLLER;

    /// Ingresses from the oldest to the newest, each with its namespace, spec and the namespaces to share with.
    fn objects(is_exclusive: bool, ingresses: &[(&str, Value, &str)]) -> Objects {
        let class = json!({
            "metadata": { "name": "naru", "annotations": { EXCLUSIVE_HOSTS: is_exclusive.to_string() } },
            "spec": { "controller": INGRESS_CONTROLLER },
        });
        let ingress = |(age, (namespace, spec, shared)): (usize, &(&str, Value, &str))| {
            let annotations = json!({ SHARED_WITH: shared, "kubernetes.io/ingress.class": "naru" });
            let created = format!("2026-01-01T00:00:0{age}Z");
            let metadata =
                json!({ "namespace": namespace, "creationTimestamp": created, "annotations": annotations });
            Arc::new(serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap())
        };
        Objects {
            ingress_classes: vec![Arc::new(serde_json::from_value(class).unwrap())],
            ingresses: ingresses.iter().enumerate().map(ingress).collect(),
            ..Objects::default()
        }
    }

    fn tls(host: &str) -> Value {
        json!({ "tls": [{ "hosts": [host], "secretName": "tls" }] })
    }

    fn rule(host: &str) -> Value {
        json!({ "rules": [{ "host": host }] })
    }

    fn admitted(objects: &Objects, host: &str) -> String {
        let owners = HostOwners::new(objects);
        ["a", "b", "c"].into_iter().filter(|namespace| owners.admit(host, namespace)).collect()
    }

    #[test]
    fn the_oldest_certificate_that_covers_a_host_decides() {
        let all = objects(
            false,
            &[("c", tls("old.test"), ""), ("b", tls("*.test"), ""), ("a", tls("new.test"), "")],
        );
        let hosts = ["old.test", "new.test", "*.test", "deep.new.test", ""];
        assert_eq!(hosts.map(|host| admitted(&all, host)), ["c", "b", "b", "abc", "abc"]);
    }

    #[test]
    fn only_the_owner_shares_a_host() {
        for (of_owner, expected) in [("", "a"), ("x, b", "ab"), ("*", "abc")] {
            let all = objects(false, &[("a", tls("shop.test"), of_owner), ("b", tls("shop.test"), "c")]);
            assert_eq!(admitted(&all, "shop.test"), expected);
        }
    }

    #[test]
    fn rules_claim_hosts_on_request_or_with_a_certificate_that_names_none() {
        let ingresses = [("a", rule("shop.test"), ""), ("b", rule("shop.test"), "")];
        assert_eq!([false, true].map(|is| admitted(&objects(is, &ingresses), "shop.test")), ["abc", "a"]);
        let spec = json!({ "tls": [{ "secretName": "tls" }], "rules": [{ "host": "shop.test" }] });
        assert_eq!(admitted(&objects(false, &[("b", spec, "")]), "shop.test"), "b");
    }

    #[test]
    fn an_older_ingress_cannot_be_changed_to_take_a_host() {
        for (owned, wanted, taken) in [
            ("shop.test", "shop.test", Some("shop.test")),
            ("shop.test", "*.test", Some("shop.test")),
            ("*.test", "shop.test", Some("shop.test")),
            ("shop.test", "blog.test", None),
        ] {
            let [before, after] = [json!({}), tls(wanted)]
                .map(|spec| objects(false, &[("b", spec, ""), ("a", tls(owned), "")]));
            assert_eq!(taken_host(&before, &after, "b").as_deref(), taken);
        }
    }
}
