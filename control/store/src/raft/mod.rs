//! The persistent, replicated part of the store, built on openraft, our own log files and redb.
//!
//! The write path: the proposer adds a write to a batch, openraft appends the batch to the log, one fsync puts it on
//! disk, and the state machine applies it to the cache and replies. Later, a checkpoint writes the state to redb, and
//! the log is purged. Invariant: a write is on disk before it is applied and acknowledged. Not here: how transactions
//! are applied (`cache`).
//!
//! # Why the log is not in redb
//!
//! Both ways were measured (`cargo bench -p naru-store --bench raft_log`).
//! A log file costs one write and one `fdatasync` per batch. redb also flushes once, but copies all pages
//! from the root to the leaf for each batch, and again when the log is purged. Both are equally fast on a
//! disk with slow flushes. On a fast disk, log files take 3 to 30 times as many batches and less CPU. So the
//! log consists of append-only [`segments`] with a checksum per batch. redb stores the whole state, which it
//! changes atomically.
//!
//! # Several members
//!
//! - The leader promotes learners that have caught up, and keeps the number of voters odd (`leadership`).
//! - Writes go to the leader in batches (`proposer`). Revisions are the same everywhere, so a watch can resume at another member.
//! - A read of the latest state gets a read index from the leader, which hears from a majority first (`reads`). Before a write, it
//!   may trust a lease instead, because a write that builds on old data fails by its precondition.
//! - A member that loses contact with the leader queries the others, and exits if it is no longer a member (`standing`).
//! - A member with a stalled disk or a bad link sends its clients away, and deposes no leader (`illness`).
//! - The key-value store and the data store are further groups on the same members (`secondary`, `data`).
//! - A member with a damaged copy stops, and gets a fresh one (`healing`). The only voter rebuilds its files instead (`repair`).
//! - The store gets streams to the other members, and knows neither TLS nor certificates (docs/concepts/decisions/store.md).
//!
//! Specification: <https://raft.github.io/raft.pdf>

mod checked_file;
mod checkpoint;
mod codec;
mod command;
mod comparison;
mod consensus;
mod data;
mod dead_leader;
mod diagnosis;
mod digest;
mod directory;
mod format_1;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod group_state;
mod handover;
mod healing;
mod health;
mod illness;
mod integrity;
mod leader;
mod leadership;
mod line;
mod log;
mod log_end;
mod messages;
mod offline;
mod opened;
mod peers;
mod proposer;
mod reads;
mod regularly_flushed_file;
pub mod repair;
mod reserve;
mod responsiveness;
mod scrub;
mod secondary;
mod segments;
mod service;
mod snapshot_stream;
mod standing;
mod state_machine;
mod stuck_leader;
mod twin_file;

#[cfg(test)]
mod illness_tests;
#[cfg(test)]
mod member_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use futures::{FutureExt as _, future::BoxFuture};
use openraft::{ReadPolicy, errors::Fatal};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};
use tokio_util::task::AbortOnDropHandle;

use self::{
    checkpoint::CheckpointError,
    comparison::Comparison,
    consensus::{
        LeaderId, LogEntry, LogId, Metrics, MetricsReceiver, Raft, RaftSnapshot, Roles, SnapshotMeta,
        StoredMembership, Types, Vote,
    },
    data::Upkeep,
    diagnosis::Diagnosis,
    directory::{Directory, Identity},
    group_state::GroupState,
    handover::Handover,
    healing::{Fence, Monitor, commit_mark},
    leader::Leader,
    log::Log,
    opened::Opened,
    peers::Peers,
    proposer::{InFlight, Proposal, Proposer},
    reads::Reads,
    reserve::Reserve,
    scrub::Scrub,
    secondary::Primary,
    snapshot_stream::{ReceivedChunks, SnapshotData},
    state_machine::StateMachine,
};
use super::{
    MemberSettings, Op, StoreError, StoreKind, Term,
    blocking::spawn_blocking,
    cache::{Cache, Outcome},
    damage::DamageLatch,
    encryption::Encryptor,
};

pub use self::{
    codec::{decode_entry, encode_entry, entry_len},
    command::{Command, Reply},
    data::{DataStateMachine, Seed},
    directory::{set_introducer, verify_small_files},
    format_1::{check_format, convert},
    healing::{LocalCopy, open_or_replace},
    messages::MembersChange,
    offline::{create, create_secondary, join, leave_others},
    proposer::AllowedWriter,
    secondary::InitialVoters,
};

