//! The data store through a guest: SQLite beside PostgreSQL and beside a local file, and queues beside Redis streams. The peers
//! flush every write.
//!
//! Each request connects, and runs one statement or sends one message. With `--quick`, the run is short and only prints.
//! With `--mysql`, it only prints the CPU time of a query to MySQL.

use std::{
    fmt::Write as _,
    time::{Duration, Instant},
};

use naru_tests::{
    api::{Api, MERGE},
    applications::{Fixture, Guest, MariaDb, Pod, Postgres, Redis},
    bench::{LoadFigures, Samples, Table, cpu_seconds, private_mib, report, three_hosts, wrk_script},
    eventually_within, guest,
    hosts::Network,
    members::{CONFIG_MAPS, config_map},
};
use serde_json::json;

const CONNECTIONS: usize = 16;
const ROWS: usize = 10_000;
const QUEUES: &str = "/apis/naru.dev/v1alpha1/namespaces/default/queues";
const SQLITE: &str = "sqlite | open | default\\nsqlite | query | ";
const POSTGRES: &str = "pg | open | postgres://app:PASSWORD@postgres/postgres\\npg | query | ";
const MYSQL: &str = "mysql | open | mysql://app:PASSWORD@mysql/shop\\nmysql | query | ";
/// In a script, `KEY` is a random number below [`ROWS`].
const SELECT: &str = "SELECT note FROM notes WHERE id = $1 | int:KEY";
const INSERT: &str =
    "INSERT INTO notes (note) VALUES ($1) | text:a note of about fifty bytes, with the number KEY";
const SEND: &str = "fetch | http://queue.naru.internal/work | path";
const ADD_TO_STREAM: &str =
    "redis | open | redis://redis:6379\\nredis | execute | XADD | work | * | body | path";

struct Settings {
    rounds: usize,
    seconds: u64,
    /// The number of databases of 5 MB for which memory is measured.
    databases: usize,
}

/// A guest under load, and the API of its cluster.
struct Subject<'a> {
    api: &'a Api,
    guest: &'a Guest,
    script: String,
}

fn main() {
    let is_quick = std::env::args().any(|arg| arg == "--quick");
    let settings = if is_quick {
        Settings { rounds: 1, seconds: 3, databases: 20 }
    } else {
        Settings { rounds: 3, seconds: 5, databases: 1000 }
    };
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut table = Table::new(&["what", "Naru", "peer", "× peer", "target"]);
    runtime().block_on(mysql(&settings, &mut table));
    if std::env::args().any(|arg| arg == "--mysql") {
        return println!("{table}");
    }
    runtime().block_on(one_member(&settings, &mut table));
    // The second runtime's threads start later, so that they are in the same network namespace.
    let network = Network::start();
    runtime().block_on(three_members(network, &settings, &mut table));
    if is_quick {
        println!("{table}");
    } else {
        report("data", "make bench PARTS=data", &table);
    }
}

/// The CPU time of all of Naru's processes for a request with one query, including the reset of its connection.
async fn mysql(settings: &Settings, table: &mut Table) {
    let (mariadb, postgres) = (MariaDb::start(&[]).await, postgres_with_notes().await);
    mariadb.sql(&format!(
        "USE shop; CREATE TABLE notes (id bigint PRIMARY KEY, note text);
         INSERT INTO notes SELECT seq, md5(seq) FROM seq_1_to_{ROWS}"
    ));
    let fixture = Fixture::start(&["spin7"]).await;
    fixture.apply(&[mariadb.service("mysql"), postgres.service("postgres")].join("\n---\n"));
    let guest = fixture.run(Pod::new("guest", "spin7:v1")).await;
    let select = SELECT.replace("int:", "int64:");
    let scripts = [format!("{MYSQL}{}", select.replace("$1", "?")), format!("{POSTGRES}{select}")];
    let micros_per_request = |script: &str| {
        let before = cpu_seconds(fixture.cluster.pid());
        let [per_second, ..] =
            wrk_script(&format!("http://{}/", guest.address), &lua(script), CONNECTIONS, settings.seconds);
        (cpu_seconds(fixture.cluster.pid()) - before) * 1e6 / (per_second * settings.seconds as f64)
    };
    for script in &scripts {
        guest.eventually(&script.replace("\\n", "\n").replace("KEY", "1"), "ok\nStr(*").await;
        // This run fills the pool.
        micros_per_request(script);
    }
    let mut samples = [Samples::default(), Samples::default()];
    for _ in 0..settings.rounds {
        for (script, samples) in scripts.iter().zip(&mut samples) {
            samples.push(micros_per_request(script));
        }
    }
    let [ours, peer] = samples.map(|samples| samples.median());
    let what = "MySQL and PostgreSQL: Naru's CPU time for a row by key, µs";
    table.row(&[
        what,
        &format!("{ours:.0}"),
        &format!("{peer:.0}"),
        &format!("{:.2}", ours / peer),
        "≤ 1.5 ×",
    ]);
}

