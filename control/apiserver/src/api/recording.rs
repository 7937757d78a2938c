//! Passes the facts about a request from its handler to the audit log.

use http::Response;
use naru_access::audit::{AuditedResponse, ID, Record};
use naru_apimachinery::{AnyObject, Served};

use super::{body::Body, form, metrics::RequestKind};

/// Records the object of a create or an update as Kubernetes does: decoded, with defaults, in the version of
/// the request, and before admission changes it.
pub fn object(record: Option<&Record>, served: &Served, object: &dyn AnyObject) {
    let Some(record) = record else { return };
    record.request_object(object.meta(), || {
        let mut object = object.boxed();
        served.kind.default(&mut *object);
        served.convert_to(served, &*object).ok().map(|value| form::to_bytes(&value))
    });
}

/// Records the response, or the start of a long-running one, and sends the client the record's id.
pub async fn record_response(
    record: Record,
    mut response: Response<Body>,
    label: &RequestKind,
    has_failed: bool,
) -> Response<Body> {
    response.headers_mut().insert(ID, record.id());
    let code = response.status().as_u16();
    let is_long = matches!(label.verb, "WATCH" | "CONNECT");
    match response.body() {
        Body::Stream(_) if is_long => {
            let ending = record.begun(code).await;
            response.map(|body| body.with_guard(ending))
        }
        Body::Full(body) => {
            record.record_response(AuditedResponse { code, body: body.as_ref() }, has_failed).await;
            response
        }
        // Streamed responses are too large to be recorded.
        _ => {
            record.record_response(AuditedResponse { code, body: None }, has_failed).await;
            response
        }
    }
}