/// A member's record in the Raft membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `10.0.0.2:6443`; empty until another member needs it.
    #[serde(rename = "addr")]
    pub address: String,
    pub name: String,
}

/// The Raft id of the member that bootstrapped the cluster.
const FIRST_MEMBER: u64 = 1;
/// The time after which a write is reported as [`StoreError::OutcomeUnknown`].
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a read waits for the leader.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The start-up timeout. The election takes milliseconds, but replaying a long log takes longer.
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// The log growth between checkpoints, in bytes. It bounds the restart time.
const CHECKPOINT_BYTES: u64 = 32 << 20;
/// On a full disk, the time to wait for further deletes before the space of deleted objects is freed.
const FULL_DISK_DELAY: Duration = Duration::from_secs(1);

/// Why the member stopped writing, if it did. Clones share it.
#[derive(Clone, Default)]
struct FailureCell(Arc<OnceLock<String>>);

impl FailureCell {
    fn get(&self) -> Option<&str> {
        self.0.get().map(String::as_str)
    }
    fn set(&self, fatal: &Fatal<Types>) {
        let reason = match fatal {
            Fatal::StorageError(error) => {
                format!("the store stopped writing: {error}; solve this and restart the server")
            }
            Fatal::Panicked => "the store stopped writing after a panic; restart the server".into(),
            Fatal::Stopped => "the store is closed".into(),
        };
        // Later failures are consequences of the first one, so only that is kept.
        let _ = self.0.set(reason);
    }
    fn close(&self) {
        let _ = self.0.set("the store is closed".into());
    }
}

/// A running member of the store.
pub struct Member {
    id: u64,
    name: String,
    /// See [`Member::announce`].
    address: OnceLock<String>,
    /// The address of the member through which this one has joined.
    introducer: Option<String>,
    raft: Raft,
    /// A copy of the Raft metrics receiver, because every read needs it.
    metrics: MetricsReceiver,
    /// The current term while this member is the leader.
    leading: watch::Receiver<Option<Term>>,
    peers: Peers,
    handover: Handover,
    diagnosis: Diagnosis,
    /// See [`Proposer::serves_guests`].
    serves_guests: bool,
    reads: Reads,
    reads_for_writes: Reads,
    /// Held during a membership change.
    changing: tokio::sync::Mutex<()>,
    state_machine: GroupState,
    proposals: mpsc::Sender<Proposal>,
    failure: FailureCell,
    damage: DamageLatch,
    /// See [`Comparison::is_disputed`].
    is_disputed: Arc<AtomicBool>,
    copy: LocalCopy,
    /// See [`commit_mark::read`].
    committed_at_start: Option<LogId>,
    /// Held while a fence is committed.
    last_fence: tokio::sync::Mutex<Option<Fence>>,
    log: Log,
    /// The file that records how everything on disk is encrypted.
    mark: PathBuf,
    dir: PathBuf,
    /// This host's members of the key-value store's and the data store's groups, once they are open.
    secondary: OnceLock<Arc<Member>>,
    data: OnceLock<(Arc<Member>, DataStateMachine)>,
    /// The secondary groups that this member has tried to open.
    expected_groups: Mutex<BTreeSet<StoreKind>>,
    /// See [`Member::record_failure`].
    unrepaired: Mutex<BTreeMap<StoreKind, crate::Damage>>,
    received_chunks: Mutex<ReceivedChunks>,
    /// See [`Proposer::installs`].
    installs: Arc<AtomicU64>,
    /// The tasks to stop and the lock to drop before the directory is released. Taken by `close`.
    running: Mutex<Option<Running>>,
}

struct Running {
    tasks: Vec<JoinHandle<()>>,
    monitor: JoinHandle<()>,
    directory: Directory,
}

/// The open files of a member that has not started yet.
struct Storage {
    directory: Directory,
    log: Log,
    reserve: Arc<Reserve>,
    state: GroupState,
    /// Whether the directory has a state file.
    has_state: bool,
}

/// A queued transaction.
pub struct Pending {
    outcome: oneshot::Receiver<Result<Outcome, StoreError>>,
    deadline: tokio::time::Instant,
}

