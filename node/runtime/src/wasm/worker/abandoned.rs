//! Requests whose clients have given up, and whose worker may hang.
//!
//! A worker records its requests itself, abandoned ones too. So these are only recorded here if it exits without another sign of
//! life.

use std::sync::Arc;

use http::Method;
use naru_records::{Period, RecordSink, RequestRecord, Timestamp, TraceContext, Trigger, method_name};
use parking_lot::Mutex;

/// The most requests that are kept for one worker.
const MAX_REQUESTS: usize = 4096;

/// The lock is held for single statements.
#[derive(Default)]
pub struct AbandonedRequests(Mutex<Vec<AbandonedRequest>>);

struct AbandonedRequest {
    sink: Arc<dyn RecordSink>,
    method: &'static str,
    period: Period,
}

/// A request that counts as abandoned if this is dropped before [`Self::finish`].
pub struct PendingRequest<'a> {
    abandoned: Option<&'a AbandonedRequests>,
    sink: &'a Arc<dyn RecordSink>,
    method: &'static str,
    start: Timestamp,
}

impl AbandonedRequests {
    pub fn begin<'a>(&'a self, sink: &'a Arc<dyn RecordSink>, method: &Method) -> PendingRequest<'a> {
        PendingRequest { abandoned: Some(self), sink, method: method_name(method), start: Timestamp::now() }
    }

    /// Leaves the requests to the worker, which is alive.
    pub fn forget(&self) {
        *self.0.lock() = Vec::new();
    }

    /// Records the requests without a status, because the worker has exited.
    pub fn record(&self) {
        let requests = std::mem::take(&mut *self.0.lock());
        for AbandonedRequest { sink, method, period } in requests {
            let (context, trigger) = (TraceContext::below(None, None), Trigger::Http(method));
            sink.record_request(RequestRecord { context, trigger, period, ..RequestRecord::default() });
        }
    }
}

impl PendingRequest<'_> {
    pub fn finish(mut self) {
        self.abandoned = None;
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        let Some(abandoned) = self.abandoned else { return };
        let mut requests = abandoned.0.lock();
        if requests.len() < MAX_REQUESTS {
            let period = Period::until_now(self.start);
            requests.push(AbandonedRequest { sink: self.sink.clone(), method: self.method, period });
        }
    }
}
