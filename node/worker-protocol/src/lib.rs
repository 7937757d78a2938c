//! The protocol between the runtime and its worker processes, which run the WebAssembly containers.
//!
//! A worker starts with [`WorkerSettings`] as its argument, and with two sockets:
//!
//! - Its standard input is a stream of [`ToWorker`] and [`FromWorker`] messages. Both sides make calls on it.
//! - Its standard output is for [`SocketQuery`]s, which block the calling thread.
//!
//! Further sockets are passed as descriptors: accepted connections, the streams of programs, and a [`bridge`] for HTTP
//! requests in each direction. Both sides are the same binary, so the protocol has no versions.
//!
//! **Invariant:** all that a worker sends is hostile. Its messages have a bound, carry no descriptors, and can name only
//! its own containers.
//!
//! **Boundary:** only `naru-runtime` and `naru-worker` use this crate, and neither depends on the other. Not here: what
//! either side does with a message, and the runtime's checks of the values in it.

pub mod bridge; // HTTP requests in both directions.
mod framing;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod messages;
mod outgoing; // The form of a guest's request.

pub use framing::{
    HEADER, MAX_DESCRIPTORS, MAX_MESSAGE, decode, encode, frame, parse_header, read, receive, send,
    socket_pair, stream,
};
pub use messages::{
    Command, Component, ContainerId, Counter, Counts, DeletedFile, ExecOutput, ExecRejection, FromWorker,
    MAX_CALLS, MAX_DELETED_FILES, MAX_OUTPUT, MAX_OUTPUT_LINES, MAX_QUERY, MountPoint, Query, Report, Sender,
    Shortcut, SocketQuery, Start, ToWorker, Usage, WARNING_REASONS, WireError, WorkerSettings,
};
pub use outgoing::{authority, complete_request};
