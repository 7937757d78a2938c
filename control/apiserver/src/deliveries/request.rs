//! The requests to a node's `/deliveries`, and its responses.
//!
//! A delivery has the headers and the body that its handler gets: CloudEvents 1.0 in binary content mode,
//! <https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/bindings/http-protocol-binding.md>.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Request, Uri};
use http_body_util::Full;
use jiff::{SignedDuration, Timestamp};
use naru_access::auth::TokenIssuer;
use naru_data::{Consumer, Delivery, DeliveryOutcome};
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

/// Agents ignore the authority.
const BASE: &str = "https://node/deliveries";
/// The lifetime of a token. It is used for half of that.
const TOKEN_SECONDS: i64 = 600;

/// The latest token of each Queue, with the time of its issue.
pub struct Tokens {
    issuer: Arc<TokenIssuer>,
    /// Locked only briefly.
    cache: Mutex<HashMap<(String, String), IssuedToken>>,
}

type IssuedToken = (Timestamp, Arc<str>);

/// A node's report of a delivery.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum NodeOutcome {
    Responded { status: u16, retry_after: String },
    TimedOut {},
    Failed(String),
    Unreachable(String),
}

impl Tokens {
    pub fn new(issuer: Arc<TokenIssuer>) -> Self {
        Self { issuer, cache: Mutex::default() }
    }

    pub fn get(&self, namespace: &str, queue: &str) -> Arc<str> {
        let (key, now) = ((namespace.to_owned(), queue.to_owned()), Timestamp::now());
        let is_fresh =
            |issued: Timestamp| (0..TOKEN_SECONDS / 2).contains(&(now.as_second() - issued.as_second()));
        let cached = self.cache.lock().get(&key).cloned();
        if let Some((_, token)) = cached.filter(|(issued, _)| is_fresh(*issued)) {
            return token;
        }
        let token = Arc::<str>::from(self.issuer.issue_for_queue(namespace, queue, TOKEN_SECONDS, now));
        let mut cache = self.cache.lock();
        cache.retain(|_, (issued, _)| is_fresh(*issued));
        cache.insert(key, (now, token.clone()));
        token
    }
}

/// Gets 204 from a node that can make deliveries.
pub fn check() -> Request<Full<Bytes>> {
    let mut request = Request::new(Full::default());
    *request.uri_mut() = Uri::from_static(BASE);
    request
}

pub fn wake(namespace: &str, service: &str, port: i32) -> http::Result<Request<Full<Bytes>>> {
    Request::post(format!("{BASE}/services/{namespace}/{service}/{port}")).body(Full::default())
}

/// The handler has `timeout` for its response.
pub fn deliver(
    consumer: &Consumer,
    delivery: &Delivery,
    token: &str,
    timeout: Duration,
) -> http::Result<Request<Full<Bytes>>> {
    let Delivery { namespace, queue, service, message, schedule, .. } = delivery;
    let Consumer { pod_uid, port, .. } = consumer;
    let (path, millis) = (utf8_percent_encode(&delivery.path, NON_ALPHANUMERIC), timeout.as_millis());
    let uri = format!(
        "{BASE}/pods/{namespace}/{pod_uid}/{port}?service={service}&path={path}&timeoutMillis={millis}"
    );
    let mut request = Request::post(uri)
        .header("ce-specversion", "1.0")
        .header("ce-id", message.id.to_string())
        .header("ce-source", format!("/apis/naru.dev/v1alpha1/namespaces/{namespace}/queues/{queue}"))
        .header(
            "ce-type",
            if schedule.is_some() { "dev.naru.schedule.tick" } else { "dev.naru.queue.message" },
        )
        .header("ce-time", Timestamp::from_millisecond(delivery.sent as i64).unwrap_or_default().to_string())
        .header("naru-attempt", delivery.attempt)
        .header("naru-delivery-token", token)
        .body(Full::new(message.body.0.clone()))?;
    let optional = [
        ("naru-schedule", schedule),
        ("content-type", &message.content_type),
        ("traceparent", &message.traceparent),
    ];
    for (name, value) in optional {
        if let Some(value) = value {
            request.headers_mut().insert(name, HeaderValue::try_from(value)?);
        }
    }
    Ok(request)
}

/// Decodes the body of a node's response to a delivery with this `timeout`.
pub fn outcome(body: &[u8], consumer: &Consumer, timeout: Duration) -> DeliveryOutcome {
    let with_pod = |reason: String| format!("pod {}: {reason:.200}", consumer.pod);
    match serde_json::from_slice(body) {
        Ok(NodeOutcome::Responded { status, retry_after }) => {
            DeliveryOutcome::Responded { status, retry_after: delay(&retry_after, Timestamp::now()) }
        }
        Ok(NodeOutcome::TimedOut {}) => timed_out(timeout),
        Ok(NodeOutcome::Failed(reason)) => DeliveryOutcome::Failed(with_pod(reason)),
        Ok(NodeOutcome::Unreachable(reason)) => DeliveryOutcome::Unreachable(with_pod(reason)),
        Err(_) => DeliveryOutcome::Failed(format!("node {} sent an invalid response", consumer.node)),
    }
}

pub fn timed_out(timeout: Duration) -> DeliveryOutcome {
    DeliveryOutcome::Failed(format!("no response within {timeout:?}"))
}

/// Parses `Retry-After`: seconds, or a date (RFC 9110, section 10.2.3).
fn delay(text: &str, now: Timestamp) -> Option<Duration> {
    if let Ok(seconds) = text.parse::<u32>() {
        return Some(Duration::from_secs(seconds.into()));
    }
    let time = jiff::fmt::rfc2822::parse(text).ok()?.timestamp();
    Some(time.duration_since(now).max(SignedDuration::ZERO).unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = "2026-03-01T10:00:00Z".parse().unwrap();
        for (text, seconds) in [
            ("120", Some(120)),
            ("Sun, 01 Mar 2026 10:01:30 GMT", Some(90)),
            ("Sun, 01 Mar 2026 09:00:00 GMT", Some(0)),
            ("", None),
            ("-1", None),
            ("18446744073709551615", None),
        ] {
            assert_eq!(delay(text, now), seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn only_a_pod_that_was_not_reached_costs_no_attempt() {
        let consumer = Consumer { node: "amber".into(), pod: "web".into(), pod_uid: "u".into(), port: 80 };
        let retry_after = Some(Duration::from_secs(2));
        for (body, expected) in [
            (
                r#"{"responded":{"status":503,"retryAfter":"2"}}"#,
                DeliveryOutcome::Responded { status: 503, retry_after },
            ),
            (r#"{"timedOut":{}}"#, DeliveryOutcome::Failed("no response within 5s".into())),
            (r#"{"failed":"reset"}"#, DeliveryOutcome::Failed("pod web: reset".into())),
            (r#"{"unreachable":"refused"}"#, DeliveryOutcome::Unreachable("pod web: refused".into())),
            ("{}", DeliveryOutcome::Failed("node amber sent an invalid response".into())),
        ] {
            assert_eq!(outcome(body.as_bytes(), &consumer, Duration::from_secs(5)), expected);
        }
    }
}
