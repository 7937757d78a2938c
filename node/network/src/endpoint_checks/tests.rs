//! Tests of checks between data planes, with real sockets on loopback addresses.

use std::{
    future::pending,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::pin,
    sync::Arc,
};

use futures::{FutureExt as _, future::BoxFuture};
use ipnet::Ipv4Net;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
};

use super::{Health, Progress, Witness, server};
use crate::{Frontend, Network, ServesConnections, frontend::Targets, tests::eventually};

const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A container whose worker is frozen while the value is true.
struct Container(watch::Sender<bool>);

impl ServesConnections for Container {
    fn serve(&self, _: TcpStream) -> Result<(), TcpStream> {
        panic!("a probe has reached the container")
    }

    fn ping(&self) -> BoxFuture<'_, bool> {
        let mut is_frozen = self.0.subscribe();
        Box::pin(async move { is_frozen.wait_for(|is_frozen| !*is_frozen).await.is_ok() })
    }
}

/// A node with one pod.
struct Node {
    network: Network,
    range: Ipv4Net,
    endpoint: SocketAddr,
    container: Arc<Container>,
}

impl Node {
    /// A node whose runtime does not run yet.
    fn new() -> Self {
        let range = Ipv4Net::new_assert(naru_test_needs::loopback_range(), 27);
        let endpoint = (Ipv4Addr::from_bits(range.network().to_bits() + 1), 8080).into();
        let (network, container) = (Network::new(), Arc::new(Container(watch::Sender::new(false))));
        network.set_pod_cidr(&range.to_string()).unwrap();
        network.serve_locally(endpoint, container.clone());
        Self { network, range, endpoint, container }
    }

    fn start() -> Self {
        let node = Self::new();
        node.network.serve_probes();
        node
    }

    /// A Service with the pods of these nodes, as this node sees it.
    fn service(&self, nodes: &[&Self]) -> Arc<Frontend> {
        self.network.set_node_ranges(nodes.iter().map(|node| node.range).collect());
        let frontend = Frontend::default();
        frontend.set(Targets {
            endpoints: nodes.iter().map(|node| node.endpoint).collect(),
            ..Targets::default()
        });
        Arc::new(frontend)
    }

    /// A request that gets no response. Completes when it is given up.
    async fn request(&self, service: &Arc<Frontend>, to: &Self, progress: Progress) {
        let response = pin!(pending::<()>());
        self.network.watch(service, to.endpoint).wait(CLIENT, &[], || progress, response).await;
    }

    /// Waits until the endpoint of `node` is in this state after `count` more probes.
    async fn probes(&self, service: &Arc<Frontend>, node: &Self, count: usize, expected: Health) {
        for _ in 0..count {
            let mut health = self.network.check(service, node.endpoint, Health::Unknown).unwrap();
            while health.changed().await.is_ok() && *health.borrow() != expected {}
        }
    }

