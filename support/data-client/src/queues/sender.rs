//! `POST http://queue.naru.internal/NAME`, by which a container sends the body as a message to a queue of the cluster.
//!
//! **Invariant:** 202 means that the message is durable. The containers of an application reach only its queues and those of
//! `send_to`, since no other name may have a dot.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, request::Parts};

use super::{
    QueueResponse,
    http::{send_operation, status_code},
};
use crate::{DataService, Error, Id, check_name};

pub const HOST: &str = "queue.naru.internal";

const SEND_TO_RULE: &str =
    "must be in `send-to` of naru.toml, and under `naru dev` that application must be a member";

/// The queues that a container may send to.
#[derive(Clone, Copy)]
pub struct Sender<'a> {
    /// The application whose queues need no dot.
    pub owner: Option<&'a str>,
    /// Further Queues, by the names that the container uses.
    pub send_to: &'a BTreeMap<String, String>,
}

impl Sender<'_> {
    /// `warn` gets the reason and the message of the pod's event about a failure.
    pub async fn respond(
        self,
        service: &dyn DataService,
        head: &Parts,
        body: Bytes,
        warn: impl FnOnce(&'static str, String),
    ) -> Response<String> {
        let name = head.uri.path().strip_prefix('/').unwrap_or_default();
        let fail = |status: StatusCode, reason: String| {
            let text = format!("cannot send a message to the queue \"{name:.100}\": {reason}");
            warn(if status.is_server_error() { "QueueUnavailable" } else { "QueueRejected" }, text.clone());
            response(status, "text/plain; charset=utf-8", text + "\n")
        };
        if head.method != Method::POST {
            let mut response = fail(StatusCode::METHOD_NOT_ALLOWED, "use the method POST".into());
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
            return response;
        }
        match self.send(service, name, &head.headers, body).await {
            Ok(id) => response(StatusCode::ACCEPTED, "application/json", format!("{{\"id\":\"{id}\"}}")),
            Err(error @ Error::NotFound(_)) => {
                fail(status_code(&error), format!("{error}; {}", self.remedy(name)))
            }
            Err(error) => fail(status_code(&error), error.to_string()),
        }
    }

    async fn send(
        self,
        service: &dyn DataService,
        name: &str,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Id, Error> {
        let queue = self.object_name(name)?;
        match service.queue(&queue, send_operation(headers, body)?).await? {
            QueueResponse::Accepted(id) => Ok(id),
            _ => Err(Error::unexpected_response()),
        }
    }

    /// The name of the Queue, as `naru_application::queue::queue_object_name` makes it.
    fn object_name(self, name: &str) -> Result<String, Error> {
        if let Some(queue) = self.send_to.get(name) {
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
        Ok(self.owner.map_or_else(|| name.to_owned(), |owner| format!("{owner}.{name}")))
    }

    /// The advice for a `name` whose Queue does not exist.
    fn remedy(self, name: &str) -> String {
        if self.send_to.contains_key(name) {
            "deploy the application that handles it, and then this one again".into()
        } else if self.owner.is_some() {
            format!("add it to [[queues]] in naru.toml; another application's queue {SEND_TO_RULE}")
        } else {
            "create the Queue".into()
        }
    }
}

fn response(status: StatusCode, content_type: &'static str, text: String) -> Response<String> {
    let mut response = Response::new(text);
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
        let shop = Sender { owner: Some("shop"), send_to: &send_to };
        let plain = Sender { owner: None, send_to: &BTreeMap::new() };
        assert_eq!(shop.object_name("mail"), Ok("shop.mail".into()));
        assert_eq!(shop.object_name("orders.mail"), Ok("orders.mail".into()));
        assert_eq!(shop.object_name("updates"), Ok("search.updates".into()));
        assert_eq!(plain.object_name("mail"), Ok("mail".into()));
        for name in ["", "bank.mail", "orders.other", "schedule.nightly", "bank%2email", "../mail", "mail/"] {
            assert!(shop.object_name(name).is_err() && plain.object_name(name).is_err(), "{name}");
        }
    }
}
