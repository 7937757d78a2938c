//! Connections that carry several streams: port-forward, exec and attach, in the protocols that clients speak.
//!
//! kubectl and the JavaScript, Python and Rust clients come with WebSockets whose messages begin with a channel's
//! number; kubectl forwards ports through SPDY/3.1 inside a WebSocket; clients in Go also speak SPDY/3.1 directly. Here
//! all of them become the same channels. The node's agent and the runtime serve them, each to its own clients.
//! Not here: who may connect (the servers), and running programs (the runtime).
//!
//! For exec and attach, the agent ends these protocols itself, and calls the runtime's `Stream` instead of CRI's URLs. So with
//! another CRI runtime, only port-forward works.

mod channel; // Streams, independent of their transport.
pub mod command_log;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod negotiation; // Chooses the protocol of a connection.
mod port_forward;
mod remote_command; // exec and attach.
mod spdy;
pub mod tunnel; // Port-forward from a pod to its client.
mod upgrade; // Upgrades an HTTP request and serves the connection.
mod websocket;

pub use negotiation::UpgradeError;
pub use port_forward::{NewSocket, OpenTunnel, OpenTunnelError, Target};
pub use remote_command::{Options, Program};
pub use upgrade::Upgrade;

/// A command line of exec that starts no program. The runtime searches the container for files that it has written outside its
/// volumes, and prints `REASON MESSAGE` as its event would have them, or nothing.
pub const FIND_UNKEPT_FILES: &str = "/.naru/find-unkept-files";

#[cfg(test)]
mod tests;
