//! Assigns each node its own range of pod addresses.
//!
//! **Invariant:** the ranges of nodes never overlap. There is a single key for all nodes, so ranges are
//! assigned one after another, and the cache always has the previous ones. IPv6 ranges follow from those of IPv4.

use std::collections::BTreeSet;

use ipnet::{IpNet, Ipv4Net};
use k8s_openapi::api::core::v1::Node;
use naru_model::{Object, loopback, validation::network::parse_cidr};
use naru_store::Key;
use serde_json::json;

use crate::{
    common::{is_deleting, reference},
    framework::{Action, Cache, Change, ClusterView, Controller, Event, Plan, Report, Write, key_of},
};

/// Sets `spec.podCIDR` of nodes.
pub struct NodeIpam {
    /// The cluster CIDRs from which nodes' pod CIDRs are allocated.
    pub pool: Vec<Ipv4Net>,
    /// The prefix length of a node's pod CIDR.
    pub node_prefix: u8,
}

impl Controller for NodeIpam {
    fn name(&self) -> &'static str {
        "node-ipam-controller"
    }

    fn concerns(&self, change: &Change<'_>, _cache: &Cache, enqueue: &mut dyn FnMut(Key)) {
        // A deleted node may free a range that another one needs.
        if change.is::<Node>()
            && (change.is_deleted || change.previous.is_none() || change.entry_lacks_range())
        {
            enqueue(Key::new("nodes", "", ""));
        }
    }

    fn reconcile(&self, _all: &Key, view: &ClusterView<'_>) -> Plan {
        let nodes = view.cache.list::<Node>(None).collect::<Vec<_>>();
        let waiting = nodes.iter().filter(|node| pod_cidrs(node).next().is_none() && !is_deleting(&***node));
        let mut waiting = waiting.peekable();
        let mut plan = Plan::nothing();
        if waiting.peek().is_none() {
            return plan;
        }
        let taken = nodes.iter().flat_map(|node| pod_cidrs(node)).filter_map(ipv4_range).collect::<Vec<_>>();
        let mut free = self.free(&taken);
        plan.then(waiting.map(|node| match free.next() {
            Some(range) => assign(node, range),
            None => complain(node, self.node_prefix),
        }));
        plan
    }
}

impl Change<'_> {
    fn entry_lacks_range(&self) -> bool {
        let node = crate::framework::decoded::<Node>(self.entry);
        node.is_some_and(|node| pod_cidrs(&node).next().is_none())
    }
}

impl NodeIpam {
    /// The ranges that do not overlap with `taken`, the lowest first.
    fn free(&self, taken: &[Ipv4Net]) -> impl Iterator<Item = Ipv4Net> {
        let prefix = self.node_prefix;
        let ranges = move |cluster_range: &Ipv4Net| cluster_range.subnets(prefix).into_iter().flatten();
        // The ranges of this size that overlap with a taken one: those inside it, or the one around it.
        let around =
            |range: &Ipv4Net| Ipv4Net::new(range.network(), prefix).ok().map(|subnet| subnet.trunc());
        let touched = taken.iter().flat_map(|range| ranges(range).chain(around(range)));
        let touched = touched.collect::<BTreeSet<_>>();
        self.pool.iter().flat_map(ranges).filter(move |range| !touched.contains(range))
    }
}

fn assign(node: &Node, range: Ipv4Net) -> Write {
    let cidr = range.to_string();
    let spec = json!({"podCIDR": cidr, "podCIDRs": loopback::pod_cidrs(&cidr)});
    let patch = json!({"metadata": {"uid": node.uid()}, "spec": spec});
    Write::merge_patch(key_of::<Node>("", node.name()), "", patch)
}

fn complain(node: &Node, prefix: u8) -> Write {
    let message = format!(
        "Node {} status is now: CIDRNotAvailable: no /{prefix} range of pod addresses is free; delete a node, and start \
         the servers with a larger --node-cidr-mask-size to divide its range",
        node.name()
    );
    let success = Some(Event::warning("CIDRNotAvailable", message));
    Write::from(Action::EmitEvent).reported(Report { about: reference(node), success, failure: None })
}

fn pod_cidrs(node: &Node) -> impl Iterator<Item = &str> {
    let spec = node.spec.as_ref();
    let one = spec.and_then(|spec| spec.pod_cidr.as_deref());
    let many = spec.into_iter().flat_map(|spec| spec.pod_cidrs.iter().flatten()).map(String::as_str);
    one.into_iter().chain(many).filter(|cidr| !cidr.is_empty())
}

fn ipv4_range(cidr: &str) -> Option<Ipv4Net> {
    match parse_cidr(cidr)? {
        IpNet::V4(range) => Some(range),
        IpNet::V6(_) => None,
    }
}
