//! Gathers the rows, problems and warnings of `naru status`.

use std::collections::BTreeSet;

use anyhow::bail;
use kube::{Client, api::ListParams};
use naru_application::{Application, Exposure};
use naru_health::{Problem, TrackStatus, namespace_findings, rows};
use naru_model::{Object as _, StoreOutage};
use naru_plane::NewestSnapshot;

use super::objects;
use crate::{cluster_health, gateway, output, tenant};

const NO_LEADER: &str = "the control plane has no leader, because a majority of its members is missing, or this server cannot \
    follow it (see `naru member ls`); running and idle applications go on serving, but nothing can change here, and this is the \
    last known state";

pub struct StatusReport {
    pub applications: Vec<Application>,
    pub rows: Vec<TrackStatus>,
    /// The problems of the chosen applications and queues.
    pub problems: Vec<Problem>,
    /// The problems of the cluster itself, as far as the user may know them.
    pub warnings: Vec<String>,
    /// The newest first. `None` if the user may not know them.
    pub snapshots: Option<Vec<NewestSnapshot>>,
    pub suspended_tenants: Vec<String>,
    pub has_leader: bool,
    pub is_cluster_wide: bool,
}

impl StatusReport {
    /// Without `namespace`, it covers all. Without `name`, it covers all applications there.
    pub async fn read(client: &Client, namespace: Option<&str>, name: Option<&str>) -> anyhow::Result<Self> {
        let mut read = objects::read(client, namespace, ListParams::default()).await;
        let has_leader = !read.as_ref().is_err_and(has_no_leader);
        if !has_leader {
            read = objects::read(client, namespace, ListParams::default().match_any()).await;
        }
        let (mut namespaces, silent_nodes) = read?;
        let suspended_tenants =
            if has_leader { tenant::suspended(client, namespace).await } else { Vec::new() };
        for (name, objects) in &mut namespaces {
            objects.is_suspended = suspended_tenants.contains(name);
        }
        let (cluster, outcome) = cluster_health::read(client).await;
        let snapshots = outcome.is_ok().then(|| cluster.snapshots());
        if namespace.is_none() {
            outcome?;
        }
        let (mut findings, ledger) =
            (cluster.findings(jiff::Timestamp::now()), cluster.ledger().unwrap_or_default());
        for objects in namespaces.values() {
            findings.append(namespace_findings(objects));
        }
        let unrecovered = ledger.unrecovered(&findings);
        let (mut problems, of_cluster): (Vec<_>, Vec<_>) = findings
            .problems
            .into_iter()
            .chain(unrecovered)
            .partition(|problem| problem.id.namespace.is_some());
        problems.retain(|problem| name.is_none() || problem.id.application.as_deref() == name);
        let uncounted: Vec<_> = (silent_nodes.iter())
            .map(|node| format!("the node {node} does not respond, so its pods and requests are not counted; `naru doctor` on a server checks its ports"))
            .collect();
        let mut warnings = Vec::from_iter((!has_leader).then(|| NO_LEADER.to_owned()));
        warnings.extend(of_cluster.iter().map(Problem::to_string).chain(ledger.delivery_problem()));
        warnings.retain(|warning| !uncounted.iter().any(|longer| longer.starts_with(warning)));
        warnings.extend(uncounted);
        Ok(Self {
            rows: namespaces
                .values()
                .flat_map(rows)
                .filter(|row| name.is_none_or(|name| row.name == name))
                .collect(),
            applications: namespaces.into_values().flat_map(|objects| objects.applications).collect(),
            problems,
            warnings,
            snapshots,
            suspended_tenants,
            has_leader,
            is_cluster_wide: namespace.is_none(),
        })
    }

    /// Gives public applications the URLs that `naru deploy` prints. Only the nodes know whether they have ports 80 and 443.
    pub async fn avoid_closed_ports(&mut self, client: &Client) {
        let public: BTreeSet<_> = (self.applications.iter())
            .filter(|application| application.spec.expose.unwrap_or_default() == Exposure::Public)
            .map(|application| (application.namespace(), application.name()))
            .collect();
        let rows: Vec<_> = (self.rows.iter_mut())
            .filter(|row| public.contains(&(row.namespace.as_str(), row.name.as_str())))
            .filter(|row| row.url.as_deref().and_then(gateway::implied_port).is_some())
            .collect();
        let serving = rows.iter().filter(|row| row.ready_replicas > 0 || row.state == "asleep");
        let Some(row) = serving.min_by_key(|row| row.rollout_problem.is_some()) else { return };
        let closed = gateway::find_closed_ports(client, &row.namespace, &row.name).await;
        let mut urls: Vec<_> = rows.into_iter().filter_map(|row| row.url.as_mut()).collect();
        gateway::avoid_closed_ports(&mut urls, &closed);
    }

    /// A sentence for each problem that fails `--check`. Without a leader, no application is known to be well.
    pub fn failures(&self) -> Vec<String> {
        let of_cluster = self.warnings.iter().filter(|_| self.is_cluster_wide || !self.has_leader).cloned();
        of_cluster.chain(self.problems.iter().map(Problem::to_string)).collect()
    }

    pub fn check(&self) -> anyhow::Result<()> {
        let failures = self.failures();
        let Some(first) = failures.first().map(|first| output::printable(first, &[])) else { return Ok(()) };
        match failures.len() {
            1 => bail!("found a problem: {first}"),
            count => bail!("found {count} problems; the first: {first}"),
        }
    }
}

fn has_no_leader(error: &anyhow::Error) -> bool {
    let Some(kube::Error::Api(status)) = error.downcast_ref::<kube::Error>() else { return false };
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    causes.any(|cause| cause.reason == StoreOutage::NoLeader.reason())
}
