//! Helpers for benchmarks: load, peers, the resource usage of processes, tables, and the pages that contain the tables.

mod chart;
mod load;
mod objects;
mod peer;
mod rollout;
mod simulated_nodes;

pub use chart::update_chart;
pub use load::{LoadFigures, Target, wrk, wrk_script};
pub use objects::create_with_retries;
pub use peer::Peer;
pub use rollout::Rollout;
pub use simulated_nodes::SimulatedNodes;

use std::{
    fmt::{self, Write as _},
    path::PathBuf,
    time::Duration,
};

use crate::{
    Cluster, eventually, eventually_within,
    hosts::{Host, Network},
    members::{NAMES, leader},
};

const PERFORMANCE_PAGE: &str = "docs/reference/performance.md";
const BENCHMARKS_PAGE: &str = "docs/reference/benchmarks.md";

/// Measured values of one quantity.
#[derive(Debug, Clone, Default)]
pub struct Samples(Vec<f64>);

impl Samples {
    pub fn push(&mut self, value: f64) {
        self.0.push(value);
        self.0.sort_by(f64::total_cmp);
    }

    /// The values of durations, in milliseconds.
    pub fn of_millis(durations: impl IntoIterator<Item = Duration>) -> Self {
        let mut values: Vec<f64> =
            durations.into_iter().map(|duration| duration.as_secs_f64() * 1000.0).collect();
        values.sort_by(f64::total_cmp);
        Self(values)
    }

    /// The `q` quantile (0 to 1); 0 if there are no samples.
    pub fn quantile(&self, q: f64) -> f64 {
        let last = self.0.len().saturating_sub(1) as f64;
        self.0.get((last * q).round() as usize).copied().unwrap_or_default()
    }

    pub fn median(&self) -> f64 {
        self.quantile(0.5)
    }

    pub fn min(&self) -> f64 {
        self.quantile(0.0)
    }

    pub fn max(&self) -> f64 {
        self.quantile(1.0)
    }
}

/// Three hosts on the real disk, each with a member and a node that is ready.
pub async fn three_hosts(network: &mut Network) -> [Host; 3] {
    let mut hosts = NAMES.map(|name| network.host_on_real_disk(name));
    hosts[0].serve(&[]).await;
    let (url, member_token, node_token) = (hosts[0].url(), hosts[0].token("member"), hosts[0].token("node"));
    for host in &mut hosts[1..] {
        host.join_as_member(&url, &member_token).await;
    }
    leader(&hosts[0], hosts.len()).await;
    for host in &mut hosts {
        host.join_as_node(&host.url(), &node_token);
    }
    eventually("the nodes are ready", async || {
        let nodes = hosts[0].kubectl().run(&["get", "nodes", "--no-headers"]).stdout;
        if nodes.matches(" Ready ").count() == hosts.len() { Ok(()) } else { Err(nodes) }
    })
    .await;
    hosts
}

/// CPU time that a process and its children have used, in seconds. Children that have exited do not count.
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name in parentheses may have spaces. User and system time are the 12th and 13th field after it, in 1/100 s.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
    let own: f64 = fields.filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / 100.0;
    own + children(pid).into_iter().map(cpu_seconds).sum::<f64>()
}

/// Waits until the cluster uses less than a tenth of a core. It optimises code in the background.
pub async fn settle(cluster: &Cluster) {
    eventually_within(Duration::from_mins(5), "the cluster is quiet", async || {
        let before = total_cpu_seconds(cluster);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let used = total_cpu_seconds(cluster) - before;
        if used < 0.2 { Ok(()) } else { Err(format!("{used:.1} s of CPU time in 2 s")) }
    })
    .await;
}

/// The CPU time of all of the cluster's processes, including those that have exited, such as compilers.
pub fn total_cpu_seconds(cluster: &Cluster) -> f64 {
    let exited_ticks = |pid: u32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        // `cutime` and `cstime` are the 14th and 15th field after the name, in 1/100 s.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(13).take(2);
        fields.filter_map(|field| field.parse::<f64>().ok()).sum::<f64>()
    };
    let pids = descendants(cluster.pid()).into_iter().chain([cluster.pid()]);
    cpu_seconds(cluster.pid()) + pids.map(exited_ticks).sum::<f64>() / 100.0
}

/// A table in Markdown.
#[derive(Debug, Default)]
pub struct Table {
    text: String,
}

impl Table {
    pub fn new(columns: &[&str]) -> Self {
        let mut table = Self::default();
        table.row(columns);
        let _ = writeln!(table.text, "|{}", " --- |".repeat(columns.len()));
        table
    }

    pub fn row<S: AsRef<str>>(&mut self, cells: &[S]) {
        let cells: Vec<&str> = cells.iter().map(AsRef::as_ref).collect();
        let _ = writeln!(self.text, "| {} |", cells.join(" | "));
    }
}

