//! A storage driver for tests. Its volumes are directories, which it mounts at the requested paths. Tests can inject
//! faults.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
};

use naru_csi::{
    plugin::{
        InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse,
        registration_server::{Registration, RegistrationServer},
    },
    v1::{
        self, controller_server::ControllerServer, identity_server::IdentityServer, node_server::NodeServer,
        volume_content_source::Type as Content,
    },
};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use tokio::{net::UnixListener, sync::oneshot};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status, transport::Server};

pub const DRIVER: &str = "folders.naru.test";
/// The key and value that a locked volume's Secret must contain.
pub const KEY: (&str, &str) = ("password", "open sesame");
const ZONE: &str = "topology.naru.test/zone";

/// A fault to inject into one CSI method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// No response.
    Hang,
    Refuse,
    /// Reports success without doing anything.
    Lie,
}

/// The driver's capabilities.
#[derive(Debug, Clone, Copy)]
pub struct Abilities {
    pub attaches: bool,
    /// The number of volumes that a node can have.
    pub max_volumes: i64,
}

impl Default for Abilities {
    fn default() -> Self {
        Self { attaches: false, max_volumes: 100 }
    }
}

/// A running driver. Its thread inherits the namespaces of the thread that started it.
pub struct TestDriver {
    state: Arc<DriverState>,
    kubelet: PathBuf,
    server: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

struct DriverState {
    dir: PathBuf,
    abilities: Abilities,
    faults: Mutex<BTreeMap<String, Fault>>,
    calls: Mutex<Vec<String>>,
}

impl TestDriver {
    /// `dir` has the volumes; `kubelet` is the node's kubelet directory.
    pub fn start(dir: &Path, kubelet: &Path, abilities: Abilities) -> Self {
        fs::create_dir_all(dir.join("volumes")).expect("a directory");
        fs::create_dir_all(dir.join("snapshots")).expect("a directory");
        let state =
            DriverState { dir: dir.into(), abilities, faults: Mutex::default(), calls: Mutex::default() };
        let mut driver = Self { state: Arc::new(state), kubelet: kubelet.into(), server: None };
        driver.restart();
        driver
    }

    /// Stops responding, as if killed: its sockets stay.
    pub fn die(&mut self) {
        if let Some((stop, server)) = self.server.take() {
            drop(stop);
            server.join().expect("it ends");
        }
    }

    pub fn restart(&mut self) {
        self.die();
        let socket = self.kubelet.join("plugins").join(DRIVER).join("csi.sock");
        let registration = self.kubelet.join("plugins_registry").join(format!("{DRIVER}-reg.sock"));
        let (stop, stopped) = oneshot::channel::<()>();
        let (started, is_started) = std::sync::mpsc::channel();
        let state = self.state.clone();
        let server = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async move {
                let drives = Server::builder()
                    .add_service(IdentityServer::from_arc(state.clone()))
                    .add_service(ControllerServer::from_arc(state.clone()))
                    .add_service(NodeServer::from_arc(state))
                    .serve_with_incoming(listen(&socket));
                let registers = Server::builder()
                    .add_service(RegistrationServer::new(Registrar { socket }))
                    .serve_with_incoming(listen(&registration));
                started.send(()).expect("the test waits");
                tokio::select! {
                    _ = stopped => (),
                    ended = drives => ended.expect("it serves"),
                    ended = registers => ended.expect("it serves"),
                }
            });
        });
        is_started.recv().expect("it serves");
        self.server = Some((stop, server));
    }

    pub fn fail(&self, method: &str, fault: Fault) {
        self.state.faults.lock().insert(method.into(), fault);
    }

    pub fn fix(&self) {
        self.state.faults.lock().clear();
    }

    /// The methods that were called since the last time, except read-only ones.
    pub fn calls(&self) -> Vec<String> {
        std::mem::take(&mut self.state.calls.lock())
    }

    /// The ids of all volumes.
    pub fn volumes(&self) -> Vec<String> {
        let entries = fs::read_dir(self.state.dir.join("volumes")).expect("a directory");
        entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    /// The directory with a volume's files.
    pub fn files(&self, volume: &str) -> PathBuf {
        self.state.volume(volume).join("files")
    }
}

