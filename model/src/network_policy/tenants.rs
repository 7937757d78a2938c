//! The default rules of tenants' pods, which follow from the label of their namespace.
//!
//! A default applies in each direction in which no NetworkPolicy selects the pod. Not here: the ports of nodes that tenants
//! reach, which only the data plane knows.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    addresses::{AddressSet, public_except},
    table::{IN_USE, NODES, Part, PodRules, Rule, TENANT_PODS, TENANTS},
};

/// The name of the entry with all public addresses, except those of nodes and pods.
const PUBLIC: &str = "public";

/// Adds the entries that all tenants share. `tenants` has the addresses of each one's pods, and `pods` those of the whole cluster.
pub(super) fn add_shared_parts(
    parts: &mut BTreeMap<String, Part>,
    tenants: &BTreeMap<&str, AddressSet>,
    nodes: AddressSet,
    pods: &AddressSet,
) {
    // A CNI plugin may give pods public addresses.
    let public = public_except(nodes.ranges().iter().chain(pods.ranges()).copied());
    let shared = [
        (IN_USE, Part::InUse),
        (TENANTS, Part::Tenants(tenants.keys().map(|name| (*name).to_owned()).collect())),
        (TENANT_PODS, Part::Peers(tenants.values().flat_map(AddressSet::ranges).copied().collect())),
        (PUBLIC, Part::Peers(public)),
        (NODES, Part::Peers(nodes)),
    ];
    parts.extend(shared.map(|(name, part)| (name.to_owned(), part)));
}

/// Gives a pod of the tenant `namespace` its defaults. `own_pods` are the addresses of that namespace.
pub(super) fn confine(
    parts: &mut BTreeMap<String, Part>,
    pod: &mut PodRules,
    namespace: &str,
    own_pods: &AddressSet,
) {
    pod.tenant = Some(namespace.to_owned());
    let own = format!("pods of {namespace}");
    parts.entry(own.clone()).or_insert_with(|| Part::Peers(own_pods.clone()));
    // The requests of gateways come from nodes.
    for (rules, others) in [(&mut pod.ingress, NODES), (&mut pod.egress, PUBLIC)] {
        rules.get_or_insert_with(|| {
            let name = format!("{own} and {others}");
            let rule = |peers: &str| Rule { peers: Some(peers.to_owned()), ports: Vec::new() };
            parts.entry(name.clone()).or_insert_with(|| Part::Rules(vec![rule(&own), rule(others)]));
            BTreeSet::from([name])
        });
    }
}
