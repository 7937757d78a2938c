//! Runs applications that were built with SDKs: their pods, their images and the servers that they use.
//!
//! `wasi-shim/tests/guests/README.md` describes the guests and their scripts.

mod brokers;
mod fixture;
mod guest;
mod image;
mod pod;
mod seaweedfs;
mod servers;
mod spin_app;

pub use fixture::Fixture;
pub use guest::{Guest, assert_matches, is_match};
pub use image::{Image, guest_bytes};
pub use pod::Pod;
pub use seaweedfs::SeaweedFs;
pub use servers::{MariaDb, Postgres, Redis, Server};
pub use spin_app::SpinApp;
