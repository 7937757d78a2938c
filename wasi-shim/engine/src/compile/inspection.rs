//! Describes a wasm file, and checks it as an [`Engine`](crate::Engine) would, without compiling its code.

use super::{
    binary::{Binary, Format},
    compile_cost,
    extensions::Extensions,
    load_error::{LoadError, MissingImports},
    module_kind::ModuleKind,
};

/// The imports and exports of a valid file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inspection {
    pub format: FileFormat,
    /// `None` for a library, which has nothing to run.
    pub kind: Option<ModuleKind>,
    /// The interfaces that a component imports, or `MODULE::NAME` for each import of a core module.
    pub imports: Vec<String>,
    pub exports: Vec<String>,
    /// `None` if the imports come so late in the file that only compiling it can find them.
    pub missing: Option<MissingImports>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileFormat {
    Module,
    Component,
    /// A core module that is run as a component. Imports and exports are those of the component.
    ConvertedModule,
}

/// # Errors
/// The first error in the file.
pub fn inspect(wasm: &[u8], extensions: &Extensions) -> Result<Inspection, LoadError> {
    let binary = extensions.binary(wasm.to_vec(), |module| extensions.convert(module))?;
    compile_cost::check(binary.wasm())?;
    binary.validate()?;
    let linkers = wasmtime::Engine::new(&wasmtime::Config::new())
        .and_then(|engine| extensions.linkers(&engine, true))
        .map_err(|error| LoadError::Invalid(format!("it cannot be checked: {error:#}")))?;
    let imports = binary.imports().unwrap_or_default().to_vec();
    let exports = binary.exports().unwrap_or_default().to_vec();
    let missing =
        linkers.missing_imports(&binary)?.or_else(|| imports.is_empty().then(MissingImports::default));
    Ok(Inspection {
        format: format(&binary),
        kind: kind(binary.format(), &exports),
        imports,
        exports,
        missing,
    })
}

fn format(binary: &Binary) -> FileFormat {
    match binary.format() {
        Format::Core => FileFormat::Module,
        Format::Component if binary.is_converted() => FileFormat::ConvertedModule,
        Format::Component => FileFormat::Component,
    }
}

fn kind(format: Format, exports: &[String]) -> Option<ModuleKind> {
    let command = ModuleKind::Preview1Command;
    match format {
        Format::Core => exports.iter().any(|name| name == command.function()).then_some(command),
        Format::Component => ModuleKind::among(exports).next().map(|(kind, _)| kind),
    }
}
