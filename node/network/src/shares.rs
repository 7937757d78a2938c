//! Decides which namespace pays for a connection, a UDP flow or a DNS query.
//!
//! The client pays if it is a pod of this node, so that it cannot use up the share of a namespace that it calls.

use std::{net::IpAddr, sync::LazyLock};

use naru_shares::{Pool, Share};

use super::{Frontend, Network};

/// The sockets of the Service proxy: two for a connection, one for a UDP flow. Created on first use, when the process
/// has raised its limit of open files.
pub(super) struct ProxySockets(pub LazyLock<Pool>);

impl Default for ProxySockets {
    fn default() -> Self {
        // One namespace gets too few to make the process short of descriptors, which would stop the proxy for all.
        let create: fn() -> Pool =
            || Pool::new("sockets of the Service proxy", naru_connections::max_open_files() / 4 * 3);
        Self(LazyLock::new(create))
    }
}

/// The listening sockets of Services, which the Service's namespace pays for. Created on first use, like [`ProxySockets`].
pub(super) struct ListeningSockets(pub LazyLock<Pool>);

impl Default for ListeningSockets {
    fn default() -> Self {
        // A namespace that has its share of both pools still leaves a fifth of the descriptors.
        let create: fn() -> Pool = || Pool::new("listening sockets", naru_connections::max_open_files() / 6);
        Self(LazyLock::new(create))
    }
}

impl Network {
    /// The share of the client's namespace, or else of that of the Service at `frontend`. All others have one in common.
    pub(super) fn share_of(&self, pool: &Pool, client: IpAddr, frontend: Option<&Frontend>) -> Share {
        if let Some(pod) = self.recorder(client.to_canonical()) {
            return pool.share(pod.namespace());
        }
        let service = frontend.and_then(|frontend| frontend.traffic().name()?.split_once('/'));
        pool.share(service.map_or("", |(namespace, _)| namespace))
    }

    pub(super) fn socket_share(&self, client: IpAddr, frontend: &Frontend) -> Share {
        self.share_of(&self.shared.sockets.0, client, Some(frontend))
    }
}
