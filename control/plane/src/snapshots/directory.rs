//! Snapshots in a directory. Each member saves its own.
//!
//! The files are the only state: the next snapshot is due one interval after the time in the newest file's name. So restarts
//! neither skip snapshots nor add any. Older files are deleted only after a new one is complete.

use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use naru_apiserver::api::ServerState;
use naru_backup::{Backup, FindKeyError, StoreKeys};
use naru_files::durable;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::Instant;

/// The time in a file's name, in UTC.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const EXTENSION: &str = ".snapshot";
/// The space that a snapshot leaves free on its disk, which may be that of the store.
const RESERVED_BYTES: u64 = 256 << 20;
/// Bounded snapshots take at most this part of the space that would be free without them.
const SHARE_DIVISOR: u64 = 4;

/// The snapshots of one member. Their names begin with the member's and the cluster's, so that several members can share a
/// directory, and a server that has lost its data does not delete the snapshots from which it could be restored.
pub(super) struct DirectorySnapshots {
    pub dir: PathBuf,
    /// `MEMBER-CLUSTER`.
    pub prefix: String,
    pub interval: Duration,
    pub retention: usize,
    /// Whether the snapshots keep to a share of the disk, even if fewer than `retention` remain.
    pub is_bounded: bool,
    /// No snapshot is saved before this time.
    pub not_before: Instant,
    /// The configuration of encryption at rest, if the snapshots are encrypted like the store.
    pub encryption: Option<PathBuf>,
    /// All keys that the configuration has had since the start. Locked briefly.
    pub keys: Mutex<StoreKeys>,
    /// The Unix time of the newest file that can be restored; 0 without one.
    pub newest: Gauge,
}

impl DirectorySnapshots {
    /// Returns the time until the next check.
    pub async fn save_if_due(self: Arc<Self>, state: &ServerState) -> io::Result<Duration> {
        let (now, listing) = (Timestamp::now(), self.clone());
        // The directory may be on a file server that hangs.
        let delay = tokio::task::spawn_blocking(move || listing.due_in(now)).await??;
        let delay = delay.max(self.not_before.saturating_duration_since(Instant::now()));
        if delay.is_zero() {
            let backup = state.collect_backup(false).await.map_err(io::Error::other)?;
            tokio::task::spawn_blocking(move || {
                self.write(backup, now)?;
                self.prune(now, self.budget(self.free_bytes()?, now)?)
            })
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
        let time_of = |name: &str| {
            let time = name.strip_prefix(&self.prefix)?.strip_prefix('-')?.strip_suffix(EXTENSION)?;
            TimeZone::UTC.to_timestamp(DateTime::strptime(TIME_FORMAT, time).ok()?).ok()
        };
        let mut times = Vec::new();
        let entries = match fs::read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(times),
            entries => entries?,
        };
        for entry in entries {
            times.extend(entry?.file_name().to_str().and_then(time_of).filter(|time| *time <= now));
        }
        times.sort_unstable_by(|one, other| other.cmp(one));
        Ok(times)
    }

    fn due_in(&self, now: Timestamp) -> io::Result<Duration> {
        let newest = self.follow_keys(now)?.first().copied();
        self.newest.set(newest.map_or(0, Timestamp::as_second));
        let age = newest.map(|newest| now.duration_since(newest).unsigned_abs());
        // Names have whole seconds.
        let interval = self.interval.max(Duration::from_secs(1));
        Ok(age.map_or(Duration::ZERO, |age| interval.saturating_sub(age)))
    }

    /// Gives the snapshots the store's current key. Returns the times of those whose key is known, the newest first.
    fn follow_keys(&self, now: Timestamp) -> io::Result<Vec<Timestamp>> {
        let saved = self.saved(now)?;
        if saved.is_empty() {
            return Ok(saved);
        }
        let (keys, mut readable) = (self.current_keys()?, Vec::new());
        for time in saved {
            match keys.reencrypt(&self.draft(), &self.path(time)) {
                Ok(()) => readable.push(time),
                Err(FindKeyError::Unknown) => {}
                // One bad file must not prevent new snapshots.
                Err(error) => {
                    tracing::warn!(%error, file = %self.path(time).display(), "cannot give a snapshot the store's key");
                }
            }
        }
        Ok(readable)
    }

