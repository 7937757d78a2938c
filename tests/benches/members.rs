//! A control plane with three members: its writes compared with those of one member, and of three etcd members, which
//! make raw puts durable on the same disk; and the time without writes after the leader was killed.

use std::time::{Duration, Instant};

use futures::future::join_all;
use naru_tests::{
    api::Api,
    bench::{Samples, Table, report},
    etcd::Etcd,
    eventually,
    hosts::{Host, Network},
    raw_client::Target,
};
use serde_json::json;
use tokio::{task::JoinHandle, time::sleep};

const RUN: Duration = Duration::from_secs(5);
const CLIENTS: usize = 64;
const KILLS: usize = 100;
const VALUE_BYTES: usize = 1000;
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn main() {
    // The async runtime's threads start later, so that they are in the same network namespace.
    let network = Network::start();
    tokio::runtime::Runtime::new().expect("a runtime").block_on(measure(network));
}

async fn measure(mut network: Network) {
    let mut table = Table::new(&["what", "per second", "p50", "p99", "target"]);
    let mut hosts = ["amber", "birch", "cedar"].map(|name| network.host_on_real_disk(name));
    hosts[0].serve(&[]).await;
    let alone = writes("alone", &hosts[..1]).await;
    table.row(&alone.row("one member: create ConfigMap of 1 kB", ""));

    let (url, token) = (hosts[0].url(), hosts[0].token("member"));
    for host in &mut hosts[1..] {
        host.join_as_member(&url, &token).await;
    }
    leader(&hosts).await;
    let together = writes("together", &hosts).await;
    let ratio = format!("{:.2} × of one; ≥ 0.7", together.per_second / alone.per_second);
    table.row(&together.row("three members: the same", &ratio));
    if let Some(etcd) = Etcd::start_members(hosts.len()).await {
        let peer = puts(&etcd, hosts.len()).await;
        let ratio = format!("{:.2} × of it above; ≤ 1.0", peer.per_second / together.per_second);
        table.row(&peer.row("peer: three members of etcd, raw put of 1 kB", &ratio));
    }

    let mut interruptions = Vec::new();
    for number in 0..KILLS {
        interruptions.push(kill_leader(&mut hosts, number).await);
    }
    let interruptions = Samples::of_millis(interruptions);
    let [p50, p99] = [0.5, 0.99].map(|q| format!("{:.0} ms", interruptions.quantile(q)));
    let what = format!("leader killed {KILLS} times: until the next write is acknowledged");
    table.row(&[&*what, "", &p50, &p99, "p99 < 1,000 ms"]);
    report("members", "make bench PARTS=members", &table);
}

struct Load {
    per_second: f64,
    latencies: Samples,
}

impl Load {
    /// The results of clients that began at `started` and return the duration of each write.
    async fn of(started: Instant, clients: Vec<JoinHandle<Vec<Duration>>>) -> Self {
        let latencies = join_all(clients).await.into_iter().map(|client| client.expect("a client"));
        let latencies = latencies.collect::<Vec<_>>().concat();
        let per_second = latencies.len() as f64 / started.elapsed().as_secs_f64();
        Self { per_second, latencies: Samples::of_millis(latencies) }
    }

    fn row(&self, what: &str, target: &str) -> [String; 5] {
        let [p50, p99] = [0.5, 0.99].map(|q| format!("{:.2} ms", self.latencies.quantile(q)));
        [what.into(), format!("{:.0}", self.per_second), p50, p99, target.into()]
    }
}

/// Creates ConfigMaps. The clients are spread over the members.
async fn writes(round: &str, members: &[Host]) -> Load {
    let targets: Vec<_> =
        members.iter().map(|member| Target::from_kubeconfig(&member.kubeconfig())).collect();
    let mut connections = Vec::new();
    for target in targets.iter().cycle().take(CLIENTS) {
        connections.push(target.connect_for_load().await);
    }
    let started = Instant::now();
    let mut clients = Vec::new();
    for (number, mut connection) in connections.into_iter().enumerate() {
        let name = format!("{round}-{number}");
        clients.push(tokio::spawn(async move {
            let mut latencies = Vec::new();
            while started.elapsed() < RUN {
                let object = config_map(&format!("{name}-{}", latencies.len()));
                let sent = Instant::now();
                let response =
                    connection.send_request("POST", CONFIG_MAPS, "application/json", object.as_bytes()).await;
                assert_eq!(response.status, 201, "{}", String::from_utf8_lossy(response.body));
                latencies.push(sent.elapsed());
            }
            latencies
        }));
    }
    Load::of(started, clients).await
}

/// Measures etcd puts for comparison.
async fn puts(etcd: &Etcd, members: usize) -> Load {
    let mut connections = Vec::new();
    for client in 0..CLIENTS {
        connections.push(etcd.connect_to(client % members).await.expect("etcd listens"));
    }
    let started = Instant::now();
    let mut clients = Vec::new();
    for (number, mut connection) in connections.into_iter().enumerate() {
        clients.push(tokio::spawn(async move {
            let mut latencies = Vec::new();
            while started.elapsed() < RUN {
                let key = format!("/registry/configmaps/default/{number}-{}", latencies.len());
                let sent = Instant::now();
                connection.put(key.into_bytes(), vec![b'x'; VALUE_BYTES]).await.expect("a put");
                latencies.push(sent.elapsed());
            }
            latencies
        }));
    }
    Load::of(started, clients).await
}

fn config_map(name: &str) -> String {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "name": name },
        "data": { "value": "x".repeat(VALUE_BYTES) },
    })
    .to_string()
}

/// Waits until all members are voters, and returns the leader's index.
async fn leader(hosts: &[Host]) -> usize {
    eventually("all members vote, and one leads", async || {
        let response = hosts[0].naru(&["member", "ls"]);
        let text = response.stdout.to_lowercase();
        let line = |host: &Host| {
            let address = host.address.to_string();
            text.lines().find(|line| line.contains(&address)).filter(|line| !line.contains("learner"))
        };
        let lines: Option<Vec<_>> = hosts.iter().map(line).collect();
        let leader = lines.and_then(|lines| lines.iter().position(|line| line.contains("leader")));
        leader.ok_or_else(|| format!("{text}{}", response.stderr))
    })
    .await
}

/// Kills the leader and starts it again. Returns the time from the kill until another member has acknowledged a write.
async fn kill_leader(hosts: &mut [Host], number: usize) -> Duration {
    let leader = leader(hosts).await;
    let mut others = Vec::new();
    for (member, host) in hosts.iter().enumerate().filter(|(member, _)| *member != leader) {
        let api = Api::with(&host.kubeconfig()).await;
        // Opens the client's connection beforehand, as an active client would have one.
        create(&api, &format!("before-{number}-{member}")).await;
        others.push((api, format!("after-{number}-{member}")));
    }
    let killed = Instant::now();
    hosts[leader].kill("server");
    tokio::select! {
        () = create(&others[0].0, &others[0].1) => (),
        () = create(&others[1].0, &others[1].1) => (),
    }
    let interruption = killed.elapsed();
    hosts[leader].start_again("server");
    hosts[leader].server_is_ready().await;
    interruption
}

/// Creates a ConfigMap, retrying until it succeeds.
async fn create(api: &Api, name: &str) {
    let object = config_map(name);
    loop {
        let reply = api.try_send("POST", CONFIG_MAPS, object.clone(), Duration::from_secs(1)).await;
        // An earlier attempt without a response may have created the ConfigMap.
        if reply.is_some_and(|reply| matches!(reply.status, 201 | 409)) {
            return;
        }
        sleep(Duration::from_millis(5)).await; // Retry delay.
    }
}
