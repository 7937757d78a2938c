//! The tenant profile: the kinds that a tenant may write, and the fields of pods, Services and claims that it may set.
//!
//! The API server and the nodes check against the same table, and `docs/reference/tenant-profile.md` is generated from it.
//!
//! **Invariant:** a kind or field that the table lacks is refused. A test fails for a field of the API that has no decision.
//!
//! Not here: the fields that a pod must have, such as limits and the security context of `restricted`. Admission demands those.

mod check;
mod nodes;
#[cfg(test)]
mod reference; // The generated page, and the comparison with the API's schema.
mod rule;
mod table;

pub use check::{Violation, check_bound_pod, check_claim, check_pod, check_service};
pub use nodes::may_place_on;
pub use table::{MAX_GRACE_SECONDS, RESOURCES};