impl Pending {
    pub async fn outcome(self) -> Result<Outcome, StoreError> {
        match tokio::time::timeout_at(self.deadline, self.outcome).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) | Err(_) => Err(StoreError::OutcomeUnknown),
        }
    }
}

impl Member {
    /// Opens the member in `dir`. If it is the only voter, it is the leader on return, and the cache has all
    /// acknowledged writes.
    pub async fn open(
        dir: &Path,
        encryptor: Arc<Encryptor>,
        settings: Option<MemberSettings>,
        primary: Option<Primary>,
    ) -> Result<(Self, Arc<Cache>), StoreError> {
        let opened = {
            let dir = dir.to_owned();
            spawn_blocking(move || Opened::open(&dir, encryptor)).await
        };
        let Opened { directory, log, view, saved, checkpoint, reserve } =
            opened.map_err(|error| StoreError::Internal(error.into()))??;
        let (cache, has_state) = (Arc::new(Cache::new(view)), saved.is_some());
        let state = GroupState::Objects(StateMachine::new(cache.clone(), checkpoint, saved));
        let storage = Storage { directory, log, reserve, state, has_state };
        Ok((Self::start(dir, storage, settings, primary).await?, cache))
    }

    fn start(
        dir: &Path,
        storage: Storage,
        settings: Option<MemberSettings>,
        primary: Option<Primary>,
    ) -> BoxFuture<'_, Result<Self, StoreError>> {
        // Boxed, because an `async fn` is compiled again in each crate that awaits it.
        Box::pin(Self::launch(dir, storage, settings, primary))
    }

    async fn launch(
        dir: &Path,
        storage: Storage,
        settings: Option<MemberSettings>,
        primary: Option<Primary>,
    ) -> Result<Self, StoreError> {
        let Storage { directory, log, reserve, state: state_machine, has_state } = storage;
        let copy = match (&primary, &state_machine) {
            (None, _) => LocalCopy::new(dir, StoreKind::Objects),
            (Some(primary), GroupState::Objects(_)) => LocalCopy::new(&primary.dir, StoreKind::KeyValue),
            (Some(primary), GroupState::Data(_)) => LocalCopy::new(&primary.dir, StoreKind::Data),
        };
        let (fence, committed_at_start) = (copy.fence()?, commit_mark::read(dir, &log));
        if fence.is_some() {
            // With a vote for the fence's leader, this member refuses all earlier ones.
            log.prepare(fence).map_err(|error| data::unwritable(dir, &error))?;
        } else if !has_state {
            directory::check_not_restored(dir)?;
        }
        let (id, initial_voters, primary) = match primary {
            Some(Primary { id, initial_voters, metrics, .. }) => (id, initial_voters, Some(metrics)),
            None => {
                let Identity { id, begins } = directory::identity(dir)?;
                (id, begins.then(|| (id, Peer::default())).into_iter().collect(), None)
            }
        };
        let has_others = settings.as_ref().is_some_and(|settings| settings.has_others);
        if has_others {
            if primary.is_none()
                && id == FIRST_MEMBER
                && log.range().1.is_none()
                && !has_state
                && fence.is_none()
            {
                return Err(directory::lost_among_others(dir));
            }
            // A leader that was away may have missed writes, so it must be elected again.
            log.forget_leadership();
        }
        let (name, transport) = settings.map(|settings| (settings.name, settings.transport)).unzip();
        let peers = Peers::new(id, transport);
        peers.set_fence(fence);
        log.follow_snapshots(state_machine.installed());
        let last = log.range().1.map_or(0, |id| id.index);
        let raft = Raft::start(id, peers.clone(), log.clone(), state_machine.clone(), fence.is_some()).await;
        let raft = raft.map_err(|error| directory.damage.explain(StoreError::Internal(error.into())))?;
        peers.use_metrics(raft.metrics());
        // A part of the log may name this member as the only voter.
        if fence.is_none()
            && let Err(error) = lead_if_alone(&raft, id, initial_voters, last).await
        {
            // Nothing may write once the directory is unlocked, since the caller may try again.
            state_machine.close().await;
            let _ = raft.shutdown().await;
            return Err(directory.damage.explain(error));
        }

        let (proposals, queue) = mpsc::channel(proposer::QUEUE);
        let failure = FailureCell::default();
        let metrics = raft.metrics();
        let (leadership, leading) = watch::channel(leadership::leading(&metrics.borrow()));
        let handover = Handover {
            raft: raft.clone(),
            metrics: metrics.clone(),
            peers: peers.clone(),
            leading: leading.clone(),
            is_in_flight: Arc::default(),
            is_stopping: Arc::default(),
        };
        let (serves_guests, diagnosis) = (primary.is_some(), Diagnosis::default());
        let installs = Arc::<AtomicU64>::default();
        let proposer = Proposer {
            serves_guests,
            raft: raft.clone(),
            metrics: metrics.clone(),
            peers: peers.clone(),
            handover: handover.clone(),
            next_handover: None,
            again: proposals.downgrade(),
            in_flight: InFlight::default(),
            installs: installs.clone(),
            state_machine: state_machine.clone(),
            log: log.clone(),
            queue,
            failure: failure.clone(),
        };
        let checkpoints = AbortOnDropHandle::new(match state_machine.clone() {
            GroupState::Objects(objects) => {
                tokio::spawn(keep_checkpoints(raft.clone(), log.clone(), objects, reserve))
            }
            GroupState::Data(state_machine) => {
                let upkeep = Upkeep { state_machine, log: log.clone(), handover: handover.clone() };
                tokio::spawn(upkeep.run(failure.clone()))
            }
        });
        let is_data = state_machine.data().is_some();
        // A panic in either future stops this task and closes the queue: see `stopped`.
        let work = async move {
            let checkpoints = async {
                let outcome = checkpoints.await;
                assert!(!outcome.is_err_and(|error| error.is_panic()), "the log is not purged any more");
            };
            let proposing = proposer.run();
            if is_data {
                // The upkeep ends if the file is damaged, which Raft would not notice before the next write.
                tokio::select! {
                    () = proposing => (),
                    () = checkpoints => (),
                }
            } else {
                tokio::join!(proposing, checkpoints);
            }
        };
        let follow =
            leadership::follow(handover.clone(), primary, log.clone(), state_machine.installed(), leadership);
        let replace = dead_leader::replace(handover.clone());
        let (state, damage) = (state_machine.clone(), directory.damage.clone());
        let scrub = Scrub {
            state: state.clone(),
            log: log.clone(),
            handover: handover.clone(),
            damage: damage.clone(),
        };
        let is_disputed = Arc::<AtomicBool>::default();
        let comparison =
            Comparison { state, handover: handover.clone(), damage, is_disputed: is_disputed.clone() };
        let tasks = vec![
            tokio::spawn(work),
            tokio::spawn(follow),
            tokio::spawn(replace),
            tokio::spawn(scrub.run()),
            tokio::spawn(comparison.run()),
            tokio::spawn(commit_mark::keep_current(raft.clone(), dir.into())),
            tokio::spawn(illness::watch(
                handover.clone(),
                log.clone(),
                (!serves_guests).then(|| diagnosis.clone()),
            )),
        ];
        let monitor = Monitor {
            raft: raft.clone(),
            peers: peers.clone(),
            damage: directory.damage.clone(),
            copy: copy.clone(),
        };
        let monitor = tokio::spawn(monitor.run());
        Ok(Self {
            id,
            name: name.unwrap_or_default(),
            address: OnceLock::new(),
            introducer: directory::introducer(dir),
            raft,
            metrics,
            leading,
            peers,
            handover,
            diagnosis,
            serves_guests,
            reads: Reads::default(),
            reads_for_writes: Reads::for_writes(),
            changing: tokio::sync::Mutex::default(),
            state_machine,
            proposals,
            failure,
            damage: directory.damage.clone(),
            is_disputed,
            copy,
            committed_at_start,
            last_fence: tokio::sync::Mutex::default(),
            log,
            mark: dir.join("sealed"),
            dir: dir.into(),
            secondary: OnceLock::new(),
            data: OnceLock::new(),
            expected_groups: Mutex::default(),
            unrepaired: Mutex::default(),
            received_chunks: Mutex::default(),
            installs,
            running: Mutex::new(Some(Running { tasks, monitor, directory })),
        })
    }

    /// Sets the address at which others reach this member. If they have another address or name on record, it is
    /// updated once there is a leader.
    pub async fn announce(&self, address: String) -> Result<(), StoreError> {
        let known = self.metrics.borrow().membership_config.membership().get_node(&self.id).cloned();
        let known = known.map(|peer| peer.address).unwrap_or_default();
        // An address that only this host can reach is useless to other members.
        let _ = self.address.set(if address.is_empty() { known.clone() } else { address });
        let peer = self.own_peer();
        let is_known = {
            let metrics = self.metrics.borrow();
            let membership = metrics.membership_config.membership();
            // A sole member has no peers that need its address.
            membership.nodes().count() <= 1 || membership.get_node(&self.id) == Some(&peer)
        };
        if is_known {
            return Ok(());
        }
        if peer.address != known {
            self.check_new_address(&peer.address).await?;
        }
        self.change(MembersChange::Move(self.id, peer)).await.map(drop)
    }

    fn own_peer(&self) -> Peer {
        Peer { address: self.address.get().cloned().unwrap_or_default(), name: self.name.clone() }
    }

    /// A receiver of the current term while this member is the leader.
    pub fn leading(&self) -> watch::Receiver<Option<Term>> {
        self.leading.clone()
    }

    /// The leader's address, if that is another member.
    pub fn other_leader(&self) -> Option<String> {
        let server = self.raft.roles();
        let now = server.borrow();
        let leader =
            now.current_leader.filter(|leader| *leader != self.id && !self.log.health().is_isolated())?;
        now.membership_config.membership().get_node(&leader).map(|peer| peer.address.clone())
    }

    /// Waits until `is_done`, which depends on [`Member::leading`] and [`Member::other_leader`].
    pub async fn wait_for_leadership(&self, is_done: impl Fn() -> bool) {
        let (mut server, mut leading) = (self.raft.roles(), self.leading());
        let mut isolation = self.log.health().isolation();
        while !is_done() {
            tokio::select! {
                Ok(()) = isolation.changed() => (),
                Ok(()) = server.changed() => (),
                Ok(()) = leading.changed() => (),
                else => std::future::pending().await, // The store is closed.
            }
        }
    }

    /// See [`Handover::before_stop`].
    pub async fn hand_over(&self) {
        self.handover.before_stop().await;
    }

    /// See [`super::Store::propose`].
    pub async fn propose(&self, ops: Vec<Op>, writer: AllowedWriter) -> Result<Pending, StoreError> {
        self.check_trusted()?;
        if let Some(reason) = self.failure.get() {
            return Err(StoreError::Unusable(reason.into()));
        }
        let (reply, outcome) = oneshot::channel();
        let deadline = tokio::time::Instant::now() + WRITE_TIMEOUT;
        match tokio::time::timeout_at(deadline, self.proposals.send(Proposal { ops, writer, reply })).await {
            Ok(Ok(())) => Ok(Pending { outcome, deadline }),
            Ok(Err(_)) => Err(StoreError::Unusable("the store is closed".into())),
            // The transaction never entered the queue, so it was not proposed.
            Err(_) => Err(StoreError::NoLeader),
        }
    }

    /// See [`super::Store::stopped`].
    pub async fn stopped(&self) -> String {
        let mut server = self.raft.roles();
        let consensus = async {
            while server.changed().await.is_ok() {}
            self.metrics.borrow().running_state.clone().err().unwrap_or(Fatal::Panicked)
        };
        let fatal = tokio::select! {
            fatal = consensus => fatal,
            () = self.proposals.closed() => Fatal::Panicked,
        };
        self.failure.set(&fatal);
        match self.damage.get() {
            // Only the next start can tell whether the operator has to act.
            Some(damage) => damage.problem.clone(),
            None => self.failure.get().unwrap_or_default().into(),
        }
    }

    /// See [`super::Store::read_index`].
    pub async fn read_index(&self) -> Result<(), StoreError> {
        let health = self.log.health();
        tokio::select! {
            biased;
            read = self.read_latest(&self.reads) => read,
            () = health.isolated(), if self.serves_guests && !health.is_isolated() => Err(StoreError::NoLeader),
        }
    }

    async fn read_latest(&self, reads: &Reads) -> Result<(), StoreError> {
        self.check_trusted()?;
        // A single voter has applied everything that it acknowledged, so it need not contact others.
        if self.metrics.borrow().membership_config.voter_ids().eq([self.id]) {
            return Ok(());
        }
        if let Some(reason) = self.failure.get() {
            return Err(StoreError::Unusable(reason.into()));
        }
        let deadline = tokio::time::Instant::now() + READ_TIMEOUT;
        let point = tokio::time::timeout_at(deadline, reads.point(self)).await;
        let point = point.map_err(|_| StoreError::NoLeader)?;
        let applied = applied_unless_lagging(&self.state_machine, &self.log, point);
        if let Ok(outcome) = tokio::time::timeout_at(deadline, applied).await {
            return outcome;
        }
        Err(if self.log.lacks_space(1).await { StoreError::LagsBehind } else { StoreError::NoLeader })
    }

    /// As [`Member::read_index`], but a leader with a valid lease need not contact the others. That relies on clocks of
    /// about the same speed, so it is for writes: they fail anyway if something else has changed.
    pub async fn catch_up(&self) -> Result<(), StoreError> {
        self.check_trusted()?;
        if self.has_lease() { Ok(()) } else { self.read_latest(&self.reads_for_writes).await }
    }

    /// Whether this member leads, has applied all that was acknowledged, and knows that no other can have been elected.
    fn has_lease(&self) -> bool {
        // Raft responds at once if the lease is valid.
        self.leading.borrow().is_some()
            && matches!(
                self.raft.get_local_read_linearizer(ReadPolicy::LeaseRead).now_or_never(),
                Some(Ok(_))
            )
    }

    /// See [`super::Store::has_leader`].
    pub fn has_leader(&self) -> bool {
        self.leader() != Leader::Unknown
    }

    fn leader(&self) -> Leader {
        self.log.health().leader(&self.metrics.borrow())
    }

    /// Waits until there is another member.
    pub async fn has_others(&self) {
        let mut server = self.raft.roles();
        let joined =
            server.wait_for(|now| now.membership_config.membership().nodes().count() > 1).await.is_ok();
        if !joined {
            std::future::pending::<()>().await; // The store is closed.
        }
    }

    /// See [`super::Store::checkpoint`].
    pub async fn checkpoint(&self) -> Result<(), StoreError> {
        let Some(state_machine) = self.state_machine.objects().cloned() else { return Ok(()) };
        spawn_blocking(move || state_machine.checkpoint())
            .await
            .map_err(|error| StoreError::Internal(error.into()))?
            .map_err(|error| StoreError::Unusable(error.to_string()))?;
        self.raft.trigger().snapshot().await.map_err(|error| StoreError::Internal(error.into()))
    }

    /// The encryption fingerprint of the data on disk, as passed to [`Member::rewrite`]; "" without encryption.
    pub fn mark(&self) -> String {
        fs::read_to_string(&self.mark).unwrap_or_default()
    }

    /// Rewrites all data on disk with the current encryption settings, then records `mark`.
    pub async fn rewrite(&self, mark: &str) -> Result<(), StoreError> {
        let internal = |error: anyhow::Error| StoreError::Internal(error);
        Box::pin(self.rewrite_data()).await?;
        for member in self.secondaries() {
            member.replace_log(StateMachine::rewrite).await?;
        }
        self.replace_log(StateMachine::rewrite).await?;
        fs::write(&self.mark, mark).map_err(|error| internal(error.into()))
    }

    /// See [`replace_log`]. Does nothing for the data store, whose log never begins before its restored rows.
    async fn replace_log(
        &self,
        save: fn(&StateMachine) -> Result<(), CheckpointError>,
    ) -> Result<(), StoreError> {
        match self.state_machine.objects() {
            Some(state_machine) => replace_log(&self.raft, &self.log, state_machine, save).await,
            None => Ok(()),
        }
    }

    /// Stops all tasks and releases the directory. Nothing is flushed, since the log has all acknowledged writes.
    pub async fn close(&self) {
        let running = self.running.lock().take();
        let Some(running) = running else { return };
        self.failure.close();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "could not stop the store's Raft cleanly");
        }
        self.state_machine.close().await;
        for task in running.tasks {
            task.abort();
            let _ = task.await;
        }
        let _ = running.monitor.await;
        drop(running.directory);
    }
}

