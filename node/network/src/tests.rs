//! Tests of the data plane with the updates of an agent, and with real sockets on loopback addresses.

mod system;

use std::{
    collections::{HashMap, HashSet},
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use naru_model::network_policy::{Part, PodRules};
use naru_protocol::dataplane::{
    Endpoint, EndpointPort, PoliciesReset, PolicyPart, Reset, ServicePort, Synced, UpdateRequest,
    UpdateResponse, update_request::Update,
};
use naru_tasks::Supervisor;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{
    Change, DnsView, HostPort, Network, Protocol, ResolveError, Route, ServesConnections,
    table::tests::{endpoint, service, slice},
};

const DEADLINE: Duration = Duration::from_mins(1);

/// A data plane and the agent that feeds it.
struct Plane {
    network: Network,
    node: IpAddr,
    updates: mpsc::Sender<Result<UpdateRequest, Status>>,
    responses: mpsc::Receiver<Result<UpdateResponse, Status>>,
}

impl Plane {
    async fn start() -> Self {
        Self::feed(Network::new(), address()).await
    }

    async fn feed(network: Network, node: IpAddr) -> Self {
        let (updates, receiver) = mpsc::channel(16);
        let (sender, responses) = mpsc::channel(16);
        let follower = network.clone();
        tokio::spawn(async move { follower.follow(ReceiverStream::new(receiver), sender).await });
        let plane = Self { network, node, updates, responses };
        let reset = Reset {
            cluster_domain: "cluster.local".to_owned(),
            node_name: "amber".to_owned(),
            node_addresses: vec![node.to_string()],
            ..Reset::default()
        };
        plane.send(Update::Reset(reset)).await;
        plane
    }

    async fn send(&self, update: Update) {
        self.updates.send(Ok(UpdateRequest { update: Some(update) })).await.unwrap();
    }

    /// Sends the changes and waits until the listeners are updated. Returns the bind errors.
    async fn apply(&mut self, changes: impl IntoIterator<Item = Change>) -> Vec<String> {
        for change in changes {
            let update = match change {
                Change::Service(service) => Update::UpsertService(service),
                Change::NoService(key) => Update::DeleteService(key),
                Change::Slice(slice) => Update::UpsertSlice(slice),
                Change::NoSlice(key) => Update::DeleteSlice(key),
            };
            self.send(update).await;
        }
        self.send(Update::Synced(Synced { id: 7 })).await;
        let response = tokio::time::timeout(DEADLINE, self.responses.recv()).await.unwrap().unwrap().unwrap();
        assert_eq!(response.synced, 7);
        response.errors
    }
}

/// A server that sends its name, and then everything that it receives.
async fn backend(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind((address(), 0)).await.unwrap();
    let local = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.write_all(name.as_bytes()).await?;
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await
            });
        }
    });
    local
}

fn back(service_address: IpAddr) -> Change {
    service("back", &service_address.to_string(), |_| {})
}

fn to(name: &str, backend: SocketAddr) -> Change {
    slice("back", name, u32::from(backend.port()), vec![endpoint(&backend.ip().to_string(), "ready")])
}

async fn greeting(stream: &mut TcpStream) -> io::Result<String> {
    let mut name = [0; 3];
    stream.read_exact(&mut name).await?;
    Ok(String::from_utf8_lossy(&name).into_owned())
}

async fn greeted(address: SocketAddr) -> io::Result<String> {
    greeting(&mut TcpStream::connect(address).await?).await
}

/// The destination of a connection of the pod at `own`.
fn routed(network: &Network, own: IpAddr, protocol: Protocol, address: &str) -> String {
    match network.route(own, protocol, address.parse().unwrap()) {
        Route::To(address) => address.to_string(),
        Route::ToService(frontend) => {
            frontend.choose(own, &[]).map_or("no endpoint".to_owned(), |endpoint| endpoint.to_string())
        }
        Route::Denied => "denied".to_owned(),
    }
}

/// An address that is unique across tests and processes, and outside every cluster's address block.
fn address() -> IpAddr {
    std::net::Ipv4Addr::from_bits(naru_test_needs::loopback_range().to_bits() + 1).into()
}

