//! A client of the runtime, over its Unix socket. Connects lazily, and reconnects whenever the connection is lost.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use k8s_cri::v1::{
    self as cri, image_service_client::ImageServiceClient, runtime_service_client::RuntimeServiceClient,
};
use naru_protocol::{
    COMPILING, POD_RESOURCES, TASK_FAILURES, WASM,
    dataplane::{self, data_plane_client::DataPlaneClient},
};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};

use super::{Runtime, RuntimeError, RuntimeResult};
use crate::{
    metrics::{Measured, RuntimeCalls},
    settings::AgentError,
};

/// The maximum gRPC message size, in bytes. A list of 10,000 pods exceeds the default of 4 MiB.
const MESSAGE_LIMIT: usize = 128 << 20;
/// The maximum chunk size of `DataPlane.ImportImage`, in bytes.
const CHUNK_LIMIT: usize = 1 << 20;
/// The timeout of the calls from which the node's status is made. After it, the node is not ready.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// The idle time after which the runtime is pinged, and the ping's timeout, at which all calls fail. Calls have no timeouts of
/// their own, as pulling or compiling an image can take any time.
const PING_EVERY: Duration = Duration::from_secs(10);
const PING_TIMEOUT: Duration = Duration::from_mins(2);

type MeasuredChannel = Measured<Channel, RuntimeCalls>;

pub struct GrpcRuntime {
    runtime: RuntimeServiceClient<MeasuredChannel>,
    images: ImageServiceClient<MeasuredChannel>,
    data_plane: DataPlaneClient<MeasuredChannel>,
}

impl GrpcRuntime {
    pub fn new(socket: &Path, metrics: RuntimeCalls) -> Result<Self, AgentError> {
        let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()))
            .map_err(|source| AgentError::RuntimeSocket { path: socket.into(), source })?
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_TIMEOUT)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(8 << 20);
        let channel = Measured { client: endpoint.connect_lazy(), metrics };
        Ok(Self {
            runtime: RuntimeServiceClient::new(channel.clone()).max_decoding_message_size(MESSAGE_LIMIT),
            images: ImageServiceClient::new(channel.clone()).max_decoding_message_size(MESSAGE_LIMIT),
            data_plane: DataPlaneClient::new(channel).max_decoding_message_size(MESSAGE_LIMIT),
        })
    }

    fn runtime(&self) -> RuntimeServiceClient<MeasuredChannel> {
        self.runtime.clone()
    }

    fn images(&self) -> ImageServiceClient<MeasuredChannel> {
        self.images.clone()
    }
}

fn uid_labels(pod_uid: &str) -> std::collections::HashMap<String, String> {
    [(crate::identity::LABEL_POD_UID.to_owned(), pod_uid.to_owned())].into()
}

/// Treats a missing object as success, because the caller wanted to remove it.
fn or_gone(result: Result<(), tonic::Status>) -> RuntimeResult<()> {
    match result {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(()),
        other => other.map_err(RuntimeError::from),
    }
}

