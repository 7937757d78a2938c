//! Checks `--gateway-address`, and says who reaches the applications there.
//!
//! The runtime opens the gateway's sockets only with the first route, and leaves out an address that the host does not have. So
//! without this check, a cluster with a wrong address would be ready, and unreachable.

use std::net::{IpAddr, TcpListener};

use anyhow::{Context as _, ensure};
use naru_model::loopback::Block;

/// Refuses an address on which this process cannot listen, and any address for a cluster that serves them all.
pub fn check(address: IpAddr, block: Block) -> anyhow::Result<()> {
    ensure!(
        !block.is_on_host(),
        "--gateway-address has no effect in the network mode `host`, where the gateway listens on all addresses of the host; \
         leave it out, or create a cluster with --network loopback"
    );
    TcpListener::bind((address, 0)).map(drop).with_context(|| {
        format!("give --gateway-address an address of this host, because {address} cannot be used")
    })
}

/// The line about the names under which other hosts reach applications. `domain` is the cluster's.
pub fn advice(address: IpAddr, domain: Option<&str>) -> String {
    match domain {
        Some(domain) => format!(
            "applications get names under {domain}: resolve them to {address}, or to a load balancer in front of it"
        ),
        None => format!(
            "other hosts reach the gateway at {address}, but not the names under localhost: start with --domain, or deploy \
             with --host"
        ),
    }
}
