//! Runs a command: one instance, one call, an exit code.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::Poll,
};

use futures::FutureExt as _;
use naru_wasm_engine::{InstanceSource, Lease, Metered, ModuleKind, Termination};

use crate::lifecycle::Lifecycle;

/// Starts the container's command on the guest threads. Returns false if there is no capacity for its instance.
pub fn start(container: &Arc<Lifecycle>, source: &InstanceSource) -> bool {
    let Some(lease) = source.lease_for_command() else { return false };
    container.engine.guest_threads().spawn(run(container.clone(), source.kind, lease));
    true
}

async fn run(container: Arc<Lifecycle>, kind: ModuleKind, lease: Lease) {
    if !container.prepared().await {
        return;
    }
    container.context.cpu.wait_for_quota().await;
    let guest = Metered::new(lease.run(), Box::pin(call(kind, lease).map(Termination::of)));
    let termination = until_exited(&container, guest).await;
    container.terminate(&termination);
}

/// Returns the exit code, of which `wasi:cli/run` has only 0 and 1. Drops the instance before that, so that all output is in
/// the log when the container counts as exited.
async fn call(kind: ModuleKind, mut lease: Lease) -> wasmtime::Result<i32> {
    if kind == ModuleKind::Preview1Command {
        lease.run_core_module().await?;
        return Ok(0);
    }
    let (result,): (Result<(), ()>,) = lease.call(kind, ()).await?;
    Ok(i32::from(result.is_err()))
}

/// A kill terminates the guest at any point. A stop request terminates it only while it waits for I/O or a timer, not
/// for CPU time.
async fn until_exited<F: Future<Output = Termination> + Send>(
    container: &Lifecycle,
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
        let must_stop = container.stopping.is_cancelled() || stopping.as_mut().poll(context).is_ready();
        if must_stop && !guest.run().is_waiting() {
            return Poll::Ready(Termination::Stopped);
        }
        Poll::Pending
    })
    .await
}
