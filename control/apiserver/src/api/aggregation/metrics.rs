//! Metrics for autoscalers: the CPU and memory use of pods, and the metrics of other API servers.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use http::StatusCode;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::{Aggregator, fetch::RemoteRequest, namespaces::rejection};
use naru_access::auth::User;
use naru_apimachinery::{
    other_servers::{MetricQuery, MetricQueryError, MetricsApis},
    resource_usage::Usages,
};

use crate::{
    api::traffic_metrics, pod_traffic::NodeTraffic, registry::Registry, resource_metrics::ResourceMetrics,
};

/// The user as which metrics are requested, as in Kubernetes.
const USER: &str = "system:serviceaccount:kube-system:horizontal-pod-autoscaler";
/// Timeout for a response; shorter than the time between two decisions.
const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BYTES: usize = 64 << 20;

/// The built-in metrics APIs, and those of the servers behind an [`Aggregator`].
pub struct Metrics {
    pub usages: Arc<ResourceMetrics>,
    pub traffic: NodeTraffic,
    pub registry: Registry,
    pub aggregator: Arc<Aggregator>,
    pub shutdown: CancellationToken,
}

impl Metrics {
    /// Serves a query from the built-in metrics.
    async fn own(&self, query: &MetricQuery) -> Result<Option<Value>, MetricQueryError> {
        let Some(version) = query.versions.first() else { return Ok(None) };
        let (path, parameters) = query.path.split_once('?').unwrap_or((&query.path, ""));
        let path = format!("/apis/{}/{version}/{path}", query.group);
        let found = traffic_metrics::find(&self.registry, &self.traffic, &path, Some(parameters)).await;
        found.map(Some).map_err(|error| MetricQueryError(error.to_string()))
    }
}

impl MetricsApis for Metrics {
    fn usages(&self) -> BoxFuture<'_, Arc<Usages>> {
        Box::pin(self.usages.usages())
    }

    fn query<'a>(&'a self, query: &'a MetricQuery) -> BoxFuture<'a, Result<Option<Value>, MetricQueryError>> {
        Box::pin(async move {
            let mut versions = query.versions.iter();
            let remote = versions.find_map(|version| self.aggregator.find(query.group, version));
            let Some(remote) = remote else { return self.own(query).await };
            let path = format!("/apis/{}/{}/{}", remote.group(), remote.version(), query.path);
            let request = RemoteRequest {
                timeout: TIMEOUT,
                max_bytes: MAX_BYTES,
                ..RemoteRequest::get(&path, User::internal(USER))
            };
            let response = remote.fetch(request, self.registry.store(), &self.shutdown).await;
            let response = response.map_err(|why| {
                tracing::debug!(service = %remote.name, why = why.message, "no response about metrics");
                MetricQueryError(rejection(StatusCode::SERVICE_UNAVAILABLE, &[], "get", &query.resource))
            })?;
            if !response.status.is_success() {
                return Err(MetricQueryError(rejection(
                    response.status,
                    &response.body,
                    "get",
                    &query.resource,
                )));
            }
            serde_json::from_slice(&response.body)
                .map(Some)
                .map_err(|error| MetricQueryError(error.to_string()))
        })
    }
}
