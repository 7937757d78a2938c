//! A namespace as the key-value store sees it.

use naru_apimachinery::quota::{KEY_VALUE_BYTES, namespace_quota};
use naru_guest_store::namespace_uid;
use naru_store::{Key, Quota, Scope, Snapshot, VALUES};

/// The quota of a namespace in which no ResourceQuota sets one.
const DEFAULT_NAMESPACE_BYTES: u64 = 64 << 20;

/// A namespace, with its quota.
#[derive(Debug, Clone)]
pub struct Tenant {
    /// Keys have the uid and not the name, so that a recreated namespace starts empty.
    pub(crate) uid: String,
    pub(crate) quota: Quota,
}

impl Tenant {
    /// `None` if the namespace is not among the `objects`.
    pub(crate) fn find(objects: &Snapshot, namespace: &str, total_bytes: u64) -> Option<Self> {
        let uid = namespace_uid(objects, namespace)?;
        let namespace_bytes =
            namespace_quota(objects, namespace, KEY_VALUE_BYTES).unwrap_or(DEFAULT_NAMESPACE_BYTES);
        Some(Self { uid, quota: Quota { namespace_bytes, total_bytes } })
    }

    /// The key of a value. The name of a store has no slash.
    pub(crate) fn key(&self, store: &str, key: &str) -> Key {
        Key::new(VALUES, &self.uid, &[store, "/", key].concat())
    }

    pub(crate) fn scope(&self) -> Scope {
        Scope::namespace(VALUES, &self.uid)
    }
}

/// The arguments of [`Tenant::key`].
pub fn store_and_key(key: &Key) -> (&str, &str) {
    key.name().split_once('/').unwrap_or_default()
}
