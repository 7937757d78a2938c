//! The queue in which a container's requests wait for memory, or for their turn under its limit of concurrency.
//!
//! A new instance is only made if the memory that it will probably need is free (see `memory`). So a burst of requests
//! waits here instead of taking the memory that those in flight are about to use.
//!
//! Calls between the container's components wait, too, but ahead of all requests: their callers hold memory meanwhile. Since
//! callers may hold all of it, one call of each depth has a [`CallPass`], with which it uses the headroom. So the deepest call
//! that waits never waits for a caller.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use naru_wasm_settings::RequestLimits;
use tokio::{
    sync::{Mutex, OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    instance_pool::NoInstance,
    memory::{MemoryAccount, Reservation},
};

/// The most requests of one container that wait for the same resource.
const MAX_WAITING: usize = 1024;
const MAX_WAIT: Duration = Duration::from_secs(10);
/// How often the first request in the queue looks for memory whose release is not announced: that of the host, that of
/// idle instances, or a raised limit.
const RECHECK: Duration = Duration::from_millis(100);
/// How long memory is short before unused reservations expire.
const EXPIRE_AFTER: Duration = Duration::from_secs(1);
/// The longest chain of calls between components for which there is headroom. Deeper calls do not wait.
const MAX_DEPTH: u8 = 4;

type DropIdleInstances = Box<dyn Fn() + Send + Sync>;

pub struct RequestQueue {
    /// `None` without a limit of concurrency.
    turns: Option<Arc<Semaphore>>,
    waiting_for_turn: AtomicUsize,
    /// Held by the first request that waits for memory. The others get it in order.
    first: Mutex<Option<Shortage>>,
    waiting_for_memory: AtomicUsize,
    waiting_for_slots: AtomicUsize,
    /// As `first`, for calls.
    first_call: Mutex<Option<Shortage>>,
    waiting_calls: AtomicUsize,
    /// One permit for each depth. Created for the first call that waits.
    passes: OnceLock<[Arc<Semaphore>; MAX_DEPTH as usize]>,
    /// One for each component that reuses instances.
    idle: parking_lot::Mutex<Vec<DropIdleInstances>>,
}

/// The way in which a request gets the memory for its instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Queued,
    /// It comes from a component of the same container, and waits only behind other such calls.
    Call(CallDepth),
    /// It uses the headroom that the queue leaves.
    Immediate,
}

/// From 1 to [`MAX_DEPTH`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallDepth(u8);

/// The right of one call to an instance beyond the container's capacity. Returned when dropped.
pub(crate) struct CallPass {
    _permit: Option<OwnedSemaphorePermit>,
}

/// A request's place under the limit of concurrency. Returned when dropped.
pub struct Turn {
    _permit: Option<OwnedSemaphorePermit>,
}

/// The time during which requests have found no memory.
#[derive(Clone, Copy)]
struct Shortage {
    since: Instant,
    last_seen: Instant,
}

/// Counts a waiting request until it is dropped.
pub(crate) struct Waiting<'a>(&'a AtomicUsize);

impl Admission {
    /// The admission of a request for which `depth` components of the same container wait.
    pub fn at_depth(depth: u8) -> Self {
        match depth {
            0 => Self::Queued,
            1..=MAX_DEPTH => Self::Call(CallDepth(depth)),
            _ => Self::Immediate,
        }
    }
}

impl RequestQueue {
    pub(crate) fn new(limits: RequestLimits) -> Self {
        Self {
            turns: limits.concurrency.map(|limit| Arc::new(Semaphore::new(limit.get() as usize))),
            waiting_for_turn: AtomicUsize::new(0),
            first: Mutex::default(),
            waiting_for_memory: AtomicUsize::new(0),
            waiting_for_slots: AtomicUsize::new(0),
            first_call: Mutex::default(),
            waiting_calls: AtomicUsize::new(0),
            passes: OnceLock::new(),
            idle: parking_lot::Mutex::default(),
        }
    }

