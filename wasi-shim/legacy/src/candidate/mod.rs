//! WASI `0.2.0-rc-2023-10-18`.
//!
//! Each interface gets all definitions of WASI 0.2, and then those that differ are replaced. So both versions have the
//! same resources and limits, and one component can use both.
//!
//! Not here: sockets, which are missing imports.

mod clocks;
mod files;
mod http;
mod interface;
mod io;

use std::{convert::Infallible, sync::Arc};

use naru_wasm_capabilities::Arguments;
use naru_wasm_engine::{Capability, ContainerContext, Environment, Guest, Linkers, SettingsError};
use wasmtime::component::ResourceType;
use wasmtime_wasi::{
    cli::{WasiCli, WasiCliView as _},
    p2::bindings::{cli, random},
    random::{WasiRandom, WasiRandomView as _},
};

use self::interface::interface;

/// The release candidate of WASI 0.2 that Spin 2 was built on.
pub struct WasiCandidate;

impl Capability for WasiCandidate {
    type Container = ();
    type Instance = ();

    const IMPORTS: &'static [&'static str] = &["wasi:"];

    fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
        let linker = &mut linkers.components;
        macro_rules! unchanged {
            ($data:ty, $package:ident: $($interface:ident),*) => {$(
                let name = concat!(stringify!($package), "/", stringify!($interface)).replace('_', "-");
                let mut instance = interface(linker, &name)?;
                $package::$interface::add_to_linker_instance::<Guest, $data>(&mut instance, Guest::$package)?;
            )*};
        }
        unchanged!(WasiCli, cli: exit, stdin, stdout, stderr);
        unchanged!(WasiCli, cli: terminal_input, terminal_output, terminal_stdin, terminal_stdout, terminal_stderr);
        unchanged!(WasiRandom, random: random, insecure, insecure_seed);
        let mut environment = interface(linker, "cli/environment")?;
        cli::environment::add_to_linker_instance::<Guest, Arguments>(&mut environment, Arguments::view)?;
        // The WASI 0.1 adapter of that time imports this type, also for guests that use no sockets.
        interface(linker, "sockets/tcp")?.resource(
            "tcp-socket",
            ResourceType::host::<Infallible>(),
            |_, _| Ok(()),
        )?;
        clocks::link(linker)?;
        files::link(linker)?;
        http::link(linker)?;
        io::link(linker)
    }

    fn configure(_: &Arc<ContainerContext>) -> Result<(), SettingsError> {
        Ok(())
    }

    fn instantiate(_: &Arc<()>, _: &Arc<Environment>) {}
}
