//! Runs guests from before WASI 0.2 and from toolchains that make no components.
//!
//! Invariant: these guests use the same host functions and limits as all others. This crate only translates.
//!
//! Not here: the first ABI's interfaces for configuration, key-value stores and databases, which are beside their newer
//! versions, and the calls of its handlers, which triggers make.

mod candidate;
mod convert;
mod spin_http;

pub use candidate::WasiCandidate;
pub use convert::{convert, needs_conversion};
pub use spin_http::SpinHttp;
