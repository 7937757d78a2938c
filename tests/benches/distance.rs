//! SQL on three hosts with a round trip of 5 ms between them: the data store beside PostgreSQL with a synchronous standby.
//!
//! PostgreSQL's primary is on the host of the data store's leader, its standby on the second, and the client on the third.
//! Both are used by the guest in `tests/projects/distance`. With `--quick`, the run is short and only prints.

use std::{
    fs,
    net::{TcpListener, TcpStream},
    time::{Duration, Instant},
};

use futures::future::join_all;
use naru_tests::{
    api::Api,
    applications::{Guest, Postgres},
    bench::{Samples, Table, report, three_hosts, update_chart, wrk},
    checkout, eventually, finish,
    hosts::{Host, Network},
    javascript::{build_interpreter, cache_home, copy_into},
    members::leader,
    naru_command, tool,
};

const ROUND_TRIP: Duration = Duration::from_millis(5);
const PROJECT: &str = "tests/projects/distance";
const HOST_NAME: &str = "bench.test";
const DATABASES: [&str; 2] = ["sqlite", "postgres"];
const CLIENTS: usize = 32;
/// The requests of each client before a run.
const WARM_UP_REQUESTS: usize = 10;

/// A figure for each of [`DATABASES`].
type Pair = [f64; 2];

struct Load<'a> {
    client: &'a Host,
    guest: Guest,
    rounds: usize,
    seconds: u64,
}

fn main() {
    let is_quick = std::env::args().any(|arg| arg == "--quick");
    let (rounds, seconds) = if is_quick { (1, 3) } else { (3, 5) };
    build_interpreter();
    let mut network = Network::start();
    let hosts = block_on(three_hosts(&mut network));
    for host in &hosts {
        host.delay(ROUND_TRIP / 2);
    }
    deploy(&hosts[0]);
    let first = block_on(data_leader(&hosts));
    let [primary, standby, client] = [0, 1, 2].map(|offset| &hosts[(first + offset) % hosts.len()]);
    let _servers = start_postgres(primary, standby);
    let guest = Guest::at(&format!("{}:8800", client.address)).header("host", HOST_NAME);
    for database in DATABASES {
        block_on(guest.path(&format!("/{database}/page")).eventually("", "*item 10*"));
    }

    let table = table(&Load { client, guest, rounds, seconds }, round_trip_millis(client, primary));
    assert_eq!(
        block_on(data_leader(&hosts)),
        first,
        "the leader has moved, so these figures are void:\n{table}"
    );
    if is_quick {
        println!("{table}");
    } else {
        report("distance", "make bench PARTS=distance", &table);
        update_chart();
    }
}

/// Uses no other thread, so `work` stays in the namespaces of the caller.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

/// Deploys the guest with a replica for each host.
fn deploy(member: &Host) {
    let dir = tempfile::tempdir().expect("a temp dir");
    copy_into(&checkout(PROJECT), dir.path());
    std::os::unix::fs::symlink(tool("drivers/node_modules"), dir.path().join("node_modules"))
        .expect("a link");
    let secret = format!("DATABASE_URL=postgres://app:{}@postgres/postgres", Postgres::PASSWORD);
    let mut command = naru_command();
    command.args(["deploy", "--replicas", "3", "--host", HOST_NAME, "--secret", &secret]).current_dir(&dir);
    finish(command.envs([cache_home(), ("KUBECONFIG", member.kubeconfig())])).ok();
}

/// The index of the data store's leader, once all hosts vote.
async fn data_leader(hosts: &[Host]) -> usize {
    leader(&hosts[0], hosts.len()).await;
    eventually("the data store has a leader", async || {
        for (index, host) in hosts.iter().enumerate() {
            let metrics = Api::with(&host.kubeconfig()).await.get("/metrics").await.bytes;
            if String::from_utf8_lossy(&metrics).contains(r#"naru_store_is_leader{store="data"} 1"#) {
                return Ok(index);
            }
        }
        Err("no member leads")
    })
    .await
}

