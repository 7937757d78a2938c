//! The host's side of an instance: its state, and all that it can reach.
//!
//! The state has three levels, so that a new instance costs little:
//! - `context`: what the components of a container share, such as its accounts, its log and the pod's `network`.
//! - `environment`: what the instances of one component share, such as arguments, `mounts` and the `egress` check.
//! - `guest`: the data of one `wasmtime::Store`.
//!
//! A host function finds its request by the `running_task`, and hands it to backends in a task-local (`request_scope`).
//!
//! Not here: code (`compile`), and when instances are made or reused (`instance_source`). This directory depends only on `limits`.

mod call_contexts;
mod cluster_stores;
mod connection_account;
mod context;
mod datagram_peers;
mod egress;
mod environment;
mod failure;
mod guest;
mod inputs;
mod instance_requests;
mod message;
mod mounts;
mod network;
mod network_error;
mod output;
mod pipe;
mod request_life;
mod request_scope;
mod running_task;

pub use cluster_stores::{data_service, store_access};
pub use connection_account::{ConnectionAccount, CountedConnection};
pub use context::{Application, AssetSource, ContainerContext, HANDSHAKE_MARKER, Limits, WebSocketClient};
pub use egress::{Connection, Egress};
pub use environment::{CapabilityStates, Environment, FileOwner, Program, Streams, WeighHandle};
pub use failure::{OutOfCpuTime, Termination, failure_of};
pub use guest::Guest;
pub use inputs::InputObserver;
pub use instance_requests::InstanceRequests;
pub use message::{Message, Messages, SubscriptionError};
pub use mounts::{HostDir, Mount, MountError, OpenDir, OpenMount};
pub use network::{
    ConnectDeadline, HttpBody, NetworkNamespace, PodHost, PodNetwork, Protocol, RequestEvent,
    RequestObserver, create_socket, create_socket_and_wait, source_address,
};
pub use network_error::{CallLoop, NetworkError};
pub use output::{Backpressure, LogStream, LogWriter};
pub use pipe::{PipeReader, PipeWriter, Stdin};
pub use request_life::{GRACE, RequestEnd, RequestLife, RequestLives};
pub use request_scope::{BackendCall, RequestScope};
