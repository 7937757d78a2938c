//! EndpointSlices and Endpoints: the pod addresses behind each Service with a selector. For other Services,
//! slices are created from the Endpoints that users write ([`mirrors`]).
//!
//! Both are created from the same list of pods ([`backend`]). Slices have at most a hundred endpoints, and
//! are changed as little as possible, because every node watches them. Endpoints are kept for older clients.
//!
//! **Deliberately absent:** topology hints.

mod backend;
mod legacy;
mod metered_services;
mod mirrors;
mod slices;
mod stale;
#[cfg(test)]
mod tests;

pub use legacy::LegacyEndpoints;
pub use mirrors::MirroredEndpoints;
pub use slices::EndpointSlices;
pub use stale::StaleEndpoints;
