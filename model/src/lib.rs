//! Facts and functions about API objects that all parts of Naru share. Pure: no I/O, no tokio.
//!
//! The control plane, the node agent and the tests all use this crate, so that a quantity, a selector or a
//! patch means the same thing everywhere.

pub mod admission_policy;
pub mod amounts;
mod api_error;
pub mod apply;
mod cluster_settings;
pub mod condition;
pub mod cron;
pub mod csi;
pub mod custom_resource;
pub mod duration;
mod eviction;
pub mod flow_control;
pub mod intstr;
pub mod json;
pub mod json_memory;
pub mod load_balancer;
pub mod loopback;
pub mod network_policy;
pub mod node_affinity;
pub mod node_features;
pub mod node_key;
pub mod node_volumes;
mod object;
pub mod owner;
pub mod patch;
pub mod pod;
pub mod pod_brief;
pub mod quantity;
pub mod registry_credentials;
mod request;
pub mod resource;
pub mod rfc3339;
pub mod schemas;
pub mod selector;
pub mod sleep;
pub mod spread;
pub mod status;
pub mod storage;
pub mod taint;
pub mod telemetry;
pub mod tenant;
pub mod usage;
pub mod validation;
pub mod version;

pub use api_error::{ApiError, StoreOutage};
pub use cluster_settings::{Cidr, ClusterSettings, ParseCidrError};
pub use eviction::{EvictionThresholds, ParseThresholdError, Threshold};
pub use naru_image_name as image_name;
pub use object::Object;
pub use pod_brief::PodBrief;
pub use request::{Delete, Patch};
pub use resource::ResourceInfo;
