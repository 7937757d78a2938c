//! `wasi:cli/environment` 0.2 and 0.3. Arguments and environment variables are copied when a guest requests them, and
//! not for each instance.
//!
//! Specification: <https://github.com/WebAssembly/WASI/tree/main/proposals/cli>

use std::sync::Arc;

use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, Program, SettingsError};
use wasmtime::component::HasData;
use wasmtime_wasi::{p2::bindings::cli::environment as v02, p3::bindings::cli::environment as v03};

/// Arguments, environment variables and the working directory.
pub struct Arguments;

impl Capability for Arguments {
    type Container = ();
    type Instance = ();
    const IMPORTS: &[&str] = &[];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        v02::add_to_linker::<Guest, Self>(&mut linkers.components, Self::view)?;
        if linkers.is_concurrent {
            v03::add_to_linker::<Guest, Self>(&mut linkers.components, Self::view)?;
        }
        Ok(())
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}

pub struct ProgramView<'a>(&'a Program);

impl HasData for Arguments {
    type Data<'a> = ProgramView<'a>;
}

impl Arguments {
    /// The state that the functions of `wasi:cli/environment` work on.
    pub fn view(guest: &mut Guest) -> ProgramView<'_> {
        ProgramView(&guest.environment().program)
    }
}

impl v02::Host for ProgramView<'_> {
    fn get_environment(&mut self) -> wasmtime::Result<Vec<(String, String)>> {
        Ok(self.0.env.clone())
    }

    fn get_arguments(&mut self) -> wasmtime::Result<Vec<String>> {
        Ok(self.0.args.clone())
    }

    fn initial_cwd(&mut self) -> wasmtime::Result<Option<String>> {
        Ok(self.0.working_dir.clone())
    }
}

impl v03::Host for ProgramView<'_> {
    fn get_environment(&mut self) -> wasmtime::Result<Vec<(String, String)>> {
        Ok(self.0.env.clone())
    }

    fn get_arguments(&mut self) -> wasmtime::Result<Vec<String>> {
        Ok(self.0.args.clone())
    }

    fn get_initial_cwd(&mut self) -> wasmtime::Result<Option<String>> {
        Ok(self.0.working_dir.clone())
    }
}
