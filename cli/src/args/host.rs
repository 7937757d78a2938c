//! Flags of `naru down` and `naru doctor`.

use std::path::PathBuf;

use clap::Args;

use super::values::OutputFormat;

#[derive(Debug, Args)]
pub struct DownArgs {
    /// The cluster's data directory [default: ~/.naru]. With that of a `naru node`, stop only that node.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// The cluster's data directory [default: ~/.naru].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", default_value = "table")]
    pub output: OutputFormat,
}
