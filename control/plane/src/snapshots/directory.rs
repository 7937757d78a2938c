//! Snapshots in a directory. Each member saves its own.
//!
//! The files are the only state: the next snapshot is due one interval after the time in the newest file's name. So restarts
//! neither skip snapshots nor add any. Older files are deleted only after a new one is complete.

use std::{
    fs,
    io::{self, BufWriter},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use naru_apiserver::api::ServerState;
use naru_backup::Backup;
use naru_files::durable::{self, Flush};
use prometheus_client::metrics::gauge::Gauge;

/// The time in a file's name, in UTC.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const EXTENSION: &str = ".snapshot";
/// The space that a snapshot leaves free on its disk, which may be that of the store.
const RESERVED_BYTES: u64 = 256 << 20;

/// The snapshots of one member. Their names begin with the member's and the cluster's, so that several members can share a
/// directory, and a server that has lost its data does not delete the snapshots from which it could be restored.
pub(super) struct DirectorySnapshots {
    pub dir: PathBuf,
    /// `MEMBER-CLUSTER`.
    pub prefix: String,
    pub interval: Duration,
    pub retention: usize,
    /// The Unix time of the newest file; 0 without one.
    pub newest: Gauge,
}

impl DirectorySnapshots {
    /// Returns the time until the next check.
    pub async fn save_if_due(self: Arc<Self>, state: &ServerState) -> io::Result<Duration> {
        let (now, listing) = (Timestamp::now(), self.clone());
        // The directory may be on a file server that hangs.
        let delay = tokio::task::spawn_blocking(move || listing.due_in(now)).await??;
        if delay.is_zero() {
            let backup = state.collect_backup(false).await.map_err(io::Error::other)?;
            tokio::task::spawn_blocking(move || self.write(backup, now).and_then(|()| self.prune(now)))
                .await??;
        }
        Ok(delay)
    }

    fn path(&self, time: Timestamp) -> PathBuf {
        self.dir.join(format!("{}-{}{EXTENSION}", self.prefix, time.strftime(TIME_FORMAT)))
    }

    /// The times of this member's snapshots up to `now`, the newest first. Later ones are from a clock that was ahead, or
    /// the clock is behind now: they neither delay new snapshots, nor are they deleted.
    fn saved(&self, now: Timestamp) -> io::Result<Vec<Timestamp>> {
        durable::create_dirs(&self.dir, 0o700)?;
        let time_of = |name: &str| {
            let time = name.strip_prefix(&self.prefix)?.strip_prefix('-')?.strip_suffix(EXTENSION)?;
            TimeZone::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
        };
        let mut times = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            times.extend(entry?.file_name().to_str().and_then(time_of).filter(|time| *time <= now));
        }
        times.sort_unstable_by(|one, other| other.cmp(one));
        Ok(times)
    }

    fn due_in(&self, now: Timestamp) -> io::Result<Duration> {
        let newest = self.saved(now)?.first().copied();
        self.newest.set(newest.map_or(0, Timestamp::as_second));
        let age = newest.map(|newest| now.duration_since(newest).unsigned_abs());
        // Names have whole seconds.
        let interval = self.interval.max(Duration::from_secs(1));
        Ok(age.map_or(Duration::ZERO, |age| interval.saturating_sub(age)))
    }

    fn write(&self, backup: Backup, now: Timestamp) -> io::Result<()> {
        let dir = &self.dir;
        // The name is fixed, so that the remains of a crash are replaced.
        let partial = dir.join(format!(".{}.partial", self.prefix));
        let _ = fs::remove_file(&partial);
        let disk = rustix::fs::statvfs(dir)?;
        let (free, needed) =
            (disk.f_bavail.saturating_mul(disk.f_frsize), backup.estimated_size() + RESERVED_BYTES);
        if free < needed {
            let message = format!("it needs {} MiB of free space, and has {} MiB", needed >> 20, free >> 20);
            return Err(io::Error::other(message));
        }
        durable::replace_via(&partial, &self.path(now), 0o600, Flush::ToDisk, |file| {
            backup.write(BufWriter::new(file))
        })
    }

    fn prune(&self, now: Timestamp) -> io::Result<()> {
        let mut old = self.saved(now)?.into_iter().skip(self.retention);
        old.try_for_each(|time| fs::remove_file(self.path(time)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_goes_by_its_own_files_and_keeps_the_newest() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = DirectorySnapshots {
            dir: dir.path().into(),
            prefix: "amber-69590970".into(),
            interval: Duration::from_hours(6),
            retention: 2,
            newest: Gauge::default(),
        };
        let now = "2026-03-02T04:00:00Z".parse().unwrap();
        assert_eq!(snapshots.due_in(now).unwrap(), Duration::ZERO);

        let kept = [
            "amber-00000000-20260301T000000Z.snapshot",
            "amber-2-69590970-20260302T030000Z.snapshot",
            "amber-69590970-20260301T180000Z.snapshot",
            "amber-69590970-20260302T000000Z.snapshot",
            "amber-69590970-20990101T000000Z.snapshot",
            "amber-before-upgrade.snapshot",
            "birch-20250101T000000Z.snapshot",
        ];
        for name in kept.iter().chain(&["amber-69590970-20260301T120000Z.snapshot"]) {
            fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(snapshots.due_in(now).unwrap(), Duration::from_hours(2));
        assert_eq!(now.as_second() - snapshots.newest.get(), 4 * 3600);
        snapshots.prune(now).unwrap();
        let mut left: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, kept);
    }
}
