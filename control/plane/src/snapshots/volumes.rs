//! Backs up the volumes of applications as often as snapshots are saved, and to the same place.
//!
//! As with snapshots, each member fills its own directory, and the members share a bucket. A backup that fails or hangs holds
//! up neither the snapshots nor other namespaces: each namespace has one in progress at most.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use k8s_openapi::api::core::v1::{ConfigMap, ObjectReference};
use naru_access::auth::revocation::is_tenant_stopped;
use naru_apiserver::volumes::{BackupPolicy, VolumeError, Volumes};
use naru_application::{Application, VolumeBackup, names::ApplicationName, volume::BackupStatus};
use naru_controllers::{Event, Recorder};
use naru_model::Object as _;
use naru_store::{Key, Scope, Store};
use naru_tasks::BackoffSchedule;
use tokio::time::{Instant, sleep, timeout};

use super::bucket_status::BucketStatus;

/// The time between checks for new applications, and between attempts that have to wait.
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// The time for which a backup waits for a rollout, a task or a bucket's series before that counts as a failure.
const WAIT_TIMEOUT: Duration = Duration::from_mins(5);
/// Slower than for snapshots, because each attempt may stop the application.
const BACKOFF: BackoffSchedule = BackoffSchedule::new(Duration::from_secs(30), Duration::from_hours(1));
const CONCURRENT_BACKUPS: usize = 4;

pub(super) struct VolumeSchedule {
    pub volumes: Volumes,
    pub store: Store,
    pub recorder: Recorder,
    pub member: String,
    /// A hash of the cluster's CA certificate.
    pub cluster: String,
    /// Whether the backups go to a bucket.
    pub is_shared: bool,
    pub interval: Duration,
    pub retention: usize,
}

/// The next backup of one application.
#[derive(Clone)]
struct NextBackup {
    name: ApplicationName,
    uid: String,
    settings: VolumeBackup,
    due: Instant,
    failures: u32,
    waits_since: Option<Instant>,
}

impl VolumeSchedule {
    pub async fn run(self: Arc<Self>) {
        let (mut planned, mut busy) = (BTreeMap::new(), Vec::new());
        let mut attempts = FuturesUnordered::new();
        loop {
            planned = self.plan(planned);
            let mut due: Vec<_> =
                planned.values().filter(|next| next.due <= Instant::now()).cloned().collect();
            due.sort_by_key(|next| next.due);
            for next in due {
                if busy.len() < CONCURRENT_BACKUPS && !busy.contains(&next.name.namespace) {
                    busy.push(next.name.namespace.clone());
                    attempts.push(self.attempt(next).boxed());
                }
            }
            tokio::select! {
                Some(next) = attempts.next() => {
                    busy.retain(|namespace| *namespace != next.name.namespace);
                    planned.insert(next.uid.clone(), next);
                }
                () = sleep(CHECK_EVERY.min(self.interval)) => {}
            }
        }
    }

    /// The next backup of each application that has been ready, by its uid. New settings end a back-off.
    fn plan(&self, mut earlier: BTreeMap<String, NextBackup>) -> BTreeMap<String, NextBackup> {
        let view = self.store.snapshot();
        let scope = Scope::all("persistentvolumeclaims");
        // A suspended tenant has no pod for a dump, and copies would only displace its older backups.
        let claims =
            view.range(&scope, None).filter(|claim| !is_tenant_stopped(&view, &claim.meta.namespace));
        // Found by their claims, because most applications have none.
        let planned = claims.filter_map(|claim| {
            let name =
                ApplicationName::new(&claim.meta.namespace, ApplicationName::in_labels(&claim.meta.labels)?);
            let name = name.ok().filter(|name| name.data_name() == claim.meta.name)?;
            let entry = view.get(&Key::new("applications.naru.dev", &name.namespace, &name.name))?;
            let application = entry.typed::<Application>().ok()?;
            application.status.as_ref()?.version?;
            let (uid, settings) =
                (application.uid().to_owned(), application.spec.storage.as_ref()?.backup.clone()?);
            let known = earlier.remove(&uid).filter(|known| known.settings == settings);
            Some(known.unwrap_or(NextBackup {
                name,
                uid,
                settings,
                due: Instant::now(),
                failures: 0,
                waits_since: None,
            }))
        });
        planned.map(|next| (next.uid.clone(), next)).collect()
    }

    async fn attempt(&self, mut next: NextBackup) -> NextBackup {
        let soon = CHECK_EVERY.min(self.interval);
        let delay = match self.back_up(&next.name).await {
            Ok(delay) => {
                (next.failures, next.waits_since) = (0, None);
                delay
            }
            Err(VolumeError::Locked(_)) => soon,
            Err(
                VolumeError::NotReady | VolumeError::InUse(_) | VolumeError::NoSeries | VolumeError::LockLost,
            ) if next.waits_since.get_or_insert_with(Instant::now).elapsed() < WAIT_TIMEOUT => soon,
            Err(error) => {
                self.report(&next, &error).await;
                next.failures = next.failures.saturating_add(1);
                BACKOFF.after_failures(next.failures).min(self.interval)
            }
        };
        NextBackup { due: Instant::now() + delay, ..next }
    }

    async fn back_up(&self, name: &ApplicationName) -> Result<Duration, VolumeError> {
        let series = self.series().ok_or(VolumeError::NoSeries)?;
        let policy = BackupPolicy {
            series,
            is_shared: self.is_shared,
            interval: self.interval,
            retention: self.retention,
        };
        let outcome = timeout(Volumes::TIMEOUT, self.volumes.back_up_if_due(name, &policy)).await;
        outcome.map_err(|_| VolumeError::TimedOut(Volumes::TIMEOUT))?
    }

    /// The beginning of the names of this member's snapshots. `None` until the task for those has begun a series.
    fn series(&self) -> Option<String> {
        if !self.is_shared {
            return Some(format!("{}-{}", self.member, self.cluster));
        }
        let view = self.store.snapshot();
        let entry = view.get(&Key::new("configmaps", BucketStatus::NAMESPACE, BucketStatus::NAME))?;
        let status = BucketStatus::of(&*entry.typed::<ConfigMap>().ok()?);
        status.has_series(view.revision()).then(|| format!("{}-{}", self.cluster, status.series))
    }

    async fn report(&self, NextBackup { name, uid, .. }: &NextBackup, error: &VolumeError) {
        tracing::error!(%error, namespace = name.namespace, application = name.name, "a volume is not backed up");
        let about = ObjectReference {
            api_version: Some("naru.dev/v1alpha1".into()),
            kind: Some("Application".into()),
            namespace: Some(name.namespace.clone()),
            name: Some(name.name.clone()),
            uid: Some(uid.clone()),
            ..ObjectReference::default()
        };
        let output = match error {
            VolumeError::Agent { output, .. } if !output.is_empty() => format!(": {output}"),
            _ => String::new(),
        };
        let event = Event::warning("BackupFailed", format!("cannot back up the volume: {error}{output}"));
        self.recorder.record(&about, &event, &event.message);
        // If this fails, too, the backup becomes overdue.
        let _ = self
            .volumes
            .record(name, |status| BackupStatus { error: Some(error.to_string()), ..status })
            .await;
    }
}
