//! The sending of a message as an HTTP request, which is the same for guests and for clients of the API.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use jiff::SignedDuration;

use super::{MAX_HEADER_BYTES, Message, QueueOperation, body_too_large};
use crate::{Error, Id};

/// The [`QueueOperation::Send`] for a request, with a new id. It reads the headers `Naru-Delay` (seconds, or a duration such
/// as `1h30m`), `Idempotency-Key`, `Content-Type` and `traceparent`.
///
/// # Errors
/// [`Error::Invalid`] if a header is invalid, or the message exceeds a limit.
pub fn send_operation(headers: &HeaderMap, body: Bytes) -> Result<QueueOperation, Error> {
    let text = |name: &str| {
        let value = headers.get(name).map(|value| value.to_str()).transpose();
        let value = value.map_err(|_| Error::Invalid(format!("the header {name} must be ASCII text")))?;
        Ok::<_, Error>(value.filter(|value| !value.is_empty()).map(str::to_owned))
    };
    let message = Message {
        id: Id::random(),
        body: body.into(),
        content_type: text("Content-Type")?,
        // W3C Trace Context has receivers ignore an invalid one.
        traceparent: text("traceparent").ok().flatten().filter(|value| value.len() <= MAX_HEADER_BYTES),
    };
    let delay = text("Naru-Delay")?.map_or(Ok(Duration::ZERO), |value| parse_delay(&value))?;
    let operation = QueueOperation::Send { message, delay, idempotency_key: text("Idempotency-Key")? };
    operation.check().map(|()| operation)
}

/// The status of the response to a request that has failed. After 504, the message may have been accepted.
pub fn status_code(error: &Error) -> StatusCode {
    match error {
        Error::Invalid(_) if *error == body_too_large() => StatusCode::PAYLOAD_TOO_LARGE,
        Error::Invalid(_) => StatusCode::BAD_REQUEST,
        Error::NotFound(_) => StatusCode::NOT_FOUND,
        Error::Conflict(_) | Error::Locked(_) => StatusCode::CONFLICT,
        Error::Expired(_) => StatusCode::GONE,
        Error::QuotaExceeded(_) => StatusCode::TOO_MANY_REQUESTS,
        Error::Unauthorized(_) => StatusCode::FORBIDDEN,
        Error::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        Error::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
    }
}

fn parse_delay(text: &str) -> Result<Duration, Error> {
    let with_unit = || Duration::try_from(text.parse::<SignedDuration>().ok()?).ok();
    text.parse::<u64>().ok().map(Duration::from_secs).or_else(with_unit).ok_or_else(|| {
        Error::Invalid(format!(
            "Naru-Delay: \"{text:.40}\" is not a delay; use seconds, or a duration such as 1h30m"
        ))
    })
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::queues::MAX_BODY_BYTES;

    #[test]
    fn the_delay_and_the_size_decide_about_the_status() {
        for (delay, bytes, expected) in [
            ("", MAX_BODY_BYTES, Ok(0)),
            ("90", 0, Ok(90_000)),
            ("1m30s", 0, Ok(90_000)),
            ("1.5s", 0, Ok(1500)),
            ("-1s", 0, Err(400)),
            ("soon", 0, Err(400)),
            ("337h", 0, Err(400)),
            ("0", MAX_BODY_BYTES + 1, Err(413)),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("naru-delay", HeaderValue::from_static(delay));
            let found = match send_operation(&headers, vec![0; bytes].into()) {
                Ok(QueueOperation::Send { delay, .. }) => Ok(delay.as_millis()),
                Ok(other) => panic!("{other:?}"),
                Err(error) => Err(status_code(&error).as_u16()),
            };
            assert_eq!(found, expected, "{delay}");
        }
    }
}