    fn current_keys(&self) -> io::Result<StoreKeys> {
        let mut keys = self.keys.lock();
        if let Some(config) = &self.encryption {
            keys.load(config).map_err(io::Error::other)?;
        }
        Ok(keys.clone())
    }

    /// The name is fixed, so that the remains of a crash are replaced.
    fn draft(&self) -> PathBuf {
        self.dir.join(format!(".{}.partial", self.prefix))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// The bytes that all snapshots together may have.
    fn budget(&self, free: u64, now: Timestamp) -> io::Result<u64> {
        if !self.is_bounded {
            return Ok(u64::MAX);
        }
        let used: io::Result<u64> = self.saved(now)?.into_iter().map(|time| self.size(time)).sum();
        Ok(free.saturating_add(used?) / SHARE_DIVISOR)
    }

    fn size(&self, time: Timestamp) -> io::Result<u64> {
        Ok(fs::metadata(self.path(time))?.len())
    }

    fn write(&self, backup: Backup, now: Timestamp) -> io::Result<()> {
        durable::create_dirs(&self.dir, 0o700)?;
        let _ = fs::remove_file(self.draft());
        let (free, size) = (self.free_bytes()?, backup.estimated_size());
        let (needed, budget) = (size + RESERVED_BYTES, self.budget(free, now)?);
        if free < needed {
            let message = format!("it needs {} MiB of free space, and has {} MiB", needed >> 20, free >> 20);
            return Err(io::Error::other(message));
        }
        if size > budget {
            return Err(io::Error::other(format!(
                "it needs up to {} MiB, more than a quarter of the free space; give the server --snapshot-dir or \
                 --snapshot-bucket",
                size >> 20
            )));
        }
        self.current_keys()?.save(&self.draft(), &self.path(now), |to| backup.write(to))
    }

    /// The newest snapshot stays, whatever its size.
    fn prune(&self, now: Timestamp, budget: u64) -> io::Result<()> {
        let mut used = 0_u64;
        for (index, time) in self.saved(now)?.into_iter().enumerate() {
            used = used.saturating_add(self.size(time)?);
            if index >= self.retention || (index > 0 && used > budget) {
                fs::remove_file(self.path(time))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshots_in(dir: &tempfile::TempDir, retention: usize) -> DirectorySnapshots {
        DirectorySnapshots {
            dir: dir.path().into(),
            prefix: "amber-69590970".into(),
            interval: Duration::from_hours(6),
            retention,
            is_bounded: true,
            not_before: Instant::now(),
            encryption: None,
            keys: Mutex::default(),
            newest: Gauge::default(),
        }
    }

    #[test]
    fn the_oldest_snapshots_give_way_to_the_share_of_the_disk_but_the_newest_stays() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = snapshots_in(&dir, 5);
        let times = [4, 3, 2, 1].map(|second| Timestamp::from_second(second).unwrap());
        for time in times {
            fs::write(snapshots.path(time), [0; 100]).unwrap();
        }
        for (free, kept) in [(1200, 4), (1199, 3), (500, 2), (0, 1)] {
            snapshots.prune(times[0], snapshots.budget(free, times[0]).unwrap()).unwrap();
            assert_eq!(snapshots.saved(times[0]).unwrap(), times[..kept], "with {free} bytes free");
        }
    }

    #[test]
    fn a_snapshot_whose_key_is_gone_delays_no_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let (snapshots, now) = (snapshots_in(&dir, 5), Timestamp::from_second(1).unwrap());
        fs::write(snapshots.path(now), "naru-encrypted/1some key").unwrap();
        assert_eq!(snapshots.due_in(now).unwrap(), Duration::ZERO);
    }

    #[test]
    fn a_member_goes_by_its_own_files_and_keeps_the_newest() {
        let dir = tempfile::tempdir().unwrap();
        let snapshots = snapshots_in(&dir, 2);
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
        snapshots.prune(now, u64::MAX).unwrap();
        let mut left: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|file| file.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, kept);
    }
}
