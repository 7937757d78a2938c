//! StatefulSets: run pods with a fixed ordinal, which determines their names, addresses and persistent
//! claims.
//!
//! The ordinals are processed in order. Missing pods are created, and finished ones are deleted so that they can be
//! created again. With the policy `OrderedReady`, this stops at the first pod that is not available: the next pod is
//! created, and a surplus one deleted, only when all others are available. A rollout deletes pods from the highest
//! ordinal down, and the next reconcile creates them again.
//!
//! **Invariant:** there are never two pods with the same ordinal, because a new one must wait until the name
//! is free.

mod claims;
mod identity;
mod reconcile;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

pub use reconcile::StatefulSets;
