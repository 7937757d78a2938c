//! Makes a component that stands in for the interfaces that are denied to a dependency.
//!
//! Standard libraries list variables and directories unbidden, so those lists are empty. Every other function traps.

use anyhow::bail;
use wit_component::{ComponentEncoder, DecodedWasm, StringEncoding, embed_component_metadata};
use wit_parser::{
    Function, LiftLowerAbi, ManglingAndAbi, Resolve, WasmExport, WasmExportKind, WorldItem, WorldKey,
    abi::{AbiVariant, WasmType},
};

/// The interfaces whose functions all return a list or an option.
const EMPTY: [&str; 2] = ["wasi:cli/environment", "wasi:filesystem/preopens"];

/// A component that exports `interfaces`, with the types that they have as imports of the component `dependency`.
pub fn build(dependency: &[u8], interfaces: &[String]) -> anyhow::Result<Vec<u8>> {
    let DecodedWasm::Component(mut resolve, _) = wit_component::decode(dependency)? else {
        bail!("it is a WIT package: give a component that implements it");
    };
    let exports: Vec<_> = interfaces.iter().map(|name| format!("export {name};")).collect();
    let wit = format!("package naru:stub; world stub {{ {} }}", exports.concat());
    let package = resolve.push_str("stub.wit", &wit)?;
    let world = resolve.select_world(&[package], None)?;
    let mut functions = Vec::new();
    for (key, item) in &resolve.worlds[world].exports {
        if let WorldItem::Interface { id, .. } = item {
            let all = resolve.interfaces[*id].functions.values();
            functions.extend(all.map(|function| core_function(&resolve, key, function)));
        }
    }
    // The module's name is in the backtrace of a trap, and tells the user the reason.
    let mut module = wat::parse_str(format!(
        r#"(module $not-in-inherit_configuration
            (memory (export "memory") 1)
            (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) unreachable)
            {})"#,
        functions.concat()
    ))?;
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8)?;
    ComponentEncoder::default().module(&module)?.encode()
}

/// The core function for `function`, in the text format.
fn core_function(resolve: &Resolve, interface: &WorldKey, function: &Function) -> String {
    let export =
        WasmExport::Func { interface: Some(interface), func: function, kind: WasmExportKind::Normal };
    let name = resolve.wasm_export_name(ManglingAndAbi::Legacy(LiftLowerAbi::Sync), export);
    let signature = resolve.wasm_signature(AbiVariant::GuestExport, function);
    // The result is an address. Memory is all zeros, which read as an empty list, and as `none`.
    let body = if EMPTY.iter().any(|start| name.starts_with(start)) { "i32.const 0" } else { "unreachable" };
    let (parameters, results) = (core_types(&signature.params), core_types(&signature.results));
    format!(r#"(func (export "{name}") (param {parameters}) (result {results}) {body})"#)
}

fn core_types(types: &[WasmType]) -> String {
    let names = types.iter().map(|ty| match ty {
        WasmType::I32 | WasmType::Pointer | WasmType::Length => "i32",
        WasmType::I64 | WasmType::PointerOrI64 => "i64",
        WasmType::F32 => "f32",
        WasmType::F64 => "f64",
    });
    names.collect::<Vec<_>>().join(" ")
}
