//! `naru restart`, `naru stop` and `naru start`. None of them makes a version.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use naru_application::{
    Application, KUBECTL_RESTARTED_AT, is_failure, names::ApplicationName, workerd::Workerd,
};
use naru_health::waiting_reason;
use naru_model::{
    Object as _,
    pod::{is_ready, is_unreachable, phase},
};
use serde_json::json;
use tokio::time::Instant;

use super::{
    api::ApplicationApi,
    cut_off,
    diagnostics::Reporter,
    progress::{self, Goal},
    rollout, unkept_files,
};
use crate::{
    args::{LifecycleArgs, StopArgs},
    cluster::Cluster,
    output, tenant,
};

pub async fn stop(StopArgs { loss, lifecycle: args }: StopArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    api.check_claim_not_deleting().await?;
    unkept_files::confirm_loss(&api, loss.yes).await?;
    let (name, written) = (&api.application.name, write_stopped(&api, true).await?);
    let live = rollout::watch(&api, rollout::settled(&api, &goal(&written), args.wait.timeout)).await?;
    ensure!(live.spec.stopped, "somebody else has started {name} meanwhile");
    rollout::check(&api, &live).await?;
    rollout::watch(&api, cut_off::check(&api)).await?;
    output::say(format_args!("stopped {name}"))
}

pub async fn start(args: LifecycleArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    let written = write_stopped(&api, false).await?;
    rollout::finish_within(&api, &goal(&written), args.wait.timeout).await
}

/// Marks the Deployments as `kubectl rollout restart` does. A new version would pull a tag again, leave out one of two
/// tracks, and become the target of the next rollback.
pub async fn restart(StopArgs { loss, lifecycle: args }: StopArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    api.check_claim_not_deleting().await?;
    unkept_files::confirm_loss(&api, loss.yes).await?;
    let (name, application) = (&api.application.name, rollout::observed(&api, api.started().await?).await?);
    if let Some(suspended) = tenant::suspended(&api.client, Some(&api.application.namespace)).await.first() {
        bail!("cannot restart {name}: {}", tenant::suspension_notice(suspended));
    }
    let (deployments, pods) = tokio::try_join!(api.list::<Deployment>(), api.list::<Pod>())?;
    ensure!(
        !deployments.is_empty(),
        "{name} has no version that runs: see `naru status {}`",
        api.application.arguments()
    );
    let annotations = json!({ KUBECTL_RESTARTED_AT: Timestamp::now().to_string() });
    for deployment in &deployments {
        api.patch(
            deployment,
            json!({ "spec": { "template": { "metadata": { "annotations": annotations } } } }),
        )
        .await?;
    }
    let old = pods.iter().map(Pod::uid).collect();
    if rollout::watch(&api, replaced(&api, &application, &old, args.wait.timeout)).await? {
        output::say(format_args!("restarted {name}"))
    } else {
        output::say(format_args!("{name} is scaled to zero, so it has no pods to restart"))
    }
}

/// Fails while a pod may own Durable Objects. It would go on from its own copies, and leave gaps in the restored logs.
pub async fn check_objects_stopped(cluster: &Cluster, name: &ApplicationName) -> anyhow::Result<()> {
    let api = ApplicationApi::new(cluster, name.clone());
    let Some(Application { spec, .. }) = api.stored().await? else { return Ok(()) };
    if !spec.version.workerd.as_ref().is_some_and(Workerd::has_objects) {
        return Ok(());
    }
    let has_exited = |pod: &Pod| matches!(phase(pod), "Succeeded" | "Failed");
    let arguments = name.arguments();
    ensure!(
        spec.stopped && api.list::<Pod>().await?.iter().all(has_exited),
        "{} has Durable Objects or Workflows, which cannot be restored while it runs; nothing was changed: run `naru stop \
         {arguments}` first, and `naru start {arguments}` afterwards",
        name.name
    );
    Ok(())
}

async fn write_stopped(api: &ApplicationApi, stopped: bool) -> anyhow::Result<Application> {
    api.patch(&api.existing().await?, json!({ "spec": { "stopped": stopped.then_some(true) } })).await
}

fn goal(written: &Application) -> Goal<'_> {
    Goal { written, secrets_version: None, is_version_fixed: false }
}

/// Waits until the pods with the uids `old` have exited, and their replacements are ready. Returns whether there are any.
async fn replaced(
    api: &ApplicationApi,
    application: &Application,
    old: &BTreeSet<&str>,
    timeout: Option<Duration>,
) -> anyhow::Result<bool> {
    let (name, started) = (&api.application.name, Instant::now());
    let timeout = timeout.unwrap_or_else(|| rollout::default_timeout(application));
    let mut reporter = Reporter::new(api, application);
    loop {
        let mut unfinished = api.list::<Deployment>().await?;
        unfinished.retain(|deployment| !progress::is_rolled_out(deployment));
        let (mut exiting, new): (Vec<_>, Vec<_>) =
            api.list::<Pod>().await?.into_iter().partition(|pod| old.contains(pod.uid()));
        exiting.retain(|pod| !matches!(phase(pod), "Succeeded" | "Failed"));
        let starting: Vec<_> =
            new.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none() && !is_ready(pod)).collect();
        // The cause may quote a secret, so it stays in the log.
        if let Some(pod) = starting.iter().find(|pod| is_failure(pod).is_some()) {
            let rest = if exiting.iter().any(is_ready) { ", and old pods go on serving" } else { "" };
            bail!("the new pod {} does not start{rest}; {}", pod.name(), rollout::carries_on(api));
        }
        let reason = match exiting.first() {
            _ if !unfinished.is_empty() => {
                let reason = unfinished.iter().find_map(|deployment| waiting_reason(deployment, &starting));
                output::printable(reason.as_deref().unwrap_or("its new pods are starting"), &[])
            }
            Some(pod) => {
                if exiting.iter().all(is_unreachable) {
                    cut_off::check(api).await?;
                }
                format!("the old pod {} has not exited", pod.name())
            }
            None => return Ok(!new.is_empty()),
        };
        ensure!(
            started.elapsed() < timeout,
            "{name} has not restarted after {timeout:?}: {reason}; {}",
            rollout::carries_on(api)
        );
        if started.elapsed() > rollout::REPORT_INTERVAL {
            reporter.show(format!("waiting for {name}: {reason}"));
        }
        rollout::poll_delay(started).await;
    }
}
