//! `naru status`: the applications of a namespace, with their state and recent traffic.

use std::collections::BTreeSet;

use anyhow::Context as _;
use http::Request;
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet},
        core::v1::{ConfigMap, PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Api, Client, api::ListParams};
use naru_model::{
    Object as _,
    pod::{is_active, is_ready, node_name},
    selector::matches_api,
    storage::{DIRECTORY_PROVISIONER, PROVISIONER, SELECTED_NODE},
    telemetry::{DURATION_BOUNDS, GROUP, Interval, LIST_SECONDS, VERSION, workload_name},
};
use serde::{Deserialize, Serialize};

use super::{
    api::{self, Kind, not_found},
    objects::{Application, MANAGED, Track},
    rollout::RolloutState,
    route::HttpRoute,
    scaling::scales_to_zero,
    version::image_of,
};
use crate::{
    args::{OutputFormat, StatusArgs},
    gateway::DefaultGateway,
    output,
};

/// The objects of all applications in a namespace.
#[derive(Default)]
struct NamespaceObjects {
    deployments: Vec<Deployment>,
    sets: Vec<ReplicaSet>,
    pods: Vec<Pod>,
    routes: Vec<HttpRoute>,
    claims: Vec<ObjectMeta>,
    config_maps: Vec<ObjectMeta>,
    telemetry: WorkloadList,
    gateway: Option<DefaultGateway>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct WorkloadList {
    items: Vec<WorkloadTraffic>,
    unreachable_nodes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct WorkloadTraffic {
    metadata: ObjectMeta,
    intervals: Vec<Interval>,
    idle_pods: usize,
}

/// One row of the table, and one item of `-o json`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct TrackStatus {
    name: String,
    track: &'static str,
    state: &'static str,
    /// What is wrong, if anything.
    problem: Option<String>,
    /// The node whose disk has the only copy of the application's claim.
    local_volume_node: Option<String>,
    /// The ready pods on nodes that respond, including idle ones.
    ready_replicas: usize,
    replicas: i32,
    traffic_percent: u64,
    /// Within [`LIST_SECONDS`], as are the next two.
    requests: u64,
    errors: u64,
    /// The upper bound of the 95th percentile's bucket.
    p95_seconds: Option<f64>,
    image: String,
    url: Option<String>,
}

pub async fn status(args: StatusArgs) -> anyhow::Result<()> {
    let (cluster, namespace) = api::connect(&args.cluster).await?;
    let managed = ListParams::default().labels(MANAGED);
    let objects = match NamespaceObjects::read(&cluster.client, &namespace, &managed).await {
        Err(error) if has_no_leader(&error) => {
            eprintln!(
                "naru: warning: the control plane has no leader, because a majority of its members is missing (see `naru \
                 member ls`); running and idle applications go on serving, but nothing can change, and this is the last \
                 known state"
            );
            NamespaceObjects::read(&cluster.client, &namespace, &managed.match_any()).await?
        }
        objects => objects?,
    };
    let mut rows = objects.rows();
    if let Some(name) = args.name {
        rows.retain(|row| row.name == name);
        if rows.is_empty() {
            return Err(not_found(&Application { namespace, name }));
        }
    }
    for node in &objects.telemetry.unreachable_nodes {
        eprintln!(
            "naru: warning: the node {node} does not respond, so its pods and requests are not counted"
        );
    }
    if let OutputFormat::Json = args.output {
        return output::say(serde_json::to_string_pretty(&rows)?);
    }
    if rows.is_empty() {
        let server = cluster.config.cluster_url.to_string();
        return output::say(format_args!(
            "the cluster at {} runs, and its namespace {namespace} has no applications: add one with `naru deploy`",
            server.trim_end_matches('/')
        ));
    }
    let requests = format!("REQUESTS/{}M", LIST_SECONDS / 60);
    let header = ["NAME", "STATE", "PODS", "TRAFFIC", &requests, "ERRORS", "P95", "URL"];
    output::say(output::table(header, rows.iter().map(TrackStatus::cells)))?;
    for row in &rows {
        if let Some(problem) = &row.problem {
            output::say(format_args!("{}: {}", row.title(), output::printable(problem, &[])))?;
        }
        if let Some(node) = row.local_volume_node.as_ref().filter(|_| !row.is_canary()) {
            output::say(format_args!(
                "{}: its data is in a local volume of the node {}, so it does not stay up if that host fails",
                row.name,
                output::printable(node, &[])
            ))?;
        }
    }
    Ok(())
}

fn has_no_leader(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref::<kube::Error>(),
        Some(kube::Error::Api(status)) if status.code == 503 && status.message.contains("has no leader")
    )
}

