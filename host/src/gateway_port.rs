//! Chooses the port of the default Gateway on this host, and keeps it across restarts.
//!
//! The runtime opens the port a moment after the choice. Until then, a reservation keeps other clusters from choosing it.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener},
    os::unix::net::UnixListener,
    path::Path,
    sync::OnceLock,
};

use anyhow::Context as _;
use naru_files::twin::{ManualChange, Twin};
use naru_model::loopback::Block;
use naru_plane::DefaultGatewayPort;
use naru_routing::default_gateway::PREFERRED_PORT;
use naru_terminal::output;

use crate::{loopback, other_clusters::OtherClusters, state_file};

/// The file in a cluster's data directory with the port. It exists once the port has been needed.
const PORT_FILE: &str = "gateway-port";

#[derive(Debug)]
pub struct GatewayPort {
    file: Twin,
    /// In the order of preference.
    candidates: Vec<u16>,
    others: OtherClusters,
    /// The address on which the port must be free besides localhost.
    address: Option<IpAddr>,
    chosen: OnceLock<Reservation>,
}

/// A port that no other cluster of this host chooses.
#[derive(Debug)]
struct Reservation {
    port: u16,
    /// In the kernel's abstract namespace, so it is released when the process exits. `None` if no port was free.
    _socket: Option<UnixListener>,
}

impl GatewayPort {
    /// The port of the cluster in `data_dir`, if it has needed one.
    pub fn saved(data_dir: &Path) -> Option<u16> {
        file(data_dir).read().ok()??.trim().parse().ok()
    }

    /// Reserves the `requested` or the saved port now, before the cluster's own runtime listens on it. Without either,
    /// the choice waits for the first route, and avoids the ports of stopped clusters. `address` is that of `--gateway-address`.
    pub fn open(
        data_dir: &Path,
        others: OtherClusters,
        block: Block,
        requested: Option<u16>,
        address: Option<IpAddr>,
    ) -> anyhow::Result<Self> {
        let saved = Self::saved(data_dir);
        let block_ports =
            [0, 10_000, 20_000].map(|offset| PREFERRED_PORT + offset + u16::from(block.number()));
        let candidates = saved.into_iter().chain([PREFERRED_PORT]).chain(block_ports).collect();
        let port = Self { file: file(data_dir), candidates, others, address, chosen: OnceLock::new() };
        if let Some(requested) = requested {
            let reservation = Reservation::new(requested, address).with_context(|| {
                format!("choose another --gateway-port, because the port {requested} cannot be used")
            })?;
            port.chosen.get_or_init(|| port.save(reservation));
        } else if let Some(saved) = saved.filter(|saved| *saved != port.get()) {
            tracing::warn!(
                "the default Gateway moves to port {}, because its port {saved} is in use; --gateway-port moves it back",
                port.get()
            );
        }
        Ok(port)
    }

    /// Reserves a port that is free, and that no other cluster has saved, unless this one has, too.
    fn reserve(&self, port: u16) -> Option<Reservation> {
        let has_it = |dir: &Path| Self::saved(dir) == Some(port);
        let may_take = || self.file.path().parent().is_some_and(has_it) || self.others.find(has_it).is_none();
        // Even a moment's reservation of another cluster's port would make that one move.
        may_take().then(|| Reservation::new(port, self.address).ok()).flatten().filter(|_| may_take())
    }

    fn save(&self, reservation: Reservation) -> Reservation {
        if let Err(error) = state_file::save_twice(&self.file, &format!("{}\n", reservation.port)) {
            let error = output::sentence(&error);
            tracing::warn!(error, "the default Gateway may get another port at the next start");
        }
        reservation
    }
}

pub fn file(data_dir: &Path) -> Twin {
    Twin::new(data_dir.join(PORT_FILE), ManualChange::Delete, |text| text.trim().parse::<u16>().is_ok())
}

impl DefaultGatewayPort for GatewayPort {
    fn get(&self) -> u16 {
        let choose = || match self.candidates.iter().find_map(|port| self.reserve(*port)) {
            Some(reservation) => self.save(reservation),
            // The Gateway still has its own address, and gets an event about localhost.
            None => Reservation { port: self.candidates[0], _socket: None },
        };
        self.chosen.get_or_init(choose).port
    }
}

impl Reservation {
    fn new(port: u16, address: Option<IpAddr>) -> io::Result<Self> {
        let socket = loopback::reserve(&format!("gateway-port-{port}"))?;
        probe_localhost(port)?;
        address.map(|address| TcpListener::bind((address, port))).transpose()?;
        Ok(Self { port, _socket: Some(socket) })
    }
}

/// Checks that this process can listen on both addresses of localhost. Clients of `NAME.localhost` may try either first.
fn probe_localhost(port: u16) -> io::Result<()> {
    let bind = |ip: IpAddr| TcpListener::bind((ip, port)).map(drop);
    bind(Ipv4Addr::LOCALHOST.into())?;
    // Other errors mean that the host has no IPv6.
    bind(Ipv6Addr::LOCALHOST.into())
        .or_else(|error| if error.kind() == ErrorKind::AddrInUse { Err(error) } else { Ok(()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens the port of the cluster `name` of the user whose files are in `home`.
    fn open(home: &Path, name: &str, requested: Option<u16>) -> anyhow::Result<GatewayPort> {
        let dir = home.join(name);
        std::fs::create_dir_all(&dir).unwrap();
        let others = OtherClusters::register_in(Some(home.join("list")), &dir);
        GatewayPort::open(&dir, others, Block::new(7).unwrap(), requested, None)
    }

    #[test]
    fn a_port_is_chosen_on_first_use_and_no_other_cluster_gets_it_while_its_own_runs_or_is_stopped() {
        let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let ports = [(); 2].map(|()| naru_test_needs::closed_port());
        let open = |home: usize, name| GatewayPort {
            candidates: ports.into(),
            ..open(homes[home].path(), name, None).unwrap()
        };
        let (amber, saved) = (open(0, "amber"), || GatewayPort::saved(&homes[0].path().join("amber")));
        assert_eq!(saved(), None);
        assert_eq!((amber.get(), saved()), (ports[0], Some(ports[0])));
        assert_eq!(open(1, "birch").get(), ports[1], "another user's cluster");
        drop(amber);
        assert_eq!(open(0, "cedar").get(), ports[1]);
    }

    #[test]
    fn a_cluster_keeps_its_port_unless_another_program_has_taken_it() {
        let (home, port) = (tempfile::tempdir().unwrap(), naru_test_needs::closed_port());
        let listen = || TcpListener::bind(("127.0.0.1", port)).unwrap();
        let other = listen();
        let refused = open(home.path(), "amber", Some(port)).unwrap_err().to_string();
        assert!(refused.contains("--gateway-port"), "{refused}");
        drop(other);
        drop(open(home.path(), "amber", Some(port)).unwrap());
        let mut restarted = open(home.path(), "amber", None).unwrap();
        assert_eq!(restarted.get(), port);

        let (_other, next) = (listen(), naru_test_needs::closed_port());
        (restarted.candidates, restarted.chosen) = (vec![port, next], OnceLock::new());
        assert_eq!(restarted.get(), next);
    }
}
