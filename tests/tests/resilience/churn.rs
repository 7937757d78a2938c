//! Deploys and deletes applications with ever new names and files on three hosts. Memory and disk must level off.
//!
//! The test runs for two hours, or for `NARU_CHURN_SECONDS`. It prints one row of measurements a minute. At the end, it compares the
//! medians of the last two periods. It skips the quantities that a short run leaves no time to settle, and says so.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    time::{Duration, Instant},
};

use naru_tests::{
    applications::Guest,
    bench::Samples,
    eventually, guest,
    hosts::{Host, Network},
    members::{NAMES, leader},
};

const MIB: f64 = 1024.0 * 1024.0;
/// The interval between applications. It is fixed, because the level of most quantities depends on it.
const PACE: Duration = Duration::from_secs(8);
/// The length of each of the two periods that are compared, in minutes.
const PERIOD_MINUTES: u64 = 20;
/// Events are deleted after an hour, and their deletions stay in the watch history for five minutes.
const EVENTS_SETTLE_MINUTES: u64 = 70;
/// Unused images are deleted after ten minutes, and their compiled code with them.
const IMAGES_SETTLE_MINUTES: u64 = 15;
/// The share by which any quantity may grow from one period to the next.
const NOISE: f64 = 0.05;

/// Uses a database, a key-value store and a secret.
const SCRIPT: &str = "sqlite | open | default\nsqlite | query | CREATE TABLE IF NOT EXISTS notes (text)\n\
                      kv | default | set | cart | full\nenv | TOKEN";

/// A column of the table. Its value is the sum over all hosts.
struct Quantity {
    name: &'static str,
    measure: fn(&Host) -> f64,
    /// The minute until which it may grow.
    settles_at: u64,
    /// The growth from one period to the next that passes, if it exceeds [`NOISE`].
    tolerance: f64,
}

const QUANTITIES: [Quantity; 11] = [
    Quantity::new("servers MiB", |host| memory_mib(host, "server"), EVENTS_SETTLE_MINUTES, 8.0),
    // Agents remember events as long as these exist, so that they can count repetitions.
    Quantity::new("agents MiB", |host| memory_mib(host, "node"), EVENTS_SETTLE_MINUTES, 4.0),
    // Runtimes keep the requests and logs of a deleted application for a day, within a fixed budget.
    Quantity::new("runtimes MiB", |host| memory_mib(host, "runtime"), IMAGES_SETTLE_MINUTES, 6.0),
    Quantity::new("workers MiB", |host| memory_mib(host, "worker"), IMAGES_SETTLE_MINUTES, 6.0),
    Quantity::new("descriptors", descriptors, IMAGES_SETTLE_MINUTES, 30.0),
    Quantity::new("events", |host| objects(host, true), EVENTS_SETTLE_MINUTES, 1500.0),
    Quantity::new("objects", |host| objects(host, false), IMAGES_SETTLE_MINUTES, 30.0),
    // Raft logs and checkpoints are compacted at fixed sizes, so they rise and fall in cycles of up to several hours.
    Quantity::new("stores MiB", |host| disk_usage(host, &[STORES]).mib, EVENTS_SETTLE_MINUTES, 96.0),
    Quantity::new("images MiB", |host| disk_usage(host, &IMAGES).mib, IMAGES_SETTLE_MINUTES, 64.0),
    Quantity::new("other MiB", |host| other_disk_usage(host).mib, IMAGES_SETTLE_MINUTES, 1.0),
    Quantity::new("other files", |host| other_disk_usage(host).files, IMAGES_SETTLE_MINUTES, 30.0),
];

/// Directories of a host.
const STORES: &str = "server/server/store";
/// It keeps the lines of deleted applications for a week, within a fixed budget.
const LOG_ARCHIVE: &str = "node/runtime/log-archive";
const COMPILED_CODE: &str = "node/runtime/modules";
const IMAGES: [&str; 3] = ["server/server/images", "node/runtime/images", COMPILED_CODE];

