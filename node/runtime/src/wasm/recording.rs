//! Connects a WebAssembly container with the node's telemetry: its log lines, its imports, and its own collector.

use std::{io, sync::Arc};

use bytes::Bytes;
use http::{Request, Response, uri::Scheme};
use http_body_util::{BodyExt as _, Full};
use naru_model::telemetry::{ComponentImports, Import};
use naru_records::{Backend, RecordSink, RequestRecord, Sampler, SpanId, is_reserved_path};
use naru_telemetry::{ContainerRecorder, ResponseBody, TraceSettings, Transport, TransportError};
use naru_wasi_shim::{LogStream, LogWriter, NetworkError, PodHost as _, Program};
use naru_wasm_settings::{
    AllowedHosts, BlobStore, ContainerSettings, DataDir, KeyValueStore, MessagingBackend,
};

use super::{log::LogFile, outgoing::Outgoing, pod_host::ContainerHost, worker::PreparedComponent};
use crate::sandbox::Sandbox;

/// The most components of a container that are listed, the most bindings of an import, and the most characters of a name.
const MAX_COMPONENTS: usize = 64;
const MAX_BINDINGS: usize = 32;
const MAX_NAME: usize = 200;

/// Writes to the container's log file and to the buffer of its workload.
pub struct RecordedLog {
    pub file: Arc<LogFile>,
    pub recorder: Arc<ContainerRecorder>,
}

/// Records only the deliveries among a sidecar's requests. The others are its pod's calls of stores, and no visitor's.
pub struct SidecarRecords(pub Arc<ContainerRecorder>);

/// Reaches a pod's own collector as its guests would: with its DNS, CAs, NetworkPolicies and list of allowed hosts.
struct PodTransport {
    outgoing: Arc<Outgoing>,
    allowed_hosts: Option<AllowedHosts>,
    host: Arc<ContainerHost>,
}

/// The recorder of a container with the variables `env`. Invalid ones turn its export off, with a warning.
pub fn recorder(
    sandbox: &Sandbox,
    env: &[(String, String)],
    settings: &ContainerSettings,
    outgoing: &Arc<Outgoing>,
    host: &Arc<ContainerHost>,
) -> Arc<ContainerRecorder> {
    let tracing = TraceSettings::from_variables(env).inspect_err(|error| {
        host.warn("InvalidTracing", format!("the container exports no traces: {error}"));
    });
    let tracer = tracing.ok().and_then(|tracing| {
        let allowed_hosts = settings.allowed_hosts.clone();
        let transport =
            Box::new(PodTransport { outgoing: outgoing.clone(), allowed_hosts, host: host.clone() });
        outgoing.pod.network.telemetry().tracer(&sandbox.recorder, &host.container, &tracing, transport)
    });
    Arc::new(sandbox.recorder.container(&host.container, tracer))
}

impl RecordSink for SidecarRecords {
    fn sampler(&self) -> Option<Sampler> {
        self.0.sampler()
    }

    fn record_request(&self, record: RequestRecord) {
        if is_reserved_path(&record.path) {
            self.0.record_request(record);
        }
    }

    fn record_call(&self, backend: Backend, peer: &str, is_error: bool) {
        self.0.record_call(backend, peer, is_error);
    }
}

impl LogWriter for RecordedLog {
    fn write(&self, stream: LogStream, bytes: &[u8]) {
        self.write_for(None, stream, bytes);
    }

    fn write_for(&self, request: Option<SpanId>, stream: LogStream, bytes: &[u8]) {
        self.file.write(stream, bytes);
        self.recorder.record_output(request, stream == LogStream::Stderr, bytes);
    }
}

#[async_trait::async_trait]
impl Transport for PodTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<ResponseBody>, TransportError> {
        let uri = request.uri();
        let (scheme, port) = if uri.scheme() == Some(&Scheme::HTTPS) { ("https", 443) } else { ("http", 80) };
        let (host, port) = (uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(port));
        if self.allowed_hosts.as_ref().is_some_and(|allowed| !allowed.allows(scheme, host, port)) {
            return Err(TransportError::new(NetworkError::NotAllowed(format!("{scheme}://{host}:{port}"))));
        }
        let request = request.map(|body| Full::new(body).map_err(|never| match never {}).boxed_unsync());
        let response = self.outgoing.send_uncounted(request).await;
        Ok(response.map_err(TransportError::new)?.map(|body| body.map_err(io::Error::other).boxed_unsync()))
    }

    fn warn(&self, message: String) {
        self.host.warn("TraceExportFailed", message);
    }
}

