//! Limits the file descriptors of containers. The process has a fixed number of them.
//!
//! A container may hold up to [`MAX_HELD`] files and sockets, and at most a quarter of those that are free beside the
//! runtime's reserve. So there are some left for new containers, even if others take all they can.

use std::{
    any::Any,
    fs::{self, File},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

/// The most files, directories and sockets of one container.
const MAX_HELD: u64 = 1024;
/// One container may hold the number of free descriptors divided by this.
const SHARE: u64 = 4;
/// The divisor for the share of all descriptors that is reserved for the runtime: for connections, logs and new pods.
const RESERVE: u64 = 8;
/// How long the file descriptor count is cached.
const FRESH: Duration = Duration::from_millis(1);
/// How long a count is reused on kernels before 6.2, on which counting takes longer.
const FRESH_WHERE_SLOW: Duration = Duration::from_millis(100);

/// The number of file descriptors that this process uses, and its limit.
#[derive(Debug, Clone, Copy)]
pub struct Descriptors {
    pub used: u64,
    pub limit: u64,
}

impl Descriptors {
    /// The current file descriptor usage and limit, at most a few milliseconds old.
    pub fn now() -> Self {
        static LAST: Mutex<Option<(Instant, u64)>> = Mutex::new(None);
        let mut last = LAST.lock();
        let used = match *last {
            Some((until, used)) if Instant::now() < until => used,
            _ => {
                let (used, fresh) = count();
                *last = Some((Instant::now() + fresh, used));
                used
            }
        };
        Self { used, limit: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) }
    }

    /// Whether so few descriptors are free that guests are denied new ones.
    pub fn are_short(&self) -> bool {
        self.left_for_guests() < SHARE
    }

    fn left_for_guests(&self) -> u64 {
        (self.limit - self.limit / RESERVE).saturating_sub(self.used)
    }

    /// The current file descriptor limit per container.
    fn per_container(&self) -> u64 {
        (self.left_for_guests() / SHARE).min(MAX_HELD)
    }
}

fn count() -> (u64, Duration) {
    const DIR: &str = "/proc/self/fd";
    match fs::metadata(DIR).map_or(0, |dir| dir.len()) {
        0 => (fs::read_dir(DIR).map_or(0, |entries| entries.count() as u64), FRESH_WHERE_SLOW),
        used => (used, FRESH),
    }
}

/// The files and sockets that the guests of one container hold open.
#[derive(Default)]
pub struct OpenFiles {
    sockets: AtomicU32,
    /// Open files, including those that only a stream still uses. Closed ones are removed when the limit seems to be
    /// reached.
    files: Mutex<Vec<Weak<dyn Any + Send + Sync>>>,
    /// Whether reaching the limit has been written to the container's log.
    is_told: AtomicBool,
}

/// A placeholder that counts against the limit while a file is being opened.
pub struct FileReservation(#[allow(dead_code, reason = "it counts while it lives")] Arc<()>);

impl OpenFiles {
    /// Reserves a file or directory. `None` if the container holds as many as it may.
    pub fn reserve(&self) -> Option<FileReservation> {
        let sockets = self.sockets.load(Relaxed) as usize;
        let allowed = (Descriptors::now().per_container() as usize).saturating_sub(sockets);
        let mut files = self.files.lock();
        if files.len() >= allowed {
            files.retain(|file| file.strong_count() > 0);
        }
        (files.len() < allowed).then(|| {
            let slot = Arc::new(());
            let weak: Weak<()> = Arc::downgrade(&slot);
            files.push(weak);
            FileReservation(slot)
        })
    }

    /// Counts `file` until it is closed.
    pub fn add(&self, file: &Arc<File>) {
        let file: Weak<File> = Arc::downgrade(file);
        self.files.lock().push(file);
    }

    /// Counts another socket. Returns false if the container is at its limit.
    pub fn open_socket(&self) -> bool {
        let allowed = Descriptors::now().per_container() as usize;
        let mut files = self.files.lock();
        if files.len() + self.sockets.load(Relaxed) as usize >= allowed {
            files.retain(|file| file.strong_count() > 0);
        }
        let below = |open: u32| (files.len() + (open as usize) < allowed).then_some(open + 1);
        self.sockets.fetch_update(Relaxed, Relaxed, below).is_ok()
    }

    pub fn close_sockets(&self, number: u32) {
        self.sockets.fetch_sub(number, Relaxed);
    }

    /// Whether the container may open another file, if it has `own` files that are not counted here.
    pub fn has_capacity_beside(&self, own: usize) -> bool {
        let sockets = self.sockets.load(Relaxed) as usize;
        own + sockets < Descriptors::now().per_container() as usize
    }

    /// True for the first call only, so that the limit is logged once.
    pub fn is_first_rejection(&self) -> bool {
        !self.is_told.swap(true, Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_container_cannot_use_all_file_descriptors() {
        let mut descriptors = Descriptors { used: 10_000, limit: 20_000 };
        assert_eq!(descriptors.per_container(), MAX_HELD);
        for _ in 0..40 {
            descriptors.used += descriptors.per_container();
        }
        assert!(descriptors.used <= 20_000 - 20_000 / RESERVE);
        descriptors.used = 15_000;
        for _ in 0..5 {
            assert!(descriptors.per_container() > 100);
            descriptors.used += descriptors.per_container();
        }
        descriptors.used = 19_000;
        assert_eq!(descriptors.per_container(), 0);
        assert!(descriptors.are_short());
    }

    #[test]
    fn an_open_file_counts_until_its_last_handle_is_dropped() {
        let held = OpenFiles::default();
        let file = Arc::new(File::open("/dev/null").unwrap());
        let open = || held.files.lock().iter().filter(|file| file.strong_count() > 0).count();
        let slot = held.reserve().unwrap();
        held.add(&file);
        drop(slot);
        assert_eq!(open(), 1);
        let stream = file.clone();
        drop(file);
        assert_eq!(open(), 1);
        drop(stream);
        assert_eq!(open(), 0);
        // Closed files do not count, however many there were.
        for _ in 0..5 * MAX_HELD {
            assert!(held.reserve().is_some());
        }
        assert!(held.files.lock().len() <= MAX_HELD as usize);
    }

    #[test]
    fn the_number_of_open_file_descriptors_is_counted() {
        let before = count().0;
        let _files: Vec<_> = (0..100).map(|_| File::open("/dev/null").unwrap()).collect();
        assert!(count().0 >= before + 50, "other tests may close some");
    }
}
