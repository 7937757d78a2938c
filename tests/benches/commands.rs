//! Times each binding and each command once with few items, and once with ten times as many.
//!
//! Each size has its own cluster, so that the commands for a whole cluster see only its data.

use std::time::Instant;

use futures::{StreamExt as _, stream};
use naru_tests::{
    bench::{Table, report, settle},
    javascript::{JavaScriptProject, Site},
};

const SIZES: [usize; 2] = [500, 5000];
/// The commands find this many keys for each item.
const KEYS_PER_ITEM: usize = 20;
const KEYS_PER_REQUEST: usize = 500;
const WRITERS: usize = 8;

/// The paths of `tests/projects/bindings`. Later ones read what earlier ones have written.
const CALLS: [&str; 12] = [
    "KV.put",
    "KV.get",
    "KV.list",
    "DB.run",
    "DB.batch",
    "DB.first",
    "BUCKET.put",
    "BUCKET.get",
    "BUCKET.list",
    "JOBS.send",
    "JOBS.sendBatch",
    "console.log",
];
/// Each command, with the arguments that its row leaves out.
const COMMANDS: [(&str, &[&str]); 24] = [
    ("kv ls", &[]),
    ("kv get", &["key-1"]),
    ("kv put", &["key-1", "value"]),
    ("kv export", &["keys.resp"]),
    ("db sql", &["SELECT * FROM notes"]),
    ("db export", &["notes.db"]),
    ("db history", &[]),
    ("db import", &["notes.db"]),
    ("blob export", &["blobs"]),
    ("queue ls", &[]),
    ("logs", &["--since", "1h"]),
    ("status", &[]),
    ("history", &[]),
    ("env set", &["COLOR=green"]),
    ("secret set", &["TOKEN=secret"]),
    ("rollback", &[]),
    ("restart", &[]),
    ("snapshot save", &["all.snapshot"]),
    ("snapshot restore --app", &["bindings", "all.snapshot", "--yes"]),
    ("snapshot restore --data-dir", &["restored", "all.snapshot"]),
    ("queue purge", &["jobs", "--yes"]),
    ("stop", &[]),
    ("start", &[]),
    ("delete --data", &["bindings", "--yes"]),
];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (small, large) = (measure(SIZES[0]).await, measure(SIZES[1]).await);
    let [few, many] = SIZES.map(|size| format!("{size} items"));
    let mut table = Table::new(&["what", &few, &many]);
    for ((what, small), (_, large)) in small.into_iter().zip(large) {
        table.row(&[what, format!("{small} ms"), format!("{large} ms")]);
    }
    report("commands", "make bench PARTS=commands", &table);
}

/// The milliseconds of each call and command.
async fn measure(items: usize) -> Vec<(String, u128)> {
    let project = JavaScriptProject::start("bindings");
    let site = project.deploy(&["--idle-timeout=1h"]);
    project.naru(&["db", "sql", "CREATE TABLE notes (id INTEGER PRIMARY KEY, text)"]).ok();
    // The node optimises the interpreter once it has been used.
    for _ in 0..20 {
        call(&site, "KV.get", 0, 500).await;
    }
    settle(&project.cluster).await;
    let mut times = Vec::new();
    let mut record = |what: String, began: Instant| {
        eprintln!("{items} items: {what}: {:?}", began.elapsed());
        times.push((what, began.elapsed().as_millis()));
    };
    for name in CALLS {
        let began = Instant::now();
        call(&site, name, 0, items).await;
        record(format!("`{name}`"), began);
    }
    let starts = stream::iter((items..items * KEYS_PER_ITEM).step_by(KEYS_PER_REQUEST));
    starts.for_each_concurrent(WRITERS, |from| call(&site, "KV.put", from, from + KEYS_PER_REQUEST)).await;
    for (command, arguments) in COMMANDS {
        let words: Vec<_> = command.split(' ').chain(arguments.iter().copied()).collect();
        let began = Instant::now();
        project.naru(&words).ok();
        record(format!("`naru {command}`"), began);
    }
    times
}

async fn call(site: &Site, name: &str, from: usize, to: usize) {
    site.get(&format!("/{name}?from={from}&to={to}")).await;
}
