//! Watches the cluster carry out a command's write, and reports the outcome. The rollout does not depend on it.
//!
//! It polls, because a poll needs no resumption after the loss of a server.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use naru_application::{
    Application, Exposure,
    conditions::{CERTIFICATE_FAILED, CERTIFICATE_READY},
    names::Track,
    task,
};
use naru_model::{Object as _, pod::is_unreachable};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    api::{self, ApplicationApi},
    cut_off,
    diagnostics::{self, Reporter},
    port_forward,
    progress::{self, Goal, Progress},
    retry::{BACKOFF, is_transient},
    withdrawal,
};
use crate::{gateway, output, signals, tenant};

/// The default of `spec.progressDeadlineSeconds`.
const PROGRESS_DEADLINE_SECONDS: i32 = 180;
/// The time beyond the progress deadline in which a controller, perhaps of a new leader, must report the failure.
const DEADLINE_MARGIN: Duration = Duration::from_secs(30);
const CERTIFICATE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long to wait for the pods of the old version to exit, unless they have old secrets.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between reports of progress. A faster rollout shows none.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between polls is the time so far, divided by this, within the bounds of [`BACKOFF`].
const POLL_DIVISOR: u32 = 25;

/// An application whose rollout is complete.
pub struct Served {
    pub application: Application,
    /// `None` unless it is public, and the URL works from here.
    pub url: Option<String>,
}

impl Served {
    /// For `-o json`. docs/reference/deploying.md has the fields.
    pub fn report(&self, is_changed: bool) -> Value {
        let (application, status) = (&self.application, self.application.status.as_ref());
        json!({
            "name": application.name(),
            "namespace": application.namespace(),
            "changed": is_changed,
            "version": status.and_then(|status| status.desired_version),
            "image": application.spec.version.image,
            "commit": application.spec.version.commit,
            "url": self.url.as_ref().or_else(|| status?.url.as_ref()),
        })
    }

    pub fn print_url(&self) -> anyhow::Result<()> {
        self.url.iter().try_for_each(|url| output::say(output::printable(url, &[])))
    }
}

/// Like [`complete`], and prints the URL.
pub async fn finish_within(
    api: &ApplicationApi,
    goal: &Goal<'_>,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    complete(api, goal, timeout).await?.print_url()
}

/// Waits until the goal serves, but stops watching after `timeout`, if there is one.
///
/// # Errors
/// If the version fails, or another client replaces it. Also on Ctrl-C, which leaves the rollout running.
pub async fn complete(
    api: &ApplicationApi,
    goal: &Goal<'_>,
    timeout: Option<Duration>,
) -> anyhow::Result<Served> {
    let name = &api.application;
    watch(api, async {
        let live = settled(api, goal, timeout).await?;
        diagnostics::show_release_log(api, goal.written, &live).await;
        check(api, &live).await?;
        ensure!(
            !live.spec.stopped,
            "{} is stopped, so nothing serves: the change is stored, and is tried at `naru start {}`",
            name.name,
            name.arguments()
        );
        let is_public = live.spec.expose.unwrap_or_default() == Exposure::Public;
        let exceptions = if is_public {
            gateway::confirm_route(&api.client, &name.namespace, &name.name).await?
        } else {
            gateway::RouteExceptions::default()
        };
        withdrawal::confirm(api, goal.written).await?;
        drain(api, goal, timeout).await?;
        let live = with_certificate(api, live).await;
        eprintln!("naru: {}", outcome(api, &live));
        if !exceptions.unreachable_nodes.is_empty() {
            eprintln!(
                "naru: warning: no confirmation from {}: a node that is cut off from the cluster keeps its route to {}, until it \
                 reconnects",
                output::printable(&exceptions.unreachable_nodes.join(", "), &[]),
                name.name
            );
        }
        if live.spec.canary.is_some() {
            eprintln!(
                "naru: calls to http://{} have that share if they come from WebAssembly; those of Linux containers reach \
                 only the stable version",
                api.application.name
            );
        }
        let mut served = Served { application: live, url: None };
        let live = &served.application;
        let Some(mut url) = live.status.as_ref().and_then(|status| status.url.clone()) else { return Ok(served) };
        if !is_public {
            eprintln!("naru: its address in the cluster is {}", output::printable(&url, &[]));
        } else if api::is_out_of_reach(&url, &api.server).await {
            eprintln!(
                "naru: warning: {} has no URL that works from here, because names under .localhost are only for the \
                 cluster's own hosts: give --host, or start the servers with --domain",
                name.name
            );
            port_forward::suggest(api, &url, live.spec.canary.is_some()).await;
        } else {
            gateway::avoid_closed_ports(&mut [&mut url], &exceptions.closed_ports);
            served.url = Some(url);
        }
        Ok(served)
    })
    .await
}

