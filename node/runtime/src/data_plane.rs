//! The second service on the CRI socket: updates for the network, and images from the cluster's own store.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use futures::{Stream, StreamExt};
use k8s_cri::v1::PodSandboxMetadata;
use naru_gateway::Gateways;
use naru_host_network::{NodeRange, Peers, PrivateKey, PublicKey, PublishedKey};
use naru_oci_fallback::{Image, PendingFile, PullError};
use naru_protocol::dataplane::{
    self as wire, ConnectNodesRequest, ConnectNodesResponse, ImportImageRequest, ImportImageResponse,
    InfoRequest, InfoResponse, RoutesRequest, RoutesResponse, StreamRequest, StreamResponse, TrafficRequest,
    TrafficResponse, UpdateRequest, UpdateResponse, WantedRequest, WantedResponse,
    data_plane_server::DataPlane,
};
use naru_telemetry::{RequestCounts, TrafficSample, TrafficSamples};
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, WatchStream};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::{
    cadvisor, deliveries, error::PodError, host_state::HostState, key_value::KeyValueBroker, pods::Pods,
    telemetry, warnings::Warnings,
};

/// The limit of the cluster's image store, in bytes.
const MAX_IMAGE: u64 = 16 << 30;
/// The delay before an imported image is prepared for containers. Containers that are created earlier know better what
/// they need.
const PREPARE_AFTER: Duration = Duration::from_millis(500);

pub(super) struct DataPlaneService {
    pub pods: Arc<Pods>,
    pub gateways: Gateways,
    pub warnings: Warnings,
    pub key_value: KeyValueBroker,
    /// `None` in network mode `loopback`.
    pub host: Option<Arc<HostState>>,
    pub closing: CancellationToken,
}

#[tonic::async_trait]
impl DataPlane for DataPlaneService {
    type UpdateStream = Pin<Box<dyn Stream<Item = Result<UpdateResponse, Status>> + Send>>;

