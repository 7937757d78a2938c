//! Counts and times the agent's calls to the runtime and to the API, as a layer around their HTTP clients.

use std::{
    task::{Context, Poll},
    time::Instant,
};

use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderMap, Request, Response, StatusCode};
use prometheus_client::{
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};
use tower::Service;

use super::{Labels, durations, seconds_since};

/// CRI's methods, and the kubelet's names for them.
const OPERATIONS: [(&str, &str); 23] = [
    ("Version", "version"),
    ("Status", "status"),
    ("UpdateRuntimeConfig", "update_runtime_config"),
    ("RunPodSandbox", "run_podsandbox"),
    ("StopPodSandbox", "stop_podsandbox"),
    ("RemovePodSandbox", "remove_podsandbox"),
    ("PodSandboxStatus", "podsandbox_status"),
    ("ListPodSandbox", "list_podsandbox"),
    ("CreateContainer", "create_container"),
    ("StartContainer", "start_container"),
    ("StopContainer", "stop_container"),
    ("RemoveContainer", "remove_container"),
    ("ContainerStatus", "container_status"),
    ("ListContainers", "list_containers"),
    ("ContainerStats", "container_stats"),
    ("ListContainerStats", "list_container_stats"),
    ("UpdateContainerResources", "update_container"),
    ("ReopenContainerLog", "reopen_container_log"),
    ("ExecSync", "exec_sync"),
    ("PortForward", "port_forward"),
    ("ImageStatus", "image_status"),
    ("ListImages", "list_images"),
    ("PullImage", "pull_image"),
];

/// A client whose calls are recorded in `metrics`, when the head of their response arrives.
#[derive(Clone)]
pub struct Measured<S, M> {
    pub client: S,
    pub metrics: M,
}

/// The metrics of one kind of client.
pub trait CallMetrics: Clone + Send + 'static {
    /// The facts about a request that are needed once it has a response.
    type Call: Send;

    /// `None` for a request that is not measured.
    fn describe<B>(request: &Request<B>) -> Option<Self::Call>;
    /// `response` is `None` if there was none.
    fn record(&self, call: Self::Call, response: Option<(StatusCode, &HeaderMap)>, started: Instant);
}

#[derive(Clone)]
pub struct RuntimeCalls {
    calls: Family<Labels<1>, Counter>,
    errors: Family<Labels<1>, Counter>,
    durations: Family<Labels<1>, Histogram>,
}

#[derive(Clone)]
pub struct ApiCalls {
    calls: Family<[(&'static str, String); 3], Counter>,
    durations: Family<[(&'static str, String); 2], Histogram>,
}

pub struct ApiCall {
    host: String,
    method: String,
    is_long_poll: bool,
}

impl<S, M, B, R> Service<Request<B>> for Measured<S, M>
where
    S: Service<Request<B>, Response = Response<R>> + 'static,
    S::Future: Send + 'static,
    M: CallMetrics,
    B: 'static,
    R: 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.client.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (metrics, call, started) = (self.metrics.clone(), M::describe(&request), Instant::now());
        let record = move |result: &Result<Response<R>, S::Error>| {
            if let Some(call) = call {
                metrics.record(
                    call,
                    result.as_ref().ok().map(|response| (response.status(), response.headers())),
                    started,
                );
            }
        };
        self.client.call(request).inspect(record).boxed()
    }
}

impl Default for RuntimeCalls {
    fn default() -> Self {
        Self {
            calls: Family::default(),
            errors: Family::default(),
            durations: Family::new_with_constructor(durations),
        }
    }
}

impl RuntimeCalls {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("kubelet_runtime_operations", "Calls to the runtime", self.calls.clone());
        registry.register(
            "kubelet_runtime_operations_errors",
            "Failed calls to the runtime",
            self.errors.clone(),
        );
        let help = "Duration of calls to the runtime";
        registry.register("kubelet_runtime_operations_duration_seconds", help, self.durations.clone());
    }
}

impl CallMetrics for RuntimeCalls {
    type Call = Labels<1>;

    fn describe<B>(request: &Request<B>) -> Option<Self::Call> {
        let (_, method) = request.uri().path().rsplit_once('/')?;
        let (_, operation) = OPERATIONS.into_iter().find(|(name, _)| *name == method)?;
        Some([("operation_type", operation)])
    }

    fn record(&self, labels: Self::Call, response: Option<(StatusCode, &HeaderMap)>, started: Instant) {
        // The status of a call that fails without a message is in the head of its response.
        let has_failed = response
            .is_none_or(|(_, headers)| headers.get("grpc-status").is_some_and(|status| status != "0"));
        self.calls.get_or_create(&labels).inc();
        self.errors.get_or_create(&labels).inc_by(has_failed.into());
        self.durations.get_or_create(&labels).observe(seconds_since(started));
    }
}

impl Default for ApiCalls {
    fn default() -> Self {
        Self { calls: Family::default(), durations: Family::new_with_constructor(durations) }
    }
}

impl ApiCalls {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("rest_client_requests", "Requests to the API server", self.calls.clone());
        let help = "Time until the API server began to respond";
        registry.register("rest_client_request_duration_seconds", help, self.durations.clone());
    }
}

impl CallMetrics for ApiCalls {
    type Call = ApiCall;

    fn describe<B>(request: &Request<B>) -> Option<ApiCall> {
        Some(ApiCall {
            host: request.uri().authority()?.to_string(),
            method: request.method().to_string(),
            is_long_poll: request.uri().query().is_some_and(|query| query.ends_with("wait=true")),
        })
    }

    fn record(&self, call: ApiCall, response: Option<(StatusCode, &HeaderMap)>, started: Instant) {
        let ApiCall { host, method, is_long_poll } = call;
        if !is_long_poll {
            let labels = [("host", host.clone()), ("verb", method.clone())];
            self.durations.get_or_create(&labels).observe(seconds_since(started));
        }
        let code = response.map_or_else(|| "<error>".to_owned(), |(code, _)| code.as_str().to_owned());
        self.calls.get_or_create(&[("code", code), ("host", host), ("method", method)]).inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_calls_to_the_runtime_are_counted_apart() {
        let runtime = tower::service_fn(async |request: Request<&'static str>| {
            Response::builder().header("grpc-status", *request.body()).body(())
        });
        let mut client = Measured { client: runtime, metrics: RuntimeCalls::default() };
        for (method, status) in [("PullImage", "0"), ("PullImage", "5"), ("Version", "5")] {
            let request = Request::post(format!("/runtime.v1.Service/{method}")).body(status).unwrap();
            client.call(request).await.unwrap();
        }
        let (RuntimeCalls { calls, errors, .. }, labels) =
            (client.metrics, [("operation_type", "pull_image")]);
        assert_eq!((calls.get_or_create(&labels).get(), errors.get_or_create(&labels).get()), (2, 1));
    }
}
