//! The traits of scheduling rules.
//!
//! Rules are pure: they examine a pod and a node, and never wait or write. Each rule is a file in `plugins/` and
//! implements one or more of these traits. `prepare` examines the pod once per cycle (pre-filter and pre-score in
//! Kubernetes) and returns a closure that is called for each node. It returns `None` if the rule does not concern the
//! pod, so a simple pod costs only a few nanoseconds per node.

use std::{borrow::Cow, collections::BTreeMap};

use naru_store::{Meta, Scope, Snapshot};

use super::{NodeInfo, PodInfo, cache::Cache, preparations::Preparations};

/// Why a node was refused, as users see it: `Insufficient cpu`. Nodes with equal reasons are counted
/// together.
pub type Reason = Cow<'static, str>;

/// A rule's decision about a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FilterResult {
    Fits,
    /// The node is refused, for at least one reason.
    Refused(Vec<Reason>),
}

impl FilterResult {
    pub fn refused(reason: &'static str) -> Self {
        Self::Refused(vec![Cow::Borrowed(reason)])
    }

    pub fn fits_if(fits: bool, reason: &'static str) -> Self {
        if fits { Self::Fits } else { Self::refused(reason) }
    }
}

/// The cluster's state that rules may read beside the pod and a node.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    /// All objects, such as claims and volumes.
    pub objects: &'a Snapshot,
    /// All nodes with their pods.
    pub cache: &'a Cache,
    /// The volumes that are being prepared for pods.
    pub preparations: &'a Preparations,
}

impl<'a> ClusterView<'a> {
    /// The nodes of the matching pods in `scope`, once for each pod. Pods that were placed a moment ago count.
    pub fn nodes_with(
        self,
        scope: Scope,
        matches: impl Fn(&Meta) -> bool,
    ) -> impl Iterator<Item = &'a NodeInfo> {
        // Footprints have no labels: these would take memory for every pod, and change without a new generation.
        let pods = self.objects.range(&scope, None).filter(move |pod| matches(&pod.meta));
        pods.filter_map(move |pod| self.cache.node_of(pod.key.as_str().strip_prefix("pods/")?))
    }
}

/// Decides for one pod whether it may run on a node.
pub type NodeFilter<'a> = Box<dyn Fn(&NodeInfo) -> FilterResult + 'a>;

/// Returns a node's points for one pod, on the scale of the rule.
pub type NodeScore<'a> = Box<dyn Fn(&NodeInfo) -> i64 + 'a>;

/// Decides the order in which waiting pods are tried.
pub trait QueueSort: Send + Sync {
    /// Pods with a higher rank go first. With equal ranks, the pod that has waited longest goes first.
    fn rank(&self, pod: &PodInfo) -> i64;
}

/// A rule that excludes nodes. A refused pod is only tried again when a node changes such that its filters
/// accept the pod; a pod with claims, when anything that concerns volumes changes; and a pod for which other
/// pods matter, when these or the labels of nodes and namespaces change.
pub trait Filter: Send + Sync {
    /// Whether the rule may accept more nodes for the pod when another one with these labels comes to a node,
    /// leaves it or changes.
    fn watches(&self, _pod: &PodInfo, _labels: Option<&BTreeMap<String, String>>) -> bool {
        false
    }

    /// Why no node at all can take the pod now.
    fn refuse(&self, _pod: &PodInfo, _cluster: ClusterView<'_>) -> Option<String> {
        None
    }

    /// Examines the pod once, and returns its node filter. `None` if the rule does not concern it.
    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>>;
}

/// How a rule's points are converted to 0–100.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scale {
    /// The points already are 0–100.
    Percent,
    /// The highest number of points among the candidates becomes 100.
    MoreIsBetter,
    /// 0 points become 100, and the highest number among the candidates becomes 0.
    FewerIsBetter,
    /// The highest number among the candidates becomes 100, and the lowest becomes 0. Points may be negative.
    Relative,
}

/// A rule that rates the nodes that fit.
pub trait Score: Send + Sync {
    fn weight(&self) -> i64;
    fn scale(&self) -> Scale;
    /// Examines the pod once, and returns its scoring function. `None` if all nodes are equally good for it.
    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeScore<'a>>;
}

/// The rules of a scheduler, in the order in which they are applied.
pub struct Profile {
    pub queue_sort: Box<dyn QueueSort>,
    pub filters: Vec<Box<dyn Filter>>,
    pub scores: Vec<Box<dyn Score>>,
}
