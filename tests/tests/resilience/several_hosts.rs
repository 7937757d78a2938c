//! Clusters of several hosts: a control plane that outlives any of its members, and pods that reach each other across
//! nodes.

mod across_nodes;
mod bucket;
mod certificates;
mod chat;
mod commands;
mod cut_off;
mod encryption;
mod floating_address;
mod from_outside;
mod logins;
mod partitions;
mod power_loss;
mod real_networks;
mod reboot;
mod volume_backups;

use std::{
    collections::BTreeSet,
    io::{Read as _, Write as _},
    net::{Ipv4Addr, TcpStream},
    path::Path,
    time::Duration,
};

use naru_tests::{
    CommandOutput, DEADLINE, Kubectl,
    api::{Api, Frames, JSON, names},
    eventually, eventually_within,
    hosts::{Host, Network},
    linux,
    members::{CONFIG_MAPS, NAMES, config_map, create, leader, leader_among, members, three_members},
    naru_binary, prepared, web,
};
use serde_json::{Value, json};

/// Watches the test's ConfigMaps from the `resourceVersion` of the given object or list.
async fn watch(member: &Api, after: &Value) -> Frames {
    let version = after["metadata"]["resourceVersion"].as_str().expect("a version");
    let path = format!("{CONFIG_MAPS}?watch=1&labelSelector=app%3Dtest&resourceVersion={version}");
    member.watch(&path, JSON).await
}

#[tokio::test]
async fn every_member_serves_all_requests_and_goes_on_with_watches_of_others() {
    let (_network, hosts) = three_members().await;
    for writer in &hosts {
        let name = format!("from-{}", writer.name);
        writer.kubectl().run(&["create", "configmap", &name]).ok();
        for reader in &hosts {
            reader.kubectl().run(&["get", "configmap", &name]).ok();
        }
    }

    let [amber, birch, cedar] = hosts.each_ref().map(Host::kubeconfig);
    let (amber, birch, cedar) = (Api::with(&amber).await, Api::with(&birch).await, Api::with(&cedar).await);
    let list = amber.get(CONFIG_MAPS).await.expect(200);
    let mut events = watch(&birch, &list).await;
    for name in ["one", "two"] {
        amber.post(CONFIG_MAPS, &config_map(name)).await.expect(201);
    }
    let (kind, first) = events.event().await;
    assert_eq!((kind.as_str(), first["metadata"]["name"].as_str()), ("ADDED", Some("one")));
    assert_eq!(watch(&cedar, &first).await.line().await, "ADDED two");
}

#[tokio::test]
async fn the_death_of_the_leader_costs_seconds_and_no_write() {
    let (_network, mut hosts) = three_members().await;
    let dead = leader_among(&hosts).await;
    let survivor = (dead + 1) % hosts.len();
    let kubectl = hosts[survivor].kubectl();
    kubectl.apply(&web(1));

    let api = Api::with(&hosts[survivor].kubeconfig()).await;
    let writes: Vec<_> = (0..60).map(|number| format!("write-{number}")).collect();
    for name in &writes {
        if name == "write-20" {
            hosts[dead].kill("server");
        }
        // An election takes less than one second; the rest is for slow hosts.
        let limit = Duration::from_secs(10);
        eventually_within(limit, &format!("{name} succeeds"), async || create(&api, name).await).await;
    }
    let list = api.get(CONFIG_MAPS).await.expect(200);
    let kept = names(&list);
    let lost: Vec<_> = writes.iter().filter(|name| !kept.contains(&name.as_str())).collect();
    assert!(lost.is_empty(), "lost: {lost:?}");

    // The controllers work on another member now.
    kubectl.run(&["scale", "deployment/web", "--replicas=3"]).ok();
    eventually("the Deployment has three pods", async || {
        let pods = kubectl.run(&["get", "pods", "--output=name"]).stdout;
        if pods.lines().count() == 3 { Ok(()) } else { Err(pods) }
    })
    .await;

    hosts[dead].start_again("server");
    hosts[dead].server_is_ready().await;
    leader(&hosts[dead], 3).await;
    let api = Api::with(&hosts[dead].kubeconfig()).await;
    eventually("the member that was dead has the last write in its own memory", async || {
        let reply = api.get(&format!("{CONFIG_MAPS}/write-59?resourceVersion=0")).await;
        if reply.status == 200 { Ok(()) } else { Err(reply.json()) }
    })
    .await;
}

