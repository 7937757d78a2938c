//! `naru tenant usage`: what a tenant has used, by the hour.

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client, ResourceExt as _, api::ListParams};
use naru_model::{
    pod::is_node_ready,
    usage::{HourlyUsage, RETENTION_DAYS, StorageSizes, UsageCounts, UsageReport, report_path},
};

use super::lifecycle;
use crate::{
    args::OutputFormat,
    output::{self, human_size},
    retry::{retry, status_code},
};

pub async fn run(client: &Client, name: &str, since: Timestamp, format: OutputFormat) -> anyhow::Result<()> {
    let created = lifecycle::find(client, name).await?.creation_timestamp();
    let request = http::Request::get(report_path(name, since)).body(Vec::new())?;
    let report = match retry(|| client.request::<UsageReport>(request.clone())).await {
        Err(error) if status_code(&error) == Some(404) => {
            bail!(
                "the server keeps no usage of {name}: it is of an earlier release, or the tenant was just deleted"
            )
        }
        report => report.with_context(|| format!("cannot read the usage of {name}"))?,
    };
    let wanted = created.map_or(since, |created| since.max(created.0));
    if let Some(first) = report.hours.first().filter(|first| first.start > wanted) {
        eprintln!(
            "naru: warning: usage is kept for {RETENTION_DAYS} days, so this begins at {}",
            first.start
        );
    }
    // The right to read usage does not include nodes.
    let nodes = Api::<Node>::all(client.clone()).list(&ListParams::default()).await;
    for node in nodes.iter().flat_map(|nodes| &nodes.items).filter(|node| !is_node_ready(node)) {
        eprintln!("naru: warning: the node {} is not ready, so its latest usage is missing", node.name_any());
    }
    output::say(match format {
        OutputFormat::Json => serde_json::to_string_pretty(&report)?,
        OutputFormat::Table => table(&report),
    })
}

fn table(report: &UsageReport) -> String {
    let hours = report.hours.iter().map(|HourlyUsage { start, counts, storage }| {
        let StorageSizes { data_bytes, key_value_bytes, volume_bytes } = *storage;
        row(start.to_string(), *counts, [data_bytes, key_value_bytes, volume_bytes].map(human_size))
    });
    let total = row("total".into(), report.total, Default::default());
    output::table(["HOUR", "REQUESTS", "CPU", "SENT", "DATA", "KEY-VALUE", "VOLUMES"], hours.chain([total]))
}

fn row(label: String, counts: UsageCounts, [data, key_value, volumes]: [String; 3]) -> [String; 7] {
    let cpu = format!("{:.3}s", counts.cpu_microseconds as f64 / 1e6);
    [label, counts.requests.to_string(), cpu, human_size(counts.bytes_sent), data, key_value, volumes]
}