impl Drop for TestDriver {
    fn drop(&mut self) {
        self.die();
    }
}

fn listen(socket: &Path) -> UnixListenerStream {
    fs::create_dir_all(socket.parent().expect("a directory")).expect("a directory");
    let _ = fs::remove_file(socket);
    UnixListenerStream::new(UnixListener::bind(socket).expect("a socket"))
}

type RpcResult<T> = Result<Response<T>, Status>;

impl DriverState {
    fn volume(&self, id: &str) -> PathBuf {
        self.dir.join("volumes").join(id)
    }

    fn known(&self, id: &str) -> Result<PathBuf, Status> {
        let volume = self.volume(id);
        if volume.exists() { Ok(volume) } else { Err(Status::not_found(format!("no volume {id}"))) }
    }

    /// Records the call, and injects its fault. True if the method should only pretend to succeed.
    async fn begin(&self, method: &str) -> Result<bool, Status> {
        self.calls.lock().push(method.into());
        let fault = self.faults.lock().get(method).copied();
        match fault {
            None => Ok(false),
            Some(Fault::Lie) => Ok(true),
            Some(Fault::Refuse) => Err(Status::internal(format!("{method} is out of order"))),
            Some(Fault::Hang) => std::future::pending().await,
        }
    }
}

struct Registrar {
    socket: PathBuf,
}

