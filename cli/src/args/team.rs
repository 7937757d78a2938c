//! Flags of `naru tenant` and `naru access`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use k8s_openapi::jiff::{SignedDuration, Span, SpanRelativeTo};
use naru_model::validation::names::{dns1123_label, is_dns1123_subdomain};

use super::values::OutputFormat;

/// The longest name of a person. With a namespace, it must fit into the name of a ServiceAccount.
const MAX_WHO_LENGTH: usize = 128;

#[derive(Debug, Args)]
pub struct TenantArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,
    #[command(subcommand)]
    pub command: TenantCommand,
}

#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a confined namespace with quotas and network policies. It does not yet hold against a hostile user.
    Create {
        /// The name of the new namespace.
        #[arg(value_parser = namespace)]
        namespace: String,
    },
    /// Stop a tenant's pods, routes and access within seconds. Its data stays.
    Suspend {
        /// The tenant's namespace.
        #[arg(value_parser = namespace)]
        namespace: String,
    },
    /// Give a suspended tenant its access back, and start its applications.
    Resume {
        /// The tenant's namespace.
        #[arg(value_parser = namespace)]
        namespace: String,
    },
    /// Suspend a tenant, and delete it with all its data, whatever its grace periods and finalizers.
    Delete {
        /// The tenant's namespace.
        #[arg(value_parser = namespace)]
        namespace: String,
        /// Do not prompt for a confirmation.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Args)]
pub struct AccessArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,
    /// The namespace [default: that of the kubeconfig; for ls, all].
    #[arg(short, long, value_parser = namespace, global = true)]
    pub namespace: Option<String>,
    #[command(subcommand)]
    pub command: AccessCommand,
}

#[derive(Debug, Subcommand)]
pub enum AccessCommand {
    /// Print a kubeconfig with which a person or a pipeline can use one namespace, until you revoke it.
    Grant {
        /// A name or an e-mail address. It appears in `naru history` and in the audit log.
        #[arg(value_parser = who)]
        who: String,
        /// The rights in the namespace [default: those granted before, else edit].
        #[arg(long, value_enum)]
        role: Option<Role>,
        /// End the grant after this time, such as 8h or 30d [default: as granted before, else never].
        #[arg(long, value_name = "DURATION", value_parser = lifetime)]
        expires: Option<SignedDuration>,
    },
    /// List who has been granted access.
    #[command(alias = "list")]
    Ls {
        /// The output format.
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        output: OutputFormat,
    },
    /// Make all kubeconfigs of a person or a pipeline for the namespace stop working.
    Revoke {
        /// The name, as `naru access ls` shows it.
        #[arg(value_parser = who)]
        who: String,
    },
}

/// Kubernetes' roles for the users of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Reads all but secrets and stored values.
    View,
    /// Deploys, and reads secrets.
    Edit,
}

impl Role {
    /// The name of the ClusterRole.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::View => "view",
            Self::Edit => "edit",
        }
    }
}

fn namespace(text: &str) -> Result<String, String> {
    let is_valid = dns1123_label(text).is_empty();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "must be up to 63 lower-case letters, digits and inner '-'".into())
}

fn lifetime(text: &str) -> Result<SignedDuration, String> {
    let span = text.parse::<Span>().ok();
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    duration
        .filter(|duration| duration.as_secs() > 0)
        .ok_or_else(|| "must be a duration such as 8h or 30d".into())
}

fn who(text: &str) -> Result<String, String> {
    let who = text.to_ascii_lowercase();
    let is_valid = who.len() <= MAX_WHO_LENGTH && is_dns1123_subdomain(&who.replacen('@', ".", 1));
    is_valid
        .then_some(who)
        .ok_or_else(|| "must be letters, digits, '-' and '.', such as alice or ci@example.com".into())
}
