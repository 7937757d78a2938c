//! Containers, and the triggers that call their guests: a command's start, HTTP requests, and messages.
//!
//! Triggers lease instances from the engine, and know no capability.

mod command;
mod container;
mod exec;
mod http;
mod lifecycle;
mod message;

pub use container::{
    AdmittedCaller, ComponentSpec, Container, ContainerSpec, ListenError, SetLimitsError, StartError, Stats,
};
pub use exec::{Exec, ExecError};
pub use http::Caller;
#[cfg(any(test, fuzzing))]
pub use http::websocket_frames;
pub use lifecycle::{ExitReason, ExitStatus};
pub use message::Subscribe;
