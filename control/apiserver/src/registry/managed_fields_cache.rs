//! Remembers `metadata.managedFields` of recently created objects, for objects that differ only in name and
//! uid.
//!
//! The pods of a ReplicaSet are like that: nobody owns their names and uids, so their field owners are all
//! the same. Each thread remembers its last few results, with all that they depend on, so a match is exact.

use std::{cell::RefCell, collections::VecDeque};

use naru_model::apply::ObjectType;
use naru_store;

use super::ApiCall;

/// Number of results that each thread caches. Objects longer than `LONGEST` bytes are not cached.
const REMEMBERED: usize = 4;
const LONGEST: usize = 32 << 10;

thread_local! {
    static RECENT: RefCell<VecDeque<(CacheKey, Option<String>)>> = const { RefCell::new(VecDeque::new()) };
}

/// The cache key: every input that determines a new object's managed fields.
#[derive(Clone)]
pub(super) struct CacheKey {
    /// The object as JSON, with blank name and uid.
    pub object: Vec<u8>,
    object_type: ObjectType,
    resource: String,
    api_version: String,
    manager: String,
    /// The time of creation, to the second.
    pub time: String,
}

impl CacheKey {
    /// `object` is the new object's JSON, `time` its time of creation.
    pub fn new(call: &ApiCall<'_>, mut object: Vec<u8>, time: String) -> Self {
        naru_store::blank(&mut object, &["name", "uid"]);
        Self {
            object,
            object_type: call.served.object_type().clone(),
            resource: call.served.qualified.clone(),
            api_version: call.served.api_version.clone(),
            manager: call.manager.to_owned(),
            time,
        }
    }

    fn is(&self, other: &Self) -> bool {
        self.object == other.object
            && self.time == other.time
            && self.manager == other.manager
            && self.resource == other.resource
            && self.api_version == other.api_version
            && self.object_type.is(&other.object_type)
    }

    /// Returns the remembered `metadata.managedFields` as JSON, or computes them with `compute`.
    pub fn get_or_compute<E>(
        self,
        compute: impl FnOnce(&Self) -> Result<Option<String>, E>,
    ) -> Result<Option<String>, E> {
        let known = RECENT.with_borrow(|recent| {
            recent.iter().find(|(requested, _)| requested.is(&self)).map(|(_, response)| response.clone())
        });
        if let Some(response) = known {
            return Ok(response);
        }
        let response = compute(&self)?;
        if self.object.len() <= LONGEST {
            RECENT.with_borrow_mut(|recent| {
                recent.truncate(REMEMBERED - 1);
                recent.push_front((self, response.clone()));
            });
        }
        Ok(response)
    }
}
