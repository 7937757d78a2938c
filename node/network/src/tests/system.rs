//! The tests that listen on ports below 1024.

use super::*;

#[tokio::test]
async fn connections_go_round_and_open_ones_outlive_their_endpoint() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let (one, two) = (backend("one").await, backend("two").await);
    let service = SocketAddr::new(address(), 80);
    assert!(plane.apply([back(service.ip()), to("a", one), to("b", two)]).await.is_empty());
    let mut seen = HashSet::new();
    for _ in 0..4 {
        seen.insert(greeted(service).await.unwrap());
    }
    assert_eq!(seen.len(), 2);

    let mut open = TcpStream::connect(service).await.unwrap();
    let first = greeting(&mut open).await.unwrap();
    let (gone, stays) = if first == "one" { ("a", "two") } else { ("b", "one") };
    plane.apply([slice("back", gone, 1, vec![])]).await;
    for _ in 0..4 {
        assert_eq!(greeted(service).await.unwrap(), stays);
    }
    // No endpoint at all: new connections are refused at once; the established one stays open.
    plane.apply([slice("back", "a", 1, vec![]), slice("back", "b", 1, vec![])]).await;
    eventually("new connections are refused", async || greeted(service).await.is_err()).await;
    open.write_all(b"abc").await.unwrap();
    assert_eq!(greeting(&mut open).await.unwrap(), "abc");
}

#[tokio::test]
async fn an_endpoint_that_refuses_connections_is_skipped() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let free = TcpListener::bind((address(), 0)).await.unwrap().local_addr().unwrap();
    let service = SocketAddr::new(address(), 80);
    plane.apply([back(service.ip()), to("a", free), to("b", backend("two").await)]).await;
    for _ in 0..6 {
        assert_eq!(greeted(service).await.unwrap(), "two");
    }
}

#[tokio::test]
async fn connections_are_refused_while_file_descriptors_are_short_and_so_are_listeners() {
    static IS_SHORT: AtomicBool = AtomicBool::new(true);
    naru_test_needs::privileged_ports();
    let mut plane =
        Plane::feed(Network::with(Supervisor::default(), || IS_SHORT.load(Relaxed)), address()).await;
    let service = SocketAddr::new(address(), 80);
    let errors = plane.apply([back(service.ip()), to("a", backend("one").await)]).await;
    assert!(errors.iter().any(|error| error.contains("short of file descriptors")), "{errors:?}");
    IS_SHORT.store(false, Relaxed);
    eventually("the listener is opened", async || greeted(service).await.is_ok()).await;
    IS_SHORT.store(true, Relaxed);
    assert!(greeted(service).await.is_err());
}

#[tokio::test]
async fn a_namespace_with_its_share_of_sockets_does_not_keep_other_pods_from_its_service() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let service = SocketAddr::new(address(), 80);
    assert!(plane.apply([back(service.ip()), to("a", backend("one").await)]).await.is_empty());
    let (network, pod) = (&plane.network, address());
    let sockets = &network.shared.sockets.0;
    let held = sockets.share("shop").try_take(sockets.capacity() - sockets.capacity() / 8).unwrap();
    assert!(greeted(service).await.is_err());

    network.traffic(pod).set_recorder(&network.telemetry().pod("bank", "safe", "safe-0"));
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((pod, 0).into()).unwrap();
    assert_eq!(greeting(&mut socket.connect(service).await.unwrap()).await.unwrap(), "one");
    drop(held);
    assert_eq!(greeted(service).await.unwrap(), "one");
}

#[tokio::test]
async fn nodes_of_one_host_share_service_addresses() {
    naru_test_needs::privileged_ports();
    let (mut amber, mut birch) = (Plane::start().await, Plane::start().await);
    let (service, one) = (SocketAddr::new(address(), 80), backend("one").await);
    for plane in [&mut amber, &mut birch] {
        assert!(plane.apply([back(service.ip()), to("a", one)]).await.is_empty());
    }
    amber.network.close();
    for _ in 0..10 {
        assert_eq!(greeted(service).await.unwrap(), "one");
    }
}

#[tokio::test]
async fn a_node_port_in_use_is_reported_and_opened_once_free() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let holder = TcpListener::bind((plane.node, 0)).await.unwrap();
    let taken = holder.local_addr().unwrap();
    let change = service("back", &address().to_string(), |service| {
        service.ports[0].node_port = u32::from(taken.port());
    });
    let one = backend("one").await;
    let errors = plane.apply([change, to("a", one)]).await;
    assert_eq!(errors.len(), 1);
    assert!(errors[0].contains(&taken.to_string()), "{errors:?}");
    drop(holder);
    // Without another update from the agent.
    eventually("the port is taken", async || greeted(taken).await.is_ok_and(|name| name == "one")).await;
    assert!(plane.apply([]).await.is_empty());
}

