//! Pods' namespaces, in a network namespace of the test's own: nothing leaves it.

use std::{
    io::{Read as _, Write as _},
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::Path,
    process::Command,
    time::Duration,
};

use naru_host_network::{
    ClusterTables, HostNetwork, Namespace, NodeRange, Peers, PublishedKey, TableChange, TableWatch,
    deny_link_local, ipv6, nft,
};
use naru_model::loopback::Block;
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};

const NODE: Ipv4Addr = Ipv4Addr::new(10, 244, 0, 1);
const TIME: Duration = Duration::from_secs(5);

/// Runs `test` on a thread with a network namespace of its own.
fn alone<T: Send + 'static>(test: impl AsyncFnOnce() -> T + Send + 'static) -> T {
    naru_test_needs::root();
    naru_test_needs::programs(&["nft"]);
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a namespace");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(test())
    });
    thread.join().expect("the test passes")
}

/// Creates a network namespace, and pins it at `path`.
fn make_namespace(path: &Path) {
    std::fs::File::create(path).expect("a file");
    let path = path.to_owned();
    let made = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWNET).expect("a namespace");
        let own = Some("/proc/thread-self/ns/net");
        mount(own, &path, None::<&str>, MsFlags::MS_BIND, None::<&str>).expect("it is kept");
    });
    made.join().expect("made");
}

/// Connects to the listener and exchanges a greeting.
fn greet(from: impl FnOnce(SocketAddr) -> TcpStream, listener: TcpListener) -> (SocketAddr, String) {
    let mut client = from(listener.local_addr().expect("an address"));
    let (mut server, peer) = listener.accept().expect("a client");
    server.write_all(b"hello").expect("sent");
    drop(server);
    let mut text = String::new();
    client.set_read_timeout(Some(TIME)).expect("a time-out");
    client.read_to_string(&mut text).expect("a response");
    (peer, text)
}

#[test]
fn wasm_pods_linux_pods_and_the_host_reach_each_other() {
    alone(async || {
        let dir = tempfile::tempdir().expect("a directory");
        let network = HostNetwork::open(NODE).await.expect("open");
        network.claim("10.244.0.0/16".parse().expect("a range")).await.expect("claimed");
        let (one, two, wasm) =
            (Ipv4Addr::new(10, 244, 0, 5), Ipv4Addr::new(10, 244, 0, 6), Ipv4Addr::new(10, 244, 0, 7));
        let paths = ["one", "two"].map(|name| dir.path().join(name));
        let [first, second] = [("0123456789abcdef", &paths[0], one), ("fedcba9876543210", &paths[1], two)];
        for (id, path, address) in [first, second] {
            make_namespace(path);
            let namespace = Namespace::open(path).expect("open");
            network.add_pod(id, &namespace, address).await.expect("connected");
            network.add_pod(id, &namespace, address).await.expect("it is already");
        }
        let [first, second] = [&paths[0], &paths[1]].map(|path| Namespace::open(path).expect("open"));

        let connect = |to: SocketAddr| TcpStream::connect_timeout(&to, TIME).expect("it listens");
        let in_first = || first.within(|| TcpListener::bind((one, 0))).expect("entered").expect("a port");
        // The host, and with it every wasm pod, to a Linux pod.
        let (peer, text) = greet(connect, in_first());
        assert_eq!((peer.ip().to_string(), text.as_str()), (NODE.to_string(), "hello"));
        // One Linux pod to the other, and to a wasm pod's address, which the host has.
        let from_second = |to| second.within(|| connect(to)).expect("entered");
        assert_eq!(greet(from_second, in_first()).1, "hello");
        let here = TcpListener::bind((wasm, 0)).expect("the whole range is local");
        let (peer, text) = greet(from_second, here);
        assert_eq!((peer.ip().to_string(), text.as_str()), (two.to_string(), "hello"));

        // Repeat the connections over IPv6, if the host has it.
        if let (Some(first_v6), Some(wasm_v6), Some(node_v6)) = (ipv6(one), ipv6(wasm), ipv6(NODE)) {
            let listen = || TcpListener::bind((first_v6, 0));
            let (peer, _) = greet(connect, first.within(listen).expect("entered").expect("a port"));
            assert_eq!(peer.ip(), node_v6);
            let here = TcpListener::bind((wasm_v6, 0)).expect("the whole range is local");
            assert_eq!(Some(greet(from_second, here).0.ip()), ipv6(two).map(IpAddr::V6));

            // A datagram with a spoofed source address is dropped, so the second one arrives first.
            let here = UdpSocket::bind((wasm_v6, 0)).expect("a port");
            here.set_read_timeout(Some(TIME)).expect("a time-out");
            let to = here.local_addr().expect("an address");
            let send = |from: Ipv4Addr| {
                let socket = UdpSocket::bind((ipv6(from).expect("it has one"), 0)).expect("a port");
                socket.send_to(b"hello", to).expect("sent");
            };
            let send_both = || {
                std::fs::write("/proc/sys/net/ipv6/ip_nonlocal_bind", "1").expect("any address will do");
                send(one);
                send(two);
            };
            second.within(send_both).expect("entered");
            let (_, sender) = here.recv_from(&mut [0; 5]).expect("a datagram");
            assert_eq!(Some(sender.ip()), ipv6(two).map(IpAddr::V6));
        }

        network.remove_pod("0123456789abcdef").await.expect("removed");
        TcpListener::bind((one, 0)).expect("the address is the host's again");
        network.remove_pod("fedcba9876543210").await.expect("removed");
        for path in &paths {
            umount2(path, MntFlags::MNT_DETACH).expect("unmounted");
        }
    });
}

