//! Refuses a deployment that sends to a queue which nobody handles.

use std::collections::BTreeSet;

use anyhow::Context as _;
use naru_application::{Application, ApplicationSpec, queue::Queue};

use super::{api::ApplicationApi, retry::retry};
use crate::queue::owners::{self, QueueOwners};

/// Gives each queue that `name` sends to its owner. `of_members` has the Queues that are deployed with it. A dry run may have
/// no `api`.
pub async fn resolve(
    api: Option<&ApplicationApi>,
    name: &str,
    spec: &mut ApplicationSpec,
    before: Option<&Application>,
    of_members: &BTreeSet<String>,
) -> anyhow::Result<()> {
    if spec.version.send_to.is_empty() {
        return Ok(());
    }
    let deployed = match api.map(ApplicationApi::namespaced::<Queue>) {
        Some(queues) => Some(retry(|| owners::deployed(&queues)).await.context("cannot list the Queues")?),
        None => None,
    };
    let previous = before.map(|before| &before.spec.version);
    QueueOwners { of_members, deployed }
        .resolve(name, spec, previous)
        .with_context(|| format!("cannot deploy {name}"))
}
