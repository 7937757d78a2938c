//! Applies and acknowledges the agent's stream of updates.

use std::{sync::atomic::Ordering, time::Duration};

use futures::{FutureExt as _, Stream, StreamExt};
use naru_protocol::dataplane::{UpdateRequest, UpdateResponse, update_request::Update};
use naru_tasks::BackoffSchedule;
use tokio::{sync::mpsc, time::Instant};
use tonic::{Code, Status};

use super::{
    Network,
    policies::PolicyChanges,
    table::{Change, Settings},
};

/// The debounce delay: after the first Synced, changes are applied once nothing more has arrived for this long.
const QUIET: Duration = Duration::from_millis(20);
/// The maximum delay before an update is applied, even if more keep arriving.
const MAX_DELAY: Duration = Duration::from_millis(50);
/// The back-off for binding ports that are in use. It starts short, because the other socket may be about to close.
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_millis(50), Duration::from_secs(5));

type ResponseSender = mpsc::Sender<Result<UpdateResponse, Status>>;

impl Network {
    /// Applies a stream of updates until it ends. Only the newest stream counts: updates from older ones are ignored.
    pub async fn follow(
        &self,
        stream: impl Stream<Item = Result<UpdateRequest, Status>> + Unpin,
        responses: ResponseSender,
    ) {
        let number = self.shared.feed.fetch_add(1, Ordering::SeqCst) + 1;
        let mut feed = Feed {
            network: self,
            number,
            settings: None,
            changes: Vec::new(),
            policies: PolicyChanges::default(),
            synced_policies: PolicyChanges::default(),
            is_synced: false,
            waiting_since: None,
        };
        if let Err(status) = feed.run(stream, &responses).await {
            let reason = status.message();
            match status.code() {
                Code::InvalidArgument | Code::Aborted => {
                    tracing::warn!(reason, "a stream of updates was refused");
                }
                // The agent has disconnected, on purpose or not. Its last state holds until another agent connects.
                _ => tracing::info!(reason, "the stream of updates ended"),
            }
            let _ = responses.send(Err(status)).await;
        }
    }
}

struct Feed<'a> {
    network: &'a Network,
    number: u64,
    settings: Option<Settings>,
    changes: Vec<Change>,
    /// Policies wait for the next Synced, however long it takes: partial rules could expose a pod.
    policies: PolicyChanges,
    synced_policies: PolicyChanges,
    is_synced: bool,
    /// The arrival of the first update since the last commit.
    waiting_since: Option<Instant>,
}

impl Feed<'_> {
    async fn run(
        &mut self,
        stream: impl Stream<Item = Result<UpdateRequest, Status>> + Unpin,
        responses: &ResponseSender,
    ) -> Result<(), Status> {
        let mut stream = stream.fuse();
        let mut is_first = true;
        let mut retry = None;
        // The last unacknowledged Synced.
        let mut synced = None;
        let mut acknowledged: Option<UpdateResponse> = None;
        loop {
            // Updates that have already arrived join the batch: many changes take hardly longer than one.
            let arrived = if synced.is_some() && !self.is_overdue() {
                stream.next().now_or_never().flatten()
            } else {
                None
            };
            if let Some(id) = synced.filter(|_| arrived.is_none()) {
                let errors = self.commit().await?;
                if self.network.table().has_pending_changes() {
                    continue; // Thousands of ports take several commits. Other services may interleave.
                }
                synced = None;
                let response = self.response(id, errors);
                retry = has_failures(&response).then_some(BACKOFF.initial);
                acknowledged = Some(response.clone());
                if responses.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
            let timeout = match self.is_synced {
                true if self.network.table().has_pending_changes() => Some(Duration::ZERO),
                true if !self.changes.is_empty() => Some(QUIET),
                _ => retry,
            };
            let next = match timeout {
                _ if arrived.is_some() => Some(arrived),
                _ if self.is_overdue() => None,
                Some(timeout) => tokio::time::timeout(timeout, stream.next()).await.ok(),
                None => Some(stream.next().await),
            };
            let Some(next) = next else {
                let errors = self.commit().await?;
                let response = self.response(acknowledged.as_ref().map_or(0, |last| last.synced), errors);
                retry =
                    has_failures(&response).then(|| retry.map_or(BACKOFF.initial, |last| BACKOFF.next(last)));
                if acknowledged
                    .as_ref()
                    .is_some_and(|last| last.unavailable_ports != response.unavailable_ports)
                {
                    acknowledged = Some(response.clone());
                    if responses.send(Ok(response)).await.is_err() {
                        return Ok(());
                    }
                }
                continue;
            };
            let Some(request) = next else { return Ok(()) };
            let Some(update) = request?.update else { continue };
            self.waiting_since.get_or_insert_with(Instant::now);
            if std::mem::take(&mut is_first) && !matches!(update, Update::Reset(_)) {
                return Err(Status::invalid_argument("the first update must be a Reset"));
            }
            match update {
                Update::Reset(reset) => {
                    self.settings = Some(Settings::from_reset(&reset));
                    self.changes.clear();
                    self.policies = PolicyChanges::default();
                    self.is_synced = false;
                    synced = None;
                }
                Update::Synced(last) => {
                    self.synced_policies.append(std::mem::take(&mut self.policies));
                    self.is_synced = true;
                    synced = Some(last.id);
                }
                Update::UpsertService(service) => self.changes.push(Change::Service(service)),
                Update::DeleteService(key) => self.changes.push(Change::NoService(key)),
                Update::UpsertSlice(slice) => self.changes.push(Change::Slice(slice)),
                Update::DeleteSlice(key) => self.changes.push(Change::NoSlice(key)),
                Update::StubDomains(domains) => {
                    if self.network.shared.feed.load(Ordering::SeqCst) == self.number {
                        self.network.shared.upstream_dns.set_stub_domains(domains);
                    }
                }
                Update::ResetPolicies(_) => self.policies.reset(),
                Update::UpsertPolicy(part) => self.policies.upsert(part),
                Update::DeletePolicy(name) => self.policies.delete(name),
            }
        }
    }

    fn response(&self, synced: u64, errors: Vec<String>) -> UpdateResponse {
        let unavailable_ports = self.network.listeners().unavailable(&self.network.table());
        UpdateResponse { synced, errors, unavailable_ports }
    }

    fn is_overdue(&self) -> bool {
        self.is_synced && self.waiting_since.is_some_and(|since| since.elapsed() >= MAX_DELAY)
    }

    async fn commit(&mut self) -> Result<Vec<String>, Status> {
        self.waiting_since = None;
        if self.network.shared.feed.load(Ordering::SeqCst) != self.number {
            return Err(Status::aborted("a newer agent feeds this data plane"));
        }
        // First of all, so that nobody finds a new endpoint before it is protected.
        let refused = self.network.apply_policies(std::mem::take(&mut self.synced_policies)).await;
        let mut errors =
            self.network.commit_from_agent(self.settings.take(), std::mem::take(&mut self.changes));
        let has_new_ports = self.network.update_tenant_access();
        errors.extend(if has_new_ports { self.network.enforce_policies().await } else { refused });
        errors.extend(self.network.update_nftables().await);
        Ok(errors)
    }
}

/// Whether there is something to try again.
fn has_failures(response: &UpdateResponse) -> bool {
    !response.errors.is_empty() || !response.unavailable_ports.is_empty()
}
