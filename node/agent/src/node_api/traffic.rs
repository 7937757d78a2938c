//! Requests to pods (`/traffic`), the sleeping Services for which connections wait (`/wanted`), the records of
//! workloads (`/telemetry`), and whether the gateways follow a route (`/route`). Only for Naru's control plane.

use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use http::{Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use naru_model::telemetry::TelemetryQuery;
use serde_json::json;

use super::{Body, json_body, text};
use crate::{node::NodeContext, runtime::RuntimeResult};

/// The longest time between two lines of `/wanted`. The control plane reconnects after 10 s without one.
const HEARTBEAT: Duration = Duration::from_secs(3);

/// Serves each pod's cumulative request count.
pub(super) async fn requests(context: &NodeContext) -> Response<Body> {
    let pods = match context.runtime.traffic().await {
        Ok(traffic) => traffic.pods,
        Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    };
    let pods = pods.into_iter().map(|pod| {
        json!({
            "namespace": pod.namespace,
            "name": pod.name,
            "isComplete": pod.is_complete,
            "requests": pod.requests,
            "errors": pod.errors,
            "active": pod.active,
            "responseMicros": pod.response_micros,
            "idleMillis": pod.idle_millis,
            "isIdle": pod.is_idle,
        })
    });
    json_body(&pods.collect())
}

/// Streams the sleeping Services that have waiting connections. Each change sends one line with all of them, as
/// `NAMESPACE/NAME`. The last line is repeated as a heartbeat.
pub(super) async fn wanted(context: &NodeContext) -> Response<Body> {
    let changes = match context.runtime.wanted().await {
        Ok(changes) => changes,
        Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    };
    let known = changes
        .take_while(|change| std::future::ready(change.is_ok()))
        .filter_map(async |change| change.ok());
    let lines = known.map(|wanted| {
        let names = wanted.services.iter().map(|service| format!("{}/{}", service.namespace, service.name));
        Bytes::from(format!("{}\n", json!(names.collect::<Vec<_>>())))
    });
    let frames = repeat_when_idle(lines.boxed(), HEARTBEAT).map(|line| Ok(Frame::data(line)));
    Response::new(StreamBody::new(frames).boxed_unsync())
}

/// Passes `lines` on, and repeats the last one whenever there was none for `interval`.
fn repeat_when_idle(
    lines: impl Stream<Item = Bytes> + Unpin,
    interval: Duration,
) -> impl Stream<Item = Bytes> {
    stream::unfold((lines, None), move |(mut lines, last)| async move {
        let line = match last {
            Some(last) => tokio::time::timeout(interval, lines.next()).await.unwrap_or(Some(last)),
            None => lines.next().await,
        }?;
        Some((line.clone(), (lines, Some(line))))
    })
}

/// Serves the node's share for the `TelemetryQuery` in the parameter `query`.
pub(super) async fn telemetry(context: &NodeContext, parameters: Vec<(String, String)>) -> Response<Body> {
    let query = parameters.into_iter().find(|(name, _)| name == "query").unwrap_or_default().1;
    if let Err(error) = serde_json::from_str::<TelemetryQuery>(&query) {
        return text(StatusCode::BAD_REQUEST, format!("the parameter query is invalid: {error}\n"));
    }
    from_runtime(context.runtime.telemetry(query.into()).await)
}

/// Serves the state of the route for the `RouteQuery` in the parameter `query`.
pub(super) async fn route(context: &NodeContext, parameters: Vec<(String, String)>) -> Response<Body> {
    let query = parameters.into_iter().find(|(name, _)| name == "query").unwrap_or_default().1;
    from_runtime(context.runtime.check_route(query.into()).await)
}

fn from_runtime(json: RuntimeResult<Vec<u8>>) -> Response<Body> {
    match json {
        Ok(json) => Response::builder()
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(json)).boxed_unsync())
            .expect("the headers are constants"),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_line_is_repeated_until_the_stream_ends() {
        let lines = || stream::iter(["a", "b"]).map(Bytes::from);
        let idle = repeat_when_idle(lines().chain(stream::pending()), Duration::ZERO);
        assert_eq!(idle.take(4).collect::<Vec<_>>().await, ["a", "b", "b", "b"]);
        let ended = repeat_when_idle(lines(), Duration::ZERO);
        assert_eq!(ended.take(4).collect::<Vec<_>>().await, ["a", "b"]);
    }
}
