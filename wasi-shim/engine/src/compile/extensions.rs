//! The extensions of an engine: its capabilities, without their types, and a converter of core modules.

use std::sync::Arc;

use super::{
    binary::{Binary, Format},
    compile_cost,
    linkers::Linkers,
    load_error::LoadError,
};
use crate::instance::{CapabilityStates, ContainerContext};

/// Why a container cannot start with its settings, as a message for its user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SettingsError(pub String);

/// Why a core module cannot be turned into a component.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConvertError(pub String);

/// Turns core modules into components.
#[derive(Debug, Clone, Copy)]
pub struct Converter {
    /// Whether a module has to be converted. The runtime calls this, so it takes linear time and memory.
    pub is_needed: fn(&[u8]) -> bool,
    /// Returns the component. A compiler's process calls this.
    pub convert: fn(&[u8]) -> Result<Vec<u8>, ConvertError>,
}

/// Turns a request into a response. The engine knows the format of neither.
type ReadManifest = fn(&[u8]) -> Vec<u8>;

/// The capabilities of an engine, its converter of core modules, and its reader of manifests.
#[derive(Debug, Clone, Default)]
pub struct Extensions {
    pub(crate) capabilities: Vec<Registration>,
    converter: Option<Converter>,
    manifest_reader: Option<ReadManifest>,
}

/// A capability without its types.
#[derive(Debug, Clone)]
pub(crate) struct Registration {
    pub imports: &'static [&'static str],
    pub is_required: fn(&ContainerContext) -> bool,
    pub link: fn(&mut Linkers) -> wasmtime::Result<()>,
    pub configure: fn(&Arc<ContainerContext>, &mut CapabilityStates) -> Result<(), SettingsError>,
}

impl Extensions {
    pub fn with_converter(self, converter: Converter) -> Self {
        Self { converter: Some(converter), ..self }
    }

    /// Sets the function that a compiler's process calls for a [`ManifestReader`](crate::ManifestReader).
    pub fn with_manifest_reader(self, read: ReadManifest) -> Self {
        Self { manifest_reader: Some(read), ..self }
    }

    pub(crate) fn read_manifest(&self, request: &[u8]) -> Result<Vec<u8>, LoadError> {
        let read = self.manifest_reader.ok_or_else(|| LoadError::Compiler("it reads no manifests".into()))?;
        Ok(read(request))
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
            if capability.imports.is_empty()
                || capability.imports.iter().any(is_imported)
                || (capability.is_required)(context)
            {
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
        (converter.convert)(module).map_err(|ConvertError(reason)| LoadError::Invalid(reason))
    }
}