#[test]
fn a_pod_that_is_denied_link_local_addresses_keeps_dns_and_its_gateway() {
    alone(async || {
        let ip = |line: &str| {
            assert!(Command::new("ip").args(line.split(' ')).status().expect("ip").success(), "{line}");
        };
        let dir = tempfile::tempdir().expect("a directory");
        let network = HostNetwork::open(NODE).await.expect("open");
        network.claim("10.244.0.0/16".parse().expect("a range")).await.expect("claimed");
        let (path, address) = (dir.path().join("pod"), Ipv4Addr::new(10, 244, 0, 5));
        make_namespace(&path);
        let pod = Namespace::open(&path).expect("open");
        network.add_pod("0123456789abcdef", &pod, address).await.expect("connected");

        ip("address add 169.254.169.254/32 dev lo");
        let mut metadata = vec!["169.254.169.254:80"];
        if ipv6(address).is_some() {
            ip("address add fd00:ec2::254/128 dev lo nodad");
            pod.within(|| ip("-6 route add default via fe80::1 dev eth0")).expect("entered");
            metadata.push("[fd00:ec2::254]:80");
        }
        let listen = |address: &str| TcpListener::bind(address).expect("a port");
        let metadata: Vec<_> = metadata.into_iter().map(listen).collect();
        let others = ["169.254.169.254:53", "10.244.0.7:80"].map(listen);
        let connects = |server: &TcpListener| {
            let to = server.local_addr().expect("an address");
            pod.within(|| TcpStream::connect_timeout(&to, TIME)).expect("entered").is_ok()
        };
        assert!(metadata.iter().all(connects));

        deny_link_local(&pod).await.expect("denied");
        assert!(!metadata.iter().any(connects));
        assert!(others.iter().all(connects));
        let send = || UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", "169.254.169.254:123");
        pod.within(send).expect("entered").expect_err("datagrams are denied, too");
        umount2(&path, MntFlags::MNT_DETACH).expect("unmounted");
    });
}

#[test]
fn network_plugins_get_the_addresses_of_pods() {
    alone(async || {
        let network = HostNetwork::open(NODE).await.expect("open");
        let cluster = Block::of(NODE).expect("an address of a cluster");
        let (service, pod) = (Ipv4Addr::new(10, 244, 0, 9), Ipv4Addr::new(10, 245, 0, 9));
        let is_local = |address: Ipv4Addr| TcpListener::bind((address, 0)).is_ok();
        for _ in 0..2 {
            network.claim(cluster.range()).await.expect("claimed");
            assert!(is_local(service) && is_local(pod));
            network.claim_without_pods(cluster).await.expect("left to others");
            network.claim_without_pods(cluster).await.expect("they are already");
            assert!(is_local(service) && !is_local(pod));
        }
    });
}

