//! `naru tenant`: confined namespaces, as docs/concepts/tenants.md describes.

mod capacity;
mod create;
mod lifecycle;
mod list;

pub use create::create_if_missing;
pub use lifecycle::{suspended, suspension_notice};

use crate::{
    args::{TenantArgs, TenantCommand},
    cluster,
};

pub async fn run(args: TenantArgs) -> anyhow::Result<()> {
    let client = cluster::running(args.kubeconfig.as_deref()).await?.client;
    match args.command {
        TenantCommand::Create(args) => create::run(client, &args).await,
        TenantCommand::Ls { output } => list::run(&client, output).await,
        TenantCommand::Suspend { namespace } => lifecycle::suspend(&client, &namespace).await,
        TenantCommand::Resume { namespace } => lifecycle::resume(&client, &namespace).await,
        TenantCommand::Delete { namespace, yes } => lifecycle::delete(&client, &namespace, yes).await,
    }
}
