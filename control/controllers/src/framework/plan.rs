//! The result of a reconciler: the writes in their order, and the time of the next reconcile.

use std::{borrow::Cow, fmt, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use k8s_openapi::api::{
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::{CronJob, Job},
    certificates::v1::{CertificateSigningRequest, ClusterTrustBundle},
    core::v1::{
        ConfigMap, Endpoints, Namespace, Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod,
        ReplicationController, Secret, Service, ServiceAccount,
    },
    discovery::v1::EndpointSlice,
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    storage::v1::VolumeAttachment,
    storagemigration::v1::StorageVersionMigration,
};
use naru_apimachinery::ApiClient;
use naru_application::{Application, queue::Queue};
use naru_model::{ApiError, Delete, Object, Patch};
use naru_store::{Entry, Key};

macro_rules! bodies {
    ($($kind:ident),*) => {
        /// An object of any kind that controllers write. Shared, because a thousand creates may have the same
        /// body.
        #[derive(Debug, Clone)]
        pub enum Body { $($kind(Arc<$kind>)),* }

        $(impl From<$kind> for Body {
            fn from(object: $kind) -> Self {
                Self::$kind(Arc::new(object))
            }
        })*

        impl Body {
            pub fn name(&self) -> &str {
                match self { $(Self::$kind(object) => object.name()),* }
            }
            /// The resource and the object in JSON, for tests that simulate the API.
            #[cfg(test)]
            pub fn to_json(&self) -> (String, serde_json::Value) {
                match self {
                    $(Self::$kind(object) => {
                        let json = serde_json::to_value(object).expect("every kind serializes");
                        (super::resource_of::<$kind>(), json)
                    })*
                }
            }
            pub(super) async fn create(&self, client: &ApiClient) -> Result<Arc<Entry>, ApiError> {
                match self { $(Self::$kind(object) => client.create(&**object).await),* }
            }
            pub(super) async fn update(&self, client: &ApiClient) -> Result<Arc<Entry>, ApiError> {
                match self { $(Self::$kind(object) => client.update(&**object).await),* }
            }
            pub(super) async fn update_status(&self, client: &ApiClient) -> Result<Arc<Entry>, ApiError> {
                match self { $(Self::$kind(object) => client.update_status(&**object).await),* }
            }
        }
    };
}

bodies!(
    Application,
    CertificateSigningRequest,
    ClusterRole,
    ClusterTrustBundle,
    ConfigMap,
    ControllerRevision,
    CronJob,
    DaemonSet,
    Deployment,
    EndpointSlice,
    Endpoints,
    HorizontalPodAutoscaler,
    Job,
    Namespace,
    Node,
    PersistentVolume,
    PersistentVolumeClaim,
    Pod,
    PodDisruptionBudget,
    Queue,
    ReplicaSet,
    ReplicationController,
    Secret,
    Service,
    ServiceAccount,
    StatefulSet,
    StorageVersionMigration,
    ValidatingAdmissionPolicy,
    VolumeAttachment
);

/// A request to the API, or another action.
#[derive(Debug, Clone)]
pub enum Action {
    Create(Body),
    /// Creates an object of a resource without a Rust type, such as a custom resource.
    CreateResource {
        resource: &'static str,
        object: serde_json::Value,
    },
    /// Fails with a conflict if the object was changed after the decision.
    Update(Body),
    /// As `Update`, for the status.
    UpdateStatus(Body),
    Patch {
        key: Key,
        subresource: &'static str,
        patch: Patch,
    },
    Delete {
        key: Key,
        options: Delete,
    },
    /// Sets the replicas in the object's scale. Fails if the object was replaced in the meantime.
    Scale {
        key: Key,
        uid: String,
        replicas: i32,
    },
    /// Changes nothing; only emits the write's events.
    EmitEvent,
    /// Runs a side effect instead of a request.
    Effect(Arc<dyn Effect>),
}

/// A side effect outside the API, such as a request to another server. The controller must save the result, including
/// failures, for its next reconcile, and schedule that reconcile itself.
pub trait Effect: fmt::Debug + Send + Sync {
    fn run(&self) -> BoxFuture<'_, ()>;
}

/// The type, reason and message of an event. In the message, `{name}` is replaced by the name of the written
/// object, and `{error}` by the API's error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub type_: &'static str,
    pub reason: Cow<'static, str>,
    pub message: String,
}

impl Event {
    pub fn normal(reason: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self { type_: "Normal", reason: reason.into(), message: message.into() }
    }
    pub fn warning(reason: impl Into<Cow<'static, str>>, message: impl Into<String>) -> Self {
        Self { type_: "Warning", reason: reason.into(), message: message.into() }
    }
}

