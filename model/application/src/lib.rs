//! The kind `Application` (`naru.dev/v1alpha1`), and the standard objects that stand for one.
//!
//! The API server, the controller and the command line call the same functions, so they cannot differ on a spec's meaning.
//!
//! **Invariant:** no I/O and no clock.
//! Not here: how a rollout proceeds (`control/controllers`), and how a project becomes a spec (`cli`).

mod address; // `PORT`, and the `Host` of the health check.
pub mod addresses; // Hosts, paths and logins.
mod adoption;
pub mod autoscaler;
pub mod canary_share; // The canary's share of calls to the Service.
pub mod claim; // The claim with the application's data.
pub mod commits; // The version at each commit.
mod cron_times; // The times of schedules.
mod data_layout; // The names under which a Worker has stored data.
pub mod data_users; // Other workloads that use an application's data.
mod defaults; // Comparison of pod templates.
pub mod deletion;
mod failure; // Failed pods.
pub mod first_request;
mod handlers; // The queues and schedules of an application.
pub mod http_server; // Counting and draining for programs that listen by themselves.
pub mod image; // The digest of a version's image.
mod manifest;
pub mod names; // Names, labels and annotations.
mod notation; // Keeps a spec as it was sent.
mod objects; // Deployments and Services.
pub mod queue; // The kind `Queue`.
mod requests; // The requests that limits bring along.
pub mod restored_volume; // Volumes that a snapshot may know in an outdated state.
pub mod rollback;
pub mod route;
mod scaling;
mod schema; // OpenAPI schemas in Kubernetes' form.
pub mod seccomp;
pub mod secret_scopes;
pub mod secrets;
pub mod send_to; // The queues of other applications.
pub mod service_container;
mod spec;
mod status;
pub mod subscription_check;
pub mod task; // The Jobs of commands that run once.
mod task_state;
mod template;
pub mod transfer; // The frames in which volumes are sent.
mod validation;
pub mod volume; // Locks and backups of the claim.
pub mod workerd; // The pod of a Worker on workerd.

pub use address::HOST_VARIABLE;
pub use addresses::{Address, Addresses, Login};
pub use adoption::adopted_version;
pub use cron_times::{CronTimes, ScheduleError};
pub use data_layout::DataLayout;
pub use defaults::{KUBECTL_RESTARTED_AT, is_equivalent};
pub use failure::{failure_log, is_failure, last_service_exit};
pub use handlers::{ApplicationQueue, ApplicationSchedule, Handlers, queue_specs};
pub use notation::Notation;
pub use objects::{deployment, has_two_replicas_by_default, internal_address, service};
pub use scaling::{keep_awake, scales_to_zero};
pub use spec::{
    Application, ApplicationSpec, Canary, ClientLimits, Exposure, Limits, ProgramKind, Storage, Tls, Version,
    VolumeBackup,
};
pub use status::{ApplicationStatus, Deletion, ReleaseState, VersionRecord, VersionState, conditions};
pub use task_state::{TaskFailure, TaskState};
pub use template::{DATA_STORE_ANNOTATIONS, TemplateContext, TemplatePatchError, pod_template};
pub use validation::validate;
