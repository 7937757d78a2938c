//! Builds the project of a plan with the usual tools of its language, and packs the result as an [`Artifact`].
//!
//! All output of the tools goes to stderr. Not here: reading what was built (`program`).

mod artifact;
mod assets; // Static files, for any recipe.
mod builder; // Takes a plan through its steps.
mod built; // The result of the tools, before it is packed.
mod cargo;
mod command; // A shell command of the user's.
mod dockerfile;
mod drizzle; // Generates the migrations of a Worker that has none.
pub(crate) mod git;
mod interpreter; // Builds an interpreter once for all projects.
mod javascript;
mod javascript_interpreter;
mod npm;
mod output;
mod own_code; // Whether Docker or pip would run code of the project.
mod packages; // Installs the dependencies of npm and Python projects.
mod process; // Runs a tool so that it stops with us.
mod pyproject;
mod python;
mod remedy; // For a build that has failed.
mod server;
mod site;
mod spin;
mod steps; // Chooses the code of a recipe for each step of a build.
#[cfg(test)]
mod tests;
mod toolchain;
mod wash;
mod wit; // Fetches WIT packages.
mod workerd; // Packs a Worker for workerd.

pub use artifact::Artifact;
pub use builder::{BuildMode, BuildOptions, Builder, LinuxTarget};
pub use drizzle::DrizzleConfig;
pub(crate) use javascript::intl::{MissingIntl, prepare as prepare_intl};
pub(crate) use javascript_interpreter::prepare as prepare_javascript;
pub(crate) use packages::OTHER_LOCKS;
pub(crate) use process::run as run_tool;
pub(crate) use toolchain::query;
