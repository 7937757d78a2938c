//! Flags of `naru promote`, `rollback`, `history`, `delete`, `status` and `logs`.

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
    /// A section of the wrangler file, such as staging. It is the application NAME-ENVIRONMENT, with its own data and secrets.
    #[arg(long)]
    pub environment: Option<String>,
}

impl NamespaceArgs {
    /// The name in the cluster of the application `name`, or else of the project in the current directory.
    pub fn application(&self, name: Option<&str>) -> anyhow::Result<String> {
        match name {
            Some(name) => Ok(naru_project::name_in_environment(name, self.environment.as_deref())),
            None => naru_project::default_application_name(self.environment.as_deref()),
        }
    }

    /// As [`NamespaceArgs::application`], but `None` unless `name` or `--environment` chooses one.
    pub fn chosen_application(&self, name: Option<&str>) -> anyhow::Result<Option<String>> {
        (name.is_some() || self.environment.is_some()).then(|| self.application(name)).transpose()
    }

    /// The flags that name an application in another command. Without the namespace or the kubeconfig, that command could
    /// change another cluster's data.
    pub fn application_flags(&self, name: &str) -> String {
        let namespace = self.namespace.iter().map(|namespace| format!("-n {namespace}"));
        let kubeconfig = self.kubeconfig.iter().map(|path| format!("--kubeconfig {}", path.display()));
        [format!("--app {name}")].into_iter().chain(namespace).chain(kubeconfig).collect::<Vec<_>>().join(" ")
    }
}

#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// The application [default: that of the project in this directory].
    pub name: Option<String>,
    /// Only change the canary's share of the requests.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(0..=100))]
    pub to: Option<u8>,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The application [default: that of the project in this directory].
    pub name: Option<String>,
    /// The number of a good version in `naru history`.
    #[arg(long, value_name = "VERSION", value_parser = value_parser!(i64).range(1..))]
    pub to: Option<i64>,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct WaitArgs {
    /// How long to wait. The cluster carries on afterwards [default: until the rollout succeeds or fails].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The application [default: that of the project in this directory].
    pub name: Option<String>,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// The application [default: that of the project in this directory].
    pub name: Option<String>,
    /// Also delete its key-value stores, SQLite databases, blobs, messages, claim and secrets, for good. Needs NAME, and a
    /// confirmation.
    #[arg(long, requires = "name")]
    pub data: bool,
    /// Do not prompt for a confirmation.
    #[arg(short, long)]
    pub yes: bool,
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
    /// The application [default: that of the project in this directory].
    pub name: Option<String>,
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