async fn postgres_with_notes() -> Postgres {
    let postgres = Postgres::start_with(&[]).await;
    postgres.sql(&format!(
        "CREATE TABLE notes (id bigserial PRIMARY KEY, note text);
         INSERT INTO notes (note) SELECT md5(n::text) FROM generate_series(1, {ROWS}) n"
    ));
    postgres
}

async fn one_member(settings: &Settings, table: &mut Table) {
    let redis = Redis::start(&["--appendonly", "yes", "--appendfsync", "always"]).await;
    let postgres = postgres_with_notes().await;
    let fixture = Fixture::start(&["spin7"]).await;
    fixture.apply(&[redis.service("redis"), postgres.service("postgres")].join("\n---\n"));
    let guest = fixture.run(Pod::new("guest", "spin7:v1").annotation("sqlite", "bench")).await;
    let local =
        fixture.run(Pod::new("local", "spin7:v1").mount("/.naru/sqlite", json!({"emptyDir": {}}))).await;
    let api = &fixture.api().await;
    let unused_mib = private_mib(fixture.cluster.pid());
    prepare(api, &guest, "work").await;
    create_notes(&local).await;
    guest.eventually(&format!("{POSTGRES}SELECT 1").replace("\\n", "\n"), "ok\nInt32(1)").await;

    let subject = |guest, script| Subject { api, guest, script };
    for (name, statement, target) in [("rows by key", SELECT, "≥ 1 ×"), ("inserts", INSERT, "≥ 0.7 ×")]
    {
        let subjects = [
            subject(&guest, format!("{SQLITE}{statement}")),
            subject(&guest, format!("{POSTGRES}{}", statement.replace("int:", "int64:"))),
            subject(&local, format!("{SQLITE}{statement}")),
        ];
        let [ours, peer, file] = measure(settings, subjects).await;
        compare(table, &format!("SQLite and PostgreSQL: {name}"), [&ours, &peer], target);
        alone(table, "… with a local file, per second", file.per_second.median());
    }
    let [ours, peer] =
        measure(settings, [SEND, ADD_TO_STREAM].map(|script| subject(&guest, script.into()))).await;
    compare(table, "a queue and a Redis stream: messages accepted", [&ours, &peer], "≥ 0.7 ×");
    alone(table, "… delivered, per second", drain(api).await);

    fill(&fixture, settings.databases).await;
    let what = format!("the member's added memory with {} databases of 5 MB, MiB", settings.databases);
    table.row(&[&*what, &format!("{:.0}", private_mib(fixture.cluster.pid()) - unused_mib), "", "", "≤ 256"]);
}

/// An application with default settings, at its URL. All hosts share this host's cores and disk.
async fn three_members(mut network: Network, settings: &Settings, table: &mut Table) {
    let hosts = three_hosts(&mut network).await;
    let (file, kubeconfig) =
        (guest("spin7").display().to_string(), hosts[0].kubeconfig().display().to_string());
    hosts[0]
        .naru(&["deploy", &file, "--name", "bench", "--host", "bench.test", "--kubeconfig", &kubeconfig])
        .ok();
    let api = &Api::with(&hosts[0].kubeconfig()).await;
    let guest = &Guest::at(&format!("{}:8800", hosts[0].address)).header("host", "bench.test");
    guest.eventually("path", "/").await;
    prepare(api, guest, "bench.work").await;
    let scripts = [format!("{SQLITE}{SELECT}"), format!("{SQLITE}{INSERT}"), SEND.into()];
    let results = measure(settings, scripts.map(|script| Subject { api, guest, script })).await;
    for (name, figures) in ["rows by key", "inserts", "messages accepted"].iter().zip(results) {
        alone(table, &format!("three members, at the URL: {name} per second"), figures.per_second.median());
    }
}

/// Creates the table, the ConfigMap `probe`, and a suspended Queue.
async fn prepare(api: &Api, guest: &Guest, queue: &str) {
    api.post(CONFIG_MAPS, &config_map("probe")).await.expect(201);
    let spec = json!({"target": {"service": "guest"}, "suspend": true, "maxConcurrency": 64});
    let queue = json!({"apiVersion": "naru.dev/v1alpha1", "kind": "Queue", "metadata": {"name": queue}, "spec": spec});
    api.post(QUEUES, &queue).await.expect(201);
    create_notes(guest).await;
}

