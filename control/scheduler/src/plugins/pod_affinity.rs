//! `podAffinity` and `podAntiAffinity`: keeps pods near certain other pods, or apart from them.
//!
//! A term selects pods and names a label of nodes. Nodes with the same value of that label, such as a zone or a
//! single node, are a domain. Required terms exclude domains, and preferred ones rate them. Terms of pods that are
//! there already count, too: their required anti-affinity excludes domains, and their other terms rate them.
//!
//! Not here: `matchLabelKeys` and `mismatchLabelKeys`, which the API server has added to the selectors.

use std::{collections::BTreeMap, slice};

use ahash::{AHashMap, AHashSet};
use k8s_openapi::{api::core::v1::PodAffinityTerm, apimachinery::pkg::apis::meta::v1::LabelSelector};
use naru_model::selector::matches_api;
use naru_store::{Key, Meta, Scope, Snapshot};

use crate::{
    Footprint, NodeInfo, PodInfo,
    framework::{ClusterView, Filter, FilterResult, NodeFilter, NodeScore, Scale, Score},
};

pub struct InterPodAffinity;

const NOT_NEAR: &str = "node(s) didn't match pod affinity rules";
const NOT_APART: &str = "node(s) didn't match pod anti-affinity rules";
/// The rejection reason for nodes that are excluded only by existing pods' anti-affinity.
pub const REPELLED: &str = "node(s) didn't satisfy existing pods anti-affinity rules";
/// The score weight of an existing pod's required affinity term that selects the incoming pod.
const REQUIRED_WEIGHT: i64 = 1;

/// A topology domain: the key and value of a node label.
type Domain<'a> = (&'a str, &'a str);

impl Filter for InterPodAffinity {
    fn watches(&self, pod: &PodInfo, labels: Option<&BTreeMap<String, String>>) -> bool {
        let mut terms = affinity(pod).iter().chain(anti_affinity(pod));
        terms.any(|term| selects(term, labels))
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        let (near, apart) = (affinity(pod), anti_affinity(pod));
        let closed = closed_domains(pod, cluster);
        if near.is_empty() && apart.is_empty() && closed.is_empty() {
            return None;
        }
        // For affinity, one pod must be selected by all terms.
        let joined: AHashSet<_> = occupied(near, pod, cluster).collect();
        let avoided = apart.iter().flat_map(|term| occupied(slice::from_ref(term), pod, cluster));
        let avoided: AHashSet<_> = avoided.collect();
        // The first of several pods that want to be together may go anywhere.
        let selects_itself = |term| is_about(term, pod, pod.namespace(), pod.labels(), cluster.objects);
        let is_first = joined.is_empty() && near.iter().all(selects_itself);
        Some(Box::new(move |node| {
            let is_near = |term| domain(node, term).is_some_and(|found| is_first || joined.contains(&found));
            let is_avoided = |term| domain(node, term).is_some_and(|found| avoided.contains(&found));
            if !near.iter().all(is_near) {
                FilterResult::refused(NOT_NEAR)
            } else if apart.iter().any(is_avoided) {
                FilterResult::refused(NOT_APART)
            } else {
                FilterResult::fits_if(!domains(node).any(|found| closed.contains(&found)), REPELLED)
            }
        }))
    }
}

/// Score: a sum over the existing pods in the node's topology domains. Each adds the weights of the incoming pod's
/// preferred terms that select it, and of its own terms that select the incoming pod. Anti-affinity weights are
/// negative.
impl Score for InterPodAffinity {
    fn weight(&self) -> i64 {
        2
    }

    fn scale(&self) -> Scale {
        Scale::Relative
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeScore<'a>> {
        let mut points = AHashMap::<Domain<'a>, i64>::default();
        for (term, weight) in preferences(pod) {
            for domain in occupied(slice::from_ref(term), pod, cluster) {
                *points.entry(domain).or_default() += weight;
            }
        }
        for other in cluster.cache.pods_with_affinity() {
            let required = affinity(other).iter().map(|term| (term, REQUIRED_WEIGHT));
            for (term, weight) in preferences(other).chain(required) {
                if is_about(term, other, pod.namespace(), pod.labels(), cluster.objects)
                    && let Some(domain) = domain_of(other, term, cluster)
                {
                    *points.entry(domain).or_default() += weight;
                }
            }
        }
        if points.is_empty() {
            return None;
        }
        Some(Box::new(move |node| domains(node).filter_map(|domain| points.get(&domain)).sum()))
    }
}

/// The topology domains from which other pods' required anti-affinity excludes this pod.
fn closed_domains<'a>(pod: &PodInfo, cluster: ClusterView<'a>) -> AHashSet<Domain<'a>> {
    let mut closed = AHashSet::default();
    for other in cluster.cache.pods_with_affinity() {
        let terms = anti_affinity(other).iter();
        let terms =
            terms.filter(|term| is_about(term, other, pod.namespace(), pod.labels(), cluster.objects));
        closed.extend(terms.filter_map(|term| domain_of(other, term, cluster)));
    }
    closed
}

