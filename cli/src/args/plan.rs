//! Flags of `naru plan` and `naru build`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::values::non_empty;

#[derive(Debug, Args)]
pub struct PlanArgs {
    /// A project's directory, or a Spin manifest.
    #[arg(value_name = "DIR", default_value = ".")]
    pub source: String,
    /// The environment of naru.toml or the wrangler file whose settings apply, such as staging.
    #[arg(long, value_parser = non_empty)]
    pub environment: Option<String>,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "toml")]
    pub output: PlanFormat,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum PlanFormat {
    Toml,
    Json,
}

#[derive(Debug, Args)]
pub struct BuildArgs {
    /// A project's directory, or a Spin manifest.
    #[arg(value_name = "DIR", default_value = ".")]
    pub source: String,
    /// The file to write, such as shop.naru.
    #[arg(short, long, value_name = "FILE", required_unless_present = "push")]
    pub output: Option<PathBuf>,
    /// Push the result to a registry, with the login of `docker login`. The command prints its address for `naru deploy`.
    #[arg(long, value_name = "IMAGE", conflicts_with = "output")]
    pub push: Option<String>,
    /// Build the program of this environment. The file is also for all others that have the same program.
    #[arg(long, value_parser = non_empty)]
    pub environment: Option<String>,
}
