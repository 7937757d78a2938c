//! The cryptographic algorithms that guests can call, as functions on bytes. Each comes from ring or RustCrypto.
//!
//! RustCrypto's generic code is compiled here, so this crate is optimised in every profile, and exports nothing generic.
//!
//! Invariant: any input is safe. A call ends within seconds, or takes time in proportion to its input's size.
//!
//! Not here: the formats of keys, which guests convert; threads and accounts (`naru-wasm-crypto`).

#[macro_use]
mod hash;

pub mod aes;
mod curve;
mod error;
pub mod kdf;
pub mod rsa;
#[cfg(test)]
mod tests;

pub use curve::Curve;
pub use error::CryptoError;
pub use hash::Hash;
