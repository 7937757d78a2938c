//! Tests the crate's public API with real guests, and with sockets on loopback addresses.
//!
//! Small guests are written in WAT. Those that need wasi:http or wasi:sockets are crates in `tests/guests`, which are
//! built by `samples/build-wasm.sh` when a test needs them.

mod commands;
mod common;
mod deliveries;
mod engines;
mod fairness;
mod files;
mod guest;
mod hostile;
mod loading;
mod network;
mod services;
mod slow_clients;
mod toolchain;
mod websockets;
