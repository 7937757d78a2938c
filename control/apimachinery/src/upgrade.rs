//! Tells whether all members understand what this build writes. During a rolling upgrade, some do not.

use k8s_openapi::api::core::v1::ConfigMap;
use naru_store::{Key, Store};

/// The ConfigMap in `kube-system` in which each member publishes its [`API_LEVEL`] under its name.
pub const MEMBER_LEVELS: &str = "naru-member-levels";
/// Increase it with a value that the previous build cannot decode, or a finalizer that it would never remove.
pub const API_LEVEL: u32 = 1;
/// The level that has the finalizer of Applications, and the state `Reverted` in their history.
pub const APPLICATION_DECISIONS: u32 = 1;
/// The level whose controller follows the field `workerd` of an Application.
pub const WORKERD: u32 = 1;
/// The level whose controller follows paths in the `hosts` of an Application, `redirectHosts`, `logins` and `compress`.
pub const FRONT_DOOR: u32 = 1;
/// The level whose controller follows the field `sendTo` of an Application.
pub const SEND_TO: u32 = 1;

pub fn levels_key() -> Key {
    Key::new("configmaps", "kube-system", MEMBER_LEVELS)
}

/// Whether each member has published at least this `level`.
pub fn has_reached(store: &Store, level: u32) -> bool {
    let members = store.members();
    if members.len() <= 1 {
        return true;
    }
    let published = store.snapshot().get(&levels_key()).and_then(|entry| entry.typed::<ConfigMap>().ok());
    let level_of = |member: &str| published.as_ref()?.data.as_ref()?.get(member)?.parse::<u32>().ok();
    members.iter().all(|member| level_of(&member.name) >= Some(level))
}
