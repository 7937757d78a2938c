//! `wasi:clocks` of the release candidate. The time zone is UTC.

use naru_wasm_engine::Guest;
use wasmtime::component::{ComponentType, Linker, Lower};
use wasmtime_wasi::{
    clocks::{WasiClocks, WasiClocksView as _},
    p2::bindings::clocks::{
        monotonic_clock::{self, Host as _},
        wall_clock::{self, Datetime},
    },
};

use super::interface::interface;

#[derive(ComponentType, Lower)]
#[component(record)]
struct TimezoneDisplay {
    #[component(name = "utc-offset")]
    utc_offset: i32,
    name: String,
    #[component(name = "in-daylight-saving-time")]
    is_daylight_saving_time: bool,
}

pub fn link(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut wall = interface(linker, "clocks/wall-clock")?;
    wall_clock::add_to_linker_instance::<Guest, WasiClocks>(&mut wall, Guest::clocks)?;

    let mut monotonic = interface(linker, "clocks/monotonic-clock")?;
    monotonic_clock::add_to_linker_instance::<Guest, WasiClocks>(&mut monotonic, Guest::clocks)?;
    monotonic.func_wrap("subscribe", |mut store, (when, is_absolute)| {
        let mut clocks = store.data_mut().clocks();
        Ok((if is_absolute { clocks.subscribe_instant(when)? } else { clocks.subscribe_duration(when)? },))
    })?;

    let mut timezone = interface(linker, "clocks/timezone")?;
    timezone.func_wrap("utc-offset", |_, _: (Datetime,)| Ok((0_i32,)))?;
    timezone.func_wrap("display", |_, _: (Datetime,)| {
        Ok((TimezoneDisplay { utc_offset: 0, name: "UTC".into(), is_daylight_saving_time: false },))
    })
}
