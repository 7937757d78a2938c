//! Spreads the pods of a workload over the nodes, so that the loss of a node affects few of them.
//!
//! Pods belong to the same workload if they have the same controlling owner, such as a ReplicaSet.
//! Kubernetes' default spreading uses selectors instead, with the same result. Pods with `topologySpreadConstraints`
//! are spread by these alone. Not here: zones.

use crate::{
    PodInfo,
    framework::{ClusterView, NodeScore, Scale, Score},
};

pub struct EvenSpread;

/// Score: the number of the workload's pods on the node. Fewer are better.
impl Score for EvenSpread {
    fn weight(&self) -> i64 {
        2
    }

    fn scale(&self) -> Scale {
        Scale::FewerIsBetter
    }

    fn prepare<'a>(&self, pod: &'a PodInfo, _cluster: ClusterView<'a>) -> Option<NodeScore<'a>> {
        let workload = pod.workload.as_deref().filter(|_| pod.spread_constraints().is_empty())?;
        Some(Box::new(move |node| i64::from(node.pods_of(workload))))
    }
}
