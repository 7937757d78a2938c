//! `/metrics`: the agent's own measurements, the state of the node's pods, volumes and certificates, and requests.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use http::Response;
use kube::client::ConfigExt as _;
use naru_process_metrics::Format;
use rustls::client::ResolvesClientCert;

use super::{
    Body, Context,
    certificate::Validity,
    exposition::{self, Sampled},
};
use crate::{
    node::NodeContext,
    node_status::KUBELET_VERSION,
    pod::RunState,
    settings::AgentSettings,
    volumes::{PersistentVolumes, Space},
};

/// The certificate with which the agent authenticates to the API.
#[derive(Debug)]
pub(super) struct ClientCertificate {
    resolver: Option<Arc<dyn ResolvesClientCert>>,
    renewal_errors: Arc<AtomicU64>,
}

impl ClientCertificate {
    pub fn of(settings: &AgentSettings) -> Self {
        // This fails if another part of the process has installed a provider already, which is fine.
        let _ = naru_trust::crypto_provider().install_default();
        let fixed = || Some(settings.api.rustls_client_config().ok()?.client_auth_cert_resolver);
        let resolver = settings.client_certificate.clone().or_else(fixed);
        Self { resolver, renewal_errors: settings.client_renewal_errors.clone() }
    }

    pub fn current(&self) -> Option<Arc<rustls::sign::CertifiedKey>> {
        self.resolver.as_ref()?.resolve(&[], &[])
    }

    fn validity(&self) -> Option<Validity> {
        Validity::of(&*self.current()?)
    }
}

pub(super) async fn serve(context: &Context, format: Format) -> Response<Body> {
    let node = &context.node;
    let mut sampled = Vec::from(node_metrics(node));
    sampled.extend(certificate_metrics(context));
    sampled.extend(volume_metrics(&context.storage.volumes).await);
    sampled.push(task_failures(node).await);
    let mut page = naru_process_metrics::families(&[&node.metrics.registry]) + &exposition::families(sampled);
    page.push_str(&node.runtime.request_metrics().await.unwrap_or_default());
    exposition::respond(format.finish(page), format)
}

fn node_metrics(node: &NodeContext) -> [Sampled; 4] {
    let pods = node.workers.observed();
    let running_pods = pods.iter().filter(|(_, pod)| pod.ready_sandbox().is_some()).count();
    let states = [
        ("created", RunState::Created),
        ("running", RunState::Running),
        ("exited", RunState::Exited),
        ("unknown", RunState::Unknown),
    ];
    let containers = states.map(|(name, state)| {
        let containers = pods.iter().flat_map(|(_, pod)| &pod.containers);
        ([name], containers.filter(|record| record.state == state).count() as f64)
    });
    let mut numbers = KUBELET_VERSION.trim_start_matches('v').split('.');
    let version = [numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default(), KUBELET_VERSION];
    [
        Sampled::new("kubelet_node_name", "The node's name; always 1", ["node"], [([&*node.node_name], 1.0)]),
        Sampled::new(
            "kubernetes_build_info",
            "The agent's version; always 1",
            ["major", "minor", "git_version"],
            [(version, 1.0)],
        ),
        Sampled::single("kubelet_running_pods", "Pods that have a ready sandbox", running_pods as f64),
        Sampled::new(
            "kubelet_running_containers",
            "Containers by their state",
            ["container_state"],
            containers,
        ),
    ]
}

/// The kubelet's names for the two counters lack `_total`, so they are served as gauges.
fn certificate_metrics(context: &Context) -> [Sampled; 4] {
    let (client, server) = (&context.client_certificate, &context.serving_certificate);
    let remaining = |validity: Option<Validity>| validity.map(|validity| validity.remaining_seconds() as f64);
    [
        Sampled::single(
            "kubelet_certificate_manager_client_ttl_seconds",
            "Time until the agent's client certificate expires",
            remaining(client.validity()),
        ),
        Sampled::single(
            "kubelet_certificate_manager_server_ttl_seconds",
            "Time until the node API's certificate from the cluster expires",
            remaining(server.validity()),
        ),
        Sampled::single(
            "kubelet_certificate_manager_client_expiration_renew_errors",
            "Failed attempts so far to renew the client certificate",
            client.renewal_errors.load(Relaxed) as f64,
        ),
        Sampled::single(
            "kubelet_server_expiration_renew_errors",
            "Failed attempts so far to get a certificate for the node API",
            server.renewal_errors.load(Relaxed) as f64,
        ),
    ]
}

async fn volume_metrics(volumes: &PersistentVolumes) -> Vec<Sampled> {
    type Figure = fn(&Space) -> Option<i64>;
    let figures: [(&str, &str, Figure); 6] = [
        ("kubelet_volume_stats_capacity_bytes", "The size of the volume", |space| Some(space.bytes?.total)),
        ("kubelet_volume_stats_available_bytes", "Free space on the volume", |space| {
            Some(space.bytes?.available)
        }),
        ("kubelet_volume_stats_used_bytes", "Space in use on the volume", |space| Some(space.bytes?.used)),
        ("kubelet_volume_stats_inodes", "All inodes of the volume", |space| Some(space.inodes?.total)),
        ("kubelet_volume_stats_inodes_free", "Free inodes of the volume", |space| {
            Some(space.inodes?.available)
        }),
        ("kubelet_volume_stats_inodes_used", "Inodes in use on the volume", |space| Some(space.inodes?.used)),
    ];
    let spaces = volumes.space().await;
    // Several pods may use the same claim.
    let claims: BTreeMap<_, _> = spaces
        .iter()
        .filter_map(|(volume_use, space)| Some(([&*volume_use.pod.namespace, volume_use.claim()?], space)))
        .collect();
    let mut sampled = Vec::from(figures.map(|(name, help, figure)| {
        let series = claims.iter().filter_map(|(claim, space)| Some((*claim, figure(space)? as f64)));
        Sampled::new(name, help, ["namespace", "persistentvolumeclaim"], series)
    }));
    let counts = volumes.counts().into_iter().flat_map(|(plugin, (needed, set_up))| {
        [
            ([plugin, "desired_state_of_world"], f64::from(needed)),
            ([plugin, "actual_state_of_world"], f64::from(set_up)),
        ]
    });
    let help = "Persistent volumes that pods need, and those that are set up";
    sampled.push(Sampled::new("volume_manager_total_volumes", help, ["plugin_name", "state"], counts));
    sampled
}

async fn task_failures(node: &NodeContext) -> Sampled {
    // If the runtime does not respond, its failures are left out.
    let runtime_failures = node.runtime.task_failures().await.unwrap_or_default();
    let processes = [("agent", node.supervisor.failures()), ("runtime", runtime_failures)];
    let series = processes.iter().flat_map(|(process, failures)| {
        failures.iter().map(move |(task, count)| ([task.as_str(), *process], *count as f64))
    });
    let help = "Panics and early exits of long-running tasks, which were started again";
    Sampled::new("naru_task_failures_total", help, ["task", "process"], series)
}
