//! HTTP load from `wrk`, with one thread.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use serde_json::json;

use super::{Samples, cpu_seconds};
use crate::{
    api::{Api, MERGE},
    members::CONFIG_MAPS,
};

/// The delay between the API requests whose latency is measured.
const PROBE_DELAY: Duration = Duration::from_millis(5);

/// The results of the runs of one load, with its effect on the API. Latencies are in milliseconds.
#[derive(Default)]
pub struct LoadFigures {
    pub per_second: Samples,
    pub p99: Samples,
    pub api_p99: Samples,
}

impl LoadFigures {
    /// Runs [`wrk_script`], and writes to the ConfigMap `probe` meanwhile.
    pub async fn measure(
        &mut self,
        api: &Api,
        url: String,
        script: String,
        connections: usize,
        seconds: u64,
    ) {
        let wrk = std::thread::spawn(move || wrk_script(&url, &script, connections, seconds));
        let mut latencies = Vec::new();
        while !wrk.is_finished() {
            let (started, patch) = (Instant::now(), json!({"data": {"n": latencies.len().to_string()}}));
            api.patch(&format!("{CONFIG_MAPS}/probe"), MERGE, &patch).await.expect(200);
            latencies.push(started.elapsed());
            tokio::time::sleep(PROBE_DELAY).await;
        }
        let [per_second, _, p99] = wrk.join().expect("all requests succeed");
        self.per_second.push(per_second);
        self.p99.push(p99);
        self.api_p99.push(Samples::of_millis(latencies).quantile(0.99));
    }
}

/// A URL under load, the processes that serve it, and the results of its runs.
#[derive(Debug, Default)]
pub struct Target {
    pub url: String,
    /// The header `Host`, if it is not that of the URL.
    pub host: Option<String>,
    /// The size in bytes of a body to POST. Without it, the requests are GETs.
    pub body_bytes: Option<usize>,
    /// The processes whose CPU time is measured, including their children.
    pub pids: Vec<u32>,
    /// Requests per second, and p50 and p99 in milliseconds.
    pub figures: [Samples; 3],
    /// CPU time per request, in microseconds.
    pub cpu_micros: Samples,
}

impl Target {
    pub const CONNECTIONS: usize = 64;

    pub fn new(url: String, host: Option<&str>, pids: &[u32]) -> Self {
        Self { url, host: host.map(str::to_owned), pids: pids.to_vec(), ..Self::default() }
    }

    /// Applies load, and records the results. Returns the requests per second.
    ///
    /// # Panics
    /// After a socket error or an error status, and if no response arrives.
    pub fn run(&mut self, seconds: u64) -> f64 {
        let before = self.cpu_seconds();
        let summary = self.load(seconds);
        self.cpu_micros.push((self.cpu_seconds() - before) * 1e6 / summary.requests as f64);
        for (samples, figure) in self.figures.iter_mut().zip(summary.figures) {
            samples.push(figure);
        }
        summary.figures[0]
    }

    /// As [`Self::run`], but records nothing.
    pub fn warm_up(&self, seconds: u64) {
        self.load(seconds);
    }

    fn load(&self, seconds: u64) -> Summary {
        let script =
            self.body_bytes.map(|bytes| format!("wrk.method = 'POST'; wrk.body = string.rep('x', {bytes})"));
        let text = run_wrk(&self.url, self.host.as_deref(), script.as_deref(), Self::CONNECTIONS, seconds);
        let summary = Summary::parse(&text);
        assert!(summary.requests > 0 && !summary.has_socket_errors, "requests have failed: {text}");
        summary
    }

    fn cpu_seconds(&self) -> f64 {
        self.pids.iter().copied().map(cpu_seconds).sum()
    }
}

/// The results of one run of `wrk`.
#[derive(Debug, PartialEq)]
struct Summary {
    /// Requests per second, and p50 and p99 in milliseconds.
    figures: [f64; 3],
    requests: u64,
    has_socket_errors: bool,
}

impl Summary {
    fn parse(text: &str) -> Self {
        let value = |key: &str| {
            let line = text.lines().find_map(|line| line.trim().strip_prefix(key));
            line.unwrap_or_else(|| panic!("wrk printed no {key}: {text}")).trim()
        };
        let rate = value("Requests/sec:").parse().expect("a number");
        let requests = text.lines().find_map(|line| line.trim().split_once(" requests in "));
        Self {
            figures: [rate, millis(value("50%")), millis(value("99%"))],
            requests: requests.and_then(|(count, _)| count.parse().ok()).expect("a number of requests"),
            has_socket_errors: text.contains("Socket errors"),
        }
    }
}

/// Requests per second, and p50 and p99 in milliseconds, that `wrk` sees at a URL. An error status is a failure.
pub fn wrk(url: &str, host: Option<&str>, connections: usize, seconds: u64) -> [f64; 3] {
    Summary::parse(&run_wrk(url, host, None, connections, seconds)).figures
}

/// As [`wrk`], with a Lua script that makes the requests.
pub fn wrk_script(url: &str, script: &str, connections: usize, seconds: u64) -> [f64; 3] {
    Summary::parse(&run_wrk(url, None, Some(script), connections, seconds)).figures
}

/// Returns the output of `wrk`.
fn run_wrk(url: &str, host: Option<&str>, script: Option<&str>, connections: usize, seconds: u64) -> String {
    let mut command = Command::new("wrk");
    command.args(["-t1", "--latency", &format!("-c{connections}"), &format!("-d{seconds}s")]);
    if let Some(host) = host {
        command.args(["-H", &format!("Host: {host}")]);
    }
    let file = tempfile::NamedTempFile::new().expect("a temp file");
    if let Some(script) = script {
        std::fs::write(&file, script).expect("the temp file is writable");
        command.arg("-s").arg(file.path());
    }
    let output = command.arg(url).output().expect("wrk starts; `tools/setup.sh bench-quick` installs it");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && !text.contains("Non-2xx"), "{url}: {text}");
    text
}

/// Parses `831.00us`, `5.30ms` or `1.02s` into milliseconds.
fn millis(text: &str) -> f64 {
    let (number, factor) = match text {
        _ if text.ends_with("us") => (&text[..text.len() - 2], 0.001),
        _ if text.ends_with("ms") => (&text[..text.len() - 2], 1.0),
        _ => (text.trim_end_matches('s'), 1000.0),
    };
    number.parse::<f64>().expect("a number") * factor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_rate_latencies_requests_and_socket_errors() {
        let text = "\
Running 2s test @ http://127.0.0.1:8080/
  1 threads and 64 connections
  Thread Stats   Avg      Stdev     Max   +/- Stdev
    Latency     3.10ms    1.20ms   1.60s    70.50%
    Req/Sec    20.10k     1.00k   22.00k    75.00%
  Latency Distribution
     50%    2.50ms
     75%    3.70ms
     90%    4.60ms
     99%    1.50s
  40200 requests in 2.01s, 6.52MB read
Requests/sec:  20000.00
Transfer/sec:      3.24MB
";
        let clean = Summary { figures: [20_000.0, 2.5, 1500.0], requests: 40_200, has_socket_errors: false };
        assert_eq!(Summary::parse(text), clean);
        let failed =
            text.replace("Requests/", "  Socket errors: connect 0, read 3, write 0, timeout 0\nRequests/");
        assert_eq!(Summary::parse(&failed), Summary { has_socket_errors: true, ..clean });
    }
}
