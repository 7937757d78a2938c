//! Priority and fairness for HTTP requests: takes seats before the work starts, and adds the headers that
//! name FlowSchema and priority level.

use std::{
    pin::pin,
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use http::{HeaderName, Response};
use naru_access::auth::{Attributes, User};
use naru_model::ApiError;

use super::{body::Body, open_requests::RequestSlot, request_memory::RequestCharge, state::ServerState};
use crate::fairness::{Permit, Schema};

const SCHEMA: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
const LEVEL: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");
/// The `Retry-After` of requests that are refused.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The FlowSchema of one request, and the seats that it holds.
#[derive(Default)]
pub struct RequestSeats {
    schema: Option<Arc<Schema>>,
    permit: Option<Permit>,
    /// The memory of the request, which it holds as long as its seats.
    pub charge: Option<RequestCharge>,
    /// Passes on to the response, or to an upgraded connection.
    pub slot: RequestSlot,
    /// The time that the request has spent in a queue.
    pub waited: Duration,
    /// Whether the request got no seat.
    pub is_refused: bool,
}

impl RequestSeats {
    /// Finds the request's FlowSchema, so that the response names it even if the request is refused before it takes a
    /// seat.
    pub fn classify(&mut self, state: &ServerState, user: &User, attributes: &Attributes<'_>) {
        self.schema = Some(state.fairness.classify(user, attributes));
    }

    /// Gives back the seats before the request ends.
    pub fn release(&mut self) {
        self.permit = None;
        self.charge = None;
    }

    /// Waits for `width` seats at the request's priority level; `path` is the request's URL path.
    pub async fn take(
        &mut self,
        state: &ServerState,
        user: &User,
        attributes: &Attributes<'_>,
        (width, path): (u32, &str),
    ) -> Result<(), ApiError> {
        let schema = self.schema.get_or_insert_with(|| state.fairness.classify(user, attributes));
        let mut seat = pin!(state.fairness.seat(schema, width, user, attributes, path));
        // Most requests get their seat at once, and need not read the clock.
        let permit = match futures::poll!(seat.as_mut()) {
            Poll::Ready(permit) => permit,
            Poll::Pending => {
                let queued = Instant::now();
                let permit = seat.await;
                self.waited += queued.elapsed();
                permit
            }
        };
        self.is_refused = permit.is_err();
        self.permit = Some(permit.map_err(|_| ApiError::TooManyRequests {
            message: "too many requests, please try again later".into(),
            retry_after: RETRY_AFTER,
        })?);
        if width > 1 {
            // A wide request keeps a core busy for a while, so requests that came earlier go first.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Adds the headers to the response and gives back the seats; for a list, only when it has been sent.
    pub fn end(self, mut response: Response<Body>, is_list: bool) -> Response<Body> {
        if let Some(schema) = &self.schema {
            let headers = response.headers_mut();
            headers.insert(SCHEMA, schema.uid.clone());
            headers.insert(LEVEL, schema.level.uid.clone());
        }
        match self.permit {
            Some(permit) if is_list => response.map(|body| body.with_guard(permit)),
            _ => response,
        }
    }
}