impl NamespaceObjects {
    async fn read(client: &Client, namespace: &str, params: &ListParams) -> anyhow::Result<Self> {
        let url = format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/workloads");
        let deployments = list(client, namespace, params).await?;
        let claims = list::<PersistentVolumeClaim>(client, namespace, params).await?;
        let config_maps = list::<ConfigMap>(client, namespace, params).await?;
        let telemetry = client.request(Request::get(url).body(Vec::new())?).await;
        Ok(Self {
            deployments,
            sets: list(client, namespace, params).await?,
            pods: list(client, namespace, params).await?,
            routes: list(client, namespace, params).await?,
            claims: claims.into_iter().map(|claim| claim.metadata).collect(),
            config_maps: config_maps.into_iter().map(|map| map.metadata).collect(),
            telemetry: telemetry.context("cannot read the traffic of the applications")?,
            gateway: DefaultGateway::current(client).await?,
        })
    }

    fn rows(&self) -> Vec<TrackStatus> {
        let mut rows: Vec<_> =
            self.deployments.iter().filter_map(|deployment| self.row(deployment)).collect();
        for application in self.claims.iter().chain(&self.config_maps).filter_map(Application::of) {
            let (arguments, name) = (application.arguments(), application.name);
            if rows.iter().all(|row| row.name != name) {
                let problem = Some(format!("its data is kept; `naru delete {arguments} --data` deletes it"));
                let track = Track::Stable.as_str();
                rows.push(TrackStatus { name, track, state: "deleted", problem, ..TrackStatus::default() });
            }
        }
        rows.sort_by_key(|row| (row.name.clone(), row.is_canary()));
        rows
    }

    fn row(&self, deployment: &Deployment) -> Option<TrackStatus> {
        let application = Application::of(&deployment.metadata)?;
        let track = if deployment.name() == application.name { Track::Stable } else { Track::Canary };
        let route = self.routes.iter().find(|route| route.name() == application.name);
        let replicas = deployment.spec.replicas.unwrap_or(1);
        let workload = Some(workload_name("Deployment", deployment.name()));
        let traffic = self.telemetry.items.iter().find(|traffic| traffic.metadata.name == workload);
        let intervals: Vec<_> = traffic.iter().flat_map(|traffic| &traffic.intervals).collect();
        let (ready_replicas, silent_nodes) = self.count_pods(deployment);
        let is_idle = traffic.is_some_and(|traffic| traffic.idle_pods >= ready_replicas.max(1));
        let (state, problem) = match RolloutState::of(deployment, &self.sets, &self.pods) {
            _ if replicas == 0 => (if scales_to_zero(deployment) { "asleep" } else { "stopped" }, None),
            _ if !silent_nodes.is_empty() => {
                let nodes = Vec::from_iter(silent_nodes).join(", ");
                let state = if ready_replicas > 0 { "degraded" } else { "failing" };
                (state, Some(format!("it has pods on nodes that do not respond: {nodes}")))
            }
            RolloutState::Complete | RolloutState::Draining => {
                (if is_idle { "idle" } else { "running" }, None)
            }
            RolloutState::Progressing { .. } => ("starting", None),
            RolloutState::Blocked(reason) | RolloutState::Failed { reason, .. } => ("failing", Some(reason)),
        };
        let host = route.and_then(|route| route.hosts().next());
        Some(TrackStatus {
            track: track.as_str(),
            state,
            problem: problem
                .or_else(|| route?.rejection().map(|reason| format!("its route is not accepted: {reason}"))),
            local_volume_node: self.local_volume_node(&application),
            ready_replicas,
            replicas,
            traffic_percent: route.map_or(0, |route| route.percent_of(&application, track)),
            requests: intervals.iter().map(|interval| interval.requests).sum(),
            errors: intervals.iter().map(|interval| interval.errors).sum(),
            p95_seconds: p95_seconds(&intervals),
            image: image_of(&deployment.spec.template).into(),
            url: self.gateway.as_ref().zip(host).map(|(gateway, host)| gateway.url(host)),
            name: application.name,
        })
    }

    /// The number of the Deployment's ready pods, and the nodes of those that may be gone. The API counts these as ready
    /// until their node has been silent for most of a minute.
    fn count_pods(&self, deployment: &Deployment) -> (usize, BTreeSet<&str>) {
        let (mut ready, mut silent_nodes) = (0, BTreeSet::new());
        let is_own = |pod: &&Pod| matches_api(&deployment.spec.selector, pod.metadata.labels.as_ref());
        for pod in self.pods.iter().filter(is_own).filter(|pod| is_active(pod)) {
            match node_name(pod)
                .filter(|node| self.telemetry.unreachable_nodes.iter().any(|silent| silent == node))
            {
                Some(node) => _ = silent_nodes.insert(node),
                None => ready += usize::from(is_ready(pod)),
            }
        }
        (ready, silent_nodes)
    }

