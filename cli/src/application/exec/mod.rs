//! `naru exec`: runs a command in a Linux or Python container that serves, and keeps the application awake meanwhile.

mod stream; // The protocol of `pods/exec`.
mod terminal;

use std::{convert::Infallible, process::ExitCode, time::Duration};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use naru_application::{
    Application, ProgramKind, is_failure,
    names::{CONTAINER, PROCESS, TRACK, Track},
    scales_to_zero,
};
use naru_model::{
    Object as _,
    pod::{is_ready, is_unreachable},
    sleep::AWAKE_UNTIL,
};
use serde_json::json;
use tokio::time::Instant;

use super::{api::ApplicationApi, rollout};
use crate::{args::ExecArgs, signals};

/// The time for which one write keeps the application awake. It also covers a client's clock that is a little behind.
const LEASE: Duration = Duration::from_mins(2);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);
/// The time after which a container that is not ready will do: the command may be meant to find out why.
const READY_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the command's exit code.
pub async fn exec(args: ExecArgs) -> anyhow::Result<ExitCode> {
    let api = ApplicationApi::connect(&args.target).await?;
    let (name, application) = (&api.application.name, api.started().await?);
    // The node refuses a service that has no command. A WebAssembly command would run a second time, whatever its name.
    let is_python = application.spec.version.program.unwrap_or_default() != ProgramKind::Process
        && args.command.first().is_some_and(|program| program == "python");
    ensure!(
        is_python || !is_webassembly(&application),
        "{name} runs as WebAssembly, which has no shell: run a command of its program with {}, or reach its data with \
         `naru db sql` and `naru kv`; if it is Python, `naru exec -- python -c CODE` reaches the files of its pod",
        task_command(&api)
    );
    let deployment = api.get::<Deployment>(name).await?;
    let deployment = deployment.filter(|live| scales_to_zero(live) || live.spec.replicas != Some(0));
    let deployment = deployment
        .with_context(|| format!("{name} has no pods: {} starts one of its own", task_command(&api)))?;
    keep_awake(&api, &deployment).await?;
    let has_terminal = !is_python && terminal::is_interactive();
    let run = async {
        let pod = running_pod(&api, rollout::default_timeout(&application)).await?;
        let interrupt = signals::shutdown_token()?;
        let outcome =
            interrupt.run_until_cancelled(stream::run(&api.client, &pod, &args.command, has_terminal)).await;
        outcome
            .with_context(|| format!("interrupted; the command may still run in the pod {}", pod.name()))?
    };
    tokio::select! {
        code = run => code.map(ExitCode::from),
        never = renew_lease(&api, &deployment) => match never {},
    }
}

fn is_webassembly(application: &Application) -> bool {
    let stable = application.status.as_ref().and_then(|status| status.record(status.version?));
    let version = stable.map_or(&application.spec.version, |stable| &stable.version);
    version.program.unwrap_or_default() != ProgramKind::Process
        || application.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(PROCESS))
}

fn task_command(api: &ApplicationApi) -> String {
    format!("`naru task --app {} -- COMMAND`", api.application.arguments())
}

async fn keep_awake(api: &ApplicationApi, deployment: &Deployment) -> anyhow::Result<()> {
    if scales_to_zero(deployment) {
        let annotations = json!({ AWAKE_UNTIL: (Timestamp::now() + LEASE).to_string() });
        api.patch(deployment, json!({ "metadata": { "annotations": annotations } })).await?;
    }
    Ok(())
}

async fn renew_lease(api: &ApplicationApi, deployment: &Deployment) -> Infallible {
    loop {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
        if let Err(error) = keep_awake(api, deployment).await {
            tracing::debug!("cannot keep the application awake: {error:#}");
        }
    }
}

/// Waits for a pod of the stable track. The newest is the most likely to outlast a rollout.
async fn running_pod(api: &ApplicationApi, timeout: Duration) -> anyhow::Result<Pod> {
    let (name, started, mut is_announced) = (&api.application.name, Instant::now(), false);
    loop {
        let mut pods = api.list::<Pod>().await?;
        pods.retain(|pod| {
            let track = pod.metadata.labels.as_ref().and_then(|labels| labels.get(TRACK));
            track.is_some_and(|track| track == Track::Stable.as_str())
                && pod.metadata.deletion_timestamp.is_none()
        });
        let rank = |pod: &&Pod| (is_ready(pod), pod.metadata.creation_timestamp.as_ref().map(|time| time.0));
        let is_late = started.elapsed() > READY_TIMEOUT;
        let is_failing = !pods.is_empty() && pods.iter().all(|pod| is_failure(pod).is_some());
        match pods.iter().filter(|pod| is_running(pod)).max_by_key(rank) {
            Some(pod) if is_ready(pod) => return Ok(pod.clone()),
            Some(pod) if is_late => {
                eprintln!("naru: warning: the pod {} is not ready", pod.name());
                return Ok(pod.clone());
            }
            None if (is_late && is_failing) || started.elapsed() > timeout => bail!(
                "{name} has no running container: see `naru status {}`, or start a separate one with {}",
                api.application.arguments(),
                task_command(api)
            ),
            _ => {}
        }
        if started.elapsed() > rollout::REPORT_INTERVAL && !std::mem::replace(&mut is_announced, true) {
            eprintln!("naru: waiting for a pod of {name}");
        }
        rollout::poll_delay(started).await;
    }
}

fn is_running(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
    let state = containers.find(|container| container.name == CONTAINER).and_then(|main| main.state.as_ref());
    state.is_some_and(|state| state.running.is_some()) && !is_unreachable(pod)
}