#[tonic::async_trait]
impl Registration for Registrar {
    async fn get_info(&self, _: Request<InfoRequest>) -> RpcResult<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER.into(),
            endpoint: self.socket.display().to_string(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> RpcResult<RegistrationStatusResponse> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

#[tonic::async_trait]
impl v1::identity_server::Identity for DriverState {
    async fn get_plugin_info(
        &self,
        _: Request<v1::GetPluginInfoRequest>,
    ) -> RpcResult<v1::GetPluginInfoResponse> {
        Ok(Response::new(v1::GetPluginInfoResponse { name: DRIVER.into(), vendor_version: "1".into() }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<v1::GetPluginCapabilitiesRequest>,
    ) -> RpcResult<v1::GetPluginCapabilitiesResponse> {
        use v1::plugin_capability::{Service, Type, service::Type as Kind};
        let service = |kind: Kind| v1::PluginCapability {
            r#type: Some(Type::Service(Service { r#type: kind.into() })),
        };
        let capabilities =
            vec![service(Kind::ControllerService), service(Kind::VolumeAccessibilityConstraints)];
        Ok(Response::new(v1::GetPluginCapabilitiesResponse { capabilities }))
    }

    async fn probe(&self, _: Request<v1::ProbeRequest>) -> RpcResult<v1::ProbeResponse> {
        Ok(Response::new(v1::ProbeResponse { ready: None }))
    }
}

fn zone() -> v1::Topology {
    v1::Topology { segments: [(ZONE.to_owned(), "here".to_owned())].into() }
}

#[tonic::async_trait]
impl v1::controller_server::Controller for DriverState {
    async fn create_volume(
        &self,
        request: Request<v1::CreateVolumeRequest>,
    ) -> RpcResult<v1::CreateVolumeResponse> {
        let request = request.into_inner();
        let id = format!("vol-{}", request.name);
        let bytes = request.capacity_range.map_or(0, |range| range.required_bytes);
        let is_lie = self.begin("CreateVolume").await?;
        if !is_lie {
            let volume = self.volume(&id);
            let files = volume.join("files");
            if !files.exists() {
                fs::create_dir_all(&files)?;
                let source = match request.volume_content_source.clone().and_then(|source| source.r#type) {
                    Some(Content::Snapshot(source)) => {
                        Some(self.dir.join("snapshots").join(source.snapshot_id))
                    }
                    Some(Content::Volume(source)) => Some(self.known(&source.volume_id)?.join("files")),
                    None => None,
                };
                if let Some(source) = source {
                    copy(&source, &files)?;
                }
            }
            fs::write(volume.join("size"), bytes.to_string())?;
        }
        let locked = request.parameters.get("locked").map(|value| ("locked".to_owned(), value.clone()));
        Ok(Response::new(v1::CreateVolumeResponse {
            volume: (!is_lie).then(|| v1::Volume {
                capacity_bytes: bytes,
                volume_id: id,
                volume_context: locked.into_iter().collect(),
                content_source: request.volume_content_source,
                accessible_topology: vec![zone()],
            }),
        }))
    }

    async fn delete_volume(
        &self,
        request: Request<v1::DeleteVolumeRequest>,
    ) -> RpcResult<v1::DeleteVolumeResponse> {
        if !self.begin("DeleteVolume").await? {
            let volume = self.volume(&request.into_inner().volume_id);
            if volume.join("attached").exists() {
                return Err(Status::failed_precondition("the volume is attached"));
            }
            if volume.exists() {
                fs::remove_dir_all(volume)?;
            }
        }
        Ok(Response::new(v1::DeleteVolumeResponse {}))
    }

    async fn controller_publish_volume(
        &self,
        request: Request<v1::ControllerPublishVolumeRequest>,
    ) -> RpcResult<v1::ControllerPublishVolumeResponse> {
        let request = request.into_inner();
        if !self.begin("ControllerPublishVolume").await? {
            fs::write(self.known(&request.volume_id)?.join("attached"), &request.node_id)?;
        }
        let publish_context = [("disk".to_owned(), request.volume_id)].into();
        Ok(Response::new(v1::ControllerPublishVolumeResponse { publish_context }))
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<v1::ControllerUnpublishVolumeRequest>,
    ) -> RpcResult<v1::ControllerUnpublishVolumeResponse> {
        if !self.begin("ControllerUnpublishVolume").await? {
            let volume = self.volume(&request.into_inner().volume_id);
            if volume.join("staged").exists() {
                return Err(Status::failed_precondition("the volume is staged"));
            }
            let _ = fs::remove_file(volume.join("attached"));
        }
        Ok(Response::new(v1::ControllerUnpublishVolumeResponse {}))
    }

    async fn get_capacity(&self, _: Request<v1::GetCapacityRequest>) -> RpcResult<v1::GetCapacityResponse> {
        let maximum_volume_size = Some(v1::OptionalInt64 { value: 10 << 30 });
        Ok(Response::new(v1::GetCapacityResponse { available_capacity: 100 << 30, maximum_volume_size }))
    }

    async fn controller_get_capabilities(
        &self,
        _: Request<v1::ControllerGetCapabilitiesRequest>,
    ) -> RpcResult<v1::ControllerGetCapabilitiesResponse> {
        use v1::controller_service_capability::{Rpc, Type, rpc::Type as Kind};
        let attaches = self.abilities.attaches.then_some(Kind::PublishUnpublishVolume);
        let rpcs = [
            Kind::CreateDeleteVolume,
            Kind::GetCapacity,
            Kind::CreateDeleteSnapshot,
            Kind::CloneVolume,
            Kind::ExpandVolume,
        ];
        let capability = |kind: Kind| v1::ControllerServiceCapability {
            r#type: Some(Type::Rpc(Rpc { r#type: kind.into() })),
        };
        let capabilities = rpcs.into_iter().chain(attaches).map(capability).collect();
        Ok(Response::new(v1::ControllerGetCapabilitiesResponse { capabilities }))
    }

    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> RpcResult<v1::CreateSnapshotResponse> {
        let request = request.into_inner();
        self.begin("CreateSnapshot").await?;
        let id = format!("snap-{}", request.name);
        let dir = self.dir.join("snapshots").join(&id);
        if !dir.exists() {
            fs::create_dir_all(&dir)?;
            copy(&self.known(&request.source_volume_id)?.join("files"), &dir)?;
        }
        let size = fs::read_to_string(self.known(&request.source_volume_id)?.join("size"))?;
        Ok(Response::new(v1::CreateSnapshotResponse {
            snapshot: Some(v1::Snapshot {
                size_bytes: size.parse().unwrap_or_default(),
                snapshot_id: id,
                source_volume_id: request.source_volume_id,
                creation_time: Some(v1::Time { seconds: 1_700_000_000, nanos: 0 }),
                ready_to_use: true,
            }),
        }))
    }

    async fn delete_snapshot(
        &self,
        request: Request<v1::DeleteSnapshotRequest>,
    ) -> RpcResult<v1::DeleteSnapshotResponse> {
        self.begin("DeleteSnapshot").await?;
        let dir = self.dir.join("snapshots").join(request.into_inner().snapshot_id);
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        Ok(Response::new(v1::DeleteSnapshotResponse {}))
    }

    async fn controller_expand_volume(
        &self,
        request: Request<v1::ControllerExpandVolumeRequest>,
    ) -> RpcResult<v1::ControllerExpandVolumeResponse> {
        let request = request.into_inner();
        self.begin("ControllerExpandVolume").await?;
        let capacity_bytes = request.capacity_range.map_or(0, |range| range.required_bytes);
        fs::write(self.known(&request.volume_id)?.join("size"), capacity_bytes.to_string())?;
        Ok(Response::new(v1::ControllerExpandVolumeResponse {
            capacity_bytes,
            node_expansion_required: true,
        }))
    }
}

#[tonic::async_trait]
impl v1::node_server::Node for DriverState {
    async fn node_stage_volume(
        &self,
        request: Request<v1::NodeStageVolumeRequest>,
    ) -> RpcResult<v1::NodeStageVolumeResponse> {
        let request = request.into_inner();
        if !self.begin("NodeStageVolume").await? {
            let volume = self.known(&request.volume_id)?;
            if self.abilities.attaches && request.publish_context.get("disk") != Some(&request.volume_id) {
                return Err(Status::failed_precondition("the volume is not attached"));
            }
            let is_locked = request.volume_context.contains_key("locked");
            if is_locked && request.secrets.get(KEY.0).map(String::as_str) != Some(KEY.1) {
                return Err(Status::permission_denied("wrong password"));
            }
            bind(&volume.join("files"), request.staging_target_path.as_ref(), false)?;
            fs::write(volume.join("staged"), "")?;
        }
        Ok(Response::new(v1::NodeStageVolumeResponse {}))
    }

    async fn node_unstage_volume(
        &self,
        request: Request<v1::NodeUnstageVolumeRequest>,
    ) -> RpcResult<v1::NodeUnstageVolumeResponse> {
        let request = request.into_inner();
        if !self.begin("NodeUnstageVolume").await? {
            unmount(request.staging_target_path.as_ref())?;
            let _ = fs::remove_file(self.volume(&request.volume_id).join("staged"));
        }
        Ok(Response::new(v1::NodeUnstageVolumeResponse {}))
    }

    async fn node_publish_volume(
        &self,
        request: Request<v1::NodePublishVolumeRequest>,
    ) -> RpcResult<v1::NodePublishVolumeResponse> {
        let request = request.into_inner();
        if !self.begin("NodePublishVolume").await? {
            let is_inline = request.volume_context.get("csi.storage.k8s.io/ephemeral").map(String::as_str)
                == Some("true");
            let source = if is_inline {
                let volume = self.volume(&request.volume_id);
                fs::create_dir_all(volume.join("files"))?;
                let context: BTreeMap<_, _> = request.volume_context.iter().collect();
                fs::write(volume.join("files/context.json"), serde_json::to_vec(&context).expect("texts"))?;
                fs::write(volume.join("inline"), "")?;
                volume.join("files")
            } else {
                PathBuf::from(&request.staging_target_path)
            };
            bind(&source, request.target_path.as_ref(), request.readonly)?;
        }
        Ok(Response::new(v1::NodePublishVolumeResponse {}))
    }

    async fn node_unpublish_volume(
        &self,
        request: Request<v1::NodeUnpublishVolumeRequest>,
    ) -> RpcResult<v1::NodeUnpublishVolumeResponse> {
        let request = request.into_inner();
        if !self.begin("NodeUnpublishVolume").await? {
            unmount(request.target_path.as_ref())?;
            let volume = self.volume(&request.volume_id);
            if volume.join("inline").exists() {
                fs::remove_dir_all(volume)?;
            }
        }
        Ok(Response::new(v1::NodeUnpublishVolumeResponse {}))
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<v1::NodeGetVolumeStatsRequest>,
    ) -> RpcResult<v1::NodeGetVolumeStatsResponse> {
        let size = fs::read_to_string(self.known(&request.into_inner().volume_id)?.join("size"))?;
        let total = size.parse().unwrap_or_default();
        let unit = v1::volume_usage::Unit::Bytes.into();
        let usage = vec![v1::VolumeUsage { total, used: 4096, available: total - 4096, unit }];
        Ok(Response::new(v1::NodeGetVolumeStatsResponse { usage }))
    }

    async fn node_expand_volume(
        &self,
        request: Request<v1::NodeExpandVolumeRequest>,
    ) -> RpcResult<v1::NodeExpandVolumeResponse> {
        self.begin("NodeExpandVolume").await?;
        let capacity_bytes = request.into_inner().capacity_range.map_or(0, |range| range.required_bytes);
        Ok(Response::new(v1::NodeExpandVolumeResponse { capacity_bytes }))
    }

    async fn node_get_capabilities(
        &self,
        _: Request<v1::NodeGetCapabilitiesRequest>,
    ) -> RpcResult<v1::NodeGetCapabilitiesResponse> {
        use v1::node_service_capability::{Rpc, Type, rpc::Type as Kind};
        let capability =
            |kind: Kind| v1::NodeServiceCapability { r#type: Some(Type::Rpc(Rpc { r#type: kind.into() })) };
        let capabilities =
            [Kind::StageUnstageVolume, Kind::GetVolumeStats, Kind::ExpandVolume].map(capability).into();
        Ok(Response::new(v1::NodeGetCapabilitiesResponse { capabilities }))
    }

    async fn node_get_info(&self, _: Request<v1::NodeGetInfoRequest>) -> RpcResult<v1::NodeGetInfoResponse> {
        Ok(Response::new(v1::NodeGetInfoResponse {
            node_id: "machine-1".into(),
            max_volumes_per_node: self.abilities.max_volumes,
            accessible_topology: Some(zone()),
        }))
    }
}

/// Bind-mounts a directory at another path. Idempotent.
fn bind(source: &Path, target: &Path, is_read_only: bool) -> Result<(), Status> {
    fs::create_dir_all(target)?;
    if is_mounted(target)? {
        return Ok(());
    }
    let none = None::<&str>;
    let failed = |error: nix::Error| Status::internal(error.to_string());
    mount(Some(source), target, none, MsFlags::MS_BIND, none).map_err(failed)?;
    if is_read_only {
        let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        mount(none, target, none, flags, none).map_err(failed)?;
    }
    Ok(())
}

fn unmount(target: &Path) -> Result<(), Status> {
    if target.exists() && is_mounted(target)? {
        umount2(target, MntFlags::empty()).map_err(|error| Status::internal(error.to_string()))?;
    }
    Ok(())
}

fn is_mounted(target: &Path) -> Result<bool, Status> {
    // This thread's mounts: other threads may be in other mount namespaces.
    let mounts = fs::read_to_string("/proc/thread-self/mountinfo")?;
    Ok(mounts.lines().any(|line| line.split(' ').nth(4).map(Path::new) == Some(target)))
}

fn copy(from: &Path, to: &Path) -> Result<(), Status> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))?;
    }
    Ok(())
}