/// The values of [`QUANTITIES`] at one time.
struct Row {
    minute: u64,
    values: [f64; QUANTITIES.len()],
}

#[derive(Default)]
struct DiskUsage {
    mib: f64,
    /// Files and directories.
    files: f64,
}

#[tokio::test]
async fn deploying_and_deleting_levels_off_in_soak() {
    let seconds = std::env::var("NARU_CHURN_SECONDS").map(|text| text.parse::<u64>().expect("a number"));
    let minutes = seconds.unwrap_or(7200).div_ceil(60);
    let mut network = Network::start();
    // A simulated disk keeps deleted files in memory.
    let mut hosts = NAMES.map(|name| network.host_on_real_disk(name));
    start_cluster(&mut hosts).await;
    let (program, dir) = (fs::read(guest("spin7")).unwrap(), tempfile::tempdir().unwrap());
    let file = dir.path().join("app.wasm");

    println!("| minute | applications | terms | {} |", QUANTITIES.map(|quantity| quantity.name).join(" | "));
    println!("|{}", " --- |".repeat(QUANTITIES.len() + 3));
    let (started, mut rows) = (Instant::now(), Vec::<Row>::new());
    let mut pace = tokio::time::interval(PACE);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for number in 0_u32.. {
        pace.tick().await;
        let minute = started.elapsed().as_secs() / 60;
        if rows.last().is_none_or(|row| row.minute < minute) {
            let values = QUANTITIES.map(|quantity| hosts.iter().map(quantity.measure).sum::<f64>());
            let terms: f64 = hosts.iter().map(terms).sum();
            println!(
                "| {minute} | {number} | {terms} | {} |",
                values.map(|value| format!("{value:.0}")).join(" | ")
            );
            rows.push(Row { minute, values });
        }
        if minute >= minutes {
            break;
        }
        // A custom section gives the file another digest.
        fs::write(&file, [&program[..], &[0, 6, 1, b'n'], &number.to_le_bytes()].concat()).unwrap();
        deploy_and_delete(&hosts, &file, number).await;
    }

    // Hosts share their compiled code with later tests, which need none of this.
    for host in &hosts {
        let _ = fs::remove_dir_all(host.dir().join(COMPILED_CODE));
    }
    let growing = growing(&rows, minutes);
    assert!(growing.is_empty(), "these do not level off: {}", growing.join("; "));
}

/// The number of times that a member has become the leader. Its first terms add a step to its memory, which looks like growth.
fn terms(host: &Host) -> f64 {
    let metrics = host.kubectl().run(&["get", "--raw", "/metrics"]).ok();
    let count = metrics.lines().find_map(|line| line.strip_prefix("naru_leader_terms_total "));
    count.expect("every member has this counter").parse().expect("a number")
}

async fn start_cluster(hosts: &mut [Host; 3]) {
    let [first, others @ ..] = &mut *hosts;
    first.serve(&[]).await;
    let (member_token, node_token) = (first.token("member"), first.token("node"));
    for host in others {
        host.join_as_member(&first.url(), &member_token).await;
    }
    leader(&hosts[0], 3).await;
    for host in &mut *hosts {
        host.join_as_node(&host.url(), &node_token);
    }
    super::several_hosts::nodes_are_ready(&hosts[0].kubectl(), 3).await;
}

async fn deploy_and_delete(hosts: &[Host; 3], file: &Path, number: u32) {
    let (host, name) = (&hosts[number as usize % hosts.len()], format!("app-{number}"));
    let (file, domain, secret) =
        (file.display().to_string(), format!("{name}.test"), format!("TOKEN={name}"));
    host.naru::<&str>(&["deploy", &file, "--name", &name, "--host", &domain, "--secret", &secret]).ok();
    let application = Guest::at(&format!("{}:8800", host.address)).header("host", &domain);
    eventually(&format!("{name} responds"), async || {
        let response = application.try_call(SCRIPT).await?;
        if response == format!("ok\n\nok\n{name}") { Ok(()) } else { Err(response) }
    })
    .await;
    host.naru::<&str>(&["delete", &name, "--data", "--yes"]).ok();
}

