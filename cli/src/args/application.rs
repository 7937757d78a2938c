//! Flags of `naru deploy`, `promote`, `rollback`, `delete`, `status` and `logs`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum, value_parser};
use naru_model::{quantity::Quantity, validation::names::is_dns1123_subdomain};

use super::{
    container::{EnvironmentArgs, container_dir},
    values::{OutputFormat, duration, name},
};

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
pub struct DeployArgs {
    /// A project's directory, which is built first; a .wasm file; or an image.
    #[arg(value_name = "DIR|FILE|IMAGE", default_value = ".")]
    pub program: String,
    /// The application's name [default: that of the project, file or image].
    #[arg(long)]
    pub name: Option<String>,
    #[command(flatten)]
    pub environment: EnvironmentArgs,
    /// An environment variable that is kept in a Secret; a name alone takes its value from this shell. May be repeated.
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub secret: Vec<String>,
    /// Remove a variable or secret that the previous version has. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    /// The host of the URL. May be repeated [default: NAME.localhost, or NAME.NAMESPACE.localhost].
    #[arg(long, value_parser = host)]
    pub host: Vec<String>,
    /// Run the new version beside the current one, with this share of the URL's requests.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(0..=100))]
    #[arg(conflicts_with_all = ["host", "replicas", "idle_timeout", "scale_to_zero"])]
    pub canary: Option<u8>,
    /// Run this many pods, which never idle [default: 1, or 2 for a stateless WebAssembly service on several nodes].
    #[arg(long, value_name = "N", value_parser = value_parser!(i32).range(1..))]
    #[arg(conflicts_with_all = ["idle_timeout", "scale_to_zero"])]
    pub replicas: Option<i32>,
    /// After this time without requests, unload a WebAssembly service, and scale any other program to zero [default: 1m].
    #[arg(long, value_name = "TIME", value_parser = idle_timeout)]
    pub idle_timeout: Option<Duration>,
    /// Delete the pods of an idle WebAssembly service, too. Its next request then needs the control plane.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub scale_to_zero: Option<bool>,
    /// The memory limit of a pod, such as 128Mi.
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub memory: Option<Quantity>,
    /// The CPU limit of a pod, such as 500m for half a core.
    #[arg(long, value_name = "CORES", value_parser = cores)]
    pub cpu: Option<Quantity>,
    /// How long a WebAssembly guest may take to begin a response.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub request_timeout: Option<Duration>,
    /// The port on which a Linux container or a WebAssembly command listens [default: 8080].
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// A path that must respond with success before a pod gets requests, such as /healthz.
    #[arg(long, value_name = "PATH", value_parser = path)]
    pub health_path: Option<String>,
    /// Create a claim of this size for SQLite and blobs, and for an image's VOLUME [default: 1Gi, if the program imports either].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub storage: Option<Quantity>,
    /// A directory of the container that the claim keeps. May be repeated [default: each VOLUME of the image].
    #[arg(long, value_name = "PATH", value_parser = container_dir)]
    pub storage_path: Vec<String>,
    /// Create no claim, for a program that imports SQLite or blobs without using them. Give it for each version.
    #[arg(long, conflicts_with_all = ["storage", "storage_path", "migrations"])]
    pub no_storage: bool,
    /// A directory of migrations for the SQLite database. Each is applied once, in the order of their numbers.
    #[arg(long, value_name = "DIR")]
    pub migrations: Option<PathBuf>,
    /// Print the objects, and change nothing in the cluster.
    #[arg(long)]
    pub dry_run: bool,
    /// The format for --dry-run.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "yaml", requires = "dry_run")]
    pub output: ManifestFormat,
    #[command(flatten)]
    pub rollout: RolloutArgs,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
    /// Arguments for the program.
    #[arg(last = true)]
    pub args: Vec<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum ManifestFormat {
    Yaml,
    Json,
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

fn host(text: &str) -> Result<String, String> {
    let host = text.to_ascii_lowercase();
    let is_valid = is_dns1123_subdomain(&host) && host.parse::<std::net::IpAddr>().is_err();
    is_valid
        .then_some(host)
        .ok_or_else(|| "must be a DNS name without scheme or port, such as shop.example.com".into())
}

fn idle_timeout(text: &str) -> Result<Duration, String> {
    let timeout = Some(duration(text)?).filter(|timeout| timeout.as_secs() > 0);
    timeout.ok_or_else(|| "must be at least 1s".into())
}

/// Parses a size. The minimum catches `128` and `128m` for `128Mi`.
fn size(text: &str) -> Result<Quantity, String> {
    let size = text.parse::<Quantity>().ok().filter(|size| size.value() >= 1_000_000);
    size.ok_or_else(|| "must be a size of at least 1M, such as 128Mi or 1Gi".into())
}

fn cores(text: &str) -> Result<Quantity, String> {
    let cores = text.parse::<Quantity>().ok().filter(|cores| cores.milli_value() > 0);
    cores.ok_or_else(|| "must be a number of cores, such as 2 or 500m".into())
}

fn path(text: &str) -> Result<String, String> {
    text.starts_with('/').then(|| text.to_owned()).ok_or_else(|| "must begin with /".into())
}
