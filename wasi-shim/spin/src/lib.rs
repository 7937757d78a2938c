//! Reads Spin applications: the locked form in images, `spin.toml`, and the runtime configuration. A wasmCloud
//! workload has the locked form, too.
//!
//! Pure: the caller reads the files.

mod application;
mod cron;
mod dependency;
mod description;
mod error;
mod locked;
mod manifest;
mod runtime_config;
mod source;
mod templates;
mod toml_file;
mod trigger_settings;
mod workload;

pub use application::{Application, Component};
pub use dependency::{Dependency, Inheritance};
pub use description::{Description, respond};
pub use error::{ManifestError, RuntimeConfigError};
pub use locked::{FileContent, LockedApplication};
pub use manifest::Manifest;
pub use naru_wasm_settings::{CronTrigger, NATS_URL};
pub use runtime_config::RuntimeConfig;
pub use source::{Package, Source};
pub use workload::{WorkloadRole, WorkloadSettings};
