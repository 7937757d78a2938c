//! The node's own HTTPS server, with the paths of the kubelet's: logs, exec, attach, port-forward, pods, stats, metrics.
//!
//! The serving certificate is self-signed, as a kubelet's is by default. Clients authenticate with a certificate of the
//! cluster's CA. Only members of `system:masters`, such as the API server, get more than `/healthz`.
//! Not here: the protocols of exec, attach and port-forward (`naru_streaming`).

mod drivers; // Calls of the control plane to storage drivers.
mod host_usage; // CPU and memory usage of the host.
mod node_usage; // CPU and memory that count as used by this node.
mod stats; // `/metrics` and `/stats`.
mod streams; // `/exec`, `/attach` and `/portForward`.
mod traffic; // Requests to pods, and for sleeping Services.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use node_usage::NodeUsage;
use percent_encoding::percent_decode_str;
use rustls::{RootCertStore, ServerConfig, server::WebPkiClientVerifier};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::{net::TcpListener, sync::mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use x509_parser::prelude::FromDer;

use crate::{
    logs::{self, LogOptions, rotation::file_of},
    node::NodeContext,
    settings::{AgentError, AgentSettings},
    volumes::NodeStorage,
};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MASTERS: &str = "system:masters";

pub(super) type Body = UnsyncBoxBody<Bytes, Infallible>;

pub struct NodeApi {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    port: u16,
    context: Arc<Context>,
}

struct Context {
    node: Arc<NodeContext>,
    storage: Arc<NodeStorage>,
    usage: NodeUsage,
    /// Cancelled to close the streams of upgraded connections.
    streams: CancellationToken,
}

/// A client's access level, which decides whether it may use more than `/healthz`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Client {
    Anonymous,
    Known,
    Master,
}

impl NodeApi {
    pub async fn bind(
        settings: &AgentSettings,
        node: Arc<NodeContext>,
        storage: Arc<NodeStorage>,
    ) -> Result<Arc<Self>, AgentError> {
        let failed = |source| AgentError::Listen { address: settings.listen, source };
        let listener = TcpListener::bind(settings.listen).await.map_err(failed)?;
        let port = listener.local_addr().map_err(failed)?.port();
        let names = settings.node_addresses.iter().cloned().chain([settings.node_name.clone()]).collect();
        let config = tls_config(names, client_cas(&settings.api)).map_err(AgentError::Tls)?;
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let context = Arc::new(Context {
            node,
            storage,
            usage: NodeUsage::new(settings.is_host_shared),
            streams: CancellationToken::new(),
        });
        Ok(Arc::new(Self { listener, acceptor, port, context }))
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Serves until `shutdown`.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let connections = TaskTracker::new();
        while let Some(accepted) = shutdown.run_until_cancelled(self.listener.accept()).await {
            match accepted {
                Ok((stream, peer)) => {
                    let connection = serve(self.acceptor.clone(), stream, peer, self.context.clone());
                    let shutdown = shutdown.clone();
                    connections.spawn(async move { shutdown.run_until_cancelled(connection).await });
                }
                // Most likely out of file descriptors: wait for some connections to close.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
        connections.close();
        connections.wait().await;
        self.context.streams.cancel();
    }
}

/// The cluster's CA, which signs client certificates too.
fn client_cas(config: &kube::Config) -> Vec<CertificateDer<'static>> {
    config.root_cert.iter().flatten().map(|der| CertificateDer::from(der.clone())).collect()
}

fn tls_config(names: Vec<String>, cas: Vec<CertificateDer<'static>>) -> Result<ServerConfig, String> {
    let identity = rcgen::generate_simple_self_signed(names).map_err(|error| error.to_string())?;
    let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der())?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas);
    let provider = Arc::new(naru_trust::crypto_provider());
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = if roots.is_empty() {
        builder.with_no_client_auth() // Without a CA, no client can authenticate.
    } else {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
            .allow_unauthenticated()
            .build()
            .map_err(|error| error.to_string())?;
        builder.with_client_cert_verifier(verifier)
    };
    let mut config = builder
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .map_err(|error| error.to_string())?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

async fn serve(
    acceptor: TlsAcceptor,
    stream: tokio::net::TcpStream,
    peer: SocketAddr,
    context: Arc<Context>,
) {
    // A line of `/wanted`, or of a terminal, must not wait until the client has acknowledged the one before.
    let _ = stream.set_nodelay(true);
    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await;
    let Ok(Ok(stream)) = handshake else {
        tracing::debug!(%peer, "TLS handshake failed");
        return;
    };
    let client = client_of(stream.get_ref().1.peer_certificates());
    let service = hyper::service::service_fn(move |request| {
        let context = context.clone();
        async move {
            let driver_call = drivers::target(&request);
            Ok::<_, Infallible>(match driver_call {
                Some(target) if client == Client::Master => {
                    drivers::call(&context.storage.drivers, &target, request.into_body()).await
                }
                _ => context.handle(client, &request).await,
            })
        }
    });
    let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
    if let Err(error) = server.serve_connection_with_upgrades(TokioIo::new(stream), service).await {
        tracing::debug!(%peer, error, "connection ended");
    }
}

