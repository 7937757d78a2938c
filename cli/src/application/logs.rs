//! `naru logs`: prints the log lines that nodes keep of an application, also while it has no pods.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, Write as _},
    time::Duration,
};

use anyhow::Context as _;
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use naru_application::names::Track;
use naru_model::telemetry::{ARCHIVE_DAYS, ArchivePage, ArchivedLine, GROUP, LogGap, VERSION, workload_name};

use super::api::ApplicationApi;
use crate::{args::LogsArgs, output, signals};

/// The most lines that the API returns at once.
const PAGE_LINES: usize = 1000;
/// The API has no watches.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// Reads the log of a track, from where it stopped.
struct LogReader {
    track: Track,
    since: Timestamp,
    /// If set, the next page has this many of the newest lines.
    tail: Option<usize>,
    cursor: String,
    lines: VecDeque<ArchivedLine>,
    /// The log's last sequence when this pass began. Without it, a pass over a flood would never end.
    end: Option<u64>,
    is_at_end: bool,
    unreachable_nodes: Vec<String>,
}

pub async fn logs(args: LogsArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    // Nodes may still have the lines of a deleted application of the same name.
    let mut since = created_at(&api).await?;
    if let Some(period) = args.since {
        let now = Timestamp::now();
        since = since.max(now.checked_sub(period).unwrap_or_default());
        if now.duration_since(since).as_secs() > ARCHIVE_DAYS as i64 * 24 * 3600 {
            eprintln!(
                "naru: warning: hosts keep log lines for {ARCHIVE_DAYS} days, so older ones may be missing"
            );
        }
    }
    let is_closed = |error: &io::Error| error.kind() == ErrorKind::BrokenPipe;
    match signals::shutdown_token()?.run_until_cancelled(print_log(&api, &args, since)).await {
        Some(Err(error)) if !error.downcast_ref().is_some_and(is_closed) => Err(error),
        _ => Ok(()),
    }
}

/// The latest lines of the track's pods from `since` on, oldest first.
pub async fn kept_lines(
    api: &ApplicationApi,
    track: Track,
    since: Timestamp,
) -> anyhow::Result<Vec<ArchivedLine>> {
    let mut reader = LogReader::new(track, since, Some(PAGE_LINES));
    reader.read_page(api).await?;
    Ok(reader.lines.into_iter().filter(|line| !line.pod.is_empty()).collect())
}

