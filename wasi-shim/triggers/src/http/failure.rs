//! Reports a request to which the host responds in place of the guest.
//!
//! Invariant: the client gets a fixed text and the request's ID. The reason goes to the container's log and to the request's
//! record, before the client has the response.

use std::{
    convert::Infallible,
    fmt::Debug,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header::RETRY_AFTER};
use http_body_util::combinators::UnsyncBoxBody;
use naru_records::{
    Arrival, Recording, RequestFailure, TraceContext, TraceId, failure_line, failure_response,
};
use naru_wasm_engine::{MemoryShortage, NoInstance, OutOfMemory, failure_of};

use super::{client::Client, exchange::full};

/// How long a guest may keep running after its client has received the whole response, or is gone. Longer work belongs in a
/// queue.
pub const GRACE: Duration = Duration::from_secs(30);

/// A request, as far as a report needs it. It does not keep the record from being finished.
pub struct RequestReport {
    pub client: Arc<Client>,
    method: Method,
    uri: Uri,
    context: Option<TraceContext>,
    record: Weak<Recording>,
}

pub enum RequestError<'a> {
    /// The request is the client's mistake, so its record has only the status.
    Refused(StatusCode, &'static str),
    NoInstance(NoInstance),
    /// The handler returned this `error-code` of wasi:http.
    ErrorCode(&'a dyn Debug),
    /// The request's instance was terminated.
    Terminated(&'a wasmtime::Error),
    /// An instance with several requests was terminated. Which of them caused it is not known: after a trap, wasmtime's
    /// stack of tasks may point into frames that are gone.
    SharedInstance(&'a wasmtime::Error),
    Killed,
}

/// The error of a request whose response has not begun within this time.
#[derive(Debug, thiserror::Error)]
#[error("the guest did not respond within {0:?}")]
pub struct TimedOut(pub Duration);

/// The error of a guest that still runs after [`GRACE`].
#[derive(Debug, thiserror::Error)]
#[error("the guest was terminated {} s after its client had the response, or was gone; send longer work to a queue", GRACE.as_secs())]
pub struct OutOfTime;

impl RequestReport {
    pub fn new<B>(client: Arc<Client>, request: &Request<B>, record: Option<&Arc<Recording>>) -> Arc<Self> {
        Arc::new(Self {
            client,
            method: request.method().clone(),
            uri: request.uri().clone(),
            context: record.map(|record| record.context()),
            record: record.map(Arc::downgrade).unwrap_or_default(),
        })
    }

    /// Whether the client still waits for the response, or reads its body.
    pub fn is_in_flight(&self) -> bool {
        self.record.strong_count() > 0
    }

    /// Ends the request's duration. Its record still gets the guest's later calls and failure.
    pub fn end_record(&self) {
        if let Some(record) = self.record.upgrade() {
            record.end();
        }
    }

    /// Logs and records [`OutOfTime`]. If the request's record is finished, the failure gets another in the same trace.
    pub fn fail_out_of_time(&self) {
        let mut request = Request::new(());
        (*request.method_mut(), *request.uri_mut()) = (self.method.clone(), self.uri.clone());
        let record = self.record.upgrade().or_else(|| {
            request.extensions_mut().insert(self.context?);
            let sink = self.client.container.context.host.records()?.clone();
            let record = Recording::of_request(sink, &request, Arrival::default());
            record.set_depth(self.client.caller.depth);
            Some(record)
        });
        let report = Self::new(self.client.clone(), &request, record.as_ref());
        report.fail::<Infallible>(&RequestError::Terminated(&OutOfTime.into()));
    }

    /// Logs and records the error, and returns the response for a client that has none yet.
    pub fn fail<E: 'static>(&self, error: &RequestError<'_>) -> Response<UnsyncBoxBody<Bytes, E>> {
        let (container, record) = (&self.client.container, self.record.upgrade());
        let id = self.context.map_or_else(TraceId::random, |context| context.trace_id);
        let log = |reason: &str| {
            let line = failure_line(self.method.as_str(), self.uri.path(), reason, id);
            container.context.log_line_for(record.as_ref(), &line);
        };
        let ((status, text), failure) = (error.for_client(), error.for_record());
        match error {
            RequestError::Terminated(error) => container.report(error, log),
            _ => log(failure.as_ref().map_or(text, |failure| &failure.message)),
        }
        if let Some((record, failure)) = record.zip(failure) {
            record.fail(failure);
        }
        let mut response = failure_response(status, text, id).map(full);
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

impl RequestError<'_> {
    fn for_client(&self) -> (StatusCode, &'static str) {
        const OVERLOADED: (StatusCode, &str) = (StatusCode::SERVICE_UNAVAILABLE, "the service is overloaded");
        let is_contention = |error: &OutOfMemory| error.cause == MemoryShortage::Contention;
        match *self {
            Self::Refused(status, text) => (status, text),
            Self::NoInstance(_) => OVERLOADED,
            Self::Terminated(error) if error.is::<TimedOut>() => {
                (StatusCode::GATEWAY_TIMEOUT, "the service did not respond in time")
            }
            Self::Terminated(error) | Self::SharedInstance(error)
                if error.downcast_ref::<OutOfMemory>().is_some_and(is_contention) =>
            {
                OVERLOADED
            }
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "the service failed"),
        }
    }

    fn for_record(&self) -> Option<RequestFailure> {
        Some(match *self {
            Self::Refused(..) => return None,
            Self::NoInstance(error) => RequestFailure::new("overloaded", &error.to_string(), ""),
            Self::ErrorCode(code) => {
                RequestFailure::new("guest_error", &format!("the guest failed: {code:?}"), "")
            }
            Self::Terminated(error) if error.is::<TimedOut>() || error.is::<OutOfTime>() => {
                RequestFailure { cause: "timeout", ..failure_of(error) }
            }
            Self::Terminated(error) => failure_of(error),
            Self::SharedInstance(error) => {
                let RequestFailure { message, backtrace, .. } = failure_of(error);
                let message =
                    format!("one of the requests that shared the instance has terminated it: {message}");
                RequestFailure::new("shared_instance", &message, &backtrace)
            }
            Self::Killed => RequestFailure::new("killed", "the container was stopped", ""),
        })
    }
}
