//! Writes pod statuses: only the latest of each pod, with a limit on the writes in flight.
//!
//! A quick start costs one write: a status that only says "starting" is held back for a moment, and is never written if
//! a newer one arrives meanwhile.

use std::{
    collections::{BTreeSet, HashMap, HashSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::PodStatus;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::patch::status_patch;
use crate::{
    cluster::{Cluster, ClusterError},
    identity::PodIdentity,
};

/// The maximum number of concurrent writes. The API server commits concurrent writes with one disk sync, so many at
/// once are cheaper than a few.
const IN_FLIGHT: usize = 64;
const SOON: Duration = Duration::from_millis(1500);
const MOMENT: Duration = Duration::from_millis(300);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Queues pod statuses from the workers and writes them to the API server.
pub struct StatusWriter {
    cluster: Arc<dyn Cluster>,
    /// The lock is held only briefly, never across an await.
    queue: Mutex<Queue>,
    wake: Notify,
}

/// How soon a status must be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    Now,
    /// The pod may have terminated before any client can react to the status.
    InAMoment,
    /// An intermediate status that the next one will probably supersede.
    Soon,
}

impl Urgency {
    /// The time that a status is held back.
    fn delay(self) -> Duration {
        match self {
            Self::Now => Duration::ZERO,
            Self::InAMoment => MOMENT,
            Self::Soon => SOON,
        }
    }
}

#[derive(Default)]
struct Queue {
    waiting: HashMap<String, Entry>,
    /// The uids of pods whose status write is due, in order.
    due: VecDeque<String>,
    held: BTreeSet<(Instant, String)>,
    /// The uids of pods with a write in flight. Two concurrent writes for one pod could be reordered.
    in_flight: HashSet<String>,
}

struct Entry {
    pod: PodIdentity,
    /// The status on the API server, against which the patch is computed.
    old: Option<PodStatus>,
    status: PodStatus,
    is_due: bool,
    written: Vec<oneshot::Sender<bool>>,
}

/// An in-flight write of one pod's status.
struct Turn<'a> {
    writer: &'a StatusWriter,
    uid: String,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.writer.finish(&self.uid);
    }
}

impl StatusWriter {
    pub fn new(cluster: Arc<dyn Cluster>) -> Self {
        Self { cluster, queue: Mutex::default(), wake: Notify::new() }
    }

    /// Queues a status, replacing any pending status of the pod.
    pub fn publish(&self, pod: &PodIdentity, old: Option<&PodStatus>, status: PodStatus, urgency: Urgency) {
        self.enqueue(pod, old, status, urgency, None);
    }

    /// Writes the status at once. Returns true when the API has stored it, false if it will never accept it.
    pub async fn publish_and_wait(
        &self,
        pod: &PodIdentity,
        old: Option<&PodStatus>,
        status: PodStatus,
    ) -> bool {
        let (sender, receiver) = oneshot::channel();
        self.enqueue(pod, old, status, Urgency::Now, Some(sender));
        receiver.await.unwrap_or(false)
    }

    fn enqueue(
        &self,
        pod: &PodIdentity,
        old: Option<&PodStatus>,
        status: PodStatus,
        urgency: Urgency,
        written: Option<oneshot::Sender<bool>>,
    ) {
        let mut queue = self.queue.lock();
        let is_new = !queue.waiting.contains_key(&pod.uid);
        let entry = queue.waiting.entry(pod.uid.clone()).or_insert_with(|| Entry {
            pod: pod.clone(),
            old: old.cloned(),
            status: PodStatus::default(),
            is_due: false,
            written: Vec::new(),
        });
        entry.status = status;
        entry.written.extend(written);
        if urgency == Urgency::Now && !entry.is_due {
            entry.is_due = true;
            queue.due.push_back(pod.uid.clone());
            self.wake.notify_one();
        } else if !entry.is_due && (is_new || urgency == Urgency::InAMoment) {
            queue.held.insert((Instant::now() + urgency.delay(), pod.uid.clone()));
            self.wake.notify_one();
        }
    }

    /// Writes until `shutdown`.
    pub async fn run(self: Arc<Self>, shutdown: CancellationToken) {
        let mut writes = JoinSet::new();
        loop {
            while writes.len() < IN_FLIGHT
                && let Some(entry) = self.next_due()
            {
                let writer = self.clone();
                writes.spawn(async move {
                    // However this write ends, the guard unblocks the pod's next status.
                    let _turn = Turn { writer: &writer, uid: entry.pod.uid.clone() };
                    writer.write(entry).await;
                });
            }
            let next_held = self.next_held();
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = self.wake.notified() => (),
                Some(_) = writes.join_next() => (),
                () = tokio::time::sleep_until(next_held.unwrap_or_else(Instant::now)), if next_held.is_some() => (),
            }
        }
    }

    fn next_due(&self) -> Option<Entry> {
        let mut queue = self.queue.lock();
        let now = Instant::now();
        while queue.held.first().is_some_and(|(at, _)| *at <= now) {
            let (_, uid) = queue.held.pop_first().expect("it was there a line ago");
            if let Some(entry) = queue.waiting.get_mut(&uid)
                && !entry.is_due
            {
                entry.is_due = true;
                queue.due.push_back(uid);
            }
        }
        while let Some(uid) = queue.due.pop_front() {
            // A pod with a write in flight is checked again after that write.
            if !queue.in_flight.contains(&uid)
                && let Some(entry) = queue.waiting.remove(&uid)
            {
                queue.in_flight.insert(uid);
                return Some(entry);
            }
        }
        None
    }

    fn finish(&self, uid: &str) {
        let mut queue = self.queue.lock();
        queue.in_flight.remove(uid);
        if queue.waiting.get(uid).is_some_and(|entry| entry.is_due) {
            queue.due.push_back(uid.to_owned());
        }
    }

    fn next_held(&self) -> Option<Instant> {
        self.queue.lock().held.first().map(|(at, _)| *at)
    }

    async fn write(&self, entry: Entry) {
        let patch = status_patch(&entry.pod.uid, entry.old.as_ref(), &entry.status);
        let result = self.cluster.patch_pod_status(&entry.pod, &patch).await;
        let is_written = match result {
            Ok(()) => true,
            // The pod is gone, or was replaced by another one of the same name. Its status is obsolete.
            Err(ClusterError::NotFound(_) | ClusterError::Conflict(_)) => false,
            Err(ClusterError::Refused(message) | ClusterError::NodeRemoved(message)) => {
                tracing::error!(pod = entry.pod.long_name(), message, "the API refused a pod's status");
                false
            }
            Err(ClusterError::Unavailable(message)) => {
                tracing::warn!(
                    pod = entry.pod.long_name(),
                    message,
                    "a pod's status could not be written yet"
                );
                tokio::time::sleep(RETRY_AFTER).await;
                self.retry(entry);
                return;
            }
        };
        for written in entry.written {
            let _ = written.send(is_written); // The receiver may have stopped waiting.
        }
    }

    /// Requeues the entry, unless a newer status is already queued.
    fn retry(&self, mut entry: Entry) {
        let mut queue = self.queue.lock();
        let uid = entry.pod.uid.clone();
        if let Some(newer) = queue.waiting.get_mut(&uid) {
            newer.written.append(&mut entry.written);
        } else {
            entry.is_due = true;
            queue.waiting.insert(uid, entry); // `finish` makes it due.
        }
    }
}