    async fn update(
        &self,
        request: Request<Streaming<UpdateRequest>>,
    ) -> Result<Response<Self::UpdateStream>, Status> {
        let (sender, receiver) = mpsc::channel(16);
        let (network, closing) = (self.pods.network.clone(), self.closing.clone());
        let updates = request.into_inner();
        self.pods.tasks.spawn(async move {
            // The network keeps its state when the agent disconnects.
            closing.run_until_cancelled_owned(network.follow(updates, sender)).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn update_routes(
        &self,
        request: Request<Streaming<RoutesRequest>>,
    ) -> Result<Response<RoutesResponse>, Status> {
        // The gateways keep their routes when the agent disconnects.
        let followed = self.closing.run_until_cancelled(self.gateways.follow(request.into_inner())).await;
        followed.unwrap_or(Ok(())).map(|()| Response::new(RoutesResponse {}))
    }

    async fn check_route(
        &self,
        request: Request<wire::CheckRouteRequest>,
    ) -> Result<Response<wire::CheckRouteResponse>, Status> {
        let query = serde_json::from_slice(&request.get_ref().query);
        let query = query.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let state = serde_json::to_vec(&self.gateways.check_route(&query).await);
        let state = state.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::CheckRouteResponse { state }))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<ImportImageRequest>>,
    ) -> Result<Response<ImportImageResponse>, Status> {
        let (image, is_for_tenant) = self.receive(request.into_inner()).await?;
        let image_ref = image.digest.clone();
        if is_for_tenant {
            // No quota would count the code, and a tenant's worker does not trust it.
            return Ok(Response::new(ImportImageResponse { image_ref }));
        }
        let (pods, closing) = (self.pods.clone(), self.closing.clone());
        self.pods.tasks.spawn(async move {
            let preparing = async {
                tokio::time::sleep(PREPARE_AFTER).await;
                if let Ok(backend) = pods.backend(&image) {
                    backend.prepare(&image).await;
                }
            };
            closing.run_until_cancelled(preparing).await;
        });
        Ok(Response::new(ImportImageResponse { image_ref }))
    }

    type StreamStream = Pin<Box<dyn Stream<Item = Result<StreamResponse, Status>> + Send>>;

    async fn stream(
        &self,
        request: Request<Streaming<StreamRequest>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let responses = ReceiverStream::new(self.pods.stream(request.into_inner().boxed()).await?);
        Ok(Response::new(Box::pin(responses.take_until(self.closing.clone().cancelled_owned()))))
    }

    async fn connect_nodes(
        &self,
        request: Request<ConnectNodesRequest>,
    ) -> Result<Response<ConnectNodesResponse>, Status> {
        let Some(host) = &self.host else {
            return Err(Status::failed_precondition("this node's pods have loopback addresses"));
        };
        if self.pods.plugins().is_some() {
            return Ok(Response::new(ConnectNodesResponse {})); // CNI plugins also route to other hosts.
        }
        let ConnectNodesRequest { own, nodes, private_key } = request.into_inner();
        let nodes: Vec<_> = nodes.iter().filter_map(node_range).collect();
        let own = own.as_ref().and_then(node_range);
        let own = own.ok_or_else(|| Status::invalid_argument("the node has no range of pod addresses"))?;
        self.pods.network.set_node_ranges(nodes.iter().map(|node| node.pods).collect());
        if let Some(peers) = Peers::new(own, PrivateKey::from_base64(&private_key), &nodes) {
            host.connect_nodes(peers).await.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        Ok(Response::new(ConnectNodesResponse {}))
    }

    type WantedStream = Pin<Box<dyn Stream<Item = Result<WantedResponse, Status>> + Send>>;

    async fn wanted(&self, _: Request<WantedRequest>) -> Result<Response<Self::WantedStream>, Status> {
        let wanted = WatchStream::new(self.pods.network.wanted());
        let responses = wanted.map(|wanted| Ok(WantedResponse { services: wanted.into_keys().collect() }));
        Ok(Response::new(Box::pin(responses.take_until(self.closing.clone().cancelled_owned()))))
    }

    type WarningsStream = Pin<Box<dyn Stream<Item = Result<wire::PodWarning, Status>> + Send>>;

    async fn warnings(
        &self,
        _: Request<wire::WarningsRequest>,
    ) -> Result<Response<Self::WarningsStream>, Status> {
        let warnings = self.warnings.receive().map(Ok);
        Ok(Response::new(Box::pin(warnings.take_until(self.closing.clone().cancelled_owned()))))
    }

    type ContainerMetricsStream =
        Pin<Box<dyn Stream<Item = Result<wire::ContainerMetricFamily, Status>> + Send>>;

    async fn container_metrics(
        &self,
        _: Request<wire::ContainerMetricsRequest>,
    ) -> Result<Response<Self::ContainerMetricsStream>, Status> {
        let families = cadvisor::families(cadvisor::sample(&self.pods).await);
        Ok(Response::new(Box::pin(futures::stream::iter(families).map(Ok))))
    }

    async fn deleted_files(
        &self,
        request: Request<wire::DeletedFilesRequest>,
    ) -> Result<Response<wire::DeletedFilesResponse>, Status> {
        // The scan stops early when the server does, or when the caller no longer waits for the response.
        let stop = self.closing.child_token();
        let _stop_on_return = stop.clone().drop_guard();
        let (mut seen, mut bytes) = (HashSet::new(), HashMap::<String, u64>::new());
        for id in request.into_inner().container_ids {
            let Ok(container) = self.pods.container(&id) else { continue };
            for file in container.deleted_files(stop.clone()).await {
                if seen.insert(file.id) {
                    let sum = bytes.entry(file.source.display().to_string()).or_default();
                    *sum = sum.saturating_add(file.bytes);
                }
            }
        }
        Ok(Response::new(wire::DeletedFilesResponse { bytes }))
    }

    type KeyValueStream = Pin<Box<dyn Stream<Item = Result<wire::KeyValueRequest, Status>> + Send>>;

    async fn key_value(
        &self,
        grants: Request<Streaming<wire::KeyValueGrant>>,
    ) -> Result<Response<Self::KeyValueStream>, Status> {
        let (sender, requests) = mpsc::channel(16);
        let served = self.key_value.clone().serve(sender, grants.into_inner());
        self.pods.tasks.spawn(self.closing.clone().run_until_cancelled_owned(served));
        Ok(Response::new(Box::pin(ReceiverStream::new(requests).map(Ok))))
    }

    async fn traffic(&self, _: Request<TrafficRequest>) -> Result<Response<TrafficResponse>, Status> {
        Ok(Response::new(TrafficResponse { pods: self.traffic_of_pods() }))
    }

    async fn allow_idling(
        &self,
        request: Request<wire::AllowIdlingRequest>,
    ) -> Result<Response<wire::AllowIdlingResponse>, Status> {
        let wire::AllowIdlingRequest { container_id, is_allowed } = request.into_inner();
        let (_, running) = self.pods.running(&container_id)?;
        let refusal = running.allow_idling(is_allowed).err().unwrap_or_default().to_owned();
        Ok(Response::new(wire::AllowIdlingResponse { refusal }))
    }

    async fn unload_unused(
        &self,
        _: Request<wire::UnloadUnusedRequest>,
    ) -> Result<Response<wire::UnloadUnusedResponse>, Status> {
        let running = self.pods.containers().into_iter().filter_map(|container| container.running());
        let containers = running.filter(|running| running.unload_early()).count() as u64;
        Ok(Response::new(wire::UnloadUnusedResponse { containers }))
    }

    async fn metrics(
        &self,
        _: Request<wire::MetricsRequest>,
    ) -> Result<Response<wire::MetricsResponse>, Status> {
        // Requests that are counted at the proxy are left out: another node may count those of the same pod.
        let pods = self.traffic_of_pods().into_iter().filter(|pod| pod.is_complete).map(|pod| {
            let wire::PodTraffic { namespace, name, requests, errors, active, response_micros, .. } = pod;
            let counts = RequestCounts { requests, errors, active, response_micros };
            TrafficSample {
                labels: vec![("namespace", namespace), ("pod", name)],
                counts,
                durations: Vec::new(),
            }
        });
        let (services, routes) = (self.pods.network.traffic_of_services(), self.gateways.traffic_of_routes());
        let samples = TrafficSamples { pods: pods.collect(), services, routes };
        let telemetry = self.pods.network.telemetry().clone();
        let text = tokio::task::spawn_blocking(move || telemetry.metrics(samples)).await;
        Ok(Response::new(wire::MetricsResponse {
            text: text.map_err(|error| Status::internal(error.to_string()))?,
        }))
    }

    async fn telemetry(
        &self,
        request: Request<wire::TelemetryRequest>,
    ) -> Result<Response<wire::TelemetryResponse>, Status> {
        let query = serde_json::from_slice(&request.get_ref().query);
        let query = query.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let json = telemetry::respond(&self.pods, query)
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(wire::TelemetryResponse { json }))
    }

    async fn deliver(
        &self,
        request: Request<wire::DeliverRequest>,
    ) -> Result<Response<wire::DeliverResponse>, Status> {
        let delivery = deliveries::deliver(&self.pods, request.into_inner());
        let outcome = self.closing.run_until_cancelled(delivery).await;
        let outcome = outcome.ok_or_else(|| Status::aborted("it stops"))?;
        Ok(Response::new(wire::DeliverResponse { outcome: Some(outcome) }))
    }

    async fn wake(
        &self,
        request: Request<wire::WakeRequest>,
    ) -> Result<Response<wire::WakeResponse>, Status> {
        let wire::WakeRequest { service, port } = request.into_inner();
        let (service, network) = (service.unwrap_or_default(), &self.pods.network);
        let tcp = naru_network::Protocol::Tcp;
        if let Some(frontend) = network.service_port(&service.namespace, &service.name, port as u16, tcp) {
            network.wake(&frontend);
        }
        Ok(Response::new(wire::WakeResponse {}))
    }

    async fn info(&self, _: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        // The runtime's supervisor detects hangs with this call, and the gateways have threads of their own.
        self.gateways.ping().await;
        Ok(Response::new(InfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            network_mode: self.pods.network_mode().to_owned(),
            linux_containers: self.pods.linux_unavailable_reason().is_none(),
            linux_containers_reason: self.pods.linux_unavailable_reason().unwrap_or_default().to_owned(),
        }))
    }
}