/// Waits until the entry with this index is applied. Fails as soon as a full disk prevents that, so that clients can turn to
/// another member.
async fn applied_unless_lagging(state_machine: &GroupState, log: &Log, index: u64) -> Result<(), StoreError> {
    tokio::select! {
        biased;
        () = state_machine.has_applied(index) => Ok(()),
        () = log.lagging() => Err(StoreError::LagsBehind),
    }
}

/// Makes this member the leader if it is the only voter, or bootstraps a cluster. Waits until it has applied the log up
/// to `last`.
async fn lead_if_alone(
    raft: &Raft,
    id: u64,
    initial_voters: BTreeMap<u64, Peer>,
    last: u64,
) -> Result<(), StoreError> {
    let internal = |error: anyhow::Error| StoreError::Internal(error);
    if raft.is_initialized().await.map_err(|error| internal(error.into()))? {
        let voters =
            raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect::<Vec<_>>());
        if voters.await.map_err(|error| internal(error.into()))? != [id] {
            return Ok(());
        }
        // Raft waits for its timeout if the last vote was for another member.
        let vote = raft.with_raft_state(|state| *state.vote_ref()).await;
        if vote.map_err(|error| internal(error.into()))?.leader_id.node_id != id {
            raft.trigger().elect(false).await.map_err(|error| internal(error.into()))?;
        }
    } else if initial_voters.contains_key(&id) {
        let is_alone = initial_voters.len() == 1;
        raft.initialize(initial_voters).await.map_err(|error| internal(error.into()))?;
        if !is_alone {
            return Ok(());
        }
    } else {
        // The leader sends everything.
        return Ok(());
    }
    let is_ready = move |metrics: &Metrics| {
        leadership::leading(metrics).is_some()
            && metrics.last_applied.is_some_and(|applied| applied.index >= last)
    };
    raft.wait(Some(START_TIMEOUT))
        .metrics(is_ready, "this member leads")
        .await
        .map_err(|error| internal(error.into()))?;
    Ok(())
}

