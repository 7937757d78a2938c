//! Saves snapshots of the cluster on a schedule, in a directory or a bucket, and deletes the oldest.

mod bucket;
mod bucket_status; // The members' shared state. Pure.
mod directory;
mod volumes; // The backups of applications' volumes.

use std::{path::PathBuf, sync::Arc, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::ObjectReference;
use naru_apimachinery::ApiClient;
use naru_apiserver::api::ServerState;
pub use naru_backup::SnapshotDestination;
use naru_controllers::{Event, Recorder};
use naru_health::{AlertName, Problem};
pub use naru_health::{NewestSnapshot, SnapshotPlace};
use naru_tasks::{BackoffSchedule, Supervisor};
use parking_lot::Mutex;
use prometheus_client::{
    metrics::{
        counter::Counter,
        gauge::{ConstGauge, Gauge},
    },
    registry::Registry,
};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use bucket::BucketSnapshots;
pub use bucket_status::BucketStatus;
use directory::DirectorySnapshots;
use volumes::VolumeSchedule;

/// The longest sleep, so that a clock that is set or a suspended host delays no snapshot for long.
const CHECK_EVERY: Duration = Duration::from_secs(30);
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(10), Duration::from_mins(5));

/// When a member saves snapshots, and where.
#[derive(Debug, Clone)]
pub struct SnapshotSchedule {
    pub interval: Duration,
    /// The number of snapshots to keep.
    pub retention: usize,
    pub destination: SnapshotDestination,
    /// The time after the member's start in which it saves none in a directory.
    pub start_delay: Duration,
    /// Whether those in a directory keep to a share of its disk.
    pub is_bounded: bool,
    /// The configuration of encryption at rest, if those in a directory are encrypted like the store.
    pub encryption: Option<PathBuf>,
}

/// A member's schedule, with its metrics.
pub(super) struct ScheduledSnapshots {
    schedule: SnapshotSchedule,
    member: String,
    /// A hash of the cluster's CA certificate.
    cluster: String,
    /// The Unix time of the newest snapshot; 0 without one.
    newest: Gauge,
    failures: Counter,
    /// The time at which the last attempt ended, and its error. Locked briefly.
    last_attempt: Mutex<(Timestamp, Option<String>)>,
}

enum Saver {
    Directory(Arc<DirectorySnapshots>),
    Bucket(Box<BucketSnapshots>),
}

impl ScheduledSnapshots {
    /// Registers the metrics of the snapshots in `registry`.
    pub fn new(schedule: SnapshotSchedule, member: &str, ca: &str, registry: &mut Registry) -> Self {
        let cluster = hex::encode(&Sha256::digest(ca)[..4]);
        let (newest, failures) = (Gauge::default(), Counter::default());
        let registry = registry.sub_registry_with_prefix("naru_snapshot");
        let help = "When the newest scheduled snapshot in this member's directory or bucket was taken, as Unix time; 0 without one";
        registry.register("last_success_timestamp_seconds", help, newest.clone());
        let interval = ConstGauge::new(schedule.interval.as_secs_f64());
        registry.register("interval_seconds", "Time between scheduled snapshots", interval);
        registry.register("failures", "Scheduled snapshots that were not saved", failures.clone());
        Self {
            schedule,
            member: member.into(),
            cluster,
            newest,
            failures,
            last_attempt: Mutex::new((Timestamp::now(), None)),
        }
    }

    /// Starts the task that saves each snapshot when it is due.
    pub fn start(self, state: Arc<ServerState>, client: ApiClient, supervisor: &Supervisor) -> Arc<Self> {
        let (snapshots, recorder) = (Arc::new(self), Recorder::new(client.clone(), "snapshots", supervisor));
        let started = snapshots.clone();
        let volumes = Arc::new(VolumeSchedule {
            volumes: state.volumes().clone(),
            store: client.store().clone(),
            recorder: recorder.clone(),
            member: snapshots.member.clone(),
            cluster: snapshots.cluster.clone(),
            is_shared: matches!(snapshots.schedule.destination, SnapshotDestination::Bucket(_)),
            interval: snapshots.schedule.interval.max(Duration::from_secs(1)),
            retention: snapshots.schedule.retention,
        });
        supervisor.keep_endless("volume backups", move || volumes.clone().run());
        supervisor.keep_endless("scheduled snapshots", move || {
            snapshots.clone().run(state.clone(), client.clone(), recorder.clone())
        });
        started
    }