/// Starts both servers, with the guest's tables and a Service.
fn start_postgres(primary_host: &Host, standby_host: &Host) -> [Postgres; 2] {
    let args = ["-h", "0.0.0.0", "-c", "synchronous_standby_names=*"];
    let mut primary = primary_host.inside(|| block_on(Postgres::start_with(&args)));
    primary.server.address.set_ip(primary_host.address.into());
    let standby = standby_host.inside(|| block_on(primary.start_standby()));
    let schema =
        fs::read_to_string(checkout(PROJECT).join("migrations/001_items.sql")).expect("the file exists");
    primary.sql(&schema.replace("INTEGER PRIMARY KEY", "bigserial PRIMARY KEY"));
    assert_eq!(primary.sql("SELECT sync_state FROM pg_stat_replication"), "sync");
    primary_host.kubectl().apply(&primary.service("postgres"));
    [standby, primary]
}

/// The median time of TCP's handshake.
fn round_trip_millis(from: &Host, to: &Host) -> f64 {
    let listener = to.inside(|| TcpListener::bind((to.address, 0)).expect("a port"));
    let address = listener.local_addr().expect("an address");
    let connect = |_| {
        let started = Instant::now();
        let _connection = TcpStream::connect(address).expect("a connection");
        started.elapsed()
    };
    let millis = from.inside(|| Samples::of_millis((0..51).map(connect))).median();
    assert!(millis >= ROUND_TRIP.as_secs_f64() * 1000.0, "the links have no delay: {millis} ms");
    millis
}

fn table(load: &Load<'_>, round_trip: f64) -> Table {
    let mut table = Table::new(&["what", "Naru", "PostgreSQL", "× its speed", "target"]);
    let mut row = |what: &str, [ours, peer]: Pair, speed: Option<f64>, target: &str| {
        let speed = speed.map(|speed| format!("{speed:.2}")).unwrap_or_default();
        table.row(&[what, &format!("{ours:.2}"), &format!("{peer:.2}"), &speed, target]);
    };
    row("the measured round trip, ms", [round_trip; 2], None, "");
    for (what, request, speed, trips) in
        [("a page of ten queries", "page", "≥ 2 ×", "≤ 4"), ("one insert", "insert", "≥ 0.7 ×", "≤ 4.5")]
    {
        let p50 = load.measure(request, 1, |[_, p50, _]| p50);
        row(&format!("{what}, one client: p50, ms"), p50, Some(p50[1] / p50[0]), speed);
        row("… in round trips", p50.map(|millis| millis / round_trip), None, trips);
    }
    let [inserts, batches] =
        [("inserts", "insert"), ("transactions by `batch`", "batch")].map(|(what, request)| {
            let rates = load.measure(request, CLIENTS, |[rate, ..]| rate);
            row(
                &format!("{what} per second, {CLIENTS} clients"),
                rates,
                Some(rates[0] / rates[1]),
                "≥ 0.7 ×",
            );
            rates
        });
    row("… as a share of the inserts", [batches[0] / inserts[0], batches[1] / inserts[1]], None, "≥ 0.5");
    table
}

impl Load<'_> {
    /// Creates instances and connections. Unlike `wrk`, it waits for all responses, however long the instances take to load.
    fn warm_up(&self, path: &str, clients: usize) {
        let guest = &self.guest.path(path);
        block_on(join_all((0..clients).map(|_| async move {
            for _ in 0..WARM_UP_REQUESTS {
                guest.eventually("", "*").await;
            }
        })));
    }

    /// The medians of one of [`wrk`]'s figures. The databases take turns, since the host's speed drifts.
    fn measure(&self, request: &str, clients: usize, select: fn([f64; 3]) -> f64) -> Pair {
        let run = |database: &str| {
            let url = format!("http://{}:8800/{database}/{request}", self.client.address);
            select(self.client.inside(|| wrk(&url, Some(HOST_NAME), clients, self.seconds)))
        };
        let mut samples = [Samples::default(), Samples::default()];
        for _ in 0..self.rounds {
            for (database, samples) in DATABASES.into_iter().zip(&mut samples) {
                self.warm_up(&format!("/{database}/{request}"), clients);
                samples.push(run(database));
                assert!(samples.min() > 0.0, "/{database}/{request} has not responded in time");
            }
        }
        samples.map(|samples| samples.median())
    }
}
