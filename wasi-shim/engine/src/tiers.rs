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

use crate::{
    compile::{EngineKind, LoadError, Module, NextTier, Reuse},
    demand::FileDemand,
    engine::Engine,
    instance::ContainerContext,
    limits::PoolShare,
};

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
    /// With `None`, the engine compiles.
    code_source: Option<Arc<dyn CodeSource>>,
    context: Arc<ContainerContext>,
    _demand: FileDemand,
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
    pub fn new(
        engine: Engine,
        code_source: Option<Arc<dyn CodeSource>>,
        context: Arc<ContainerContext>,
        module: Arc<Module>,
    ) -> Self {
        Self {
            _demand: engine.demand(module.digest()),
            first: Tier::new(module, &context),
            engine,
            code_source,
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
        if self.module().engine.kind() == EngineKind::Baseline {
            self.move_to(NextTier::Optimized(reuse));
        }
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
        if self.may_move_to_standard() && !self.is_moving.swap(true, AcqRel) {
            self.move_to(NextTier::Standard);
        }
    }

    fn move_to(self: &Arc<Self>, tier: NextTier) {
        let (engine, module, tiers) = (self.engine.clone(), self.module().clone(), Arc::downgrade(self));
        let (code_source, namespace) = (self.code_source.clone(), self.context.namespace.clone());
        // Not aborted with the container, since others may wait for the same code.
        tokio::spawn(async move {
            let loaded = match code_source {
                Some(source) => {
                    // One call at a time for all containers with this module.
                    let _turn = module.code.cannot_optimize.lock().await;
                    source.load_next_tier(module.digest(), tier).await
                }
                None => {
                    engine.load_next_tier(&module.code, tier, &namespace, || tiers.strong_count() > 0).await
                }
            };
            // The container may have exited in the meantime.
            let Some(tiers) = tiers.upgrade() else { return };
            match loaded {
                Ok(None) => {}
                Ok(Some(module)) => {
                    let place = if tier == NextTier::Standard { &tiers.standard } else { &tiers.optimized };
                    let _ = place.set(Tier::new(module, &tiers.context));
                    tiers.moved.notify_waiters();
                    tracing::debug!(container = tiers.context.name, ?tier, "moved to other code");
                }
                Err(error) => {
                    tracing::warn!(container = tiers.context.name, ?tier, %error, "cannot compile faster code: the container stays on its engine");
                }
            }
        });
    }
}

/// Provides code to an engine that has no compiler, in a worker process.
#[async_trait::async_trait]
pub trait CodeSource: Send + Sync {
    /// As [`Engine::load_next_tier`], for the container's module with this digest.
    async fn load_next_tier(&self, digest: &str, tier: NextTier) -> Result<Option<Arc<Module>>, LoadError>;
}
