//! One probe of an endpoint.
//!
//! It queries the endpoint's node, and not the endpoint: a server that is busy with a request could not respond, and an idle
//! pod would wake up. It connects to the endpoint only if that has refused a client, or if no node responds.

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use naru_connections::real_address;
use tokio::{net::TcpStream, time::sleep};

use super::{server, witness::Witness};
use crate::Network;

/// A probe times out after [`TICKS`] timers of this length. A pause of this process uses up only one of them.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// The timeout is 1.5 seconds, which allows for one lost packet.
const TICKS: u32 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeOutcome {
    Responsive,
    /// The endpoint's host is alive, and the endpoint accepts no connection.
    Refused,
    /// The endpoint's host is alive, and its runtime or worker does not respond.
    Frozen,
    /// No packet has come back.
    Unreachable,
}

impl Network {
    pub(super) async fn probe(
        &self,
        endpoint: SocketAddr,
        witness: Witness,
        was_refused: bool,
    ) -> ProbeOutcome {
        let mut on_timeout = ProbeOutcome::Unreachable;
        let probing = async {
            let is_served = match witness {
                Witness::Unknown => return probe_directly(endpoint).await,
                Witness::ThisNode => {
                    on_timeout = ProbeOutcome::Frozen;
                    self.serves(endpoint).await
                }
                Witness::Node(node) => {
                    // A firewall may drop the packets to the node, and admit those to the endpoint.
                    let fallback = async {
                        sleep(TICK).await;
                        probe_directly(endpoint).await
                    };
                    let stream = tokio::select! {
                        biased;
                        stream = connect(node) => stream,
                        outcome = fallback => return outcome,
                    };
                    on_timeout = ProbeOutcome::Frozen;
                    match stream {
                        Some(stream) => server::query(stream, endpoint).await,
                        None => false,
                    }
                }
            };
            if is_served || !was_refused {
                return ProbeOutcome::Responsive;
            }
            on_timeout = ProbeOutcome::Refused;
            probe_directly(endpoint).await
        };
        let timeout = async {
            for _ in 0..TICKS {
                sleep(TICK).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = probing => Some(outcome),
            () = timeout => None,
        };
        outcome.unwrap_or(on_timeout)
    }
}

async fn probe_directly(endpoint: SocketAddr) -> ProbeOutcome {
    if connect(real_address(endpoint)).await.is_some() {
        ProbeOutcome::Responsive
    } else {
        ProbeOutcome::Refused
    }
}

/// `None` if the connection is refused, or fails for a reason of this host. Never returns if the other host is unreachable.
async fn connect(address: SocketAddr) -> Option<TcpStream> {
    let is_unreachable = |kind| {
        matches!(kind, ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown)
    };
    match TcpStream::connect(address).await {
        Err(error) if is_unreachable(error.kind()) => std::future::pending().await,
        connected => connected.ok(),
    }
}
