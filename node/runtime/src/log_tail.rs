//! Copies the log lines of a Linux container from its file into the buffer of its workload.
//!
//! That happens when somebody queries them, and when the container exits. So containers that nobody watches cost nothing.

use std::{
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
};

use naru_files::guest_files;
use naru_records::Timestamp;
use parking_lot::Mutex;

use super::container::{Container, LogPosition};

/// The most bytes that are read from the end of a file. The buffer holds no more.
const MAX_READ: u64 = 256 << 10;
/// The most lines that are copied at a time, of all containers together. The buffer holds no more.
const MAX_LINES: usize = 1024;

/// Held while lines are copied, so that they stay in order.
static COPYING: Mutex<()> = Mutex::new(());

#[derive(Debug, PartialEq)]
struct Line {
    time: Timestamp,
    is_stderr: bool,
    text: Vec<u8>,
}

/// Copies the new lines of those containers whose output does not pass through this process.
pub(super) async fn copy_lines(mut containers: Vec<Arc<Container>>) {
    containers.retain(|container| container.backend.outlives_runtime());
    if !containers.is_empty() {
        let _ = tokio::task::spawn_blocking(move || copy(&containers)).await;
    }
}

fn copy(containers: &[Arc<Container>]) {
    let _copying = COPYING.lock();
    let mut lines = Vec::new();
    for container in containers {
        let recorder = Arc::new(container.sandbox.recorder.container(&container.metadata.name, None));
        let pod_dir = Path::new(&container.sandbox.config.log_directory);
        // A container that has written nothing may have no file.
        let new = read(
            pod_dir.parent().unwrap_or(pod_dir),
            &container.log_path,
            &mut container.log_position.lock(),
        );
        lines.extend(parse(&new.unwrap_or_default()).into_iter().map(|line| (recorder.clone(), line)));
        lines.sort_by_key(|(_, line)| line.time);
        lines.drain(..lines.len().saturating_sub(MAX_LINES));
    }
    for (recorder, line) in lines {
        recorder.record_line(line.time.min(Timestamp::now()), line.is_stderr, &line.text);
    }
}

/// The whole entries after `position`. Pods may have put links below `root`.
fn read(root: &Path, path: &Path, position: &mut LogPosition) -> io::Result<Vec<u8>> {
    let mut file = guest_files::open_file_below(root, path)?;
    let metadata = file.metadata()?;
    if position.inode != metadata.ino() || position.offset > metadata.len() {
        *position = LogPosition { inode: metadata.ino(), offset: 0 }; // The file was rotated.
    }
    let start = position.offset.max(metadata.len().saturating_sub(MAX_READ));
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take(MAX_READ).read_to_end(&mut bytes)?;
    bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1));
    position.offset = start + bytes.len() as u64;
    Ok(bytes)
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
        (!is_rest).then(|| Line { time, is_stderr, text: fields.next().unwrap_or_default().to_vec() })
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
        let mut check = |content: &str, expected: &[&str]| {
            fs::write(&path, content.replace('@', "2026-01-01T00:00:00.5Z")).unwrap();
            let lines = parse(&read(dir.path(), &path, &mut position).unwrap());
            assert_eq!(
                lines.iter().map(|line| str::from_utf8(&line.text).unwrap()).collect::<Vec<_>>(),
                expected
            );
        };
        check("@ stdout F a b\n@ stdout P lo", &["a b"]);
        check("@ stdout F a b\n@ stdout P long\n@ stderr F c\n@ stdout F er\n", &["long", "c"]);
        check("@ stdout F new\n", &["new"]);
        fs::rename(&path, dir.path().join("other")).unwrap();
        std::os::unix::fs::symlink("other", &path).unwrap();
        assert!(read(dir.path(), &path, &mut LogPosition::default()).is_err());
    }
}
