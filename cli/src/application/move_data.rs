//! `naru db import --from-claim`: has the cluster move an application's SQLite databases and blobs to the data store.
//!
//! The controller carries out the move, so the command may be killed at any time. Run again, it goes on watching.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::api::LogParams;
use naru_application::{Application, DataMove, MoveState, Storage, conditions::READY, data_move};
use tokio::time::Instant;

use super::{
    api::ApplicationApi,
    progress::{self, Goal},
    retry::{ATTEMPT_TIMEOUT, is_transient},
    rollout,
};
use crate::{data::DataTarget, output};

/// The time between reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(target: &DataTarget) -> anyhow::Result<()> {
    // Fails where the cluster that the user means may be another one.
    crate::cluster::running(target.cluster.kubeconfig.as_deref()).await?;
    let api = ApplicationApi::connect(&target.cluster, target.app.as_deref()).await?;
    let (name, claim) = (&api.application.name, api.application.data_name());
    let mut application = rollout::observed(&api, api.existing().await?).await?;
    let Some(storage) = application.spec.storage.clone().filter(Storage::has_stores) else {
        bail!(
            "{name} has no SQLite databases or blobs in a claim: `naru status {}` says where its data is",
            api.application.arguments()
        );
    };
    if data_move::current_storage(&application, api.claim().await?.as_ref())
        .is_some_and(|current| current.has_stores())
    {
        if data_move::state(&application) != Some(MoveState::Copying) {
            let move_id = Some(Timestamp::now().to_string());
            application.spec.storage = Some(Storage { move_id, ..storage });
            api.write(&application).await?;
        }
        eprintln!("naru: {name} serves no requests until its data is copied");
        application = rollout::watch(&api, finished(&api)).await?;
    }

    let attempt = application.status.as_ref().and_then(|status| status.data_move.clone()).unwrap_or_default();
    let message = attempt.message.map(|message| output::printable(&message, &[]));
    if attempt.state == MoveState::Failed {
        // The next deployment's manifest would have the attempt otherwise.
        application.spec.storage.get_or_insert_default().move_id = None;
        let written = api.write(&application).await?;
        let goal = Goal { written: &written, secrets_version: None, is_version_fixed: false };
        if let Err(error) = rollout::watch(&api, rollout::settled(&api, &goal, None)).await {
            eprintln!("naru: warning: {}", output::sentence(&error));
        }
        bail!(
            "{name} keeps its data in the claim {claim}, because the move failed: {}",
            message.unwrap_or_default()
        );
    }
    application.spec.storage = application.spec.storage.as_ref().and_then(Storage::without_stores);
    let written = api.write(&application).await?;
    eprintln!(
        "naru: {}; {name} uses the data store from now on",
        message.as_deref().unwrap_or("all is copied")
    );
    match &written.spec.storage {
        Some(storage) => eprintln!("naru: the claim {claim} still keeps its {}", storage.describe()),
        None => eprintln!(
            "naru: the claim {claim} has the old copy, until `kubectl delete pvc {claim} -n {}`",
            api.application.namespace
        ),
    }
    rollout::finish(&api, &written, None).await
}

/// Waits until the move is done or has failed, with progress on stderr. The controller has the deadline.
async fn finished(api: &ApplicationApi) -> anyhow::Result<Application> {
    let (name, started) = (&api.application.name, Instant::now());
    let (mut shown, mut reported_at) = (String::new(), started);
    loop {
        rollout::poll_delay(started).await;
        let live = match api.stored().await {
            Err(error) if is_transient(&error) => continue,
            live => live?.with_context(|| format!("{name} was deleted meanwhile"))?,
        };
        if !progress::is_observed(&live) {
            continue;
        }
        let attempt = live.status.as_ref().and_then(|status| status.data_move.as_ref());
        if attempt.is_some_and(|attempt| attempt.state == MoveState::Done) {
            return Ok(live);
        }
        let id = live.spec.storage.as_ref().and_then(|storage| storage.move_id.as_ref());
        let Some(attempt) = attempt.filter(|attempt| Some(&attempt.id) == id) else {
            // The controller has not begun, because it cannot act on the application.
            let refusal = progress::describe_failure(&api.application, &live).filter(|_| id.is_some());
            return Err(anyhow!(
                "cannot move the data of {name}: {}",
                refusal.as_deref().unwrap_or("somebody has cancelled that")
            ));
        };
        if attempt.state == MoveState::Failed {
            return Ok(live);
        }
        if reported_at.elapsed() > REPORT_INTERVAL {
            let condition = progress::condition(&live, READY).map(|ready| ready.message.clone());
            let line = last_log_line(api, attempt).await.or(condition).unwrap_or_default();
            if line != shown {
                eprintln!("naru: {}", output::printable(&line, &[]));
            }
            (shown, reported_at) = (line, Instant::now());
        }
    }
}

/// The latest progress of the pod that copies.
async fn last_log_line(api: &ApplicationApi, attempt: &DataMove) -> Option<String> {
    let (pods, name) = (api.namespaced::<Pod>(), data_move::pod_name(&api.application, attempt));
    let params = LogParams { tail_lines: Some(1), ..LogParams::default() };
    let log = tokio::time::timeout(ATTEMPT_TIMEOUT, pods.logs(&name, &params)).await.ok()?.ok()?;
    log.trim_end().strip_prefix("naru: ").map(str::to_owned)
}
