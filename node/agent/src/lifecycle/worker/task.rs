//! Starts the command of an application's task at most once.
//!
//! `restartPolicy: Never` alone does not promise that. If the runtime loses a container before its start has reached the API,
//! the pod looks new. So a state record on disk precedes the start.

use std::{io, path::PathBuf};

use jiff::Timestamp;
use naru_application::{names::CONTAINER, task};
use naru_files::durable::{self, Flush};

use super::Worker;
use crate::pod::reconcile::{Cause, PodFailure};

impl Worker {
    /// Fails the pod if the container is a task's command that may have run before. Returns whether it is.
    pub(super) fn fail_if_repeated(&mut self, container: &str) -> bool {
        let is_repeated = self.start_record(container).is_some_and(|record| record.exists());
        if is_repeated {
            let (reason, message) = ("ContainerLost".into(), "its node has lost the container".into());
            self.memory.failure = Some(PodFailure { reason, message, is_disruption: true });
            self.begin_termination(Cause::Finished, Timestamp::now());
        }
        is_repeated
    }

    /// The path of the state record, if the container is a task's command.
    pub(super) fn start_record(&self, container: &str) -> Option<PathBuf> {
        task::application_in(self.pod.pod().metadata.labels.as_ref()?)?;
        (container == CONTAINER).then(|| self.context.node.directories.task_start(&self.pod.identity.uid))
    }
}

/// Creates the state record, which survives a loss of power.
pub(super) async fn record_start(record: PathBuf) -> io::Result<()> {
    let write = move || {
        let pod_dir = record.parent().ok_or(io::ErrorKind::InvalidInput)?;
        std::fs::create_dir_all(pod_dir)?;
        durable::flush_parent(pod_dir)?;
        durable::replace(&record, "", 0o600, Flush::ToDisk)
    };
    tokio::task::spawn_blocking(write).await.map_err(io::Error::other)?
}