impl fmt::Display for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

/// Prints a section's table and puts it between the marks of that section: in `docs/reference/performance.md` if that page has
/// them, and otherwise in `docs/reference/benchmarks.md`.
pub fn report(section: &str, command: &str, table: &Table) {
    let page = std::fs::read_to_string(result_file(PERFORMANCE_PAGE)).unwrap_or_default();
    let is_headline = page.contains(&format!("<!-- bench {section} -->"));
    report_on(if is_headline { PERFORMANCE_PAGE } else { BENCHMARKS_PAGE }, section, command, table);
}

/// As [`report`], for the page at this path in the checkout.
pub fn report_on(path: &str, section: &str, command: &str, table: &Table) {
    let text = format!("`{command}`\n\n{}", table.text);
    println!("\n{text}");
    let page = result_file(path);
    let old = std::fs::read_to_string(&page).unwrap_or_else(|_| "# Performance\n".into());
    std::fs::write(&page, replaced(&old, section, &text)).expect("the page can be written");
}

/// The file at this path in the checkout, for a benchmark's results. `.ci/run` works in a copy that it overwrites at each run, and
/// names the original in `NARU_ORIGINAL_CHECKOUT`.
fn result_file(path: &str) -> PathBuf {
    match std::env::var_os("NARU_ORIGINAL_CHECKOUT") {
        Some(dir) => PathBuf::from(dir).join(path),
        None => crate::checkout(path),
    }
}

/// `page` with the text between a section's marks replaced; a new section goes to the end.
fn replaced(page: &str, section: &str, text: &str) -> String {
    let (begin, end) = (format!("<!-- bench {section} -->"), format!("<!-- /bench {section} -->"));
    let body = format!("{begin}\n{text}{end}");
    match (page.find(&begin), page.find(&end)) {
        (Some(from), Some(to)) if from < to => format!("{}{body}{}", &page[..from], &page[to + end.len()..]),
        _ => format!("{}\n\n## {section}\n\n{body}\n", page.trim_end()),
    }
}

/// Resident memory of a process in MiB, as the kernel counts it.
pub fn resident_mib(pid: u32) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().next()).and_then(|text| text.parse::<f64>().ok());
    kib.unwrap_or_default() / 1024.0
}

/// Memory of a process in MiB, without pages of files that it shares with others.
pub fn private_mib(pid: u32) -> f64 {
    rollup_mib(pid, "Private_")
}

/// The proportional set size of a process in MiB: shared pages are divided among their processes, so that the sum
/// counts each once.
pub fn proportional_mib(pid: u32) -> f64 {
    rollup_mib(pid, "Pss:")
}

/// The proportional set size in MiB of all processes of a cluster that has just started, after the burst of the start.
pub fn idle_mib(cluster: &Cluster) -> f64 {
    std::thread::sleep(Duration::from_secs(2));
    descendants(cluster.pid()).into_iter().chain([cluster.pid()]).map(proportional_mib).sum()
}

/// The sum of the lines of `smaps_rollup` that begin with `name`.
fn rollup_mib(pid: u32, name: &str) -> f64 {
    let rollup = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap_or_default();
    let kib: f64 = rollup
        .lines()
        .filter(|line| line.starts_with(name))
        .filter_map(|line| line.split_whitespace().nth(1)?.parse::<f64>().ok())
        .sum();
    kib / 1024.0
}

/// The children of a process, their children, and so on: for a cluster, its runtimes and their workers.
pub fn descendants(pid: u32) -> Vec<u32> {
    children(pid).into_iter().flat_map(|child| [vec![child], descendants(child)].concat()).collect()
}

/// The children of a process.
pub fn children(pid: u32) -> Vec<u32> {
    let path = format!("/proc/{pid}/task");
    let tasks = std::fs::read_dir(path).into_iter().flatten().flatten();
    tasks
        .filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok())
        .flat_map(|text| text.split_whitespace().filter_map(|pid| pid.parse().ok()).collect::<Vec<_>>())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_is_replaced_where_it_stands() {
        let page = "# P\n\n## a\n\n<!-- bench a -->\nold\n<!-- /bench a -->\n\n## b\n";
        let new = replaced(page, "a", "new\n");
        assert_eq!(new, "# P\n\n## a\n\n<!-- bench a -->\nnew\n<!-- /bench a -->\n\n## b\n");
        assert!(replaced(page, "c", "x\n").ends_with("## c\n\n<!-- bench c -->\nx\n<!-- /bench c -->\n"));
    }

    #[test]
    fn quantiles_of_an_odd_number_of_values() {
        let samples = Samples::of_millis([3, 1, 2].map(Duration::from_millis));
        assert_eq!((samples.min(), samples.median(), samples.max()), (1.0, 2.0, 3.0));
    }
}