fn client_of(certificates: Option<&[CertificateDer<'_>]>) -> Client {
    let Some(certificate) = certificates.and_then(|chain| chain.first()) else { return Client::Anonymous };
    let Ok((_, parsed)) = x509_parser::certificate::X509Certificate::from_der(certificate) else {
        return Client::Anonymous;
    };
    let is_master =
        parsed.subject().iter_organization().any(|organization| organization.as_str() == Ok(MASTERS));
    if is_master { Client::Master } else { Client::Known }
}

pub(super) fn text(code: StatusCode, message: impl Into<String>) -> Response<Body> {
    let body = Full::new(Bytes::from(message.into())).boxed_unsync();
    Response::builder()
        .status(code)
        .header(header::CONTENT_TYPE, "text/plain; charset=utf-8")
        .body(body)
        .expect("the headers are constants")
}

pub(super) fn json_body(value: &Value) -> Response<Body> {
    let body = Full::new(Bytes::from(value.to_string())).boxed_unsync();
    Response::builder()
        .header(header::CONTENT_TYPE, "application/json")
        .body(body)
        .expect("the headers are constants")
}

impl Context {
    async fn handle(&self, client: Client, request: &Request<Incoming>) -> Response<Body> {
        let path = percent_decode_str(request.uri().path()).decode_utf8_lossy().into_owned();
        let parts: Vec<_> = path.trim_matches('/').split('/').collect();
        if parts == ["healthz"] {
            return text(StatusCode::OK, "ok");
        }
        match client {
            Client::Anonymous => return text(StatusCode::UNAUTHORIZED, "Unauthorized\n"),
            Client::Known => return text(StatusCode::FORBIDDEN, "Forbidden\n"),
            Client::Master => (),
        }
        if let ["portForward", namespace, pod] | ["portForward", namespace, pod, _] = parts.as_slice() {
            let (runtime, shutdown) = (&*self.node.runtime, self.streams.clone());
            let call = streams::Call { workers: &self.node.workers, runtime, request, shutdown };
            return streams::into_response(streams::port_forward(call, (*namespace, *pod)).await);
        }
        if let [action @ ("exec" | "attach"), namespace, pod, container]
        | [action @ ("exec" | "attach"), namespace, pod, _, container] = parts.as_slice()
        {
            let (runtime, streams) = (&*self.node.runtime, self.streams.clone());
            let place = (*namespace, *pod, *container);
            let call = streams::Call { workers: &self.node.workers, runtime, request, shutdown: streams };
            return streams::into_response(streams::remote_command(call, action, place).await);
        }
        if request.method() != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed\n");
        }
        match parts.as_slice() {
            ["containerLogs", namespace, pod, container]
            | ["containerLogs", namespace, pod, _, container] => {
                self.container_logs(namespace, pod, container, &streams::query(request))
            }
            ["pods"] => self.pods(),
            ["stats", "summary"] => stats::summary(self).await,
            ["metrics"] => stats::metrics(self).await,
            ["traffic"] => traffic::requests(&self.node).await,
            ["wanted"] => traffic::wanted(&self.node).await,
            ["metrics", "resource"] => stats::resource(self).await,
            _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
        }
    }

    fn container_logs(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        pairs: &[(String, String)],
    ) -> Response<Body> {
        let borrowed = pairs.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let options = match LogOptions::parse(borrowed, Timestamp::now()) {
            Ok(options) => options,
            Err(reason) => return text(StatusCode::BAD_REQUEST, reason),
        };
        let Some(report) = self.node.workers.find(namespace, pod) else {
            return text(StatusCode::NOT_FOUND, format!("pod {pod:?} does not exist\n"));
        };
        if report.pod.container(container).is_none() {
            return text(
                StatusCode::NOT_FOUND,
                format!("container {container:?} not found in pod {pod:?}\n"),
            );
        }
        let id = match logs::choose_run(&report.status, pod, container, options.previous) {
            Ok(id) => id,
            Err(reason) => return text(StatusCode::BAD_REQUEST, reason),
        };
        let directory = self.node.directories.pod_logs(&report.pod.identity);
        let record = report.observed.container(&id).map(|record| record.log_path.clone());
        let lost = || logs::log_of_lost_run(&report.status, container, &id);
        let path = record.or_else(|| lost().filter(|path| directory.join(path).exists()));
        let Some(path) = path.map(|path| file_of(&directory, &path)) else {
            return text(
                StatusCode::BAD_REQUEST,
                format!("unable to retrieve container logs for naru://{id}"),
            );
        };
        let workers = self.node.workers.clone();
        let uid = report.pod.identity.uid.clone();
        let is_running = move || {
            let report = workers.by_uid(&uid);
            report.is_some_and(|report| {
                report.observed.container(&id).is_some_and(|record| record.is_running())
            })
        };
        let (sender, receiver) = mpsc::channel(4);
        tokio::spawn(async move {
            if let Err(error) = logs::read(path, options, is_running, sender).await {
                tracing::debug!(%error, "reading a log broke off");
            }
        });
        let frames = ReceiverStream::new(receiver).map(|bytes| Ok(Frame::data(bytes)));
        Response::builder()
            .header(header::CONTENT_TYPE, "text/plain")
            .body(StreamBody::new(frames).boxed_unsync())
            .expect("the headers are constants")
    }

    fn pods(&self) -> Response<Body> {
        let as_reported = |report: &Arc<super::pod::Report>| {
            let pod = Pod { status: Some((*report.status).clone()), ..(**report.pod.pod()).clone() };
            serde_json::to_value(pod).unwrap_or_default()
        };
        let items: Vec<_> = self.node.workers.reports().iter().map(as_reported).collect();
        json_body(&json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items }))
    }
}

#[cfg(test)]
mod tests;
