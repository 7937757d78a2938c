//! Recognizes a refused write in the log of a Linux server, and words its remedy.
//!
//! The kernel reports a refused write only to the program. The runtimes of Node.js, Python and Go name the path in their errors.

use std::path::{Path, PathBuf};

use crate::{backend::PROJECT_DIR, container::Container, unkept_files::is_cache_or_log};
use naru_files::normalized;

/// The texts of Node.js and Python that precede a quoted path.
const QUOTING_ERRORS: [&str; 4] = [
    "EACCES: permission denied, ",
    "EROFS: read-only file system, ",
    "[Errno 13] Permission denied: ",
    "[Errno 30] Read-only file system: ",
];
/// The texts with which Go's errors end.
const GO_ERRORS: [&str; 2] = [": permission denied", ": read-only file system"];
/// The operations with which Go's errors begin.
const GO_OPERATIONS: [&str; 5] = ["open ", "mkdir ", "remove ", "rename ", "truncate "];
const SQLITE_ERRORS: [&str; 5] = [
    "unable to open database file",
    "attempt to write a readonly database",
    "Cannot open database because the directory does not exist",
    "SQLITE_CANTOPEN",
    "SQLITE_READONLY",
];
/// An error there is more likely that of a read, or of a library that looks for its settings.
const SYSTEM_DIRS: [&str; 11] =
    ["/dev", "/etc", "/home", "/lib", "/nonexistent", "/proc", "/root", "/run", "/sys", "/usr", "/var/run"];
const HARMLESS_EXTENSIONS: [&str; 3] = ["log", "pid", "pyc"];

#[derive(Debug, PartialEq, Eq)]
pub enum RefusedWrite {
    /// SQLite's errors have no path.
    Database,
    /// A file or a directory outside the volumes, by its absolute path.
    Path(PathBuf),
}

/// The directories of a Linux container that has its project in [`PROJECT_DIR`].
#[derive(Clone)]
pub struct ServerDirs {
    working_dir: PathBuf,
    mounts: Vec<PathBuf>,
}

impl RefusedWrite {
    /// Whether servers usually work without it, as without a log or a cache.
    pub fn is_harmless(&self) -> bool {
        let Self::Path(path) = self else { return false };
        path.ancestors().any(is_cache_or_log)
            || path.extension().is_some_and(|own| HARMLESS_EXTENSIONS.iter().any(|known| own == *known))
    }
}

impl ServerDirs {
    /// `None` for WebAssembly, and for a program that runs in another directory.
    pub fn of(container: &Container) -> Option<Self> {
        let working_dir = container.backend.working_dir(&container.id)?;
        let mounts = container.mounts.iter().map(|mount| PathBuf::from(&mount.container_path)).collect();
        working_dir.starts_with(PROJECT_DIR).then_some(Self { working_dir, mounts })
    }

    /// The write that a line of the log reports as refused.
    pub fn refusal(&self, line: &str) -> Option<RefusedWrite> {
        if SQLITE_ERRORS.iter().any(|text| line.contains(text)) {
            return Some(RefusedWrite::Database);
        }
        let path = normalized(&self.working_dir.join(denied_path(line)?));
        // A user without a home directory has its settings at the top, as in `/.config`.
        let is_of_system =
            SYSTEM_DIRS.iter().any(|dir| path.starts_with(dir)) || path.to_string_lossy().starts_with("/.");
        // Some servers create a directory for their data there.
        let is_of_system = is_of_system && !(path.starts_with("/etc") && line.contains("mkdir "));
        (!is_of_system && !self.is_mounted(&path)).then_some(RefusedWrite::Path(path))
    }

    /// A sentence with the problem and its remedy.
    pub fn describe(&self, write: &RefusedWrite) -> String {
        let read_only = format!(
            "its files in {PROJECT_DIR} are read-only, since a container loses its changes: to keep them, deploy with \
             --storage-path {PROJECT_DIR}; if they need not last, use /tmp, or, without a Dockerfile, deploy with \
             --no-storage"
        );
        let database_path = format!(
            "a path whose directory exists, in {PROJECT_DIR} or another volume; a relative one begins at {}",
            self.working_dir.display()
        );
        match write {
            RefusedWrite::Database if self.is_mounted(Path::new(PROJECT_DIR)) => {
                format!("it cannot write an SQLite database: give that {database_path}")
            }
            RefusedWrite::Database => {
                format!(
                    "it cannot write an SQLite database, and {read_only}. The database needs {database_path}"
                )
            }
            RefusedWrite::Path(path) if path.starts_with(PROJECT_DIR) => {
                format!("it cannot write {}, and {read_only}", path.display())
            }
            RefusedWrite::Path(path) => {
                let dir = if path.extension().is_some() { path.parent() } else { Some(path.as_path()) };
                let remedy = match dir.filter(|dir| dir.parent().is_some()) {
                    Some(dir) => format!("deploy with --storage-path {}", dir.display()),
                    None => {
                        format!("move it into {PROJECT_DIR}, and deploy with --storage-path {PROJECT_DIR}")
                    }
                };
                format!(
                    "it cannot write {}, which is outside its project and its volumes: to keep that, {remedy}; if it need \
                     not last, use /tmp",
                    path.display()
                )
            }
        }
    }

