//! Flags of `naru tenant` and `naru access`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use k8s_openapi::jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};
use naru_model::{
    quantity::Quantity,
    tenant::parse_node_selector,
    validation::names::{dns1123_label, is_dns1123_subdomain},
};

use super::values::{OutputFormat, byte_size, non_empty};

/// The longest name of a person. With a namespace, it must fit into the name of a ServiceAccount.
const MAX_WHO_LENGTH: usize = 128;

#[derive(Debug, Args)]
pub struct TenantArgs {
    /// The kubeconfig of the cluster [default: that of kubectl if it is Naru, else ~/.naru/kubeconfig].
    #[arg(long, value_name = "FILE", global = true)]
    pub kubeconfig: Option<PathBuf>,
    /// The output format.
    #[arg(short, long, value_name = "FORMAT", default_value = "table", global = true)]
    pub output: OutputFormat,
    #[command(subcommand)]
    pub command: TenantCommand,
}

#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Create a confined namespace with quotas, or change the settings of an existing tenant.
    ///
    /// The defaults are for a new tenant. An existing one keeps each setting that you do not give.
    Create(TenantCreateArgs),
    /// List the tenants, with their use and their quotas.
    #[command(alias = "list")]
    Ls,
    /// Show a tenant's requests, CPU time, bytes sent and storage, by the hour.
    Usage {
        /// The tenant's namespace.
        #[arg(value_parser = namespace)]
        namespace: String,
        /// Begin with the hour of this time: one such as 2026-03-01T00:00:00Z, or a duration ago such as 6h or 30d.
        #[arg(long, value_name = "TIME", value_parser = past_time, default_value = "24h")]
        since: Timestamp,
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
pub struct TenantCreateArgs {
    /// The name of the namespace.
    #[arg(value_parser = namespace)]
    pub namespace: String,
    /// Grant it a domain, with the names below it, beside those that it has. May be repeated.
    #[arg(long, value_name = "DOMAIN", value_parser = domain)]
    pub domain: Vec<String>,
    /// The cores that its pods may request in all. Their limits may add up to eight times as much [default: 2].
    #[arg(long, value_name = "CORES", value_parser = millicores)]
    pub cpu: Option<i64>,
    /// The sum of its pods' memory limits [default: 8Gi].
    #[arg(long, value_name = "SIZE", value_parser = quota_size)]
    pub memory: Option<u64>,
    /// The number of its pods that have not finished [default: 32].
    #[arg(long, value_name = "COUNT")]
    pub pods: Option<u32>,
    /// The size of all its volumes [default: 10Gi].
    #[arg(long, value_name = "SIZE", value_parser = quota_size)]
    pub storage: Option<u64>,
    /// The sum of its pods' limits for temporary files [default: 16Gi].
    #[arg(long, value_name = "SIZE", value_parser = quota_size)]
    pub ephemeral_storage: Option<u64>,
    /// The size of all its databases, blobs and messages [default: 2Gi].
    #[arg(long, value_name = "SIZE", value_parser = quota_size)]
    pub data: Option<u64>,
    /// The size of all its key-value stores [default: 64Mi].
    #[arg(long, value_name = "SIZE", value_parser = quota_size)]
    pub key_value: Option<u64>,
    /// The size of all its API objects, such as Secrets and events [default: 32Mi].
    #[arg(long, value_name = "SIZE", value_parser = quota_size)]
    pub objects: Option<u64>,
    /// The labels of the nodes that may run its pods, such as pool=tenants,zone=a [default: all nodes].
    #[arg(long, value_name = "LABELS", value_parser = node_selector)]
    pub node_selector: Option<String>,
    /// Let it run Linux images, which share the node's kernel. --allow-linux=false withdraws the permission.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_linux: Option<bool>,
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

fn past_time(text: &str) -> Result<Timestamp, String> {
    let ago = || {
        let duration = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        Timestamp::now().checked_sub(duration.abs()).ok()
    };
    text.parse().ok().or_else(ago).ok_or_else(|| {
        "must be a time with a zone such as 2026-03-01T00:00:00Z, or a duration such as 30d".to_owned()
    })
}

fn namespace(text: &str) -> Result<String, String> {
    let is_valid = dns1123_label(text).is_empty();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "must be up to 63 lower-case letters, digits and inner '-'".into())
}

fn domain(text: &str) -> Result<String, String> {
    let domain = text.to_ascii_lowercase();
    if !is_dns1123_subdomain(&domain) || !domain.contains('.') {
        return Err(
            "must be a DNS name such as shop.example.com, without a wildcard, a port or a path".into()
        );
    }
    if domain.ends_with(".localhost") {
        return Err(
            "cannot be granted: NAME.NAMESPACE.localhost always belongs to the namespace that it spells"
                .into(),
        );
    }
    Ok(domain)
}

fn lifetime(text: &str) -> Result<SignedDuration, String> {
    let span = text.parse::<Span>().ok();
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    duration
        .filter(|duration| duration.as_secs() > 0)
        .ok_or_else(|| "must be a duration such as 8h or 30d".into())
}

fn millicores(text: &str) -> Result<i64, String> {
    let milli = text.parse().ok().map(Quantity::milli_value).filter(|milli| *milli > 0);
    milli.ok_or_else(|| "must be a number of cores above zero, such as 2 or 500m".into())
}

/// Refuses sizes that lack their unit or have a wrong one, such as `512` or `512m`.
fn quota_size(text: &str) -> Result<u64, String> {
    let size = Some(byte_size(text)?).filter(|size| *size == 0 || *size >= 1_000_000);
    size.ok_or_else(|| "must be 0, or at least a megabyte, such as 512Mi".into())
}

fn node_selector(text: &str) -> Result<String, String> {
    parse_node_selector(text).map_err(|error| error.to_string())?;
    non_empty(text)
}

fn who(text: &str) -> Result<String, String> {
    let who = text.to_ascii_lowercase();
    let is_valid = who.len() <= MAX_WHO_LENGTH && is_dns1123_subdomain(&who.replacen('@', ".", 1));
    is_valid
        .then_some(who)
        .ok_or_else(|| "must be letters, digits, '-' and '.', such as alice or ci@example.com".into())
}
