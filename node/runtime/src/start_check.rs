//! Fails a new version of a Linux server whose start was refused a write, even if it has caught the error and listens, or whose
//! first request fails.
//!
//! The container counts as initializing until the check has passed, so its probes cannot make it ready before.
//! **Invariant:** only a version that has never been ready is checked, so no restart stops a server that has been in service.

use std::{fs, net::SocketAddr, time::Duration};

use naru_model::pod::DRAIN_PORT;
use naru_network::Network;
use naru_protocol::FIRST_REQUEST;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use crate::{
    backend::{ExitReason, ExitStatus, RunningContainer},
    container::Container,
    mounts, project_files,
    refused_write::ServerDirs,
    warnings::Warnings,
    wasm::first_request::FirstRequest,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which the log is read after the server listens. An asynchronous write may fail a little later.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// The time after which a server that does not listen gets the event of a failed probe, since no probe runs yet.
const WARNING_DELAY: Duration = Duration::from_secs(2);
const STOP_GRACE: Duration = Duration::from_secs(2);
/// Maximum length of the log in the termination message, which has 4 KiB in all.
const MAX_LOG_BYTES: usize = 2048;

pub struct StartCheck {
    address: SocketAddr,
    dirs: ServerDirs,
    request: Option<FirstRequest>,
}

/// The reason why a check has failed.
pub struct StartFailure {
    reason: ExitReason,
    /// The lines of the log that show it.
    log: String,
    advice: String,
}

impl StartCheck {
    /// `None` unless the container is the Linux server of a new version.
    pub fn of(container: &Container) -> Option<Self> {
        container.annotations.get(FIRST_REQUEST)?;
        let port = container.sandbox.config.annotations.get(DRAIN_PORT)?.parse().ok()?;
        Some(Self {
            address: SocketAddr::new(container.sandbox.address, port),
            dirs: ServerDirs::of(container)?,
            request: FirstRequest::of_server(&container.annotations),
        })
    }

    /// Reads the log until shortly after the server listens, and has responded to its first request.
    pub async fn run(
        &self,
        container: &Container,
        network: &Network,
        warnings: &Warnings,
    ) -> Result<(), StartFailure> {
        let (mut offset, mut warning_time) = (0, Some(Instant::now() + WARNING_DELAY));
        loop {
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.address)).await;
            let is_listening = connected.is_ok_and(|stream| stream.is_ok());
            let outcome = match self.request.as_ref().filter(|_| is_listening) {
                Some(request) => request.send_to_server(self.address, network, &container.sandbox).await,
                None => Ok(()),
            };
            sleep(if is_listening { SETTLE_TIME } else { POLL_INTERVAL }).await;
            let log = project_files::read_log(container, &mut offset).await;
            if let Some(failure) = self.failure(&log) {
                return Err(failure);
            }
            if is_listening {
                return outcome.map_err(|advice| StartFailure {
                    reason: ExitReason::Error,
                    log: end_of(&log),
                    advice,
                });
            }
            if warning_time.take_if(|time| *time <= Instant::now()).is_some() {
                let message = format!("nothing listens on port {} of the pod's address", self.address.port());
                warnings.send(&container.sandbox.metadata(), &container.metadata.name, "Unhealthy", message);
            }
        }
    }

    fn failure(&self, log: &str) -> Option<StartFailure> {
        log.lines().find_map(|entry| {
            let write = self.dirs.refusal(entry).filter(|write| !write.is_harmless())?;
            let line = text_of(entry);
            Some(StartFailure {
                reason: ExitReason::WriteRefused,
                log: line[..line.floor_char_boundary(MAX_LOG_BYTES)].to_owned(),
                advice: format!(
                    "{}. If the server works without that write, set `first-request = false` in naru.toml",
                    self.dirs.describe(&write)
                ),
            })
        })
    }
}

impl StartFailure {
    /// Stops the container, and gives it a termination message that ends with the advice.
    pub async fn stop(self, container: &Container, running: &dyn RunningContainer) -> ExitStatus {
        running.stop(STOP_GRACE).await;
        let status = running.wait().await;
        // Without that file, the agent would append the end of the log, and its last line would be taken for the cause.
        let file = mounts::message_file(&container.annotations, &container.mounts).map(ToOwned::to_owned);
        let text = format!("{}\n{}\n", self.log, self.advice);
        let write = move || file.is_some_and(|file| fs::write(file, text).is_ok());
        let is_written = tokio::task::spawn_blocking(write).await.unwrap_or(false);
        let message = if is_written { String::new() } else { self.advice };
        ExitStatus { code: 1, reason: self.reason, message, ..status }
    }
}

/// The time, the stream and a tag precede the text.
fn text_of(entry: &str) -> &str {
    entry.splitn(4, ' ').last().unwrap_or_default()
}

fn end_of(log: &str) -> String {
    let text = log.lines().map(text_of).collect::<Vec<_>>().join("\n");
    text[text.ceil_char_boundary(text.len().saturating_sub(MAX_LOG_BYTES))..].to_owned()
}
