//! Warns of files that an application's container writes outside its volumes, and so loses with its pod.
//!
//! Only its author knows which files matter. The usual places of temporary files, caches, logs and generated settings do not count.
//! An SQLite database counts in more places, and has its own event. Commands that replace pods request a search of their own.

use std::{
    collections::HashMap,
    convert::Infallible,
    fs::{File, Metadata},
    io::{self, Read as _},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use naru_files::find_file;
use naru_model::telemetry::APPLICATION_TRACK;
use rustix::fs::{Mode, OFlags};

use crate::{clock, container::Container, pods::Pods, project_files, warnings::Warnings};

const DATABASE_NOT_KEPT: &str = "DatabaseNotKept";
const FILES_NOT_KEPT: &str = "FilesNotKept";
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// `naru status` shows a warning for twice as long.
const REPEAT_INTERVAL: Duration = Duration::from_mins(5);
const SYSTEM_DIRS: [&str; 4] = ["etc", "run", "var/lock", "var/run"];
const CACHE_AND_LOG_DIRS: [&str; 8] =
    [".cache", ".next", ".npm", "__pycache__", "cache", "log", "logs", "node_modules"];
const SCRATCH_DIRS: [&str; 3] = [".config", "temp", "tmp"];
const SCRATCH_SUFFIXES: [&str; 6] = [".lock", ".log", ".pid", ".pyc", ".tmp", "_history"];
/// The first bytes of an SQLite database, and of its write-ahead log: <https://sqlite.org/fileformat2.html>.
const SQLITE_HEADERS: [&[u8]; 3] = [b"SQLite format 3\0", b"\x37\x7f\x06\x82", b"\x37\x7f\x06\x83"];
/// The times of files come from a clock that lags by less than this.
const FILE_CLOCK_LAG_NANOSECONDS: i64 = 100_000_000;

#[derive(Debug, PartialEq, Eq)]
enum Unkept {
    Database(PathBuf),
    File(PathBuf),
}

/// The state of the searches in one container.
#[derive(Default)]
struct Searches {
    /// The reason and the time of the last warning, until it is due again.
    warned: Option<(&'static str, Instant)>,
    /// The container's CPU time at the last search, if it was idle then.
    idle_cpu_time: Option<Duration>,
    /// The bytes of its log that have been searched for refused writes.
    log_offset: u64,
}

pub async fn run(pods: &Pods) -> Infallible {
    let mut known = HashMap::<String, Searches>::new();
    loop {
        tokio::time::sleep(SEARCH_INTERVAL).await;
        let mut earlier = std::mem::take(&mut known);
        for container in pods.containers() {
            if container.sandbox.config.labels.contains_key(APPLICATION_TRACK) {
                let mut searches = earlier.remove(&container.id).unwrap_or_default();
                searches.check(&container, &pods.warnings).await;
                known.insert(container.id.clone(), searches);
            }
        }
    }
}

impl Searches {
    async fn check(&mut self, container: &Container, warnings: &Warnings) {
        let Some(running) = container.running() else { return };
        let is_due = self.warned.take_if(|(_, time)| time.elapsed() >= REPEAT_INTERVAL).is_some();
        // A node may have thousands of idle containers.
        let idle_cpu_time = if running.is_idle() { Some(running.usage().await.cpu_time) } else { None };
        let is_unchanged = idle_cpu_time.is_some() && idle_cpu_time == self.idle_cpu_time;
        if !is_unchanged {
            self.log_offset = project_files::warn_of_refusal(container, self.log_offset, warnings).await;
        }
        if (is_unchanged && !is_due) || matches!(self.warned, Some((DATABASE_NOT_KEPT, _))) {
            return;
        }
        self.idle_cpu_time = idle_cpu_time;
        let Some((reason, message)) = find(container).await else { return };
        if reason == DATABASE_NOT_KEPT || self.warned.is_none() {
            warnings.send(&container.sandbox.metadata(), &container.metadata.name, reason, message);
            self.warned = Some((reason, Instant::now()));
        }
    }
}

/// Searches the container now. Returns the reason and the message of a warning.
pub async fn find(container: &Container) -> Option<(&'static str, String)> {
    let dir = container.backend.changes_dir(&container.id)?;
    let lag = if container.backend.copies_image() { 0 } else { FILE_CLOCK_LAG_NANOSECONDS };
    let since = container.created_at - lag;
    let (reason, kind, path) = match tokio::task::spawn_blocking(move || search(&dir, since)).await.ok()?? {
        Unkept::Database(path) => (DATABASE_NOT_KEPT, "the SQLite database ", path),
        Unkept::File(path) => (FILES_NOT_KEPT, "", path),
    };
    let message = format!(
        "it has written {kind}/{} outside a volume, and loses such files whenever its pod is replaced: if they matter, \
         copy them out with `naru exec`, and then deploy with their directory as --storage-path",
        path.display()
    );
    Some((reason, message))
}

/// Searches the files that were modified after `since`, in Unix nanoseconds. Older ones are copies from the image. Blocks.
fn search(dir: &Path, since: i64) -> Option<Unkept> {
    let is_new = |file: &Metadata| file.modified().is_ok_and(|time| clock::nanoseconds(time) > since);
    find_file(dir, is_cache_or_log, |path, file| is_new(file) && is_database(path).unwrap_or(false))
        .map(Unkept::Database)
        .or_else(|| find_file(dir, is_scratch, |_, file| is_new(file)).map(Unkept::File))
}

/// The container may have replaced the file with a link or a device, or hold a lease on it.
fn is_database(path: &Path) -> io::Result<bool> {
    let open = |path: &Path, flags: OFlags| {
        rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty()).map(File::from)
    };
    let found = open(path, OFlags::PATH | OFlags::NOFOLLOW)?;
    if !found.metadata()?.is_file() {
        return Ok(false);
    }
    let mut header = [0; 16];
    open(Path::new(&format!("/proc/self/fd/{}", found.as_raw_fd())), OFlags::NONBLOCK)?
        .read_exact(&mut header)?;
    Ok(SQLITE_HEADERS.iter().any(|start| header.starts_with(start)))
}

pub fn is_cache_or_log(path: &Path) -> bool {
    CACHE_AND_LOG_DIRS.iter().any(|dir| path.ends_with(dir))
}

fn is_scratch(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    is_cache_or_log(path)
        || SYSTEM_DIRS.iter().any(|dir| path == Path::new(dir))
        || SCRATCH_DIRS.contains(&&*name)
        || SCRATCH_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use std::{fs, time::UNIX_EPOCH};

    use super::*;

    #[test]
    fn a_changed_database_comes_first_and_counts_in_tmp() {
        let dir = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &[u8], modified: u64| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            File::open(path).unwrap().set_modified(UNIX_EPOCH + Duration::from_secs(modified)).unwrap();
            search(dir.path(), 2_000_000_000)
        };
        let (database, text) = (SQLITE_HEADERS[0], b"longer than a header");
        assert_eq!(write("shipped.db", database, 1), None);
        assert_eq!(write("tmp/.cache/index.db", database, 3), None);
        assert_eq!(write("tmp/text.db", text, 3), None);
        assert_eq!(write("notes", text, 3), Some(Unkept::File("notes".into())));
        assert_eq!(write("tmp/orders", database, 3), Some(Unkept::Database("tmp/orders".into())));
    }
}
