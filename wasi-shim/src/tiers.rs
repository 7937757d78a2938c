//! Decides on which engine a container's next instance is created (see `pooled_engine`).
//!
//! - A large service starts on the baseline engine, and moves when its optimized code is ready.
//! - A container that uses a new instance for each request starts on the per-request engine. It moves to the standard
//!   engine if its requests compute for long, or if it needs more instances at the same time than it can have there.
//!
//! A container never moves back. Requests in flight finish on the engine where they started.

use std::sync::{
    Arc, OnceLock,
    atomic::{
        AtomicBool, AtomicU64,
        Ordering::{AcqRel, Relaxed},
    },
};

use tokio::sync::{Notify, futures::Notified};

use crate::{Module, container::ContainerState, instances::Instances, pooled_engine::EngineKind};

/// The number of requests per CPU sample.
const SAMPLE: u64 = 64;
/// The average CPU time per request in nanoseconds from which on the standard engine is better. The per-request engine
/// saves about 50 µs per request, but computations take up to half as long again. Short requests remain well below
/// this, even if the host is busy and interrupts them.
const LONG: u64 = 500_000;
/// The number of consecutive samples above [`LONG`] after which a container moves to the standard engine. A single high
/// sample may be caused by other load, and there can be hundreds of samples per second.
const SAMPLES: u64 = 3;

pub struct ModuleTiers {
    first: Arc<Instances>,
    /// Set if `first` is on the baseline engine and the optimized code is ready.
    optimized: OnceLock<Arc<Instances>>,
    standard: OnceLock<Arc<Instances>>,
    moved: Notify,
    is_moving: AtomicBool,
    /// The container's CPU time in nanoseconds at the last sample.
    cpu_at_last_sample: AtomicU64,
    /// The current number of consecutive samples above [`LONG`].
    long_samples: AtomicU64,
}

impl ModuleTiers {
    pub fn new(first: Arc<Instances>) -> Self {
        Self {
            first,
            optimized: OnceLock::new(),
            standard: OnceLock::new(),
            moved: Notify::new(),
            is_moving: AtomicBool::new(false),
            cpu_at_last_sample: AtomicU64::new(0),
            long_samples: AtomicU64::new(0),
        }
    }

    /// The module for the next instance, and the container's permits for it.
    pub fn instances(&self) -> &Arc<Instances> {
        self.standard.get().or_else(|| self.optimized.get()).unwrap_or(&self.first)
    }

    /// The module for the next instance.
    pub fn module(&self) -> &Arc<Module> {
        self.instances().module()
    }

    /// The number of live instances on all engines.
    pub fn count_instances(&self) -> u64 {
        let moved = [&self.optimized, &self.standard].into_iter().filter_map(OnceLock::get);
        moved.chain([&self.first]).map(|instances| instances.count()).sum()
    }

    /// Completes the next time the container moves to another engine.
    pub fn moved(&self) -> Notified<'_> {
        self.moved.notified()
    }

    fn may_move_to_standard(&self) -> bool {
        self.module().engine.kind() == EngineKind::PerRequest && !self.is_moving.load(Relaxed)
    }
}

impl ContainerState {
    /// Starts to compile optimized code if the container runs on the baseline engine, and moves the container when it
    /// is ready.
    pub fn optimize(self: &Arc<Self>) {
        let module = self.tiers.module().clone();
        if module.engine.kind() != EngineKind::Baseline {
            return;
        }
        let (engine, reuse, container) = (self.engine.clone(), self.reuse, Arc::downgrade(self));
        tokio::spawn(async move {
            // All containers with this module wait here, and only the first one compiles.
            let mut cannot_optimize = module.cannot_optimize().lock().await;
            if *cannot_optimize || container.strong_count() == 0 {
                return;
            }
            let optimized = engine.load_optimized(&module, reuse).await;
            *cannot_optimize = optimized.is_err();
            drop(cannot_optimize);
            // The container may have exited in the meantime.
            let Some(container) = container.upgrade() else { return };
            match optimized {
                Ok(module) => {
                    let _ = container.tiers.optimized.set(Arc::new(Instances::new(module)));
                    container.tiers.moved.notify_waiters();
                    tracing::debug!(container = container.name, "moved to optimized code");
                }
                Err(error) => {
                    tracing::warn!(container = container.name, %error, "cannot optimize the code: the container stays on slower code");
                }
            }
        });
    }

    /// Measures CPU time. Must be called at the start of each request, with the number of requests before it.
    pub fn sample_cpu(self: &Arc<Self>, count: u64) {
        if count % SAMPLE == SAMPLE - 1 && self.tiers.may_move_to_standard() {
            let used = u64::try_from(self.environment.cpu.used().as_nanos()).unwrap_or(u64::MAX);
            let before = self.tiers.cpu_at_last_sample.swap(used, Relaxed);
            if used.saturating_sub(before) / SAMPLE <= LONG {
                self.tiers.long_samples.store(0, Relaxed);
            } else if self.tiers.long_samples.fetch_add(1, Relaxed) + 1 >= SAMPLES {
                self.move_to_standard();
            }
        }
    }

    /// Moves a container from the per-request engine to the standard engine. Does not wait for that.
    pub fn move_to_standard(self: &Arc<Self>) {
        if !self.tiers.may_move_to_standard() || self.tiers.is_moving.swap(true, AcqRel) {
            return;
        }
        let container = self.clone();
        tokio::spawn(async move {
            match container.engine.load_standard(container.tiers.module()).await {
                Ok(module) => {
                    let _ = container.tiers.standard.set(Arc::new(Instances::new(module)));
                    container.tiers.moved.notify_waiters();
                    tracing::debug!(
                        container = container.name,
                        "moved to the standard engine, as its requests compute for long or are many"
                    );
                }
                // The container stays on its engine.
                Err(error) => {
                    tracing::warn!(container = container.name, %error, "cannot compile for the standard engine: the container stays on the per-request engine");
                }
            }
        });
    }
}
