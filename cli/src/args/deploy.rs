//! Flags of `naru deploy`.

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use serde::{Deserialize, Serialize};

use super::{
    application::NamespaceArgs,
    checks,
    container::{ProgramArgs, container_dir},
    values::duration,
};

#[derive(Debug, Args)]
pub struct DeployArgs {
    /// A project's directory or a Spin manifest, which is built first; a .wasm file; or an image.
    #[arg(value_name = "DIR|FILE|IMAGE", default_value = ".")]
    pub source: String,
    /// The application's name [default: that of the project, file or image].
    #[arg(long)]
    pub name: Option<String>,
    /// Deploy the result of an earlier build.
    #[arg(long)]
    pub no_build: bool,
    #[command(flatten)]
    pub program: ProgramArgs,
    /// Remove a variable or a secret; or else a setting, by its key in naru.toml, such as limits.memory. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub unset: Vec<String>,
    /// The clients that can reach the application [default: public, or none for a program without HTTP].
    #[arg(long, value_name = "HOW", value_enum)]
    pub expose: Option<Expose>,
    /// A host name of the application. May be repeated [default: a name under the cluster's domain, or under .localhost].
    #[arg(long, value_parser = checks::host)]
    pub host: Vec<String>,
    /// A Secret of the type kubernetes.io/tls with your own certificate for the hosts.
    #[arg(long, value_name = "NAME", value_parser = checks::object_name)]
    pub tls_secret: Option<String>,
    /// Run the new version beside the current one, with this share of the URL's requests.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(0..=100))]
    #[arg(conflicts_with_all = ["expose", "host", "tls_secret", "replicas", "idle_timeout", "scale_to_zero"])]
    pub canary: Option<u8>,
    /// Run this many pods, which idle only with --idle-timeout [default: 1, or 2 for a stateless WebAssembly service on
    /// several nodes].
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..))]
    pub replicas: Option<u16>,
    /// After this time without requests, unload a WebAssembly service, and scale any other server to zero [default: 1m].
    #[arg(long, value_name = "TIME", value_parser = checks::idle_timeout)]
    pub idle_timeout: Option<String>,
    /// Delete the pods of an idle WebAssembly service, too. Its next request then needs the control plane.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub scale_to_zero: Option<bool>,
    /// The port on which a Linux container or a WebAssembly command listens [default: a Dockerfile's EXPOSE, or 8080].
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// A path that must respond with success before a pod gets requests, such as /healthz.
    #[arg(long, value_name = "PATH", value_parser = checks::url_path)]
    pub health_path: Option<String>,
    /// The size of the claim for kept directories [default: 1Gi].
    #[arg(long, value_name = "SIZE", value_parser = checks::size)]
    pub storage: Option<String>,
    /// A directory of the container that the claim keeps, beside each VOLUME of the image. May be repeated.
    #[arg(long, value_name = "PATH", value_parser = container_dir)]
    pub storage_path: Vec<String>,
    /// Add nothing to the claim, for an image whose VOLUME need not last. Give it for each version.
    #[arg(long, conflicts_with_all = ["storage", "storage_path"])]
    pub no_storage: bool,
    /// Print the objects, and change nothing in the cluster.
    #[arg(long)]
    pub dry_run: bool,
    /// The format for --dry-run.
    #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "yaml", requires = "dry_run")]
    pub output: ManifestFormat,
    /// How long this version may take to become ready [default: 3m].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

/// The value of `--expose`. It is read as users write it, and serialized as an Application has it.
#[derive(Debug, Clone, Copy, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all(deserialize = "lowercase"))]
pub enum Expose {
    /// HTTP at its hosts, and in the cluster.
    Public,
    /// HTTP in the cluster only.
    Private,
    /// Plain TCP in the cluster only.
    #[serde(rename(serialize = "TCP", deserialize = "tcp"))]
    Tcp,
    /// No port, as for a worker.
    None,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum ManifestFormat {
    Yaml,
    Json,
}
