//! The versions in an application's status, and the choice of the one that each track runs.

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use naru_application::{
    ApplicationSpec, ApplicationStatus, ReleaseState, Version, VersionRecord, VersionState, names::Track,
};

/// The number of earlier good versions that the history keeps, and also that of other versions.
const KEPT: usize = 5;
/// The bytes of JSON for these versions together. The object must stay small enough to be written.
const KEPT_BYTES: usize = 384 << 10;

/// The version that a track must run.
#[derive(Debug, Clone)]
pub struct Target {
    pub track: Track,
    pub record: VersionRecord,
    /// Whether the version has yet to become ready on this track.
    pub is_trial: bool,
}

/// Appends a record, and returns its number. A return to a good version gets the image that this had.
pub fn add(
    status: &mut ApplicationStatus,
    version: Version,
    state: VersionState,
    author: Option<String>,
    now: Timestamp,
) -> i64 {
    let number = status.next_number();
    // The API keeps whole seconds, also in the creation times of pods.
    let time = Timestamp::from_second(now.as_second()).ok().map(Time);
    let (message, log) = (None, None);
    // New secrets repeat the desired version. After its release command, it must keep that command's image.
    let is_repeated = |record: &VersionRecord| {
        Some(record.number) == status.desired_version && !version.release.is_empty() && record.is_released()
    };
    let mut same = status.history.iter().filter(|record| record.version == version);
    let earlier = same.rfind(|record| record.has_served() || is_repeated(record));
    let is_released = version.release.is_empty() || earlier.is_some() || is_restart(status, &version);
    let release = (!is_released).then_some(ReleaseState::Pending);
    let image_digest = earlier.and_then(|record| record.image_digest.clone());
    // A rollback or a restart gets the pods that have worked before.
    let mut served = status.history.iter().filter(|record| record.has_served());
    let original = served.rfind(|record| version.is_restart_of(&record.version));
    let default_seccomp = original.is_none_or(|record| record.default_seccomp);
    status.history.push(VersionRecord {
        number,
        time,
        author,
        state,
        message,
        log,
        image_digest,
        release,
        failed_requests: false,
        default_seccomp,
        logins: Vec::new(),
        handlers: None,
        version,
    });
    number
}

/// Whether `version` only gives new pods to one that serves. With a tag, it may have another image.
fn is_restart(status: &ApplicationStatus, version: &Version) -> bool {
    let mut serving =
        [status.version, status.canary_version].into_iter().filter_map(|number| status.record(number?));
    version.image.contains('@') && serving.any(|record| version.is_restart_of(&record.version))
}

pub fn record_mut(status: &mut ApplicationStatus, number: i64) -> Option<&mut VersionRecord> {
    status.history.iter_mut().find(|record| record.number == number)
}

pub fn set_digest(status: &mut ApplicationStatus, number: i64, digest: Option<String>) {
    if let Some(record) = record_mut(status, number) {
        record.image_digest = digest;
    }
}

/// The number of the record that stands for `version` already: the stable one, the desired one, or the canary.
pub fn find(status: &ApplicationStatus, version: &Version, may_retry: bool) -> Option<i64> {
    let numbers = [status.version, status.desired_version, status.canary_version];
    let mut records = numbers.into_iter().filter_map(|number| status.record(number?));
    let is_retried =
        |record: &VersionRecord| may_retry && record.state == VersionState::Failed && record.is_released();
    records.find(|record| record.version == *version && !is_retried(record)).map(|record| record.number)
}

/// Makes `number` the desired version, which ends the rollouts of all others.
pub fn desire(status: &mut ApplicationStatus, number: i64) {
    status.desired_version = Some(number);
    for record in &mut status.history {
        if record.state == VersionState::Starting && record.number != number {
            record.state = VersionState::Superseded;
        }
    }
}

/// Records that the version is ready on its track.
pub fn succeed(status: &mut ApplicationStatus, target: &Target) {
    let (serving, state) = match target.track {
        Track::Stable => (&mut status.version, VersionState::Good),
        Track::Canary => (&mut status.canary_version, VersionState::Canary),
    };
    *serving = Some(target.record.number);
    replace(status, VersionRecord { state, message: None, log: None, ..target.record.clone() });
}

pub fn fail(status: &mut ApplicationStatus, target: &Target, message: String, log: Option<String>) {
    let record = target.record.clone();
    replace(status, VersionRecord { state: VersionState::Failed, message: Some(message), log, ..record });
}

/// The version that `track` must run. `None` if there must be no canary, or if the first version lacks its release.
pub fn target(status: &ApplicationStatus, spec: &ApplicationSpec, track: Track) -> Option<Target> {
    let record = |number: Option<i64>| status.record(number?);
    let (desired, canary) = (record(status.desired_version)?, record(status.canary_version));
    let is_pending =
        desired.is_released() && matches!(desired.state, VersionState::Starting | VersionState::Canary);
    let (record, is_trial) = match (track, record(status.version)) {
        (Track::Stable, None) if !desired.is_released() => return None,
        // A first version has nothing to return to, and keeps trying.
        (Track::Stable, None) => (desired, true),
        (Track::Stable, Some(_)) if is_pending && spec.canary.is_none() => (desired, true),
        (Track::Stable, Some(stable)) => (stable, false),
        (Track::Canary, None) => return None,
        (Track::Canary, Some(stable)) if stable.number == desired.number => return None,
        // The canary keeps its share until its promotion is over.
        (Track::Canary, Some(_)) if spec.canary.is_none() => {
            (canary.filter(|canary| is_pending && canary.number == desired.number)?, false)
        }
        (Track::Canary, Some(_)) if is_pending => (desired, status.canary_version != Some(desired.number)),
        (Track::Canary, Some(_)) => (canary?, false),
    };
    Some(Target { track, record: record.clone(), is_trial })
}

/// The version that serves on the target's track, if the target is another attempt at a version that has just failed.
pub fn serving_before_retry(status: &ApplicationStatus, target: &Target) -> Option<Target> {
    let previous = status.record(target.record.number.checked_sub(1)?)?;
    let is_retry = target.is_trial
        && previous.state == VersionState::Failed
        && previous.version == target.record.version;
    let number = if target.track == Track::Stable { status.version } else { status.canary_version };
    let record = status.record(number.filter(|_| is_retry)?)?.clone();
    Some(Target { track: target.track, record, is_trial: false })
}

/// Drops the oldest records. The newest always stays, so that its number is not used again.
pub fn prune(status: &mut ApplicationStatus) {
    let newest = status.history.last().map(|record| record.number);
    let needed = [status.version, status.desired_version, status.canary_version, newest];
    let (mut good, mut others, mut bytes) = (0, 0, 0);
    status.history.reverse();
    status.history.retain(|record| {
        if needed.contains(&Some(record.number)) || record.release == Some(ReleaseState::Running) {
            return true;
        }
        let has_worked = record.has_served() && !record.failed_requests;
        let count = if has_worked { &mut good } else { &mut others };
        *count += 1;
        *count <= KEPT && {
            bytes += serde_json::to_vec(record).map_or(0, |json| json.len());
            bytes <= KEPT_BYTES
        }
    });
    status.history.reverse();
}

fn replace(status: &mut ApplicationStatus, new: VersionRecord) {
    if let Some(old) = record_mut(status, new.number) {
        *old = new;
    }
}
