//! Warns of a write among an application's own files that was refused, and of files of a version that its volume does not get.
//!
//! The kernel reports a refused write only to the program. So the warning comes from the program's log, in which the runtimes of
//! Node.js, Python and Go name the path.

use std::{
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use naru_files::guest_files;
use naru_model::telemetry::APPLICATION_TRACK;

use crate::{backend::PROJECT_DIR, container::Container, warnings::Warnings};

const WRITE_REFUSED: &str = "WriteRefused";
const FILE_NOT_UPDATED: &str = "FileNotUpdated";
/// The most bytes of a log that one search reads.
const MAX_READ: u64 = 1 << 20;
/// The texts of Node.js and Python that precede a quoted path.
const QUOTING_ERRORS: [&str; 2] = ["EACCES: permission denied, ", "[Errno 13] Permission denied: "];
/// The operations with which Go's errors begin.
const GO_OPERATIONS: [&str; 3] = ["open ", "mkdir ", "rename "];
const SQLITE_ERRORS: [&str; 2] = ["unable to open database file", "attempt to write a readonly database"];
/// Python as WebAssembly prints this and a remedy of its own, in `naru_python/volumes.py`.
const GUEST_REFUSAL: &str = "naru: cannot write /";

/// Warns of a write that the log shows after `offset`. Returns the offset for the next search.
pub async fn warn_of_refusal(container: &Container, offset: u64, warnings: &Warnings) -> u64 {
    let is_kept = container.mounts.iter().any(|mount| mount.container_path == PROJECT_DIR);
    let working_dir = container.backend.working_dir(&container.id);
    let has_project = working_dir.as_ref().is_none_or(|dir| dir.starts_with(PROJECT_DIR));
    if !has_project || !container.sandbox.config.labels.contains_key(APPLICATION_TRACK) {
        return offset;
    }
    let pod_dir = Path::new(&container.sandbox.config.log_directory);
    let (root, path) = (pod_dir.parent().unwrap_or(pod_dir).to_owned(), container.log_path.clone());
    let search = move || {
        let (text, end) = read_log(&root, &path, offset).ok()?;
        Some((text.lines().rev().find_map(|line| refusal(line, working_dir.as_deref(), is_kept)), end))
    };
    let Ok(Some((found, end))) = tokio::task::spawn_blocking(search).await else { return offset };
    if let Some(message) = found {
        warnings.send(&container.sandbox.metadata(), &container.metadata.name, WRITE_REFUSED, message);
    }
    end
}

/// Warns of the files that keep the application's content, although its image has new content for them.
pub fn warn_of_conflicts(container: &Container, warnings: &Warnings) {
    let conflicts = container.backend.conflicting_files(&container.id);
    let Some((first, others)) = conflicts.split_first() else { return };
    let others = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    let message = format!(
        "the volume keeps the application's own content of {}{others}, and not this version's: if that is data, list it \
         in .naruignore; otherwise delete it with `naru task -- rm`, and run `naru restart`",
        first.display()
    );
    warnings.send(&container.sandbox.metadata(), &container.metadata.name, FILE_NOT_UPDATED, message);
}

/// The end of the log, from `offset` unless it was rotated, and its length.
fn read_log(root: &Path, path: &Path, offset: u64) -> io::Result<(String, u64)> {
    let mut file = guest_files::open_file_below(root, path)?;
    let length = file.metadata()?.len();
    let start = if offset > length { 0 } else { offset }.max(length.saturating_sub(MAX_READ));
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(length - start).read_to_end(&mut bytes)?;
    Ok((String::from_utf8_lossy(&bytes).into_owned(), length))
}

/// The warning for a line of a log. Only a Linux container has a `working_dir`. `is_kept` if its project is in a volume.
fn refusal(line: &str, working_dir: Option<&Path>, is_kept: bool) -> Option<String> {
    let Some(working_dir) = working_dir else {
        return line.split_once(GUEST_REFUSAL).map(|(_, rest)| format!("it cannot write /{rest}"));
    };
    let is_sqlite = SQLITE_ERRORS.iter().any(|text| line.contains(text));
    if is_kept {
        return is_sqlite.then(|| {
            format!(
                "it cannot write an SQLite database: give that a path whose directory exists, in {PROJECT_DIR} or another \
                 volume; a relative one begins at {}",
                working_dir.display()
            )
        });
    }
    let subject = if is_sqlite {
        "an SQLite database".to_owned()
    } else {
        let path: PathBuf = working_dir.join(denied_path(line)?).components().collect();
        path.starts_with(PROJECT_DIR).then(|| path.display().to_string())?
    };
    Some(format!(
        "it cannot write {subject}, and its files in {PROJECT_DIR} are read-only, since a container loses its changes: to \
         keep them, deploy with --storage-path {PROJECT_DIR}; if they need not last, use /tmp, or, without a \
         Dockerfile, deploy with --no-storage"
    ))
}

fn denied_path(line: &str) -> Option<&str> {
    if let Some((_, rest)) = QUOTING_ERRORS.iter().find_map(|text| line.split_once(text)) {
        return rest.split('\'').nth(1);
    }
    let (before, _) = line.split_once(": permission denied")?;
    let mut operands = GO_OPERATIONS.iter().filter_map(|operation| Some(before.rsplit_once(operation)?.1));
    operands.next()?.rsplit(' ').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_a_refused_write_is_read_from_the_errors_of_each_language() {
        for (line, expected) in [
            ("Error: EACCES: permission denied, open './notes.txt'", Some("/app/web/notes.txt")),
            ("[Error: EACCES: permission denied, mkdir '/app/uploads'] {", Some("/app/uploads")),
            ("PermissionError: [Errno 13] Permission denied: 'data/a.json'", Some("/app/web/data/a.json")),
            ("2027/01/08 cannot save: open notes.txt: permission denied", Some("/app/web/notes.txt")),
            ("SqliteError: unable to open database file", Some("an SQLite database")),
            ("Error: EACCES: permission denied, open '/etc/hosts'", None),
            ("Error: listen EACCES: permission denied 0.0.0.0:80", None),
            ("error: permission denied for table users", None),
        ] {
            let message = refusal(line, Some(Path::new("/app/web")), false);
            let subject =
                message.as_deref().and_then(|text| text.strip_prefix("it cannot write ")?.split(',').next());
            assert_eq!(subject, expected, "{line}");
            assert_eq!(refusal(line, None, false), None);
            assert_eq!(
                refusal(line, Some(Path::new("/app")), true).is_some(),
                line.contains("database"),
                "{line}"
            );
        }
        let guest = refusal("stderr F naru: cannot write /app/a: do this", None, false);
        assert_eq!(guest.unwrap(), "it cannot write /app/a: do this");
    }
}
