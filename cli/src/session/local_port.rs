//! A port on localhost, whose connections are forwarded to a pod.
//!
//! Each connection stays with the pod that it first reached. A pod on this host is connected to directly; any other
//! through the API server, as by `kubectl port-forward`.

use std::{
    convert::Infallible,
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use anyhow::{Context as _, bail};
use futures::future::{BoxFuture, OptionFuture, Shared};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use naru_connections::real_address;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

use crate::output;

/// The ports to try if the user has chosen none.
const DEFAULT_PORTS: std::ops::Range<u16> = 8080..8180;
/// The most connections at a time. Further ones wait in the kernel's backlog. Each takes two of the usual 1,024
/// descriptors.
const MAX_CONNECTIONS: usize = 400;
/// How long a connection waits for the first version of the program.
const TARGET_DEADLINE: Duration = Duration::from_mins(1);
/// The delay before the next connection is accepted after an error, such as a lack of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);

pub struct LocalPort {
    number: u16,
    ipv4: TcpListener,
    /// Clients try `::1` first for `localhost`. `None` on a host without IPv6.
    ipv6: Option<TcpListener>,
    target: watch::Sender<Option<Target>>,
}

/// Where connections go.
#[derive(Clone)]
pub struct Target {
    pub pods: Api<Pod>,
    pub pod: String,
    /// The pod's address, if this host reaches it.
    pub ip: Option<IpAddr>,
    pub port: u16,
    /// Connections wait for this.
    pub opened: Option<Shared<BoxFuture<'static, ()>>>,
}

impl LocalPort {
    /// Listens on `wanted`, where 0 is any free port, or else on the first free port from 8080.
    pub async fn bind(wanted: Option<u16>) -> anyhow::Result<Self> {
        let Some(number) = wanted else { return Self::first_free(DEFAULT_PORTS).await };
        match Self::listen(number).await {
            Ok(port) => Ok(port),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                bail!("port {number} is in use: choose another with --port, or leave that out for a free one")
            }
            Err(error) => bail!("cannot listen on port {number}: {error}; choose another with --port"),
        }
    }

    async fn first_free(numbers: std::ops::Range<u16>) -> anyhow::Result<Self> {
        for number in numbers.clone() {
            match Self::listen(number).await {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                port => return port.with_context(|| format!("cannot listen on port {number}")),
            }
        }
        bail!("the ports {} to {} are in use: choose another with --port", numbers.start, numbers.end - 1)
    }

    async fn listen(number: u16) -> io::Result<Self> {
        let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, number)).await?;
        let number = ipv4.local_addr()?.port();
        let ipv6 = match TcpListener::bind((Ipv6Addr::LOCALHOST, number)).await {
            Err(error) if error.kind() == ErrorKind::AddrInUse => return Err(error),
            listener => listener.ok(),
        };
        Ok(Self { number, ipv4, ipv6, target: watch::Sender::new(None) })
    }

    pub fn number(&self) -> u16 {
        self.number
    }

    /// Forwards all further connections to `target`.
    pub fn lead_to(&self, target: Target) {
        self.target.send_replace(Some(target));
    }

    /// Accepts connections. Dropping the future closes them.
    pub async fn serve(&self) -> Infallible {
        let mut connections = JoinSet::new();
        loop {
            let has_capacity = connections.len() < MAX_CONNECTIONS;
            let accepted = tokio::select! {
                Some(_) = connections.join_next() => continue,
                accepted = self.ipv4.accept(), if has_capacity => accepted,
                Some(accepted) = async { Some(self.ipv6.as_ref()?.accept().await) }, if has_capacity => accepted,
            };
            let Ok((client, _)) = accepted else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            let target = self.target.subscribe();
            connections.spawn(async move {
                if let Err(error) = forward(client, target).await {
                    eprintln!("naru: {}", output::sentence(&error));
                }
            });
        }
    }
}

/// Forwards one connection. Fails only if it reaches no pod: clients and programs may break off as they like.
async fn forward(mut client: TcpStream, mut targets: watch::Receiver<Option<Target>>) -> anyhow::Result<()> {
    let _ = client.set_nodelay(true);
    loop {
        let first = async { targets.wait_for(Option::is_some).await.ok()?.clone() };
        let Ok(Some(target)) = tokio::time::timeout(TARGET_DEADLINE, first).await else { return Ok(()) };
        OptionFuture::from(target.opened.clone()).await;
        match splice(&mut client, &target).await {
            // The pod was replaced while it was being connected to.
            Err(_) if targets.has_changed().unwrap_or(false) => {}
            spliced => return spliced.with_context(|| format!("cannot connect to the pod {}", target.pod)),
        }
    }
}

/// Connects to the target, and copies in both directions. Fails only before it has read from the client.
async fn splice(client: &mut TcpStream, target: &Target) -> anyhow::Result<()> {
    if let Some(ip) = target.ip {
        let mut pod = TcpStream::connect(real_address((ip, target.port).into())).await?;
        let _ = pod.set_nodelay(true);
        let _ = copy_bidirectional(client, &mut pod).await;
    } else {
        let mut forwarder = target.pods.portforward(&target.pod, &[target.port]).await?;
        let mut pod = forwarder.take_stream(target.port).context("the cluster forwards another port")?;
        let _ = copy_bidirectional(client, &mut pod).await;
        forwarder.abort();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_in_use_is_skipped_unless_the_user_chose_it() {
        let taken = LocalPort::bind(Some(0)).await.unwrap();
        let number = taken.number();
        let next = LocalPort::first_free(number..number.saturating_add(100)).await.unwrap();
        assert!(next.number() > number);
        let refused = LocalPort::bind(Some(number)).await.err().unwrap().to_string();
        assert!(refused.starts_with(&format!("port {number} is in use: choose another")), "{refused}");
    }
}