/// Awaits `work`, unless the user presses Ctrl-C.
pub async fn watch<T>(
    api: &ApplicationApi,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let interrupt = signals::shutdown_token()?;
    let outcome = interrupt.run_until_cancelled(work).await;
    outcome.unwrap_or_else(|| Err(anyhow!("interrupted; {}", carries_on(api))))
}

/// Waits until the application is ready, stopped or has failed, with progress on stderr.
pub async fn settled(
    api: &ApplicationApi,
    goal: &Goal<'_>,
    timeout: Option<Duration>,
) -> anyhow::Result<Application> {
    let (name, started) = (&api.application.name, Instant::now());
    let timeout = timeout.unwrap_or_else(|| default_timeout(goal.written));
    let (mut reporter, mut reported_at) = (Reporter::new(api, goal.written), started);
    loop {
        let reason = match api.stored().await {
            Err(error) if is_transient(&error) => Some(output::sentence(&error)),
            Err(error) => bail!("{}; {}", output::sentence(&error), carries_on(api)),
            Ok(live) => {
                let live = live.with_context(|| format!("{name} was deleted meanwhile"))?;
                match goal.progress(&live) {
                    Progress::Waiting(message) => message.map(str::to_owned),
                    Progress::Settled => {
                        reporter.show_warnings().await;
                        return Ok(live);
                    }
                    Progress::Replaced => bail!(api::Overtaken(format!(
                        "somebody else has deployed another version of {name} meanwhile, which replaces this one: see \
                         `naru history {}`",
                        api.application.arguments()
                    ))),
                    Progress::Deleted => bail!("{name} was deleted meanwhile"),
                }
            }
        };
        if started.elapsed() > timeout {
            let reason = reason.as_deref().unwrap_or("its controller has not seen the change");
            let wanted = if goal.written.spec.stopped { "stopped" } else { "ready" };
            bail!("{name} is not {wanted} after {timeout:?}: {reason}; {}", carries_on(api));
        }
        if reported_at.elapsed() > REPORT_INTERVAL {
            let is_first_report = reported_at == started && !goal.written.spec.stopped;
            if is_first_report
                && let Some(suspended) =
                    tenant::suspended(&api.client, Some(&api.application.namespace)).await.first()
            {
                bail!("the change of {name} is stored, but {}", tenant::suspension_notice(suspended));
            }
            if let Some(reason) = reason {
                reporter.show(format!("waiting for {name}: {reason}"));
            }
            reporter.show_warnings().await;
            reporter.show_migrations().await;
            reported_at = Instant::now();
        }
        poll_delay(started).await;
    }
}

/// Fails if the application has, after showing the log of the failed version.
pub async fn check(api: &ApplicationApi, live: &Application) -> anyhow::Result<()> {
    let Some(failure) = progress::describe_failure(&api.application, live) else { return Ok(()) };
    if let Some(record) = progress::failed_version(live) {
        let track = if live.spec.canary.is_some() { Track::Canary } else { Track::Stable };
        diagnostics::show_log(api, record, track).await;
    }
    bail!("{}: {failure}", api.application.name)
}

/// The application with a history that includes its spec.
pub async fn observed(api: &ApplicationApi, mut live: Application) -> anyhow::Result<Application> {
    let (name, started) = (&api.application.name, Instant::now());
    // The history stays empty while another object has a name that the application needs.
    let has_history =
        |live: &Application| live.status.as_ref().is_some_and(|status| !status.history.is_empty());
    while !(progress::is_observed(&live) && has_history(&live)) {
        if progress::is_observed(&live) {
            check(api, &live).await?;
        }
        if started.elapsed() > DEADLINE_MARGIN {
            bail!(
                "the cluster's controllers have not acted on {name}: see `naru member ls`, and repeat the command"
            );
        }
        poll_delay(started).await;
        live = api.stored().await?.with_context(|| format!("{name} was deleted meanwhile"))?;
    }
    Ok(live)
}

