//! `naru logs`: prints the log lines that nodes keep of an application, also while it has no pods.

use std::{
    io::{self, ErrorKind, IsTerminal as _, Write as _},
    time::Duration,
};

use anyhow::Context as _;
use http::Request;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::Deployment;
use naru_application::names::Track;
use naru_model::telemetry::{GROUP, LogLine, Page, VERSION, workload_name};

use super::api::ApplicationApi;
use crate::{args::LogsArgs, output, signals};

/// The most lines that the API returns at once.
const PAGE_LINES: usize = 1000;
/// The API has no watches.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);

/// Reads one log of a track, from where it stopped.
struct LogReader {
    track: Track,
    /// `Deployment`, or `Service` for the failures at gateways of nodes that have not run it.
    kind: &'static str,
    cursor: String,
    unreachable_nodes: Vec<String>,
}

pub async fn logs(args: LogsArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    // Nodes may still have the lines of a deleted application of the same name.
    let created_at = created_at(&api).await?;
    let mut readers = [Track::Stable, Track::Canary]
        .map(|track| ["Deployment", "Service"].map(|kind| LogReader::new(track, kind)));
    let interrupt = signals::shutdown_token()?;
    let mut tail = args.tail;
    loop {
        let mut lines = Vec::new();
        for reader in readers.as_flattened_mut() {
            let Some(page) = interrupt.run_until_cancelled(reader.read(&api)).await else { return Ok(()) };
            lines.extend(
                page?.into_iter().filter(|line| time_of(line) >= created_at).map(|line| (reader.track, line)),
            );
        }
        lines.sort_by_key(|(_, line)| line.sequence);
        let skipped = tail.take().map_or(0, |tail| lines.len().saturating_sub(tail));
        match print(&lines[skipped..], args.timestamps) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            printed => printed.context("cannot write to standard output")?,
        }
        if !args.follow {
            if lines.is_empty() {
                eprintln!("naru: {} has logged nothing yet", api.application.name);
            }
            return Ok(());
        }
        tokio::time::sleep(FOLLOW_INTERVAL).await;
    }
}

/// The lines of the track's pods from `since` on, oldest first.
pub async fn kept_lines(
    api: &ApplicationApi,
    track: Track,
    since: Timestamp,
) -> anyhow::Result<Vec<LogLine>> {
    let mut lines = LogReader::new(track, "Deployment").read(api).await?;
    lines.retain(|line| time_of(line) >= since);
    lines.sort_by_key(|line| line.sequence);
    Ok(lines)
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
    fn new(track: Track, kind: &'static str) -> Self {
        Self { track, kind, cursor: String::new(), unreachable_nodes: Vec::new() }
    }

    async fn read(&mut self, api: &ApplicationApi) -> anyhow::Result<Vec<LogLine>> {
        let (namespace, name) = (&api.application.namespace, api.application.name_of(self.track));
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("limit", &PAGE_LINES.to_string())
            .append_pair("cursor", &self.cursor)
            .finish();
        let workload = workload_name(self.kind, &name);
        let url = format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/workloads/{workload}/log?{query}");
        let page = api.client.request(Request::get(url).body(Vec::new())?).await;
        let page: Page<LogLine> = page.with_context(|| format!("cannot read the log of {name}"))?;
        if page.items.len() == PAGE_LINES && !self.cursor.is_empty() {
            eprintln!("naru: warning: {name} logs too fast, so lines may be missing; `kubectl logs` has all");
        }
        let is_news = |node: &&String| self.kind == "Deployment" && !self.unreachable_nodes.contains(node);
        for node in page.unreachable_nodes.iter().filter(is_news) {
            eprintln!("naru: warning: the node {node} does not respond, so its lines of {name} are missing");
        }
        (self.cursor, self.unreachable_nodes) = (page.cursor, page.unreachable_nodes);
        Ok(page.items)
    }
}

fn print(lines: &[(Track, LogLine)], has_timestamps: bool) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    let is_terminal = stdout.is_terminal();
    for (track, line) in lines {
        if has_timestamps {
            write!(stdout, "{:.6} ", time_of(line))?;
        }
        let prefix = if *track == Track::Canary { "[canary] " } else { "" };
        // Guests log what their clients send, which must not control the terminal.
        let text = if is_terminal { &output::printable(&line.text, &['\t']) } else { &line.text };
        writeln!(stdout, "{prefix}{text}")?;
    }
    Ok(())
}

fn time_of(line: &LogLine) -> Timestamp {
    Timestamp::from_microsecond(line.sequence as i64).unwrap_or_default()
}
