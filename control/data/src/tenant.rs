//! A namespace as the data store sees it.

use std::sync::Arc;

use naru_store::{DataBatch, Quota};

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

    /// An empty batch under the quota.
    pub(crate) fn batch(&self) -> DataBatch {
        DataBatch::new(&self.uid, Some(self.quota))
    }
}
