//! The state that all tasks of a container share: whether it stops, and how it exited.

use std::{sync::Arc, time::SystemTime};

use naru_wasm_engine::{
    ContainerContext, Engine, InstanceSource, MemoryShortage, ModuleKind, OutOfMemory, Termination,
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ExitReason {
    /// The exit code is 0.
    Completed,
    /// The exit code is not 0, or the container trapped or was stopped.
    Error,
    /// The container exceeded its memory limit.
    OomKilled,
    /// The process that ran the container has exited. Only its parent can report that.
    WorkerLost,
}

#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct ExitStatus {
    /// The exit code, 0 to 255. 134 is a trap, 143 a command that was stopped, 137 a container that was killed or out
    /// of memory.
    pub code: i32,
    pub reason: ExitReason,
    /// For a trap, its cause with the wasm backtrace.
    pub message: String,
    pub finished_at: SystemTime,
}

pub struct Lifecycle {
    pub engine: Engine,
    pub context: Arc<ContainerContext>,
    /// One for each component and type of trigger.
    pub sources: Vec<InstanceSource>,
    pub stopping: CancellationToken,
    /// Cancelled when a stopping container has finished its requests, and the messages that those have sent within the pod.
    pub drained: CancellationToken,
    /// The container's token, or that of an exec.
    pub killed: CancellationToken,
    /// The listeners, for which a stopping container waits.
    pub tasks: TaskTracker,
    /// The subscriptions and their handlers, for which it waits last.
    pub message_tasks: TaskTracker,
    pub exited: watch::Sender<Option<ExitStatus>>,
}

impl Lifecycle {
    pub fn new(
        engine: Engine,
        context: Arc<ContainerContext>,
        sources: Vec<InstanceSource>,
        killed: CancellationToken,
    ) -> Arc<Self> {
        let (stopping, drained, tasks, message_tasks, exited) = Default::default();
        Arc::new(Self { engine, context, sources, stopping, drained, killed, tasks, message_tasks, exited })
    }

    /// The only component, if the container is a command.
    pub fn command(&self) -> Option<&InstanceSource> {
        self.sources.first().filter(|source| source.kind.is_command())
    }

    /// The index of a component's source for the type of trigger that `has_kind` selects.
    pub fn source_of(&self, component: &str, has_kind: fn(ModuleKind) -> bool) -> Option<usize> {
        let is_named = |source: &InstanceSource| source.environment.program.settings.id == component;
        self.sources.iter().position(|source| is_named(source) && has_kind(source.kind))
    }

    /// Waits for [`ContainerContext::preparation`]. Returns false if the container has exited instead.
    pub async fn prepared(&self) -> bool {
        let Some(preparation) = self.context.preparation.get() else { return true };
        let termination = tokio::select! {
            biased;
            result = preparation.clone() => match result {
                Ok(()) => return true,
                Err(_) if self.killed.is_cancelled() => Termination::Killed,
                Err(message) => {
                    // A rollout names the log's last line as the cause.
                    self.context.log_line(&message);
                    Termination::Exit(1)
                }
            },
            () = self.killed.cancelled() => Termination::Killed,
            () = self.stopping.cancelled() => Termination::Stopped,
        };
        self.terminate(&termination);
        false
    }

    /// Ends the subscriptions, after the messages that the container has accepted.
    pub async fn finish_messages(&self) {
        self.context.pod_messages.close();
        self.context.pod_messages.wait().await;
        self.drained.cancel();
        self.message_tasks.close();
        self.message_tasks.wait().await;
    }

    /// Kills all guests. A command reports its exit once its guest is gone.
    pub fn kill(&self) {
        match self.command() {
            Some(_) => self.killed.cancel(),
            None => self.terminate(&Termination::Killed),
        }
    }

    /// Records the exit status, once, and stops everything that still runs.
    pub fn terminate(&self, termination: &Termination) {
        self.exited.send_if_modified(|exited| {
            let is_first = exited.is_none();
            exited.get_or_insert_with(|| ExitStatus::of(termination));
            is_first
        });
        self.stopping.cancel();
        self.drained.cancel();
        self.killed.cancel();
        self.sources.iter().for_each(InstanceSource::close);
    }

    /// Passes the failure of a guest's call to `log`. It terminates the container only if the memory limit is too low
    /// for a single instance, or if the container has used up the node's memory.
    pub fn report(&self, error: &wasmtime::Error, log: impl Fn(&str)) {
        let termination = Termination::of_error(error);
        match &termination {
            Termination::Killed | Termination::Stopped => log("the container was stopped"),
            Termination::Trap(message) => log(message),
            Termination::Exit(code) => {
                log(&format!("the guest exited with {code} without responding"));
            }
            Termination::OutOfMemory(message) => {
                log(message);
                match error.downcast_ref::<OutOfMemory>().map(|error| error.cause) {
                    Some(MemoryShortage::Instantiation | MemoryShortage::Node) => {
                        self.terminate(&termination);
                    }
                    _ => self.context.warn(
                        "RequestOutOfMemory",
                        "a request failed at a memory limit; the log has details",
                    ),
                }
            }
        }
    }
}

impl ExitStatus {
    fn of(termination: &Termination) -> Self {
        let (code, reason, message) = match termination {
            Termination::Exit(0) => (0, ExitReason::Completed, String::new()),
            Termination::Exit(code) => (code & 0xff, ExitReason::Error, String::new()),
            Termination::Trap(message) => (134, ExitReason::Error, message.clone()),
            Termination::OutOfMemory(message) => (137, ExitReason::OomKilled, message.clone()),
            Termination::Stopped => (143, ExitReason::Error, String::new()),
            Termination::Killed => (137, ExitReason::Error, String::new()),
        };
        Self { code, reason, message, finished_at: SystemTime::now() }
    }
}
