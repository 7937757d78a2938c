//! The pod's volumes: made before the sandbox, and brought up to date while the pod runs.

use std::time::{Duration, Instant};

use super::{Worker, actions::Failed, report::remove};
use crate::{
    cluster::recently,
    status::EventKind,
    volumes::{self, MountFailure, VolumeSources},
};

const TEAR_DOWN_AGAIN_AFTER: Duration = Duration::from_secs(2);

impl Worker {
    /// Refreshes the mounted volumes: sources such as ConfigMaps may have changed, and volumes may have been expanded.
    pub(super) async fn refresh_volumes(&mut self) {
        let may_change = self.pod.spec().volumes.iter().flatten().any(volumes::may_change);
        let is_mounted = self.volumes.is_some() || self.observed.has_running();
        if std::mem::take(&mut self.refresh_wanted)
            && may_change
            && is_mounted
            && self.memory.termination.is_none()
        {
            // Failures are already reported; mounted volumes stay as they are.
            let _ = Box::pin(self.set_up_volumes(recently())).await;
        }
    }

    pub(super) async fn set_up_volumes(&mut self, not_before: Instant) -> Result<(), Failed> {
        self.refuse_device_claims()?;
        let addresses = self.addresses();
        let sources = VolumeSources {
            pod: &self.pod,
            objects: &self.context.objects,
            certificates: &self.context.storage.certificates,
            persistent: &self.context.storage.volumes,
            events: &self.context.node.events,
            directories: &self.context.node.directories,
            addresses: &addresses,
            allocatable: self.context.allocatable.within(self.pod.spec()),
            budget: self.context.storage.texts.budget(&self.pod),
            not_before,
        };
        match sources.set_up().await {
            Ok(paths) => {
                self.volumes = Some(paths);
                self.volumes_fresh_at = Some(not_before);
                Ok(())
            }
            Err(failures) => {
                for message in failures.iter().map(MountFailure::message) {
                    self.context.node.events.pod(
                        &self.pod.identity,
                        EventKind::Warning,
                        "FailedMount",
                        message,
                    );
                }
                Err(Failed { retry_in: None })
            }
        }
    }

    /// Keeps a pod that claims a device Pending. Such a pod only gets here if it bypasses the scheduler.
    fn refuse_device_claims(&self) -> Result<(), Failed> {
        let Some(claim) = self.pod.spec().resource_claims.iter().flatten().next() else { return Ok(()) };
        let message = format!(
            "resource claim {:?} cannot be prepared, because Naru allocates no devices; remove spec.resourceClaims to run \
             without them",
            claim.name
        );
        let reason = "FailedPrepareDynamicResources";
        self.context.node.events.pod(&self.pod.identity, EventKind::Warning, reason, message);
        Err(Failed { retry_in: None })
    }

    /// Returns false if a volume could not be torn down yet. No event signals when it can be, so the worker is woken to
    /// retry.
    pub(super) async fn remove_volumes(&mut self) -> bool {
        self.volumes = None;
        if let Err(reason) = self.context.storage.volumes.tear_down(&self.pod.identity.uid).await {
            self.context.node.events.pod(&self.pod.identity, EventKind::Warning, "FailedUnMount", reason);
            tokio::time::sleep(TEAR_DOWN_AGAIN_AFTER).await;
            self.inbox.nudge();
            return false;
        }
        self.context.storage.certificates.forget(&self.pod.identity.uid);
        for volumes in self.context.node.directories.volumes(&self.pod.identity.uid) {
            remove(&volumes).await;
        }
        self.context.storage.texts.forget(&self.pod.identity.uid);
        true
    }
}
