//! CRI's RuntimeService: unpacks requests, calls [`Pods`], builds responses.
//!
//! Specification: <https://github.com/kubernetes/cri-api/blob/master/pkg/apis/runtime/v1/api.proto>

use std::{path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use futures::{Stream, StreamExt, future::join_all};
use k8s_cri::v1::{self as cri, runtime_service_server::RuntimeService};
use naru_protocol::{DESCRIPTORS_AVAILABLE, POD_RESOURCES, PODS_REACHABLE, TABLES_CURRENT, TASK_FAILURES};
use naru_wasi_shim::Descriptors;
use prost::Message as _;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};

use super::{
    cadvisor::{self, PodSample},
    error::PodError,
    host_state::HostState,
    messages, metrics,
    pods::{self, Pods},
    streaming_server::StreamingServer,
    wasm::worker::Workers,
};

/// The default and maximum timeouts of a checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_mins(2);
const MAX_CHECKPOINT_TIMEOUT: Duration = Duration::from_hours(24);

type RpcResult<T> = Result<Response<T>, Status>;

pub(super) struct CriPods {
    pub version: String,
    pub pods: Arc<Pods>,
    pub workers: Arc<Workers>,
    /// `None` in network mode `loopback`.
    pub host: Option<Arc<HostState>>,
    pub streaming: Arc<StreamingServer>,
    /// A directory on the disk that has the containers' files.
    pub dir: PathBuf,
    /// Closes the streams that would otherwise keep the server from shutting down.
    pub closing: CancellationToken,
}

#[tonic::async_trait]
impl RuntimeService for CriPods {
    async fn version(&self, _: Request<cri::VersionRequest>) -> RpcResult<cri::VersionResponse> {
        respond(cri::VersionResponse {
            version: "0.1.0".to_owned(),
            runtime_name: "naru".to_owned(),
            runtime_version: self.version.clone(),
            runtime_api_version: "v1".to_owned(),
        })
    }