/// Waits up to [`STATUS_TIMEOUT`] for the response to a call.
async fn in_time<T>(
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> RuntimeResult<T> {
    let silent =
        || RuntimeError::new(tonic::Code::DeadlineExceeded, format!("no response within {STATUS_TIMEOUT:?}"));
    Ok(naru_tasks::timeout_in_ticks(STATUS_TIMEOUT, call).await.ok_or_else(silent)??.into_inner())
}

fn image_spec(image: &str) -> Option<cri::ImageSpec> {
    Some(cri::ImageSpec { image: image.into(), user_specified_image: image.into(), ..Default::default() })
}

#[async_trait]
impl Runtime for GrpcRuntime {
    async fn version(&self) -> RuntimeResult<cri::VersionResponse> {
        let request = cri::VersionRequest { version: "v1".into() };
        in_time(self.runtime().version(request)).await
    }

    async fn conditions(&self) -> RuntimeResult<Vec<cri::RuntimeCondition>> {
        let response = in_time(self.runtime().status(cri::StatusRequest { verbose: false })).await?;
        Ok(response.status.map(|status| status.conditions).unwrap_or_default())
    }

    async fn task_failures(&self) -> RuntimeResult<BTreeMap<String, u64>> {
        let response = self.runtime().status(cri::StatusRequest { verbose: true }).await?.into_inner();
        // Only Naru's runtime reports this.
        let failures = response.info.get(TASK_FAILURES).and_then(|text| serde_json::from_str(text).ok());
        Ok(failures.unwrap_or_default())
    }

    async fn set_pod_cidr(&self, cidr: &str) -> RuntimeResult<()> {
        let network_config = Some(cri::NetworkConfig { pod_cidr: cidr.into() });
        let runtime_config = Some(cri::RuntimeConfig { network_config });
        in_time(self.runtime().update_runtime_config(cri::UpdateRuntimeConfigRequest { runtime_config }))
            .await?;
        Ok(())
    }

    async fn run_sandbox(&self, config: cri::PodSandboxConfig, handler: &str) -> RuntimeResult<String> {
        let request = cri::RunPodSandboxRequest { config: Some(config), runtime_handler: handler.into() };
        Ok(self.runtime().run_pod_sandbox(request).await?.into_inner().pod_sandbox_id)
    }

    async fn stop_sandbox(&self, id: &str) -> RuntimeResult<()> {
        let request = cri::StopPodSandboxRequest { pod_sandbox_id: id.into() };
        or_gone(self.runtime().stop_pod_sandbox(request).await.map(drop))
    }

    async fn remove_sandbox(&self, id: &str) -> RuntimeResult<()> {
        let request = cri::RemovePodSandboxRequest { pod_sandbox_id: id.into() };
        or_gone(self.runtime().remove_pod_sandbox(request).await.map(drop))
    }

    async fn sandbox_status(&self, id: &str) -> RuntimeResult<cri::PodSandboxStatusResponse> {
        let request = cri::PodSandboxStatusRequest { pod_sandbox_id: id.into(), verbose: false };
        Ok(self.runtime().pod_sandbox_status(request).await?.into_inner())
    }

    async fn list_sandboxes(&self, pod_uid: Option<&str>) -> RuntimeResult<Vec<cri::PodSandbox>> {
        let filter = pod_uid
            .map(|uid| cri::PodSandboxFilter { label_selector: uid_labels(uid), ..Default::default() });
        Ok(self.runtime().list_pod_sandbox(cri::ListPodSandboxRequest { filter }).await?.into_inner().items)
    }

    async fn create_container(&self, request: cri::CreateContainerRequest) -> RuntimeResult<String> {
        Ok(self.runtime().create_container(request).await?.into_inner().container_id)
    }

    async fn start_container(&self, id: &str) -> RuntimeResult<()> {
        self.runtime().start_container(cri::StartContainerRequest { container_id: id.into() }).await?;
        Ok(())
    }

    async fn stop_container(&self, id: &str, grace_seconds: i64) -> RuntimeResult<()> {
        let request = cri::StopContainerRequest { container_id: id.into(), timeout: grace_seconds };
        or_gone(self.runtime().stop_container(request).await.map(drop))
    }

    async fn remove_container(&self, id: &str) -> RuntimeResult<()> {
        let request = cri::RemoveContainerRequest { container_id: id.into() };
        or_gone(self.runtime().remove_container(request).await.map(drop))
    }

    async fn container_status(&self, id: &str) -> RuntimeResult<cri::ContainerStatus> {
        let request = cri::ContainerStatusRequest { container_id: id.into(), verbose: false };
        let response = self.runtime().container_status(request).await?.into_inner();
        response
            .status
            .ok_or_else(|| RuntimeError::new(tonic::Code::Internal, format!("container {id}: empty status")))
    }

    async fn list_containers(&self, pod_uid: Option<&str>) -> RuntimeResult<Vec<cri::Container>> {
        let filter =
            pod_uid.map(|uid| cri::ContainerFilter { label_selector: uid_labels(uid), ..Default::default() });
        Ok(self
            .runtime()
            .list_containers(cri::ListContainersRequest { filter })
            .await?
            .into_inner()
            .containers)
    }

    async fn container_stats(&self) -> RuntimeResult<Vec<cri::ContainerStats>> {
        let request = cri::ListContainerStatsRequest { filter: None };
        Ok(self.runtime().list_container_stats(request).await?.into_inner().stats)
    }

    async fn container_metrics(
        &self,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::ContainerMetricFamily>>> {
        let request = dataplane::ContainerMetricsRequest {};
        let stream = self.data_plane.clone().container_metrics(request).await?.into_inner();
        Ok(stream.map_err(RuntimeError::from).boxed())
    }

    async fn written_by(&self, id: &str) -> RuntimeResult<u64> {
        let request = cri::ContainerStatsRequest { container_id: id.into() };
        let stats = self.runtime().container_stats(request).await?.into_inner().stats;
        let used = stats.and_then(|stats| stats.writable_layer?.used_bytes);
        Ok(used.map_or(0, |bytes| bytes.value))
    }

    async fn deleted_files(&self, ids: Vec<String>) -> RuntimeResult<Vec<(String, u64)>> {
        let request = dataplane::DeletedFilesRequest { container_ids: ids };
        Ok(self.data_plane.clone().deleted_files(request).await?.into_inner().bytes.into_iter().collect())
    }

    async fn update_resources(
        &self,
        id: &str,
        resources: cri::LinuxContainerResources,
        pod_limits: cri::LinuxContainerResources,
    ) -> RuntimeResult<()> {
        let request = cri::UpdateContainerResourcesRequest {
            container_id: id.into(),
            linux: Some(resources),
            windows: None,
            annotations: [(POD_RESOURCES.to_owned(), hex::encode(pod_limits.encode_to_vec()))].into(),
        };
        self.runtime().update_container_resources(request).await?;
        Ok(())
    }

    async fn reopen_log(&self, id: &str) -> RuntimeResult<()> {
        self.runtime()
            .reopen_container_log(cri::ReopenContainerLogRequest { container_id: id.into() })
            .await?;
        Ok(())
    }

    async fn exec(
        &self,
        id: &str,
        command: Vec<String>,
        timeout_seconds: i64,
    ) -> RuntimeResult<cri::ExecSyncResponse> {
        let request =
            cri::ExecSyncRequest { container_id: id.into(), cmd: command, timeout: timeout_seconds };
        Ok(self.runtime().exec_sync(request).await?.into_inner())
    }

    async fn stream(
        &self,
        requests: mpsc::Receiver<dataplane::StreamRequest>,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::StreamResponse>>> {
        let stream = self.data_plane.clone().stream(ReceiverStream::new(requests)).await?.into_inner();
        Ok(stream.map_err(RuntimeError::from).boxed())
    }

    async fn port_forward(&self, sandbox_id: &str, ports: Vec<i32>) -> RuntimeResult<String> {
        let request = cri::PortForwardRequest { pod_sandbox_id: sandbox_id.into(), port: ports };
        Ok(self.runtime().port_forward(request).await?.into_inner().url)
    }

    async fn events(&self) -> RuntimeResult<BoxStream<'static, RuntimeResult<cri::ContainerEventResponse>>> {
        let stream = self.runtime().get_container_events(cri::GetEventsRequest {}).await?.into_inner();
        Ok(stream.map(|event| event.map_err(RuntimeError::from)).boxed())
    }

    async fn image_status(&self, image: &str) -> RuntimeResult<Option<cri::Image>> {
        let request = cri::ImageStatusRequest { image: image_spec(image), verbose: false };
        match self.images().image_status(request).await {
            Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
            result => Ok(result?.into_inner().image),
        }
    }

    async fn is_compiling(&self, image: &str) -> RuntimeResult<bool> {
        let request = cri::ImageStatusRequest { image: image_spec(image), verbose: true };
        Ok(self.images().image_status(request).await?.into_inner().info.contains_key(COMPILING))
    }

    async fn is_wasm(&self, image: &str) -> RuntimeResult<Option<bool>> {
        let request = cri::ImageStatusRequest { image: image_spec(image), verbose: true };
        let status = self.images().image_status(request).await?.into_inner();
        Ok(status.image.map(|_| status.info.contains_key(WASM)))
    }

    async fn list_images(&self) -> RuntimeResult<Vec<cri::Image>> {
        Ok(in_time(self.images().list_images(cri::ListImagesRequest { filter: None })).await?.images)
    }

    async fn pull_image(
        &self,
        image: &str,
        auth: Option<cri::AuthConfig>,
        quota: Option<dataplane::ImageQuota>,
    ) -> RuntimeResult<String> {
        let (key, value) = naru_model::pod::TENANT_MARK;
        let sandbox_config = quota.map(|quota| cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata { namespace: quota.namespace, ..Default::default() }),
            annotations: [
                (key.to_owned(), value.to_owned()),
                (naru_model::tenant::IMAGE_BYTES.to_owned(), quota.max_bytes.to_string()),
            ]
            .into(),
            ..cri::PodSandboxConfig::default()
        });
        let request = cri::PullImageRequest { image: image_spec(image), auth, sandbox_config };
        Ok(self.images().pull_image(request).await?.into_inner().image_ref)
    }

    async fn remove_image(&self, image: &str) -> RuntimeResult<()> {
        self.images().remove_image(cri::RemoveImageRequest { image: image_spec(image) }).await?;
        Ok(())
    }

    async fn import_image(
        &self,
        name: &str,
        digest: &str,
        stored_layers: Vec<String>,
        quota: Option<dataplane::ImageQuota>,
        content: BoxStream<'static, Result<Bytes, String>>,
    ) -> RuntimeResult<String> {
        let failure = Arc::new(parking_lot::Mutex::new(None));
        let head = dataplane::ImportImageRequest {
            name: name.into(),
            digest: digest.into(),
            chunk: Vec::new(),
            stored_layers,
            quota,
        };
        let body = import_chunks(content, failure.clone());
        let messages = futures::stream::once(async move { head }).chain(body);
        let result = self.data_plane.clone().import_image(messages).await;
        // Distinguish a failed download from a rejection by the runtime: the download's error is the useful one.
        if let Some(reason) = failure.lock().take() {
            return Err(RuntimeError::new(tonic::Code::Aborted, reason));
        }
        Ok(result?.into_inner().image_ref)
    }

    async fn update_data_plane(
        &self,
        updates: mpsc::Receiver<dataplane::UpdateRequest>,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::UpdateResponse>>> {
        let client = self.data_plane.clone();
        open_updates(client, updates).await
    }

    async fn connect_nodes(&self, request: dataplane::ConnectNodesRequest) -> RuntimeResult<()> {
        self.data_plane.clone().connect_nodes(request).await?;
        Ok(())
    }

    async fn wanted(&self) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::WantedResponse>>> {
        let stream = self.data_plane.clone().wanted(dataplane::WantedRequest {}).await?.into_inner();
        Ok(stream.map_err(RuntimeError::from).boxed())
    }

    async fn warnings(&self) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::PodWarning>>> {
        let stream = self.data_plane.clone().warnings(dataplane::WarningsRequest {}).await?.into_inner();
        Ok(stream.map_err(RuntimeError::from).boxed())
    }

    async fn key_value_requests(
        &self,
        grants: mpsc::Receiver<dataplane::KeyValueGrant>,
    ) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::KeyValueRequest>>> {
        let stream = self.data_plane.clone().key_value(ReceiverStream::new(grants)).await?.into_inner();
        Ok(stream.map_err(RuntimeError::from).boxed())
    }

    async fn allow_idling(&self, id: &str, is_allowed: bool) -> RuntimeResult<Option<String>> {
        let request = dataplane::AllowIdlingRequest { container_id: id.into(), is_allowed };
        let refusal = self.data_plane.clone().allow_idling(request).await?.into_inner().refusal;
        Ok((!refusal.is_empty()).then_some(refusal))
    }

    async fn unload_unused(&self) -> RuntimeResult<u64> {
        let request = dataplane::UnloadUnusedRequest {};
        Ok(self.data_plane.clone().unload_unused(request).await?.into_inner().containers)
    }

    async fn traffic(&self) -> RuntimeResult<dataplane::TrafficResponse> {
        Ok(self.data_plane.clone().traffic(dataplane::TrafficRequest {}).await?.into_inner())
    }

    async fn request_metrics(&self) -> RuntimeResult<String> {
        Ok(self.data_plane.clone().metrics(dataplane::MetricsRequest {}).await?.into_inner().text)
    }

    async fn telemetry(&self, query: Vec<u8>) -> RuntimeResult<Vec<u8>> {
        Ok(self.data_plane.clone().telemetry(dataplane::TelemetryRequest { query }).await?.into_inner().json)
    }

    async fn deliver(&self, request: dataplane::DeliverRequest) -> RuntimeResult<dataplane::DeliverResponse> {
        Ok(self.data_plane.clone().deliver(request).await?.into_inner())
    }

    async fn wake(&self, request: dataplane::WakeRequest) -> RuntimeResult<()> {
        self.data_plane.clone().wake(request).await?;
        Ok(())
    }

    async fn check_route(&self, query: Vec<u8>) -> RuntimeResult<Vec<u8>> {
        Ok(self
            .data_plane
            .clone()
            .check_route(dataplane::CheckRouteRequest { query })
            .await?
            .into_inner()
            .state)
    }

    async fn update_routes(&self, updates: mpsc::Receiver<dataplane::RoutesRequest>) -> RuntimeResult<()> {
        self.data_plane.clone().update_routes(ReceiverStream::new(updates)).await?;
        Ok(())
    }
}

async fn open_updates(
    mut client: DataPlaneClient<MeasuredChannel>,
    updates: mpsc::Receiver<dataplane::UpdateRequest>,
) -> RuntimeResult<BoxStream<'static, RuntimeResult<dataplane::UpdateResponse>>> {
    let stream = client.update(ReceiverStream::new(updates)).await?.into_inner();
    Ok(stream.map_err(RuntimeError::from).boxed())
}

