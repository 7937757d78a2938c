//! The problems of the cluster itself: hosts, members, disks and snapshots.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use naru_health::{AlertLedger, Findings, Problem, member_findings, network_findings, node_findings};
use naru_model::Object as _;
use naru_store::{MemberStatus, Store};

use super::config_maps::{self, LEDGER, LEDGER_KEY, MEMBER_PROBLEMS, MEMBER_SNAPSHOTS, NAMESPACE};
use crate::snapshots::{BucketStatus, NewestSnapshot};

/// The objects by which the leader and `naru status` judge the cluster.
#[derive(Default)]
pub struct ClusterObjects {
    pub nodes: Vec<Node>,
    pub members: Vec<MemberStatus>,
    /// Those of [`Self::CONFIG_MAPS`] that exist.
    pub config_maps: Vec<ConfigMap>,
}

impl ClusterObjects {
    pub const NAMESPACE: &str = NAMESPACE;
    pub const CONFIG_MAPS: [&str; 4] = [BucketStatus::NAME, MEMBER_PROBLEMS, MEMBER_SNAPSHOTS, LEDGER];

    pub fn findings(&self, now: Timestamp) -> Findings {
        let mut findings = network_findings(&self.nodes);
        for found in self.members.iter().map(member_findings).chain(self.nodes.iter().map(node_findings)) {
            findings.append(found);
        }
        for report in self.members.iter().filter_map(|member| self.value(MEMBER_PROBLEMS, &member.name)) {
            findings.problems.extend(serde_json::from_str::<Vec<Problem>>(report).unwrap_or_default());
        }
        if let Some(map) = self.config_map(BucketStatus::NAME) {
            findings.problems.extend(BucketStatus::of(map).problems(now));
        }
        findings
    }

    /// The newest scheduled snapshot in a bucket, and that in each member's directory. The newest of them is first.
    pub fn snapshots(&self) -> Vec<NewestSnapshot> {
        let in_bucket = self.config_map(BucketStatus::NAME).and_then(|map| BucketStatus::of(map).newest());
        let published = self.members.iter().filter_map(|member| self.value(MEMBER_SNAPSHOTS, &member.name));
        let mut snapshots: Vec<NewestSnapshot> =
            published.filter_map(|text| serde_json::from_str(text).ok()).chain(in_bucket).collect();
        snapshots.sort_by_key(|snapshot| std::cmp::Reverse(snapshot.time));
        snapshots
    }

    /// The [`Self::snapshots`] that this member's store knows of.
    pub(crate) fn stored_snapshots(store: &Store) -> Vec<NewestSnapshot> {
        let view = store.snapshot();
        let config_maps = Self::CONFIG_MAPS.iter().filter_map(|name| config_maps::get(&view, name)).collect();
        Self { nodes: Vec::new(), members: store.members(), config_maps }.snapshots()
    }

    /// The leader's alerts. `None` without a webhook.
    pub fn ledger(&self) -> Option<AlertLedger> {
        self.value(LEDGER, LEDGER_KEY).map(AlertLedger::parse)
    }

    fn config_map(&self, name: &str) -> Option<&ConfigMap> {
        self.config_maps.iter().find(|map| map.name() == name)
    }

    fn value(&self, name: &str, key: &str) -> Option<&str> {
        self.config_map(name)?.data.as_ref()?.get(key).map(String::as_str)
    }
}
