//! Has the user confirm the loss of files outside volumes, before a command stops or replaces the pods that have them.

use std::time::Duration;

use anyhow::Context as _;
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::{AttachParams, ListParams};
use naru_application::names::{CONTAINER, PROCESS};
use naru_health::{DATABASE_NOT_KEPT, FILES_NOT_KEPT};
use naru_model::{
    Object as _,
    pod::{is_unreachable, phase},
};
use naru_streaming::FIND_UNKEPT_FILES;
use tokio::io::AsyncReadExt as _;

use super::{
    api::ApplicationApi,
    retry::{retry, status_code},
};
use crate::output;

const FORBIDDEN: Option<u16> = Some(403);
/// The time for a node to search one pod.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
const PARALLEL_SEARCHES: usize = 16;
const MAX_REPORT_BYTES: u64 = 8 << 10;

/// The files that the user has agreed to lose.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AcceptedLoss {
    Nothing,
    /// All but SQLite databases.
    PlainFiles,
    All,
}

/// A node's warning about a pod.
struct UnkeptFile {
    is_database: bool,
    message: String,
}

/// Prints the warning of a node, if there is one, and asks for a confirmation unless `is_confirmed`.
pub async fn confirm_loss(api: &ApplicationApi, is_confirmed: bool) -> anyhow::Result<()> {
    confirm_beyond(api, if is_confirmed { AcceptedLoss::All } else { AcceptedLoss::Nothing }).await
}

/// As [`confirm_loss`], for the files that are not `accepted`.
pub async fn confirm_beyond(api: &ApplicationApi, accepted: AcceptedLoss) -> anyhow::Result<()> {
    let name = &api.application.name;
    let Some(file) = find(api).await?.into_iter().max_by_key(|file| file.is_database) else { return Ok(()) };
    eprintln!("naru: warning: {name}: {}", output::printable(&file.message, &[]));
    let subject = match (accepted, file.is_database) {
        (AcceptedLoss::All, _) | (AcceptedLoss::PlainFiles, false) => return Ok(()),
        (_, true) => format!("the database that {name} has outside a volume"),
        (_, false) => format!("the files that {name} has outside a volume"),
    };
    // The caller may be waiting for Ctrl-C, too.
    tokio::task::spawn_blocking(move || output::confirm_deletion(&subject)).await?
}

/// Has the nodes search the pods now, since their events are up to ten seconds late. The events stand in where that fails.
async fn find(api: &ApplicationApi) -> anyhow::Result<Vec<UnkeptFile>> {
    let mut pods = api.list::<Pod>().await?;
    pods.retain(|pod| pod.metadata.deletion_timestamp.is_none() && phase(pod) == "Running");
    if pods.is_empty() {
        return Ok(Vec::new());
    }
    // A node that does not know the search would run a WebAssembly command a second time.
    let is_command = api.stored().await?.is_none_or(|live| !live.recorded(PROCESS).is_empty());
    let searches = pods.iter().map(|pod| async move {
        if is_command || is_unreachable(pod) {
            return Err(pod);
        }
        tokio::time::timeout(SEARCH_TIMEOUT, search(api, pod)).await.ok().and_then(Result::ok).ok_or(pod)
    });
    let (mut files, mut unsearched) = (Vec::new(), Vec::new());
    for outcome in stream::iter(searches).buffer_unordered(PARALLEL_SEARCHES).collect::<Vec<_>>().await {
        match outcome {
            Ok(file) => files.extend(file),
            Err(pod) => unsearched.push(pod),
        }
    }
    if !unsearched.is_empty() {
        for reason in [DATABASE_NOT_KEPT, FILES_NOT_KEPT] {
            let message = latest_event(api, reason, &unsearched).await?;
            files.extend(
                message.map(|message| UnkeptFile { is_database: reason == DATABASE_NOT_KEPT, message }),
            );
        }
    }
    Ok(files)
}

async fn search(api: &ApplicationApi, pod: &Pod) -> anyhow::Result<Option<UnkeptFile>> {
    let params = AttachParams::default().container(CONTAINER).stderr(false);
    let mut process = api.namespaced::<Pod>().exec(pod.name(), [FIND_UNKEPT_FILES], &params).await?;
    let (stdout, status) = process.stdout().zip(process.take_status()).context("it has no output")?;
    let mut report = String::new();
    stdout.take(MAX_REPORT_BYTES).read_to_string(&mut report).await?;
    status.await.filter(|status| status.status.as_deref() == Some("Success")).context("it has failed")?;
    Ok(report.split_once(' ').map(|(reason, message)| UnkeptFile {
        is_database: reason == DATABASE_NOT_KEPT,
        message: message.to_owned(),
    }))
}

/// The message of the latest event with this reason about one of `pods`.
async fn latest_event(api: &ApplicationApi, reason: &str, pods: &[&Pod]) -> anyhow::Result<Option<String>> {
    let (events, params) =
        (api.namespaced::<Event>(), ListParams::default().fields(&format!("reason={reason}")));
    let mut events = match retry(|| events.list(&params)).await {
        Err(error) if status_code(&error) == FORBIDDEN => Vec::new(),
        listed => listed.context("cannot list the events")?.items,
    };
    events.retain(|event| pods.iter().any(|pod| pod.metadata.uid == event.involved_object.uid));
    let latest = events.into_iter().max_by_key(|event| event.last_timestamp.as_ref().map(|time| time.0));
    Ok(latest.and_then(|event| event.message))
}
