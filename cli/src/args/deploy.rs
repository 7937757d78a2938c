//! Flags of `naru deploy`.

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};
use naru_project::DeploymentArgs;

use super::{
    application::LossArgs,
    image::Login,
    target::NamespaceArgs,
    values::{duration, non_empty},
};

#[derive(Debug, Args)]
#[command(mut_arg("username", |arg| arg.help("The user name for the image's registry. The cluster keeps the login for later deployments")))]
pub struct DeployArgs {
    /// A project's directory or a Spin manifest, which is built first; a file or an oci:// address of `naru build`; a .wasm file; or an image.
    #[arg(value_name = "DIR|FILE|IMAGE", default_value = ".")]
    pub source: String,
    /// The application's name [default: that of the project, file or image].
    #[arg(long = "app", visible_alias = "name", value_parser = non_empty)]
    pub name: Option<String>,
    /// Deploy the result of an earlier build.
    #[arg(long)]
    pub no_build: bool,
    /// Pack a stranger's project: run none of its commands, and read nothing outside it [default: true in a tenant's namespace, if
    /// you may deploy to all namespaces].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub untrusted: Option<bool>,
    #[command(flatten)]
    pub settings: DeploymentArgs,
    #[command(flatten)]
    pub login: Login,
    /// Run the new version beside the current one, with this share of the requests.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(0..=100))]
    #[arg(conflicts_with_all = ["expose", "host", "tls_secret", "replicas", "idle_timeout", "scale_to_zero"])]
    pub canary: Option<u8>,
    /// Print the objects, change nothing in the cluster, and run no command of the project.
    #[arg(long)]
    pub dry_run: bool,
    /// With json, print what serves as an object. With --dry-run, the format of the objects [default: yaml].
    #[arg(short, long, value_name = "FORMAT", value_enum, requires_if("yaml", "dry_run"))]
    pub output: Option<ManifestFormat>,
    /// For the API server: after a failure, print its HTTP status.
    #[arg(long, hide = true)]
    pub print_status: bool,
    /// How long this version may take to become ready [default: 3m, with new migrations 10m], and its release command before that [default: 10m].
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub timeout: Option<Duration>,
    #[command(flatten)]
    pub loss: LossArgs,
    #[command(flatten)]
    pub cluster: NamespaceArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum ManifestFormat {
    Yaml,
    Json,
}
