//! `wasmcloud:bus/lattice` 1.0 and 2.0, with which a component of wasmCloud 1 chooses among named links to providers.
//!
//! Each interface has one backend here, which is the link `default`. Any other name fails, because the guest would
//! otherwise use a store that it did not choose.
//!
//! Specification: <https://github.com/wasmCloud/wasmCloud/tree/v1.9.2/wit/bus>

use std::sync::Arc;

use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use wasmtime::{
    StoreContextMut,
    component::{LinkerInstance, Resource, ResourceType, WasmStr},
};

const DEFAULT_LINK: &str = "default";

/// Accepts wasmCloud's link name `default`.
pub struct LinkNames;

/// The resource `call-target-interface`. Its names are not kept, since all interfaces have the same link.
struct CallTarget;

/// The parameters of `set-link-name`: the name, and the interfaces that are to use it.
type LinkChoice = (WasmStr, Vec<Resource<CallTarget>>);

#[derive(Debug, thiserror::Error)]
#[error("there is no link named {0:?}: Naru has only the link \"default\"")]
struct UnknownLink(String);

impl Capability for LinkNames {
    type Container = ();
    type Instance = ();
    const IMPORTS: &[&str] = &["wasmcloud:bus/lattice"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        // The first version has no result, so an unknown name is a trap.
        lattice(linkers, "1.0.0")?.func_wrap("set-link-name", |store, choice: LinkChoice| {
            set_link_name(store, choice)?.map_err(wasmtime::Error::from)
        })?;
        lattice(linkers, "2.0.1")?.func_wrap("set-link-name", |store, choice: LinkChoice| {
            Ok((set_link_name(store, choice)?.map_err(|error| error.to_string()),))
        })
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

/// Defines the interface with its resource. The instance's table limits the number of handles.
fn lattice<'a>(linkers: &'a mut Linkers, version: &str) -> wasmtime::Result<LinkerInstance<'a, Guest>> {
    let mut lattice = linkers.components.instance(&format!("wasmcloud:bus/lattice@{version}"))?;
    lattice.resource("call-target-interface", ResourceType::host::<CallTarget>(), |mut store, handle| {
        store.data_mut().table().delete(Resource::<CallTarget>::new_own(handle))?;
        Ok(())
    })?;
    lattice
        .func_wrap("[constructor]call-target-interface", |mut store, _: (WasmStr, WasmStr, WasmStr)| {
            Ok((store.data_mut().table().push(CallTarget)?,))
        })?;
    Ok(lattice)
}

fn set_link_name(
    mut store: StoreContextMut<'_, Guest>,
    (name, targets): LinkChoice,
) -> wasmtime::Result<Result<(), UnknownLink>> {
    for target in targets {
        store.data_mut().table().delete(target)?;
    }
    let name = name.to_str(&store)?;
    Ok(if name == DEFAULT_LINK { Ok(()) } else { Err(UnknownLink(format!("{name:.100}"))) })
}
