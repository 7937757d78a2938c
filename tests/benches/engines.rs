//! JavaScript's two engines, beside workerd alone: the CPU time of a request, and the first request after idling.
//!
//! Needs root.
//!
//! On workerd, each request also passes the gateway and Naru's own Worker. Each call of a store is an HTTP request to the sidecar,
//! which runs in the interpreter.

use std::{
    fs,
    os::unix::fs::symlink,
    time::{Duration, Instant},
};

use naru_tests::{
    Cluster,
    bench::{Peer, Samples, Table, cpu_seconds, report, settle, wrk},
    checkout, eventually, finish,
    javascript::{LIBRARIES, Site, cache_home, copy_into, fetch_workerd},
    linux::{LinuxCluster, image, push},
    naru_command, tool,
};

const RUNS: usize = 3;
const LOAD_SECONDS: u64 = 4;
const CONNECTIONS: usize = 4;
const WAKES: usize = 5;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    fetch_workerd();
    let linux = LinuxCluster::start().await;
    let cluster = &linux.cluster;
    push(&["curl"]);
    let dir = cluster.temp_dir().join("engines");
    fs::create_dir(&dir).expect("a directory");
    copy_into(&checkout("tests/projects/engines"), &dir);
    symlink(tool(LIBRARIES), dir.join("node_modules")).expect("a link");
    let deploy = |engine: &str, idle_timeout: &str| {
        let base =
            if engine == "workerd" { format!("build.base = '{}'", image("curl")) } else { String::new() };
        fs::write(dir.join("naru.toml"), format!("engine = '{engine}'\n{base}")).expect("a file");
        let mut command = naru_command();
        command.args(["deploy", "--timeout=8m", "--name", engine, "--idle-timeout", idle_timeout]);
        command.current_dir(&dir).envs([cache_home()]).env("KUBECONFIG", cluster.kubeconfig());
        Site::at(&finish(&mut command).ok())
    };
    let sites = ["interpreter", "workerd"].map(|engine| deploy(engine, "1h"));
    let peer = Peer::workerd(&dir.join("src/index.js"));
    let alone = Site::at(&peer.url());
    // The node optimises the interpreter once it has been used.
    micros(&sites[0], "/react", cluster.pid());
    settle(cluster).await;

    let mut table = Table::new(&["what", "interpreter", "workerd", "workerd alone", "goal for workerd"]);
    for (what, path, has_peer, goal) in [
        ("one line of text", "/", true, ""),
        ("a React page with 200 rows", "/react", true, "≤ 1.3 × workerd alone"),
        ("a row from D1", "/row", false, "≤ 1.5 × the interpreter"),
    ] {
        let [interpreter, workerd] = sites.each_ref().map(|site| micros(site, path, cluster.pid()));
        let alone = if has_peer { micros(&alone, path, peer.pid()) } else { String::new() };
        table.row(&[format!("{what}: CPU time"), interpreter, workerd, alone, goal.into()]);
    }
    let mut row = vec!["the first request after idling".to_owned()];
    for engine in ["interpreter", "workerd"] {
        row.push(wake(cluster, engine, &deploy(engine, "2s")).await);
    }
    table.row(&[row, vec![String::new(), "≤ 300 ms".into()]].concat());
    report("engines", "make bench PARTS=engines", &table);
}

/// The CPU time of a process and its children for each request.
fn micros(site: &Site, path: &str, pid: u32) -> String {
    // Not every resolver knows the names under `.localhost`.
    let url = format!("http://127.0.0.1:{}{path}", site.url.port_or_known_default().expect("a port"));
    let run = || {
        let (before, began) = (cpu_seconds(pid), Instant::now());
        let [per_second, ..] = wrk(&url, site.url.host_str(), CONNECTIONS, LOAD_SECONDS);
        (cpu_seconds(pid) - before) * 1e6 / (per_second * began.elapsed().as_secs_f64())
    };
    run(); // Lets V8 compile.
    let mut micros = Samples::default();
    for _ in 0..RUNS {
        micros.push(run());
    }
    format!("{:.0} µs", micros.median())
}

/// The time of a request to an application that has no pod, or is idle in place.
async fn wake(cluster: &Cluster, engine: &str, site: &Site) -> String {
    let mut times = Vec::new();
    for _ in 0..WAKES {
        tokio::time::sleep(Duration::from_secs(15)).await;
        eventually("workerd has no pod", async || {
            let pods = cluster.kubectl().run(&["get", "pods", "-o", "name"]).ok();
            if engine == "workerd" && pods.contains("pod/workerd-") { Err(pods) } else { Ok(()) }
        })
        .await;
        let began = Instant::now();
        site.get("/").await;
        times.push(began.elapsed());
    }
    format!("{:.0} ms", Samples::of_millis(times).median())
}
