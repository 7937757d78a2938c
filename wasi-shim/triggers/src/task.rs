//! A container that runs a task of the host, and no guest.

use std::{error::Error, sync::Arc, time::SystemTime};

use naru_wasm_engine::{ContainerContext, Engine, Termination};

use crate::{
    container::{Container, ContainerSpec},
    lifecycle::{ExitReason, ExitStatus, Lifecycle},
};

impl Container {
    /// Starts a container that exits when `task` returns, with its text as the message. The code is 0 only if it succeeds: a
    /// container that is stopped drops the task, and exits with 143.
    pub fn start_task<F, E>(
        engine: &Engine,
        spec: ContainerSpec,
        task: impl FnOnce(Arc<ContainerContext>) -> F,
    ) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Error + Send + 'static,
    {
        let ContainerSpec { name, namespace, settings, host, limits, network, log, .. } = spec;
        let accounts = engine.accounts(&namespace, limits);
        let context = ContainerContext::new(name, namespace, settings, network, host, log, accounts);
        let lifecycle = Lifecycle::new(engine.clone(), context.clone(), Vec::new(), context.killed.clone());
        let (running, work) = (lifecycle.clone(), task(context));
        lifecycle.tasks.spawn(async move {
            if let Some(outcome) = running.stopping.run_until_cancelled(work).await {
                let (code, reason, message) = match outcome {
                    Ok(summary) => (0, ExitReason::Completed, summary),
                    Err(error) => (1, ExitReason::Error, error.to_string()),
                };
                running.context.log_line(&message);
                running.record_exit(|| ExitStatus { code, reason, message, finished_at: SystemTime::now() });
            }
            running.terminate(&Termination::Stopped);
        });
        Self::new(lifecycle, None, None)
    }
}
