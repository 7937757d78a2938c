//! Compares the requests of an application's pod with the free resources of nodes, as the scheduler will.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{LimitRange, Node, Pod, PodSpec};
use naru_model::{Object as _, amounts::Amounts, pod};
use naru_store::{Scope, Snapshot};

pub struct NodeCapacity {
    wanted: Amounts,
    /// By node, the requests and the number of its pods.
    used: HashMap<String, (Amounts, i64)>,
}

impl NodeCapacity {
    pub fn read(view: &Snapshot, namespace: &str, mut template: PodSpec) -> Self {
        let ranges = view.list::<LimitRange>(&Scope::namespace("limitranges", namespace));
        let items = ranges.iter().flat_map(|range| &range.spec).flat_map(|spec| &spec.limits);
        let defaults: Vec<_> =
            items.filter(|item| item.type_ == "Container").flat_map(|item| &item.default_request).collect();
        // Admission gives a pod these requests, which its template lacks.
        for container in template.containers.iter_mut().chain(template.init_containers.iter_mut().flatten()) {
            let resources = container.resources.get_or_insert_default();
            for (name, amount) in resources.limits.iter().chain(defaults.iter().copied()).flatten() {
                resources
                    .requests
                    .get_or_insert_default()
                    .entry(name.clone())
                    .or_insert_with(|| amount.clone());
            }
        }
        let mut used = HashMap::<String, (Amounts, i64)>::new();
        for other in view.list::<Pod>(&Scope::all("pods")) {
            if let Some(node) = pod::node_name(&other).filter(|_| pod::is_active(&other)) {
                let (requests, count) = used.entry(node.into()).or_default();
                requests.add(&Amounts::new(&pod::reserved(&other)));
                *count += 1;
            }
        }
        Self { wanted: Amounts::new(&pod::requests(&template)), used }
    }

    /// The first resource of which the node has too little for the pod.
    pub fn lacking(&self, node: &Node) -> Option<&str> {
        let (mut free, allowed_pods) = Amounts::of_node(node);
        let (used, pods) = self.used.get(node.name()).cloned().unwrap_or_default();
        free.subtract(&used);
        let standard = [
            ("CPU", self.wanted.milli_cpu, free.milli_cpu),
            ("memory", self.wanted.memory, free.memory),
            ("ephemeral storage", self.wanted.ephemeral_storage, free.ephemeral_storage),
            ("pod capacity", 1, allowed_pods.saturating_sub(pods)),
        ];
        let extended =
            self.wanted.extended.iter().map(|(name, wanted)| (name.as_str(), *wanted, free.extended(name)));
        standard
            .into_iter()
            .chain(extended)
            .find(|&(_, wanted, free)| wanted > free.max(0))
            .map(|(name, ..)| name)
    }
}