#[tokio::test]
async fn a_port_is_free_again_as_soon_as_its_last_endpoint_goes() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let port = TcpListener::bind((plane.node, 0)).await.unwrap().local_addr().unwrap();
    let change = service("back", &address().to_string(), |service| {
        service.ports[0].node_port = u32::from(port.port());
    });
    let one = backend("one").await;
    assert!(plane.apply([change, to("a", one)]).await.is_empty());
    for _ in 0..20 {
        assert_eq!(greeted(port).await.unwrap(), "one");
        assert!(plane.apply([slice("back", "a", 1, vec![])]).await.is_empty());
        assert!(plane.apply([to("a", one)]).await.is_empty());
    }
}

#[tokio::test]
async fn services_keep_working_while_the_agent_is_away_and_when_it_returns() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let (service, other) = (SocketAddr::new(address(), 80), SocketAddr::new(address(), 80));
    let one = backend("one").await;
    let leftover = crate::table::tests::service("gone", &other.ip().to_string(), |_| {});
    let endpoints = vec![endpoint(&one.ip().to_string(), "ready")];
    let changes =
        [back(service.ip()), to("a", one), leftover, slice("gone", "z", u32::from(one.port()), endpoints)];
    plane.apply(changes).await;
    let Plane { network, node, updates, responses } = plane;
    drop((updates, responses));
    assert_eq!(greeted(service).await.unwrap(), "one");

    let mut plane = Plane::feed(network, node).await;
    assert_eq!(greeted(other).await.unwrap(), "one");
    plane
        .send(Update::UpsertService(match back(service.ip()) {
            Change::Service(service) => service,
            _ => unreachable!("a service"),
        }))
        .await;
    // Updates without a Synced have no effect.
    assert_eq!(greeted(service).await.unwrap(), "one");
    plane.apply([to("a", one)]).await;
    assert_eq!(greeted(service).await.unwrap(), "one");
    eventually("what was not repeated is gone", async || greeted(other).await.is_err()).await;
}

#[tokio::test]
async fn updates_of_an_older_agent_connection_are_ignored() {
    naru_test_needs::privileged_ports();
    let mut older = Plane::start().await;
    let service = SocketAddr::new(address(), 80);
    older.apply([back(service.ip()), to("a", backend("one").await)]).await;
    let mut newer = Plane::feed(older.network.clone(), older.node).await;
    newer.apply([back(service.ip()), to("b", backend("two").await)]).await;
    older.send(Update::Synced(Synced { id: 8 })).await;
    let response = older.responses.recv().await.unwrap().unwrap_err();
    assert_eq!(response.code(), tonic::Code::Aborted);
    assert_eq!(greeted(service).await.unwrap(), "two");
}

#[tokio::test]
async fn a_connection_to_a_sleeping_service_waits_for_its_first_endpoint() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let listen = SocketAddr::new(address(), 80);
    let asleep = that_wakes_up(slice("back", "a", 1, vec![]));
    assert!(plane.apply([back(listen.ip()), asleep.clone()]).await.is_empty());
    let mut wanted = plane.network.wanted();
    let clients = [tokio::spawn(greeted(listen)), tokio::spawn(greeted(listen))];
    let names: Vec<_> = wanted.wait_for(|all| !all.is_empty()).await.unwrap().keys().cloned().collect();
    assert_eq!(names[0].name, "back");
    plane.apply([that_wakes_up(to("a", backend("one").await))]).await;
    for client in clients {
        assert_eq!(client.await.unwrap().unwrap(), "one");
    }
    wanted.wait_for(HashMap::is_empty).await.unwrap();

    // A terminating endpoint gets no new connections, though it still serves. Waiting clients are refused when the
    // workload ceases to sleep.
    let mut ending = asleep;
    if let Change::Slice(slice) = &mut ending {
        slice.endpoints = vec![endpoint("127.3.0.1", "ending")];
    }
    plane.apply([ending]).await;
    let client = tokio::spawn(greeted(listen));
    wanted.wait_for(|all| !all.is_empty()).await.unwrap();
    // Nobody waits for a client that is gone.
    client.abort();
    tokio::time::timeout(DEADLINE, wanted.wait_for(HashMap::is_empty)).await.unwrap().unwrap();
    let client = tokio::spawn(greeted(listen));
    wanted.wait_for(|all| !all.is_empty()).await.unwrap();
    plane.apply([slice("back", "a", 1, vec![])]).await;
    assert!(client.await.unwrap().is_err());
}

