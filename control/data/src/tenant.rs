//! A namespace as the data store sees it.

use std::sync::Arc;

use naru_apimachinery::quota::{DATA_BYTES, namespace_quota};
use naru_guest_store::namespace_uid;
use naru_store::{DataBatch, Quota, Snapshot};

/// The quota of a namespace in which no ResourceQuota sets one.
const DEFAULT_NAMESPACE_BYTES: u64 = 2 << 30;

/// A namespace, with its quota.
#[derive(Debug, Clone)]
pub struct Tenant {
    pub name: Arc<str>,
    /// Rows have the uid and not the name, so that a recreated namespace starts empty.
    pub uid: Arc<str>,
    pub quota: Quota,
}

impl Tenant {
    /// A namespace without limits, for restores and tests.
    pub fn unlimited(name: &str, uid: &str) -> Self {
        Self {
            name: name.into(),
            uid: uid.into(),
            quota: Quota { namespace_bytes: u64::MAX, total_bytes: u64::MAX },
        }
    }

    /// `None` if the namespace is not among the `objects`. `total_bytes` is the cluster's limit.
    pub(crate) fn find(objects: &Snapshot, name: &str, total_bytes: u64) -> Option<Self> {
        let uid = namespace_uid(objects, name)?.into();
        let namespace_bytes = namespace_quota(objects, name, DATA_BYTES).unwrap_or(DEFAULT_NAMESPACE_BYTES);
        Some(Self { name: name.into(), uid, quota: Quota { namespace_bytes, total_bytes } })
    }

    /// An empty batch under the quota.
    pub(crate) fn batch(&self) -> DataBatch {
        DataBatch::new(&self.uid, Some(self.quota))
    }
}
