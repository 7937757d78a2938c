//! The address of `queue.naru.internal` for Linux containers. It is on the loopback interface of each pod's own network namespace,
//! so no other pod can reach a pod's listener, and neither NetworkPolicies nor the host's firewall apply.

use std::{
    io,
    net::{Ipv4Addr, TcpListener},
};

use crate::{Namespace, NetworkError, nft::nft_within};

pub const QUEUE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 158, 0, 4);
/// A listener at port 80 would keep the pod's own server from that port, so nftables maps 80 to this one, which is unassigned.
const PORT: u16 = 4;

/// Returns a non-blocking listener for the connections of the pod in `namespace` to port 80 of [`QUEUE_ADDRESS`].
///
/// # Errors
/// `nft` is not installed, the kernel rejects the rules, or the pod has taken the port.
pub async fn listen_for_messages(namespace: &Namespace) -> Result<TcpListener, NetworkError> {
    // The rules are stateless, because NAT would cost every packet of the pod. If other rules track connections, they see only
    // `PORT`.
    let rules = format!(
        "table ip naru-queues
delete table ip naru-queues
table ip naru-queues {{
  chain requests {{
    type filter hook output priority raw
    ip daddr {QUEUE_ADDRESS} tcp dport 80 tcp dport set {PORT}
  }}
  chain responses {{
    type filter hook postrouting priority filter
    ip saddr {QUEUE_ADDRESS} tcp sport {PORT} tcp sport set 80
  }}
}}
"
    );
    nft_within(namespace, &rules).await.map_err(NetworkError::io("cannot map port 80 with nft"))?;
    let listen = || -> io::Result<TcpListener> {
        let listener = namespace.within(|| TcpListener::bind((QUEUE_ADDRESS, PORT)))??;
        listener.set_nonblocking(true)?;
        Ok(listener)
    };
    listen().map_err(NetworkError::io(format!("cannot listen on the pod's port {PORT}")))
}
