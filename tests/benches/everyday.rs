//! Everyday work with data and files, beside the plain program that does the same. Arguments choose parts by their names.

use std::{
    fmt::Write as _,
    fs::{self, File},
    path::Path,
    process::{Command, Stdio},
    time::Instant,
};

use bytes::Bytes;
use naru_tests::{
    bench::{Peer, Samples, Table, cpu_seconds, report, settle, update_chart},
    finish,
    javascript::{JavaScriptProject, Site},
    tool,
};
use rand::{Rng as _, RngExt as _, SeedableRng as _, rngs::StdRng};
use reqwest::Method;
use serde_json::json;

/// Each figure is the median of this many rounds, in which Naru and its peer take turns.
const ROUNDS: usize = 3;
const ROUND_SECONDS: f64 = 2.0;
const ROWS: usize = 300_000;
const FILES: usize = 5000;
const LARGE_BYTES: usize = 10_000_000;
const SCAN: &str = "SELECT count(*), sum(price) FROM orders WHERE note LIKE '%77%'";

struct Bench {
    project: JavaScriptProject,
    table: Table,
    random: StdRng,
}

/// A request to Naru's application or to a peer.
struct Call<'a> {
    method: Method,
    path: &'a str,
    body: Bytes,
}

#[derive(Clone, Copy)]
enum Cost {
    Time,
    /// That of all the server's processes.
    Cpu,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let parts: Vec<_> = std::env::args().skip(1).filter(|argument| !argument.starts_with('-')).collect();
    let wants = |part: &str| parts.is_empty() || parts.iter().any(|wanted| wanted == part);
    let mut bench = Bench {
        project: JavaScriptProject::start("everyday"),
        table: Table::new(&["what", "peer", "Naru", "the peer", "× its cost", "goal"]),
        random: StdRng::seed_from_u64(1),
    };
    let worker = bench.deploy("worker");
    if wants("sql") {
        bench.sql(&worker).await;
    }
    if wants("javascript") {
        bench.javascript(&worker).await;
    }
    if wants("files") {
        bench.files(&worker).await;
    }
    if parts.is_empty() {
        report("everyday", "make bench PARTS=everyday", &bench.table);
        update_chart();
    } else {
        println!("{}", bench.table);
    }
}

impl Bench {
    async fn sql(&mut self, worker: &Site) {
        let flask = self.deploy("flask");
        let dir = self.project.dir.clone();
        let (dump, file) = (dir.join("dump.sql"), dir.join("shop.db"));
        fs::write(&dump, self.dump()).expect("a file");
        let naru = |application: &str| self.project.command(&["db", "sql", "--app", application]);
        let sqlite = || {
            let mut command = Command::new("sqlite3");
            command.arg(&file);
            command
        };
        let load = |mut command: Command| millis(command.stdin(File::open(&dump).expect("the dump")));
        let loads = take_turns(|| [load(naru("flask")), load(sqlite())]);
        load(naru("worker"));
        let scans = take_turns(|| [naru("flask"), sqlite()].map(|mut command| millis(command.arg(SCAN))));
        self.row("loading an SQL dump of 300,000 rows", "`sqlite3`", &loads, "2");
        self.row("a scan of that table by `naru db sql`", "`sqlite3`", &scans, "1.3");

        let peer = Peer::gunicorn(&dir.join("flask"), &dir);
        for (what, site, path, goal) in [
            ("that scan in a handler", &flask, "/scan", "1.3"),
            ("1,000 rows from D1 as JSON", worker, "/rows", "2"),
            ("Flask: one line", &flask, "/", "1.2"),
            ("Flask: a template of 200 rows", &flask, "/template", "2"),
        ] {
            let costs = self.compare(site, &peer, &Call::get(path), Cost::Time).await;
            self.row(what, "gunicorn", &costs, goal);
        }
    }

    async fn javascript(&mut self, worker: &Site) {
        let peer = Peer::node(&self.project.dir.join("node.mjs"));
        let order = |id| json!({ "id": id, "name": format!("tea and cake {id}"), "price": 4.25, "count": 3, "tags": ["new", "gift"] });
        let body = json!(Vec::from_iter((0..1200).map(order))).to_string().into();
        for (what, call) in [
            ("JavaScript: 100 kB of JSON in and out", Call { method: Method::POST, path: "/json", body }),
            ("JavaScript: 1,000 lines of log", Call::get("/log")),
        ] {
            let costs = self.compare(worker, &peer, &call, Cost::Time).await;
            self.row(what, "Node.js", &costs, "3");
        }
    }

