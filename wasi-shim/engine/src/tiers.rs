//! Decides on which engine a container's next instance is created (see `pooled_engine`).
//!
//! A large service starts on the baseline engine, and moves when its optimized code is ready. Requests in flight finish on the
//! engine where they started.

use std::sync::{Arc, OnceLock};

use tokio::sync::{Notify, futures::Notified};

use crate::{
    compile::{EngineKind, LoadError, Module},
    demand::FileDemand,
    engine::Engine,
    instance::ContainerContext,
    limits::PoolShare,
};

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
    moved: Notify,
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
            moved: Notify::new(),
        }
    }

    /// The tier of the next instance.
    pub fn current(&self) -> &Arc<Tier> {
        self.optimized.get().unwrap_or(&self.first)
    }

    /// The module for the next instance.
    pub fn module(&self) -> &Arc<Module> {
        &self.current().module
    }

    /// The number of live instances on all engines.
    pub fn count_instances(&self) -> u64 {
        self.optimized
            .get()
            .into_iter()
            .chain([&self.first])
            .map(|tier| Arc::strong_count(tier) as u64 - 1)
            .sum()
    }

    /// Completes when the container moves to optimized code.
    pub fn moved(&self) -> Notified<'_> {
        self.moved.notified()
    }

    /// Starts to compile optimized code if the container runs on the baseline engine, and moves the container when it
    /// is ready.
    pub fn optimize(self: &Arc<Self>) {
        if self.module().engine.kind() != EngineKind::Baseline {
            return;
        }
        let (engine, module, tiers) = (self.engine.clone(), self.module().clone(), Arc::downgrade(self));
        let (code_source, namespace) = (self.code_source.clone(), self.context.namespace.clone());
        // Not aborted with the container, since others may wait for the same code.
        tokio::spawn(async move {
            let loaded = match code_source {
                Some(source) => {
                    // One call at a time for all containers with this module.
                    let _turn = module.code.cannot_optimize.lock().await;
                    source.load_next_tier(module.digest()).await
                }
                None => engine.load_next_tier(&module.code, &namespace, || tiers.strong_count() > 0).await,
            };
            // The container may have exited in the meantime.
            let Some(tiers) = tiers.upgrade() else { return };
            match loaded {
                Ok(None) => {}
                Ok(Some(module)) => {
                    let _ = tiers.optimized.set(Tier::new(module, &tiers.context));
                    tiers.moved.notify_waiters();
                    tracing::debug!(container = tiers.context.name, "moved to optimized code");
                }
                Err(error) => {
                    tracing::warn!(container = tiers.context.name, %error, "cannot compile faster code: the container stays on its engine");
                }
            }
        });
    }
}

/// Provides code to an engine that has no compiler, in a worker process.
#[async_trait::async_trait]
pub trait CodeSource: Send + Sync {
    /// As [`Engine::load_next_tier`], for the container's module with this digest.
    async fn load_next_tier(&self, digest: &str) -> Result<Option<Arc<Module>>, LoadError>;
}
