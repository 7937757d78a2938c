//! JavaScript and Python projects: the cost of a request and of a new version, `naru dev`, and the first request after idling.

use std::{
    fs,
    process::Command,
    time::{Duration, Instant},
};

use naru_tests::{
    Cluster, DEADLINE, Foreground,
    bench::{Peer, Samples, Table, cpu_seconds, report, settle, total_cpu_seconds, wrk},
    checkout, finish,
    javascript::{JavaScriptProject, Site, copy_into},
    tool,
};
use tokio::time::sleep;

const ENTRY: &str = "src/index.ts";
const HELLO: &str = "\
import { Hono } from 'hono';
const app = new Hono();
app.get('/', (c) => c.text('Hello 1'));
export default app;
";
/// A row with several runs has their median.
const RUNS: usize = 3;
const LOAD_SECONDS: u64 = 3;
const IDLE_TIMEOUT: &str = "--idle-timeout=2s";
/// Longer than the idle timeout and its delay. By then, an application is unloaded or on standby.
const IDLE_PAUSE: Duration = Duration::from_secs(15);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let mut table = Table::new(&["what", "measured", "goal"]);
    let project = JavaScriptProject::start("hello");
    project.write(ENTRY, HELLO);
    let site = project.deploy(&[]);
    site.get("/").await;
    settle(&project.cluster).await;
    requests(&project.cluster, &site.url, &mut table);
    second_version(&project, &mut table).await;
    saves(&project, &mut table).await;
    first_requests(&project, &mut table).await;
    report("projects", "make bench PARTS=projects", &table);
    drop(project);
    report("cryptography", "make bench PARTS=projects", &cryptography().await);
}

async fn cryptography() -> Table {
    let mut table = Table::new(&["CPU time a request", "workerd", "Naru", "ratio", "goal"]);
    let project = JavaScriptProject::start_with_libraries("passwords");
    let naru = project.deploy(&["--idle-timeout=1h"]);
    let peer = Peer::workerd(&project.dir.join("src/index.js"));
    let workerd = Site::at(&peer.url());
    // The node optimises the interpreter once it has been used.
    cpu_millis(&naru, "/base64", project.cluster.pid()).await;
    settle(&project.cluster).await;
    for (what, path) in [
        ("sign RS256", "/rs256"),
        ("`Buffer` to base64, 1 MiB", "/base64"),
        ("SHA-256, 1 MiB", "/sha256"),
        ("bcryptjs, cost 10", "/bcrypt/10"),
        ("scrypt, with the defaults of Node.js", "/scrypt/16384"),
        ("PBKDF2, 100,000 iterations", "/pbkdf2/100000"),
    ] {
        let theirs = cpu_millis(&workerd, path, peer.pid()).await;
        let ours = cpu_millis(&naru, path, project.cluster.pid()).await;
        let ratio = format!("{:.1}", ours / theirs);
        table.row(&[what.into(), format!("{theirs:.1} ms"), format!("{ours:.1} ms"), ratio, "≤ 3".into()]);
    }
    table
}

/// The CPU time of a process and its children for each request of one connection, in the second of two runs.
async fn cpu_millis(site: &Site, path: &str, pid: u32) -> f64 {
    let run = async || {
        let (before, began, mut count) = (cpu_seconds(pid), Instant::now(), 0.0);
        while began.elapsed().as_secs() < LOAD_SECONDS {
            site.get(path).await;
            count += 1.0;
        }
        (cpu_seconds(pid) - before) * 1000.0 / count
    };
    run().await;
    run().await
}

fn requests(cluster: &Cluster, url: &reqwest::Url, table: &mut Table) {
    // Not every resolver knows the names under `.localhost`.
    let gateway = format!("http://127.0.0.1:{}/", url.port_or_known_default().expect("a port"));
    for (connections, what) in [(1, "one connection"), (16, "16 connections")] {
        wrk(&gateway, url.host_str(), connections, 1); // Creates the instances.
        let mut micros = Samples::default();
        for _ in 0..RUNS {
            let (before, began) = (total_cpu_seconds(cluster), Instant::now());
            let [per_second, ..] = wrk(&gateway, url.host_str(), connections, LOAD_SECONDS);
            let count = per_second * began.elapsed().as_secs_f64();
            micros.push((total_cpu_seconds(cluster) - before) * 1e6 / count);
        }
        let what = format!("Hono's hello at its URL, with {what}: CPU time a request");
        table.row(&[what, format!("{:.0} µs", micros.median()), "≤ 800 µs".into()]);
    }
}

