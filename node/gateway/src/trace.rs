//! The gateway's span of a request. It lasts until the response begins.
//!
//! If the gateway itself responds with a server error or enforces a limit, it leaves the record and the log line that no container has.

use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Method};
use naru_records::{
    Arrival, GatewayHop, Period, RequestFailure, RequestRecord, Timestamp, TraceContext, TraceId, Trigger,
    failure_line, method_name, truncated,
};
use naru_telemetry::{Telemetry, Tracer};
use parking_lot::Mutex;

use super::router::Rule;

/// The most bytes of a path in a record.
const MAX_PATH: usize = 256;

/// Exports its spans when dropped, so also if the client leaves.
pub struct RequestTrace<'a> {
    /// `None` if this node has no collector. The pod that gets the request may still have one.
    tracer: Option<&'a Tracer>,
    hop: GatewayHop,
    pub wake_up: OnceLock<Period>,
    pub status: OnceLock<u16>,
    /// The index of the last attempt's backend, and why that failed. Locked for single statements.
    attempt: Mutex<(usize, Option<String>)>,
}

impl<'a> RequestTrace<'a> {
    /// With a tracer, the request's `traceparent` is replaced by that of the new span.
    pub fn begin(tracer: Option<&'a Tracer>, route: Arc<str>, headers: &mut HeaderMap) -> Self {
        let parent = TraceContext::from_headers(headers);
        let context = TraceContext::below(parent, tracer.map(Tracer::sampler));
        if tracer.is_some() {
            context.write_to(headers);
        }
        let hop = GatewayHop {
            context,
            parent: parent.map(|parent| parent.span_id),
            started_at: Timestamp::now(),
            route,
            is_exported: tracer.is_some() && context.is_sampled == Some(true),
        };
        Self { tracer, hop, wake_up: OnceLock::new(), status: OnceLock::new(), attempt: Mutex::default() }
    }

    pub fn id(&self) -> TraceId {
        self.hop.context.trace_id
    }

    pub fn begin_attempt(&self, backend: usize) {
        *self.attempt.lock() = (backend, None);
    }

    /// Keeps what the owner needs to know of a failed attempt, and the client must not.
    pub fn set_reason(&self, reason: String) {
        self.attempt.lock().1 = Some(reason);
    }

    /// Records the failure for the rule's Service, or logs it if there is none. `text` is what the client is told.
    pub fn report_failure(
        &self,
        telemetry: &Telemetry,
        rule: &Rule,
        method: &Method,
        path: &str,
        text: &str,
    ) {
        let (backend, reason) = std::mem::take(&mut *self.attempt.lock());
        let reason = reason.map_or_else(|| text.to_owned(), |reason| format!("{text}: {reason}"));
        let line = failure_line(method.as_str(), path, &reason, self.id());
        let Some(service) = rule.backends.get(backend).and_then(|backend| backend.service.as_ref()) else {
            return tracing::info!(route = rule.route, "{line}");
        };
        let status = self.status.get().copied().unwrap_or_default();
        let record = RequestRecord {
            context: self.hop.context,
            parent: self.hop.parent,
            trigger: Trigger::Http(method_name(method)),
            path: truncated(path, MAX_PATH).to_owned(),
            status,
            period: Period::until_now(self.hop.started_at),
            failure: (status >= 500).then(|| Box::new(RequestFailure::new("gateway", &reason, ""))),
            wake_up: self.wake_up.get().copied(),
            ..RequestRecord::default()
        };
        telemetry.record_gateway_failure(&service.key.namespace, &service.key.name, record, &line);
    }

    pub fn route(&self) -> &str {
        &self.hop.route
    }

    /// For the record of a container in this process.
    pub fn arrival(&self) -> Arrival {
        Arrival {
            gateway: Some(self.hop.clone()),
            wake_up: self.wake_up.get().copied(),
            delivery_timeout: None,
        }
    }
}

impl Drop for RequestTrace<'_> {
    fn drop(&mut self) {
        if let Some(tracer) = self.tracer.filter(|_| self.hop.is_exported) {
            let status = self.status.take().unwrap_or_default();
            tracer.export(
                self.hop.context.trace_id,
                self.hop.spans(Timestamp::now(), status, self.wake_up.take()),
            );
        }
    }
}