    fn is_mounted(&self, path: &Path) -> bool {
        self.mounts.iter().any(|mount| path.starts_with(mount))
    }
}

/// Of the two paths of a copy or a rename, this is the target.
fn denied_path(line: &str) -> Option<&str> {
    if let Some((_, rest)) = QUOTING_ERRORS.iter().find_map(|text| line.split_once(text)) {
        let target = rest.split_once("' -> ").map_or(rest, |(_, target)| target);
        return target.split('\'').nth(1);
    }
    let (before, after) = GO_ERRORS.iter().find_map(|text| line.split_once(text))?;
    // PostgreSQL's errors go on, as in "permission denied for table users".
    if after.starts_with(" for ") || after.starts_with(" to ") {
        return None;
    }
    let call = before.rsplit(": ").next()?;
    let operands = GO_OPERATIONS.iter().find_map(|operation| Some(call.rsplit_once(operation)?.1))?;
    operands.rsplit(' ').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dirs(mounts: &[&str]) -> ServerDirs {
        ServerDirs { working_dir: "/app/web".into(), mounts: mounts.iter().map(PathBuf::from).collect() }
    }

    #[test]
    fn the_path_of_a_refused_write_is_read_from_the_errors_of_each_language() {
        for (line, expected) in [
            ("Error: EACCES: permission denied, open './notes.txt'", Some("/app/web/notes.txt")),
            ("[Error: EACCES: permission denied, mkdir '/app/uploads'] {", Some("/app/uploads")),
            ("EROFS: read-only file system, copyfile '/tmp/a' -> '../../b.json'", Some("/b.json")),
            ("PermissionError: [Errno 13] Permission denied: 'data/a.json'", Some("/app/web/data/a.json")),
            ("OSError: [Errno 30] Read-only file system: '/srv'", Some("/srv")),
            ("2027/01/08 cannot save: open notes.txt: permission denied", Some("/app/web/notes.txt")),
            (r#"level=WARN err="rename /tmp/a b: read-only file system""#, Some("/app/web/b")),
            ("Error: EACCES: permission denied, open '/etc/hosts'", None),
            ("Error: EACCES: permission denied, mkdir '/etc/todos'", Some("/etc/todos")),
            ("[Errno 13] Permission denied: '/.config'", None),
            ("Error: EACCES: permission denied, open '/app/kept/a'", None),
            ("Error: listen EACCES: permission denied 0.0.0.0:80", None),
            ("cannot open users: permission denied for table users", None),
            ("cannot open the database: dial unix /tmp/a: connect: permission denied", None),
        ] {
            let expected = expected.map(|path| RefusedWrite::Path(path.into()));
            assert_eq!(dirs(&["/app/kept"]).refusal(line), expected, "{line}");
        }
        let line = "SqliteError: unable to open database file";
        assert_eq!(dirs(&["/app"]).refusal(line), Some(RefusedWrite::Database));
    }

    #[test]
    fn the_remedy_names_the_directory_to_keep_and_logs_and_caches_are_harmless() {
        for (path, remedy, is_harmless) in [
            ("/app/notes.json", "with --storage-path /app;", false),
            ("/notes.json", "move it into /app", false),
            ("/data", "with --storage-path /data;", false),
            ("/srv/shop/a.json", "with --storage-path /srv/shop;", false),
            ("/app/debug.log", "--no-storage", true),
            ("/app/lib/__pycache__/a.pyc.1", "--no-storage", true),
        ] {
            let write = RefusedWrite::Path(path.into());
            assert!(dirs(&[]).describe(&write).contains(remedy), "{path}");
            assert_eq!(write.is_harmless(), is_harmless, "{path}");
        }
    }
}
