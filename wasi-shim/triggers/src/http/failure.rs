//! Reports a request to which the host responds in place of the guest.
//!
//! Invariant: the client gets a fixed text and the request's ID. The reason goes to the container's log and to the request's
//! record, before the client has the response. Only the runtime gets the reason, for its first request to a new version.

use std::{
    convert::Infallible,
    fmt::Debug,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{RETRY_AFTER, SEC_WEBSOCKET_VERSION},
};
use http_body_util::{BodyExt as _, combinators::UnsyncBoxBody};
use naru_records::{
    Arrival, GUEST_FAILED, Recording, RequestFailure, SERVICE_FAILED, TraceContext, TraceId, failure_line,
    failure_response,
};
use naru_wasm_engine::{
    CallLoop, GRACE, HttpBody, MemoryShortage, NetworkError, NoInstance, OutOfMemory, RequestEnd,
    RequestLife, failure_of,
};
use wasmtime_wasi_http::{Error, WasiBody};

use super::{client::Client, exchange::full};

/// A request, as far as a report needs it. It does not keep the record from being finished.
pub struct RequestReport {
    pub client: Arc<Client>,
    pub life: Arc<RequestLife>,
    pub method: Method,
    uri: Uri,
    context: Option<TraceContext>,
    record: Weak<Recording>,
}

/// The extension of a response that stands for a failure. No guest can set an extension.
#[derive(Clone)]
struct GuestFailed;

/// Reports that the client has left if it is dropped before [`Self::finish`].
pub struct AwaitedResponse<'a>(Option<&'a RequestReport>);

pub enum RequestError<'a> {
    /// The request is the client's mistake, so its record has only the status.
    Refused(StatusCode, &'static str),
    NoInstance(NoInstance),
    /// The handler returned 101 for a request that cannot become a WebSocket.
    UnexpectedUpgrade,
    Loop(&'a CallLoop),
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
            life: RequestLife::new(request.method()),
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

    pub fn await_response(&self) -> AwaitedResponse<'_> {
        AwaitedResponse(Some(self))
    }

    /// Tells the record and the guest that the client has left.
    pub fn lose_client(&self, end: RequestEnd) {
        // The runtime reads only the status of a delivery, and a delivery without one has failed.
        if self.client.caller.is_delivery() {
            return self.life.set_end(RequestEnd::Completed);
        }
        if let Some(record) = self.record.upgrade() {
            record.lose_client();
        }
        self.life.set_end(end);
    }

    /// Records that the guest has broken off its response. An earlier failure, such as a trap, takes precedence.
    pub fn fail_body(&self, error: &Error) {
        if let Some(record) = self.record.upgrade() {
            record.fail(RequestFailure::new(
                "guest_error",
                &format!("the response's body failed: {error}"),
                "",
            ));
        }
    }

    /// Converts the request's body for the guest. The record learns if it breaks off.
    pub fn upload(&self, body: HttpBody) -> WasiBody {
        let record = if self.client.caller.is_delivery() { Weak::new() } else { self.record.clone() };
        let fail = move |error: NetworkError| {
            if let Some(record) = record.upgrade() {
                record.lose_upload();
            }
            Error::InternalError(Some(error.to_string()))
        };
        body.map_err(fail).boxed_unsync()
    }

    /// Logs and records [`OutOfTime`]. If the request's record is finished, the failure gets another in the same trace.
    ///
    /// A guest whose client has left its stream may just be waiting for the next event, so that is only logged.
    pub fn fail_out_of_time(&self) {
        if self.life.end() == Some(RequestEnd::LeftDuringResponse) {
            let (method, path) = (&self.method, self.uri.path());
            let reason = format!("the guest was stopped {} s after its client had left", GRACE.as_secs());
            let id = self.context.map_or_else(TraceId::random, |context| context.trace_id);
            return self.client.container.context.log_line(&failure_line(method.as_str(), path, &reason, id));
        }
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
        // The runtime's other requests are POSTs.
        let is_first_request = self.client.caller.is_delivery() && self.method == Method::GET;
        let log = |reason: &str| {
            // A failed rollout shows the end of the log, from which a backtrace would push the guest's own message.
            let reason = if is_first_request { reason.lines().next().unwrap_or_default() } else { reason };
            let line = failure_line(self.method.as_str(), self.uri.path(), reason, id);
            container.context.log_line_for(record.as_ref(), &line);
        };
        let ((status, text), failure) = (error.for_client(), error.for_record());
        match error {
            RequestError::Terminated(error) => container.report(error, log),
            RequestError::Loop(error) => log(&error.to_string()),
            _ => log(failure.as_ref().map_or(text, |failure| &failure.message)),
        }
        let mut response = failure_response(status, text, id).map(full);
        if let Some(failure) = &failure {
            response.extensions_mut().insert(GuestFailed);
            if is_first_request {
                *response.body_mut() = full(failure.message.clone());
            }
        }
        if let Some((record, failure)) = record.zip(failure) {
            record.fail(failure);
        }
        if matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS) {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        } else if status == StatusCode::UPGRADE_REQUIRED {
            response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        }
        response
    }
}

