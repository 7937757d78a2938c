//! `naru:net`: TCP and TLS for the drivers that run in our interpreters. Its definition is their `net.wit`.
//!
//! WASI's own interfaces do not fit. A read of `wasi:sockets` 0.3 belongs to the task of one request, whereas a pool's
//! connection serves many. `wasi:tls` takes no CAs, and needs streams, which Python's sockets do not expose.
//!
//! Not here: pools, and timeouts other than that for connecting. They are the driver's.

mod error;
mod login;
mod tcp;
mod tls;
mod tls_config;

pub use login::LoginCheck;
pub use tcp::Tcp;
pub use tls::Tls;

/// The maximum number of bytes that one call moves in each direction.
const MAX_CHUNK: usize = 64 << 10;
