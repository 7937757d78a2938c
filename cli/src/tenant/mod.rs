//! `naru tenant`: confined namespaces, as docs/concepts/tenants.md describes.

mod capacity;
mod create;
mod lifecycle;
mod list;
mod usage;

pub use create::create_if_missing;
pub use lifecycle::{suspended, suspension_notice};

use anyhow::Context as _;
use serde_json::json;

use crate::{
    args::{OutputFormat, TenantArgs, TenantCommand},
    cluster, output,
};

pub async fn run(args: TenantArgs) -> anyhow::Result<()> {
    let client = cluster::running(args.kubeconfig.as_deref()).await?.client;
    let (name, outcome) = match &args.command {
        TenantCommand::Ls => return list::run(&client, args.output).await,
        TenantCommand::Usage { namespace, since } => {
            return usage::run(&client, namespace, *since, args.output).await;
        }
        TenantCommand::Create(args) => (&args.namespace, create::run(&client, args).await?),
        TenantCommand::Suspend { namespace } => (namespace, lifecycle::suspend(&client, namespace).await?),
        TenantCommand::Resume { namespace } => (namespace, lifecycle::resume(&client, namespace).await?),
        TenantCommand::Delete { namespace, yes } => {
            (namespace, lifecycle::delete(&client, namespace, *yes).await?)
        }
    };
    let tenant = match (args.output, &args.command) {
        (OutputFormat::Table, _) => return output::say(outcome),
        (OutputFormat::Json, TenantCommand::Delete { .. }) => json!({ "name": name, "status": "deleted" }),
        (OutputFormat::Json, _) => {
            let tenant = list::read(&client, name).await;
            tenant
                .with_context(|| format!("the change is made, but the tenant {name} cannot be read"))?
                .to_json()
        }
    };
    output::say(format_args!("{tenant:#}"))
}