/// Sets [`GUEST_FAILED`] in the response to a first request.
pub fn mark_outcome(response: &mut Response<HttpBody>) {
    let value = HeaderValue::from_static(if response.extensions().get::<GuestFailed>().is_some() {
        "true"
    } else {
        "false"
    });
    // A guest may have filled the map.
    if response.headers_mut().try_insert(GUEST_FAILED, value.clone()).is_err() {
        *response.headers_mut() = HeaderMap::from_iter([(GUEST_FAILED, value)]);
    }
}

impl AwaitedResponse<'_> {
    pub fn finish(mut self) {
        self.0 = None;
    }
}

impl Drop for AwaitedResponse<'_> {
    fn drop(&mut self) {
        if let Some(report) = self.0 {
            report.lose_client(RequestEnd::LeftBeforeResponse);
        }
    }
}

impl RequestError<'_> {
    fn for_client(&self) -> (StatusCode, &'static str) {
        const OVERLOADED: (StatusCode, &str) = (StatusCode::SERVICE_UNAVAILABLE, "the service is overloaded");
        let is_contention = |error: &OutOfMemory| error.cause == MemoryShortage::Contention;
        match *self {
            Self::Refused(status, text) => (status, text),
            Self::NoInstance(_) => OVERLOADED,
            Self::UnexpectedUpgrade => (StatusCode::BAD_GATEWAY, SERVICE_FAILED),
            Self::Loop(_) => (StatusCode::LOOP_DETECTED, "the request is part of a loop of calls"),
            Self::Terminated(error) if error.is::<TimedOut>() => {
                (StatusCode::GATEWAY_TIMEOUT, "the service did not respond in time")
            }
            Self::Terminated(error) | Self::SharedInstance(error)
                if error.downcast_ref::<OutOfMemory>().is_some_and(is_contention) =>
            {
                OVERLOADED
            }
            _ => (StatusCode::INTERNAL_SERVER_ERROR, SERVICE_FAILED),
        }
    }

    fn for_record(&self) -> Option<RequestFailure> {
        Some(match *self {
            Self::Refused(..) | Self::Loop(_) => return None,
            Self::NoInstance(error) => RequestFailure::new("overloaded", &error.to_string(), ""),
            Self::UnexpectedUpgrade => {
                let message = "the status is 101, but the request is no WebSocket handshake, or the handler has read \
                               its body before it responded";
                RequestFailure::new("guest_error", message, "")
            }
            Self::ErrorCode(code) => {
                RequestFailure::new("guest_error", &format!("the guest failed: {}", describe(code)), "")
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

/// WASI 0.2 and 0.3 have types of their own for the code that carries a guest's own message. That stays escaped.
fn describe(code: &dyn Debug) -> String {
    let text = format!("{code:?}");
    let message =
        text.strip_prefix("ErrorCode::InternalError(Some(").and_then(|rest| rest.strip_suffix("))"));
    message.unwrap_or(&text).to_owned()
}