async fn second_version(project: &JavaScriptProject, table: &mut Table) {
    let cluster = &project.cluster;
    settle(cluster).await;
    project.edit(ENTRY, "Hello 1", "Hello 2");
    let (cpu_before, disk_before) = (total_cpu_seconds(cluster), disk_kib(cluster));
    let site = project.deploy(&[]);
    wait_for_body(&site, "Hello 2").await;
    settle(cluster).await;
    let cpu = format!("{:.0} ms", (total_cpu_seconds(cluster) - cpu_before) * 1000.0);
    let disk = format!("{:.0} KiB", disk_kib(cluster) - disk_before);
    table.row(&["a second version: CPU time in the cluster", &cpu, "≤ 2 s"]);
    table.row(&["a second version: growth of the data directory", &disk, "no copy of the interpreter"]);
}

async fn saves(project: &JavaScriptProject, table: &mut Table) {
    let mut dev = Foreground::start(&mut project.command(&["dev", "--port", "0"]));
    let site = Site::at(&format!("http://{}", dev.address().await));
    let mut times = Vec::new();
    for _ in 0..RUNS {
        settle(&project.cluster).await;
        let old = site.get("/").await;
        let new = format!("{old}!");
        let began = Instant::now();
        project.edit(ENTRY, &old, &new);
        wait_for_body(&site, &new).await;
        times.push(began.elapsed());
    }
    assert_eq!(dev.stop(), Some(0), "{}", dev.output());
    let median = format!("{:.0} ms", Samples::of_millis(times).median());
    table.row(&["`naru dev`, from a save to the new response", &median, "≤ 5 s"]);
}

async fn first_requests(project: &JavaScriptProject, table: &mut Table) {
    let cluster = &project.cluster;
    let dir = cluster.temp_dir().join("flask");
    fs::create_dir(&dir).expect("a directory");
    copy_into(&checkout("tests/projects/flask"), &dir);
    let deploy_flask = |flag: &str| {
        let mut command = project.command(&["deploy", "--timeout=8m", "--env", "SECRET_KEY=bench", flag]);
        command.current_dir(&dir).env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", tool("wheels"));
        finish(&mut command).ok()
    };
    // The application stays loaded until the node has optimised its interpreter.
    Site::at(&deploy_flask("--idle-timeout=1h")).get("/").await;
    settle(cluster).await;

    let hello = project.deploy(&[IDLE_TIMEOUT]);
    project.write(ENTRY, &large_source());
    let large = project.deploy(&["--name=large", IDLE_TIMEOUT]);
    let mut applications = [
        ("Hono", "≤ 150 ms", hello.url.to_string(), Vec::new()),
        ("a bundle of 3 MB", "≤ 100 ms", large.url.to_string(), Vec::new()),
        ("Flask", "", deploy_flask(IDLE_TIMEOUT), Vec::new()),
    ];
    for _ in 0..RUNS {
        sleep(IDLE_PAUSE).await;
        for (_, _, url, times) in &mut applications {
            let site = Site::at(url);
            let began = Instant::now();
            site.get("/").await;
            times.push(began.elapsed());
        }
    }
    for (framework, goal, _, times) in applications {
        let median = format!("{:.0} ms", Samples::of_millis(times).median());
        table.row(&[format!("first request to {framework} after idling"), median, goal.into()]);
    }
}

/// Polls at a fixed interval, because a back-off would add to the measured time.
async fn wait_for_body(site: &Site, body: &str) {
    let began = Instant::now();
    while site.get("/").await != body {
        assert!(began.elapsed() < DEADLINE, "{} does not respond with {body:?}", site.url);
        sleep(Duration::from_millis(20)).await;
    }
}

/// About 3 MB of functions, none of which the bundler can remove.
fn large_source() -> String {
    let handler = |number| {
        format!(
            "(rows) => rows.filter((row) => row.id > {number}).map((row) => ({{ ...row, page: {number} }}))"
        )
    };
    let handlers = (0..32_000).map(handler).collect::<Vec<_>>().join(",\n");
    format!("const all = [{handlers}];\nexport default {{ fetch: () => Response.json(all.length) }};")
}

fn disk_kib(cluster: &Cluster) -> f64 {
    // `du` fails if a file vanishes meanwhile, but still prints the sum.
    let output = finish(Command::new("du").arg("-sk").arg(cluster.data_dir())).stdout;
    output.split_whitespace().next().and_then(|size| size.parse().ok()).expect("a size")
}
