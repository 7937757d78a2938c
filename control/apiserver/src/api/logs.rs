//! Container logs: requested from the agent of the pod's node, and forwarded as they arrive.

use std::sync::Arc;

use futures::StreamExt;
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::BodyDataStream;
use k8s_openapi::api::core::v1::Pod;
use naru_model::ApiError;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{
    body::Body,
    exchange::Exchange,
    forwarding,
    query::Query,
    responses::json_response,
    websocket::{self, Content},
};
use crate::{node_client::container, registry::ApiCall};

/// Handles `GET …/pods/NAME/log`.
pub async fn handle(exchange: Exchange<'_>, call: &ApiCall<'_>) -> Result<Response<Body>, ApiError> {
    let state = exchange.state;
    let entry = state.registry.entry(call)?;
    let pod: Arc<Pod> = entry.typed().map_err(|error| ApiError::Internal(error.to_string()))?;
    let spec = pod.spec.clone().unwrap_or_default();
    check_options(&exchange.query)?;
    let container = container(call.name, &spec, exchange.query.text("container"), true)?;
    let Some(node) = spec.node_name.as_deref().filter(|node| !node.is_empty()) else {
        // A pod without a node has no logs.
        return websocket::carry(&exchange, text(Body::Full(None)), Content::Text);
    };
    let path = log_path(call, &container, &exchange.query);
    let response = state.nodes.get(state.registry.store(), node, &path, &state.shutdown).await?;
    if !response.status().is_success() {
        return Err(forwarding::rejection(response).await);
    }
    let shutdown = state.shutdown.clone();
    let pieces = BodyDataStream::new(response.into_body())
        .take_while(|piece| std::future::ready(piece.is_ok()))
        .filter_map(|piece| std::future::ready(piece.ok()))
        .take_until(async move { shutdown.cancelled().await });
    websocket::carry(&exchange, text(Body::stream(pieces)), Content::Text)
}

fn text(body: Body) -> Response<Body> {
    let mut response = json_response(StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

fn check_options(query: &Query<'_>) -> Result<(), ApiError> {
    let mut errors = naru_model::validation::FieldErrors::default();
    let path = naru_model::validation::Path::new;
    for (name, least) in [("tailLines", 0), ("sinceSeconds", 1), ("limitBytes", 1)] {
        if let Some(value) = query.number(name)?.filter(|value| *value < least) {
            let detail =
                if least == 0 { "must be greater than or equal to 0" } else { "must be greater than 0" };
            errors.invalid(&path(name), value, detail);
        }
    }
    if query.has("sinceSeconds") && query.has("sinceTime") {
        errors.forbidden(&path(""), "at most one of `sinceTime` or `sinceSeconds` may be specified");
    }
    // Only the feature gate `PodLogsQuerySplitStreams` allows this parameter, and it is off.
    if query.has("stream") {
        errors.forbidden(&path("stream"), "may not be specified");
    }
    if errors.is_empty() {
        return Ok(());
    }
    Err(ApiError::Invalid { kind: "PodLogOptions".into(), name: String::new(), errors: errors.0 })
}

fn log_path(call: &ApiCall<'_>, container: &str, query: &Query<'_>) -> String {
    let options =
        ["follow", "previous", "timestamps", "tailLines", "sinceSeconds", "sinceTime", "limitBytes"];
    let options: Vec<String> = options
        .into_iter()
        .filter(|name| query.has(name))
        .map(|name| format!("{name}={}", utf8_percent_encode(query.text(name), NON_ALPHANUMERIC)))
        .collect();
    format!("/containerLogs/{}/{}/{container}?{}", call.namespace, call.name, options.join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selecting_a_single_log_stream_is_refused() {
        let check = |query: &str| check_options(&Query::parse(Some(query)));
        assert!(check("follow=true&tailLines=0").is_ok());
        let error = check("stream=Stdout").expect_err("a feature that is off");
        assert_eq!(
            error.to_string(),
            "PodLogOptions \"\" is invalid: stream: Forbidden: may not be specified"
        );
    }
}