/// The topology domains of each pod that matches all these terms of `pod`.
fn occupied<'a>(
    terms: &'a [PodAffinityTerm],
    pod: &'a PodInfo,
    cluster: ClusterView<'a>,
) -> impl Iterator<Item = Domain<'a>> {
    let is_selected = move |other: &Meta| {
        let labels = Some(&*other.labels);
        terms.iter().all(|term| is_about(term, pod, &other.namespace, labels, cluster.objects))
    };
    let scope = if terms.iter().any(is_local) {
        Scope::namespace("pods", pod.namespace())
    } else {
        Scope::all("pods")
    };
    let nodes = (!terms.is_empty()).then(|| cluster.nodes_with(scope, is_selected));
    nodes.into_iter().flatten().flat_map(move |node| terms.iter().filter_map(move |term| domain(node, term)))
}

/// Whether a term of `owner` selects a pod with these labels in this namespace.
fn is_about(
    term: &PodAffinityTerm,
    owner: &Footprint,
    namespace: &str,
    labels: Option<&BTreeMap<String, String>>,
    objects: &Snapshot,
) -> bool {
    let is_selected = |selector: &LabelSelector| {
        let found = objects.get(&Key::new("namespaces", "", namespace));
        matches_api(selector, found.as_ref().map(|entry| &*entry.meta.labels))
    };
    selects(term, labels)
        && ((is_local(term) && namespace == owner.namespace())
            || term.namespaces.iter().flatten().any(|name| name == namespace)
            || term.namespace_selector.as_ref().is_some_and(is_selected))
}

/// Whether the term selects pods only in its owner's namespace, as most do.
fn is_local(term: &PodAffinityTerm) -> bool {
    term.namespace_selector.is_none() && term.namespaces.as_ref().is_none_or(Vec::is_empty)
}

fn selects(term: &PodAffinityTerm, labels: Option<&BTreeMap<String, String>>) -> bool {
    term.label_selector.as_ref().is_some_and(|selector| matches_api(selector, labels))
}

/// The node's topology domain for a term. `None` if the node lacks the `topologyKey` label.
fn domain<'a>(node: &'a NodeInfo, term: &'a PodAffinityTerm) -> Option<Domain<'a>> {
    Some((term.topology_key.as_str(), node.label(&term.topology_key)?))
}

/// The topology domain of the pod's node for a term.
fn domain_of<'a>(pod: &Footprint, term: &'a PodAffinityTerm, cluster: ClusterView<'a>) -> Option<Domain<'a>> {
    domain(cluster.cache.node_of(&pod.key)?, term)
}

fn domains(node: &NodeInfo) -> impl Iterator<Item = Domain<'_>> {
    node.labels().into_iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()))
}

/// The required terms of `podAffinity`.
fn affinity(pod: &Footprint) -> &[PodAffinityTerm] {
    let rules = pod.pod_affinity.as_ref().and_then(|rules| rules.pod_affinity.as_ref());
    let terms = rules.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_deref());
    terms.unwrap_or_default()
}

/// The required terms of `podAntiAffinity`.
fn anti_affinity(pod: &Footprint) -> &[PodAffinityTerm] {
    let rules = pod.pod_affinity.as_ref().and_then(|rules| rules.pod_anti_affinity.as_ref());
    let terms = rules.and_then(|rules| rules.required_during_scheduling_ignored_during_execution.as_deref());
    terms.unwrap_or_default()
}

