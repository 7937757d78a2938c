//! The objects by which applications are judged.

use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{Event, PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use naru_application::{Application, queue::Queue};

use super::traffic::WorkloadList;

/// The objects of some or all applications of one namespace.
#[derive(Default)]
pub struct NamespaceObjects {
    pub applications: Vec<Application>,
    pub deployments: Vec<Deployment>,
    pub pods: Vec<Pod>,
    pub claims: Vec<PersistentVolumeClaim>,
    pub queues: Vec<Queue>,
    pub config_maps: Vec<ObjectMeta>,
    pub telemetry: WorkloadList,
    /// The warning events of all objects.
    pub warnings: Vec<Event>,
    /// Whether the namespace is that of a suspended tenant.
    pub is_suspended: bool,
    pub read_at: jiff::Timestamp,
}
