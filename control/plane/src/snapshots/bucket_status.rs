//! The state of the snapshots in a bucket, which the members share in a ConfigMap, and `naru status` reports. It has no secrets.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::{api::core::v1::ConfigMap, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use naru_backup::{corrected_time, time_until_due};
use naru_clock::ClockHistory;
use naru_health::{
    AlertName::{BackupAtRisk, BackupFailing},
    NewestSnapshot, Problem, SnapshotPlace,
};
use naru_store::Revision;
use serde::{Deserialize, Serialize};

/// The time for which other members leave an upload to a member that has gone silent.
pub const LEASE: Duration = Duration::from_mins(1);
/// The interval at which a member checks whether another one's upload has finished.
const LEASE_POLL: Duration = Duration::from_secs(5);
/// The time beyond two intervals after which a snapshot is overdue, as in the alert rule.
const OVERDUE_GRACE: Duration = Duration::from_mins(15);
const DATA_KEY: &str = "status";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BucketStatus {
    /// The random part of the names of this cluster's snapshots. It deletes no others.
    pub(super) series: String,
    /// The store's revision when the series began.
    revision: u64,
    /// The member that uploads, and the time at which it last said so.
    lease: Option<(String, Timestamp)>,
    /// All members; `None` for those without a bucket.
    members: BTreeMap<String, Option<MemberSchedule>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberSchedule {
    bucket: String,
    key_id: String,
    interval_seconds: u64,
    /// The time of the member's newest upload.
    newest: Option<Timestamp>,
    /// That time by the member's clock as it is set now, if that differs.
    #[serde(skip_serializing_if = "Option::is_none")]
    corrected: Option<Timestamp>,
    /// The reason for which its last attempt failed.
    error: Option<String>,
}

impl MemberSchedule {
    pub fn new(bucket: &str, key_id: String, interval: Duration) -> Self {
        // Names of snapshots have whole seconds.
        Self { bucket: bucket.into(), key_id, interval_seconds: interval.as_secs().max(1), ..Self::default() }
    }

    /// The time of the member's newest upload, for reports.
    pub fn newest_time(&self) -> Option<Timestamp> {
        self.newest.map(|newest| self.corrected.unwrap_or(newest))
    }

    /// Whether the snapshots of `other` are as good as this member's own.
    fn is_like(&self, other: &Self) -> bool {
        self.bucket == other.bucket && self.key_id == other.key_id
    }
}

impl BucketStatus {
    pub const NAMESPACE: &str = "kube-system";
    pub const NAME: &str = "naru-snapshots";

    /// The status in its ConfigMap; an empty one if that is damaged.
    pub fn of(map: &ConfigMap) -> Self {
        let text = map.data.as_ref().and_then(|data| data.get(DATA_KEY));
        text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    /// The reasons for which snapshots do not reach their bucket, or soon may not.
    pub fn problems(&self, now: Timestamp) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (name, MemberSchedule { bucket, error, .. }) in self.schedules() {
            problems.extend(error.iter().map(|error| {
                BackupFailing
                    .of_host(name)
                    .because(format!("{name} cannot save snapshots in {bucket}: {error}"))
            }));
        }
        if let Some((newest, schedule)) = self
            .schedules()
            .filter_map(|(_, schedule)| Some((schedule.newest_time()?, schedule)))
            .max_by_key(|(newest, _)| *newest)
            && is_overdue(newest, Duration::from_secs(schedule.interval_seconds), now)
        {
            problems.push(BackupFailing.of_cluster().because(format!(
                "the newest snapshot in {} is of {newest}; give the servers --snapshot-bucket again, or end this warning with \
                 `kubectl delete configmap {} -n {}`",
                schedule.bucket,
                Self::NAME,
                Self::NAMESPACE
            )));
        }
        if let [(name, schedule)] = self.schedules().collect::<Vec<_>>()[..]
            && self.members.len() > 1
        {
            problems.push(BackupAtRisk.of_host(name).because(format!(
                "only {name} saves snapshots in {}, so they stop if it is lost; give the other servers the same flags",
                schedule.bucket
            )));
        }
        if self.schedules().map(|(_, schedule)| &schedule.key_id).collect::<BTreeSet<_>>().len() > 1 {
            problems.push(BackupAtRisk.of_cluster().because(
                "the servers encrypt snapshots with different keys; give all the same --snapshot-key-file",
            ));
        }
        problems
    }

    pub fn newest(&self) -> Option<NewestSnapshot> {
        let uploads =
            self.schedules().filter_map(|(_, schedule)| Some((schedule.newest_time()?, &schedule.bucket)));
        uploads.max().map(|(time, bucket)| NewestSnapshot {
            time,
            place: SnapshotPlace::Bucket { bucket: bucket.clone() },
        })
    }

    /// The ConfigMap that replaces `stored`.
    pub(super) fn to_config_map(&self, stored: Option<&ConfigMap>) -> ConfigMap {
        let new = || ObjectMeta {
            name: Some(Self::NAME.into()),
            namespace: Some(Self::NAMESPACE.into()),
            ..ObjectMeta::default()
        };
        let text = serde_json::to_string_pretty(self).expect("the status is plain data");
        ConfigMap {
            metadata: stored.map_or_else(new, |stored| stored.metadata.clone()),
            data: Some([(DATA_KEY.to_owned(), text)].into()),
            ..ConfigMap::default()
        }
    }

    /// Whether the series is that of this cluster, whose store is at `revision`.
    pub(super) fn has_series(&self, revision: Revision) -> bool {
        !self.series.is_empty() && !Revision(self.revision).is_before_restore(revision)
    }

    /// Begins a series if there is none, or if the cluster has been restored: the original may still run, and its later
    /// snapshots may be needed.
    pub(super) fn continue_series(&mut self, revision: Revision, random: u32) {
        if !self.has_series(revision) {
            *self = Self { series: format!("{random:08x}"), revision: revision.0, ..Self::default() };
        }
    }

    /// Records the control plane's present members, and the settings of one.
    pub(super) fn enroll(
        &mut self,
        member: &str,
        mut schedule: MemberSchedule,
        members: impl Iterator<Item = String>,
    ) {
        let mut earlier = std::mem::take(&mut self.members);
        if let Some(earlier) = earlier.remove(member).flatten().filter(|earlier| earlier.is_like(&schedule)) {
            (schedule.newest, schedule.corrected, schedule.error) =
                (earlier.newest, earlier.corrected, earlier.error);
        }
        self.members = members.map(|name| (name.clone(), earlier.remove(&name).flatten())).collect();
        self.members.insert(member.into(), Some(schedule));
    }

    /// The time until `member`, whose bucket works, should look again. Zero means that it has the lease, and uploads now.
    pub(super) fn claim(&mut self, member: &str, clock: &ClockHistory) -> Duration {
        let now = Timestamp::from_millisecond(clock.now() as i64).unwrap_or(Timestamp::MAX);
        let newest = self.newest_for(member).and_then(|schedule| schedule.newest);
        let Some(schedule) = self.schedule_mut(member) else { return LEASE_POLL };
        let corrected = schedule.newest.and_then(|own| corrected_time(own, clock));
        schedule.corrected = corrected.filter(|time| Some(*time) != schedule.newest);
        let due_in = time_until_due(newest, Duration::from_secs(schedule.interval_seconds), clock);
        if !due_in.is_zero() {
            schedule.error = None;
            return due_in;
        }
        if self
            .lease
            .as_ref()
            .is_some_and(|(holder, renewed)| holder != member && distance(*renewed, now) < LEASE)
        {
            return LEASE_POLL;
        }
        self.take_lease(member, now);
        Duration::ZERO
    }

    pub(super) fn take_lease(&mut self, member: &str, now: Timestamp) {
        self.lease = Some((member.into(), now));
    }

    /// Records that the snapshot of `time` is in the bucket.
    pub(super) fn complete(&mut self, member: &str, time: Timestamp) {
        self.lease.take_if(|(holder, _)| holder.as_str() == member);
        if let Some(schedule) = self.schedule_mut(member) {
            (schedule.newest, schedule.corrected, schedule.error) = (Some(time), None, None);
        }
        // A time from a clock that was ahead would hide all later snapshots.
        for schedule in self.members.values_mut().flatten() {
            schedule.newest.take_if(|newest| *newest > time);
        }
    }

    pub(super) fn fail(&mut self, member: &str, error: &str) {
        self.lease.take_if(|(holder, _)| holder.as_str() == member);
        if let Some(schedule) = self.schedule_mut(member) {
            schedule.error = Some(error.into());
        }
    }

    /// The member that has uploaded the newest snapshot with the bucket and the key of `member`.
    pub(super) fn newest_for(&self, member: &str) -> Option<&MemberSchedule> {
        let own = self.members.get(member)?.as_ref()?;
        self.schedules()
            .map(|(_, other)| other)
            .filter(|other| own.is_like(other))
            .max_by_key(|other| other.newest)
    }

    fn schedules(&self) -> impl Iterator<Item = (&String, &MemberSchedule)> {
        self.members.iter().filter_map(|(name, schedule)| Some((name, schedule.as_ref()?)))
    }

    fn schedule_mut(&mut self, member: &str) -> Option<&mut MemberSchedule> {
        self.members.get_mut(member)?.as_mut()
    }
}

pub(super) fn is_overdue(newest: Timestamp, interval: Duration, now: Timestamp) -> bool {
    distance(newest, now).saturating_sub(OVERDUE_GRACE) / 2 > interval
}

/// Also counts backwards, so that a time from a clock that is far ahead holds up nothing.
fn distance(time: Timestamp, now: Timestamp) -> Duration {
    now.duration_since(time).unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn steady(minute: u64) -> ClockHistory {
        ClockHistory::steady(minute * 60_000)
    }

    fn enroll(status: &mut BucketStatus, member: &str, key_id: &str) {
        let members = ["amber", "birch", "cedar"].map(str::to_owned).into_iter();
        status.enroll(member, MemberSchedule::new("s3://data", key_id.into(), HOUR), members);
        *status = BucketStatus::of(&status.to_config_map(None));
    }

    #[test]
    fn one_member_uploads_each_snapshot_and_another_takes_over_when_it_is_lost() {
        let status = &mut BucketStatus::default();
        enroll(status, "amber", "key");
        enroll(status, "birch", "key");
        assert_eq!(status.claim("amber", &steady(0)), Duration::ZERO);
        assert_eq!(status.claim("birch", &steady(0)), LEASE_POLL);
        status.complete("amber", at(0));
        enroll(status, "amber", "key");
        assert_eq!(status.claim("birch", &steady(30)), HOUR / 2);

        // Amber goes silent during its upload, and then Birch's fails.
        assert_eq!(status.claim("amber", &steady(60)), Duration::ZERO);
        assert_eq!(status.claim("birch", &steady(61)), Duration::ZERO);
        status.fail("birch", "no route");
        assert_eq!(status.claim("amber", &steady(61)), Duration::ZERO);

        // A clock was ahead.
        status.complete("amber", at(9000));
        assert_eq!(status.claim("birch", &steady(120)), Duration::ZERO);
        status.complete("birch", at(120));
        assert_eq!(status.claim("amber", &steady(120)), HOUR);

        enroll(status, "birch", "new key");
        assert_eq!(status.claim("birch", &steady(121)), Duration::ZERO);
    }

    #[test]
    fn a_restored_cluster_begins_a_series_of_its_own() {
        let status = &mut BucketStatus::default();
        status.continue_series(Revision(10), 1);
        enroll(status, "amber", "key");
        status.complete("amber", at(0));
        status.continue_series(Revision(5000), 2);
        assert_eq!(status.series, "00000001");
        status.continue_series(Revision(1_000_005_000), 3);
        enroll(status, "amber", "key");
        assert_eq!((status.series.as_str(), status.newest()), ("00000003", None));
    }

    #[test]
    fn failures_gaps_and_differing_settings_are_reported() {
        let check = |status: &BucketStatus, minute, expected: &str| {
            let problems = status.problems(at(minute));
            assert!(problems.len() == 1 && problems[0].reason.starts_with(expected), "{problems:?}");
        };
        let status = &mut BucketStatus::default();
        enroll(status, "amber", "key");
        status.complete("amber", at(0));
        check(status, 0, "only amber saves snapshots in s3://data");
        enroll(status, "birch", "other key");
        check(status, 0, "the servers encrypt snapshots with different keys");
        enroll(status, "birch", "key");
        status.fail("birch", "no route");
        check(status, 0, "birch cannot save snapshots in s3://data: no route");
        status.claim("birch", &steady(1));
        assert!(status.problems(at(135)).is_empty());
        check(status, 136, "the newest snapshot in s3://data is of 1970-01-01T00:00:00Z");
    }

    #[test]
    fn a_snapshot_of_a_clock_that_was_ahead_is_reported_with_its_real_time() {
        let (status, clock) = (&mut BucketStatus::default(), naru_clock::VirtualClock::new(0));
        enroll(status, "amber", "key");
        clock.jump(9000 * 60_000);
        status.complete("amber", at(9000));
        clock.jump(-9000 * 60_000);
        clock.pass(30 * 60_000);
        assert_eq!(status.claim("amber", &clock.history()), HOUR / 2);
        enroll(status, "amber", "key");
        assert_eq!(status.newest().unwrap().time, at(0));
    }
}