/// Runs `action` with the network of the node on `host`, on a thread of its own.
fn on_node(host: &Namespace, action: impl AsyncFnOnce(HostNetwork) + Send + 'static) {
    let host = host.clone();
    let thread = std::thread::spawn(move || {
        setns(&host, CloneFlags::CLONE_NEWNET).expect("entered");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async { action(HostNetwork::open(NODE).await.expect("open")).await });
    });
    thread.join().expect("done");
}

#[test]
fn pods_of_hosts_behind_a_router_reach_each_other() {
    alone(async || {
        // This namespace is the router. It connects each host like a pod.
        let dir = tempfile::tempdir().expect("a directory");
        let router = HostNetwork::open(NODE).await.expect("open");
        router.claim("10.244.0.0/16".parse().expect("a range")).await.expect("claimed");
        let node = |address: [u8; 4], pods: &str| NodeRange {
            address: address.into(),
            pods: pods.parse().expect("a range"),
            key: PublishedKey::Missing,
            requires_encryption: false,
        };
        let all = [node([192, 168, 7, 1], "10.245.0.0/18"), node([192, 168, 7, 2], "10.245.64.0/18")];
        let paths = ["one", "two"].map(|name| dir.path().join(name));
        for (path, own) in paths.iter().zip(all) {
            make_namespace(path);
            let host = Namespace::open(path).expect("open");
            let id = own.address.to_string().replace('.', "");
            router.add_pod(&id, &host, own.address).await.expect("connected");
            on_node(&host, async move |network| {
                network.claim("10.244.0.0/14".parse().expect("a range")).await.expect("claimed");
                let peers = Peers::new(own, None, &all).expect("a cluster");
                assert!(network.connect_nodes(&peers).await.expect("connected"));
                assert!(!network.connect_nodes(&peers).await.expect("they are already"));
            });
        }
        let [first, second] = [&paths[0], &paths[1]].map(|path| Namespace::open(path).expect("open"));

        let (source, pod) = (Ipv4Addr::new(10, 245, 0, 0), Ipv4Addr::new(10, 245, 64, 7));
        let mut routes = vec![(IpAddr::V4(source), IpAddr::V4(pod))];
        routes.extend(ipv6(source).map(IpAddr::V6).zip(ipv6(pod).map(IpAddr::V6)));
        for (source, pod) in routes {
            let listener = second.within(|| TcpListener::bind((pod, 0))).expect("entered").expect("a port");
            let connect = |to: SocketAddr| TcpStream::connect_timeout(&to, TIME).expect("it listens");
            let (peer, text) = greet(|to| first.within(|| connect(to)).expect("entered"), listener);
            assert_eq!((peer.ip(), text.as_str()), (source, "hello"));
        }

        // The other node is gone: its range is local to this host again, like all unassigned addresses.
        let bind = || first.within(|| TcpListener::bind((pod, 0))).expect("entered");
        assert!(bind().is_err());
        on_node(&first, async move |network| {
            let peers = Peers::new(all[0], None, &all[..1]).expect("a cluster");
            network.connect_nodes(&peers).await.expect("connected");
        });
        bind().expect("the address is local");
        for path in &paths {
            umount2(path, MntFlags::MNT_DETACH).expect("unmounted");
        }
    });
}

