//! The pod of one version of a program: waits for its states, and connects it to this process's standard streams.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::{Pod, PodSpec, PodStatus};
use kube::{
    Api,
    api::{ApiResource, Object},
    runtime::wait::await_condition,
};
use naru_application::{names::CONTAINER, service_container};

use super::{
    localhost::LocalhostTunnel,
    pod_state::{Exit, PodState},
};
use crate::{
    log_text::{LogText, StreamEnd},
    stdin,
};

/// The time to wait for the exit code after a stream has ended.
const END_DEADLINE: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct ProgramPod {
    pods: Api<Pod>,
    name: String,
    /// The name by which the user knows the program.
    program: String,
    port: u16,
    has_stdin: bool,
    tunnel: LocalhostTunnel,
    /// Begins each line of its log.
    label: String,
}

/// Why a log has ended.
pub enum LogEnd {
    Exited(Exit),
    Deleted,
    /// Nobody reads the output any more: `naru run … | head`.
    OutputClosed,
}

impl ProgramPod {
    /// The pod that `tunnel` belongs to.
    pub(super) fn new(tunnel: LocalhostTunnel, has_stdin: bool, label: String) -> Self {
        let LocalhostTunnel { pods, pod: name, program, own_port: port, .. } = tunnel.clone();
        Self { pods, name, program, port, has_stdin, tunnel, label }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn program(&self) -> &str {
        &self.program
    }

    /// The port on which the program is expected to listen.
    pub(super) fn port(&self) -> u16 {
        self.port
    }

    pub(super) async fn ip(&self) -> Option<IpAddr> {
        self.pods.get(&self.name).await.ok()?.status?.pod_ip?.parse().ok()
    }

    /// Waits until the pod has a state that `is_awaited` accepts.
    ///
    /// # Errors
    /// If the pod cannot start or was deleted, unless that is awaited.
    pub(super) async fn until(&self, is_awaited: impl Fn(&PodState) -> bool) -> anyhow::Result<PodState> {
        // A watch of whole pods would compile a further decoder for all types of a pod's spec.
        type WatchedPod = Object<serde_json::Value, PodStatus>;
        let pods =
            Api::default_namespaced_with(self.pods.clone().into_client(), &ApiResource::erase::<Pod>(&()));
        let state = |pod: Option<&WatchedPod>| match pod.cloned() {
            Some(Object { metadata, spec, status, .. }) => {
                let spec =
                    PodSpec { node_name: spec["nodeName"].as_str().map(Into::into), ..PodSpec::default() };
                let pod = Pod { metadata, spec: Some(spec), status };
                if self.tunnel.has_service { PodState::with_service(&pod) } else { PodState::of(&pod) }
            }
            None => PodState::Deleted,
        };
        let is_reached = |pod: Option<&WatchedPod>| {
            let state = state(pod);
            matches!(state, PodState::Failed(_) | PodState::Deleted) || is_awaited(&state)
        };
        let reached = await_condition(pods, &self.name, is_reached).await;
        match state(reached.with_context(|| format!("cannot watch the pod {}", self.name))?.as_ref()) {
            state if is_awaited(&state) => Ok(state),
            PodState::Failed(why) => bail!("cannot run {}: {why}", self.program),
            _ => bail!("the pod {} was deleted", self.name),
        }
    }

    /// How the program has exited, if it does so within [`END_DEADLINE`].
    async fn end(&self) -> Option<LogEnd> {
        let is_over = |state: &PodState| matches!(state, PodState::Exited(_) | PodState::Deleted);
        match tokio::time::timeout(END_DEADLINE, self.until(is_over)).await.ok()?.ok()? {
            PodState::Exited(exit) => Some(LogEnd::Exited(exit)),
            _ => Some(LogEnd::Deleted),
        }
    }

    /// Copies the pod's log to standard output, and serves its connections to localhost, until the program ends.
    ///
    /// With `is_result`, a file or a pipe gets the program's bytes unchanged.
    pub async fn attend(&self, is_result: bool) -> anyhow::Result<LogEnd> {
        tokio::select! {
            end = self.follow_log(CONTAINER, is_result) => end,
            Ok(end @ (LogEnd::Exited(_) | LogEnd::OutputClosed)) = self.follow_log(service_container::NAME, false),
                if self.tunnel.has_service => Ok(end),
            never = self.tunnel.serve() => match never {},
        }
    }

    async fn follow_log(&self, container: &str, is_result: bool) -> anyhow::Result<LogEnd> {
        let (mut text, mut end) =
            (if is_result { LogText::new() } else { LogText::escaped().labelled(&self.label) }, None);
        loop {
            match text.print(&self.pods, &self.name, container).await? {
                StreamEnd::NotFound => return Ok(LogEnd::Deleted),
                StreamEnd::OutputClosed => return Ok(LogEnd::OutputClosed),
                StreamEnd::Complete | StreamEnd::Broken => {}
            }
            // The log also ends when the connection breaks. So it is read once more after the program has exited.
            end = match end {
                Some(LogEnd::Exited(exit @ Exit { code: 0, .. })) => {
                    return text.check_complete(&exit.reason).map(|()| LogEnd::Exited(exit));
                }
                Some(end) => return Ok(end),
                None => match self.end().await {
                    Some(LogEnd::Deleted) => return Ok(LogEnd::Deleted),
                    end => end,
                },
            };
        }
    }

    /// Copies this process's standard input to the program, if that has one.
    pub async fn forward_stdin(&self) -> anyhow::Result<()> {
        if !self.has_stdin {
            return Ok(());
        }
        match stdin::forward(&self.pods, &self.name).await {
            // A program may exit without reading its input.
            Err(error) if self.end().await.is_none() => {
                Err(error).with_context(|| format!("cannot send standard input to {}", self.program))
            }
            _ => Ok(()),
        }
    }
}
