//! `topologySpreadConstraints`: spreads pods evenly over domains, which are nodes with the same value of a label, such
//! as those of a zone, or each node for itself.
//!
//! Not here: `matchLabelKeys`, which the API server has added to the selector.

use std::collections::BTreeMap;

use ahash::AHashMap;
use k8s_openapi::api::core::v1::TopologySpreadConstraint;
use naru_model::{node_affinity, selector::matches_api};
use naru_store::{Meta, Scope};

use super::taint_toleration::untolerated;
use crate::{
    NodeInfo, PodInfo,
    framework::{ClusterView, Filter, FilterResult, NodeFilter, NodeScore, Scale, Score},
};

pub struct PodTopologySpread;

/// The `whenUnsatisfiable` of constraints that exclude nodes.
const REQUIRED: &str = "DoNotSchedule";
const UNEVEN: &str = "node(s) didn't match pod topology spread constraints";
const WITHOUT_LABEL: &str = "node(s) didn't match pod topology spread constraints (missing required label)";

/// A topology spread constraint with the current pod count per domain.
struct Spread<'a> {
    constraint: &'a TopologySpreadConstraint,
    /// The number of selected pods in each domain.
    pods: AHashMap<&'a str, i64>,
}

impl Filter for PodTopologySpread {
    fn watches(&self, pod: &PodInfo, labels: Option<&BTreeMap<String, String>>) -> bool {
        let mut constraints = pod.spread_constraints().iter();
        constraints.any(|constraint| constraint.when_unsatisfiable == REQUIRED && selects(constraint, labels))
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>> {
        let spreads = Spread::all(pod, REQUIRED, cluster);
        if spreads.is_empty() {
            return None;
        }
        // The number of pods that a domain may have before this one comes.
        let limit = |spread: &Spread<'_>| {
            let itself = i64::from(selects(spread.constraint, pod.labels()));
            spread.fewest() + i64::from(spread.constraint.max_skew) - itself
        };
        let limits: Vec<_> = spreads.iter().map(limit).collect();
        Some(Box::new(move |node| {
            for (spread, limit) in spreads.iter().zip(&limits) {
                match spread.pods_near(node) {
                    None => return FilterResult::refused(WITHOUT_LABEL),
                    Some(pods) if pods > *limit => return FilterResult::refused(UNEVEN),
                    Some(_) => (),
                }
            }
            FilterResult::Fits
        }))
    }
}

/// Score: the number of selected pods in the node's topology domains. Fewer are better. With many domains, each pod
/// weighs more, as each domain has fewer; with a high `maxSkew`, differences weigh less.
impl Score for PodTopologySpread {
    fn weight(&self) -> i64 {
        2
    }

    fn scale(&self) -> Scale {
        Scale::FewerIsBetter
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeScore<'a>> {
        let spreads = Spread::all(pod, "ScheduleAnyway", cluster);
        if spreads.is_empty() {
            return None;
        }
        // A node without the label is worse than any with it.
        let worst: Vec<_> = spreads.iter().map(|spread| spread.most() + 1).collect();
        Some(Box::new(move |node| {
            let points = spreads.iter().zip(&worst).map(|(spread, worst)| {
                let weight = ((spread.pods.len() + 2) as f64).ln();
                let pods = spread.pods_near(node).unwrap_or(*worst);
                pods as f64 * weight + f64::from(spread.constraint.max_skew - 1)
            });
            points.sum::<f64>().round() as i64
        }))
    }
}

impl<'a> Spread<'a> {
    /// The pod's constraints with this `whenUnsatisfiable`.
    fn all(pod: &'a PodInfo, action: &str, cluster: ClusterView<'a>) -> Vec<Self> {
        let constraints = pod.spread_constraints().iter();
        let constraints: Vec<_> =
            constraints.filter(|constraint| constraint.when_unsatisfiable == action).collect();
        let has_labels = |node: &NodeInfo| {
            constraints.iter().all(|constraint| node.label(&constraint.topology_key).is_some())
        };
        let spread = |constraint: &'a TopologySpreadConstraint| {
            let domain_of = |node: &'a NodeInfo| {
                let is_counted = has_labels(node) && counts(constraint, pod, node);
                node.label(&constraint.topology_key).filter(|_| is_counted)
            };
            let domains = cluster.cache.nodes().iter().filter_map(domain_of);
            let mut pods: AHashMap<_, _> = domains.map(|domain| (domain, 0)).collect();
            let is_selected =
                |other: &Meta| other.deletion_timestamp.is_none() && selects(constraint, Some(&other.labels));
            let scope = Scope::namespace("pods", pod.namespace());
            for domain in cluster.nodes_with(scope, is_selected).filter_map(domain_of) {
                *pods.entry(domain).or_default() += 1;
            }
            Self { constraint, pods }
        };
        constraints.iter().copied().map(spread).collect()
    }

    /// The number of pods in the node's domain. `None` if the node lacks the label.
    fn pods_near(&self, node: &NodeInfo) -> Option<i64> {
        let domain = node.label(&self.constraint.topology_key)?;
        Some(self.pods.get(domain).copied().unwrap_or(0))
    }

    /// The number of pods in the emptiest domain; 0 if there are fewer domains than `minDomains`.
    fn fewest(&self) -> i64 {
        let has_enough = self.pods.len() >= self.constraint.min_domains.unwrap_or(1) as usize;
        self.pods.values().copied().min().filter(|_| has_enough).unwrap_or(0)
    }

    fn most(&self) -> i64 {
        self.pods.values().copied().max().unwrap_or(0)
    }
}