    fn choices(&self, service: &Frontend) -> Vec<SocketAddr> {
        let mut all: Vec<_> =
            (0..6).filter_map(|_| self.network.choose_by_health(service, CLIENT, &[])).collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// With a full accept queue, the kernel ignores further connections, as a lost host does.
async fn silent_listener(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    (listener, TcpStream::connect(address).await.unwrap())
}

#[tokio::test]
async fn requests_leave_a_frozen_worker_or_runtime_and_return_to_it() {
    let check = async |frozen: &str| {
        let (amber, birch, cedar) = (Node::start(), Node::new(), Node::start());
        // The kernel accepts this listener's connections, and nobody reads from them.
        let runtime = TcpListener::bind(server::address(birch.range)).await.unwrap();
        let runtime = (frozen == "runtime").then_some(runtime);
        if runtime.is_none() {
            birch.network.serve_probes();
        }
        let node = if frozen == "local worker" { &amber } else { &birch };
        node.container.0.send_replace(runtime.is_none());
        let service = amber.service(&[node, &cedar]);
        tokio::select! {
            biased;
            () = amber.request(&service, node, Progress::Committed) => panic!("{frozen}: a request has failed"),
            () = amber.request(&service, node, Progress::Repeatable) => {}
        }
        assert_eq!(amber.choices(&service), [cedar.endpoint], "{frozen}");

        drop(runtime);
        node.network.serve_probes();
        node.container.0.send_replace(false);
        eventually("all checks end", async || amber.network.shared.checks.running.read().is_empty()).await;
        assert_eq!(amber.choices(&service).len(), 2, "{frozen}");
    };
    tokio::join!(check("local worker"), check("remote worker"), check("runtime"));
}

#[tokio::test]
async fn a_request_stays_with_a_slow_endpoint_and_where_no_other_is_better() {
    let check = async |is_frozen: bool, has_other: bool| {
        let (amber, birch) = (Node::start(), Node::start());
        for node in [&amber, &birch] {
            node.container.0.send_replace(is_frozen);
        }
        let service = amber.service(&[&birch, &amber][..=usize::from(has_other)]);
        let expected = if is_frozen { Health::Silent } else { Health::Responsive };
        tokio::select! {
            () = amber.request(&service, &birch, Progress::Repeatable) => panic!("{is_frozen} {has_other}"),
            () = amber.probes(&service, &birch, 4, expected) => {}
        }
        assert!(!amber.choices(&service).is_empty(), "ejected endpoints come last");
    };
    tokio::join!(check(false, true), check(true, true), check(true, false));
}

#[tokio::test]
async fn requests_and_streams_end_when_their_host_is_lost() {
    let (amber, birch) = (Node::start(), Node::new());
    let _host = (silent_listener(server::address(birch.range)).await, silent_listener(birch.endpoint).await);
    let service = amber.service(&[&birch]);
    let stream = amber.network.watch(&service, birch.endpoint);
    tokio::join!(amber.request(&service, &birch, Progress::Committed), stream.lost());
}

#[tokio::test]
async fn neither_a_firewall_nor_a_full_accept_queue_makes_an_endpoint_silent() {
    let (amber, birch, cedar) = (Node::start(), Node::new(), Node::start());
    let _behind_firewall = (
        silent_listener(server::address(birch.range)).await,
        TcpListener::bind(birch.endpoint).await.unwrap(),
    );
    cedar.network.stop_serving_locally(cedar.endpoint);
    let _busy = silent_listener(cedar.endpoint).await;
    let service = amber.service(&[&birch, &cedar]);
    for node in [&birch, &cedar] {
        assert_eq!(amber.network.checked_health(&service, node.endpoint).await, Health::Responsive);
    }
}

#[tokio::test]
async fn connections_avoid_a_frozen_endpoint_from_the_first_one_on() {
    let (amber, birch) = (Node::start(), Node::start());
    amber.container.0.send_replace(true);
    let service = amber.service(&[&amber, &birch]);
    for _ in 0..3 {
        let choice = amber.network.choose_checked(&service, CLIENT, &[]).await;
        assert_eq!(choice.unwrap().endpoint, birch.endpoint);
    }
}

#[tokio::test]
async fn a_prompt_response_causes_no_probe_and_a_refusal_ejects_until_the_endpoint_accepts() {
    let (amber, birch) = (Node::start(), Node::new());
    let service = amber.service(&[&amber, &birch]);
    let watch = amber.network.watch(&service, birch.endpoint);
    let response = pin!(async { 200 });
    assert_eq!(watch.wait(CLIENT, &[], || Progress::Committed, response).now_or_never(), Some(Some(200)));
    assert!(amber.network.shared.checks.running.read().is_empty());

    watch.report_refusal();
    amber.probes(&service, &birch, 2, Health::Refusing).await;
    assert_eq!(amber.choices(&service), [amber.endpoint]);
    let _server = TcpListener::bind(birch.endpoint).await.unwrap();
    eventually("the endpoint is back", async || amber.choices(&service).len() == 2).await;
}

#[tokio::test]
async fn the_witness_of_a_pod_is_at_the_start_of_its_range() {
    let network = Network::new();
    let witness = |pod: &str| network.witness(SocketAddr::new(pod.parse().unwrap(), 80));
    let node = |address: &str| Witness::Node(format!("{address}:10271").parse().unwrap());
    assert_eq!(witness("10.5.8.7"), Witness::Unknown, "network plugins give a node no range");
    // The test never yields, so the server does not start.
    network.set_pod_cidr("10.5.0.0/21").unwrap();
    network.serve_probes();
    assert_eq!(["10.5.0.7", "10.5.9.7"].map(witness), [Witness::ThisNode, node("10.5.8.0")]);
    assert_eq!(["10.4.0.7", "192.0.2.1"].map(witness), [Witness::Unknown; 2]);
    network.set_node_ranges(["10.5.9.0/24", "10.5.8.0/24"].map(|range| range.parse().unwrap()).to_vec());
    assert_eq!(["10.5.9.7", "fd6e:6172:7500::a05:807"].map(witness), [node("10.5.9.0"), node("10.5.8.0")]);
    assert_eq!(witness("10.5.10.7"), Witness::Unknown);
}

#[tokio::test]
async fn neither_pods_nor_one_host_can_crowd_out_the_probes_of_a_node() {
    let (network, slots) = (Network::new(), server::connection_slots());
    // The test never yields, so the server does not start.
    network.set_pod_cidr("10.5.0.0/21").unwrap();
    network.serve_probes();
    let take_all = |client: &str| {
        let client = SocketAddr::new(client.parse().unwrap(), 40_000);
        std::iter::from_fn(|| server::take_slot(&network, &slots, client)).collect::<Vec<_>>()
    };
    let held = ["10.5.0.7", "10.5.0.8", "10.5.9.7", "192.0.2.1", "192.0.2.2"].map(take_all);
    let counts = held.each_ref().map(Vec::len);
    assert_eq!(counts[..3], [1024, 0, 0]);
    assert!(counts[3..].iter().all(|count| *count > 200), "{counts:?}");
}