async fn create_notes(guest: &Guest) {
    let insert = format!(
        "sqlite | query | {} INSERT INTO notes (note) SELECT hex(randomblob(16)) FROM n",
        series(ROWS)
    );
    let create = "sqlite | query | CREATE TABLE notes (id INTEGER PRIMARY KEY, note TEXT)";
    guest.check(&[("sqlite | open | default", "ok"), (create, ""), (&insert, "")]).await;
}

/// The SQL for a table `n` with this many rows.
fn series(rows: usize) -> String {
    format!("WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})")
}

/// Loads the subjects in turn, since the host's speed drifts.
async fn measure<const N: usize>(settings: &Settings, subjects: [Subject<'_>; N]) -> [LoadFigures; N] {
    let mut results = [(); N].map(|()| LoadFigures::default());
    for _ in 0..settings.rounds {
        for (Subject { api, guest, script }, figures) in subjects.iter().zip(&mut results) {
            figures
                .measure(
                    api,
                    format!("http://{}/", guest.address),
                    lua(script),
                    CONNECTIONS,
                    settings.seconds,
                )
                .await;
        }
    }
    results
}

/// The program with which `wrk` sends a script.
fn lua(script: &str) -> String {
    let body = script.replace("KEY", &format!("' .. math.random(1, {ROWS}) .. '"));
    // The guest reports errors with status 200.
    format!(
        "function request() return wrk.format('POST', '/', {{Host = 'bench.test'}}, '{body}') end
         function response(_, _, body)
           if not (body:find('^ok') or body:find('^202')) or body:find('error: ') then print(body) os.exit(1) end
         end"
    )
}

/// Resumes the queue, and returns the deliveries per second.
async fn drain(api: &Api) -> f64 {
    let backlog = async || {
        let list = api.get("/apis/data.naru.dev/v1/namespaces/default/queues").await.expect(200);
        list["items"][0]["backlog"].as_f64().expect("a backlog")
    };
    let (messages, started) = (backlog().await, Instant::now());
    api.patch(&format!("{QUEUES}/work"), MERGE, &json!({"spec": {"suspend": false}})).await.expect(200);
    eventually_within(Duration::from_mins(10), "the queue is empty", async || {
        let backlog = backlog().await;
        if backlog < 1.0 { Ok(()) } else { Err(backlog) }
    })
    .await;
    messages / started.elapsed().as_secs_f64()
}

/// Writes databases of 5 MB, which compress to half of that.
async fn fill(fixture: &Fixture, databases: usize) {
    let quota = json!({
        "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "data"}, "spec": {"hard": {"naru.dev/data-bytes": "12Gi"}},
    });
    fixture.apply(&quota.to_string());
    let config = (0..databases).fold(String::new(), |mut config, index| {
        _ = writeln!(config, "[sqlite_database.d{index}]\ntype = 'spin'");
        config
    });
    let guest =
        fixture.run(Pod::new("many", "spin7:v1").annotation("sqlite", "many").runtime_config(&config)).await;
    let create = format!(
        "sqlite | query | CREATE TABLE t AS {} SELECT randomblob(1900) AS a, zeroblob(2100) AS b FROM n",
        series(1250)
    );
    for index in 0..databases {
        guest.check(&[(&format!("sqlite | open | d{index}"), "ok"), (&create, "")]).await;
    }
    guest
        .check(&[("sqlite | open | d0", "ok"), ("sqlite | query | SELECT count(*) FROM t", "Integer(1250)")])
        .await;
}

fn compare(table: &mut Table, name: &str, figures: [&LoadFigures; 2], target: &str) {
    let mut row = |what: &str, select: fn(&LoadFigures) -> &Samples, decimals: usize, target: &str| {
        let [ours, peer] = figures.map(|figures| select(figures).median());
        table.row(&[
            what,
            &format!("{ours:.decimals$}"),
            &format!("{peer:.decimals$}"),
            &format!("{:.2}", ours / peer),
            target,
        ]);
    };
    row(&format!("{name} per second"), |figures| &figures.per_second, 0, target);
    row("… their p99, ms", |figures| &figures.p99, 2, "");
    row("… p99 of API writes meanwhile, ms", |figures| &figures.api_p99, 2, "≤ 2 ×");
}

fn alone(table: &mut Table, what: &str, value: f64) {
    table.row(&[what, &format!("{value:.0}"), "", "", ""]);
}
