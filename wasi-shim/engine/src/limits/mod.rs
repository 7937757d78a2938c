//! The limits of a container, a namespace and a node: CPU time, memory, instance slots, descriptors and threads.
//!
//! - CPU time: `cpu_scheduler` decides when and where a guest runs, by the rules of `fair_queue` and `long_requests`.
//!   `epoch_ticker` interrupts guests, and `cpu_clock` measures them.
//! - Memory: `memory` is a container's account, and `memory_guard` protects the node. A request waits in `request_queue`
//!   until the memory that recent ones needed is free. That is an estimate, because a guest cannot be suspended when its
//!   memory grows: one that still finds none gets 503.
//! - Slots for instances (`instance_pool`), `descriptors`, and threads (`file_threads`).
//!
//! Invariant: whatever is taken is held by a value that returns it when dropped, so a killed guest leaves nothing behind.
//!
//! Not here: guests and modules. This directory depends on nothing else in the crate.

mod cpu_clock;
mod cpu_scheduler;
pub mod descriptors;
mod epoch_ticker;
mod fair_queue;
mod file_threads;
mod instance_pool;
mod long_requests;
mod memory;
mod memory_guard;
mod request_queue;
pub(crate) mod spare_pages;

pub use cpu_scheduler::{CpuAccount, CpuScheduler, FREE_TICKS, GuestRun, Metered};
pub use descriptors::{Descriptors, FileReservation, OpenFiles};
pub use file_threads::FileThreads;
pub use instance_pool::{InstancePermit, InstancePool, NoInstance, PoolShare, PoolShares};
pub(crate) use memory::Reservation;
pub use memory::{HeldMemory, MemoryAccount, MemoryMeter, OutOfMemory};
pub use memory_guard::{MemoryGuard, MemoryShortage};
pub use naru_tasks::event_loops::{self, EventLoops};
pub(crate) use request_queue::CallPass;
pub use request_queue::{Admission, CallDepth, RequestQueue, Turn};
