//! Warns when the tenants' quotas exceed what the cluster has. Quotas reserve nothing, so this is allowed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use naru_apimachinery::quota::{DATA_BYTES, KEY_VALUE_BYTES};
use naru_model::quantity::Quantity;

use super::list::{self, Tenant, amount};

/// An allocatable resource of nodes, the entries of quotas that take from it, and their flags.
const NODE_RESOURCES: [(&str, &[&str], &str); 4] = [
    ("cpu", &["requests.cpu"], "--cpu"),
    ("memory", &["limits.memory"], "--memory"),
    ("pods", &["pods"], "--pods"),
    (
        "ephemeral-storage",
        &["requests.storage", "limits.ephemeral-storage"],
        "--storage and --ephemeral-storage",
    ),
];
/// The entry of quotas for each of the guests' stores, and the server's flag that limits the whole store.
const STORES: [(&str, &str); 2] = [(DATA_BYTES, "max-data-size"), (KEY_VALUE_BYTES, "max-key-value-size")];

/// The warnings that concern the tenant `name`.
pub async fn warnings(client: &Client, name: &str) -> anyhow::Result<Vec<String>> {
    let tenants = list::tenants(client).await?;
    let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await?.items;
    let flags = client.request_text(http::Request::get("/flagz").body(Vec::new())?).await?;
    Ok([node_warnings(name, &tenants, &nodes), store_warnings(&tenants, &flags)].concat())
}

fn node_warnings(name: &str, tenants: &[Tenant], nodes: &[Node]) -> Vec<String> {
    let usable = |tenant| (0..nodes.len()).filter(|index| may_use(tenant, &nodes[*index])).collect();
    let pools: Vec<(&Tenant, BTreeSet<usize>)> =
        tenants.iter().map(|tenant| (tenant, usable(tenant))).collect();
    let Some((new, own)) = pools.iter().find(|(tenant, _)| tenant.namespace.name_any() == name) else {
        return Vec::new();
    };
    if own.is_empty() {
        return vec![format!(
            "no node can run the pods of {name}: each is cordoned, tainted or outside its --node-selector"
        )];
    }
    // The tenant also competes with those whose nodes include its own.
    let shared: BTreeSet<_> =
        pools.iter().map(|(_, pool)| pool).filter(|pool| pool.is_superset(own)).collect();
    let warning = |(resource, entries, flags): (&str, &[&str], &str)| {
        let capacity = |pool: &BTreeSet<usize>| -> Quantity {
            pool.iter().filter_map(|index| allocatable(&nodes[*index], resource)).sum()
        };
        let quota = |tenant: &Tenant| -> Quantity {
            entries.iter().filter_map(|entry| tenant.hard.get(*entry).copied()).sum()
        };
        let show = |quantity| amount(entries[0], quantity);
        if quota(new) >= capacity(own) {
            let (quota, capacity) = (show(quota(new)), show(capacity(own)));
            return Some(format!(
                "{name} alone can fill its nodes: it may use {quota} ({flags}), and they have {capacity}"
            ));
        }
        shared.iter().find_map(|pool| {
            let confined = pools.iter().filter(|(_, other)| !other.is_empty() && other.is_subset(pool));
            let total: Quantity = confined.map(|(tenant, _)| quota(tenant)).sum();
            (total > capacity(pool)).then(|| {
                let (total, capacity) = (show(total), show(capacity(pool)));
                format!("the tenants together can fill their nodes: they may use {total} ({flags}), and the nodes have {capacity}")
            })
        })
    };
    NODE_RESOURCES.into_iter().filter_map(warning).collect()
}

/// `flags` has the server's flags as lines of `NAME=VALUE`.
fn store_warnings(tenants: &[Tenant], flags: &str) -> Vec<String> {
    let warning = |(entry, flag): (&str, &str)| {
        let limit: Quantity =
            flags.lines().find_map(|line| line.strip_prefix(flag)?.strip_prefix('='))?.parse().ok()?;
        let total: Quantity = tenants.iter().filter_map(|tenant| tenant.hard.get(entry).copied()).sum();
        (total > limit).then(|| {
            let total = amount(entry, total);
            format!("the tenants together can fill a store: they may use {total} ({entry}), and the server has --{flag} {limit}")
        })
    };
    STORES.into_iter().filter_map(warning).collect()
}

fn may_use(tenant: &Tenant, node: &Node) -> bool {
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    !is_cordoned && naru_tenant_profile::may_place_on(&tenant.namespace, node)
}

fn allocatable(node: &Node, resource: &str) -> Option<Quantity> {
    Quantity::try_from(node.status.as_ref()?.allocatable.as_ref()?.get(resource)?).ok()
}

#[cfg(test)]
mod tests {
    use naru_model::tenant;
    use serde_json::{from_value, json};

    use super::*;

    fn sized(name: &str, (selector, cpu): (&str, &str)) -> Tenant {
        let namespace = json!({ "metadata": { "name": name, "labels": { tenant::LABEL: "true" }, "annotations": { tenant::NODE_SELECTOR: selector } } });
        let quota = json!({ "metadata": { "namespace": name }, "spec": { "hard": { "requests.cpu": cpu } } });
        Tenant::new(from_value(namespace).unwrap(), &[from_value(quota).unwrap()])
    }

    #[test]
    fn quotas_are_compared_with_the_nodes_that_their_tenants_share() {
        let nodes: [Node; 3] = ["x", "y", "cordoned"].map(|pool| {
            let allocatable = json!({ "cpu": "4", "memory": "1Gi", "pods": "9", "ephemeral-storage": "1Gi" });
            let node = json!({
                "metadata": { "labels": { "pool": pool } },
                "spec": { "unschedulable": pool == "cordoned" },
                "status": { "allocatable": allocatable },
            });
            from_value(node).unwrap()
        });
        for (new, other, expected) in [
            (("pool=x", "3"), ("pool=y", "9"), ""),
            (("pool=x", "3"), ("", "5"), ""),
            (("pool=x", "3"), ("", "6"), "they may use 9 (--cpu), and the nodes have 8"),
            (("pool=x", "3"), ("pool=x", "1500m"), "they may use 4.5 (--cpu), and the nodes have 4"),
            (("pool=x", "4"), ("", "1"), "new alone can fill its nodes"),
            (("pool=z", "1"), ("", "1"), "no node can run"),
        ] {
            let text = node_warnings("new", &[sized("new", new), sized("other", other)], &nodes).concat();
            assert!(
                text.contains(expected) && text.is_empty() == expected.is_empty(),
                "{new:?} {other:?}: {text}"
            );
        }
    }
}
