//! The capabilities that need no backend: arguments, files, sockets, HTTP, configuration, logging, traces, rate limits, UTF-8,
//! and wasmCloud's link names.
//!
//! Not here: key-value stores and blobs (`storage`), SQL and Redis (`databases`), older ABIs (`legacy`).

mod arguments;
mod config;
mod files;
mod http;
mod incoming;
mod link_names;
mod logging;
mod otel;
mod rate_limits;
mod sockets;
mod text;

pub use arguments::Arguments;
pub use config::Config;
pub use files::{Files, directories, open_at, replace_file_functions};
pub use http::{OutgoingHttp, send_request};
pub use incoming::IncomingHttp;
pub use link_names::LinkNames;
pub use logging::Logging;
pub use otel::OpenTelemetry;
pub use rate_limits::RateLimits;
pub use sockets::Sockets;
pub use text::Text;
