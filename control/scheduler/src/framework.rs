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

/// A filter plugin's result for a node.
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

/// The cluster state that plugins may read besides the pod and the node.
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
    /// The node of each matching pod in `scope`, including assumed pods.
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

/// Returns a node's raw score for one pod, on the plugin's own scale.
pub type NodeScore<'a> = Box<dyn Fn(&NodeInfo) -> i64 + 'a>;

/// Decides the order in which waiting pods are tried.
pub trait QueueSort: Send + Sync {
    /// Pods with a higher rank go first. With equal ranks, the pod that has waited longest goes first.
    fn rank(&self, pod: &PodInfo) -> i64;
}

/// A plugin that excludes nodes. A rejected pod is retried only when:
/// - a node changes so that it passes the filters;
/// - the pod has claims, and a storage object changes;
/// - its placement depends on other pods, and those pods or the labels of nodes or namespaces change.
pub trait Filter: Send + Sync {
    /// Whether more nodes may pass this filter for the pod after another pod with these labels is added, removed or
    /// changed.
    fn watches(&self, _pod: &PodInfo, _labels: Option<&BTreeMap<String, String>>) -> bool {
        false
    }

    /// The reason why the pod is currently unschedulable on every node, if there is one.
    fn refuse(&self, _pod: &PodInfo, _cluster: ClusterView<'_>) -> Option<String> {
        None
    }

    /// Examines the pod once, and returns its node filter. `None` if the rule does not concern it.
    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeFilter<'a>>;
}

/// How a plugin's raw scores are normalised to 0–100.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scale {
    /// The raw scores are already 0–100.
    Percent,
    /// The highest raw score among the candidates becomes 100.
    MoreIsBetter,
    /// A raw score of 0 becomes 100, and the highest among the candidates becomes 0.
    FewerIsBetter,
    /// The highest raw score among the candidates becomes 100, and the lowest 0. Raw scores may be negative.
    Relative,
}

/// A plugin that scores the feasible nodes.
pub trait Score: Send + Sync {
    fn weight(&self) -> i64;
    fn scale(&self) -> Scale;
    /// Examines the pod once, and returns its scoring function. `None` if all nodes are equally good for it.
    fn prepare<'a>(&self, pod: &'a PodInfo, cluster: ClusterView<'a>) -> Option<NodeScore<'a>>;
}

/// The plugins of a scheduler, in the order in which they run.
pub struct Profile {
    pub queue_sort: Box<dyn QueueSort>,
    pub filters: Vec<Box<dyn Filter>>,
    pub scores: Vec<Box<dyn Score>>,
}
