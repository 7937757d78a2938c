//! Searches source code, and the files of other hosts, for signs that a deployment would lose data, publish something
//! private, or fail.
//!
//! Advice warns, or stops a deployment. A detector that takes a value from such a search marks it as a guess.

pub mod bundle; // The features that bundled JavaScript needs.
mod bundle_code; // Tells the code of a bundle from its texts.
pub mod code; // The ports and stores in a server's source code.
pub mod data_files; // Files of data that a server rewrites.
pub mod database_paths; // The file that Python's `sqlite3` opens.
pub mod django;
mod env_reads; // The names that a bundle reads from `env`.
pub mod example_variables; // The variables of `.env.example` that have no default.
pub mod framework_config; // `next.config.js` and its like.
pub mod host_config; // `vercel.json` and its like.
pub mod ignored; // Settings for other hosts.
pub mod local_servers;
pub mod outside_databases; // A server's databases in files outside its project.
pub mod python_variables;
pub mod rust_modules;
pub mod scratch_paths; // The logs and caches that a server creates.
pub mod server_code; // The code that a static site would drop or publish.
pub mod shipped_databases;
pub mod sql;
pub mod table_setup; // Tables that only a script creates.
pub mod undeclared_names; // Bindings and variables that no file declares.

use serde::Serialize;

use crate::origin::Place;

/// Something that the user should know before a deployment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "level", rename_all = "lowercase")]
pub enum Advice {
    Warning(Finding),
    /// `naru deploy` refuses the project, unless a flag or the deployed application settles this.
    Stop(Finding),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub place: Option<Place>,
    /// A sentence that has the remedy, if there is one.
    pub reason: String,
    /// The key of `naru.toml` that settles it.
    pub key: Option<&'static str>,
}
