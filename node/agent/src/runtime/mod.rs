//! The container runtime, as far as the agent uses it: CRI v1 and our data plane service.
//!
//! The trait [`Runtime`] abstracts the runtime, so that tests can use a fake.
//!
//! Specification: <https://github.com/kubernetes/cri-api/blob/master/pkg/apis/runtime/v1/api.proto>

mod grpc; // The real runtime, over its Unix socket.

pub use grpc::GrpcRuntime;

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use k8s_cri::v1 as cri;
use naru_protocol::dataplane;
use tokio::sync::mpsc;

/// An error response from the runtime.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RuntimeError {
    pub code: tonic::Code,
    pub message: String,
    /// Whether a Linux container was refused because this node cannot run any.
    pub is_linux_unavailable: bool,
}

impl RuntimeError {
    pub fn new(code: tonic::Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), is_linux_unavailable: false }
    }

    /// Whether the sandbox, container or image does not exist. For a removal, that is a success.
    pub fn is_not_found(&self) -> bool {
        self.code == tonic::Code::NotFound
    }
}

impl From<tonic::Status> for RuntimeError {
    fn from(status: tonic::Status) -> Self {
        let is_linux_unavailable = status.metadata().contains_key(naru_protocol::LINUX_UNAVAILABLE);
        Self { code: status.code(), message: status.message().to_owned(), is_linux_unavailable }
    }
}

impl From<RuntimeError> for tonic::Status {
    fn from(error: RuntimeError) -> Self {
        Self::new(error.code, error.message)
    }
}

pub type RuntimeResult<T> = Result<T, RuntimeError>;