pub(crate) async fn eventually(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let begin = Instant::now();
    while !is_so().await {
        assert!(begin.elapsed() < DEADLINE, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn tcp_and_udp_on_one_port_lead_to_their_own_targets() {
    let mut plane = Plane::start().await;
    let port =
        |protocol: &str| ServicePort { port: 53, protocol: protocol.to_owned(), ..ServicePort::default() };
    let dns = service("dns", "127.64.0.9", |service| service.ports = vec![port("TCP"), port("UDP")]);
    let target = |protocol: &str, port| EndpointPort {
        protocol: protocol.to_owned(),
        port,
        ..EndpointPort::default()
    };
    let mut endpoints = slice("dns", "a", 0, vec![endpoint("127.65.0.7", "ready")]);
    if let Change::Slice(slice) = &mut endpoints {
        slice.ports = vec![target("TCP", 5301), target("UDP", 5302)];
    }
    plane.apply([dns, endpoints]).await;
    for (protocol, expected) in [(Protocol::Tcp, "127.65.0.7:5301"), (Protocol::Udp, "127.65.0.7:5302")] {
        assert_eq!(routed(&plane.network, address(), protocol, "127.64.0.9:53"), expected);
    }
}

#[tokio::test]
async fn pods_reach_a_service_address_that_the_host_cannot_bind() {
    let mut plane = Plane::start().await;
    let (service, one) = (SocketAddr::from(([198, 51, 100, 9], 80)), backend("one").await);
    assert!(plane.apply([back(service.ip()), to("a", one)]).await.is_empty());
    let route = routed(&plane.network, address(), Protocol::Tcp, &service.to_string());
    assert_eq!(route, one.to_string());
}

#[tokio::test]
async fn load_balancers_learn_whether_a_node_has_endpoints_of_a_service() {
    let mut plane = Plane::start().await;
    let port = TcpListener::bind((plane.node, 0)).await.unwrap().local_addr().unwrap();
    let change = service("back", &address().to_string(), |service| {
        service.health_check_node_port = u32::from(port.port());
    });
    let here = |node: &str, state: &str| {
        let endpoint = Endpoint { node_name: node.to_owned(), ..endpoint("127.65.0.1", state) };
        slice("back", "a", 8080, vec![endpoint])
    };
    plane.apply([change]).await;
    for (node, state, expected) in
        [("birch", "ready", "503 0"), ("amber", "ending", "503 0"), ("amber", "ready", "200 1")]
    {
        plane.apply([here(node, state)]).await;
        let mut stream = TcpStream::connect(port).await.unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: node\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (status, count) = expected.split_once(' ').unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        assert!(
            response.contains(&format!("\r\nx-load-balancing-endpoint-weight: {count}\r\n")),
            "{response}"
        );
        let body = format!(
            r#"{{"service":{{"namespace":"shop","name":"back"}},"localEndpoints":{count},"serviceProxyHealthy":true}}"#
        );
        assert!(response.ends_with(&body), "{response}");
    }
}

#[tokio::test]
async fn a_host_port_leads_to_one_pod_until_it_is_closed() {
    let mut plane = Plane::start().await;
    assert!(plane.apply([]).await.is_empty());
    let (one, two) = (backend("one").await, backend("two").await);
    let free = TcpListener::bind((plane.node, 0)).await.unwrap().local_addr().unwrap();
    let host = HostPort { ip: None, port: free.port(), protocol: Protocol::Tcp };
    plane.network.open_host_port(host, one).unwrap();
    assert_eq!(greeted(free).await.unwrap(), "one");
    assert!(plane.network.open_host_port(host, two).unwrap_err().to_string().contains("another pod"));
    plane.network.close_host_port(host, two);
    assert_eq!(greeted(free).await.unwrap(), "one");
    plane.network.close_host_port(host, one);
    assert!(greeted(free).await.is_err());

    let taken = TcpListener::bind((plane.node, 0)).await.unwrap();
    let port = taken.local_addr().unwrap().port();
    let host = HostPort { ip: Some(plane.node), port, protocol: Protocol::Tcp };
    assert!(plane.network.open_host_port(host, one).unwrap_err().to_string().contains("cannot listen"));
    drop(taken);
    plane.network.open_host_port(host, one).unwrap();
}

#[tokio::test]
async fn a_stream_of_updates_must_start_with_a_reset() {
    let (updates, receiver) = mpsc::channel(1);
    let (sender, mut responses) = mpsc::channel(1);
    let update = Some(Update::Synced(Synced { id: 1 }));
    updates.send(Ok(UpdateRequest { update })).await.unwrap();
    Network::new().follow(ReceiverStream::new(receiver), sender).await;
    assert_eq!(responses.recv().await.unwrap().unwrap_err().code(), tonic::Code::InvalidArgument);
}

#[tokio::test]
async fn updates_are_applied_even_if_there_is_always_another_one() {
    let started = Instant::now();
    let updates = (1..).map(|id| Update::Synced(Synced { id }));
    let updates = std::iter::once(Update::Reset(Reset::default())).chain(updates);
    let updates = updates.map(|update| Ok(UpdateRequest { update: Some(update) }));
    // The stream must end, or a failing test would hang.
    let updates = futures::stream::iter(updates.take_while(|_| started.elapsed() < DEADLINE));
    let (sender, mut responses) = mpsc::channel(1);
    let network = Network::new();
    tokio::select! {
        () = network.follow(updates, sender) => panic!("no update was applied before the last one"),
        response = responses.recv() => assert!(response.unwrap().is_ok()),
    }
}

/// Marks the change as one of a Service whose workload sleeps while it is idle.
fn that_wakes_up(mut change: Change) -> Change {
    if let Change::Slice(slice) = &mut change {
        slice.wakes_up = true;
    }
    change
}

struct Counts(Mutex<u32>);

impl ServesConnections for Counts {
    fn serve(&self, mut stream: TcpStream) -> Result<(), TcpStream> {
        *self.0.lock() += 1;
        tokio::spawn(async move { stream.write_all(b"own").await.unwrap() });
        Ok(())
    }
}

/// Makes the endpoint in an EndpointSlice change refer to this pod.
fn with_pod(namespace: &str, name: &str, mut change: Change) -> Change {
    if let Change::Slice(slice) = &mut change {
        let endpoint = &mut slice.endpoints[0];
        (endpoint.pod_namespace, endpoint.pod_name) = (namespace.to_owned(), name.to_owned());
    }
    change
}

#[test]
fn a_host_port_for_sctp_is_refused_where_the_kernel_does_not_forward() {
    let host = HostPort { ip: None, port: 9999, protocol: Protocol::Sctp };
    let error = Network::new().open_host_port(host, "127.65.0.1:9999".parse().unwrap()).unwrap_err();
    assert!(error.to_string().starts_with("host port 9999 is for SCTP"), "{error}");
}

#[tokio::test]
async fn a_pod_cannot_reach_loopback_services_of_the_host() {
    let mut plane = Plane::start().await;
    plane.network.set_pod_cidr("127.65.0.0/24").unwrap();
    let own = IpAddr::V4(plane.network.allocate().unwrap());
    let change = service("back", "127.64.0.9", |service| service.ports[0].node_port = 30_999);
    let api = service("api", "127.64.0.1", |_| {});
    plane
        .apply([
            change,
            slice("back", "a", 8080, vec![endpoint("127.65.0.77", "ready")]),
            api,
            slice("api", "b", 6443, vec![endpoint("127.0.0.1", "ready")]),
            service("empty", "127.64.0.10", |_| {}),
        ])
        .await;
    let check = |address: &str, expected: &str| {
        assert_eq!(routed(&plane.network, own, Protocol::Tcp, address), expected, "{address}");
    };
    check("127.64.0.9:80", "127.65.0.77:8080");
    check("127.64.0.10:80", "no endpoint");
    check("127.64.0.9:81", "127.64.0.9:81");
    check("127.65.1.2:9", "127.65.1.2:9");
    check(&format!("{}:30999", plane.node), "127.65.0.77:8080");
    // The pod reaches its own localhost, not the host's; also under other names.
    check("127.0.0.1:30999", &format!("{own}:30999"));
    check("[::1]:80", &format!("{own}:80"));
    check("0.0.0.0:80", &format!("{own}:80"));
    check("[::ffff:127.0.0.1]:6443", &format!("{own}:6443"));
    check("127.0.0.2:80", "denied");
    check("127.0.1.1:631", "denied");
    check("127.100.0.1:80", "denied");
    // The API server is on the host's localhost, and a service leads there.
    check("127.64.0.1:80", "127.0.0.1:6443");
    check("192.0.2.1:443", "192.0.2.1:443");
    check("[2001:db8::1]:443", "[2001:db8::1]:443");
}

#[tokio::test]
async fn without_a_pod_range_pods_reach_no_loopback_address() {
    let network = Network::new();
    let own = IpAddr::from([10, 0, 0, 7]);
    let route = || routed(&network, own, Protocol::Tcp, "127.65.0.1:80");
    assert_eq!(route(), "denied");
    network.set_pod_cidr("10.0.0.0/24").unwrap();
    assert_eq!(route(), "denied");
}

#[tokio::test]
async fn cluster_names_are_resolved_before_those_of_the_host() {
    let mut plane = Plane::start().await;
    plane.apply([service("back", "127.64.0.9", |_| {})]).await;
    let view = DnsView::cluster_first("shop", "cluster.local");
    assert_eq!(plane.network.resolve(&view, "back").await, Ok(vec![IpAddr::from([127, 64, 0, 9])]));
    let missing = plane.network.resolve(&view, "nothing.shop.svc.cluster.local").await;
    assert_eq!(missing, Err(ResolveError::NoSuchName("nothing.shop.svc.cluster.local".to_owned())));
    // This name of the host needs no server.
    let host = plane.network.resolve(&view, "localhost").await.unwrap();
    assert!(host.iter().all(IpAddr::is_loopback), "{host:?}");
}

#[tokio::test]
async fn policies_hold_from_the_next_sync_until_an_agent_sends_others() {
    let mut plane = Plane::start().await;
    let (client, server) = (address(), SocketAddr::new(address(), 80));
    let network = plane.network.clone();
    let is_allowed = |client| network.may_connect(client, Protocol::Tcp, server);
    let isolated = Part::Pod(PodRules {
        uid: "back".to_owned(),
        addresses: vec![server.ip()],
        ingress: Some([].into()),
        egress: None,
        tenant: None,
    });
    plane.send(Update::ResetPolicies(PoliciesReset {})).await;
    // Large table entries arrive in chunks.
    let json = serde_json::to_vec(&isolated).unwrap();
    let (first, rest) = json.split_at(json.len() / 2);
    for (json, has_more) in [(first, true), (rest, false)] {
        let part = PolicyPart { name: "pod back".to_owned(), json: json.to_vec(), has_more };
        plane.send(Update::UpsertPolicy(part)).await;
    }
    assert!(is_allowed(client));
    assert!(plane.apply([]).await.is_empty());
    assert!(!is_allowed(client));
    assert!(is_allowed(plane.node), "a node reaches its pods");

    // A new agent that does not know the policies yet.
    let mut plane = Plane::feed(network.clone(), plane.node).await;
    plane.apply([]).await;
    assert!(!is_allowed(client));

    // Of a later version's entries, a known one stays as it is, and a new one isolates its pod.
    let new_pod = std::net::Ipv4Addr::new(192, 0, 2, 7);
    network.start_policies("new", new_pod).await.unwrap();
    plane.send(Update::ResetPolicies(PoliciesReset {})).await;
    for name in ["pod back", "pod new"] {
        let part = PolicyPart { name: name.to_owned(), json: b"{\"Later\":1}".to_vec(), has_more: false };
        plane.send(Update::UpsertPolicy(part)).await;
    }
    plane.apply([]).await;
    let reaches_client = |pod: IpAddr| network.may_connect(pod, Protocol::Tcp, SocketAddr::new(client, 80));
    assert!(!is_allowed(client) && reaches_client(server.ip()) && !reaches_client(new_pod.into()));
    assert!(network.stale_tables().unwrap().contains("NetworkPolicies (2 in all, such as \"pod back\")"));

    plane.send(Update::ResetPolicies(PoliciesReset {})).await;
    plane.apply([]).await;
    assert!(is_allowed(client));
    assert_eq!(network.stale_tables(), None);
}

#[tokio::test]
async fn the_listeners_of_a_namespace_end_at_its_share_and_leave_some_for_others() {
    let mut plane = Plane::start().await;
    let network = plane.network.clone();
    let pool = &network.shared.listening_sockets.0;
    let held = pool.share("shop").try_take(pool.capacity() - pool.capacity() / 8 - 2).unwrap();
    let sleeping = |namespace: &str, address: IpAddr| {
        let service = service("back", &address.to_string(), |service| {
            service.key.as_mut().unwrap().namespace = namespace.into();
            let port = |port: u32| ServicePort { name: port.to_string(), port, ..ServicePort::default() };
            service.ports = (8001..=8005).map(port).collect();
        });
        let mut slice = that_wakes_up(slice("back", namespace, 80, Vec::new()));
        if let Change::Slice(slice) = &mut slice {
            slice.service.as_mut().unwrap().namespace = namespace.into();
        }
        [service, slice]
    };
    let open = |address: IpAddr| {
        let listen =
            |port| super::Listen { address: SocketAddr::new(address, port), protocol: Protocol::Tcp };
        (8001..=8005).filter(|port| network.listeners().is_open(listen(*port))).count()
    };
    let reports = || network.listeners().unavailable(&network.table());
    let (greedy, modest) = (address(), address());
    assert!(plane.apply(sleeping("shop", greedy)).await.is_empty());
    assert!(plane.apply(sleeping("bank", modest)).await.is_empty());
    assert_eq!((open(greedy), open(modest), reports().len()), (2, 5, 1));
    assert_eq!(reports()[0].service.as_ref().unwrap().namespace, "shop");

    drop(held);
    eventually("the other listeners are opened", async || open(greedy) == 5).await;
    assert!(reports().is_empty());
}
