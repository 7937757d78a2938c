//! `/metrics/cadvisor`: the runtime's metrics of containers, and those of the node as a whole, with cAdvisor's names.

use futures::TryStreamExt as _;
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use naru_connections::BodyWith;
use naru_process_metrics::Format;
use naru_protocol::dataplane::ContainerMetricFamily;

use super::{
    Body, Context,
    exposition::{self, Sampled},
    host_usage::Usage,
    node_usage::NodeUsage,
    text,
};
use crate::runtime::RuntimeResult;

/// The most pages in memory. One takes some kilobytes for each container.
pub(super) const MAX_PAGES: usize = 4;

pub(super) async fn serve(context: &Context, format: Format) -> Response<Body> {
    let permit = context.cadvisor_pages.clone().acquire_owned().await.expect("never closed");
    // The page is not streamed: a slow client would block the agent's only connection to the runtime.
    match families(context).await {
        Ok(families) => {
            let response = exposition::respond(format.finish(families), format);
            response.map(|body| BodyWith::new(body, permit).boxed_unsync())
        }
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    }
}

async fn families(context: &Context) -> RuntimeResult<String> {
    let mut page = exposition::families([
        Sampled::single(
            "machine_cpu_cores",
            "Logical CPU cores of the node",
            context.capacity.cpu_millis as f64 / 1000.0,
        ),
        Sampled::single("machine_memory_bytes", "Memory of the node", context.capacity.memory_bytes as f64),
    ]);
    // Nodes that share a host would each report all of it.
    let host = matches!(context.usage, NodeUsage::Host).then(Usage::of_host).flatten();
    let mut runtime_metrics = context.node.runtime.container_metrics().await?;
    while let Some(family) = runtime_metrics.try_next().await? {
        page += &exposition::families([with_host(family, host)]);
    }
    Ok(page)
}

/// Adds the host's value to a family that has one. In cAdvisor, the host is the container with the id `/`.
fn with_host(family: ContainerMetricFamily, host: Option<Usage>) -> Sampled {
    let ContainerMetricFamily { name, help, label_keys, series } = family;
    let value = host.and_then(|host| match name.as_str() {
        "container_cpu_usage_seconds_total" => Some(host.cpu.as_secs_f64()),
        "container_memory_working_set_bytes" => Some(host.working_set_bytes as f64),
        _ => None,
    });
    let labels = label_keys.iter().map(|key| if key == "id" { "/" } else { "" }.to_owned()).collect();
    let series = series.into_iter().map(|series| (series.label_values, series.value));
    Sampled {
        name: name.into(),
        help: help.into(),
        label_keys: label_keys.into_iter().map(Into::into).collect(),
        series: value.map(|value| (labels, value)).into_iter().chain(series).collect(),
    }
}
