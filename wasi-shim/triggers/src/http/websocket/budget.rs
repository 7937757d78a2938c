//! Charges the buffers of a container's sockets to its memory.
//!
//! Clients decide how full these are, so together they get only a quarter of the limit. The first bytes of each buffer are
//! paid for with the socket: small messages still pass when other sockets have used up the quarter.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use naru_wasm_engine::{HeldMemory, MemoryAccount};
use tokio::time::{Sleep, sleep};

use super::fault::SocketFault;

/// The bytes of each buffer that [`SOCKET_BYTES`] covers.
const PREPAID: u64 = 4 << 10;
/// The charge for a socket, which has a decoder and a queue for each direction.
pub const SOCKET_BYTES: u64 = 4 * PREPAID;
/// How long a client may keep a buffer charged while the budget is nearly used up.
const MAX_STALL: Duration = Duration::from_secs(10);

pub struct BufferBudget {
    memory: Arc<MemoryAccount>,
    used: AtomicU64,
}

/// The charge for one buffer.
pub struct BufferCharge {
    budget: Arc<BufferBudget>,
    bytes: u64,
    held: HeldMemory,
}

/// Measures for how long a buffer has been charged.
#[derive(Default)]
pub struct StallTimer(Option<Pin<Box<Sleep>>>);

impl StallTimer {
    /// Ready if a buffer of `size` bytes must make way for other sockets.
    pub fn poll(&mut self, context: &mut Context<'_>, size: usize, budget: &BufferBudget) -> Poll<()> {
        if size as u64 <= PREPAID {
            self.0 = None;
            return Poll::Pending;
        }
        loop {
            ready!(self.0.get_or_insert_with(|| Box::pin(sleep(MAX_STALL))).as_mut().poll(context));
            self.0 = None;
            if budget.used.load(Relaxed) > budget.limit() / 4 * 3 {
                return Poll::Ready(());
            }
        }
    }
}

impl BufferBudget {
    pub fn new(memory: Arc<MemoryAccount>) -> Arc<Self> {
        Arc::new(Self { memory, used: AtomicU64::new(0) })
    }

    fn limit(&self) -> u64 {
        self.memory.limit() / 4
    }

    pub fn charge(self: &Arc<Self>) -> BufferCharge {
        BufferCharge { budget: self.clone(), bytes: 0, held: HeldMemory::empty(self.memory.clone()) }
    }
}

impl BufferCharge {
    pub fn grow_to(&mut self, size: usize) -> Result<(), SocketFault> {
        let more = (size as u64).saturating_sub(PREPAID + self.bytes);
        if more == 0 {
            return Ok(());
        }
        let used = &self.budget.used;
        if used.fetch_add(more, Relaxed) + more > self.budget.limit() || self.held.grow(more).is_err() {
            used.fetch_sub(more, Relaxed);
            return Err(SocketFault::OutOfMemory);
        }
        self.bytes += more;
        Ok(())
    }

    pub fn shrink_to(&mut self, size: usize) {
        let less = self.bytes.saturating_sub((size as u64).saturating_sub(PREPAID));
        if less > 0 {
            self.bytes -= less;
            self.held.shrink(less);
            self.budget.used.fetch_sub(less, Relaxed);
        }
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}