#[tokio::test]
async fn a_client_that_has_said_everything_waits_for_a_sleeping_service_until_it_resets() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let listen = SocketAddr::new(address(), 80);
    plane.apply([back(listen.ip()), that_wakes_up(slice("back", "a", 1, vec![]))]).await;
    let mut wanted = plane.network.wanted();
    let mut until_waiting = async |count: usize| {
        let waiting = wanted.wait_for(|all| all.values().sum::<usize>() == count);
        tokio::time::timeout(DEADLINE, waiting).await.unwrap().unwrap();
    };
    let send_request = async || {
        let mut client = TcpStream::connect(listen).await.unwrap();
        client.write_all(b"PING").await.unwrap();
        client.shutdown().await.unwrap();
        client
    };
    let aborted = send_request().await;
    until_waiting(1).await;
    socket2::SockRef::from(&aborted).set_linger(Some(Duration::ZERO)).unwrap();
    drop(aborted);
    until_waiting(0).await;

    let mut client = send_request().await;
    until_waiting(1).await;
    plane.apply([that_wakes_up(to("a", backend("one").await))]).await;
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert_eq!(response, "onePING");
}

#[tokio::test]
async fn connections_to_a_local_container_are_a_function_call() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let (service, one) = (SocketAddr::new(address(), 80), backend("one").await);
    plane.apply([back(service.ip()), to("a", one)]).await;
    let counts = Arc::new(Counts(Mutex::new(0)));
    plane.network.serve_locally(one, counts.clone());
    assert_eq!(greeted(service).await.unwrap(), "own");
    assert_eq!(*counts.0.lock(), 1);
    plane.network.stop_serving_locally(one);
    assert_eq!(greeted(service).await.unwrap(), "one");
}

#[tokio::test]
async fn udp_datagrams_are_forwarded_both_ways() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let echo = UdpSocket::bind((address(), 0)).await.unwrap();
    let backend = echo.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 100];
        while let Ok((length, from)) = echo.recv_from(&mut buffer).await {
            echo.send_to(&buffer[..length], from).await.unwrap();
        }
    });
    let listen = SocketAddr::new(address(), 53);
    let change = service("back", &listen.ip().to_string(), |service| {
        service.ports[0].protocol = "UDP".to_owned();
        service.ports[0].port = 53;
    });
    let mut endpoints = to("a", backend);
    if let Change::Slice(slice) = &mut endpoints {
        slice.ports[0].protocol = "UDP".to_owned();
    }
    let endpoints = with_pod("shop", "dns-1", endpoints);
    assert!(plane.apply([change, endpoints]).await.is_empty());
    for number in 0..3u8 {
        let client = UdpSocket::bind((address(), 0)).await.unwrap();
        client.connect(listen).await.unwrap();
        let mut response = [0; 10];
        // Datagrams may be lost, even here.
        eventually("a response", async || {
            client.send(&[number; 5]).await.unwrap();
            let received = tokio::time::timeout(Duration::from_millis(500), client.recv(&mut response)).await;
            matches!(received, Ok(Ok(5)))
        })
        .await;
        assert_eq!(response[..5], [number; 5]);
    }
    // Datagrams keep the pod awake.
    let known: Vec<_> =
        plane.network.traffic_of_pods(&HashMap::new()).into_iter().map(|pod| pod.name).collect();
    assert_eq!(known, ["dns-1"]);
}

#[tokio::test]
async fn requests_count_for_the_service_and_for_pods_of_its_namespace() {
    naru_test_needs::privileged_ports();
    let mut plane = Plane::start().await;
    let (listen, one) = (SocketAddr::new(address(), 80), backend("one").await);
    let (own, foreign) = (with_pod("shop", "web-1", to("a", one)), with_pod("bank", "vault-1", to("b", one)));
    assert!(plane.apply([back(listen.ip()), own, foreign]).await.is_empty());
    let mut stream = TcpStream::connect(listen).await.unwrap();
    assert_eq!(greeting(&mut stream).await.unwrap(), "one");
    stream.write_all(b"abc").await.unwrap();
    assert_eq!(greeting(&mut stream).await.unwrap(), "abc");
    let pods = plane.network.traffic_of_pods(&HashMap::new());
    let requests: Vec<_> = pods.iter().map(|pod| (pod.name.as_str(), pod.requests)).collect();
    assert_eq!(requests, [("web-1", 1)]);
    let services = plane.network.traffic_of_services();
    let requests = services.iter().map(|service| service.counts.requests);
    assert_eq!(requests.collect::<Vec<_>>(), [1]);
}