/// What each component of the container `name` imports.
pub fn imports(
    name: &str,
    specs: &[PreparedComponent],
    settings: &ContainerSettings,
) -> Vec<ComponentImports> {
    if specs.is_empty() {
        // A static site. The console takes a container without an entry for a Linux one.
        return vec![ComponentImports {
            container: name.to_owned(),
            component: String::new(),
            imports: Vec::new(),
        }];
    }
    let mut components = Vec::<ComponentImports>::new();
    for PreparedComponent { code, program } in specs.iter().take(MAX_COMPONENTS) {
        let component = format!("{:.MAX_NAME$}", program.settings.id);
        if components.iter().any(|known| known.component == component) {
            continue;
        }
        let imports = code.provided_imports().map(|(interface, is_provided)| {
            let bound = if is_provided { bindings(&interface, settings, program) } else { Vec::new() };
            let bindings =
                bound.iter().take(MAX_BINDINGS).map(|binding| format!("{binding:.MAX_NAME$}")).collect();
            Import { interface: format!("{interface:.MAX_NAME$}"), is_provided, bindings }
        });
        components.push(ComponentImports {
            container: name.to_owned(),
            component,
            imports: imports.collect(),
        });
    }
    components
}

/// What the pod has bound to an interface, without secrets.
fn bindings(interface: &str, settings: &ContainerSettings, program: &Program) -> Vec<String> {
    let own = &program.settings;
    match interface.split('@').next().unwrap_or_default() {
        "wasi:keyvalue/store"
        | "naru:keyvalue/store"
        | "fermyon:spin/key-value"
        | "spin:key-value/key-value" => {
            let granted =
                settings.key_value_stores.iter().filter(|(label, _)| own.key_value_stores.allows(label));
            let describe = |(label, store): (&String, &KeyValueStore)| match store {
                KeyValueStore::Cluster { name } => format!("{label}: the cluster's store \"{name}\""),
                KeyValueStore::Redis { .. } => format!("{label}: a Redis server"),
            };
            let others = settings.application_store.iter();
            let others = others.map(|name| format!("other labels: the cluster's store \"{name}.LABEL\""));
            granted.map(describe).chain(others).collect()
        }
        "wasi:blobstore/blobstore" => vec![match &settings.blob_store {
            BlobStore::Directory(dir) => location(dir).to_owned(),
            BlobStore::S3(s3) => format!("the S3 bucket \"{}\"", s3.bucket),
            BlobStore::Cluster { name } => format!("the cluster's blob store \"{name}\""),
        }],
        "fermyon:spin/sqlite" | "spin:sqlite/sqlite" | "naru:sqlite/database" => {
            let granted = settings.sqlite.labels.iter().filter(|label| own.databases.allows(label));
            let describe = |label: &String| match &settings.sqlite.owner {
                Some(owner) => format!("{label}: the cluster's database \"{owner}/{label}\""),
                None => format!("{label}: a database in {}", location(&settings.sqlite.dir)),
            };
            granted.map(describe).collect()
        }
        "wasi:config/store"
        | "wasi:config/runtime"
        | "fermyon:spin/config"
        | "fermyon:spin/variables"
        | "spin:variables/variables" => match &own.variables {
            Some(variables) => variables.keys().map(|name| format!("the variable {name}")).collect(),
            None => vec!["the container's environment variables".into()],
        },
        "wasmcloud:messaging/consumer" => match settings.messaging {
            MessagingBackend::Pod { .. } => vec!["the pod's handlers".into()],
            MessagingBackend::Nats { .. } => vec!["a NATS server".into()],
        },
        "wasi:filesystem/preopens" => {
            let mounts = program.mounts.iter();
            mounts
                .map(|mount| {
                    format!(
                        "{}: {}",
                        mount.guest_path,
                        if mount.read_only { "read-only" } else { "writable" }
                    )
                })
                .collect()
        }
        "wasi:http/outgoing-handler"
        | "wasi:http/client"
        | "wasi:sockets/instance-network"
        | "wasi:sockets/types"
        | "fermyon:spin/http"
        | "fermyon:spin/mqtt"
        | "spin:mqtt/mqtt"
        | "fermyon:spin/mysql"
        | "fermyon:spin/postgres"
        | "fermyon:spin/redis"
        | "spin:mysql/mysql"
        | "spin:postgres/postgres"
        | "spin:redis/redis" => destinations(settings.allowed_hosts.as_ref(), own.allowed_hosts.as_ref()),
        _ => Vec::new(),
    }
}

fn location(dir: &DataDir) -> &'static str {
    if dir.is_temporary { "a temporary directory" } else { "a volume" }
}

/// A connection must be allowed by both lists. A manifest's list may have the values of variables, so it is only counted.
fn destinations(pod_hosts: Option<&AllowedHosts>, component_hosts: Option<&AllowedHosts>) -> Vec<String> {
    let entries = |list: Option<&AllowedHosts>| list.cloned().map(Vec::<String>::from);
    let mut lines = match entries(pod_hosts) {
        Some(hosts) if hosts.is_empty() => vec!["the pod allows no host".into()],
        Some(hosts) => hosts.iter().map(|host| format!("the pod allows {host}")).collect(),
        None if component_hosts.is_none() => vec!["all hosts that the pod can reach".into()],
        None => Vec::new(),
    };
    lines.extend(
        entries(component_hosts).map(|hosts| format!("hosts that the manifest allows: {}", hosts.len())),
    );
    lines
}
