//! Delays the stop signal of a Linux server until its clients are gone. Many servers exit at once on SIGTERM.
//!
//! Requests from other nodes do not pass this process, so it reads the pod's sockets. Gateways close their idle connections
//! to a terminating pod. Other clients may keep theirs, so the wait has a limit.

use std::{io, net::IpAddr, time::Duration};

use naru_host_network::{Namespace, TcpSockets};
use naru_model::pod::DRAIN_PORT;
use tokio::time::{Instant, sleep, timeout};

use crate::sandbox::Sandbox;

/// The time for other nodes to stop routing to the pod. The agent has waited for this node only.
const ROUTING_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the pod's [`DRAIN_PORT`] has no connection, for at most two thirds of `grace`. Returns the rest of `grace`.
pub async fn wait_for_clients(sandbox: &Sandbox, grace: Duration) -> Duration {
    let port = sandbox.config.annotations.get(DRAIN_PORT).and_then(|port| port.parse::<u16>().ok());
    let Some((port, namespace)) = port.zip(sandbox.namespace.get()) else { return grace };
    let began = Instant::now();
    let drained = async {
        sleep(ROUTING_DELAY).await;
        while has_clients(sandbox, namespace.clone(), port).await? {
            sleep(POLL_INTERVAL).await;
        }
        io::Result::Ok(())
    };
    if let Ok(Err(error)) = timeout(grace / 3 * 2, drained).await {
        tracing::warn!(sandbox = sandbox.id, %error, "cannot list a pod's connections, so its requests may be cut");
    }
    grace.saturating_sub(began.elapsed())
}

async fn has_clients(sandbox: &Sandbox, namespace: Namespace, port: u16) -> io::Result<bool> {
    let addresses: Vec<_> = [sandbox.address].into_iter().chain(sandbox.ipv6.map(IpAddr::V6)).collect();
    let list = move || namespace.within(|| TcpSockets::bound_to(&addresses))?;
    Ok(tokio::task::spawn_blocking(list).await??.has_clients(port))
}
