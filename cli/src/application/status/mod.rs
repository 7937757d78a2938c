//! `naru status`: the applications of a namespace, with their state and recent traffic.

mod claim; // Data that is not replicated. Pure.
mod data; // One application's data and queues.
mod objects; // Reads the namespace.
mod rows; // The state of each version. Pure.
mod tasks;
mod traffic; // Requests, errors and latency. Pure.
mod warnings; // Failed calls to databases and brokers. Pure.

use kube::api::ListParams;
use naru_application::names::ApplicationName;
use naru_model::{Object as _, StoreOutage, telemetry::LIST_SECONDS};

use self::{objects::NamespaceObjects, rows::TrackStatus};
use super::api::{self, not_found};
use crate::{
    args::{OutputFormat, StatusArgs},
    output,
};

pub async fn status(args: StatusArgs) -> anyhow::Result<()> {
    let target = args.target.flags();
    let (cluster, namespace) = api::connect(&target.cluster).await?;
    let mut has_leader = true;
    let objects = match NamespaceObjects::read(&cluster.client, &namespace, ListParams::default()).await {
        Err(error) if has_no_leader(&error) => {
            eprintln!(
                "naru: warning: the control plane has no leader, because a majority of its members is missing, or this \
                 server cannot follow it (see `naru member ls`); running and idle applications go on serving, but nothing \
                 can change here, and this is the last known state"
            );
            has_leader = false;
            NamespaceObjects::read(&cluster.client, &namespace, ListParams::default().match_any()).await?
        }
        objects => objects?,
    };
    crate::member::warn_of_problems(&cluster.client).await;
    let mut rows = rows::rows(&objects);
    let chosen = target.app.map(|name| ApplicationName { namespace: namespace.clone(), name });
    if let Some(chosen) = &chosen {
        rows.retain(|row| row.name == chosen.name);
        if rows.is_empty() {
            return Err(not_found(chosen));
        }
    }
    for node in &objects.telemetry.unreachable_nodes {
        eprintln!(
            "naru: warning: the node {node} does not respond, so its pods and requests are not counted"
        );
    }
    crate::snapshot::warn_of_problems(&cluster.client).await;
    if let OutputFormat::Json = args.output {
        return output::say(serde_json::to_string_pretty(&rows)?);
    }
    let server = &cluster.config.cluster_url;
    if rows.is_empty() {
        return output::say(format_args!(
            "the cluster at {} runs, and its namespace {namespace} has no applications: add one with `naru deploy`",
            server.to_string().trim_end_matches('/')
        ));
    }
    let requests = format!("REQUESTS/{}M", LIST_SECONDS / 60);
    let header = ["NAME", "STATE", "PODS", "TRAFFIC", "VERSION", &requests, "ERRORS", "P95", "URL"];
    output::say(output::table(header, rows.iter().map(cells)))?;
    rows.iter().flat_map(notes).try_for_each(|note| output::say(output::printable(&note, &[])))?;
    if let Some(chosen) = chosen.filter(|_| has_leader) {
        let application = objects.applications.iter().find(|application| application.name() == chosen.name);
        let mut lines = tasks::lines(&api::ApplicationApi::new(&cluster, chosen.clone())).await;
        lines.extend(data::lines(&cluster.client, &chosen, application).await);
        for line in lines {
            output::say(output::printable(&format!("{}: {line}", chosen.name), &[]))?;
        }
    }
    let local_url = rows.iter().filter_map(|row| row.url.as_deref()).find(|url| url.contains(".localhost"));
    if let Some(url) = local_url
        && api::is_out_of_reach(url, server).await
    {
        output::say("URLs under .localhost work only on the cluster's own hosts: deploy with --host")?;
    }
    Ok(())
}

fn has_no_leader(error: &anyhow::Error) -> bool {
    let Some(kube::Error::Api(status)) = error.downcast_ref::<kube::Error>() else { return false };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == StoreOutage::NoLeader.reason())
}

fn title(row: &TrackStatus) -> String {
    if row.is_canary() { format!("{} (canary)", row.name) } else { row.name.clone() }
}

fn cells(row: &TrackStatus) -> [String; 9] {
    let latency =
        |seconds: f64| if seconds < 1.0 { format!("{}ms", seconds * 1000.0) } else { format!("{seconds}s") };
    [
        title(row),
        row.state.into(),
        format!("{}/{}", row.ready_replicas, row.replicas),
        format!("{}%", row.traffic_percent),
        row.version.map_or("-".into(), |version| version.to_string()),
        row.requests.to_string(),
        row.errors.to_string(),
        row.p95_seconds.map_or("-".into(), latency),
        output::printable(row.url.as_deref().unwrap_or("-"), &[]),
    ]
}

/// The lines below the table.
fn notes(row: &TrackStatus) -> Vec<String> {
    let problems = row.problem.iter().chain(&row.rollout_problem).chain(&row.certificate_problem);
    let plural = if row.websockets == 1 { "" } else { "s" };
    let websockets = (row.websockets > 0).then(|| format!("{} open WebSocket{plural}", row.websockets));
    let notes = problems.chain(&row.warnings).chain(&row.data_notes).chain(&websockets);
    notes.map(|note| format!("{}: {note}", title(row))).collect()
}