/// The subset of CRI v1 that the agent uses. Stopping or removing something that does not exist succeeds.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    async fn version(&self) -> RuntimeResult<cri::VersionResponse>;
    async fn conditions(&self) -> RuntimeResult<Vec<cri::RuntimeCondition>>;
    /// The number of restarts of each task of the runtime after a failure.
    async fn task_failures(&self) -> RuntimeResult<BTreeMap<String, u64>>;
    async fn set_pod_cidr(&self, cidr: &str) -> RuntimeResult<()>;

    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> RuntimeResult<String>;
    async fn stop_sandbox(&self, id: &str) -> RuntimeResult<()>;
    async fn remove_sandbox(&self, id: &str) -> RuntimeResult<()>;
    async fn sandbox_status(&self, id: &str) -> RuntimeResult<cri::PodSandboxStatusResponse>;
    async fn list_sandboxes(&self, pod_uid: Option<&str>) -> RuntimeResult<Vec<cri::PodSandbox>>;

    async fn create_container(&self, request: cri::CreateContainerRequest) -> RuntimeResult<String>;
    async fn start_container(&self, id: &str) -> RuntimeResult<()>;
    /// Returns when the container has exited, at the latest `grace_seconds` later.
    async fn stop_container(&self, id: &str, grace_seconds: i64) -> RuntimeResult<()>;
    async fn remove_container(&self, id: &str) -> RuntimeResult<()>;
    async fn container_status(&self, id: &str) -> RuntimeResult<cri::ContainerStatus>;
    async fn list_containers(&self, pod_uid: Option<&str>) -> RuntimeResult<Vec<cri::Container>>;
    async fn container_stats(&self) -> RuntimeResult<Vec<cri::ContainerStats>>;
    /// The metrics of all containers, with cAdvisor's names.
    async fn container_metrics(
        &self,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::ContainerMetricFamily>>>;
    /// Bytes that a container has on disk apart from its volumes. The runtime scans all of its files for this.
    async fn written_by(&self, id: &str) -> RuntimeResult<u64>;
    /// Bytes of the deleted files that these containers of one pod hold open, by the end of the mounted directory's path.
    async fn deleted_files(&self, ids: Vec<String>) -> RuntimeResult<Vec<(String, u64)>>;
    /// Updates a container's limits; 0 leaves a limit unchanged. `pod_limits` holds the pod's limits after all its
    /// containers are resized.
    async fn update_resources(
        &self,
        id: &str,
        resources: cri::LinuxContainerResources,
        pod_limits: cri::LinuxContainerResources,
    ) -> RuntimeResult<()>;
    async fn reopen_log(&self, id: &str) -> RuntimeResult<()>;
    async fn exec(
        &self,
        id: &str,
        command: Vec<String>,
        timeout_seconds: i64,
    ) -> RuntimeResult<cri::ExecSyncResponse>;
    /// Opens the standard streams of a program in a container; the first of `requests` says what to execute or attach
    /// to.
    async fn stream(
        &self,
        requests: mpsc::Receiver<dataplane::StreamRequest>,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::StreamResponse>>>;
    /// A single-use streaming URL for port forwarding to a sandbox.
    async fn port_forward(&self, sandbox_id: &str, ports: Vec<i32>) -> RuntimeResult<String>;
    /// Streams container events from now on, until the connection closes.
    async fn events(&self) -> RuntimeResult<BoxStream<'static, RuntimeResult<cri::ContainerEventResponse>>>;

    async fn image_status(&self, image: &str) -> RuntimeResult<Option<cri::Image>>;
    /// Whether a container waits for the image to be compiled. Only Naru's runtime says so.
    async fn is_compiling(&self, image: &str) -> RuntimeResult<bool>;
    /// Whether the image is WebAssembly; `None` if the node does not have it. Only Naru's runtime ever says `true`.
    async fn is_wasm(&self, image: &str) -> RuntimeResult<Option<bool>>;
    async fn list_images(&self) -> RuntimeResult<Vec<cri::Image>>;
    /// With a `quota`, the pull is for a pod with [`naru_model::pod::TENANT_MARK`].
    async fn pull_image(
        &self,
        image: &str,
        auth: Option<cri::AuthConfig>,
        quota: Option<dataplane::ImageQuota>,
    ) -> RuntimeResult<String>;
    /// Removes a name, and the image with its last one. Running containers keep its content.
    async fn remove_image(&self, image: &str) -> RuntimeResult<()>;
    /// `digest` is that of `content`, or empty. An archive may lack the `stored_layers`.
    async fn import_image(
        &self,
        name: &str,
        digest: &str,
        stored_layers: Vec<String>,
        quota: Option<dataplane::ImageQuota>,
        content: BoxStream<'static, Result<Bytes, String>>,
    ) -> RuntimeResult<String>;

    async fn update_data_plane(
        &self,
        updates: mpsc::Receiver<dataplane::UpdateRequest>,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::UpdateResponse>>>;
    /// Sets up routes to the pods of nodes on other hosts.
    async fn connect_nodes(&self, request: dataplane::ConnectNodesRequest) -> RuntimeResult<()>;
    /// Streams the sleeping Services that have waiting connections: the full set, at once and after each change.
    async fn wanted(&self) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::WantedResponse>>>;
    /// Streams warnings about pods.
    async fn warnings(&self) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::PodWarning>>>;
    /// Streams requests for access to the key-value store. `grants` has the responses.
    async fn key_value_requests(
        &self,
        grants: mpsc::Receiver<dataplane::KeyValueGrant>,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::KeyValueRequest>>>;
    /// Sets whether a running container may idle in place. Returns the reason if it never does.
    async fn allow_idling(&self, id: &str, is_allowed: bool) -> RuntimeResult<Option<String>>;
    /// Begins to unload the containers that may idle and are not in use. Returns their number.
    async fn unload_unused(&self) -> RuntimeResult<u64>;
    /// The request counts of pods.
    async fn traffic(&self) -> RuntimeResult<dataplane::TrafficResponse>;
    /// The metrics of requests, as text of OpenMetrics without its last line.
    async fn request_metrics(&self) -> RuntimeResult<String>;
    /// The response to a `TelemetryQuery`. Both are JSON.
    async fn telemetry(&self, query: Vec<u8>) -> RuntimeResult<Vec<u8>>;
    /// The `RouteState` for a `RouteQuery`. Both are JSON.
    async fn check_route(&self, query: Vec<u8>) -> RuntimeResult<Vec<u8>>;
    /// Makes the request of a Queue's delivery. After the errors `Unavailable` and `Unimplemented`, it was not made.
    async fn deliver(&self, request: dataplane::DeliverRequest) -> RuntimeResult<dataplane::DeliverResponse>;
    /// Wakes a Service that is scaled to zero.
    async fn wake(&self, request: dataplane::WakeRequest) -> RuntimeResult<()>;
    /// Streams route updates to the gateways until the stream breaks or `updates` is closed.
    async fn update_routes(&self, updates: mpsc::Receiver<dataplane::RoutesRequest>) -> RuntimeResult<()>;
}