impl DataPlaneService {
    fn traffic_of_pods(&self) -> Vec<wire::PodTraffic> {
        let sandboxes = self.pods.sandboxes();
        let pods = sandboxes.iter().filter(|sandbox| sandbox.is_ready()).filter_map(|sandbox| {
            let PodSandboxMetadata { namespace, name, .. } = sandbox.metadata();
            Some((IpAddr::V4(sandbox.own_address?), (namespace, name)))
        });
        self.pods.network.traffic_of_pods(&pods.collect())
    }

    /// Stores an image, and also returns whether it is a tenant's.
    async fn receive(&self, mut chunks: Streaming<ImportImageRequest>) -> Result<(Image, bool), Status> {
        let mut first =
            chunks.next().await.ok_or_else(|| Status::invalid_argument("the stream is empty"))??;
        if first.name.is_empty() {
            return Err(Status::invalid_argument("the first message must name the image"));
        }
        let is_for_tenant = first.quota.is_some();
        let images = match &first.quota {
            Some(quota) => self.pods.images.for_tenant(&quota.namespace, quota.max_bytes).await,
            None => self.pods.images.clone(),
        };
        let mut pending = images.receive().map_err(PodError::Image)?;
        pending.use_stored_layers(std::mem::take(&mut first.stored_layers));
        write(&mut pending, &std::mem::take(&mut first.chunk))?;
        while let Some(message) = chunks.next().await {
            write(&mut pending, &message?.chunk)?;
        }
        let finish = move || {
            let digest = Some(first.digest.as_str()).filter(|digest| !digest.is_empty());
            pending.finish(&first.name, digest)
        };
        let image =
            tokio::task::spawn_blocking(finish).await.map_err(|error| Status::internal(error.to_string()))?;
        Ok((image.map_err(PodError::Image)?, is_for_tenant))
    }
}

fn node_range(node: &wire::NodeRange) -> Option<NodeRange> {
    let key = match node.public_key.as_deref().map(PublicKey::from_base64) {
        None => PublishedKey::Unsupported,
        Some(None) => PublishedKey::Missing,
        Some(Some(key)) => PublishedKey::Present(key),
    };
    let (address, pods) = (node.address.parse().ok()?, node.pod_cidr.parse().ok()?);
    Some(NodeRange { address, pods, key, requires_encryption: node.requires_encryption })
}

fn write(pending: &mut PendingFile, chunk: &[u8]) -> Result<(), Status> {
    if pending.size() + chunk.len() as u64 > MAX_IMAGE {
        return Err(Status::invalid_argument(format!("the image is larger than {MAX_IMAGE} bytes")));
    }
    pending.write(chunk).map_err(|error| PodError::Image(PullError::Io(error)).into())
}
