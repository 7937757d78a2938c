//! The problems that only a member itself can see: its disks, its certificates, its images, and the snapshots in its directory.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use naru_access::auth::pki::{Pki, RENEWAL_DAYS};
use naru_apimachinery::ApiClient;
use naru_health::{AlertName, Problem};
use serde_json::json;

use super::{
    config_maps::{self, MEMBER_PROBLEMS, MEMBER_SNAPSHOTS},
    webhook::CHECK_EVERY,
};
use crate::{image_copies::OtherMembers, snapshots::ScheduledSnapshots};

/// The free space below which a disk counts as full, unless that is more than a tenth of it.
const MIN_FREE_BYTES: u64 = 1 << 30;
/// A certificate with less time left has not been renewed for a day.
const MIN_VALIDITY: SignedDuration = SignedDuration::from_hours((RENEWAL_DAYS - 1) * 24);

pub(crate) struct MemberChecks {
    pub name: String,
    /// The directories of its stores.
    pub dirs: Vec<PathBuf>,
    pub pki: Arc<Pki>,
    pub others: Arc<OtherMembers>,
    pub snapshots: Option<Arc<ScheduledSnapshots>>,
}

impl MemberChecks {
    /// Keeps the member's problems and its newest snapshot where the leader and `naru status` read them. Never returns.
    pub async fn publish(self: Arc<Self>, client: ApiClient) {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let problems = self.problems(Timestamp::now());
            let report = (!problems.is_empty()).then(|| json!(problems).to_string());
            config_maps::set(&client, MEMBER_PROBLEMS, &self.name, report).await;
            let newest = self.snapshots.as_ref().and_then(|snapshots| snapshots.newest_in_directory());
            config_maps::set(
                &client,
                MEMBER_SNAPSHOTS,
                &self.name,
                newest.map(|newest| json!(newest).to_string()),
            )
            .await;
        }
    }

    pub(super) fn problems(&self, now: Timestamp) -> Vec<Problem> {
        let name = &self.name;
        let expiring =
            self.pki.expiries().into_iter().filter(|(_, expiry)| expiry.duration_since(now) < MIN_VALIDITY);
        let certificates = expiring.map(|(certificate, expiry)| {
            let reason =
                format!("the certificate {certificate} of the server {name} is valid only until {expiry:.0}");
            AlertName::CertificateFailing.of_host(name).because(reason)
        });
        let snapshots = self.snapshots.as_ref().and_then(|snapshots| snapshots.directory_problem(now));
        self.dirs
            .iter()
            .filter_map(|dir| self.disk_problem(dir))
            .chain(certificates)
            .chain(snapshots)
            .chain(self.image_problem())
            .collect()
    }

    fn image_problem(&self) -> Option<Problem> {
        let lost = self.others.lost_images.lock();
        let (first, rest) = lost.split_first()?;
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        Some(AlertName::MemberUnhealthy.of_host(&self.name).because(format!(
            "the server {} has lost the content of the image {first}{more}, and gets it from no other server: deploy or import \
             it again, or remove it with `naru image rm`",
            self.name
        )))
    }

    /// The reason leaves out the free space, so that it is not rewritten every few seconds.
    fn disk_problem(&self, dir: &Path) -> Option<Problem> {
        let disk = rustix::fs::statvfs(dir).ok()?;
        let needed = (disk.f_blocks.saturating_mul(disk.f_frsize) / 10).min(MIN_FREE_BYTES);
        (disk.f_bavail.saturating_mul(disk.f_frsize) < needed).then(|| {
            let reason = format!(
                "the server {} has less than {} MiB free in {}",
                self.name,
                needed >> 20,
                dir.display()
            );
            AlertName::DiskFull.of_host(&self.name).because(reason)
        })
    }
}