#[tokio::test]
async fn without_a_majority_reads_go_on_and_writes_say_why_they_cannot() {
    let (_network, mut hosts) = three_members().await;
    let [amber, birch, cedar] = &mut hosts;
    let api = Api::with(&amber.kubeconfig()).await;
    create(&api, "early").await.expect("it is written");
    birch.kill("server");
    cedar.kill("server");
    eventually("a write is refused for want of a majority", async || {
        let rejection = create(&api, "late").await.err().unwrap_or_default();
        if ["leader", "majority"].iter().any(|word| rejection.contains(word)) {
            Ok(())
        } else {
            Err(rejection)
        }
    })
    .await;
    api.get(&format!("{CONFIG_MAPS}/early?resourceVersion=0")).await.expect(200);
    api.get(&format!("{CONFIG_MAPS}?resourceVersion=0")).await.expect(200);
    let listed = amber.naru(&["member", "ls", "-o", "json"]);
    let list: Value = serde_json::from_str(&listed.stdout).expect("JSON");
    assert!(
        list["leader"].is_null() && list["members"].as_array().is_some_and(|all| all.len() == 3),
        "{list}"
    );
    assert!(sentence(listed).contains("the control plane has no leader"));

    let file = amber.dir().join("snapshot");
    let save = ["snapshot", "save", file.to_str().expect("text")];
    let refused = sentence(amber.naru(&save));
    assert!(
        refused.contains("no majority") && refused.contains("--allow-stale") && !file.exists(),
        "{refused}"
    );
    let saved = amber.naru(&[&save[..], &["--allow-stale"]].concat());
    assert!(saved.stderr.contains("may lack the latest writes") && file.exists(), "{saved:?}");

    birch.start_again("server");
    eventually("a write succeeds with two members", async || create(&api, "again").await).await;
}

