//! Compiles the decoders of the kinds that several crates read, once.
//!
//! Generic code is compiled in each crate that uses it, unless a dependency has that instance already. The compiler shares
//! instances at `opt-level` 0, 1, `s` and `z`.

use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, ReplicaSet, StatefulSet},
    batch::v1::{CronJob, Job},
    core::v1::{
        ConfigMap, Event, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service,
        ServiceAccount,
    },
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, NetworkPolicy},
};
use serde::de::DeserializeOwned;

#[used]
static DECODERS: &[fn(&[u8]) -> bool] = &[
    decodes::<ConfigMap>,
    decodes::<CronJob>,
    decodes::<DaemonSet>,
    decodes::<Deployment>,
    decodes::<EndpointSlice>,
    decodes::<Event>,
    decodes::<Ingress>,
    decodes::<Job>,
    decodes::<Namespace>,
    decodes::<NetworkPolicy>,
    decodes::<Node>,
    decodes::<PersistentVolume>,
    decodes::<PersistentVolumeClaim>,
    decodes::<Pod>,
    decodes::<ReplicaSet>,
    decodes::<Secret>,
    decodes::<Service>,
    decodes::<ServiceAccount>,
    decodes::<StatefulSet>,
];

fn decodes<T: DeserializeOwned>(json: &[u8]) -> bool {
    super::from_slice::<T>(json).is_ok()
}
