//! The node's own HTTPS server, with the paths of the kubelet's: logs, exec, attach, port-forward, pods, stats, metrics.
//!
//! Clients authenticate with a certificate of the cluster's CA or with a bearer token, and the API server decides what they may
//! do. **Invariant:** a path that the kubelet does not have is for the control plane alone (`access`).
//! Not here: the protocols of exec, attach and port-forward (`naru_streaming`).

mod access; // Authentication and authorization.
mod cadvisor; // `/metrics/cadvisor`.
mod certificate; // The serving certificate.
mod deliveries; // The messages of Queues.
mod drivers; // Calls of the control plane to storage drivers.
mod expiring; // A bounded cache.
mod exposition; // Pages of metrics.
mod health; // `/healthz` and `/metrics/slis`.
mod host_usage; // CPU and memory usage of the host.
mod listener; // Chooses the port.
mod metrics; // `/metrics`.
mod node_usage; // CPU and memory that count as used by this node.
mod probes; // `/metrics/probes`.
mod server; // Connections.
mod stats; // `/metrics/resource` and `/stats/summary`.
mod streams; // `/exec`, `/attach` and `/portForward`.
mod suspension; // Confirms that a tenant has stopped.
mod traffic; // Requests to pods, and for sleeping Services.
mod transfers; // Archives of volumes, and dumps.

use std::{convert::Infallible, sync::Arc};

use access::Access;
use bytes::Bytes;
use certificate::ServingCertificate;
use futures::StreamExt;
use health::Health;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use metrics::ClientCertificate;
use node_usage::NodeUsage;
use serde_json::{Value, json};
pub use server::NodeApi;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    logs::{self, LogOptions, rotation::file_of},
    node::NodeContext,
    node_status::HostCapacity,
    volumes::NodeStorage,
};

pub(super) type Body = UnsyncBoxBody<Bytes, Infallible>;

/// What the handlers of all requests share.
struct Context {
    node: Arc<NodeContext>,
    storage: Arc<NodeStorage>,
    access: Access,
    health: Health,
    usage: NodeUsage,
    capacity: HostCapacity,
    serving_certificate: Arc<ServingCertificate>,
    client_certificate: ClientCertificate,
    /// One permit for each page of `/metrics/cadvisor` that is in memory.
    cadvisor_pages: Arc<Semaphore>,
    /// Cancelled to close the streams of upgraded connections.
    streams: CancellationToken,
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
    /// Serves an authorized request. `parts` are the decoded segments of its path.
    async fn handle(&self, parts: &[&str], request: &Request<Incoming>) -> Response<Body> {
        if let ["portForward", namespace, pod] | ["portForward", namespace, pod, _] = parts {
            let (runtime, shutdown) = (&*self.node.runtime, self.streams.clone());
            let call = streams::Call { workers: &self.node.workers, runtime, request, shutdown };
            return streams::into_response(streams::port_forward(call, (*namespace, *pod)).await);
        }
        if let [action @ ("exec" | "attach"), namespace, pod, container]
        | [action @ ("exec" | "attach"), namespace, pod, _, container] = parts
        {
            let (runtime, streams) = (&*self.node.runtime, self.streams.clone());
            let place = (*namespace, *pod, *container);
            let call = streams::Call { workers: &self.node.workers, runtime, request, shutdown: streams };
            return streams::into_response(streams::remote_command(call, action, place).await);
        }
        if request.method() != Method::GET {
            return text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed\n");
        }
        let format = exposition::format_of(request.headers());
        match parts {
            ["containerLogs", namespace, pod, container]
            | ["containerLogs", namespace, pod, _, container] => {
                self.container_logs(namespace, pod, container, &streams::query(request))
            }
            ["pods"] => self.pods(),
            ["stats", "summary"] => stats::summary(self).await,
            ["metrics"] => metrics::serve(self, format).await,
            ["traffic"] => traffic::requests(&self.node).await,
            ["telemetry"] => traffic::telemetry(&self.node, streams::query(request)).await,
            ["route"] => traffic::route(&self.node, streams::query(request)).await,
            ["suspension", namespace] => suspension::remaining(&self.node, namespace).await,
            ["wanted"] => traffic::wanted(&self.node).await,
            ["metrics", "resource"] => stats::resource(self).await,
            ["metrics", "cadvisor"] => cadvisor::serve(self, format).await,
            ["metrics", "probes"] => probes::serve(&self.node.workers, format),
            ["metrics", "slis"] => self.health.indicators(&self.node.metrics, format),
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
        let directory = self.node.logs.of_pod(&report.pod.identity);
        let record = report.observed.container(&id).map(|record| record.log_path.clone());
        let lost = || logs::log_of_lost_run(&report.status, container, &id);
        let path = record.or_else(|| lost().filter(|path| directory.join(path).exists()));
        let Some(path) = path.map(|path| file_of(&directory, &path)) else {
            return text(
                StatusCode::BAD_REQUEST,
                format!("unable to retrieve container logs for naru://{id}"),
            );
        };
        let options = LogOptions { includes_rotated: logs::is_command_log(report.pod.pod()), ..options };
        let workers = self.node.workers.clone();
        let uid = report.pod.identity.uid.clone();
        let is_running = move || {
            let report = workers.by_uid(&uid);
            report.is_some_and(|report| {
                report.observed.container(&id).is_some_and(|record| record.is_running())
            })
        };
        let (sender, receiver) = mpsc::channel(4);
        let reading = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = logs::read(path, options, is_running, sender).await {
                tracing::debug!(%error, "reading a log broke off");
            }
        }));
        let frames = ReceiverStream::new(receiver).map(move |bytes| {
            let _ = &reading; // The body owns the task.
            Ok(Frame::data(bytes))
        });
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