    fn local_volume_node(&self, application: &Application) -> Option<String> {
        let name = Some(application.data_name());
        let annotations = self.claims.iter().find(|claim| claim.name == name)?.annotations.as_ref()?;
        let is_local = annotations.get(PROVISIONER)? == DIRECTORY_PROVISIONER;
        annotations.get(SELECTED_NODE).filter(|_| is_local).cloned()
    }
}

impl TrackStatus {
    fn is_canary(&self) -> bool {
        self.track == Track::Canary.as_str()
    }

    fn title(&self) -> String {
        if self.is_canary() { format!("{} (canary)", self.name) } else { self.name.clone() }
    }

    fn cells(&self) -> [String; 8] {
        let latency = |seconds: f64| {
            if seconds < 1.0 { format!("{}ms", seconds * 1000.0) } else { format!("{seconds}s") }
        };
        [
            self.title(),
            self.state.into(),
            format!("{}/{}", self.ready_replicas, self.replicas),
            format!("{}%", self.traffic_percent),
            self.requests.to_string(),
            self.errors.to_string(),
            self.p95_seconds.map_or("-".into(), latency),
            self.url.clone().unwrap_or("-".into()),
        ]
    }
}

async fn list<K: Kind>(client: &Client, namespace: &str, params: &ListParams) -> anyhow::Result<Vec<K>> {
    let list = Api::<K>::namespaced(client.clone(), namespace).list(params).await;
    Ok(list
        .with_context(|| format!("cannot list the {} of the namespace {namespace}", K::URL_PATH_SEGMENT))?
        .items)
}

/// The upper bound of the bucket with the 95th percentile of the durations. The last bound also stands for longer ones.
/// `None` without requests.
fn p95_seconds(intervals: &[&Interval]) -> Option<f64> {
    let total: u64 = intervals.iter().flat_map(|interval| &interval.durations).sum();
    let up_to = |bucket: usize| {
        intervals.iter().flat_map(|interval| interval.durations.iter().take(bucket + 1)).sum::<u64>()
    };
    let bucket = (0..DURATION_BOUNDS.len()).find(|bucket| up_to(*bucket) * 100 >= total * 95);
    (total > 0).then(|| DURATION_BOUNDS[bucket.unwrap_or(DURATION_BOUNDS.len() - 1)])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::application::objects::typed;

    #[test]
    fn pods_of_a_silent_node_are_not_counted() {
        let check = |silent: &[&str], idle_pods: usize| {
            let mut deployment = Application::new("shop", "web").unwrap().first_deployment();
            deployment.spec.replicas = Some(2);
            deployment.status =
                Some(typed(json!({ "replicas": 2, "updatedReplicas": 2, "availableReplicas": 2 })));
            let pods = ["amber", "birch"].map(|node| {
                typed::<Pod>(json!({
                    "metadata": deployment.spec.template.metadata,
                    "spec": { "nodeName": node, "containers": [] },
                    "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
                }))
            });
            let items = json!([{ "metadata": { "name": "deployment.web" }, "idlePods": idle_pods }]);
            let telemetry = typed(json!({ "items": items, "unreachableNodes": silent }));
            let objects = NamespaceObjects { pods: pods.into(), telemetry, ..NamespaceObjects::default() };
            let row = objects.row(&deployment).unwrap();
            format!("{} {}/2 {}", row.state, row.ready_replicas, row.problem.unwrap_or_default())
        };
        assert_eq!(check(&[], 1), "running 2/2 ");
        assert_eq!(check(&["cedar"], 2), "idle 2/2 ");
        assert_eq!(check(&["birch"], 1), "degraded 1/2 it has pods on nodes that do not respond: birch");
        assert!(check(&["amber", "birch"], 0).starts_with("failing 0/2"));
    }

    #[test]
    fn the_percentile_counts_the_requests_of_all_intervals() {
        let interval = |durations: &[u64]| Interval { durations: durations.into(), ..Interval::default() };
        assert_eq!(p95_seconds(&[]), None);
        assert_eq!(p95_seconds(&[&interval(&[95]), &interval(&[0, 0, 5])]), Some(DURATION_BOUNDS[0]));
        assert_eq!(p95_seconds(&[&interval(&[94]), &interval(&[0, 0, 6])]), Some(DURATION_BOUNDS[2]));
    }
}
