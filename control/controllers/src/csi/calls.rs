//! Calls to drivers. An effect in a plan makes the call, and the response is kept here for the object's next reconcile.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use naru_apimachinery::other_servers::{DriverCall, StorageDrivers};
use naru_csi::{Call, CallError, Code, v1::GetCapacityRequest};
use naru_tasks::BackoffSchedule;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;

use super::{nonsense, service::Service};
use crate::{
    common::until,
    framework::{Effect, Plan, Write},
};

const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(1), Duration::from_mins(5));
/// The maximum number of concurrent calls per method and driver, so that a driver that hangs cannot occupy all workers
/// of a controller.
const CALLS_PER_DRIVER: usize = 16;
const SLOT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The age at which a response is dropped if it was never collected, because its object was deleted.
const FORGET_AFTER: SignedDuration = SignedDuration::from_hours(1);

/// The state of a call to a CSI driver.
pub enum Progress<T> {
    /// The call was added to the plan, or the plan waits until it may be retried.
    Waiting,
    Done(T),
    /// The call has just failed, and will be retried. The plan should report the error.
    Failed(CallError),
}

/// The last response to each call, by its method and the uid of the object that it is for.
pub struct Calls {
    drivers: Arc<dyn StorageDrivers>,
    clock: fn() -> Timestamp,
    /// The lock is held only briefly.
    responses: Mutex<HashMap<String, LastResponse>>,
    /// Concurrency slots by method and driver, with a reference for each call that is planned or in flight. Locked
    /// briefly.
    slots: Mutex<HashMap<String, Arc<()>>>,
}

struct LastResponse {
    request: Vec<u8>,
    at: Timestamp,
    response: Result<Bytes, CallError>,
    /// The number of failures in a row.
    failures: u32,
    is_reported: bool,
}

impl LastResponse {
    fn retry_at(&self) -> Timestamp {
        self.at + BACKOFF.after_failures(self.failures)
    }
}

impl Calls {
    pub fn new(drivers: Arc<dyn StorageDrivers>, clock: fn() -> Timestamp) -> Arc<Self> {
        Arc::new(Self { drivers, clock, responses: Mutex::default(), slots: Mutex::default() })
    }

    /// A permit to call the driver. `None` if too many calls are in flight.
    fn slot(&self, path: &str, driver: &str) -> Option<Arc<()>> {
        if path == GetCapacityRequest::PATH {
            return Some(Arc::default()); // A single worker queries all topologies at once.
        }
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        let slot = slots.entry(format!("{path} {driver}")).or_default();
        (Arc::strong_count(slot) <= CALLS_PER_DRIVER).then(|| slot.clone())
    }

    fn responses(&self) -> MutexGuard<'_, HashMap<String, LastResponse>> {
        self.responses.lock()
    }

    /// Returns the response to this request, or adds the call to the plan if there is none. A response is returned only
    /// once: a caller that could not use it calls the driver again.
    pub fn call<C: Call>(
        self: &Arc<Self>,
        uid: &str,
        service: &Service,
        request: &C,
        now: Timestamp,
        plan: &mut Plan,
    ) -> Progress<C::Response> {
        let id = format!("{} {uid}", C::PATH);
        let request = request.encode_to_vec();
        let mut responses = self.responses();
        if let Some(known) = responses.get_mut(&id).filter(|known| known.request == request) {
            match &known.response {
                Ok(response) => {
                    let response =
                        C::Response::decode(response.clone()).expect("its effect has decoded it, too");
                    responses.remove(&id);
                    return Progress::Done(response);
                }
                Err(error) if known.retry_at() > now => {
                    plan.requeue_after(until(known.retry_at(), now));
                    if std::mem::replace(&mut known.is_reported, true) {
                        return Progress::Waiting;
                    }
                    return Progress::Failed(error.clone());
                }
                Err(_) => (),
            }
        }
        drop(responses);
        let Some(slot) = self.slot(C::PATH, &service.driver) else {
            plan.requeue_after(SLOT_POLL_INTERVAL);
            return Progress::Waiting;
        };
        let method = C::PATH.rsplit('/').next().expect("a path has parts");
        let (calls, service, check) = (self.clone(), service.clone(), check::<C>);
        let effect = CallDriver { calls, id, service, method, request, check, _slot: slot };
        plan.then([Write::effect(effect)]);
        plan.requeue_after(Duration::ZERO);
        Progress::Waiting
    }

    fn keep(&self, id: &str, request: Vec<u8>, response: Result<Bytes, CallError>) {
        let at = (self.clock)();
        let mut responses = self.responses();
        responses.retain(|_, known| at.duration_since(known.at) < FORGET_AFTER);
        let before =
            responses.get(id).filter(|known| known.request == request).map_or(0, |known| known.failures);
        let failures = if response.is_ok() { 0 } else { before + 1 };
        responses.insert(id.into(), LastResponse { request, at, response, failures, is_reported: false });
    }
}

/// Turns a response that cannot be decoded into a failure, which gets the same back-off as any other.
fn check<C: Call>(response: Bytes) -> Result<Bytes, CallError> {
    match C::Response::decode(response.clone()) {
        Ok(_) => Ok(response),
        Err(error) => Err(nonsense(&format!("the driver's response cannot be read: {error}"))),
    }
}

struct CallDriver {
    calls: Arc<Calls>,
    id: String,
    service: Service,
    method: &'static str,
    request: Vec<u8>,
    check: fn(Bytes) -> Result<Bytes, CallError>,
    /// The call's permit, released when the plan is carried out or dropped.
    _slot: Arc<()>,
}

impl fmt::Debug for CallDriver {
    /// Omits the request, which may contain secrets.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CallDriver").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Effect for CallDriver {
    fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Service { node, driver, timeout, .. } = &self.service;
            let (method, request) = (self.method, self.request.clone());
            let call = DriverCall { node, driver, method, request, limit: *timeout };
            let response = self.calls.drivers.call(call).await;
            let response =
                response.map_err(|failure| CallError::new(Code::from(failure.code), &failure.message));
            self.calls.keep(&self.id, self.request.clone(), response.and_then(self.check));
        })
    }
}