/// The events to write after a request succeeded or failed.
#[derive(Debug, Clone)]
pub struct Report {
    pub about: ObjectReference,
    pub success: Option<Event>,
    /// With this event, the failure is also passed to the key's next reconcile, as `last_failure` of the view.
    pub failure: Option<Event>,
}

/// An action, with the events to emit on success or failure.
#[derive(Debug, Clone)]
pub struct Write {
    pub action: Action,
    pub report: Option<Report>,
    /// Whether a failure is passed to the key's next reconcile, as `last_failure` of the view, even without an event.
    pub is_remembered: bool,
}

impl Write {
    pub fn create(body: impl Into<Body>) -> Self {
        Action::Create(body.into()).into()
    }
    pub fn update(body: impl Into<Body>) -> Self {
        Action::Update(body.into()).into()
    }
    pub fn update_status(body: impl Into<Body>) -> Self {
        Action::UpdateStatus(body.into()).into()
    }
    pub fn strategic_patch(key: Key, patch: serde_json::Value) -> Self {
        Action::Patch { key, subresource: "", patch: Patch::Strategic(patch) }.into()
    }
    pub fn strategic_status_patch(key: Key, patch: serde_json::Value) -> Self {
        Action::Patch { key, subresource: "status", patch: Patch::Strategic(patch) }.into()
    }
    pub fn merge_patch(key: Key, subresource: &'static str, patch: serde_json::Value) -> Self {
        Action::Patch { key, subresource, patch: Patch::Merge(patch) }.into()
    }
    pub fn effect(effect: impl Effect + 'static) -> Self {
        Action::Effect(Arc::new(effect)).into()
    }
    /// Deletes the object. Fails if it was replaced in the meantime.
    pub fn delete<T: Object>(object: &T) -> Self {
        let key = super::key_of::<T>(object.namespace(), object.name());
        let options = Delete { uid: Some(object.uid().into()), ..Delete::default() };
        Action::Delete { key, options }.into()
    }
    #[must_use]
    pub fn reported(mut self, report: Report) -> Self {
        self.report = Some(report);
        self
    }
}

impl From<Action> for Write {
    fn from(action: Action) -> Self {
        Self { action, report: None, is_remembered: false }
    }
}

/// Writes that may run concurrently.
#[derive(Debug, Clone, Default)]
pub struct Stage {
    pub writes: Vec<Write>,
    /// Starts with one write and doubles the batch size while all succeed. If all writes fail for the same reason, such
    /// as a quota, few are wasted.
    pub slow_start: bool,
}

impl Stage {
    pub fn of(write: Write) -> Self {
        Self { writes: vec![write], slow_start: false }
    }
}

/// Writes in stages, and the time of the next reconcile. If a write fails, later stages are skipped.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    pub stages: Vec<Stage>,
    pub again: Option<Duration>,
}

impl Plan {
    pub fn nothing() -> Self {
        Self::default()
    }

    /// Adds a stage of concurrent writes after the existing ones.
    pub fn then(&mut self, writes: impl IntoIterator<Item = Write>) {
        let writes = Vec::from_iter(writes);
        if !writes.is_empty() {
            self.stages.push(Stage { writes, slow_start: false });
        }
    }

    pub fn then_slowly(&mut self, writes: impl IntoIterator<Item = Write>) {
        let before = self.stages.len();
        self.then(writes);
        for stage in self.stages.iter_mut().skip(before) {
            stage.slow_start = true;
        }
    }

    /// Adds a write to the first stage. For a status that must not wait for a thousand creates, because it
    /// describes the state before them.
    pub fn at_once(&mut self, write: Write) {
        match self.stages.first_mut().filter(|stage| !stage.slow_start) {
            Some(stage) => stage.writes.push(write),
            None => self.stages.insert(0, Stage::of(write)),
        }
    }

    /// Schedules another reconcile after `delay`, unless an earlier one is already scheduled.
    pub fn requeue_after(&mut self, delay: Duration) {
        self.again = Some(self.again.map_or(delay, |again| again.min(delay)));
    }

    /// Drops the writes that create Pods or Jobs, and all later stages, which may depend on them.
    pub(super) fn start_nothing(&mut self) {
        let starts = |write: &Write| matches!(write.action, Action::Create(Body::Pod(_) | Body::Job(_)));
        let Some(first) = self.stages.iter().position(|stage| stage.writes.iter().any(starts)) else {
            return;
        };
        self.stages.truncate(first + 1);
        self.stages[first].writes.retain(|write| !starts(write));
        self.stages.retain(|stage| !stage.writes.is_empty());
        self.again = None;
    }

    /// All writes, in order.
    #[cfg(test)]
    pub fn writes(&self) -> impl Iterator<Item = &Write> {
        self.stages.iter().flat_map(|stage| &stage.writes)
    }

    pub fn is_nothing(&self) -> bool {
        self.stages.is_empty()
    }
}
