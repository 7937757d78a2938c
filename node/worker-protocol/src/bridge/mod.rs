//! Carries HTTP requests between the runtime and a worker, over Unix sockets.
//!
//! Many requests share a socket, so that one system call moves all that are ready. A busy container gets a socket for each
//! event loop of its worker: a lane. Heads arrive as they were sent, without the rules of any version of HTTP.
//!
//! Pooled HTTP/1.1 connections would cost each request a second client and server, four system calls, and a descriptor in both
//! processes. gRPC and trailers would still need HTTP/2, which is slower here (docs/concepts/decisions/workers.md).

pub(crate) mod channel; // Frames and flow control on one socket.
mod client;
pub(crate) mod head; // The encoding of heads and trailers.
mod server;
#[cfg(test)]
mod tests;

use naru_wasi_shim::NetworkError;

pub use client::{Client, CutOff, LaneSocket};
pub use server::serve;

/// The most requests from gateways and guests to one container at a time. Further ones wait in the runtime.
pub const MAX_INCOMING: usize = 16_384;
/// The most outgoing requests of a container at a time. Further ones wait in the worker.
pub const MAX_OUTGOING: usize = 1024;

/// The error for a request that has not left this process.
fn closed() -> NetworkError {
    NetworkError::Refused("the bridge between the runtime and a worker process is closed".into())
}

pub fn broken(error: impl std::fmt::Display) -> NetworkError {
    NetworkError::Other(format!("the request failed between the runtime and a worker process: {error}"))
}
