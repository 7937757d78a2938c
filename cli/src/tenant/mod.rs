//! `naru tenant`: confined namespaces, as docs/concepts/tenants.md describes.

mod create;

pub use create::create_if_missing;

use crate::{
    args::{TenantArgs, TenantCommand},
    cluster,
};

pub async fn run(args: TenantArgs) -> anyhow::Result<()> {
    let client = cluster::running(args.kubeconfig.as_deref()).await?.client;
    match args.command {
        TenantCommand::Create { namespace } => create::run(client, namespace).await,
    }
}