#[tokio::test]
async fn a_node_goes_on_without_the_server_that_it_has_joined() {
    let (mut network, mut hosts) = three_members().await;
    let mut node = network.host("dogwood");
    node.join_as_node(&hosts[0].url(), &hosts[0].token("node"));
    let kubectl = hosts[1].kubectl();
    nodes_are_ready(&kubectl, 1).await;
    hosts[0].import_samples(&["hello"]);
    eventually("the node knows all servers", async || {
        let known = std::fs::read_to_string(node.dir().join("node/api-servers")).unwrap_or_default();
        if known.lines().count() == 3 { Ok(()) } else { Err(known) }
    })
    .await;
    hosts[0].crash();
    eventually("a pod is accepted", async || {
        let applied = kubectl.run_with(&["apply", "-f", "-"], &web(1));
        if applied.code == 0 { Ok(()) } else { Err(applied.stderr) }
    })
    .await;
    // The pods use the image that was imported on the dead host.
    kubectl.run(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();
    certificates::check(&mut node, &hosts[0].url(), &hosts[1]).await;
}

#[tokio::test]
async fn a_dead_member_is_replaced_by_another_host_of_its_name() {
    let (mut network, mut hosts) = three_members().await;
    let [amber, _, old] = &mut hosts;
    create(&Api::with(&amber.kubeconfig()).await, "early").await.expect("it is written");
    old.crash();
    eventually("the dead member is removed", async || {
        let response = amber.naru(&["member", "rm", &old.name]);
        if response.code == 0 { Ok(()) } else { Err(response.stderr) }
    })
    .await;
    leader(amber, 2).await;

    let mut new = network.host(&old.name);
    new.join_as_member(&amber.url(), &amber.token("member")).await;
    leader(&new, 3).await;
    new.kubectl().run(&["get", "configmap", "early"]).ok();
}

/// The one-sentence error message with which `naru` refused to start.
fn sentence(response: CommandOutput) -> String {
    let said: Vec<_> = response.stderr.lines().filter_map(|line| line.strip_prefix("naru: ")).collect();
    assert!(response.code == 1 && said.len() == 1, "not refused in one sentence: {response:#?}");
    said[0].to_owned()
}

#[tokio::test]
async fn whoever_may_not_join_gets_the_reason_and_nothing_changes() {
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    let namesake = network.host("amber");
    amber.serve(&[]).await;
    let advice =
        async || Some(amber.output("server")).filter(|said| said.contains("to add a")).ok_or("nothing");
    assert!(
        !eventually("the server says how to join", advice).await.contains("--token"),
        "a token is in the log"
    );
    let (url, for_members, for_nodes) = (amber.url(), amber.token("member"), amber.token("node"));

    let parts: Vec<_> = for_members.split('.').collect();
    let (id, secret, pin) = (parts[0], parts[1], parts[2]);
    let wrong_secret = format!("{id}.{}.{pin}", "0".repeat(16));
    let of_other_cluster = format!("{id}.{secret}.{}", "A".repeat(43));
    let expired = amber.token("member");
    let name = format!("bootstrap-token-{}", expired.split('.').next().expect("an id"));
    let patch = r#"{"stringData":{"expiration":"2020-01-01T00:00:00Z"}}"#;
    amber.kubectl().run(&["patch", "secret", "--namespace=kube-system", &name, "--patch", patch]).ok();

    let as_member = |host: &Host, token: &str| {
        sentence(host.naru(&host.server_arguments(&["--join", &url, "--token", token])))
    };
    let as_node = |token: &str| sentence(birch.naru(&birch.node_arguments(&url, token)));
    let check = |rejection: String, expected: &str| {
        assert!(rejection.contains(expected), "{expected:?} is missing: {rejection}");
    };
    for token in [&wrong_secret, &of_other_cluster, &expired, &for_nodes] {
        check(as_member(&birch, token), "token");
    }
    for token in [&wrong_secret, &of_other_cluster, &expired, &for_members] {
        check(as_node(token), "token");
    }
    check(as_member(&namesake, &for_members), "amber");
    let other_network = ["--join", &url, "--token", &for_members, "--network", "loopback"];
    check(sentence(birch.naru(&birch.server_arguments(&other_network))), "the cluster has the network mode");
    for host in [&birch, &namesake] {
        assert!(!host.kubeconfig().exists(), "{} has a kubeconfig", host.address);
    }

    // A host that has a cluster of its own keeps it.
    birch.serve(&[]).await;
    birch.kubectl().run(&["create", "configmap", "own"]).ok();
    birch.stop("server").await;
    check(as_member(&birch, &for_members), "cluster");
    birch.start_again("server");
    birch.server_is_ready().await;
    birch.kubectl().run(&["get", "configmap", "own"]).ok();
    assert_eq!(members(&amber).expect("a list").len(), 1);
}

/// All of a host's network configuration that Naru might change.
fn network_of(host: &Host) -> String {
    const SHOW: &str = "ip -brief address && ip route show table all && ip -6 route show table all && nft list ruleset && \
                        cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/conf/all/rp_filter";
    host.run("sh", &["-c", SHOW]).ok()
}

#[tokio::test]
async fn a_host_with_a_wrong_clock_or_network_gets_the_reason_and_nothing_changes() {
    naru_test_needs::programs(&["faketime"]);
    let mut network = Network::start();
    let [mut amber, mut birch] = ["amber", "birch"].map(|name| network.host(name));
    amber.serve(&[]).await;
    let (url, for_members, for_nodes) = (amber.url(), amber.token("member"), amber.token("node"));
    let kubectl = amber.kubectl();
    let as_node = birch.node_arguments(&url, &for_nodes);
    let check = |expected: &str, join: &dyn Fn() -> CommandOutput| {
        let before = network_of(&birch);
        let rejection = sentence(join());
        assert!(rejection.contains(expected), "{expected:?} is missing: {rejection}");
        assert_eq!(network_of(&birch), before);
        assert_eq!(kubectl.run(&["get", "nodes", "--output=name"]).ok(), "");
        assert_eq!(members(&amber).expect("a list").len(), 1);
    };

    let naru = naru_binary().display().to_string();
    let an_hour_ago = ["60", "faketime", "--exclude-monotonic", "1 hour ago", &naru];
    let as_member = birch.server_arguments(&["--join", &url, "--token", &for_members]);
    for arguments in [&as_node, &as_member] {
        let command: Vec<_> = an_hour_ago.into_iter().chain(arguments.iter().map(String::as_str)).collect();
        check("the clocks of the two hosts differ by 3", &|| birch.run("timeout", &command));
    }

    // The first address of the cluster.
    let service = kubectl.run(&["get", "service/kubernetes", "--output=jsonpath={.spec.clusterIP}"]).ok();
    let ip = |args: &[&str]| birch.run("ip", args).ok();
    ip(&["route", "add", &service, "via", "10.0.0.254"]);
    check("this host has another network with addresses of 10.", &|| birch.naru(&as_node));
    ip(&["route", "delete", &service]);

    let name = service.split('.').take(2).fold("vxlan".to_owned(), |name, number| name + "-" + number);
    ip(&["link", "add", &name, "type", "vxlan", "id", "7", "dstport", "4789", "dev", "eth0"]);
    let foreign = format!("there is a network interface {name} that is not Naru's");
    check(&foreign, &|| birch.naru(&as_node));
    ip(&["link", "delete", &name]);

    birch.start(&as_node);
    nodes_are_ready(&kubectl, 1).await;
    assert_eq!(kubectl.field("node/birch", ".status.allocatable.pods"), "2046");

    birch.join_as_member(&url, &for_members).await;
    for arguments in [&as_node, &as_member] {
        birch.stop(&arguments[0]).await;
        check_restart_with_wrong_clock(&birch, arguments).await;
    }
}

/// A host that has already joined keeps running with a wrong clock, and warns. The program exits with the host.
async fn check_restart_with_wrong_clock(host: &Host, arguments: &[String]) {
    let log = host.dir().join(format!("late-{}.log", arguments[0])).display().to_string();
    let naru = naru_binary().display().to_string();
    let start = ["-c", r#"faketime --exclude-monotonic '1 hour ago' "$@" > "$0" 2>&1 &"#, &log, &naru];
    host.run("sh", &start.into_iter().chain(arguments.iter().map(String::as_str)).collect::<Vec<_>>()).ok();
    eventually(&format!("naru {} warns of its clock", arguments[0]), async || {
        let said = std::fs::read_to_string(&log).unwrap_or_default();
        if said.contains("and of the server 10.0.0.1 differ by 3") { Ok(()) } else { Err(said) }
    })
    .await;
}

pub async fn nodes_are_ready(kubectl: &Kubectl, count: usize) {
    eventually(&format!("{count} nodes are ready"), async || {
        let nodes = kubectl.run(&["get", "nodes", "--no-headers"]);
        let are_ready = nodes.stdout.matches(" Ready ").count() == count;
        if are_ready { Ok(()) } else { Err(nodes.stdout + &nodes.stderr) }
    })
    .await;
}

fn pods_are_ready(kubectl: &Kubectl) {
    let wait = kubectl.run(&["wait", "--for=condition=Ready", "pod", "--all", "--timeout=60s"]);
    if wait.code != 0 {
        let pods = kubectl.run(&["describe", "pods"]).stdout;
        panic!("not all pods are ready: {}\n{pods}", wait.stderr);
    }
}

/// Imports the images of the servers and clients below.
fn import_images(member: &Host) {
    member.import_samples(&["hello", "guest-front"]);
    import_linux_image(member, "nginx");
}

/// Imports an image of `samples/build-linux.sh` as `NAME:v1`.
fn import_linux_image(member: &Host, name: &str) {
    member.import(&prepared::linux_image(name), &format!("{name}:v1"));
}

/// A wasm and a Linux server on a node, each with a Service of its own.
const SERVERS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: linux-NODE, labels: {app: linux-NODE}}
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  containers: [{name: web, image: 'nginx:v1'}]
---
apiVersion: v1
kind: Service
metadata: {name: linux-NODE}
spec: {type: NodePort, selector: {app: linux-NODE}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: wasm-NODE, labels: {app: wasm-NODE}}
spec:
  nodeName: NODE
  containers: [{name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: wasm-NODE}
spec: {type: NodePort, selector: {app: wasm-NODE}, ports: [{port: 80, targetPort: 8080}]}
---
";

/// A WebAssembly program that calls `TARGET` and forwards the response.
const CLIENT: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  nodeName: NODE
  containers:
  - {name: web, image: 'guest-front:v1', ports: [{containerPort: 8080}], env: [{name: BACK_URL, value: 'TARGET'}]}
---
";

const OF_LINUX: &str = "Welcome to nginx!";
const OF_WASM: &str = "Hello from WebAssembly";

/// Checks the routes between pods of two nodes. The first host is the control plane, the last two are the nodes.
async fn check_pod_network(hosts: &mut [Host]) {
    hosts[0].serve(&[]).await;
    let (url, token) = (hosts[0].url(), hosts[0].token("node"));
    let first = hosts.len() - 2;
    for host in &mut hosts[first..] {
        host.join_as_node(&url, &token);
    }
    let (member, one, other) = (&hosts[0], &hosts[first], &hosts[first + 1]);
    let kubectl = member.kubectl();
    nodes_are_ready(&kubectl, 2).await;

    import_images(member);
    kubectl.apply(&[one, other].map(|node| SERVERS.replace("NODE", &node.name)).concat());
    pods_are_ready(&kubectl);
    for (from, to) in [(one, other), (other, one)] {
        check_linux_client(&kubectl, from, to).await;
        check_wasm_clients(&kubectl, from, to).await;
        check_hosts_as_clients(&kubectl, from, to).await;
        check_local_policy(&kubectl, from, to).await;
    }
}

/// How pods reach the servers on a node: by addresses, and by the names of their Services.
fn targets(kubectl: &Kubectl, node: &Host) -> [(String, &'static str); 5] {
    let (linux, wasm) = (format!("linux-{}", node.name), format!("wasm-{}", node.name));
    [
        (kubectl.pod_field(&linux, ".status.podIP"), OF_LINUX),
        (format!("{}:8080", kubectl.pod_field(&wasm, ".status.podIP")), OF_WASM),
        (format!("[{}]:8080", kubectl.pod_field(&wasm, ".status.podIPs[1].ip")), OF_WASM),
        (linux, OF_LINUX),
        (format!("{wasm}.default.svc.cluster.local"), OF_WASM),
    ]
}

async fn check_linux_client(kubectl: &Kubectl, from: &Host, to: &Host) {
    let (client, server) = (format!("linux-{}", from.name), format!("linux-{}", to.name));
    let shell = |pod: &str, script: &str| kubectl.run(&["exec", pod, "--", "sh", "-c", script]);
    for (target, expected) in targets(kubectl, to) {
        eventually(&format!("{client} reaches {target}"), async || {
            let response = shell(&client, &format!("timeout 5 wget -qO- http://{target}/"));
            if response.stdout.contains(expected) { Ok(()) } else { Err(response.stdout + &response.stderr) }
        })
        .await;
    }
    // By address and through the Service, the server sees the pod itself.
    let address = kubectl.pod_field(&client, ".status.podIP");
    eventually(&format!("{server} sees the address {address} of {client}"), async || {
        let log = kubectl.run(&["logs", &server]).ok();
        let mut requests = log.lines().filter(|line| line.contains("\"GET / ")).peekable();
        let is_seen =
            requests.peek().is_some() && requests.all(|line| line.starts_with(&format!("{address} ")));
        if is_seen { Ok(()) } else { Err(log) }
    })
    .await;
    // Full-size packets fit the path between the hosts.
    shell(&server, "head -c 300000 /dev/zero > /usr/share/nginx/html/large").ok();
    let size = shell(&client, &format!("timeout 5 wget -qO- http://{server}/large | wc -c")).ok();
    assert_eq!(size.trim(), "300000", "from {client} to {server}");
}

async fn check_wasm_clients(kubectl: &Kubectl, from: &Host, to: &Host) {
    let targets = targets(kubectl, to);
    let name = |number: usize| format!("client-{}-{number}", from.name);
    let clients = targets.iter().enumerate().map(|(number, (target, _))| {
        CLIENT.replace("NAME", &name(number)).replace("NODE", &from.name).replace("TARGET", target)
    });
    kubectl.apply(&clients.collect::<String>());
    pods_are_ready(kubectl);
    for (number, (target, expected)) in targets.iter().enumerate() {
        let client = format!("{}:8080", kubectl.pod_field(&name(number), ".status.podIP"));
        eventually(&format!("WebAssembly on {} reaches {target}", from.name), async || {
            let response = from.get(&client)?;
            if response.contains(expected) { Ok(()) } else { Err(response) }
        })
        .await;
    }
}

/// Node ports respond on both nodes, to a host that belongs to the cluster and to one that doesn't.
async fn check_hosts_as_clients(kubectl: &Kubectl, from: &Host, to: &Host) {
    let stranger =
        reqwest::Client::builder().timeout(Duration::from_secs(5)).build().expect("an HTTP client");
    for (service, expected) in [("linux", OF_LINUX), ("wasm", OF_WASM)] {
        let service = format!("service/{service}-{}", to.name);
        let field = |path: &str| kubectl.run(&["get", &service, "-o", &format!("jsonpath={{{path}}}")]).ok();
        let port = field(".spec.ports[0].nodePort");
        let node_addresses = [from, to].map(|node| format!("{}:{port}", node.address));
        for authority in node_addresses.iter().chain([&field(".spec.clusterIP")]) {
            eventually(&format!("{} reaches {service} at {authority}", from.name), async || {
                let response = from.get(authority)?;
                if response.contains(expected) { Ok(()) } else { Err(response) }
            })
            .await;
        }
        for authority in &node_addresses {
            eventually(&format!("a stranger reaches {service} at {authority}"), async || {
                let response = stranger.get(format!("http://{authority}/")).send().await;
                let response = response.map_err(|error| format!("{error:?}"))?.text().await;
                let response = response.map_err(|error| format!("{error:?}"))?;
                if response.contains(expected) { Ok(()) } else { Err(response) }
            })
            .await;
        }
    }
}

/// With `externalTrafficPolicy: Local`, a node without endpoints refuses external clients, but neither its pods nor
/// itself.
async fn check_local_policy(kubectl: &Kubectl, from: &Host, to: &Host) {
    let server = format!("linux-{}", to.name);
    let policy = r#"{"spec": {"externalTrafficPolicy": "Local"}}"#;
    kubectl.run(&["patch", "service", &server, "-p", policy]).ok();
    let port = kubectl.run(&["get", "service", &server, "-o", "jsonpath={.spec.ports[0].nodePort}"]).ok();
    let [without, with] = [from, to].map(|node| format!("{}:{port}", node.address));
    eventually(&format!("{without} refuses a stranger"), async || match TcpStream::connect(&without) {
        Ok(_) => Err("it is connected"),
        Err(_) => Ok(()),
    })
    .await;
    assert!(from.get(&without).expect("the host gets a response").contains(OF_LINUX));
    let script = format!("timeout 5 wget -qO- http://{without}/");
    let response = kubectl.run(&["exec", &format!("linux-{}", from.name), "--", "sh", "-c", &script]);
    assert!(response.stdout.contains(OF_LINUX), "{response:?}");

    let mut stranger = TcpStream::connect(&with).expect("the node with the server accepts strangers");
    stranger.write_all(b"GET /stranger HTTP/1.0\r\n\r\n").expect("the request is sent");
    let address = stranger.local_addr().expect("it is connected").ip();
    eventually(&format!("{server} sees the stranger's address {address}"), async || {
        let log = kubectl.run(&["logs", &server]).ok();
        let is_seen =
            log.lines().any(|line| line.starts_with(&format!("{address} ")) && line.contains("/stranger"));
        if is_seen { Ok(()) } else { Err(log) }
    })
    .await;
}

fn set_forwarding_policy_like_docker(host: &Host) {
    for program in ["iptables", "ip6tables"] {
        host.run(program, &["--policy", "FORWARD", "DROP"]).ok();
    }
}

#[tokio::test]
async fn pods_of_nodes_on_one_segment_reach_each_other() {
    let mut network = Network::start();
    let mut hosts = NAMES.map(|name| network.host(name));
    hosts.iter().for_each(set_forwarding_policy_like_docker);
    check_pod_network(&mut hosts).await;
}

#[tokio::test]
async fn pods_of_nodes_behind_a_router_reach_each_other() {
    let mut network = Network::start();
    let [amber, birch] = ["amber", "birch"].map(|name| network.host(name));
    let mut hosts = [amber, birch, network.host_behind_router("cedar")];
    // The tunnel's largest packets exceed the router's MTU.
    network.limit_router(1400);
    hosts.iter().for_each(set_forwarding_policy_like_docker);
    check_pod_network(&mut hosts).await;
    across_nodes::check(&hosts[0].kubectl(), &hosts[1], &hosts[2]).await;
}

#[tokio::test]
async fn a_node_beside_a_member_is_like_any_other() {
    let mut network = Network::start();
    let mut hosts = ["amber", "birch"].map(|name| network.host(name));
    for host in &hosts {
        host.run("ip", &["link", "set", "eth0", "mtu", "1400"]).ok();
    }
    check_pod_network(&mut hosts).await;
    let kubectl = hosts[0].kubectl();
    let link = kubectl.run(&["exec", "linux-birch", "--", "ip", "link", "show", "eth0"]).ok();
    assert!(link.contains("mtu 1350"), "{link}");
    across_nodes::check(&kubectl, &hosts[0], &hosts[1]).await;
}

/// A pod with wasm and Linux containers, and one with WebAssembly only, each with a Service.
const OF_PLUGINS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: mixed, labels: {app: mixed}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: web, image: 'nginx:v1', ports: [{containerPort: 80, hostPort: 8088}]}
  - {name: wasm, image: 'hello:v1', ports: [{containerPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: mixed}
spec: {selector: {app: mixed}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: wasm, labels: {app: wasm}}
spec:
  containers: [{name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: wasm}
spec: {selector: {app: wasm}, ports: [{port: 80, targetPort: 8080}]}
---
";

/// The configuration of a network that Debian's plugins make. `addresses` is the directory in which they record
/// allocated addresses.
fn plugin_network(addresses: &Path) -> Value {
    let range = json!([[{ "subnet": "192.168.88.0/24" }]]);
    let ipam = json!({
        "type": "host-local", "dataDir": addresses, "ranges": range, "routes": [{ "dst": "0.0.0.0/0" }]
    });
    json!({
        "cniVersion": "1.0.0",
        "name": "pods",
        "plugins": [
            { "type": "bridge", "bridge": "cni0", "isGateway": true, "ipam": ipam },
            { "type": "portmap", "capabilities": { "portMappings": true } }
        ]
    })
}

/// The pod addresses that the plugins have allocated.
fn given_out(addresses: &Path) -> BTreeSet<String> {
    let files = std::fs::read_dir(addresses.join("pods")).into_iter().flatten().flatten();
    let names = files.filter_map(|file| file.file_name().into_string().ok());
    names.filter(|name| name.parse::<Ipv4Addr>().is_ok()).collect()
}

#[tokio::test]
async fn network_plugins_connect_the_pods_where_they_are_configured() {
    naru_test_needs::file("/usr/lib/cni/bridge");
    let mut network = Network::start();
    let mut amber = network.host("amber");
    let addresses = amber.dir().join("addresses");
    std::fs::create_dir(amber.network_plugins()).expect("a directory");
    let config = amber.network_plugins().join("10-pods.conflist");
    std::fs::write(&config, plugin_network(&addresses).to_string()).expect("a configuration");
    amber.serve(&[]).await;
    let (url, token) = (amber.url(), amber.token("node"));
    amber.join_as_node(&url, &token);
    let kubectl = amber.kubectl();
    nodes_are_ready(&kubectl, 1).await;
    import_images(&amber);
    kubectl.apply(OF_PLUGINS);
    pods_are_ready(&kubectl);

    let [mixed, wasm] = ["mixed", "wasm"].map(|pod| kubectl.pod_field(pod, ".status.podIP"));
    assert_eq!(given_out(&addresses), BTreeSet::from([mixed.clone(), wasm.clone()]));
    // By address and through the Service, from a Linux container,
    for target in [format!("{wasm}:8080"), "wasm".to_owned()] {
        eventually(&format!("the mixed pod reaches {target}"), async || {
            let script = format!("timeout 5 wget -qO- http://{target}/");
            let response = kubectl.run(&["exec", "mixed", "-c", "web", "--", "sh", "-c", &script]);
            if response.stdout.contains(OF_WASM) { Ok(()) } else { Err(response.stdout + &response.stderr) }
        })
        .await;
    }
    // from WebAssembly,
    for (name, target) in [("by-address", mixed.as_str()), ("by-name", "mixed")] {
        kubectl.apply(&CLIENT.replace("NAME", name).replace("NODE", &amber.name).replace("TARGET", target));
        pods_are_ready(&kubectl);
        let client = format!("{}:8080", kubectl.pod_field(name, ".status.podIP"));
        eventually(&format!("WebAssembly reaches {target}"), async || {
            let response = amber.get(&client)?;
            if response.contains(OF_LINUX) { Ok(()) } else { Err(response) }
        })
        .await;
    }
    // and from another host, by the port that a plugin forwards to the pod.
    assert!(linux::get(&format!("http://{}:8088/", amber.address)).contains(OF_LINUX));

    // The next runtime process knows what it has to release, even without the configuration.
    std::fs::remove_file(&config).expect("it is there");
    let pid = std::fs::read_to_string(amber.dir().join("node/runtime/runtime.pid")).expect("a runtime");
    amber.run("sh", &["-c", &format!("kill -9 {pid}")]).ok();
    eventually("the node misses its network configuration", async || {
        let ready = "jsonpath={.status.conditions[?(@.type=='Ready')].message}";
        let message = kubectl.run(&["get", "node", "amber", "-o", ready]).stdout;
        if message.contains("there is no network configuration") { Ok(()) } else { Err(message) }
    })
    .await;
    kubectl.run(&["delete", "pods", "--all", "--timeout=60s"]).ok();
    eventually("the pods' addresses are free again", async || {
        let left = given_out(&addresses);
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    std::fs::write(&config, plugin_network(&addresses).to_string()).expect("a configuration");
    nodes_are_ready(&kubectl, 1).await;
}

/// Tolerations for pods that are evicted soon from an unresponsive node.
const SHORT_TOLERATIONS: &str = concat!(
    "      tolerations:\n",
    "      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 2}\n",
    "      containers:",
);

/// Loses a node's host, and checks that its pods run elsewhere, and only there when the host is back.
async fn check_lost_node(lose: impl FnOnce(&mut Host), bring_back: impl FnOnce(&mut Host)) {
    let mut network = Network::start();
    let [mut amber, mut birch, mut cedar] = NAMES.map(|name| network.host(name));
    amber.serve(&["--node-monitor-grace-period", "8"]).await;
    let (url, token, kubectl) = (amber.url(), amber.token("node"), amber.kubectl());
    for node in [&mut birch, &mut cedar] {
        node.start(&[node.node_arguments(&url, &token), vec!["--heartbeat-interval=1".into()]].concat());
    }
    nodes_are_ready(&kubectl, 2).await;
    amber.import_samples(&["hello"]);
    kubectl.apply(&web(2).replace("      containers:", SHORT_TOLERATIONS));
    kubectl.run(&["rollout", "status", "deployment/web", "--timeout=60s"]).ok();
    let get = |args: &[&str], path: &str| {
        kubectl.run(&[&["get"][..], args, &["-o", &format!("jsonpath={path}")]].concat()).ok()
    };
    let on_cedar = get(
        &["pods", "--field-selector=spec.nodeName=cedar"],
        "{range .items[*]}{.metadata.name} {.status.podIP}{end}",
    );
    let (pod, address) = on_cedar.split_once(' ').expect("one of two pods is on each node");
    let service = get(&["service/web"], "{.spec.clusterIP}");
    assert_eq!(get(&["lease/cedar", "--namespace=kube-node-lease"], "{.spec.leaseDurationSeconds}"), "4");

    from_outside::check(&amber, &birch, &cedar).await;

    lose(&mut cedar);
    eventually("the node is not ready, and tainted", async || {
        let path =
            "{.status.conditions[?(@.type==\"Ready\")].status}{range .spec.taints[*]} {.key}:{.effect}{end}";
        let state = get(&["node/cedar"], path);
        let taint = "node.kubernetes.io/unreachable";
        if state == format!("Unknown {taint}:NoSchedule {taint}:NoExecute") { Ok(()) } else { Err(state) }
    })
    .await;
    eventually("its endpoint is gone", async || {
        let slices = ["endpointslices", "--selector=kubernetes.io/service-name=web"];
        let ready = get(&slices, "{.items[*].endpoints[?(@.conditions.ready==true)].addresses}");
        if ready.contains(&format!("\"{address}\"")) { Err(ready) } else { Ok(()) }
    })
    .await;
    eventually("both pods are ready on the other node", async || {
        let path = "{range .items[*]}{.status.conditions[?(@.type==\"Ready\")].status} {end}";
        let ready = get(&["pods", "--field-selector=spec.nodeName=birch"], path);
        if ready == "True True " { Ok(()) } else { Err(ready) }
    })
    .await;
    assert!(birch.get(&service).expect("the Service responds").contains(OF_WASM));
    from_outside::ingress_responds_at(&amber, &[&birch]).await;

    bring_back(&mut cedar);
    nodes_are_ready(&kubectl, 2).await;
    from_outside::ingress_responds_at(&amber, &[&birch, &cedar]).await;
    kubectl.run(&["wait", "--for=delete", &format!("pod/{pod}"), "--timeout=60s"]).ok();
    let response = cedar.get(&format!("{address}:8080"));
    assert!(response.is_err(), "{pod} is deleted, and still runs: {response:?}");
    assert_eq!(get(&["pods"], "{.items[*].spec.nodeName}"), "birch birch");
}

#[tokio::test]
async fn pods_of_a_dead_host_run_elsewhere_and_not_twice_after_its_reboot() {
    let bring_back = |host: &mut Host| {
        host.boot();
        host.start_again("node");
    };
    check_lost_node(Host::crash, bring_back).await;
}

#[tokio::test]
async fn pods_of_a_host_without_network_stop_when_it_is_back() {
    check_lost_node(|host| host.unplug(), |host| host.plug_in()).await;
}

/// Servers on two nodes. The Linux one accepts a single connection, and echoes what it receives.
const SESSION_SERVERS: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: on-amber}
spec:
  nodeName: amber
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers: [{name: echo, image: 'busybox:v1', command: [nc, -l, -p, '9000', -e, cat]}]
---
apiVersion: v1
kind: Pod
metadata: {name: wasm}
spec:
  nodeName: birch
  containers: [{name: web, image: 'hello:v1', ports: [{containerPort: 8080}]}]
---
";

/// A client that writes to `SERVER` ten times a second, and saves the replies to a file. It retries only until its
/// first successful connection.
const SESSION_CLIENT: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: on-birch}
spec:
  nodeName: birch
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  containers:
  - name: client
    image: 'busybox:v1'
    command:
    - sh
    - -c
    - until (while sleep 0.1 && echo .; do :; done) | nc SERVER 9000 >> /tmp/echoed; do sleep 0.1; done
";

/// Waits until the node responds to requests for its pod, and then until the client has received more data.
async fn session_goes_on(kubectl: &Kubectl, pod: &str, after: &str) {
    eventually(&format!("{pod} can be queried after {after}"), async || {
        let response = kubectl.run(&["exec", pod, "--", "true"]);
        if response.code == 0 { Ok(()) } else { Err(response.stderr) }
    })
    .await;
    let echoed = || {
        let response = kubectl.run(&["exec", "on-birch", "--", "wc", "-c", "/tmp/echoed"]);
        let count = response.stdout.split_whitespace().next().and_then(|count| count.parse::<u64>().ok());
        count.ok_or(response.stderr)
    };
    let before = eventually("the client can be queried", async || echoed()).await;
    eventually(&format!("the connection between the pods goes on after {after}"), async || {
        let now = echoed()?;
        if now > before { Ok(()) } else { Err(format!("{now} bytes have come back, as before")) }
    })
    .await;
}

/// Sends a request to the WebAssembly program at the other end of an open connection.
fn request_again(connection: &mut TcpStream) {
    connection.write_all(b"GET / HTTP/1.1\r\nHost: wasm\r\n\r\n").expect("the connection is open");
    let (mut response, mut piece) = (String::new(), [0; 4096]);
    while !response.contains(OF_WASM) {
        let size = connection.read(&mut piece).expect("a response in time");
        assert!(size > 0, "the connection was closed after {response:?}");
        response.push_str(&String::from_utf8_lossy(&piece[..size]));
    }
}

#[tokio::test]
async fn restarts_of_agents_and_runtimes_cut_no_connections() {
    let mut network = Network::start();
    let mut hosts = ["amber", "birch"].map(|name| network.host(name));
    hosts[0].serve(&[]).await;
    let (url, token, kubectl) = (hosts[0].url(), hosts[0].token("node"), hosts[0].kubectl());
    for host in &mut hosts {
        host.join_as_node(&url, &token);
    }
    nodes_are_ready(&kubectl, 2).await;
    hosts[0].import_samples(&["hello"]);
    import_linux_image(&hosts[0], "busybox");
    kubectl.apply(SESSION_SERVERS);
    pods_are_ready(&kubectl);
    kubectl.apply(&SESSION_CLIENT.replace("SERVER", &kubectl.pod_field("on-amber", ".status.podIP")));
    pods_are_ready(&kubectl);
    session_goes_on(&kubectl, "on-amber", "the start").await;
    let wasm = format!("{}:8080", kubectl.pod_field("wasm", ".status.podIP"));
    let mut connection = eventually("a host reaches the WebAssembly program of the other one", async || {
        hosts[0].inside(|| TcpStream::connect(&wasm))
    })
    .await;
    connection.set_read_timeout(Some(DEADLINE)).expect("a time");
    request_again(&mut connection);

    for host in &mut hosts {
        host.stop("node").await;
        host.start_again("node");
        let (pod, restart) = (format!("on-{}", host.name), format!("a restart of {}'s agent", host.name));
        session_goes_on(&kubectl, &pod, &restart).await;
        request_again(&mut connection);
    }
    for host in &hosts {
        let pid = host.dir().join("node/runtime/runtime.pid");
        let pid = std::fs::read_to_string(pid).expect("a runtime");
        host.run("sh", &["-c", &format!("kill -9 {pid}")]).ok();
        let (pod, restart) = (format!("on-{}", host.name), format!("the end of {}'s runtime", host.name));
        session_goes_on(&kubectl, &pod, &restart).await;
    }
}
