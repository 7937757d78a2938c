//! The trait behind everything that guests import, and the list of capabilities that an engine is made with.

use std::{
    any::{Any, TypeId},
    sync::Arc,
};

use wasmtime::component::ResourceTable;

use crate::{
    CapabilityStates, ContainerContext, Environment, Guest, Linkers, LoadError,
    binary::{Binary, Format},
    compile_cost,
    environment::WeighHandle,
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

    /// Defines every version of the interface. Called once for each engine.
    fn link(linkers: &mut Linkers) -> wasmtime::Result<()>;

    /// Checks the container's settings before it starts. Runs on a blocking thread of tokio, and may use files, but does
    /// not connect to anything.
    fn configure(context: &Arc<ContainerContext>) -> Result<Self::Container, SettingsError>;

    fn instantiate(container: &Arc<Self::Container>, environment: &Arc<Environment>) -> Self::Instance;
}

/// Why a container cannot start with its settings, as a message for its user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(pub String);

/// Turns core modules into components.
#[derive(Debug, Clone, Copy)]
pub struct Converter {
    /// Whether a module has to be converted. The runtime calls this, so it takes linear time and memory.
    pub is_needed: fn(&[u8]) -> bool,
    /// Returns the component, or a message. A compiler's process calls this.
    pub convert: fn(&[u8]) -> Result<Vec<u8>, String>,
}

/// The capabilities of an engine, and its converter of core modules.
#[derive(Debug, Clone, Default)]
pub struct Extensions {
    capabilities: Vec<Registration>,
    converter: Option<Converter>,
}

/// A capability without its types.
#[derive(Debug, Clone)]
struct Registration {
    imports: &'static [&'static str],
    link: fn(&mut Linkers) -> wasmtime::Result<()>,
    configure: fn(&Arc<ContainerContext>, &mut CapabilityStates) -> Result<(), SettingsError>,
}

impl Extensions {
    /// Adds a capability. Its definitions replace earlier ones of the same name.
    pub fn with<C: Capability>(mut self) -> Self {
        self.capabilities.push(Registration {
            imports: C::IMPORTS,
            link: C::link,
            configure: |context, states| {
                states.containers.push((TypeId::of::<C>(), Box::new(Arc::new(C::configure(context)?))));
                states.weights.extend(C::WEIGH_HANDLE);
                Ok(())
            },
        });
        self
    }

    pub fn with_converter(self, converter: Converter) -> Self {
        Self { converter: Some(converter), ..self }
    }

    /// Configures the capabilities of a container whose components have these `imports`. May block.
    pub fn configure(
        &self,
        context: &Arc<ContainerContext>,
        imports: &[&String],
    ) -> Result<Arc<CapabilityStates>, SettingsError> {
        let is_imported = |prefix: &&str| imports.iter().any(|name| name.starts_with(prefix));
        let mut states = CapabilityStates::default();
        for capability in &self.capabilities {
            if capability.imports.is_empty() || capability.imports.iter().any(is_imported) {
                (capability.configure)(context, &mut states)?;
            }
        }
        Ok(Arc::new(states))
    }

    pub(crate) fn linkers(
        &self,
        engine: &wasmtime::Engine,
        is_concurrent: bool,
    ) -> wasmtime::Result<Linkers> {
        let mut linkers = Linkers::new(engine, is_concurrent)?;
        self.capabilities.iter().try_for_each(|capability| (capability.link)(&mut linkers))?;
        Ok(linkers)
    }

    /// The binary to compile for the content of a file. `convert` is, or leads to, [`Extensions::convert`].
    pub(crate) fn binary(
        &self,
        wasm: Vec<u8>,
        convert: impl FnOnce(&[u8]) -> Result<Vec<u8>, LoadError>,
    ) -> Result<Binary, LoadError> {
        let binary = Binary::new(wasm)?;
        let is_needed = |converter: Converter| (converter.is_needed)(binary.wasm());
        if binary.format() == Format::Core && self.converter.is_some_and(is_needed) {
            return Binary::converted(convert(binary.wasm())?);
        }
        Ok(binary)
    }

    pub(crate) fn convert(&self, module: &[u8]) -> Result<Vec<u8>, LoadError> {
        let converter = self.converter.ok_or(LoadError::NothingToRun("module"))?;
        compile_cost::check(module)?;
        (converter.convert)(module).map_err(LoadError::Invalid)
    }
}

impl Guest {
    /// This instance's state of a capability. Only for components.
    pub fn state<C: Capability>(&mut self) -> &mut C::Instance {
        self.state_and_table::<C>().0
    }

    /// As [`Guest::state`], together with the table of handles.
    pub fn state_and_table<C: Capability>(&mut self) -> (&mut C::Instance, &mut ResourceTable) {
        let (state, table) = self.state_or_insert(TypeId::of::<C>(), |environment| {
            let mut containers = environment.capabilities.containers.iter();
            let container = containers.find(|(id, _)| *id == TypeId::of::<C>());
            let container = container.and_then(|(_, container)| container.downcast_ref());
            let container = container.expect("`IMPORTS` lists the interface that was called");
            Box::new(C::instantiate(container, environment)) as Box<dyn Any + Send>
        });
        (state.downcast_mut().expect("stored under its capability"), table)
    }
}