/// All preferred terms with their weights, which are negative for `podAntiAffinity`.
fn preferences(pod: &Footprint) -> impl Iterator<Item = (&PodAffinityTerm, i64)> {
    let near = pod.pod_affinity.iter().flat_map(|rules| &rules.pod_affinity);
    let near = near.flat_map(|rules| &rules.preferred_during_scheduling_ignored_during_execution);
    let apart = pod.pod_affinity.iter().flat_map(|rules| &rules.pod_anti_affinity);
    let apart = apart.flat_map(|rules| &rules.preferred_during_scheduling_ignored_during_execution);
    let near = near.flatten().map(|term| (&term.pod_affinity_term, i64::from(term.weight)));
    near.chain(apart.flatten().map(|term| (&term.pod_affinity_term, -i64::from(term.weight))))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Cluster, info, labelled_pod, zones};
    use super::*;
    use serde_json::{Value, json};

    const FITS: &str = "";

    fn term(key: &str, app: &str) -> Value {
        json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}})
    }

    fn near(term: Value) -> Value {
        json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
    }

    fn apart(term: Value) -> Value {
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}})
    }

    /// Checks on which nodes the pod `web-9` may run with these affinity rules, given the existing `pods`.
    fn check(rules: &Value, pods: &[&str], expected: [&str; 4]) {
        let found =
            Cluster::with(&zones(pods)).rejections(&InterPodAffinity, &info(&labelled_pod("web-9", rules)));
        assert_eq!(found, expected, "{rules} with {pods:?}");
    }

    #[test]
    fn required_affinity_leads_to_the_domains_of_other_pods() {
        check(&near(term("zone", "db")), &["amber db-1"], [FITS, FITS, NOT_NEAR, NOT_NEAR]);
        check(&near(term("host", "db")), &["amber db-1", "dune db-2"], [FITS, NOT_NEAR, NOT_NEAR, FITS]);
        check(&near(term("zone", "db")), &["amber web-1"], [NOT_NEAR; 4]);
        // The first pod with affinity to its own label can go to any zone.
        check(&near(term("zone", "web")), &["amber db-1"], [FITS, FITS, FITS, NOT_NEAR]);
        check(&near(term("zone", "web")), &["cedar web-1"], [NOT_NEAR, NOT_NEAR, FITS, NOT_NEAR]);
        // One pod must be selected by all terms.
        let mut both = near(term("zone", "db"));
        let terms = "/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution";
        *both.pointer_mut(terms).expect("the terms") = json!([term("zone", "db"), term("zone", "web")]);
        check(&both, &["amber db-1", "amber web-1"], [NOT_NEAR; 4]);
    }

    #[test]
    fn required_anti_affinity_excludes_the_domains_of_other_pods() {
        check(&apart(term("zone", "db")), &["amber db-1"], [NOT_APART, NOT_APART, FITS, FITS]);
        check(
            &apart(term("host", "web")),
            &["amber web-1", "cedar web-2"],
            [NOT_APART, FITS, NOT_APART, FITS],
        );
        check(&apart(json!({"topologyKey": "host"})), &["amber db-1"], [FITS; 4]);
        let all = json!({"topologyKey": "host", "labelSelector": {}});
        check(&apart(all), &["amber db-1"], [NOT_APART, FITS, FITS, FITS]);
    }

    #[test]
    fn required_anti_affinity_of_other_pods_also_counts() {
        let mut objects = zones(&["dune db-1"]);
        let mut loner = labelled_pod("db-2", &apart(term("zone", "web")));
        loner["spec"]["nodeName"] = "amber".into();
        objects.push(loner);
        let cluster = Cluster::with(&objects);
        let rejections =
            |name: &str| cluster.rejections(&InterPodAffinity, &info(&labelled_pod(name, &json!({}))));
        assert_eq!(rejections("web-1"), [REPELLED, REPELLED, FITS, FITS]);
        assert_eq!(rejections("other-1"), [FITS; 4]);
    }

    #[test]
    fn terms_select_pods_in_their_namespaces() {
        let mut db = labelled_pod("db-1", &json!({"nodeName": "amber"}));
        db["metadata"]["namespace"] = "data".into();
        let namespace = json!({"kind": "Namespace", "metadata": {"name": "data", "labels": {"team": "x"}}});
        let cluster = Cluster::with(&[zones(&[]), vec![db, namespace]].concat());
        let team = |name: &str| json!({"matchLabels": {"team": name}});
        for (namespaces, is_selected) in [
            (json!({}), false),
            (json!({"namespaces": ["data"]}), true),
            (json!({"namespaces": ["default"]}), false),
            (json!({"namespaceSelector": {}}), true),
            (json!({"namespaceSelector": team("x")}), true),
            (json!({"namespaceSelector": team("y")}), false),
            (json!({"namespaceSelector": team("y"), "namespaces": ["data"]}), true),
        ] {
            let mut term = term("host", "db");
            json_patch::merge(&mut term, &namespaces);
            let rejections =
                cluster.rejections(&InterPodAffinity, &info(&labelled_pod("web-1", &apart(term))));
            assert_eq!(rejections[0] == NOT_APART, is_selected, "{namespaces}");
        }
    }

    #[test]
    fn preferred_terms_of_both_sides_give_points() {
        let prefers = |kind: &str, weight: i32, term: Value| {
            let preference = json!({"weight": weight, "podAffinityTerm": term});
            json!({"affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution": [preference]}}})
        };
        let mut objects = zones(&["amber db-1", "amber web-1"]);
        for (node, name, rules) in [
            ("birch", "mate-1", near(term("host", "web"))),
            ("cedar", "friend-1", prefers("podAffinity", 3, term("zone", "web"))),
            ("dune", "foe-1", prefers("podAntiAffinity", 7, term("host", "web"))),
        ] {
            let mut pod = labelled_pod(name, &rules);
            pod["spec"]["nodeName"] = node.into();
            objects.push(pod);
        }
        let mut rules = prefers("podAffinity", 10, term("zone", "db"));
        json_patch::merge(&mut rules, &prefers("podAntiAffinity", 5, term("host", "web")));
        let cluster = Cluster::with(&objects);
        let points = |rules: &Value| cluster.points(&InterPodAffinity, &info(&labelled_pod("web-9", rules)));
        assert_eq!(points(&rules), [5, 11, 3, -7]);
        assert_eq!(points(&json!({})), [0, 1, 3, -7]);
    }
}
