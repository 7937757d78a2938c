//! Keeps clients that send or read slowly from holding a container's instances.
//!
//! - A body with a small declared length arrives before its request joins any queue.
//! - Any other body needs a slot until it has arrived. While it waits for one, its beginning is read ahead, so a short body
//!   needs none. A free slot is taken at once: a duplex stream may send nothing before it has a response.
//! - A slow client is evicted only if another request needs its place.
//!
//! **Invariant:** there are slots for half of the container's instances.
//! Not here: limits for each client address, which only gateways know.

mod buffers;
mod downloads;
mod slots;
mod upload;

use std::{
    future::{pending, poll_fn},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::Poll,
    time::Duration,
};

use buffers::{BufferCharge, Buffers};
use downloads::Downloads;
use http::Response;
use http_body::Body as _;
use naru_wasm_engine::{HttpBody, InstanceSource};
use slots::Slots;
use tokio::time::{Instant, sleep, timeout};
use upload::{MAX_LAG, UploadError};
pub use upload::{Upload, UploadSlot};

use crate::lifecycle::Lifecycle;

/// The time for the part of a body that is read ahead.
const READ_TIMEOUT: Duration = Duration::from_mins(1);
const SLOT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the first upload of a queue looks for a higher limit, and for slow holders. Only a freed slot is announced.
const RECHECK: Duration = Duration::from_millis(10);
const EVICTION_INTERVAL: Duration = Duration::from_millis(100);
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);

pub struct SlowClients {
    container: Arc<Lifecycle>,
    buffers: Buffers,
    slots: Slots,
    /// One for each [`Priority`], held by its first upload. The others get it in order.
    queues: [tokio::sync::Mutex<()>; 3],
    downloads: Downloads,
    is_sweeping: AtomicBool,
}

/// The claim of a waiting upload to a slot, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Priority {
    /// Its client is expected to send more without a response. It evicts nobody.
    Buffering,
    /// It may be a duplex stream that waits for the response. It evicts no other stream.
    UnknownLength,
    BufferFull,
}

impl SlowClients {
    pub fn new(container: Arc<Lifecycle>) -> Arc<Self> {
        let (buffers, slots, queues, downloads, is_sweeping) = Default::default();
        Arc::new(Self { container, buffers, slots, queues, downloads, is_sweeping })
    }

    /// Waits until the upload has arrived or has a slot. Never returns if it is refused: [`Upload::supervise`] reports that.
    ///
    /// `join` may give the request to an instance that has a slot already. Its value is then returned, and the caller
    /// must give the upload that slot in place of its own.
    pub async fn admit<T>(
        self: &Arc<Self>,
        upload: &Arc<Upload>,
        join: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        match self.try_admit(upload, join).await {
            Ok(joined) => joined,
            Err(error) => {
                upload.abort(error);
                pending().await
            }
        }
    }

    async fn try_admit<T>(
        self: &Arc<Self>,
        upload: &Arc<Upload>,
        mut join: impl FnMut() -> Option<T>,
    ) -> Result<Option<T>, UploadError> {
        let mut charge = BufferCharge::new(&self.buffers);
        let read_ahead = poll_fn(|context| {
            let read = upload.poll_read_ahead(context);
            if !upload.is_finished()
                && let Err(error) = charge.update(upload, &self.container.context.memory)
            {
                return Poll::Ready(Err(error));
            }
            read
        });
        let (priority, time, error) = if upload.may_be_duplex {
            (Priority::UnknownLength, SLOT_TIMEOUT, UploadError::TooMany)
        } else {
            (Priority::Buffering, READ_TIMEOUT, UploadError::TooSlow)
        };
        let may_stream = !upload.is_small() && !upload.is_finished();
        tokio::select! {
            biased;
            // This comes first, because reading sends `100 Continue`, which the guest may not want.
            joined = self.wait_for_slot(upload, priority, &mut join), if may_stream => return Ok(joined),
            read = timeout(time, read_ahead) => read.unwrap_or(Err(error))?,
        }
        if upload.is_finished() {
            return Ok(None);
        }
        let waiting = self.wait_for_slot(upload, Priority::BufferFull, &mut join);
        timeout(SLOT_TIMEOUT, waiting).await.map_err(|_| UploadError::TooMany)
    }

    async fn wait_for_slot<T>(
        self: &Arc<Self>,
        upload: &Arc<Upload>,
        priority: Priority,
        join: &mut impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let since = Instant::now();
        let _first = self.queues[priority as usize].lock().await;
        let mut next_eviction = since + RECHECK;
        loop {
            let freed = self.slots.freed();
            if self.queues[priority as usize + 1..].iter().all(|stronger| stronger.try_lock().is_ok()) {
                let own = self.slots.try_take(self.max_slots()).map(|slot| (None, slot));
                // Most bodies end within the first interval, and then need not share an instance.
                let shared = || {
                    (since.elapsed() >= RECHECK)
                        .then(&mut *join)?
                        .map(|joined| (Some(joined), self.slots.force()))
                };
                if let Some((joined, slot)) = own.or_else(shared) {
                    self.slots.assign(slot, upload);
                    self.start_sweeping();
                    return joined;
                }
                if priority != Priority::Buffering && Instant::now() >= next_eviction {
                    // After this time, any stalled holder that is younger than the streams has become slow, too.
                    let includes_streams = priority == Priority::BufferFull && since.elapsed() > MAX_LAG;
                    next_eviction = Instant::now() + EVICTION_INTERVAL;
                    if self.slots.evict(includes_streams) {
                        continue;
                    }
                }
            }
            let _ = timeout(RECHECK, freed).await;
        }
    }

    fn max_slots(&self) -> usize {
        let capacity = self.container.sources.iter().map(InstanceSource::capacity).min();
        (capacity.unwrap_or_default() as usize / 2).max(1)
    }

    /// Lets the response be cut off if its client stalls while other requests wait.
    pub fn watch(self: &Arc<Self>, response: Response<HttpBody>) -> Response<HttpBody> {
        // A body has an exact size once its guest has written all of it.
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        let clients = self.clone();
        downloads::watch(response, move |download| {
            clients.downloads.add(download);
            clients.start_sweeping();
        })
    }

    fn start_sweeping(self: &Arc<Self>) {
        if !self.is_sweeping.swap(true, SeqCst) {
            tokio::spawn(self.container.killed.clone().run_until_cancelled_owned(self.clone().sweep()));
        }
    }

    /// Frees instances for requests that wait. Runs while there are slots in use or long responses.
    async fn sweep(self: Arc<Self>) {
        let mut was_short = false;
        loop {
            sleep(SWEEP_INTERVAL).await;
            self.slots.release_finished();
            let is_short = self.container.context.queue.has_waiting();
            if is_short && was_short {
                self.evict_excess();
            }
            was_short = is_short;
            // Cleared before the check, so that a transfer which begins just now is not missed.
            self.is_sweeping.store(false, SeqCst);
            if self.slots.used() + self.downloads.prune() == 0 || self.is_sweeping.swap(true, SeqCst) {
                return;
            }
        }
    }

    fn evict_excess(&self) {
        let max_slots = self.max_slots();
        // The limit falls if instances grow.
        while self.slots.used() > max_slots && self.slots.evict(true) {}
        let count = self.downloads.cut_off_stalled(max_slots / 2);
        if count > 0 {
            let reason = "their clients had stopped reading, and other requests need the instances";
            self.container.context.log_line(&format!("{count} responses were cut off: {reason}"));
        }
    }
}
