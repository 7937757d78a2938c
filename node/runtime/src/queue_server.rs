//! Serves `queue.naru.internal` for the Linux containers of a pod, with the pod's credentials. Workers do that for guests.

use std::{error::Error, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use naru_data_client::{
    DataService,
    queues::{MAX_BODY_BYTES, sender::Sender},
};
use naru_host_network::listen_for_messages;
use naru_protocol::WasmOptions;
use naru_wasi_shim::{PodHost as _, data_service};
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use crate::{pods::Pods, sandbox::Sandbox, wasm::ContainerHost};

/// Further connections of a pod wait. Each carries one request, so that a client's idle connections keep no other waiting.
const MAX_CONNECTIONS: usize = 32;
const MAX_HEAD_BYTES: usize = 16 << 10;
/// The time for a request and its response. The data store's client gives up earlier.
const TIMEOUT: Duration = Duration::from_mins(1);
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_DELAY: Duration = Duration::from_millis(50);
/// The annotation of a pod whose Worker sends through its sidecar. The Worker's `fetch` must not reach the queues.
const WORKERD: &str = "deploy.naru.dev/workerd";

struct QueueServer {
    options: WasmOptions,
    host: Arc<ContainerHost>,
    service: Arc<dyn DataService>,
}

impl Pods {
    /// Starts the server of a pod that has queues by its annotations, unless it runs. A failure becomes an event of the pod.
    ///
    /// # Errors
    /// A user-facing message, if the pod has `send-to`. Most other applications send nothing, and run without the server.
    pub(super) async fn serve_queues(&self, sandbox: &Sandbox) -> Result<(), String> {
        let annotations = &sandbox.config.annotations;
        let options = WasmOptions::from_annotations(annotations, "").unwrap_or_default();
        let has_send_to = !options.send_to.is_empty();
        if (options.queues.is_none() && !has_send_to) || annotations.contains_key(WORKERD) {
            return Ok(());
        }
        let host = Arc::new(ContainerHost::new(sandbox, "", &self.warnings, &self.key_value));
        let start = async || -> Result<_, Box<dyn Error + Send + Sync>> {
            let namespace = sandbox.namespace.get().filter(|_| sandbox.own_address.is_some());
            let listener = listen_for_messages(namespace.ok_or("the pod is in the host's network")?).await?;
            self.network.add_queue_sender(sandbox.address);
            if has_send_to {
                host.prepare_key_value();
            }
            let server = QueueServer { options, service: data_service(host.clone()), host: host.clone() };
            Ok(AbortOnDropHandle::new(tokio::spawn(Arc::new(server).run(TcpListener::from_std(listener)?))))
        };
        let Err(error) = sandbox.queue_server.get_or_try_init(start).await else { return Ok(()) };
        let message = format!("Linux containers cannot send messages to queues: {error}");
        host.warn("QueueUnavailable", message.clone());
        if has_send_to { Err(message) } else { Ok(()) }
    }
}

impl QueueServer {
    async fn run(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() == MAX_CONNECTIONS {
                connections.join_next().await;
            }
            match listener.accept().await {
                Ok((stream, _)) => _ = connections.spawn(timeout(TIMEOUT, Arc::clone(&self).serve(stream))),
                // The process is out of file descriptors.
                Err(_) => sleep(ACCEPT_DELAY).await,
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> hyper::Result<()> {
        let service = service_fn(|request| self.respond(request));
        let mut builder = http1::Builder::new();
        builder.keep_alive(false).half_close(true).max_buf_size(MAX_HEAD_BYTES);
        builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        builder.serve_connection(TokioIo::new(stream), service).await
    }

    async fn respond(&self, request: Request<Incoming>) -> hyper::Result<Response<String>> {
        let (head, body) = request.into_parts();
        let body = read(body).await?;
        let sender = Sender { owner: self.options.queues.as_deref(), send_to: &self.options.send_to };
        Ok(sender.respond(&*self.service, &head, body, |reason, text| self.host.warn(reason, text)).await)
    }
}

/// A body that is too large is cut off a byte after the limit. Its rest is read, too, so that its sender gets the response.
async fn read(mut body: Incoming) -> hyper::Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let data = frame?.into_data().unwrap_or_default();
        bytes.extend_from_slice(&data[..data.len().min(MAX_BODY_BYTES + 1 - bytes.len())]);
    }
    Ok(bytes.into())
}
