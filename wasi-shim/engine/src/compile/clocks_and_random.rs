//! Links WASI's clocks and random numbers so that reading them is no input of the instance. The end of a timer is one.

use wasmtime::component::{Accessor, Linker};
use wasmtime_wasi::{
    WasiCtxView,
    clocks::{WasiClocks, WasiClocksCtxView},
    p2::bindings as v02,
    p3::bindings::{self as v03, clocks::monotonic_clock::HostWithStore as _},
    random::{WasiRandom, WasiRandomCtx},
};

use super::missing_imports::WASI_03;
use crate::instance::Guest;

/// Replaces wasmtime's definitions.
pub fn link(linker: &mut Linker<Guest>, is_concurrent: bool) -> wasmtime::Result<()> {
    v02::clocks::wall_clock::add_to_linker::<Guest, WasiClocks>(linker, clocks)?;
    v02::clocks::monotonic_clock::add_to_linker::<Guest, WasiClocks>(linker, clocks)?;
    v02::random::random::add_to_linker::<Guest, WasiRandom>(linker, random)?;
    if !is_concurrent {
        return Ok(());
    }
    v03::clocks::system_clock::add_to_linker::<Guest, WasiClocks>(linker, clocks)?;
    v03::clocks::monotonic_clock::add_to_linker::<Guest, WasiClocks>(linker, clocks)?;
    v03::random::random::add_to_linker::<Guest, WasiRandom>(linker, random)?;
    let mut timers = linker.instance(&format!("wasi:clocks/monotonic-clock@{WASI_03}"))?;
    for (name, is_deadline) in [("wait-until", true), ("wait-for", false)] {
        timers.func_wrap_concurrent(name, move |accessor, (nanoseconds,): (u64,)| {
            Box::pin(wait(accessor, nanoseconds, is_deadline))
        })?;
    }
    Ok(())
}

async fn wait(accessor: &Accessor<Guest>, nanoseconds: u64, is_deadline: bool) -> wasmtime::Result<()> {
    let view = accessor.with_getter::<WasiClocks>(clocks);
    if is_deadline {
        WasiClocks::wait_until(&view, nanoseconds).await?;
    } else {
        WasiClocks::wait_for(&view, nanoseconds).await?;
    }
    accessor.with(|mut store| store.get().record_input());
    Ok(())
}

fn clocks(guest: &mut Guest) -> WasiClocksCtxView<'_> {
    let WasiCtxView { ctx, table } = guest.wasi_without_input();
    WasiClocksCtxView { ctx: ctx.clocks(), table }
}

fn random(guest: &mut Guest) -> &mut WasiRandomCtx {
    guest.wasi_without_input().ctx.random()
}
