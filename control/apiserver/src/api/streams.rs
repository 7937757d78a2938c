//! `pods/exec`, `pods/attach` and `pods/portforward`: requests that turn into streams.
//!
//! An authorized request gets a tunnel to the agent of the pod's node. The agent implements the protocols
//! (WebSocket or SPDY, with channels in them); the API server does not read them.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, header};
use http_body_util::Empty;
use k8s_openapi::api::core::v1::Pod;
use naru_model::ApiError;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::{
    body::Body,
    connections::{self, Options},
    exchange::Exchange,
    forwarding,
};
use crate::{
    node_client::{self, container},
    registry::ApiCall,
};

/// The headers with which client and agent negotiate the protocol.
const NEGOTIATION: [HeaderName; 7] = [
    header::CONNECTION,
    header::UPGRADE,
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_VERSION,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_EXTENSIONS,
    HeaderName::from_static("x-stream-protocol-version"),
];

/// Handles `…/pods/NAME/SUBRESOURCE`.
pub async fn handle(
    exchange: Exchange<'_>,
    call: &ApiCall<'_>,
    verb: &str,
    subresource: &str,
) -> Result<Response<Body>, ApiError> {
    let state = exchange.state;
    if verb == "get" {
        // WebSockets can only begin with GET. The right to read pods must not be enough for that, so `create`
        // is required, too.
        exchange.authorize_also(&call.attributes("create", subresource)).await?;
    }
    let options = connections::admit(&state.registry, call, subresource, &exchange.query, "").await?;
    let entry = state.registry.entry(call)?;
    let pod: Arc<Pod> = entry.typed().map_err(|error| ApiError::Internal(error.to_string()))?;
    let spec = pod.spec.clone().unwrap_or_default();
    let path = match subresource {
        "portforward" => {
            format!("/portForward/{}/{}?{}", call.namespace, call.name, ports(&options))
        }
        _ => {
            let container = container(call.name, &spec, &options.container, false)?;
            let streams = streams(&options);
            format!("/{subresource}/{}/{}/{container}?{streams}", call.namespace, call.name)
        }
    };
    let Some(node) = spec.node_name.as_deref().filter(|node| !node.is_empty()) else {
        return Err(ApiError::BadRequest(format!("pod {} does not have a host assigned", call.name)));
    };
    let client = forwarding::upgrade_of(exchange.parts);
    let client = client.ok_or_else(|| ApiError::BadRequest("Upgrade request required".into()))?;

    let mut request = Request::builder().method(&exchange.parts.method).uri(path).body(Empty::<Bytes>::new());
    if let Ok(request) = &mut request {
        *request.headers_mut() = negotiation(&exchange.parts.headers);
    }
    let request = request.map_err(|error| ApiError::BadRequest(error.to_string()))?;
    let agent = state.nodes.agent(state.registry.store(), node)?;
    let response = node_client::send(&agent, request, &state.shutdown).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(forwarding::rejection(response).await);
    }
    Ok(forwarding::tunnel(client, response, &exchange))
}

fn negotiation(headers: &HeaderMap) -> HeaderMap {
    let passed = forwarding::passed_on(headers);
    let known = passed.iter().filter(|(name, _)| NEGOTIATION.contains(name));
    known.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The query parameters for the agent, as a kubelet expects them.
fn ports(options: &Options) -> String {
    join(options.ports.iter().map(|port| ("port", port.to_string())))
}

fn streams(options: &Options) -> String {
    let Options { stdin, stdout, stderr, tty, .. } = options;
    let flags = [(stdin, "input"), (stdout, "output"), (stderr, "error"), (tty, "tty")];
    let flags = flags
        .into_iter()
        .filter(|(is_requested, _)| **is_requested)
        .map(|(_, parameter)| (parameter, "1".to_owned()));
    join(flags.chain(options.command.iter().map(|argument| ("command", argument.clone()))))
}

fn join<'a>(pairs: impl Iterator<Item = (&'a str, String)>) -> String {
    let pairs: Vec<String> = pairs
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(&value, NON_ALPHANUMERIC)))
        .collect();
    pairs.join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exec_and_port_forward_options_become_kubelet_query_parameters() {
        let command = ["sh", "-c", "a b&c"].map(Into::into).to_vec();
        let options =
            Options { stdin: true, stdout: true, command, ports: vec![80, 81], ..Options::default() };
        assert_eq!(streams(&options), "input=1&output=1&command=sh&command=%2Dc&command=a%20b%26c");
        assert_eq!(ports(&options), "port=80&port=81");
        assert_eq!(ports(&Options::default()), "");
    }
}
