//! Limits what the NetworkPolicies of one namespace may cost a node.
//!
//! [`MAX_RULES`] is charged before a policy is compiled, and bounds the work. The other limits depend on the pods, and bound
//! the table and the nftables rules.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::networking::v1::{NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec};

use super::compile::Pod;

/// The limit per namespace on the total number of policies, rules, ports and selectors. Each selector is matched
/// against all pods, and no user may overload the nodes with that.
pub const MAX_RULES: usize = 2000;
/// The limit per namespace on the address ranges in all its distinct sets of peers.
pub const MAX_RANGES: usize = 250_000;
/// The limit per namespace on the rules and ports in a node's nftables chains. Pods with the same policies share a chain.
pub const MAX_CHAIN_ENTRIES: usize = 50_000;
/// The number of a selector's requirements that count as one more selector.
const REQUIREMENTS_PER_RULE: usize = 5;
/// The number of IP blocks, exceptions and values of selectors that count as one rule.
const ITEMS_PER_RULE: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Direction {
    Ingress,
    Egress,
}

/// The rules of one policy for one pod.
pub(super) struct Grant<'a> {
    pub pod: &'a Pod,
    pub direction: Direction,
    /// The name of the table entry with the rules.
    pub part: String,
    /// The number of rules and ports in that entry.
    pub entries: usize,
}

/// The part of a namespace's budget that its policies have used.
#[derive(Default)]
pub(super) struct Usage<'a> {
    rules: usize,
    pub ranges: usize,
    /// The sum of the entries of all chains that have pods.
    chain_entries: usize,
    chains: Vec<Chain>,
    /// The position of each pod's chain, by its uid.
    chain_of: HashMap<(&'a str, Direction), usize>,
}

/// One combination of policies.
struct Chain {
    pods: usize,
    entries: usize,
}

impl<'a> Grant<'a> {
    fn key(&self) -> (&'a str, Direction) {
        (&*self.pod.uid, self.direction)
    }
}

impl<'a> Usage<'a> {
    /// Charges a policy towards [`MAX_RULES`], if it fits. Returns whether it does.
    pub(super) fn charge_rules(&mut self, spec: &NetworkPolicySpec) -> bool {
        let rules = self.rules + size(spec);
        if rules <= MAX_RULES {
            self.rules = rules;
        }
        rules <= MAX_RULES
    }

    /// Charges the grants of one policy towards [`MAX_CHAIN_ENTRIES`], if they fit. Returns whether they do.
    pub(super) fn charge_chains(&mut self, grants: &[Grant<'a>]) -> bool {
        // Pods that have the same chain, and get the same rules, move to the same new chain.
        let mut moves = BTreeMap::<(Option<usize>, &str), Vec<&Grant<'a>>>::new();
        for grant in grants {
            moves
                .entry((self.chain_of.get(&grant.key()).copied(), grant.part.as_str()))
                .or_default()
                .push(grant);
        }
        let (mut total, mut leaving) = (self.chain_entries, BTreeMap::<usize, usize>::new());
        for ((old, _), moved) in &moves {
            total += self.entries(*old) + moved[0].entries;
            if let Some(old) = old {
                *leaving.entry(*old).or_default() += moved.len();
            }
        }
        let emptied = leaving.iter().filter(|(old, pods)| self.chains[**old].pods == **pods);
        total -= emptied.map(|(old, _)| self.chains[*old].entries).sum::<usize>();
        if total > MAX_CHAIN_ENTRIES {
            return false;
        }
        self.chain_entries = total;
        for (old, pods) in leaving {
            self.chains[old].pods -= pods;
        }
        for ((old, _), moved) in moves {
            let (position, entries) = (self.chains.len(), self.entries(old) + moved[0].entries);
            self.chains.push(Chain { pods: moved.len(), entries });
            self.chain_of.extend(moved.iter().map(|grant| (grant.key(), position)));
        }
        true
    }

    fn entries(&self, chain: Option<usize>) -> usize {
        chain.map_or(0, |position| self.chains[position].entries)
    }
}

/// How much the policy counts towards its namespace's [`MAX_RULES`].
fn size(spec: &NetworkPolicySpec) -> usize {
    let ingress =
        spec.ingress.iter().flatten().map(|rule| rule_size(rule.from.as_deref(), rule.ports.as_deref()));
    let egress =
        spec.egress.iter().flatten().map(|rule| rule_size(rule.to.as_deref(), rule.ports.as_deref()));
    1 + ingress.chain(egress).sum::<usize>()
}

fn rule_size(peers: Option<&[NetworkPolicyPeer]>, ports: Option<&[NetworkPolicyPort]>) -> usize {
    let (mut size, mut items) = (1 + ports.unwrap_or_default().len(), 0);
    for peer in peers.unwrap_or_default() {
        if let Some(block) = &peer.ip_block {
            items += 1 + block.except.as_ref().map_or(0, Vec::len);
            continue;
        }
        let mut requirements = 0;
        for selector in peer.namespace_selector.iter().chain(&peer.pod_selector) {
            let expressions = selector.match_expressions.as_deref().unwrap_or_default();
            requirements += selector.match_labels.as_ref().map_or(0, BTreeMap::len) + expressions.len();
            items += expressions
                .iter()
                .map(|expression| expression.values.as_ref().map_or(0, Vec::len))
                .sum::<usize>();
        }
        size += 1 + requirements / REQUIREMENTS_PER_RULE;
    }
    size + items / ITEMS_PER_RULE
}