async fn print_log(api: &ApplicationApi, args: &LogsArgs, since: Timestamp) -> anyhow::Result<()> {
    let mut tail = args.tail.or(args.since.is_none().then_some(PAGE_LINES));
    // A tail of more than a page is found by reading the whole log.
    let page_tail = tail.filter(|tail| *tail <= PAGE_LINES);
    let mut readers = [Track::Stable, Track::Canary].map(|track| LogReader::new(track, since, page_tail));
    let show =
        |(track, line)| print(track, &line, args.timestamps).context("cannot write to standard output");
    loop {
        let (mut latest, mut is_empty) = (VecDeque::new(), true);
        while let Some(line) = next_line(api, &mut readers).await? {
            is_empty = false;
            if let Some(tail) = tail {
                latest.push_back(line);
                latest.drain(..latest.len().saturating_sub(tail));
            } else {
                show(line)?;
            }
        }
        latest.into_iter().try_for_each(show)?;
        if !args.follow {
            if is_empty && readers.iter().all(|reader| reader.unreachable_nodes.is_empty()) {
                eprintln!("naru: the hosts have no log lines of {} since {since:.0}", api.application.name);
            }
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        tail = None;
        for reader in &mut readers {
            (reader.end, reader.is_at_end) = (None, false);
        }
    }
}

/// The oldest unread line of all tracks. Warns once of each host that stops responding.
async fn next_line(
    api: &ApplicationApi,
    readers: &mut [LogReader],
) -> anyhow::Result<Option<(Track, ArchivedLine)>> {
    while let Some(index) = readers.iter().position(|reader| reader.lines.is_empty() && !reader.is_at_end) {
        let known: Vec<_> = readers.iter().flat_map(|reader| reader.unreachable_nodes.clone()).collect();
        readers[index].read_page(api).await?;
        for node in readers[index].unreachable_nodes.iter().filter(|node| !known.contains(node)) {
            eprintln!("naru: warning: the host {node} does not respond, so its lines are missing");
        }
    }
    let oldest =
        readers.iter_mut().min_by_key(|reader| reader.lines.front().map_or(u64::MAX, |line| line.sequence));
    Ok(oldest.and_then(|reader| Some((reader.track, reader.lines.pop_front()?))))
}

/// The application's age is that of its Deployment if that was adopted.
async fn created_at(api: &ApplicationApi) -> anyhow::Result<Timestamp> {
    let (application, deployments) = (api.existing().await?, api.list::<Deployment>().await?);
    let objects = deployments.into_iter().map(|deployment| deployment.metadata).chain([application.metadata]);
    Ok(objects
        .filter_map(|metadata| metadata.creation_timestamp)
        .map(|time| time.0)
        .min()
        .unwrap_or_default())
}

impl LogReader {
    fn new(track: Track, since: Timestamp, tail: Option<usize>) -> Self {
        let (cursor, lines, unreachable_nodes) = Default::default();
        Self { track, since, tail, cursor, lines, end: None, is_at_end: false, unreachable_nodes }
    }

    async fn read_page(&mut self, api: &ApplicationApi) -> anyhow::Result<()> {
        let (namespace, name) = (&api.application.namespace, api.application.name_of(self.track));
        let tail = self.tail.take();
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("sinceTime", &self.since.to_string())
            .append_pair("tail", &tail.is_some().to_string())
            .append_pair("limit", &tail.unwrap_or(PAGE_LINES).max(1).to_string())
            .append_pair("cursor", &self.cursor)
            .finish();
        let workload = workload_name("Deployment", &name);
        let url = format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/workloads/{workload}/log?{query}");
        let page = api.client.request(Request::get(url).body(Vec::new())?).await;
        let page: ArchivePage = page.with_context(|| format!("cannot read the log of {name}"))?;
        if tail.is_some() && !page.unreachable_nodes.is_empty() {
            // A host that returns must not add its whole log to the tail.
            self.since = page.items.first().map_or(self.since, time_of);
        }
        let end = *self.end.get_or_insert(page.last_sequence);
        self.is_at_end = !page.has_more || page.items.last().is_none_or(|line| line.sequence > end);
        (self.cursor, self.lines, self.unreachable_nodes) =
            (page.cursor, page.items.into(), page.unreachable_nodes);
        Ok(())
    }
}

fn print(track: Track, line: &ArchivedLine, has_timestamps: bool) -> io::Result<()> {
    let (node, time) = (&line.node, time_of(line));
    if let Some(gap) = line.gap {
        let problem = match gap {
            LogGap::Dropped => {
                format!("dropped lines at {time:.0}: they came too fast, or its disk was full or slow")
            }
            LogGap::Removed => {
                format!("no longer has the lines before {time:.0}: they were too old, or too many")
            }
            LogGap::Damaged => {
                format!("cannot read some lines near {time:.0}: it lost power, or its disk has damaged them")
            }
        };
        return writeln!(io::stderr(), "naru: warning: the host {node} {problem}");
    }
    let mut stdout = io::stdout().lock();
    if has_timestamps {
        write!(stdout, "{time:.6} ")?;
    }
    match (line.version, track) {
        (Some(version), Track::Stable) => write!(stdout, "[v{version}] ")?,
        (Some(version), Track::Canary) => write!(stdout, "[v{version} canary] ")?,
        (None, Track::Canary) => write!(stdout, "[canary] ")?,
        (None, Track::Stable) => {}
    }
    // Guests log what their clients send, which must not control the terminal.
    writeln!(stdout, "{}", output::printable(line.text.trim_end_matches('\r'), &['\t']))
}

fn time_of(line: &ArchivedLine) -> Timestamp {
    Timestamp::from_microsecond(line.time as i64).unwrap_or_default()
}
