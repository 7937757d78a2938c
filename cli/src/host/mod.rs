//! `naru host`: the hosts of a cluster, each a node, a member of the control plane, or both.
//!
//! A removal keeps no state of its own. Each step starts from the cluster as it is, so repeating the command continues it.

mod checks; // The reasons to refuse a removal.
mod drain;
mod listing;
mod removal;
mod volumes;

pub use listing::{Host, list, table, tolerance};
use serde_json::json;

use crate::{
    args::{HostArgs, HostCommand, OutputFormat},
    cluster, output,
};

pub async fn run(args: HostArgs) -> anyhow::Result<()> {
    let cluster = cluster::running(args.kubeconfig.as_deref()).await?;
    let format = match args.command {
        HostCommand::Rm { name } => return removal::remove(cluster, &name).await,
        HostCommand::Ls { output } => output,
    };
    let hosts = list(&cluster.without_retries()?.client).await?;
    match format {
        OutputFormat::Table => {
            output::say(format_args!("{}\n\n{}", table(&hosts), tolerance(&hosts)))?;
            for problem in hosts.iter().flat_map(Host::problems) {
                eprintln!("naru: warning: {problem}");
            }
            Ok(())
        }
        OutputFormat::Json => {
            let listed: Vec<_> = hosts.iter().map(Host::to_json).collect();
            let failures = listing::tolerated_failures(&hosts);
            output::say(format_args!("{:#}", json!({ "hosts": listed, "toleratedFailures": failures })))
        }
    }
}
