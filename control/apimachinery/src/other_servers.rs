//! The interface through which controllers reach other API servers, the metrics of pods, and storage drivers. The API server
//! implements it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{future::BoxFuture, stream::BoxStream};
use serde_json::Value;

use crate::{pod_traffic::TrafficCounts, resource_usage::Usages};

/// Access to the aggregated API servers, for deleting namespaces.
pub trait OtherServers: Send + Sync {
    /// Deletes all objects of a namespace on these servers, and returns what is left. `versions` are their
    /// API versions (`shop.example.com/v1`).
    fn empty<'a>(&'a self, namespace: &'a str, versions: &'a [String]) -> BoxFuture<'a, RemainingContent>;
}

/// The objects that remain in a namespace on aggregated API servers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemainingContent {
    /// API versions (`shop.example.com/v1`) for which discovery failed.
    pub undiscovered: BTreeSet<String>,
    /// Errors from listing and deleting objects.
    pub failures: Vec<String>,
    /// The number of remaining objects by resource (`carts.shop.example.com`), without zeros.
    pub remaining: BTreeMap<String, usize>,
    /// The number of remaining objects per finalizer.
    pub finalizers: BTreeMap<String, usize>,
}

impl RemainingContent {
    pub fn is_nothing(&self) -> bool {
        *self == Self::default()
    }
}

/// Access to metrics.
pub trait MetricsApis: Send + Sync {
    /// The resource usage of pods. It is only measured while this is called regularly.
    fn usages(&self) -> BoxFuture<'_, Arc<Usages>>;

    /// Queries an aggregated API server. `None` if no server provides these metrics.
    fn query<'a>(&'a self, query: &'a MetricQuery) -> BoxFuture<'a, Result<Option<Value>, MetricQueryError>>;
}

/// Why a [`MetricQuery`] failed: the server's error message, or that of Go's client if there is none.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct MetricQueryError(pub String);

/// A metrics query to an aggregated API server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricQuery {
    pub group: &'static str,
    /// The supported API versions, in order of preference.
    pub versions: &'static [&'static str],
    /// The path below group and version, with the query string.
    pub path: String,
    /// The resource for error messages: `pods.custom.metrics.k8s.io`.
    pub resource: String,
}

/// Access to the traffic that nodes report.
pub trait TrafficReports: Send + Sync {
    /// Watches all nodes. Yields a node's new list whenever connections start or stop waiting for sleeping Services.
    fn wanted(&self) -> BoxStream<'static, WantedServices>;

    /// The request counts of all pods. Their collection began at most a second before this call.
    fn counts(&self) -> BoxFuture<'_, Arc<TrafficCounts>>;
}

/// The Services that have pending connections on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WantedServices {
    pub node: String,
    /// Each Service as `NAMESPACE/NAME`.
    pub services: Vec<String>,
}

/// Access to the controller services of storage drivers, which run on nodes.
pub trait StorageDrivers: Send + Sync {
    /// Forwards a request to a driver, and returns the encoded response.
    fn call<'a>(&'a self, call: DriverCall<'a>) -> BoxFuture<'a, Result<Bytes, DriverFailure>>;
}

/// A gRPC request to a CSI driver's controller service.
pub struct DriverCall<'a> {
    /// The node on which the driver runs.
    pub node: &'a str,
    pub driver: &'a str,
    /// The name of the method: `CreateVolume`.
    pub method: &'a str,
    /// The encoded message.
    pub request: Vec<u8>,
    /// The timeout of the call.
    pub limit: Duration,
}

/// Why a call to a storage driver failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DriverFailure {
    /// A status code of gRPC.
    pub code: i32,
    pub message: String,
}
