//! The HTTP trigger: accepts connections, routes requests to components, and calls their handlers.
//!
//! A WASI 0.2 guest is polled by its connection. A WASI 0.3 instance, and any guest that another guest calls, has a task of
//! its own.

mod assets; // Static files.
mod call_loops;
mod client; // Sources of requests.
mod connections; // Closes connections in good order.
mod cron; // Spin's cron trigger, as a handler of deliveries.
mod exchange; // Requests and responses in wasmtime's types.
mod exclusive; // Instances that serve one request at a time.
mod failure; // The responses that the host makes itself.
mod first_abi; // The handler of Spin's first ABI.
mod guest_task; // Polls an exclusive instance.
mod internal_hosts; // Keeps clients from posing as a component.
pub mod listen;
mod response_body;
mod router; // Spin's routes and headers.
mod server;
mod shared; // WASI 0.3 instances, which can serve several requests at once.
mod slow_clients; // Uploads and downloads that hold instances.
mod websocket;

pub use assets::Assets;
pub use client::{Caller, Client};
pub use server::HttpServer;
#[cfg(any(test, fuzzing))]
pub use websocket::fuzzing::websocket_frames;