#[test]
fn a_pod_asks_for_no_larger_segments_than_the_uplink_of_its_host_carries() {
    alone(async || {
        let dir = tempfile::tempdir().expect("a directory");
        let network = HostNetwork::open(NODE).await.expect("open");
        network.claim("10.244.0.0/16".parse().expect("a range")).await.expect("claimed");
        // The server is outside the cluster. It is connected like a pod, and only the host's end has the small MTU.
        let (pod, server) = (Ipv4Addr::new(10, 244, 0, 5), Ipv4Addr::new(192, 168, 7, 1));
        let paths = ["pod", "server"].map(|name| dir.path().join(name));
        for (id, path, address) in [("pod", &paths[0], pod), ("uplink", &paths[1], server)] {
            make_namespace(path);
            network.add_pod(id, &Namespace::open(path).expect("open"), address).await.expect("connected");
        }
        for line in ["link set naruuplink mtu 1400", "address add 192.168.7.2/32 dev naruuplink"] {
            assert!(Command::new("ip").args(line.split(' ')).status().expect("ip").success(), "{line}");
        }

        let [inside, outside] = [&paths[0], &paths[1]].map(|path| Namespace::open(path).expect("open"));
        let listener = outside.within(|| TcpListener::bind((server, 0))).expect("entered").expect("a port");
        let to = listener.local_addr().expect("an address");
        let _client =
            inside.within(|| TcpStream::connect_timeout(&to, TIME)).expect("entered").expect("it listens");
        let (accepted, _) = listener.accept().expect("a client");
        let bytes = socket2::SockRef::from(&accepted).tcp_mss().expect("a segment size");
        assert!(bytes <= 1360, "{bytes}");
        for path in &paths {
            umount2(path, MntFlags::MNT_DETACH).expect("unmounted");
        }
    });
}

#[test]
fn udev_has_no_reason_to_replace_the_hardware_address_of_a_veth() {
    alone(async || {
        let dir = tempfile::tempdir().expect("a directory");
        let network = HostNetwork::open(NODE).await.expect("open");
        network.claim("10.244.0.0/16".parse().expect("a range")).await.expect("claimed");
        let path = dir.path().join("pod");
        make_namespace(&path);
        let namespace = Namespace::open(&path).expect("open");
        umount2(&path, MntFlags::MNT_DETACH).expect("unmounted");
        network.add_pod("1", &namespace, Ipv4Addr::new(10, 244, 0, 5)).await.expect("connected");

        // A new sysfs shows this network namespace. udev keeps addresses of type 3, `NET_ADDR_SET`.
        let script = "mount -t sysfs sysfs /sys && cat /sys/class/net/naru1/addr_assign_type";
        let output = Command::new("unshare").args(["--mount", "sh", "-c", script]).output().expect("unshare");
        assert_eq!(output.stdout, b"3\n", "{output:?}");
    });
}

#[test]
fn only_the_changes_of_others_to_a_watched_table_are_noticed() {
    const TABLE: &str =
        "table ip own {\nset peers { type ipv4_addr; }\nchain input {\nip saddr @peers drop\n}\n}\n";
    alone(async || {
        let watch = TableWatch::new("own".into()).unwrap();
        for change in [
            "flush chain ip own input",
            "insert rule ip own input accept",
            "add element ip own peers { 192.0.2.1 }",
            "flush set ip own peers",
            "add table ip own { flags dormant; }",
            "flush ruleset",
        ] {
            watch.write(TABLE).await.unwrap();
            nft("add table ip other\nadd chain ip other own\ndelete table ip other\n").await.unwrap();
            assert_eq!(watch.take_change().await, None, "before {change}");
            nft(&format!("{change}\n")).await.unwrap();
            tokio::time::timeout(TIME, watch.changed()).await.expect(change);
            assert_eq!(watch.take_change().await, Some(TableChange::Certain), "{change}");
        }
    });
}

#[test]
fn a_cluster_s_tables_are_restored_and_two_nodes_leave_each_other_s_alone() {
    alone(async || {
        let range = "10.244.0.0/16".parse().unwrap();
        let [mut one, mut other] = [(); 2].map(|()| ClusterTables::watch(range).unwrap());
        assert!(one.repair().await && !other.repair().await && !one.repair().await);
        let list = async || nft("list table inet naru-10-244-0-0\n").await.unwrap();
        let expected = list().await;
        nft("flush table inet naru-10-244-0-0\n").await.unwrap();
        tokio::time::timeout(TIME, one.changed()).await.expect("it is noticed");
        assert!(one.repair().await && !other.repair().await);
        assert_eq!(list().await, expected);
    });
}
