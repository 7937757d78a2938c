//! The cluster's key-value store beside Redis with `appendfsync always`, through the same guest.
//!
//! Each request opens the store and reads or writes one value. With `--quick`, the run is short and only prints.

use std::time::Duration;

use naru_tests::{
    api::Api,
    applications::{Fixture, Guest, Pod, Redis},
    bench::{LoadFigures, Samples, Table, private_mib, report},
    members::{CONFIG_MAPS, config_map},
};

/// The labels of the cluster's store and of Redis.
const LABELS: [&str; 2] = ["default", "redis"];
const CONNECTIONS: usize = 64;
const VALUE_BYTES: usize = 1000;
const BATCH_KEYS: usize = 100;

struct Bench {
    fixture: Fixture,
    redis: Redis,
    guest: Guest,
    api: Api,
    keys: usize,
    rounds: usize,
    /// The length of each load, and the time that allocators get to return memory.
    duration: Duration,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let is_quick = std::env::args().any(|arg| arg == "--quick");
    let bench = Bench::start(is_quick).await;
    let mut table = Table::new(&["what", "cluster's store", "Redis", "× Redis", "target"]);
    bench.fill(&mut table).await;
    bench.compare("reads", "get | KEY", "≥ 0.7 ×", &mut table).await;
    bench.compare("writes", &format!("set | KEY | @{VALUE_BYTES}"), "≥ 1 ×", &mut table).await;
    if is_quick {
        println!("{table}");
    } else {
        report("keyvalue", "make bench PARTS=keyvalue", &table);
    }
}

impl Bench {
    async fn start(is_quick: bool) -> Self {
        let redis = Redis::start(&["--appendonly", "yes", "--appendfsync", "always"]).await;
        let fixture = Fixture::start(&["spin7"]).await;
        fixture.apply(&redis.service("redis"));
        let config = "[key_value_store.redis]\ntype = 'redis'\nurl = 'redis://redis:6379'\n";
        let guest = fixture.run(Pod::new("guest", "spin7:v1").runtime_config(config)).await;
        guest.eventually("kv | redis | get | 0", "none").await;
        let api = fixture.api().await;
        api.post(CONFIG_MAPS, &config_map("probe")).await.expect(201);
        let (keys, rounds, seconds) = if is_quick { (1000, 1, 2) } else { (40_000, 3, 10) };
        Self { fixture, redis, guest, api, keys, rounds, duration: Duration::from_secs(seconds) }
    }

    /// Writes all keys, and measures the servers' growth.
    async fn fill(&self, table: &mut Table) {
        let unused = self.memory_mib().await;
        let growth = |now: [f64; 2]| [now[0] - unused[0], now[1] - unused[1]];
        self.guest.check(&[("kv | default | set | 0 | 0", "ok"), ("kv | redis | set | 0 | 0", "ok")]).await;
        let [ours, peer] = growth(self.memory_mib().await).map(|mib| format!("{mib:.1}"));
        table.row(&["memory that the first write adds, MiB", &ours, &peer, "", ""]);
        for first in (0..self.keys).step_by(BATCH_KEYS) {
            let pairs: Vec<_> =
                (first..first + BATCH_KEYS).map(|key| format!("{key} | @{VALUE_BYTES}")).collect();
            for label in LABELS {
                let script = format!("wasi-kv | {label} | set-many | {}", pairs.join(" | "));
                assert_eq!(self.guest.call(&script).await, "ok");
            }
        }
        let data_mib = (self.keys * VALUE_BYTES) as f64 / f64::from(1 << 20);
        let what = format!("memory for {} values of 1 kB, × their size", self.keys);
        row(table, &what, growth(self.memory_mib().await).map(|mib| mib / data_mib), 2, "≤ 2");
    }

    /// The memory of the control plane's process, and of Redis.
    async fn memory_mib(&self) -> [f64; 2] {
        tokio::time::sleep(2 * self.duration).await;
        let info = self.redis.cli(&["info", "server"]);
        let pid = info.lines().find_map(|line| line.strip_prefix("process_id:")?.parse().ok());
        [self.fixture.cluster.pid(), pid.expect("Redis reports its pid")].map(private_mib)
    }

    /// Loads both stores in turn, since the host's speed drifts, and adds the medians.
    async fn compare(&self, name: &str, operation: &str, target: &str, table: &mut Table) {
        let mut results = LABELS.map(|_| LoadFigures::default());
        for _ in 0..self.rounds {
            for (label, measurements) in LABELS.iter().zip(&mut results) {
                self.load(&format!("kv | {label} | {operation}"), measurements).await;
            }
        }
        let medians =
            |select: fn(&LoadFigures) -> &Samples| results.each_ref().map(|result| select(result).median());
        row(table, &format!("{name} per second"), medians(|result| &result.per_second), 0, target);
        row(table, "… their p99, ms", medians(|result| &result.p99), 2, "");
        row(table, "… p99 of API writes meanwhile, ms", medians(|result| &result.api_p99), 2, "≤ 2 ×");
    }

    /// Sends `command` with random keys in place of `KEY`, and writes to the API meanwhile.
    async fn load(&self, command: &str, measurements: &mut LoadFigures) {
        let command = command.replace("KEY", &format!("' .. math.random(0, {}) .. '", self.keys - 1));
        // The guest reports errors with status 200.
        let script = format!(
            "function request() return wrk.format('GET', '/', {{['x-script'] = '{command}'}}) end
             function response(_, _, body)
               if body ~= 'ok' and #body ~= {VALUE_BYTES} then print(body) os.exit(1) end
             end"
        );
        let (url, seconds) = (format!("http://{}/", self.guest.address), self.duration.as_secs());
        measurements.measure(&self.api, url, script, CONNECTIONS, seconds).await;
    }
}

fn row(table: &mut Table, what: &str, [ours, peer]: [f64; 2], decimals: usize, target: &str) {
    let ratio = format!("{:.2}", ours / peer);
    table.row(&[what, &format!("{ours:.decimals$}"), &format!("{peer:.decimals$}"), &ratio, target]);
}
