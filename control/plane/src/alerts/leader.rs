//! The leader's loop: judge the cluster, store the ledger, notify the webhook.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use naru_apimachinery::ApiClient;
use naru_apiserver::api::ServerState;
use naru_health::{AlertLedger, Findings};
use naru_store::{Scope, Store};

use super::{
    applications,
    cluster::ClusterObjects,
    config_maps::{self, LEDGER, LEDGER_KEY},
    member::MemberChecks,
    webhook::{CHECK_EVERY, Webhook},
};

/// A large cluster is judged less often, so that this takes a twentieth of a core, but at least at [`MAX_DELAY`].
const REST_FACTOR: u32 = 20;
const MAX_DELAY: Duration = Duration::from_secs(30);

pub(crate) struct LeaderAlerts {
    pub state: Arc<ServerState>,
    pub member: Arc<MemberChecks>,
    /// The URL of this member's API.
    pub own_url: String,
}

impl LeaderAlerts {
    /// Runs for one term. Never returns.
    pub async fn run(self: Arc<Self>, client: ApiClient) {
        let store = client.store();
        // The predecessor's last write of the ledger must have been applied.
        while store.read_index().await.is_err() {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        let stored = config_maps::value(&store.snapshot(), LEDGER, LEDGER_KEY);
        let mut ledger = AlertLedger::parse(&stored.unwrap_or_default());
        let mut delay = Duration::from_secs(1);
        loop {
            tokio::time::sleep(std::mem::replace(&mut delay, CHECK_EVERY)).await;
            let Some(webhook) = Webhook::stored(store) else {
                ledger = AlertLedger::default();
                config_maps::set(&client, LEDGER, LEDGER_KEY, None).await;
                continue;
            };
            let Some((findings, cost)) = self.findings(store).await else { continue };
            delay = (cost * REST_FACTOR).clamp(CHECK_EVERY, MAX_DELAY);
            ledger.use_webhook(webhook.revision, Timestamp::now());
            ledger.update(findings, Timestamp::now());
            // Saved first, so that a successor can resolve every alert that may have been sent.
            save(&client, &mut ledger).await;
            webhook.notify(&mut ledger, &self.own_url).await;
            save(&client, &mut ledger).await;
        }
    }

    /// Also returns the time that judging the applications took.
    async fn findings(&self, store: &Store) -> Option<(Findings, Duration)> {
        let (members, (workloads, unreachable)) = tokio::join!(store.all_members(), self.state.workloads());
        let (snapshot, member, now) = (store.snapshot(), self.member.clone(), Timestamp::now());
        let judge = move || {
            let start = Instant::now();
            let mut findings = applications::findings(&snapshot, workloads, &unreachable, now);
            let nodes =
                snapshot.list::<Node>(&Scope::all("nodes")).into_iter().map(Arc::unwrap_or_clone).collect();
            let config_maps = ClusterObjects::CONFIG_MAPS
                .iter()
                .filter_map(|name| config_maps::get(&snapshot, name))
                .collect();
            findings.append(ClusterObjects { nodes, members, config_maps }.findings(now));
            // With a full disk, this member could not publish them.
            findings.problems.extend(member.problems(now));
            (findings, start.elapsed())
        };
        tokio::task::spawn_blocking(judge).await.ok()
    }
}

async fn save(client: &ApiClient, ledger: &mut AlertLedger) {
    if ledger.is_unsaved || config_maps::value(&client.store().snapshot(), LEDGER, LEDGER_KEY).is_none() {
        ledger.is_unsaved = !config_maps::set(client, LEDGER, LEDGER_KEY, Some(ledger.to_json())).await;
    }
}
