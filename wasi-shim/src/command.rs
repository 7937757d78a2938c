//! Runs a command: one instance, one call, an exit code.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
};

use crate::{
    container::ContainerState,
    cpu_scheduler::{GuestRun, Metered},
    failure::Termination,
    guest::Guest,
    instances::InstancePermit,
    worlds::World,
};

/// Runs the container's command to completion, and records the exit status. Must be polled on the guest threads.
pub async fn run(container: Arc<ContainerState>, permit: InstancePermit) {
    container.environment.cpu.wait_for_quota().await;
    let run = GuestRun::on_guest_thread(container.environment.cpu.clone());
    let guest = call(container.clone(), run.clone());
    let termination = until_exited(&container, Metered::new(run, Box::pin(guest))).await;
    drop(permit);
    container.terminate(&termination);
}

/// Drops the store before it returns, so that all output is in the log when the container counts as exited.
async fn call(container: Arc<ContainerState>, run: Arc<GuestRun>) -> Termination {
    let store = match container.tiers.module().world {
        World::Preview1(_) => {
            Guest::preview1_store(container.tiers.module().engine.wasmtime(), &container.environment, run)
        }
        _ => Ok(Guest::store(container.tiers.module().engine.wasmtime(), &container.environment, run)),
    };
    let mut store = match store {
        Ok(store) => store,
        Err(message) => return Termination::Trap(message),
    };
    let result = match &container.tiers.module().world {
        World::Preview1(command) => command.run(&mut store).await,
        World::Command02(command) => command.run(&mut store).await,
        World::Command03(command) => command.run(&mut store).await,
        World::Http02(_) | World::Http03(_) => unreachable!("a service is no command"),
    };
    Termination::of(result)
}

/// A kill terminates the guest at any point. A stop request terminates it only while it waits for I/O or a timer, not
/// for CPU time.
async fn until_exited<F: Future<Output = Termination> + Send>(
    container: &ContainerState,
    mut guest: Metered<F>,
) -> Termination {
    let mut killed = pin!(container.killed.cancelled());
    let mut stopping = pin!(container.stopping.cancelled());
    poll_fn(|context| {
        if let Poll::Ready(termination) = Pin::new(&mut guest).poll(context) {
            return Poll::Ready(termination);
        }
        if killed.as_mut().poll(context).is_ready() {
            return Poll::Ready(Termination::Killed);
        }
        let told_to_end = container.stopping.is_cancelled() || stopping.as_mut().poll(context).is_ready();
        if told_to_end && !guest.run().is_waiting() {
            return Poll::Ready(Termination::Stopped);
        }
        Poll::Pending
    })
    .await
}