    async fn status(&self, request: Request<cri::StatusRequest>) -> RpcResult<cri::StatusResponse> {
        let condition = |r#type: &str, status, reason: &str, message: &str| cri::RuntimeCondition {
            r#type: r#type.to_owned(),
            status,
            reason: reason.to_owned(),
            message: message.to_owned(),
        };
        let network = match self.pods.network_unready_reason().await {
            None => condition("NetworkReady", true, "", ""),
            Some(reason) => condition("NetworkReady", false, "NetworkPluginNotReady", &reason),
        };
        let worker_descriptors = self.workers.descriptors().await.filter(Descriptors::are_short);
        let descriptors = worker_descriptors.unwrap_or_else(Descriptors::now);
        let available = if descriptors.are_short() {
            let message = format!(
                "the container runtime has almost all of its {} file descriptors in use: pods get no more files and \
                 sockets; raise the limit of open files (ulimit -n) or run fewer pods here",
                descriptors.limit
            );
            condition(DESCRIPTORS_AVAILABLE, false, "RuntimeHasInsufficientDescriptors", &message)
        } else {
            condition(DESCRIPTORS_AVAILABLE, true, "", "")
        };
        let tables = match self.pods.network.stale_tables() {
            None => condition(TABLES_CURRENT, true, "", ""),
            Some(message) => condition(TABLES_CURRENT, false, "UpdatesNotApplied", &message),
        };
        let path_problem = match &self.host {
            Some(host) => host.path_problem().await,
            None => None,
        };
        let paths = match path_problem {
            None => condition(PODS_REACHABLE, true, "", ""),
            Some(problem) => condition(PODS_REACHABLE, false, problem.reason, &problem.message),
        };
        let failures =
            || serde_json::to_string(&self.pods.network.supervisor().failures()).unwrap_or_default();
        let info = request.into_inner().verbose.then(|| (TASK_FAILURES.to_owned(), failures()));
        respond(cri::StatusResponse {
            info: info.into_iter().collect(),
            status: Some(cri::RuntimeStatus {
                conditions: vec![condition("RuntimeReady", true, "", ""), network, available, tables, paths],
            }),
            runtime_handlers: vec![cri::RuntimeHandler::default()],
            ..cri::StatusResponse::default()
        })
    }

    async fn update_runtime_config(
        &self,
        request: Request<cri::UpdateRuntimeConfigRequest>,
    ) -> RpcResult<cri::UpdateRuntimeConfigResponse> {
        let config = request.into_inner().runtime_config.and_then(|config| config.network_config);
        // Without a range kubelet says that there is none yet.
        let cidr = config.map(|config| config.pod_cidr).filter(|cidr| !cidr.is_empty());
        // Plugins have their own ranges, which may be of IPv6.
        if let Some(cidr) = cidr.filter(|_| self.pods.plugins().is_none()) {
            self.pods.network.set_pod_cidr(&cidr).map_err(PodError::from)?;
            self.pods.network.serve_probes();
        }
        respond(cri::UpdateRuntimeConfigResponse {})
    }

    async fn run_pod_sandbox(
        &self,
        request: Request<cri::RunPodSandboxRequest>,
    ) -> RpcResult<cri::RunPodSandboxResponse> {
        let request = request.into_inner();
        let config = request.config.ok_or(PodError::Missing("the request has no sandbox config"))?;
        let pods = Arc::clone(&self.pods);
        let run = async move { pods.run_sandbox(config, request.runtime_handler).await };
        let pod_sandbox_id = run_to_completion(&self.pods, run).await?;
        respond(cri::RunPodSandboxResponse { pod_sandbox_id })
    }

    async fn stop_pod_sandbox(
        &self,
        request: Request<cri::StopPodSandboxRequest>,
    ) -> RpcResult<cri::StopPodSandboxResponse> {
        let (pods, id) = (Arc::clone(&self.pods), request.into_inner().pod_sandbox_id);
        run_to_completion(&self.pods, async move { pods.stop_sandbox(&id).await }).await?;
        respond(cri::StopPodSandboxResponse {})
    }

    async fn remove_pod_sandbox(
        &self,
        request: Request<cri::RemovePodSandboxRequest>,
    ) -> RpcResult<cri::RemovePodSandboxResponse> {
        let (pods, id) = (Arc::clone(&self.pods), request.into_inner().pod_sandbox_id);
        run_to_completion(&self.pods, async move { pods.remove_sandbox(&id).await }).await?;
        respond(cri::RemovePodSandboxResponse {})
    }

    async fn pod_sandbox_status(
        &self,
        request: Request<cri::PodSandboxStatusRequest>,
    ) -> RpcResult<cri::PodSandboxStatusResponse> {
        let sandbox = self.pods.sandbox(&request.into_inner().pod_sandbox_id)?;
        // Taken before the states are read, because the agent ignores events that are older than a status.
        let timestamp = super::clock::now();
        respond(cri::PodSandboxStatusResponse {
            status: Some(messages::sandbox_status(&sandbox)),
            containers_statuses: pods::statuses(&self.pods, &sandbox),
            timestamp,
            ..cri::PodSandboxStatusResponse::default()
        })
    }

    async fn list_pod_sandbox(
        &self,
        request: Request<cri::ListPodSandboxRequest>,
    ) -> RpcResult<cri::ListPodSandboxResponse> {
        let filter = request.into_inner().filter;
        let sandboxes = self.pods.sandboxes();
        let items = sandboxes.iter().filter(|sandbox| messages::matches_sandbox(sandbox, filter.as_ref()));
        respond(cri::ListPodSandboxResponse {
            items: items.map(|sandbox| messages::sandbox(sandbox)).collect(),
        })
    }

    async fn create_container(
        &self,
        request: Request<cri::CreateContainerRequest>,
    ) -> RpcResult<cri::CreateContainerResponse> {
        let request = request.into_inner();
        let config = request.config.ok_or(PodError::Missing("the request has no container config"))?;
        let pods = Arc::clone(&self.pods);
        let pod_limits = request.sandbox_config.and_then(|sandbox| sandbox.linux?.resources);
        let create = async move { pods.create_container(&request.pod_sandbox_id, config, pod_limits).await };
        let container_id = run_to_completion(&self.pods, create).await?;
        respond(cri::CreateContainerResponse { container_id })
    }

    async fn start_container(
        &self,
        request: Request<cri::StartContainerRequest>,
    ) -> RpcResult<cri::StartContainerResponse> {
        self.pods.start_container(&request.into_inner().container_id).await?;
        respond(cri::StartContainerResponse {})
    }

    async fn stop_container(
        &self,
        request: Request<cri::StopContainerRequest>,
    ) -> RpcResult<cri::StopContainerResponse> {
        let request = request.into_inner();
        let grace = naru_model::duration::from_seconds(request.timeout);
        self.pods.stop_container(&request.container_id, grace).await?;
        respond(cri::StopContainerResponse {})
    }

    async fn remove_container(
        &self,
        request: Request<cri::RemoveContainerRequest>,
    ) -> RpcResult<cri::RemoveContainerResponse> {
        let (pods, id) = (Arc::clone(&self.pods), request.into_inner().container_id);
        run_to_completion(&self.pods, async move { pods.remove_container(&id).await }).await?;
        respond(cri::RemoveContainerResponse {})
    }

    async fn list_containers(
        &self,
        request: Request<cri::ListContainersRequest>,
    ) -> RpcResult<cri::ListContainersResponse> {
        let filter = request.into_inner().filter;
        let containers = self.pods.containers();
        let found =
            containers.iter().filter(|container| messages::matches_container(container, filter.as_ref()));
        respond(cri::ListContainersResponse {
            containers: found.map(|found| messages::container(found)).collect(),
        })
    }

    async fn container_status(
        &self,
        request: Request<cri::ContainerStatusRequest>,
    ) -> RpcResult<cri::ContainerStatusResponse> {
        let container = self.pods.container(&request.into_inner().container_id)?;
        let status = Some(container.status());
        respond(cri::ContainerStatusResponse { status, ..cri::ContainerStatusResponse::default() })
    }

    async fn update_container_resources(
        &self,
        request: Request<cri::UpdateContainerResourcesRequest>,
    ) -> RpcResult<cri::UpdateContainerResourcesResponse> {
        let request = request.into_inner();
        let pod_limits = request.annotations.get(POD_RESOURCES).and_then(|digits| hex::decode(digits).ok());
        let pod_limits = pod_limits.and_then(|bytes| cri::LinuxContainerResources::decode(&*bytes).ok());
        self.pods
            .update_resources(&request.container_id, request.linux.unwrap_or_default(), pod_limits)
            .await?;
        respond(cri::UpdateContainerResourcesResponse {})
    }

    async fn reopen_container_log(
        &self,
        request: Request<cri::ReopenContainerLogRequest>,
    ) -> RpcResult<cri::ReopenContainerLogResponse> {
        self.pods.reopen_log(&request.into_inner().container_id).await?;
        respond(cri::ReopenContainerLogResponse {})
    }

    async fn exec_sync(&self, request: Request<cri::ExecSyncRequest>) -> RpcResult<cri::ExecSyncResponse> {
        respond(self.pods.exec_sync(request.into_inner()).await?)
    }

    async fn exec(&self, request: Request<cri::ExecRequest>) -> RpcResult<cri::ExecResponse> {
        respond(cri::ExecResponse { url: self.streaming.exec(request.into_inner()).await? })
    }

    async fn attach(&self, request: Request<cri::AttachRequest>) -> RpcResult<cri::AttachResponse> {
        respond(cri::AttachResponse { url: self.streaming.attach(request.into_inner()).await? })
    }

    async fn port_forward(
        &self,
        request: Request<cri::PortForwardRequest>,
    ) -> RpcResult<cri::PortForwardResponse> {
        respond(cri::PortForwardResponse { url: self.streaming.port_forward(request.into_inner()).await? })
    }

    async fn container_stats(
        &self,
        request: Request<cri::ContainerStatsRequest>,
    ) -> RpcResult<cri::ContainerStatsResponse> {
        let container = self.pods.container(&request.into_inner().container_id)?;
        // The measurement stops early when the server does, or when the caller no longer waits for the response.
        let stop = self.closing.child_token();
        let _stop_on_return = stop.clone().drop_guard();
        container.measure_written(stop).await;
        let stats = metrics::container_stats(&container, &self.dir).await;
        respond(cri::ContainerStatsResponse { stats: Some(stats) })
    }

    async fn list_container_stats(
        &self,
        request: Request<cri::ListContainerStatsRequest>,
    ) -> RpcResult<cri::ListContainerStatsResponse> {
        let filter = request.into_inner().filter.map(|filter| cri::ContainerFilter {
            id: filter.id,
            pod_sandbox_id: filter.pod_sandbox_id,
            label_selector: filter.label_selector,
            state: None,
        });
        let containers = self.pods.containers();
        let running = containers.iter().filter(|container| container.running().is_some());
        let found = running.filter(|container| messages::matches_container(container, filter.as_ref()));
        let stats = join_all(found.map(|container| metrics::container_stats(container, &self.dir))).await;
        respond(cri::ListContainerStatsResponse { stats })
    }

    async fn pod_sandbox_stats(
        &self,
        request: Request<cri::PodSandboxStatsRequest>,
    ) -> RpcResult<cri::PodSandboxStatsResponse> {
        let sandbox = self.pods.sandbox(&request.into_inner().pod_sandbox_id)?;
        let stats = metrics::sandbox_stats(&self.pods, &sandbox, &self.dir).await;
        respond(cri::PodSandboxStatsResponse { stats: Some(stats) })
    }

    async fn list_pod_sandbox_stats(
        &self,
        request: Request<cri::ListPodSandboxStatsRequest>,
    ) -> RpcResult<cri::ListPodSandboxStatsResponse> {
        let filter = request.into_inner().filter.map(|filter| cri::PodSandboxFilter {
            id: filter.id,
            label_selector: filter.label_selector,
            state: None,
        });
        let sandboxes = self.pods.sandboxes();
        let found = sandboxes.iter().filter(|sandbox| messages::matches_sandbox(sandbox, filter.as_ref()));
        let stats =
            join_all(found.map(|sandbox| metrics::sandbox_stats(&self.pods, sandbox, &self.dir))).await;
        respond(cri::ListPodSandboxStatsResponse { stats })
    }

    async fn checkpoint_container(
        &self,
        request: Request<cri::CheckpointContainerRequest>,
    ) -> RpcResult<cri::CheckpointContainerResponse> {
        let request = request.into_inner();
        let timeout = match u64::try_from(request.timeout) {
            Ok(0) | Err(_) => CHECKPOINT_TIMEOUT,
            Ok(seconds) => Duration::from_secs(seconds).min(MAX_CHECKPOINT_TIMEOUT),
        };
        self.pods.checkpoint(&request.container_id, request.location.as_ref(), timeout).await?;
        respond(cri::CheckpointContainerResponse {})
    }

    type GetContainerEventsStream =
        Pin<Box<dyn Stream<Item = Result<cri::ContainerEventResponse, Status>> + Send>>;

    async fn get_container_events(
        &self,
        _: Request<cri::GetEventsRequest>,
    ) -> RpcResult<Self::GetContainerEventsStream> {
        let events = ReceiverStream::new(self.pods.events.subscribe());
        respond(Box::pin(events.take_until(self.closing.clone().cancelled_owned())))
    }

    async fn list_metric_descriptors(
        &self,
        _: Request<cri::ListMetricDescriptorsRequest>,
    ) -> RpcResult<cri::ListMetricDescriptorsResponse> {
        respond(cri::ListMetricDescriptorsResponse { descriptors: cadvisor::descriptors() })
    }

    async fn list_pod_sandbox_metrics(
        &self,
        _: Request<cri::ListPodSandboxMetricsRequest>,
    ) -> RpcResult<cri::ListPodSandboxMetricsResponse> {
        let pod_metrics = cadvisor::sample(&self.pods).await.iter().map(PodSample::to_cri).collect();
        respond(cri::ListPodSandboxMetricsResponse { pod_metrics })
    }

    async fn runtime_config(
        &self,
        _: Request<cri::RuntimeConfigRequest>,
    ) -> RpcResult<cri::RuntimeConfigResponse> {
        respond(cri::RuntimeConfigResponse {
            linux: Some(cri::LinuxRuntimeConfiguration { cgroup_driver: cri::CgroupDriver::Cgroupfs.into() }),
        })
    }
}

/// Completes a call even if its caller disconnects: nothing would clean up partly created or removed objects.
async fn run_to_completion<T: Send + 'static>(
    pods: &Pods,
    call: impl Future<Output = Result<T, PodError>> + Send + 'static,
) -> Result<T, PodError> {
    pods.tasks.spawn(call).await.unwrap_or_else(|error| Err(PodError::Start(error.to_string())))
}

fn respond<T>(message: T) -> RpcResult<T> {
    Ok(Response::new(message))
}
