//! An instance in the hands of a trigger.

use std::{any::Any, sync::Arc};

use naru_records::Recording;
use wasmtime::{
    Store,
    component::{ComponentNamedList, Lift, Lower, TypedFunc},
};

use crate::{
    compile::{LinkedCode, ModuleKind},
    instance::{Environment, Guest},
    limits::{CallPass, GuestRun, InstancePermit},
    tiers::Tier,
    warm_queue::Use,
};

/// A store with its place in the instance pool. Dropping it destroys the instance.
///
/// The methods that run guest code must be polled inside [`Metered`](crate::Metered).
pub struct Lease {
    pub store: Store<Guest>,
    /// The number of calls that the instance may still take.
    pub calls_left: u32,
    pub(crate) tier: Arc<Tier>,
    /// `None` if no requests wait for instances of this source.
    pub(crate) current_use: Option<Use>,
    /// The `TypedFunc` of the entry point, once the component is instantiated.
    entry_point: Option<Box<dyn Any + Send>>,
    _permit: InstancePermit,
    /// Last, so that the next call with this pass finds the memory and the slots free.
    pub(crate) pass: Option<CallPass>,
}

impl Lease {
    pub(crate) fn new(
        tier: &Arc<Tier>,
        permit: InstancePermit,
        environment: &Arc<Environment>,
        run: Arc<GuestRun>,
        calls_left: u32,
    ) -> Self {
        let store = Guest::store(tier.module.engine.wasmtime(), environment, run);
        Self {
            store,
            calls_left,
            tier: tier.clone(),
            current_use: None,
            entry_point: None,
            _permit: permit,
            pass: None,
        }
    }

    /// The scheduling state of the instance.
    pub fn run(&self) -> Arc<GuestRun> {
        self.store.data().run().clone()
    }

    /// Takes a request out of the queue, as the first of an instance that was new or idle.
    pub fn admit(&self, request: Option<&Arc<Recording>>) {
        self.store.data().begin_requests(request);
        if let Some(request) = request {
            request.admit();
        }
    }

    /// The function of a component's entry point. The first call instantiates the component.
    ///
    /// # Errors
    /// The function has another type, or the guest failed while it was instantiated.
    pub async fn entry_point<P, R>(&mut self, kind: ModuleKind) -> wasmtime::Result<TypedFunc<P, R>>
    where
        P: ComponentNamedList + Lower + 'static,
        R: ComponentNamedList + Lift + 'static,
    {
        if let Some(known) = &self.entry_point {
            return Ok(*known.downcast_ref().expect("all instances of a source serve one trigger"));
        }
        let linked = &self.tier.module.linked;
        let index = linked.entry_points.iter().find(|(exported, _)| *exported == kind);
        let (LinkedCode::Component(component), Some((_, index))) = (&linked.code, index) else {
            wasmtime::bail!("the module does not export {}", kind.function());
        };
        self.store.data_mut().component = Some(component.component().clone());
        let instance = component.instantiate_async(&mut self.store).await?;
        self.store.data_mut().memory.set_instantiated();
        if let Some(request) = self.store.data().requests().only() {
            request.set_instantiated();
        }
        let function = instance.get_typed_func(&mut self.store, index)?;
        self.entry_point = Some(Box::new(function));
        Ok(function)
    }

    /// Calls an entry point, and waits for its result. Tasks that an `async` function has spawned do not continue after that.
    ///
    /// # Errors
    /// The guest trapped or exited. The instance cannot be used again.
    pub async fn call<P, R>(&mut self, kind: ModuleKind, parameters: P) -> wasmtime::Result<R>
    where
        P: ComponentNamedList + Lower + 'static,
        R: ComponentNamedList + Lift + 'static,
    {
        let function = self.entry_point::<P, R>(kind).await?;
        self.calls_left -= 1;
        if kind.is_async() {
            let call =
                self.store.run_concurrent(async |store| function.call_concurrent(store, parameters).await);
            return Box::pin(call).await?;
        }
        // tokio's budget is a number of operations per poll. When it is used up, a socket that is ready looks as if it were
        // not, which misleads guests that poll without blocking. Guests yield at the end of their slices in any case.
        tokio::task::unconstrained(function.call_async(&mut self.store, parameters)).await
    }

    /// Instantiates a core module, and calls its `_start`.
    ///
    /// # Errors
    /// The guest trapped or exited.
    pub async fn run_core_module(&mut self) -> wasmtime::Result<()> {
        let LinkedCode::Core(module) = &self.tier.module.linked.code else {
            wasmtime::bail!("a component has no _start");
        };
        let store = Guest::preview1_store(self.store.engine(), self.store.data().environment(), self.run());
        self.store = store.map_err(wasmtime::Error::msg)?;
        let threads = self.store.data().environment().file_threads();
        let run = async {
            let instance = module.instantiate_async(&mut self.store).await?;
            let name = ModuleKind::Preview1Command.function();
            instance.get_typed_func::<(), ()>(&mut self.store, name)?.call_async(&mut self.store, ()).await
        };
        threads.scope(run).await
    }
}
