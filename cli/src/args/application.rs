//! Flags of `naru promote`, `rollback`, `delete`, `status` and `logs`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, value_parser};

use super::values::{OutputFormat, duration, name};

/// Chooses a cluster and a namespace in it.
#[derive(Debug, Args)]
pub struct NamespaceArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The namespace [default: that of the kubeconfig].
    #[arg(short, long, value_parser = name)]
    pub namespace: Option<String>,
}

#[derive(Debug, Args)]
pub struct RolloutArgs {
    /// How long a version may take to become ready.
    #[arg(long, value_name = "TIME", default_value = "3m", value_parser = duration)]
    pub timeout: Duration,
}

#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// The application.
    pub name: String,
    /// Only change the canary's share of the requests.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(0..=100))]
    pub to: Option<u8>,
    #[command(flatten)]
    pub rollout: RolloutArgs,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The application.
    pub name: String,
    #[command(flatten)]
    pub rollout: RolloutArgs,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The application.
    pub name: String,
    /// Also delete its key-value store and its claim, with the databases, blobs and files in that, for good.
    #[arg(long)]
    pub data: bool,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// The application [default: all of the namespace].
    pub name: Option<String>,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct LogsArgs {
    /// The application.
    pub name: String,
    /// Keep printing new lines, until Ctrl-C.
    #[arg(short, long)]
    pub follow: bool,
    /// Begin with only this many of the latest lines.
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Begin each line with its time.
    #[arg(long)]
    pub timestamps: bool,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}