fn selects(constraint: &TopologySpreadConstraint, labels: Option<&BTreeMap<String, String>>) -> bool {
    constraint.label_selector.as_ref().is_some_and(|selector| matches_api(selector, labels))
}

/// Whether the constraint takes the node into account, by its `nodeAffinityPolicy` and `nodeTaintsPolicy`.
fn counts(constraint: &TopologySpreadConstraint, pod: &PodInfo, node: &NodeInfo) -> bool {
    let ignores_affinity = constraint.node_affinity_policy.as_deref() == Some("Ignore");
    let honors_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    let spec = pod.pod.spec.as_ref();
    (ignores_affinity || spec.is_none_or(|spec| node_affinity::is_met(spec, &node.name, node.labels())))
        && (!honors_taints || untolerated(pod, node).is_none())
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Cluster, info, labelled_pod, zones};
    use super::*;
    use serde_json::{Value, json};

    const FITS: &str = "";

    /// A zone spread constraint, with the overrides in `change`.
    fn rule(change: &Value) -> Value {
        let mut constraint = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}}});
        json_patch::merge(&mut constraint, change);
        json!({"topologySpreadConstraints": [constraint]})
    }

    /// Checks on which nodes the pod `web-9` may run, given the existing `pods`.
    fn check(change: &Value, pods: &[&str], expected: [&str; 4]) {
        let pod = info(&labelled_pod("web-9", &rule(change)));
        let found = Cluster::with(&zones(pods)).rejections(&PodTopologySpread, &pod);
        assert_eq!(found, expected, "{change} with {pods:?}");
    }

    #[test]
    fn no_domain_gets_too_many_pods() {
        let (everywhere, only_b) = ([FITS, FITS, FITS, WITHOUT_LABEL], [UNEVEN, UNEVEN, FITS, WITHOUT_LABEL]);
        let plain = json!({});
        check(&plain, &[], everywhere);
        check(&plain, &["amber web-1"], only_b);
        check(&plain, &["amber web-1", "cedar web-2"], everywhere);
        check(&plain, &["amber web-1", "birch web-2", "cedar web-3"], only_b);
        check(&plain, &["amber db-1", "dune web-1"], everywhere);
        check(&json!({"maxSkew": 2}), &["amber web-1"], everywhere);
        check(&json!({"minDomains": 2}), &["amber web-1", "cedar web-2"], everywhere);
        check(
            &json!({"minDomains": 3}),
            &["amber web-1", "cedar web-2"],
            [UNEVEN, UNEVEN, UNEVEN, WITHOUT_LABEL],
        );
        check(&json!({"topologyKey": "host"}), &["amber web-1"], [UNEVEN, FITS, FITS, FITS]);
        check(&json!({"labelSelector": null}), &["amber web-1"], everywhere);
        check(&json!({"labelSelector": {"matchLabels": null}}), &["amber db-1"], only_b);
        check(&json!({"whenUnsatisfiable": "ScheduleAnyway"}), &["amber web-1"], [FITS; 4]);
    }

    #[test]
    fn pods_of_other_namespaces_and_those_being_deleted_do_not_count() {
        let pod = info(&labelled_pod("web-9", &rule(&json!({}))));
        for change in [json!({"namespace": "other"}), json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})] {
            let mut objects = zones(&["amber web-1"]);
            json_patch::merge(&mut objects[4]["metadata"], &change);
            let rejections = Cluster::with(&objects).rejections(&PodTopologySpread, &pod);
            assert_eq!(rejections, [FITS, FITS, FITS, WITHOUT_LABEL], "{change}");
        }
    }

    #[test]
    fn policies_decide_which_nodes_count() {
        let mut objects = zones(&["amber web-1"]);
        objects[2]["spec"] = json!({"taints": [{"key": "x", "effect": "NoSchedule"}]});
        let cluster = Cluster::with(&objects);
        // Without cedar, zone a is the emptiest.
        for (selector, policies, fits) in [
            (json!({}), json!({}), false),
            (json!({}), json!({"nodeTaintsPolicy": "Honor"}), true),
            (json!({"zone": "a"}), json!({}), true),
            (json!({"zone": "a"}), json!({"nodeAffinityPolicy": "Ignore"}), false),
        ] {
            let mut rules = rule(&policies);
            rules["nodeSelector"] = selector;
            let rejections = cluster.rejections(&PodTopologySpread, &info(&labelled_pod("web-9", &rules)));
            assert_eq!(rejections[0] == FITS, fits, "{rules}");
        }
    }

    #[test]
    fn nodes_in_emptier_domains_are_preferred() {
        let soft = rule(&json!({"whenUnsatisfiable": "ScheduleAnyway"}));
        let cluster = Cluster::with(&zones(&["amber web-1", "birch web-2", "cedar web-3"]));
        let points = cluster.points(&PodTopologySpread, &info(&labelled_pod("web-9", &soft)));
        assert_eq!(points, [3, 3, 1, 4]);
    }
}
