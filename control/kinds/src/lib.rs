//! The built-in kinds and custom resources: their defaults, validation and table columns.
//!
//! A kind is one file here that implements [`Kind`], and a line in [`builtin`]. The generic request path is in the API
//! server; it never checks which kind it serves.

mod admissionregistration;
mod allocation;
mod apiservice;
mod application;
mod autoscaler;
mod builtin;
mod certificates;
mod configmap;
mod controllerrevision;
mod core_computed;
mod crd;
mod cronjob;
mod daemonset;
mod deployment;
mod devices;
mod disruptionbudget;
mod endpoints;
mod endpointslice;
mod event;
mod features; // Features that are off.
mod flowcontrol;
mod job;
mod lease;
mod limitrange;
mod namespace;
mod networking;
mod node;
mod persistentvolume;
mod persistentvolumeclaim;
mod pod;
mod pod_certificates;
mod podspec;
mod podtemplate;
mod priorityclass;
mod queue;
mod rbac;
mod replicaset;
mod replicationcontroller;
mod resourcequota;
mod reviews;
mod runtimeclass;
mod secret;
mod service;
mod serviceaccount;
#[cfg(test)]
mod stable_kinds;
mod statefulset;
mod storage;
mod storage_migration;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod webhook_client; // How webhooks are reached.
mod workload; // Rules for pod templates and their selectors.

pub use builtin::builtin;
pub use crd::CustomResources;

use naru_access::{auth, expressions, webhook};
use naru_apimachinery::{
    AnyObject, Behavior, Column, Context, Conversion, ErasedKind, Kind, Kinds, Scale, Served, capabilities,
    erased, kind, table,
};
use naru_cel as cel;
use naru_model::ApiError;
use naru_store as store;
