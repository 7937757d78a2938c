//! WebSockets for handlers. After a 101, the two bodies of the request carry whole messages as unmasked frames, and the host
//! does the rest of the protocol. `docs/reference/websockets.md` has the contract with guests.
//! A socket that a guest opens is the same, with the bodies swapped.
//!
//! Invariants:
//! - A client's open socket is a request in flight, without a turn in the request queue and without a timeout.
//! - A guest that has accepted a socket reads exactly one close frame, whatever becomes of the client.
//! - No message is dropped from a socket that stays open.
//! - Every buffer counts towards the container's memory.
//!
//! Not here: extensions such as compression, WebSockets over HTTP/2, and TLS for those that guests open.

mod budget; // The memory of buffers.
mod decoder;
mod fault; // Close codes.
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handshake;
mod link; // The guest's request body.
mod outgoing; // The sockets that guests open.
mod pump;
mod queue;
mod socket; // A socket within its container.
#[cfg(test)]
mod tests;

pub use handshake::{Handshake, InvalidHandshake, mark_handshake};
pub use link::GuestLink;
pub use socket::{Socket, Sockets};