    /// Waits until fewer requests are in flight than the container's limit.
    ///
    /// # Errors
    /// The queue is full, or the request has waited too long.
    pub async fn turn(&self) -> Result<Turn, NoInstance> {
        let Some(turns) = &self.turns else { return Ok(Turn { _permit: None }) };
        let _waiting = Waiting::join(&self.waiting_for_turn)?;
        let permit = timeout(MAX_WAIT, turns.clone().acquire_owned()).await.ok().and_then(Result::ok);
        Ok(Turn { _permit: Some(permit.ok_or(NoInstance::ConcurrencyLimit)?) })
    }

    /// Reserves memory for another instance, unless the request would have to wait for it.
    pub(crate) fn try_reserve(
        &self,
        memory: &Arc<MemoryAccount>,
        admission: Admission,
    ) -> Option<Reservation> {
        let is_behind_others = match admission {
            Admission::Queued => self.is_short_of_memory(),
            Admission::Call(CallDepth(depth)) => {
                memory.record_call(depth);
                self.has_waiting_calls()
            }
            Admission::Immediate => return Some(memory.reserve()),
        };
        if is_behind_others { None } else { memory.try_reserve() }
    }

    /// Waits until `memory` has capacity for another instance.
    ///
    /// # Errors
    /// As [`Self::turn`].
    pub(crate) async fn reserve(&self, memory: &Arc<MemoryAccount>) -> Result<Reservation, NoInstance> {
        if let Some(reservation) = self.try_reserve(memory, Admission::Queued) {
            return Ok(reservation);
        }
        let _waiting = Waiting::join(&self.waiting_for_memory)?;
        let reserved = async {
            let mut shortage = self.first.lock().await;
            loop {
                if !self.has_waiting_calls()
                    && let Some(reservation) = memory.try_reserve()
                {
                    return reservation;
                }
                self.reclaim(memory, &mut shortage);
                let _ = timeout(RECHECK, memory.released()).await;
            }
        };
        // Boxed, so that the future of a request that does not wait stays small.
        Box::pin(timeout(MAX_WAIT, reserved)).await.map_err(|_| NoInstance::MemoryInUse)
    }

    /// As [`Self::reserve`], for a call. Where a request would be refused, the call takes its chance: its caller has done
    /// some of its work.
    pub(crate) async fn reserve_for_call(
        &self,
        memory: &Arc<MemoryAccount>,
        depth: CallDepth,
    ) -> Reservation {
        if let Some(reservation) = self.try_reserve(memory, Admission::Call(depth)) {
            return reservation;
        }
        let Ok(_waiting) = Waiting::join(&self.waiting_calls) else { return memory.reserve() };
        let reserved = async {
            let mut shortage = self.first_call.lock().await;
            loop {
                if let Some(reservation) = memory.try_reserve() {
                    return reservation;
                }
                self.reclaim(memory, &mut shortage);
                let _ = timeout(RECHECK, memory.released_for_call()).await;
            }
        };
        timeout(MAX_WAIT, reserved).await.unwrap_or_else(|_| memory.reserve())
    }

    /// Waits until no other call of this depth has the pass.
    pub(crate) async fn pass(&self, depth: CallDepth) -> CallPass {
        let passes = self.passes.get_or_init(|| std::array::from_fn(|_| Arc::new(Semaphore::new(1))));
        CallPass { _permit: passes[usize::from(depth.0) - 1].clone().acquire_owned().await.ok() }
    }

    /// Drops idle instances, and expires reservations if the shortage lasts.
    fn reclaim(&self, memory: &MemoryAccount, shortage: &mut Option<Shortage>) {
        self.idle.lock().iter().for_each(|drop_instances| drop_instances());
        let now = Instant::now();
        let ongoing = shortage.filter(|shortage| now - shortage.last_seen < EXPIRE_AFTER);
        let mut since = ongoing.map_or(now, |shortage| shortage.since);
        if now - since >= EXPIRE_AFTER {
            memory.expire_reservations();
            since = now;
        }
        *shortage = Some(Shortage { since, last_seen: now });
    }

