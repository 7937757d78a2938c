//! Tells the user of files outside volumes, before a command stops or replaces the pods that have them.

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::ListParams;
use naru_health::{DATABASE_NOT_KEPT, FILES_NOT_KEPT};
use naru_model::pod::is_terminal;

use super::{
    api::ApplicationApi,
    retry::{retry, status_code},
};
use crate::output;

const FORBIDDEN: Option<u16> = Some(403);

/// Prints the warning of a node, if there is one. The loss of a database also needs a confirmation.
pub async fn confirm_loss(api: &ApplicationApi, is_confirmed: bool) -> anyhow::Result<()> {
    let name = &api.application.name;
    let (database, file) = tokio::try_join!(warning(api, DATABASE_NOT_KEPT), warning(api, FILES_NOT_KEPT))?;
    if let Some(message) = database.as_ref().or(file.as_ref()) {
        eprintln!("naru: warning: {name}: {}", output::printable(message, &[]));
    }
    if database.is_none() || is_confirmed {
        return Ok(());
    }
    let subject = format!("the database that {name} has outside a volume");
    // The caller may be waiting for Ctrl-C, too.
    tokio::task::spawn_blocking(move || output::confirm_deletion(&subject)).await?
}

/// The message of the latest event with this reason, among the pods that still have their files.
async fn warning(api: &ApplicationApi, reason: &str) -> anyhow::Result<Option<String>> {
    let (events, params) =
        (api.namespaced::<Event>(), ListParams::default().fields(&format!("reason={reason}")));
    let mut events = match retry(|| events.list(&params)).await {
        Err(error) if status_code(&error) == FORBIDDEN => Vec::new(),
        listed => listed.context("cannot list the events")?.items,
    };
    if events.is_empty() {
        return Ok(None);
    }
    let mut pods = api.list::<Pod>().await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none() && !is_terminal(pod));
    events.retain(|event| pods.iter().any(|pod| pod.metadata.uid == event.involved_object.uid));
    let latest = events.into_iter().max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    Ok(latest.and_then(|event| event.message))
}
