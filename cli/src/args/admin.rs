//! Flags of the commands that administer a cluster: `snapshot`, `member`, `token`, `kubeconfig` and `version`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use naru_access::auth::JoinPurpose;

use super::{
    target::NamespaceArgs,
    values::{OutputFormat, duration, non_empty},
};

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save all objects, keys, images and applications' data of a running cluster, apart from volumes. Anyone who can read
    /// the file has full access to the cluster.
    Save {
        /// The file to write. An existing one is replaced when the new one is complete.
        file: PathBuf,
        /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
        #[arg(long, value_name = "FILE")]
        kubeconfig: Option<PathBuf>,
        /// Save the server's state even if it reaches no majority of the control plane, and so may lack the latest writes.
        #[arg(long)]
        allow_stale: bool,
    },
    /// Create a cluster's data directory from a snapshot, or restore one application's data in a running cluster.
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// A snapshot's file, s3://BUCKET/PREFIX for the newest in a bucket, or s3://BUCKET/PREFIX/NAME.
    pub snapshot: PathBuf,
    /// Restore the whole cluster into this data directory, which must be empty or new.
    #[arg(
        long,
        value_name = "DIR",
        required_unless_present = "app",
        conflicts_with_all = ["app", "yes", "namespace", "kubeconfig", "environment"]
    )]
    pub data_dir: Option<PathBuf>,
    /// Restore only the databases, blobs, messages and key-value stores of this application, in the running cluster.
    #[arg(long, value_name = "NAME", value_parser = non_empty)]
    pub app: Option<String>,
    /// Replace the application's data without a confirmation.
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
    /// The key with which the snapshot is encrypted, as all in a bucket are.
    #[arg(long, value_name = "FILE")]
    pub snapshot_key_file: Option<PathBuf>,
    /// The cluster's keys for encryption at rest, for a snapshot that a server has saved in its data directory.
    #[arg(long, value_name = "FILE", conflicts_with = "snapshot_key_file")]
    pub encryption_provider_config: Option<PathBuf>,
    /// A .env file with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and, if needed, AWS_REGION and AWS_ENDPOINT_URL
    /// [default: the environment].
    #[arg(long, value_name = "FILE")]
    pub snapshot_s3_env_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct MemberArgs {
    /// A kubeconfig for the cluster [default: as kubectl, then ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,
    #[command(subcommand)]
    pub command: MemberCommand,
}

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members. Fails if the control plane has no leader.
    #[command(alias = "list")]
    Ls {
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
    },
    /// Print the command with which one other host becomes a member.
    Add,
    /// Remove a member, dead or alive. `naru host rm` also removes the node on its host.
    Rm { name: String },
}

#[derive(Debug, Args)]
pub struct TokenArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,
    #[command(subcommand)]
    pub command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token, and print the command with which other hosts join.
    Create {
        /// The role of the joining hosts: `node`, or `member` (of the control plane, with all its keys).
        #[arg(long = "for", value_name = "PURPOSE", default_value_t = JoinPurpose::Node)]
        purpose: JoinPurpose,
        /// How long hosts can join with the token.
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
        ttl: Duration,
        /// A description, shown by `naru token ls`.
        #[arg(long, value_name = "TEXT", default_value = "")]
        description: String,
    },
    /// List the tokens, without their secrets.
    #[command(alias = "list")]
    Ls {
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
    },
    /// Remove tokens. Hosts that have joined with them stay in the cluster.
    Rm {
        /// The tokens, or only their ids.
        #[arg(required = true, value_name = "ID")]
        tokens: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct KubeconfigArgs {
    /// The cluster's data directory [default: ~/.naru, or /var/lib/naru if only that has a cluster].
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Add the cluster as a context to the file of KUBECONFIG, else to ~/.kube/config. Its current context stays.
    #[arg(long)]
    pub merge: bool,
    /// The name of that context.
    #[arg(long, value_name = "NAME", default_value = "naru", requires = "merge", value_parser = NonEmptyStringValueParser::new())]
    pub context: String,
}

#[derive(Debug, Args)]
pub struct VersionArgs {
    /// Print the version as JSON.
    #[arg(long)]
    pub json: bool,
}
