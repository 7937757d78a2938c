//! `naru tenant ls`: the tenants, with their use and their quotas.

use std::collections::BTreeMap;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{Namespace, Node, ResourceQuota};
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use naru_apimachinery::quota::{self, DATA_BYTES, KEY_VALUE_BYTES, OBJECT_BYTES};
use naru_model::{
    pod::{Resources, is_node_ready},
    quantity::Quantity,
    tenant,
};
use naru_routing::granted_domains;
use serde_json::{Value, json};

use crate::{args::OutputFormat, output, retry::retry};

/// A tenant's namespace, and its ResourceQuotas taken together.
pub struct Tenant {
    pub namespace: Namespace,
    /// The lowest limit for each resource.
    pub hard: Resources,
    used: Resources,
}

impl Tenant {
    /// Of `quotas`, those count that cover all objects of the namespace.
    pub fn new(namespace: Namespace, quotas: &[ResourceQuota]) -> Self {
        let applies = |quota: &&ResourceQuota| {
            quota.metadata.namespace == namespace.metadata.name
                && quota
                    .spec
                    .as_ref()
                    .is_some_and(|spec| spec.scopes.is_none() && spec.scope_selector.is_none())
        };
        let (mut hard, mut used) = (Resources::new(), Resources::new());
        for limits in quotas.iter().filter(applies) {
            for (resource, limit) in quota::hard(limits) {
                let lowest = hard.entry(resource).or_insert(limit);
                *lowest = limit.min(*lowest);
            }
            used.extend(quota::used(limits));
        }
        Self { namespace, hard, used }
    }

    fn status(&self) -> &'static str {
        if self.namespace.metadata.deletion_timestamp.is_some() {
            "deleting"
        } else if tenant::is_suspended(self.namespace.labels()) {
            "suspended"
        } else {
            "active"
        }
    }

    fn node_selector(&self) -> Option<&String> {
        self.namespace.annotations().get(tenant::NODE_SELECTOR)
    }

    fn row(&self) -> [String; 11] {
        let usage = |resource: &str| {
            let Some(hard) = self.hard.get(resource) else { return "-".to_owned() };
            let used = self.used.get(resource).map_or_else(|| "?".into(), |used| amount(resource, *used));
            format!("{used}/{}", amount(resource, *hard))
        };
        [
            self.namespace.name_any(),
            self.status().into(),
            usage("pods"),
            usage("requests.cpu"),
            usage("limits.memory"),
            usage("requests.storage"),
            usage(DATA_BYTES),
            usage(KEY_VALUE_BYTES),
            usage(OBJECT_BYTES),
            if tenant::allows_linux(self.namespace.labels()) { "yes" } else { "no" }.into(),
            self.node_selector().map_or_else(|| "all".into(), |selector| output::printable(selector, &[])),
        ]
    }

    /// The fields are documented in docs/concepts/tenants.md. Programs rely on them.
    pub fn to_json(&self) -> Value {
        let texts = |amounts: &Resources| -> BTreeMap<String, String> {
            amounts.iter().map(|(resource, amount)| (resource.clone(), amount.to_string())).collect()
        };
        json!({
            "name": self.namespace.name_any(),
            "status": self.status(),
            "domains": granted_domains(&self.namespace).collect::<Vec<_>>(),
            "allowLinux": tenant::allows_linux(self.namespace.labels()),
            "nodeSelector": self.node_selector(),
            "hard": texts(&self.hard),
            "used": texts(&self.used),
        })
    }
}

pub async fn run(client: &Client, format: OutputFormat) -> anyhow::Result<()> {
    let tenants = tenants(client).await?;
    if tenants.iter().any(|found| tenant::is_suspended(found.namespace.labels())) {
        let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await;
        for node in nodes.context("cannot list the nodes")?.iter().filter(|node| !is_node_ready(node)) {
            eprintln!(
                "naru: warning: the node {} is not ready, and may still serve suspended tenants",
                node.name_any()
            );
        }
    }
    let header = [
        "NAME",
        "STATUS",
        "PODS",
        "CPU",
        "MEMORY",
        "STORAGE",
        "DATA",
        "KEY-VALUE",
        "OBJECTS",
        "LINUX",
        "NODES",
    ];
    output::say(match format {
        OutputFormat::Json => format!("{:#}", tenants.iter().map(Tenant::to_json).collect::<Value>()),
        OutputFormat::Table => output::table(header, tenants.iter().map(Tenant::row)),
    })
}

pub async fn read(client: &Client, name: &str) -> anyhow::Result<Tenant> {
    let namespaces = Api::<Namespace>::all(client.clone());
    let (quotas, all) = (Api::<ResourceQuota>::namespaced(client.clone(), name), ListParams::default());
    Ok(Tenant::new(retry(|| namespaces.get(name)).await?, &retry(|| quotas.list(&all)).await?.items))
}

/// All tenants, by name.
pub async fn tenants(client: &Client) -> anyhow::Result<Vec<Tenant>> {
    let labelled = ListParams::default().labels(&format!("{}=true", tenant::LABEL));
    let namespaces =
        Api::<Namespace>::all(client.clone()).list(&labelled).await.context("cannot list the tenants")?;
    let quotas = Api::<ResourceQuota>::all(client.clone()).list(&ListParams::default()).await;
    let quotas = quotas.context("cannot list the quotas")?.items;
    Ok(namespaces.into_iter().map(|namespace| Tenant::new(namespace, &quotas)).collect())
}

/// Formats an amount as the flags of `naru tenant create` take it. Bytes are rounded to one decimal place: `1.5Gi`.
pub fn amount(resource: &str, quantity: Quantity) -> String {
    if matches!(resource, "pods" | "requests.cpu") {
        return (quantity.milli_value() as f64 / 1000.0).to_string();
    }
    let units = [("Ti", 1_i64 << 40), ("Gi", 1 << 30), ("Mi", 1 << 20), ("Ki", 1 << 10)];
    let (unit, size) = units.into_iter().find(|(_, size)| quantity.value() >= *size).unwrap_or(("", 1));
    format!("{}{unit}", (quantity.value() as f64 / size as f64 * 10.0).round() / 10.0)
}