    /// Counts a request that waits for a place in the instance pool.
    pub(crate) fn count_waiting_for_slots(&self) -> Waiting<'_> {
        self.waiting_for_slots.fetch_add(1, SeqCst);
        Waiting(&self.waiting_for_slots)
    }

    /// Whether requests wait for memory, for the instance pool or for their turn.
    pub fn has_waiting(&self) -> bool {
        self.is_short_of_memory()
            || self.waiting_for_slots.load(SeqCst) + self.waiting_for_turn.load(SeqCst) > 0
    }

    /// Whether requests or calls wait for memory.
    pub(crate) fn is_short_of_memory(&self) -> bool {
        self.waiting_for_memory.load(SeqCst) > 0 || self.has_waiting_calls()
    }

    fn has_waiting_calls(&self) -> bool {
        self.waiting_calls.load(SeqCst) > 0
    }

    /// Registers idle instances that give up their memory for waiting requests.
    pub(crate) fn add_idle(&self, drop_instances: impl Fn() + Send + Sync + 'static) {
        self.idle.lock().push(Box::new(drop_instances));
    }
}

impl<'a> Waiting<'a> {
    fn join(count: &'a AtomicUsize) -> Result<Self, NoInstance> {
        let waiting = Self(count);
        if count.fetch_add(1, SeqCst) < MAX_WAITING { Ok(waiting) } else { Err(NoInstance::QueueFull) }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_bounded_number_of_requests_waits_for_memory_in_order() {
        let (queue, memory) = (RequestQueue::new(RequestLimits::default()), Arc::new(MemoryAccount::new(1)));
        let held = queue.reserve(&memory).await.expect("the first instance never waits");
        let mut waiting: Vec<_> = (0..MAX_WAITING).map(|_| Box::pin(queue.reserve(&memory))).collect();
        assert!(waiting.iter_mut().all(|request| request.now_or_never().is_none()));
        assert_eq!(queue.reserve(&memory).await.err(), Some(NoInstance::QueueFull));
        drop(held);
        assert!((&mut waiting[1]).now_or_never().is_none());
        assert!(waiting.remove(0).await.is_ok());
        waiting.clear();
        assert!(!queue.is_short_of_memory());
    }

    #[tokio::test]
    async fn a_call_gets_memory_before_earlier_requests_and_callers_leave_some_for_it() {
        // Each instance is expected to need 4 MiB.
        let (queue, memory) =
            (RequestQueue::new(RequestLimits::default()), Arc::new(MemoryAccount::new(32 << 20)));
        let fill =
            || std::iter::from_fn(|| queue.try_reserve(&memory, Admission::Queued)).collect::<Vec<_>>();
        let mut callers = fill();
        assert_eq!(callers.len(), 7);
        let mut request = Box::pin(queue.reserve(&memory));
        let mut call = Box::pin(queue.reserve_for_call(&memory, CallDepth(1)));
        assert!((&mut request).now_or_never().is_none() && (&mut call).now_or_never().is_none());
        callers.truncate(5);
        assert!((&mut request).now_or_never().is_none());
        drop(call.await);
        drop(request.await.unwrap());
        callers.clear();
        assert_eq!(fill().len(), 6);
    }

    #[tokio::test]
    async fn one_call_of_each_depth_has_a_pass() {
        let queue = RequestQueue::new(RequestLimits::default());
        let first = queue.pass(CallDepth(1)).await;
        assert!(queue.pass(CallDepth(1)).now_or_never().is_none());
        assert!(queue.pass(CallDepth(MAX_DEPTH)).now_or_never().is_some());
        drop(first);
        assert!(queue.pass(CallDepth(1)).now_or_never().is_some());
        assert_eq!(Admission::at_depth(MAX_DEPTH + 1), Admission::Immediate);
    }
}
