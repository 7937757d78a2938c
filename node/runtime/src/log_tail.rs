//! Copies the log lines of a Linux container from its file into the buffer of its workload.
//!
//! That happens when somebody queries them, when the container exits, and periodically for applications, whose lines are
//! archived. So other containers cost nothing while nobody watches.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
};

use naru_files::guest_files;
use naru_records::Timestamp;
use tokio::sync::Mutex;

use super::container::{Container, LogPosition};

/// The most bytes that are read at a time from the ends of a workload's files together.
const MAX_READ: u64 = 2 << 20;
/// Each file's share of that is at least this, which holds the longest entry.
const MIN_READ: u64 = 32 << 10;

/// Held while lines are copied, so that they stay in order, and a stalled disk blocks only one thread.
static COPYING: Mutex<()> = Mutex::const_new(());

#[derive(Debug, PartialEq)]
struct Line {
    time: Timestamp,
    is_stderr: bool,
    text: Vec<u8>,
    /// Whether the lines before it were skipped.
    follows_gap: bool,
}

/// Copies the new lines of those containers of a workload whose output does not pass through this process.
pub(super) async fn copy_lines(mut containers: Vec<Arc<Container>>) {
    containers.retain(|container| container.backend.outlives_runtime());
    if !containers.is_empty() {
        let copying = COPYING.lock().await;
        let task = tokio::task::spawn_blocking(move || {
            copy(&containers);
            drop(copying);
        });
        let _ = task.await;
    }
}

/// Copies the last lines of a container that has exited, and closes its file.
pub(super) async fn finish(container: &Arc<Container>) {
    if container.backend.outlives_runtime() {
        copy_lines(vec![Arc::clone(container)]).await;
        let _copying = COPYING.lock().await;
        container.log_position.lock().file = None;
    }
}

fn copy(containers: &[Arc<Container>]) {
    let limit = (MAX_READ / containers.len() as u64).max(MIN_READ);
    let mut lines = Vec::new();
    for container in containers {
        let recorder = Arc::new(container.sandbox.recorder.container(&container.metadata.name, None));
        let pod_dir = Path::new(&container.sandbox.config.log_directory);
        let position = &mut *container.log_position.lock();
        let is_first_read = position.inode == 0;
        let mut new = read(pod_dir.parent().unwrap_or(pod_dir), &container.log_path, position, limit);
        // An earlier runtime may have archived some of them.
        if is_first_read
            && let Some(first) = new.first()
            && let Some(until) = recorder.archived_until(Timestamp(first.time.0.saturating_sub(1000)))
        {
            new.retain(|line| line.time.micros() > until.micros());
        }
        if !container.sandbox.recorder.is_archived() || container.running().is_none() {
            position.file = None;
        }
        lines.extend(new.into_iter().map(|line| (recorder.clone(), line)));
    }
    lines.sort_by_key(|(_, line)| line.time);
    for (recorder, line) in lines {
        let time = line.time.min(Timestamp::now());
        if line.follows_gap {
            recorder.record_gap(time);
        }
        recorder.record_line(time, line.is_stderr, &line.text);
    }
}

/// The lines after `position`, of at most `limit` bytes of each file. Pods may have put links below `root`.
fn read(root: &Path, path: &Path, position: &mut LogPosition, limit: u64) -> Vec<Line> {
    // Opened first: once a new file exists, the rotated one is complete. There is none during a rotation.
    let current = guest_files::open_file_below(root, path).ok();
    let mut lines = Vec::new();
    for mut file in position.file.take().into_iter().chain(current) {
        lines.extend(read_file(&mut file, position, limit).unwrap_or_default());
        position.file = Some(file);
    }
    lines
}

fn read_file(file: &mut File, position: &mut LogPosition, limit: u64) -> io::Result<Vec<Line>> {
    let metadata = file.metadata()?;
    if position.inode != metadata.ino() || position.offset > metadata.len() {
        (position.inode, position.offset) = (metadata.ino(), 0); // The file was rotated.
    }
    let start = position.offset.max(metadata.len().saturating_sub(limit));
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take(limit).read_to_end(&mut bytes)?;
    bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
    let mut lines = parse(&bytes);
    if let Some(first) = lines.first_mut() {
        first.follows_gap = start > position.offset;
    }
    position.offset = start + bytes.len() as u64;
    Ok(lines)
}

/// Parses entries of the form `TIME STREAM TAG TEXT`. Of a line in several entries, the first is kept.
fn parse(entries: &[u8]) -> Vec<Line> {
    let mut is_continued = [false; 2];
    let line = |entry: &[u8]| {
        let mut fields = entry.splitn(4, |byte| *byte == b' ');
        let time: jiff::Timestamp = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
        let (time, is_stderr) =
            (Timestamp(time.as_nanosecond().try_into().ok()?), fields.next()? == b"stderr");
        let is_rest = std::mem::replace(&mut is_continued[usize::from(is_stderr)], fields.next()? == b"P");
        (!is_rest).then(|| Line {
            time,
            is_stderr,
            text: fields.next().unwrap_or_default().to_vec(),
            follows_gap: false,
        })
    };
    entries.split(|byte| *byte == b'\n').filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_line_is_read_once_also_after_a_rotation() {
        let (dir, mut position) = (tempfile::tempdir().unwrap(), LogPosition::default());
        let path = dir.path().join("0.log");
        let write = |content: &str| fs::write(&path, content.replace('@', "2026-01-01T00:00:00.5Z")).unwrap();
        let mut check = |content: &str, expected: &[&str]| {
            write(content);
            let text = |line: Line| {
                format!("{}{}", if line.follows_gap { "…" } else { "" }, line.text.escape_ascii())
            };
            assert_eq!(
                read(dir.path(), &path, &mut position, 120).into_iter().map(text).collect::<Vec<_>>(),
                expected
            );
        };
        check("@ stdout F a b\n@ stdout P lo", &["a b"]);
        check("@ stdout F a b\n@ stdout P long\n@ stderr F c\n@ stdout F er\n", &["long", "c"]);
        check("@ stdout F new\n", &["new"]);
        write("@ stdout F new\n@ stdout F late\n");
        fs::rename(&path, dir.path().join("other")).unwrap();
        check(&"@ stdout F x\n".repeat(9), &["late", "…x", "x", "x"]);
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("other", &path).unwrap();
        assert_eq!(read(dir.path(), &path, &mut LogPosition::default(), 120), []);
    }
}