/// Gives the pods that a rollout has replaced a moment to exit, so that the user's next request gets to a new one.
///
/// Pods with old secrets must exit: until then, an open connection or a node that lags can bring them requests.
///
/// # Errors
/// Also if an old pod is on a node that does not respond.
pub async fn drain(api: &ApplicationApi, goal: &Goal<'_>, timeout: Option<Duration>) -> anyhow::Result<()> {
    let (started, timeout) = (Instant::now(), timeout.unwrap_or_else(|| default_timeout(goal.written)));
    let mut is_announced = false;
    loop {
        let mut exiting = api.list::<Pod>().await?;
        exiting.retain(|pod| pod.metadata.deletion_timestamp.is_some());
        if exiting.is_empty() {
            return Ok(());
        }
        if started.elapsed() > DRAIN_TIMEOUT || exiting.iter().all(is_unreachable) {
            let deployments = api.list::<Deployment>().await?;
            exiting.retain(|pod| progress::runs_with_old_secrets(pod, &deployments));
            let Some(pod) = exiting.iter().find(|pod| !is_unreachable(pod)).map(Pod::name) else {
                return cut_off::check(api).await;
            };
            if started.elapsed() > timeout {
                bail!("the pod {pod} still runs with the old secrets after {timeout:?}; {}", carries_on(api));
            }
            if !std::mem::replace(&mut is_announced, true) {
                eprintln!("naru: waiting for the pods with the old secrets to exit");
            }
        }
        poll_delay(started).await;
    }
}

/// Sleeps between two polls. The delay is short next to the time that the user has waited already.
pub async fn poll_delay(started: Instant) {
    tokio::time::sleep((started.elapsed() / POLL_DIVISOR).clamp(BACKOFF.initial, BACKOFF.max)).await;
}

/// The time after which a rollout has succeeded or failed, unless the cluster itself is in trouble.
pub fn default_timeout(application: &Application) -> Duration {
    let seconds = application.spec.progress_deadline_seconds.unwrap_or(PROGRESS_DEADLINE_SECONDS);
    // A release command may wait for that of an earlier version.
    let releases: u32 = if application.spec.version.release.is_empty() { 0 } else { 2 };
    let releasing = (task::release_timeout(&application.spec) + task::DEADLINE_MARGIN) * releases;
    let starting = match application.spec.version.migrations {
        Some(_) => task::release_timeout(&application.spec),
        None => Duration::from_secs(seconds.unsigned_abs().into()),
    };
    releasing + starting + DEADLINE_MARGIN
}

/// Waits for a certificate that has been ordered. Warns if there is none in time, and the URL is then that of plain HTTP.
async fn with_certificate(api: &ApplicationApi, mut live: Application) -> Application {
    let (started, mut is_announced) = (Instant::now(), false);
    loop {
        let missing = progress::condition(&live, CERTIFICATE_READY).filter(|ready| ready.status != "True");
        let Some(missing) = missing else { return live };
        if missing.reason == CERTIFICATE_FAILED || started.elapsed() > CERTIFICATE_TIMEOUT {
            eprintln!("naru: warning: {}", output::printable(&missing.message, &[]));
            return live;
        }
        if !is_announced && started.elapsed() > REPORT_INTERVAL {
            eprintln!("naru: waiting for the certificate of {}", api.application.name);
            is_announced = true;
        }
        poll_delay(started).await;
        if let Ok(Some(Application { status: Some(newer), .. })) = api.stored().await {
            // The versions stay those of this command.
            let status = live.status.get_or_insert_default();
            (status.conditions, status.url) = (newer.conditions, newer.url);
        }
    }
}

fn outcome(api: &ApplicationApi, live: &Application) -> String {
    let name = &api.application.name;
    let version = live.status.as_ref().and_then(|status| status.desired_version).unwrap_or_default();
    match live.spec.canary {
        Some(canary) => format!(
            "the canary of {name}, version {version}, gets {}% of the requests; finish with `naru promote {1}` or \
             `naru rollback {1}`",
            canary.percent,
            api.application.arguments()
        ),
        None => format!("{name} is ready with version {version}"),
    }
}

pub fn carries_on(api: &ApplicationApi) -> String {
    format!("the cluster carries on: see `naru status {}`", api.application.arguments())
}
