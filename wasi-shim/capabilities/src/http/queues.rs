//! `POST http://queue.naru.internal/NAME`: sends the body as a message to a queue of the cluster.
//!
//! Such a request never reaches the network. **Invariant:** 202 means that the message is durable. The guests of an application
//! reach only its queues and those of `send_to`, since no other name may have a dot.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use naru_data_client::{
    DataService, Error, Id, check_name,
    queues::{
        MAX_BODY_BYTES, QueueResponse,
        http::{send_operation, status_code},
    },
};
use naru_wasm_engine::{Environment, HeldMemory, HttpBody, NetworkError, data_service};
use naru_wasm_settings::ContainerSettings;

pub const HOST: &str = "queue.naru.internal";

/// The copies of a body that the host holds while it sends it.
const BODY_COPIES: u64 = 3;

const SEND_TO_RULE: &str =
    "must be in `send-to` of naru.toml, and under `naru dev` that application must be a member";

/// A container's client of the data store, from its first message on.
#[derive(Default)]
pub struct Queues(OnceLock<Arc<dyn DataService>>);

impl Queues {
    /// # Errors
    /// The request's body is incomplete, or the container has no memory for it. Other failures are responses.
    pub(super) async fn handle(
        &self,
        environment: &Environment,
        request: Request<HttpBody>,
    ) -> Result<Response<HttpBody>, NetworkError> {
        let (head, body) = request.into_parts();
        let name = head.uri.path().strip_prefix('/').unwrap_or_default();
        let fail = |status: StatusCode, reason: String| {
            let text = format!("cannot send a message to the queue \"{name:.100}\": {reason}");
            let event = if status.is_server_error() { "QueueUnavailable" } else { "QueueRejected" };
            environment.warn(event, text.clone());
            response(status, "text/plain; charset=utf-8", text + "\n")
        };
        if head.method != Method::POST {
            let mut response = fail(StatusCode::METHOD_NOT_ALLOWED, "use the method POST".into());
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
            return Ok(response);
        }
        let (body, _held) = read(environment, body).await?;
        Ok(match self.send(environment, name, &head.headers, body).await {
            Ok(id) => response(StatusCode::ACCEPTED, "application/json", format!("{{\"id\":\"{id}\"}}")),
            Err(error @ Error::NotFound(_)) => {
                fail(status_code(&error), format!("{error}; {}", remedy(&environment.settings, name)))
            }
            Err(error) => fail(status_code(&error), error.to_string()),
        })
    }

    async fn send(
        &self,
        environment: &Environment,
        name: &str,
        headers: &http::HeaderMap,
        body: Bytes,
    ) -> Result<Id, Error> {
        let queue = object_name(&environment.settings, name)?;
        let operation = send_operation(headers, body)?;
        let service = self.0.get_or_init(|| data_service(environment.host.clone()));
        match service.queue(&queue, operation).await? {
            QueueResponse::Accepted(id) => Ok(id),
            _ => Err(Error::unexpected_response()),
        }
    }
}

/// The name of the Queue, as `naru_application::queue::queue_object_name` makes it.
fn object_name(settings: &ContainerSettings, name: &str) -> Result<String, Error> {
    if let Some(queue) = settings.send_to.get(name) {
        return Ok(queue.clone());
    }
    if check_name("queue", name).is_err() {
        return Err(Error::Invalid(format!(
            "use http://{HOST}/NAME, with letters, digits and '-' in the name"
        )));
    }
    if name.contains('.') {
        return Err(Error::Invalid(format!("another application's queue {SEND_TO_RULE}")));
    }
    Ok(settings.queue_owner.as_ref().map_or_else(|| name.to_owned(), |owner| format!("{owner}.{name}")))
}

/// The advice for a `name` whose Queue does not exist.
fn remedy(settings: &ContainerSettings, name: &str) -> String {
    if settings.send_to.contains_key(name) {
        "deploy the application that handles it, and then this one again".into()
    } else if settings.queue_owner.is_some() {
        format!("add it to [[queues]] in naru.toml; another application's queue {SEND_TO_RULE}")
    } else {
        "create the Queue".into()
    }
}

/// Reads a body, which counts as the container's memory. One that is too large is cut off a byte after the limit.
async fn read(
    environment: &Environment,
    mut body: HttpBody,
) -> Result<(Bytes, Option<HeldMemory>), NetworkError> {
    let (mut bytes, mut held) = (Vec::new(), None);
    while bytes.len() <= MAX_BODY_BYTES {
        let Some(frame) = body.frame().await else { break };
        let data = frame?.into_data().unwrap_or_default();
        bytes.extend_from_slice(&data[..data.len().min(MAX_BODY_BYTES + 1 - bytes.len())]);
        drop(held);
        held = Some(
            environment.memory.hold(bytes.len() as u64 * BODY_COPIES).ok_or(NetworkError::OUT_OF_MEMORY)?,
        );
    }
    Ok((bytes.into(), held))
}

fn response(status: StatusCode, content_type: &'static str, text: String) -> Response<HttpBody> {
    let mut response =
        Response::new(Full::new(Bytes::from(text)).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leads_to_a_schedule_or_to_another_applications_queue_that_is_not_listed() {
        let send_to = [("orders.mail", "orders.mail"), ("updates", "search.updates")];
        let send_to = send_to.map(|(name, queue)| (name.into(), queue.into())).into();
        let shop = ContainerSettings { queue_owner: Some("shop".into()), send_to, ..Default::default() };
        let plain = ContainerSettings::default();
        assert_eq!(object_name(&shop, "mail"), Ok("shop.mail".into()));
        assert_eq!(object_name(&shop, "orders.mail"), Ok("orders.mail".into()));
        assert_eq!(object_name(&shop, "updates"), Ok("search.updates".into()));
        assert_eq!(object_name(&plain, "mail"), Ok("mail".into()));
        for name in ["", "bank.mail", "orders.other", "schedule.nightly", "bank%2email", "../mail", "mail/"] {
            assert!(object_name(&shop, name).is_err() && object_name(&plain, name).is_err(), "{name}");
        }
    }
}
