//! Reads Spin applications: the locked form in images, `spin.toml`, and the runtime configuration.
//!
//! Pure: the caller reads the files. Errors are messages for the user, and contain no values of variables.

mod application;
mod cron;
mod dependency;
mod description;
mod locked;
mod manifest;
mod runtime_config;
mod source;
mod templates;
mod toml_file;

pub use application::{Application, Component};
pub use dependency::{Dependency, Inheritance};
pub use description::{Description, respond};
pub use locked::{FileContent, LockedApplication};
pub use manifest::Manifest;
pub use naru_wasm_settings::CronTrigger;
pub use runtime_config::RuntimeConfig;
pub use source::Source;
