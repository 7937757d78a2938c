//! Lists all imports of a module that this runtime does not provide. wasmtime's linker only reports the first one.

use wasmtime::{
    Module, Store,
    component::{Component, Linker, LinkerInstance, ResourceType, types::ComponentItem},
};
use wasmtime_wasi::{WasiCtxBuilder, p1::WasiP1Ctx};

use crate::{LoadError, binary::as_written, guest::Guest};

/// The maximum number of missing imports to list. A module may have a million.
const MOST: usize = 24;

/// Explains the linker's `error`.
pub fn in_module(module: &Module, error: &wasmtime::Error) -> LoadError {
    match missing_functions(module) {
        Ok(imports) if !imports.is_empty() => LoadError::MissingImports { what: "module", imports },
        _ => LoadError::Invalid(format!("{error:#}")),
    }
}

fn missing_functions(module: &Module) -> wasmtime::Result<Vec<String>> {
    let mut provided = wasmtime::Linker::<WasiP1Ctx>::new(module.engine());
    wasmtime_wasi::p1::add_to_linker_async(&mut provided, |context| context)?;
    let mut store = Store::new(module.engine(), WasiCtxBuilder::new().build_p1());
    let missing = module.imports().filter(|import| provided.get_by_import(&mut store, import).is_none());
    Ok(missing.map(|import| format!("{}::{}", import.module(), import.name())).take(MOST).collect())
}

/// Explains the `error` of `linker`.
pub fn in_component(linker: &Linker<Guest>, component: &Component, error: wasmtime::Error) -> LoadError {
    let mut linker = linker.clone();
    let (mut imports, mut is_replaced, mut error) = (Vec::new(), false, error);
    // Define each import that cannot be linked as the component expects it, until linking succeeds.
    for _ in 0..MOST {
        let Some(fault) = LinkError::of(&error) else {
            return LoadError::Invalid(format!("{error:#}"));
        };
        // After an interface was replaced, its types differ from those that other interfaces use.
        if !(is_replaced && fault.is_other_type) {
            imports.push(fault.to_string());
        }
        is_replaced |= fault.is_provided();
        if replace(&mut linker, component, &fault.import).is_err() {
            break;
        }
        match linker.instantiate_pre(component) {
            Ok(_) => break,
            Err(next) => error = next,
        }
    }
    LoadError::MissingImports { what: "component", imports }
}

/// Why an import cannot be linked. Parsed from wasmtime's messages: the outermost error names the import and the next
/// one the function, both in backquotes. The last one contains the reason.
struct LinkError {
    import: String,
    function: Option<String>,
    is_other_type: bool,
}

impl LinkError {
    fn of(error: &wasmtime::Error) -> Option<Self> {
        let causes: Vec<String> = error.chain().map(|cause| cause.to_string()).collect();
        let mut names = causes.iter().filter_map(|cause| cause.split('`').nth(1).map(str::to_owned));
        let is_other_type = !causes.last()?.ends_with("implementation is missing");
        Some(Self { import: names.next()?, function: names.next(), is_other_type })
    }

    /// Whether the runtime provides the interface, judging by its package and version.
    fn is_provided(&self) -> bool {
        const PACKAGES: [&str; 7] = ["cli", "clocks", "filesystem", "http", "io", "random", "sockets"];
        const VERSIONS: [&str; 2] = ["0.2.", "0.3."];
        let name = self.import.strip_prefix("wasi:").and_then(|name| name.split_once('@'));
        name.is_some_and(|(interface, version)| {
            PACKAGES.iter().any(|package| interface.split('/').next() == Some(package))
                && VERSIONS.iter().any(|known| version.starts_with(known))
        })
    }
}

/// If the whole interface is missing, its functions are not listed.
impl std::fmt::Display for LinkError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&as_written(&self.import))?;
        if let Some(function) = self.function.as_ref().filter(|_| self.is_provided()) {
            write!(f, "#{function}")?;
        }
        if self.is_other_type { f.write_str(" (of another type than here)") } else { Ok(()) }
    }
}

/// Defines `import` as `component` expects it.
fn replace(linker: &mut Linker<Guest>, component: &Component, import: &str) -> wasmtime::Result<()> {
    let (engine, ty) = (component.engine(), component.component_type());
    let Some(wanted) = ty.get_import(engine, import) else { wasmtime::bail!("no such import") };
    match wanted.ty {
        ComponentItem::ComponentInstance(instance) => {
            let mut made = linker.instance(import)?;
            for (name, item) in instance.exports(engine) {
                define(&mut made, name, &item.ty)?;
            }
            Ok(())
        }
        item => define(&mut linker.root(), import, &item),
    }
}

fn define(
    instance: &mut LinkerInstance<'_, Guest>,
    name: &str,
    item: &ComponentItem,
) -> wasmtime::Result<()> {
    match item {
        ComponentItem::ComponentFunc(function) if function.async_() => instance
            .func_new_concurrent(name, |_, _, _, _| Box::pin(async { wasmtime::bail!("never called") })),
        ComponentItem::ComponentFunc(_) => {
            instance.func_new(name, |_, _, _, _| wasmtime::bail!("never called"))
        }
        ComponentItem::Resource(_) => instance.resource(name, ResourceType::host::<()>(), |_, _| Ok(())),
        ComponentItem::Type(_) => Ok(()),
        _ => wasmtime::bail!("nothing that a host can provide"),
    }
}
