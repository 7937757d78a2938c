//! The newest scheduled snapshot, as members publish it and `naru status` reports it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewestSnapshot {
    pub time: Timestamp,
    #[serde(flatten)]
    pub place: SnapshotPlace,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SnapshotPlace {
    Bucket { bucket: String },
    Directory { server: String, path: String },
}