impl Quantity {
    const fn new(name: &'static str, measure: fn(&Host) -> f64, settles_at: u64, tolerance: f64) -> Self {
        Self { name, measure, settles_at, tolerance }
    }
}

/// Describes each quantity that has grown too much between the last two periods of a run of this many minutes.
fn growing(rows: &[Row], minutes: u64) -> Vec<String> {
    let mut growing = Vec::new();
    for (column, Quantity { name, settles_at, tolerance, .. }) in QUANTITIES.into_iter().enumerate() {
        let needed = settles_at + 2 * PERIOD_MINUTES;
        if minutes < needed {
            println!("{name}: not checked, since that takes {needed} minutes");
            continue;
        }
        let median_until = |end: u64| {
            let mut samples = Samples::default();
            for row in rows.iter().filter(|row| row.minute > end - PERIOD_MINUTES && row.minute <= end) {
                samples.push(row.values[column]);
            }
            samples.median()
        };
        let (before, after) = (median_until(minutes - PERIOD_MINUTES), median_until(minutes));
        assert!(before > 0.0, "{name} was not measured");
        let change = format!("{name}: from {before:.1} to {after:.1}");
        println!("{change}");
        if after - before > tolerance.max(NOISE * before) {
            growing.push(change);
        }
    }
    growing
}

/// The anonymous memory of a host's processes with this subcommand.
fn memory_mib(host: &Host, role: &str) -> f64 {
    let kib = |pid: u32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
        line.split_whitespace().next()?.parse::<f64>().ok()
    };
    let has_role = |arguments: &[String]| arguments.get(1).is_some_and(|first| first == role);
    let processes = host.processes().into_iter().filter(|(_, arguments)| has_role(arguments));
    processes.filter_map(|(pid, _)| kib(pid)).sum::<f64>() / 1024.0
}

fn descriptors(host: &Host) -> f64 {
    let dirs = host.processes().into_iter().flat_map(|(pid, _)| fs::read_dir(format!("/proc/{pid}/fd")));
    dirs.flatten().count() as f64
}

/// The number of events, or else of all other objects, in a member's store.
fn objects(host: &Host, counts_events: bool) -> f64 {
    let metrics = host.kubectl().run(&["get", "--raw", "/metrics"]).ok();
    let series = metrics.lines().filter_map(|line| line.strip_prefix("apiserver_storage_objects{"));
    let counted = series.filter(|line| line.starts_with("resource=\"events\"") == counts_events);
    counted.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

fn disk_usage(host: &Host, dirs: &[&str]) -> DiskUsage {
    let mut usage = DiskUsage::default();
    for dir in dirs {
        usage.add_tree(&host.dir().join(dir), &|_| false);
    }
    usage
}

/// Everything but stores, images and the log archive, such as the directories and logs of pods.
fn other_disk_usage(host: &Host) -> DiskUsage {
    let is_skipped = |path: &Path| [STORES, LOG_ARCHIVE].iter().chain(&IMAGES).any(|dir| path.ends_with(dir));
    let mut usage = DiskUsage::default();
    usage.add_tree(host.dir(), &is_skipped);
    usage
}

impl DiskUsage {
    /// Files may disappear meanwhile.
    fn add_tree(&mut self, path: &Path, is_skipped: &dyn Fn(&Path) -> bool) {
        let Some(metadata) = path.symlink_metadata().ok().filter(|_| !is_skipped(path)) else { return };
        self.mib += (metadata.blocks() * 512) as f64 / MIB;
        self.files += 1.0;
        if metadata.is_dir() {
            for entry in fs::read_dir(path).into_iter().flatten().flatten() {
                self.add_tree(&entry.path(), is_skipped);
            }
        }
    }
}
