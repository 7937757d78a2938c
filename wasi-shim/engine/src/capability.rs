//! The trait behind everything that guests import.

use std::{
    any::{Any, TypeId},
    sync::Arc,
};

use wasmtime::component::ResourceTable;

use crate::{
    compile::{Extensions, Linkers, Registration, SettingsError},
    instance::{ContainerContext, Environment, Guest, WeighHandle},
};

/// Something that guests import, such as `wasi:keyvalue`. Host functions get its state from [`Guest::state`].
pub trait Capability: 'static {
    /// Shared by all instances of one container: settings, connection pools.
    type Container: Send + Sync;
    /// Owned by one instance, and made on its first call: open stores, cursors.
    type Instance: Send;

    /// The prefixes of the names of all interfaces that use the state, such as `wasi:keyvalue/`. A container that imports
    /// none of them is not configured. If there are no prefixes, every container is.
    const IMPORTS: &'static [&'static str];

    /// Measures the host memory behind the capability's handles, if it cannot be counted when it is allocated.
    const WEIGH_HANDLE: Option<WeighHandle> = None;

    /// Whether the container's settings need [`Capability::configure`] even without any of [`Capability::IMPORTS`].
    fn is_required(_context: &ContainerContext) -> bool {
        false
    }

    /// Defines every version of the interface. Called once for each engine.
    fn link(linkers: &mut Linkers) -> wasmtime::Result<()>;

    /// Checks the container's settings before it starts. Runs on a blocking thread of tokio, and may use files, but does
    /// not connect to anything.
    fn configure(context: &Arc<ContainerContext>) -> Result<Self::Container, SettingsError>;

    fn instantiate(container: &Arc<Self::Container>, environment: &Arc<Environment>) -> Self::Instance;
}

impl Extensions {
    /// Adds a capability. Its definitions replace earlier ones of the same name.
    pub fn with<C: Capability>(mut self) -> Self {
        self.capabilities.push(Registration {
            imports: C::IMPORTS,
            is_required: C::is_required,
            link: C::link,
            configure: |context, states| {
                states.containers.push((TypeId::of::<C>(), Box::new(Arc::new(C::configure(context)?))));
                states.weights.extend(C::WEIGH_HANDLE);
                Ok(())
            },
        });
        self
    }
}

impl Environment {
    /// Whether the container is configured for a capability.
    pub fn has_capability<C: Capability>(&self) -> bool {
        self.capabilities.containers.iter().any(|(id, _)| *id == TypeId::of::<C>())
    }

    /// The container's state of a capability.
    pub fn container_state<C: Capability>(&self) -> &Arc<C::Container> {
        let container = self.capabilities.containers.iter().find(|(id, _)| *id == TypeId::of::<C>());
        let container = container.and_then(|(_, container)| container.downcast_ref());
        container.expect("`IMPORTS` lists the interface that was called")
    }
}

impl Guest {
    /// This instance's state of a capability.
    pub fn state<C: Capability>(&mut self) -> &mut C::Instance {
        self.state_and_table::<C>().0
    }

    /// As [`Guest::state`], together with the table of handles.
    pub fn state_and_table<C: Capability>(&mut self) -> (&mut C::Instance, &mut ResourceTable) {
        let (state, table) = self.state_or_insert(TypeId::of::<C>(), |environment| {
            Box::new(C::instantiate(environment.container_state::<C>(), environment)) as Box<dyn Any + Send>
        });
        (state.downcast_mut().expect("stored under its capability"), table)
    }
}
