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

use crate::{ContainerContext, Engine, Module, Reuse, engine_kind::EngineKind, instance_pool::PoolShare};

/// The number of requests per CPU sample.
const SAMPLE: u64 = 64;
/// The average CPU time per request in nanoseconds from which on the standard engine is better. The per-request engine
/// saves about 50 µs per request, but computations take up to half as long again. Short requests remain well below
/// this, even if the host is busy and interrupts them.
const LONG: u64 = 500_000;
/// The number of consecutive samples above [`LONG`] after which a container moves to the standard engine. A single high
/// sample may be caused by other load, and there can be hundreds of samples per second.
const SAMPLES: u64 = 3;

/// A module on one engine, with the container's share of that engine's pool. Only [`ModuleTiers`] and each live instance
/// hold a reference.
pub struct Tier {
    pub module: Arc<Module>,
    pub share: PoolShare,
}

impl Tier {
    fn new(module: Arc<Module>, context: &ContainerContext) -> Arc<Self> {
        Arc::new(Self { share: context.pool_shares.of(module.engine.pool(), &context.namespace), module })
    }
}

pub struct ModuleTiers {
    engine: Engine,
    context: Arc<ContainerContext>,
    first: Arc<Tier>,
    /// Set if `first` is on the baseline engine and the optimized code is ready.
    optimized: OnceLock<Arc<Tier>>,
    standard: OnceLock<Arc<Tier>>,
    moved: Notify,
    is_moving: AtomicBool,
    /// The container's CPU time in nanoseconds at the last sample.
    cpu_at_last_sample: AtomicU64,
    /// The current number of consecutive samples above [`LONG`].
    long_samples: AtomicU64,
}

impl ModuleTiers {
    pub fn new(engine: Engine, context: Arc<ContainerContext>, module: Arc<Module>) -> Self {
        Self {
            first: Tier::new(module, &context),
            engine,
            context,
            optimized: OnceLock::new(),
            standard: OnceLock::new(),
            moved: Notify::new(),
            is_moving: AtomicBool::new(false),
            cpu_at_last_sample: AtomicU64::new(0),
            long_samples: AtomicU64::new(0),
        }
    }

    /// The tier of the next instance.
    pub fn current(&self) -> &Arc<Tier> {
        self.standard.get().or_else(|| self.optimized.get()).unwrap_or(&self.first)
    }

    /// The module for the next instance.
    pub fn module(&self) -> &Arc<Module> {
        &self.current().module
    }

    /// The number of live instances on all engines.
    pub fn count_instances(&self) -> u64 {
        let moved = [&self.optimized, &self.standard].into_iter().filter_map(OnceLock::get);
        moved.chain([&self.first]).map(|tier| Arc::strong_count(tier) as u64 - 1).sum()
    }

    /// Completes the next time the container moves to another engine.
    pub fn moved(&self) -> Notified<'_> {
        self.moved.notified()
    }

    fn may_move_to_standard(&self) -> bool {
        self.module().engine.kind() == EngineKind::PerRequest && !self.is_moving.load(Relaxed)
    }

    /// Starts to compile optimized code if the container runs on the baseline engine, and moves the container when it
    /// is ready.
    pub fn optimize(self: &Arc<Self>, reuse: Reuse) {
        let module = self.module().clone();
        if module.engine.kind() != EngineKind::Baseline {
            return;
        }
        let (engine, tiers) = (self.engine.clone(), Arc::downgrade(self));
        let namespace = self.context.namespace.clone();
        tokio::spawn(async move {
            // All containers with this module wait here, and only the first one compiles.
            let mut cannot_optimize = module.cannot_optimize.lock().await;
            // Versions that are replaced while they wait, as in `naru dev`, are never optimized.
            let turn = engine.turn_to_optimize(&namespace).await;
            if *cannot_optimize || tiers.strong_count() == 0 {
                return;
            }
            let optimized = engine.load_optimized(&module, reuse, &namespace).await;
            *cannot_optimize = optimized.is_err();
            drop((turn, cannot_optimize));
            // The container may have exited in the meantime.
            let Some(tiers) = tiers.upgrade() else { return };
            match optimized {
                Ok(module) => {
                    let _ = tiers.optimized.set(Tier::new(module, &tiers.context));
                    tiers.moved.notify_waiters();
                    tracing::debug!(container = tiers.context.name, "moved to optimized code");
                }
                Err(error) => {
                    tracing::warn!(container = tiers.context.name, %error, "cannot optimize the code: the container stays on slower code");
                }
            }
        });
    }

    /// Measures CPU time. Must be called at the start of each request, with the number of requests before it.
    pub fn sample_cpu(self: &Arc<Self>, count: u64) {
        if count % SAMPLE == SAMPLE - 1 && self.may_move_to_standard() {
            let used = u64::try_from(self.context.cpu.used().as_nanos()).unwrap_or(u64::MAX);
            let before = self.cpu_at_last_sample.swap(used, Relaxed);
            if used.saturating_sub(before) / SAMPLE <= LONG {
                self.long_samples.store(0, Relaxed);
            } else if self.long_samples.fetch_add(1, Relaxed) + 1 >= SAMPLES {
                self.move_to_standard();
            }
        }
    }

    /// Moves a container from the per-request engine to the standard engine. Does not wait for that.
    pub fn move_to_standard(self: &Arc<Self>) {
        if !self.may_move_to_standard() || self.is_moving.swap(true, AcqRel) {
            return;
        }
        let tiers = self.clone();
        tokio::spawn(async move {
            match tiers.engine.load_standard(tiers.module(), &tiers.context.namespace).await {
                Ok(module) => {
                    let _ = tiers.standard.set(Tier::new(module, &tiers.context));
                    tiers.moved.notify_waiters();
                    tracing::debug!(
                        container = tiers.context.name,
                        "moved to the standard engine, as its requests compute for long or are many"
                    );
                }
                // The container stays on its engine.
                Err(error) => {
                    tracing::warn!(container = tiers.context.name, %error, "cannot compile for the standard engine: the container stays on the per-request engine");
                }
            }
        });
    }
}
