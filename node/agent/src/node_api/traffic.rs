//! Requests to pods (`/traffic`), and the sleeping Services for which connections wait (`/wanted`). Only for Naru's control plane;
//! the figures for Prometheus are a part of `/metrics`.

use std::fmt::Write as _;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use naru_protocol::dataplane::{RequestCounts, TrafficResponse};
use serde_json::json;

use super::{Body, json_body, text};
use crate::node::NodeContext;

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
        })
    });
    json_body(&pods.collect())
}

/// Streams the sleeping Services that have waiting connections. Each change sends one line with all of them, as
/// `NAMESPACE/NAME`.
pub(super) async fn wanted(context: &NodeContext) -> Response<Body> {
    let changes = match context.runtime.wanted().await {
        Ok(changes) => changes,
        Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    };
    let known =
        changes.take_while(|change| std::future::ready(change.is_ok())).filter_map(async |of| of.ok());
    let lines = known.map(|wanted| {
        let names = wanted.services.iter().map(|service| format!("{}/{}", service.namespace, service.name));
        Ok(Frame::data(Bytes::from(format!("{}\n", json!(names.collect::<Vec<_>>())))))
    });
    Response::new(StreamBody::new(lines).boxed_unsync())
}

/// Prometheus metrics in which each request is counted by one node only, so that sums over all nodes are correct. Pods
/// whose requests are counted at the proxy are left out: another node may count them too, and a pod's own counters
/// include all of them.
pub(super) fn exposition(out: &mut String, traffic: &TrafficResponse) {
    let pods = traffic.pods.iter().filter(|pod| pod.is_complete).map(|pod| {
        let counts = RequestCounts {
            requests: pod.requests,
            errors: pod.errors,
            active: pod.active,
            response_micros: pod.response_micros,
        };
        (format!("namespace=\"{}\",pod=\"{}\"", pod.namespace, pod.name), counts)
    });
    let services = traffic.services.iter().filter_map(|of| {
        let service = of.service.as_ref()?;
        Some((format!("namespace=\"{}\",service=\"{}\"", service.namespace, service.name), of.counts?))
    });
    let routes = traffic.routes.iter().filter_map(|of| Some((format!("route=\"{}\"", of.route), of.counts?)));
    families(out, "pod", &pods.collect::<Vec<_>>());
    families(out, "service", &services.collect::<Vec<_>>());
    families(out, "route", &routes.collect::<Vec<_>>());
}

/// Writes the Prometheus request metrics for all objects of one kind. `objects` holds each one's labels and counts.
fn families(out: &mut String, kind: &str, objects: &[(String, RequestCounts)]) {
    type Figure = fn(&RequestCounts) -> f64;
    let figures: [(&str, &str, &str, Figure); 4] = [
        ("requests_total", "counter", "Requests to each", |of| of.requests as f64),
        ("request_errors_total", "counter", "Requests with a response status from 500 on, by", |of| {
            of.errors as f64
        }),
        (
            "request_duration_seconds_total",
            "counter",
            "Time until the responses began, of all requests, by",
            |of| of.response_micros as f64 / 1e6,
        ),
        ("requests_active", "gauge", "Requests in flight, by", |of| of.active as f64),
    ];
    for (name, metric_type, help, figure) in figures {
        let name = format!("naru_{kind}_{name}");
        let _ = writeln!(out, "# HELP {name} {help} {kind}.\n# TYPE {name} {metric_type}"); // Writing to a String cannot fail.
        for (labels, counts) in objects {
            let _ = writeln!(out, "{name}{{{labels}}} {}", figure(counts));
        }
    }
}

#[cfg(test)]
mod tests {
    use naru_protocol::dataplane::{PodTraffic, RouteTraffic, ServiceKey, ServiceTraffic};

    use super::*;

    #[test]
    fn sums_over_all_nodes_are_right() {
        let pod = |name: &str, is_complete| PodTraffic {
            namespace: "shop".into(),
            name: name.into(),
            is_complete,
            requests: 7,
            ..PodTraffic::default()
        };
        let counts =
            Some(RequestCounts { requests: 8, errors: 1, response_micros: 1_500_000, ..Default::default() });
        let service = Some(ServiceKey { namespace: "shop".into(), name: "front".into() });
        let traffic = TrafficResponse {
            pods: vec![pod("here", true), pod("elsewhere", false)],
            services: vec![ServiceTraffic { service, counts }],
            routes: vec![RouteTraffic { route: "HTTPRoute shop/front".into(), counts }],
        };
        let mut text = String::new();
        exposition(&mut text, &traffic);
        let used: Vec<_> =
            text.lines().filter(|line| !line.starts_with('#') && !line.ends_with(" 0")).collect();
        assert_eq!(
            used,
            [
                r#"naru_pod_requests_total{namespace="shop",pod="here"} 7"#,
                r#"naru_service_requests_total{namespace="shop",service="front"} 8"#,
                r#"naru_service_request_errors_total{namespace="shop",service="front"} 1"#,
                r#"naru_service_request_duration_seconds_total{namespace="shop",service="front"} 1.5"#,
                r#"naru_route_requests_total{route="HTTPRoute shop/front"} 8"#,
                r#"naru_route_request_errors_total{route="HTTPRoute shop/front"} 1"#,
                r#"naru_route_request_duration_seconds_total{route="HTTPRoute shop/front"} 1.5"#,
            ]
        );
    }
}