/// Writes a checkpoint and purges the log whenever the log has grown enough.
///
/// On a full disk, it does both after every few writes and purges the log completely, because only then do
/// deletes free space.
async fn keep_checkpoints(raft: Raft, log: Log, state_machine: StateMachine, reserve: Arc<Reserve>) {
    let mut done = 0;
    loop {
        let is_in_need = tokio::select! {
            () = log.grown_beyond(done + reserve.checkpoint_bytes()) => !reserve.is_whole(),
            () = reserve.needed() => true,
            () = log.grown_beyond(done), if !reserve.is_whole() => true,
        };
        if !is_in_need {
            done = log.written();
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
            continue;
        }
        // More deletes are likely to follow, so handle them together.
        tokio::time::sleep(FULL_DISK_DELAY).await;
        if log.written() == done {
            reserve.settle();
            continue; // Nothing has changed since the last attempt.
        }
        done = log.written();
        // The first round frees space in the log, which may allow a smaller state file in the second.
        for _ in 0..2 {
            if let Err(error) = replace_log(&raft, &log, &state_machine, StateMachine::checkpoint).await {
                tracing::warn!(%error, "the store's disk is full, and no space could be freed");
                break;
            }
        }
        reserve.settle();
    }
}

/// Writes the state to disk with `save`, and purges the log completely.
async fn replace_log(
    raft: &Raft,
    log: &Log,
    state_machine: &StateMachine,
    save: fn(&StateMachine) -> Result<(), CheckpointError>,
) -> Result<(), StoreError> {
    let internal = |error: anyhow::Error| StoreError::Internal(error);
    let reaches = async |index: u64, what: fn(&Metrics) -> Option<LogId>, message: &'static str| {
        let is_there = move |metrics: &Metrics| what(metrics).is_some_and(|id| id.index >= index);
        let reached = raft.wait(Some(START_TIMEOUT)).metrics(is_there, message).await;
        reached.map(drop).map_err(|error| StoreError::Internal(error.into()))
    };
    // New entries go to a new file, so that all older files can be deleted.
    let last = log.roll().await.map_err(|error| internal(error.into()))?.unwrap_or_default();
    reaches(last, |metrics| metrics.last_applied, "all is applied").await?;
    let state_machine = state_machine.clone();
    let saved = spawn_blocking(move || save(&state_machine)).await.map_err(|error| internal(error.into()))?;
    saved.map_err(|error| StoreError::Unusable(error.to_string()))?;
    let trigger = raft.trigger();
    trigger.snapshot().await.map_err(|error| internal(error.into()))?;
    reaches(last, |metrics| metrics.snapshot, "a checkpoint is made").await?;
    trigger.purge_log(last).await.map_err(|error| internal(error.into()))?;
    reaches(last, |metrics| metrics.purged, "the log is purged").await
}
