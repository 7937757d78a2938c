//! `naru status`: the applications of a namespace or of the cluster, with their state and recent traffic.
//!
//! Not here: the judgement, which the alerts share (`naru-health`).

mod data; // One application's data and queues.
mod objects; // Reads namespaces.
mod report;
mod snapshots;
mod tasks;

use naru_application::names::ApplicationName;
use naru_health::TrackStatus;
use naru_model::{Object as _, telemetry::LIST_SECONDS};
use serde_json::json;

use self::report::StatusReport;
use super::api::{self, not_found};
use crate::{
    args::{OutputFormat, StatusArgs},
    cluster::Cluster,
    host::{self, Host},
    output,
};

pub async fn status(args: StatusArgs) -> anyhow::Result<()> {
    let target = args.target.flags();
    let (cluster, namespace) = api::connect(&target.cluster).await?;
    let scope = (!args.all_namespaces).then_some(namespace.as_str());
    let mut report = StatusReport::read(&cluster.client, scope, target.app.as_deref()).await?;
    for name in &report.suspended_tenants {
        eprintln!("naru: warning: {}", crate::tenant::suspension_notice(name));
    }
    if report.has_leader {
        report.avoid_closed_ports(&cluster.client).await;
    }
    for warning in &report.warnings {
        eprintln!("naru: warning: {}", output::printable(warning, &[]));
    }
    let chosen = target.app.map(|name| ApplicationName { namespace: namespace.clone(), name });
    if let Some(chosen) = chosen.as_ref().filter(|_| report.rows.is_empty()) {
        return Err(not_found(chosen));
    }
    let hosts = if args.all_namespaces { Some(host::list(&cluster.client).await?) } else { None };
    match (args.output, hosts) {
        (OutputFormat::Json, None) => output::say(serde_json::to_string_pretty(&report.rows)?)?,
        (OutputFormat::Json, Some(hosts)) => {
            let hosts: Vec<_> = hosts.iter().map(Host::to_json).collect();
            let status = json!({
                "applications": report.rows,
                "hosts": hosts,
                "snapshots": report.snapshots,
                "problems": report.failures(),
            });
            output::say(format_args!("{status:#}"))?;
        }
        (OutputFormat::Table, hosts) => {
            let snapshots = report.snapshots.as_ref().filter(|_| chosen.is_none());
            print_applications(&cluster, &report, scope, chosen).await?;
            if let Some(hosts) = hosts {
                output::say(format_args!("\n{}\n{}", host::table(&hosts), host::tolerance(&hosts)))?;
            }
            if let Some(snapshots) = snapshots {
                output::say(output::printable(&snapshots::line(snapshots, jiff::Timestamp::now()), &[]))?;
            }
        }
    }
    if args.check { report.check() } else { Ok(()) }
}

async fn print_applications(
    cluster: &Cluster,
    report: &StatusReport,
    namespace: Option<&str>,
    chosen: Option<ApplicationName>,
) -> anyhow::Result<()> {
    let (rows, server) = (&report.rows, &cluster.config.cluster_url);
    if rows.is_empty() {
        let subject = namespace.map(|namespace| format!("its namespace {namespace} ")).unwrap_or_default();
        output::say(format_args!(
            "the cluster at {} runs, and {subject}has no applications: add one with `naru deploy`",
            server.to_string().trim_end_matches('/')
        ))?;
    } else {
        let requests = format!("REQUESTS/{}M", LIST_SECONDS / 60);
        let header =
            ["NAME", "STATE", "PODS", "TRAFFIC", "VERSION", "RESTARTS", &requests, "ERRORS", "P95", "URL"];
        output::say(output::table(header, rows.iter().map(|row| cells(report, row))))?;
    }
    let mut lines: Vec<_> = rows.iter().flat_map(|row| notes(report, row)).collect();
    let is_unlisted = |name: Option<&String>| rows.iter().all(|row| name != Some(&row.name));
    let others = report.problems.iter().filter(|problem| is_unlisted(problem.id.application.as_ref()));
    lines.extend(others.map(ToString::to_string));
    if let Some(chosen) = chosen.filter(|_| report.has_leader) {
        let application = report.applications.iter().find(|application| application.name() == chosen.name);
        let mut details = tasks::lines(&api::ApplicationApi::new(cluster, chosen.clone())).await;
        details.extend(data::lines(&cluster.client, &chosen, application).await);
        lines.extend(details.iter().map(|line| format!("{}: {line}", chosen.name)));
    }
    lines.iter().try_for_each(|line| output::say(output::printable(line, &[])))?;
    let local_url = rows.iter().filter_map(|row| row.url.as_deref()).find(|url| url.contains(".localhost"));
    if let Some(url) = local_url
        && api::is_out_of_reach(url, server).await
    {
        output::say("URLs under .localhost work only on the cluster's own hosts: deploy with --host")?;
    }
    Ok(())
}

fn title(report: &StatusReport, row: &TrackStatus) -> String {
    let prefix = if report.is_cluster_wide { format!("{}/", row.namespace) } else { String::new() };
    format!("{prefix}{}{}", row.name, if row.is_canary() { " (canary)" } else { "" })
}

fn cells(report: &StatusReport, row: &TrackStatus) -> [String; 10] {
    let latency =
        |seconds: f64| if seconds < 1.0 { format!("{}ms", seconds * 1000.0) } else { format!("{seconds}s") };
    [
        title(report, row),
        row.state.into(),
        format!("{}/{}", row.ready_replicas, row.replicas),
        format!("{}%", row.traffic_percent),
        row.version.map_or("-".into(), |version| version.to_string()),
        row.restarts.to_string(),
        row.requests.to_string(),
        row.errors.to_string(),
        format!(
            "{}{}",
            if row.is_p95_longer { ">" } else { "" },
            row.p95_seconds.map_or("-".into(), latency)
        ),
        output::printable(row.url.as_deref().unwrap_or("-"), &[]),
    ]
}

/// The lines below the table.
fn notes(report: &StatusReport, row: &TrackStatus) -> Vec<String> {
    // A canary's problem is one of its application's.
    let problems = row
        .problem
        .iter()
        .filter(|_| !row.is_canary())
        .chain(&row.rollout_problem)
        .chain(&row.certificate_problem);
    let plural = if row.websockets == 1 { "" } else { "s" };
    let websockets = (row.websockets > 0).then(|| format!("{} open WebSocket{plural}", row.websockets));
    let notes = problems.chain(&row.warnings).chain(&row.data_notes).chain(&websockets);
    let notes = notes.chain(row.other_problems(&report.problems));
    notes.map(|note| format!("{}: {note}", title(report, row))).collect()
}
