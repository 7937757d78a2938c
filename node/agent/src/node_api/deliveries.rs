//! `/deliveries`: passes the messages of Queues from the control plane to the runtime.
//!
//! - `GET /deliveries` responds with 204 if the runtime can make deliveries.
//! - `POST /deliveries/pods/NAMESPACE/UID/PORT?service=…&path=…&timeoutMillis=…` has the headers and the body for the
//!   handler. It responds with 200 and the outcome in JSON. **Invariant:** after any other status, the handler has seen nothing.
//! - `POST /deliveries/services/NAMESPACE/NAME/PORT` wakes a Service.
//!
//! The API server also uses its identity for the clients of `nodes/proxy`, but forwards their requests by HTTP/1.1. So these
//! paths exist only in HTTP/2.

use http::{Method, Request, Response, StatusCode, Version, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use naru_protocol::dataplane::{DeliverRequest, ServiceKey, WakeRequest, deliver_response::Outcome};
use serde_json::json;
use tonic::Code;

use super::{Body, json_body, streams::query, text};
use crate::{node::NodeContext, runtime::RuntimeResult};

/// The most bytes of a body. Messages are smaller.
const MAX_BODY: usize = 1 << 20;

/// `parts` are the segments of the path after `deliveries`.
pub(super) async fn serve(node: &NodeContext, parts: &[&str], request: Request<Incoming>) -> Response<Body> {
    if request.version() != Version::HTTP_2 || request.headers().contains_key("x-forwarded-uri") {
        return text(StatusCode::FORBIDDEN, "Forbidden: only the dispatcher of queues makes deliveries\n");
    }
    let is_post = request.method() == Method::POST;
    let port = parts.last().and_then(|port| port.parse::<u16>().ok()).map(u32::from);
    match (parts, port) {
        ([], _) => empty_response(node.runtime.deliver(DeliverRequest::default()).await.map(drop)),
        (["services", namespace, name, _], Some(port)) if is_post => {
            let service = ServiceKey { namespace: (*namespace).to_owned(), name: (*name).to_owned() };
            empty_response(node.runtime.wake(WakeRequest { service: Some(service), port }).await)
        }
        (["pods", namespace, uid, _], Some(port)) if is_post => match read(request, namespace, port).await {
            Some(delivery) => outcome_response(deliver(node, namespace, uid, delivery).await),
            None => text(StatusCode::BAD_REQUEST, "the delivery is incomplete\n"),
        },
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}

/// The delivery, without its sandbox.
async fn read(request: Request<Incoming>, namespace: &str, port: u32) -> Option<DeliverRequest> {
    let parameters = query(&request);
    let parameter = |wanted: &str| parameters.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let (head, body) = request.into_parts();
    let body = Limited::new(body, MAX_BODY).collect().await.ok()?.to_bytes();
    let headers = head.headers.iter().filter(|(name, _)| **name != header::CONTENT_LENGTH);
    Some(DeliverRequest {
        sandbox_id: String::new(),
        port,
        host: format!("{}.{namespace}.svc", parameter("service")?),
        path: parameter("path")?.clone(),
        headers: headers.map(|(name, value)| (name.to_string(), value.as_bytes().to_vec())).collect(),
        body: body.into(),
        timeout_millis: parameter("timeoutMillis")?.parse().ok()?,
    })
}

async fn deliver(node: &NodeContext, namespace: &str, uid: &str, delivery: DeliverRequest) -> Outcome {
    let pod = node.workers.inbox(uid).and_then(|inbox| inbox.observed());
    let pod = pod.filter(|(identity, _)| identity.namespace == namespace);
    let Some(sandbox_id) = pod.and_then(|(_, observed)| Some(observed.ready_sandbox()?.id.clone())) else {
        return Outcome::Unreachable("it does not run".into());
    };
    match node.runtime.deliver(DeliverRequest { sandbox_id, ..delivery }).await {
        Ok(response) => response.outcome.unwrap_or_else(|| Outcome::Failed("its outcome is unknown".into())),
        Err(error) if matches!(error.code, Code::Unavailable | Code::Unimplemented) => {
            Outcome::Unreachable(format!("its node's runtime takes no deliveries: {error}"))
        }
        Err(error) => Outcome::Failed(format!("its node's runtime failed: {error}")),
    }
}

fn outcome_response(outcome: Outcome) -> Response<Body> {
    json_body(&match outcome {
        Outcome::Responded(response) => {
            json!({ "responded": { "status": response.status, "retryAfter": response.retry_after } })
        }
        Outcome::TimedOut(_) => json!({ "timedOut": {} }),
        Outcome::Failed(reason) => json!({ "failed": reason }),
        Outcome::Unreachable(reason) => json!({ "unreachable": reason }),
    })
}

fn empty_response(result: RuntimeResult<()>) -> Response<Body> {
    match result {
        Ok(()) => text(StatusCode::NO_CONTENT, ""),
        Err(error) if error.code == Code::Unimplemented => text(StatusCode::NOT_IMPLEMENTED, error.message),
        Err(error) => text(StatusCode::SERVICE_UNAVAILABLE, error.message),
    }
}