    /// The reason for which snapshots do not reach this member's directory. Those for a bucket are in [`BucketStatus`].
    pub fn directory_problem(&self, now: Timestamp) -> Option<Problem> {
        let SnapshotDestination::Directory(dir) = &self.schedule.destination else { return None };
        let (ended, error) = self.last_attempt.lock().clone();
        let ended =
            naru_backup::corrected_time(ended, &naru_clock::Clock::system().history()).unwrap_or(ended);
        let hangs = bucket_status::is_overdue(ended, self.schedule.interval, now);
        let error = error.or_else(|| hangs.then(|| format!("no attempt has finished since {ended:.0}")))?;
        let reason = format!("{} cannot save snapshots in {}: {error}", self.member, dir.display());
        Some(AlertName::BackupFailing.of_host(&self.member).because(reason))
    }

    /// The newest snapshot in this member's directory.
    pub fn newest_in_directory(&self) -> Option<NewestSnapshot> {
        let SnapshotDestination::Directory(dir) = &self.schedule.destination else { return None };
        let time = Timestamp::from_second(self.newest.get()).ok().filter(|time| time.as_second() > 0)?;
        let place = SnapshotPlace::Directory { server: self.member.clone(), path: dir.display().to_string() };
        Some(NewestSnapshot { time, place })
    }

    async fn run(self: Arc<Self>, state: Arc<ServerState>, client: ApiClient, recorder: Recorder) {
        let (mut saver, mut failures) = (self.saver(client), 0_u32);
        loop {
            let outcome = saver.save_if_due(&state).await;
            *self.last_attempt.lock() = (Timestamp::now(), outcome.clone().err());
            let delay = match outcome {
                Ok(delay) => {
                    failures = 0;
                    delay.min(CHECK_EVERY)
                }
                Err(error) => {
                    failures = failures.saturating_add(1);
                    let delay = BACKOFF.after_failures(failures).min(self.schedule.interval);
                    self.report(&error, delay, &recorder);
                    delay
                }
            };
            tokio::time::sleep(delay).await;
        }
    }

    fn saver(&self, client: ApiClient) -> Saver {
        let (member, cluster, newest) = (self.member.clone(), self.cluster.clone(), self.newest.clone());
        let (interval, retention) = (self.schedule.interval, self.schedule.retention);
        match self.schedule.destination.clone() {
            SnapshotDestination::Directory(dir) => Saver::Directory(Arc::new(DirectorySnapshots {
                dir,
                prefix: format!("{member}-{cluster}"),
                interval,
                retention,
                is_bounded: self.schedule.is_bounded,
                not_before: Instant::now() + self.schedule.start_delay,
                encryption: self.schedule.encryption.clone(),
                keys: Mutex::default(),
                newest,
            })),
            SnapshotDestination::Bucket(bucket) => Saver::Bucket(Box::new(BucketSnapshots {
                bucket,
                client,
                member,
                cluster,
                interval,
                retention,
                newest,
                is_checked: false,
            })),
        }
    }

    fn report(&self, error: &str, delay: Duration, recorder: &Recorder) {
        self.failures.inc();
        let destination = match &self.schedule.destination {
            SnapshotDestination::Directory(dir) => dir.display().to_string(),
            SnapshotDestination::Bucket(bucket) => bucket.url().to_owned(),
        };
        tracing::error!(%error, %destination, "a scheduled snapshot is not saved; the next attempt is in {delay:?}");
        // Tenants may read the namespace `default`, where other events about members are.
        let about = ObjectReference {
            kind: Some("Member".into()),
            namespace: Some(BucketStatus::NAMESPACE.into()),
            name: Some(self.member.clone()),
            ..ObjectReference::default()
        };
        let event =
            Event::warning("SnapshotFailed", format!("Cannot save a snapshot in {destination}: {error}"));
        recorder.record(&about, &event, &event.message);
    }
}

impl Saver {
    /// Returns the time until the next check.
    async fn save_if_due(&mut self, state: &ServerState) -> Result<Duration, String> {
        match self {
            Self::Directory(saver) => {
                saver.clone().save_if_due(state).await.map_err(|error| error.to_string())
            }
            Self::Bucket(saver) => saver.save_if_due(state).await,
        }
    }
}
