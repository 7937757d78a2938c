//! The runtime's part in the node's telemetry: queries, metrics, and the node's own collector.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response, Version};
use http_body_util::{BodyExt as _, Full};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use naru_model::telemetry::{ArchiveQuery, EntryRange, TelemetryQuery};
use naru_shares::PerNamespace;
use naru_telemetry::{ResponseBody, Telemetry, TraceSettings, Transport, TransportError};
use tokio::sync::{Mutex, OnceCell, Semaphore};

use super::{container::Container, log_tail, pods::Pods};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Bounds the threads and the memory of queries that read the disk, which may have stalled.
static ARCHIVE_READERS: Semaphore = Semaphore::const_new(4);
/// A namespace has one of those queries at a time.
static ARCHIVE_TURNS: PerNamespace<Mutex<()>> = PerNamespace::new();

/// Reaches the collector that the variables of this process name, over the host's network.
#[derive(Default)]
struct HostTransport(OnceCell<Client<HttpsConnector<HttpConnector>, Full<Bytes>>>);

/// Applies the variables `OTEL_*` of this process.
pub(super) fn configure_tracing(telemetry: &Telemetry) {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    match TraceSettings::from_variables(&variables.collect::<Vec<_>>()) {
        Ok(settings) => telemetry.configure_tracing(settings, Box::<HostTransport>::default()),
        Err(error) => tracing::warn!(%error, "this node exports no traces"),
    }
}

/// The response to a query of the API server, as JSON.
pub(super) async fn respond(pods: &Pods, query: TelemetryQuery) -> Result<Vec<u8>, tokio::task::JoinError> {
    let permit = if let TelemetryQuery::Archive(ArchiveQuery { range, .. }) = &query {
        let turn = ARCHIVE_TURNS.get_or_insert_with(&range.namespace, Mutex::default).lock_owned().await;
        Some((turn, ARCHIVE_READERS.acquire().await))
    } else {
        None
    };
    match &query {
        TelemetryQuery::Log { range: EntryRange { namespace, name, .. } }
        | TelemetryQuery::Archive(ArchiveQuery { range: EntryRange { namespace, name, .. }, .. }) => {
            log_tail::copy_lines(running_containers(pods, namespace, name)).await;
        }
        TelemetryQuery::Imports { namespace, name } => {
            let containers = running_containers(pods, namespace, name);
            if let Some(newest) = containers.iter().max_by_key(|container| container.sandbox.created_at) {
                let running =
                    pods.members(&newest.sandbox.id).into_iter().filter_map(|container| container.running());
                let imports: Vec<_> = running.flat_map(|running| running.imports()).collect();
                return Ok(serde_json::to_vec(&imports).expect("all keys are strings"));
            }
        }
        TelemetryQuery::Workloads { .. } | TelemetryQuery::Requests { .. } | TelemetryQuery::Usage { .. } => {
        }
    }
    let telemetry = pods.network.telemetry().clone();
    tokio::task::spawn_blocking(move || {
        let response = telemetry.query(&query);
        drop(permit);
        response
    })
    .await
}

fn running_containers(pods: &Pods, namespace: &str, workload: &str) -> Vec<Arc<Container>> {
    let mut containers = pods.containers();
    containers.retain(|container| {
        container.sandbox.recorder.belongs_to(namespace, workload) && container.running().is_some()
    });
    containers
}

#[async_trait::async_trait]
impl Transport for HostTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<ResponseBody>, TransportError> {
        let connect = async || {
            // Reading the host's CAs takes milliseconds.
            let tls = tokio::task::spawn_blocking(|| naru_trust::client_tls_with_native(&[])).await;
            let tls = tls.map_err(TransportError::new)?.map_err(TransportError::new)?.with_no_client_auth();
            let tcp = naru_http_client::tcp_connector(Some(CONNECT_TIMEOUT));
            let https =
                HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_all_versions();
            let is_http2 = request.version() == Version::HTTP_2;
            let client = naru_http_client::builder().http2_only(is_http2).build(https.wrap_connector(tcp));
            Ok::<_, TransportError>(client)
        };
        let client = self.0.get_or_try_init(connect).await?;
        let response = client.request(request.map(Full::new)).await;
        let response = response.map_err(|error| TransportError::new(naru_error_chain::root_cause(&error)))?;
        Ok(response.map(|body| body.map_err(io::Error::other).boxed_unsync()))
    }

    fn warn(&self, message: String) {
        tracing::warn!("{message}");
    }
}