/// Splits the image content into chunks. A failed download ends the stream early and leaves its error in `failure`. The
/// content then does not match its digests, so the runtime keeps nothing.
fn import_chunks(
    content: BoxStream<'static, Result<Bytes, String>>,
    failure: Arc<parking_lot::Mutex<Option<String>>>,
) -> impl futures::Stream<Item = dataplane::ImportImageRequest> + Send + 'static {
    content
        .take_while(move |chunk| {
            if let Err(reason) = chunk {
                *failure.lock() = Some(reason.clone());
            }
            futures::future::ready(chunk.is_ok())
        })
        .flat_map(|chunk| {
            let bytes = chunk.unwrap_or_default();
            let pieces: Vec<_> = bytes
                .chunks(CHUNK_LIMIT)
                .map(|piece| dataplane::ImportImageRequest { chunk: piece.to_vec(), ..Default::default() })
                .collect();
            futures::stream::iter(pieces)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_runtime_that_accepts_connections_but_is_silent_counts_as_down() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("runtime.sock");
        let _frozen = tokio::net::UnixListener::bind(&socket).unwrap();
        let runtime = GrpcRuntime::new(&socket, RuntimeCalls::default()).unwrap();
        assert_eq!(runtime.version().await.unwrap_err().code, tonic::Code::DeadlineExceeded);
    }
}