    async fn files(&mut self, worker: &Site) {
        let mut large = vec![0; LARGE_BYTES];
        self.random.fill_bytes(&mut large);
        let peer = Peer::nginx_files();
        let put = Call { method: Method::PUT, path: "/blob", body: large.clone().into() };
        let costs = self.compare(worker, &peer, &put, Cost::Time).await;
        self.row("writing a blob of 10 MB", "nginx, and `sync`", &costs, "2");
        let costs = self.compare(worker, &peer, &Call::get("/blob"), Cost::Time).await;
        self.row("reading it", "nginx", &costs, "1.5");

        self.project.write("large/index.html", "");
        fs::write(self.project.dir.join("large/blob"), large).expect("a file");
        let costs = self.compare(&self.deploy("large"), &peer, &Call::get("/blob"), Cost::Cpu).await;
        self.row("a static file of 10 MB: CPU time", "nginx", &costs, "1.3");

        let mut costs = [Samples::default(), Samples::default()];
        for round in 0..ROUNDS {
            let site = format!("site{round}");
            for number in 0..FILES {
                let words = (0..500).map(|_| format!("word{} ", self.random.random_range(0..5000)));
                self.project
                    .write(&format!("{site}/{}/{number}.html", number % 50), &words.collect::<String>());
            }
            for (samples, text) in costs.iter_mut().rev().zip(["first", "second"]) {
                self.project.write(&format!("{site}/index.html"), text);
                samples.push(millis(&mut self.project.command(&["deploy", &site])));
            }
        }
        self.row("deploying 5,000 files again, with one changed", "the first deployment", &costs, "0.2");
    }

    fn deploy(&self, dir: &str) -> Site {
        let mut command = self.project.command(&["deploy", dir, "--timeout=8m", "--idle-timeout=1h"]);
        command.env("PIP_NO_INDEX", "1").env("PIP_FIND_LINKS", tool("wheels"));
        Site::at(&finish(&mut command).ok())
    }

    /// As `sqlite3 .dump` writes it, but it can be loaded again.
    fn dump(&mut self) -> String {
        let mut text = "BEGIN TRANSACTION;\nDROP TABLE IF EXISTS orders;\n\
            CREATE TABLE orders (id INTEGER PRIMARY KEY, customer TEXT, price REAL, note TEXT);\n"
            .to_owned();
        for id in 0..ROWS {
            let [customer, cents, note] = [(); 3].map(|()| self.random.random::<u32>());
            let price = f64::from(cents % 100_000) / 100.0;
            let _ = writeln!(
                text,
                "INSERT INTO orders VALUES({id},'customer{customer}@example.com',{price},'leave parcel {note} at the door');"
            );
        }
        text + "COMMIT;\n"
    }

    /// The milliseconds of one client's request, for Naru and for the peer.
    async fn compare(&self, site: &Site, peer: &Peer, call: &Call<'_>, cost: Cost) -> [Samples; 2] {
        let pid = self.project.cluster.pid();
        // The node optimises an interpreter once it has been used.
        call.repeat(site, None, cost, pid).await;
        settle(&self.project.cluster).await;
        let (theirs, mut costs) = (Site::at(&peer.url()), [Samples::default(), Samples::default()]);
        let written = (call.method == Method::PUT).then(|| peer.dir().join("blob"));
        for _ in 0..ROUNDS {
            costs[0].push(call.repeat(site, None, cost, pid).await);
            costs[1].push(call.repeat(&theirs, written.as_deref(), cost, peer.pid()).await);
        }
        costs
    }

    fn row(&mut self, what: &str, peer: &str, costs: &[Samples; 2], goal: &str) {
        let [ours, theirs] = costs.each_ref().map(Samples::median);
        let text = |millis: f64| format!("{millis:.*} ms", if millis < 10.0 { 2 } else { 0 });
        let ratio = format!("{:.1}", ours / theirs);
        self.table.row(&[what.into(), peer.into(), text(ours), text(theirs), ratio, format!("≤ {goal}")]);
    }
}

impl<'a> Call<'a> {
    fn get(path: &'a str) -> Self {
        Self { method: Method::GET, path, body: Bytes::new() }
    }

    /// Sends it for one round, and returns the milliseconds of each. The file `written` is flushed after each response.
    async fn repeat(&self, site: &Site, written: Option<&Path>, cost: Cost, pid: u32) -> f64 {
        let (cpu_before, began, mut count) = (cpu_seconds(pid), Instant::now(), 0.0);
        while began.elapsed().as_secs_f64() < ROUND_SECONDS {
            let response = site.request(self.method.clone(), self.path).body(self.body.clone()).send().await;
            let mut response = response.and_then(|response| response.error_for_status()).expect("a response");
            while response.chunk().await.expect("a body").is_some() {}
            if let Some(file) = written {
                File::open(file).and_then(|file| file.sync_all()).expect("the file is flushed");
            }
            count += 1.0;
        }
        let seconds = match cost {
            Cost::Time => began.elapsed().as_secs_f64(),
            Cost::Cpu => cpu_seconds(pid) - cpu_before,
        };
        seconds * 1000.0 / count
    }
}

fn take_turns(round: impl Fn() -> [f64; 2]) -> [Samples; 2] {
    let mut costs = [Samples::default(), Samples::default()];
    for _ in 0..ROUNDS {
        costs.iter_mut().zip(round()).for_each(|(samples, millis)| samples.push(millis));
    }
    costs
}

/// The time of a command, which must succeed.
fn millis(command: &mut Command) -> f64 {
    let began = Instant::now();
    let output = command.stdout(Stdio::null()).output().expect("the command starts");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    began.elapsed().as_secs_f64() * 1000.0
}
