//! Flags of `naru promote`, `rollback`, `restart`, `stop`, `start`, `history`, `delete`, `status` and `logs`.

use std::time::Duration;

use clap::{ArgGroup, Args, value_parser};

use super::{
    target::NamedTargetArgs,
    values::{OutputFormat, duration},
};

#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// Only change the canary's share of the requests.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(0..=100))]
    pub to: Option<u8>,
    #[command(flatten)]
    pub loss: LossArgs,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The number of a good version in `naru history`.
    #[arg(long, value_name = "VERSION", value_parser = value_parser!(i64).range(1..))]
    pub to: Option<i64>,
    /// Return to what was deployed at this commit of Git. In a project with members, all of them do.
    #[arg(long, value_name = "SHA", value_parser = commit, conflicts_with = "to")]
    pub commit: Option<String>,
    #[command(flatten)]
    pub loss: LossArgs,
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

#[derive(Debug, Args)]
pub struct LifecycleArgs {
    #[command(flatten)]
    pub wait: WaitArgs,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

#[derive(Debug, Args)]
pub struct StopArgs {
    #[command(flatten)]
    pub loss: LossArgs,
    #[command(flatten)]
    pub lifecycle: LifecycleArgs,
}

#[derive(Debug, Args)]
pub struct LossArgs {
    /// Do not prompt for a confirmation if the pods would lose files that are outside a volume.
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct WaitArgs {
    /// How long to wait. The cluster carries on afterwards [default: until the rollout succeeds or fails].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub struct HistoryArgs {
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("application").args(["name", "app"]))]
pub struct DeleteArgs {
    /// Also delete its key-value stores, SQLite databases, blobs, messages, claim and secrets, for good. Needs the name, and a
    /// confirmation.
    #[arg(long, requires = "application")]
    pub data: bool,
    /// Do not prompt for a confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

#[derive(Debug, Args)]
#[command(mut_arg("app", |app| app.help("The application [default: all of the namespace]")))]
pub struct StatusArgs {
    /// Show the applications of all namespaces, and the hosts.
    #[arg(short = 'A', long, conflicts_with_all = ["name", "app", "namespace", "environment"])]
    pub all_namespaces: bool,
    /// Exit with 1 if one of these applications has a problem; with -A, also a host, a backup or the alert webhook.
    #[arg(long)]
    pub check: bool,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "table")]
    pub output: OutputFormat,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Keep printing new lines, until Ctrl-C.
    #[arg(short, long)]
    pub follow: bool,
    /// Print all lines of this period, such as 30m or 24h [default: the latest 1000 lines].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub since: Option<Duration>,
    /// Begin with only this many of the latest lines.
    #[arg(long, value_name = "N")]
    pub tail: Option<usize>,
    /// Begin each line with its time.
    #[arg(long)]
    pub timestamps: bool,
    #[command(flatten)]
    pub target: NamedTargetArgs,
}

fn commit(text: &str) -> Result<String, &'static str> {
    let hash = text.to_ascii_lowercase();
    naru_application::commits::is_hash(&hash)
        .then_some(hash)
        .ok_or("must be the hash of a commit, with at least four digits")
}
