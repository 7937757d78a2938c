//! The work that only the leader does: the controllers, the scheduler, and maintaining the cluster's bootstrap objects.

mod old_applications; // Those that keep databases or blobs in their claim.

use std::{net::SocketAddr, sync::Arc};

use naru_apimachinery::{
    ApiClient,
    quota::{OBJECT_BYTES, ObjectBytes},
};
use naru_apiserver::{
    images::{Collector, ImageLibrary},
    registry::Registry,
};
use naru_clock::Clock;
use naru_controllers::{ControllerSettings, Recorder};
use naru_data::Data;
use naru_keyvalue::KeyValue;
use naru_model::ClusterSettings;
use naru_store::{Meta, Term};
use naru_tasks::Supervisor;
use tokio_util::sync::CancellationToken;

use super::{
    alerts::LeaderAlerts,
    bootstrap::{self, CaCerts},
    clocks, member_events,
    metrics::LeaderMetrics,
};

/// The tasks that run only on the leader. Their writes fail once another member leads, so they are never active on two
/// members at once.
pub(super) struct Duties {
    pub alerts: Arc<LeaderAlerts>,
    pub registry: Registry,
    pub key_value: KeyValue,
    pub data: Data,
    pub images: Arc<ImageLibrary>,
    pub cluster: ClusterSettings,
    pub controllers: ControllerSettings,
    pub metrics: LeaderMetrics,
    /// The client CA and the front-proxy CA.
    pub ca_certs: [String; 2],
    /// This member's address for clients.
    pub address: SocketAddr,
    /// The term at start-up, for which the bootstrap objects were already written.
    pub prepared: Option<Term>,
}

impl Duties {
    /// Runs the leader-only tasks whenever this member is the leader, until shutdown.
    ///
    /// They begin again after a jump of the clock, as under a new leader: their timers and countdowns rest on the old time.
    pub async fn run(self: Arc<Self>, supervisor: Supervisor, shutdown: CancellationToken) {
        let store = self.registry.store().clone();
        let mut last_term = None;
        while let Some(term) = shutdown.run_until_cancelled(store.leads()).await {
            let section = supervisor.section();
            let lead = async {
                if old_applications::convert_all(&store, term).await {
                    if last_term.replace(term) != Some(term) {
                        self.metrics.terms.inc();
                    }
                    let jumps = Clock::system().history().jumps();
                    self.clone().start(term, &section);
                    tokio::select! {
                        () = store.lost(term) => (),
                        () = clocks::jumped(jumps) => (),
                    }
                }
            };
            shutdown.run_until_cancelled(lead).await;
            section.shutdown().cancel();
            section.stopped().await;
        }
    }

    fn start(self: Arc<Self>, term: Term, section: &Supervisor) {
        let registry = self.registry.while_leading(term);
        let client = registry.client("system:apiserver");
        naru_controllers::spawn(&client, self.controllers.clone(), section);
        naru_scheduler::spawn(
            client.acting_as("system:kube-scheduler"),
            self.metrics.scheduler.clone(),
            section,
        );
        let (store, recorder) =
            (client.store().clone(), Recorder::new(client.clone(), "control-plane", section));
        section.keep_endless("lost members", move || member_events::report(store.clone(), recorder.clone()));
        let (alerts, reporter) = (self.alerts.clone(), client.clone());
        section.keep_endless("alerts", move || alerts.clone().run(reporter.clone()));
        let (key_value, reporter) = (self.key_value.clone(), client.clone());
        section.keep_endless("key-value usage", move || key_value.clone().report_usage(reporter.clone()));
        let (data, reporter) = (self.data.clone(), client.clone());
        section.keep_endless("data usage", move || data.clone().follow_objects(reporter.clone()));
        let reporter = client.clone();
        section.keep_endless("object usage", move || report_object_bytes(reporter.clone()));
        let usage = self.alerts.state.usage_collector(client.store().clone());
        section.keep_endless("tenants' usage", move || usage.clone().run());
        let images = self.images.clone();
        section.keep_endless("unused images", move || Collector::new(images.clone()).run());
        section.keep_endless("the cluster's first objects", move || {
            let (duties, client) = (self.clone(), client.clone());
            async move {
                if duties.prepared != Some(term) {
                    // An upgraded member may have new bootstrap objects.
                    let [clients, proxy] = &duties.ca_certs;
                    let ca_certs = CaCerts { clients, proxy };
                    let addresses = bootstrap::addresses(client.store(), duties.address);
                    let written = bootstrap::write(&client, &duties.cluster, &addresses, ca_certs).await;
                    if let Err(error) = written {
                        tracing::warn!(%error, "cannot write the first objects of the cluster");
                    }
                }
                bootstrap::keep_service(client, duties.cluster.clone(), duties.address).await;
            }
        });
    }
}

async fn report_object_bytes(client: ApiClient) {
    let usage =
        |namespace: &Meta| Some(ObjectBytes::in_namespace(&client.store().snapshot(), &namespace.name).total);
    naru_guest_store::report_usage(&client, OBJECT_BYTES, &usage).await;
}
