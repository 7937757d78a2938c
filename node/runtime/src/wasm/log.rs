//! A container's output, in the log format that CRI defines.
//!
//! `<RFC 3339 time> <stdout|stderr> <F|P> <text>`: F ends a line, P marks a partial line. Invariant: a container that
//! never stops writing takes no more than two full files of disk and a line's length of memory. One that never
//! writes has no file.
//!
//! Specification: <https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md>

use std::{
    cell::LazyCell,
    collections::VecDeque,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock, Weak,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use naru_files::guest_files;
use naru_wasi_shim::{LogStream, LogWriter};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::write_queue::WriteQueue;
use crate::error::PodError;

/// The time between checks that the open file still exists. A busy log is spared a system call for each write.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A line with more bytes is split into several entries.
const MAX_LINE: usize = 16 * 1024;
/// A file with more bytes is rotated to `<path>.1`, replacing the previous one. The agent rotates earlier and keeps
/// more files, but only checks periodically.
const MAX_FILE: u64 = 16 << 20;
/// The number of log files that stay open between writes. The others are opened for each write, so that sockets have
/// enough file descriptors even if thousands of containers write.
const MAX_OPEN: usize = 1024;
/// Bytes that may be buffered for an attached client; a container never blocks on a client.
const MAX_WAITING: usize = 1 << 20;
const GAP: &[u8] = b"naru: earlier output was dropped, because the node's disk had stalled";

static OPEN: AtomicUsize = AtomicUsize::new(0);
static WRITES: LazyLock<Arc<WriteQueue>> = LazyLock::new(Arc::default);

pub struct LogFile {
    /// `None` if the output is not logged. Once the container runs, it is locked only by the thread of [`WRITES`].
    file: Option<Arc<Mutex<RotatedFile>>>,
    /// Held while lines are queued.
    state: Mutex<LogState>,
}

struct RotatedFile {
    path: PathBuf,
    /// A directory above the file, in which pods may create symlinks.
    root: PathBuf,
    max_size: u64,
    file: Option<File>,
    size: u64,
    checked_at: Option<Instant>,
    has_failed: bool,
    /// Whether any write has failed, or another program has deleted the file.
    has_lost_lines: bool,
}

#[derive(Default)]
struct LogState {
    /// The incomplete last line of each stream.
    unfinished: [Vec<u8>; 2],
    /// Whether the last lines were dropped.
    has_gap: bool,
    /// Whether any lines were dropped.
    has_dropped_lines: bool,
    /// Clients that get a copy of all further output.
    attached: Vec<Weak<Waiting>>,
}

/// The output of a container for a client that attached to it. It begins with the current line.
pub struct Attached(Arc<Waiting>);

#[derive(Default)]
struct Waiting {
    /// The buffered output. Locked only briefly.
    pieces: Mutex<Pieces>,
    news: Notify,
}

#[derive(Default)]
struct Pieces {
    /// Successive writes to the same stream are merged into one chunk.
    queue: VecDeque<(LogStream, Vec<u8>)>,
    size: usize,
    is_lost: bool,
}

impl Attached {
    /// The next chunk. `None` if the reader was so slow that output was lost.
    pub async fn next(&self) -> Option<(LogStream, Vec<u8>)> {
        loop {
            if let Some(piece) = self.take() {
                return Some(piece);
            }
            if self.0.pieces().is_lost {
                return None;
            }
            self.0.news.notified().await;
        }
    }

    /// The next chunk, if one is already buffered.
    pub fn take(&self) -> Option<(LogStream, Vec<u8>)> {
        let mut pieces = self.0.pieces();
        let (stream, bytes) = pieces.queue.pop_front()?;
        pieces.size -= bytes.len();
        Some((stream, bytes))
    }
}

impl Waiting {
    /// Buffers output. Returns false if the buffer is full; the client then gets no further output.
    fn put(&self, stream: LogStream, bytes: &[u8]) -> bool {
        let mut pieces = self.pieces();
        pieces.is_lost = pieces.size + bytes.len() > MAX_WAITING;
        if !pieces.is_lost && !bytes.is_empty() {
            pieces.size += bytes.len();
            match pieces.queue.back_mut() {
                Some((last, text)) if *last == stream => text.extend_from_slice(bytes),
                _ => pieces.queue.push_back((stream, bytes.to_vec())),
            }
        }
        let has_capacity = !pieces.is_lost;
        drop(pieces);
        self.news.notify_one();
        has_capacity
    }

    fn pieces(&self) -> MutexGuard<'_, Pieces> {
        self.pieces.lock()
    }
}

impl LogFile {
    /// The log file at `path`, which is below `root`. It is created with its parent directories on the first line.
    /// Without a path, the output goes to attached clients only.
    ///
    /// # Errors
    /// No file can be created at `path`, for example because one of its components is a file.
    pub fn new(root: &Path, path: Option<&Path>) -> Result<Self, PodError> {
        let log = Self::with_max_file(root, path, MAX_FILE);
        let failed =
            |source| PodError::Log { path: path.unwrap_or(Path::new("")).display().to_string(), source };
        log.map_err(failed)
    }

    fn with_max_file(root: &Path, path: Option<&Path>, max_file: u64) -> io::Result<Self> {
        let Some(path) = path else { return Ok(Self { file: None, state: Mutex::default() }) };
        WRITES.start()?;
        let (size, path, root) = (size(path)?, path.to_owned(), root.to_owned());
        let file = RotatedFile {
            path,
            root,
            max_size: max_file,
            file: None,
            size,
            checked_at: None,
            has_failed: false,
            has_lost_lines: false,
        };
        Ok(Self { file: Some(Arc::new(Mutex::new(file))), state: Mutex::default() })
    }

    /// Replaces [`MAX_FILE`], before anything is written.
    pub fn set_max_file(&self, bytes: u64) {
        if let Some(file) = &self.file {
            file.lock().max_size = bytes;
        }
    }

    /// Continues in a new file at the same path, after the old one was renamed.
    pub fn reopen(&self) -> io::Result<()> {
        let Some(file) = self.file.clone() else { return Ok(()) };
        let (sender, reopened) = mpsc::channel();
        WRITES.push(0, move || drop(sender.send(file.lock().reopen())));
        WRITES.flush();
        reopened.try_recv().unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    pub fn attach(&self) -> Attached {
        let waiting = Arc::new(Waiting::default());
        let mut state = self.state();
        // A prompt for input may have been written before any client could attach.
        for stream in [LogStream::Stdout, LogStream::Stderr] {
            waiting.put(stream, state.unfinished(stream));
        }
        state.attached.push(Arc::downgrade(&waiting));
        Attached(waiting)
    }

    /// Writes any unterminated lines and closes the file. Returns whether all output has been written.
    pub fn finish(&self) -> bool {
        let mut state = self.state();
        let mut lines = Vec::new();
        let now = timestamp();
        for stream in [LogStream::Stdout, LogStream::Stderr] {
            let text = std::mem::take(state.unfinished(stream));
            if !text.is_empty() {
                append(&mut lines, &now, stream, 'P', &text);
            }
        }
        self.put(&mut state, lines);
        let Some(file) = self.file.clone() else { return true };
        let (sender, closed) = mpsc::channel();
        WRITES.push(0, move || {
            let mut file = file.lock();
            file.close();
            let _ = sender.send(file.has_lost_lines);
        });
        WRITES.flush();
        // On a stalled disk, the last lines are still waiting.
        closed.try_recv() == Ok(false) && !state.has_dropped_lines
    }

    fn put(&self, state: &mut LogState, mut lines: Vec<u8>) {
        let Some(file) = self.file.clone().filter(|_| !lines.is_empty()) else { return };
        if state.has_gap {
            append(&mut lines, &timestamp(), LogStream::Stderr, 'F', GAP);
        }
        state.has_gap = !WRITES.push(lines.capacity(), move || file.lock().put(&lines));
        state.has_dropped_lines |= state.has_gap;
    }

    fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }
}

impl RotatedFile {
    fn open(&self) -> io::Result<File> {
        guest_files::open_to_append(&self.root, &self.path, 0o666)
    }

    fn reopen(&mut self) -> io::Result<()> {
        self.close();
        self.size = self.open()?.metadata()?.len();
        Ok(())
    }

    fn put(&mut self, lines: &[u8]) {
        match self.try_put(lines) {
            Ok(()) => self.has_failed = false,
            // The container keeps running; its output is lost until writes succeed again.
            Err(error) if !self.has_failed => {
                tracing::warn!(path = ?self.path, %error, "a container's output is lost");
                (self.has_failed, self.has_lost_lines) = (true, true);
            }
            Err(_) => {}
        }
    }

    fn try_put(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.is_deleted() {
            self.close();
            (self.size, self.has_lost_lines) = (0, true);
        }
        if self.size > 0 && self.size + lines.len() as u64 > self.max_size {
            self.close();
            match fs::rename(&self.path, self.path.with_added_extension("1")) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => self.has_lost_lines = true,
                renamed => renamed?,
            }
            self.size = 0;
        }
        if let Some(file) = &mut self.file {
            append_whole(file, lines)?;
        } else {
            let mut file = self.open()?;
            append_whole(&mut file, lines)?;
            if OPEN.fetch_add(1, Ordering::Relaxed) < MAX_OPEN {
                self.file = Some(file);
            } else {
                OPEN.fetch_sub(1, Ordering::Relaxed);
            }
        }
        self.size += lines.len() as u64;
        Ok(())
    }

    fn is_deleted(&mut self) -> bool {
        let is_due = self.checked_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL);
        let Some(file) = self.file.as_ref().filter(|_| is_due) else { return false };
        self.checked_at = Some(Instant::now());
        file.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
    }

    fn close(&mut self) {
        if self.file.take().is_some() {
            OPEN.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl LogWriter for LogFile {
    fn write(&self, stream: LogStream, bytes: &[u8]) {
        let mut state = self.state();
        state.attached.retain(|reader| reader.upgrade().is_some_and(|reader| reader.put(stream, bytes)));
        if self.file.is_none() {
            return;
        }
        let mut lines = Vec::new();
        let now = LazyCell::new(timestamp); // Most partial lines need no timestamp.
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            let (text, is_end) = match piece.strip_suffix(b"\n") {
                Some(text) => (text, true),
                None => (piece, false),
            };
            let unfinished = state.unfinished(stream);
            let mut text = text;
            while unfinished.len() + text.len() > MAX_LINE {
                let (part, rest) = text.split_at(MAX_LINE - unfinished.len());
                unfinished.extend_from_slice(part);
                append(&mut lines, &now, stream, 'P', unfinished);
                unfinished.clear();
                text = rest;
            }
            if is_end && unfinished.is_empty() {
                append(&mut lines, &now, stream, 'F', text);
                continue;
            }
            unfinished.extend_from_slice(text);
            if is_end {
                append(&mut lines, &now, stream, 'F', unfinished);
                // Most containers write whole lines: no buffer stays behind.
                *unfinished = Vec::new();
            }
        }
        self.put(&mut state, lines);
    }
}

impl Drop for RotatedFile {
    fn drop(&mut self) {
        self.close();
    }
}

impl LogState {
    fn unfinished(&mut self, stream: LogStream) -> &mut Vec<u8> {
        &mut self.unfinished[usize::from(stream == LogStream::Stderr)]
    }
}

/// Appends all of `lines` or nothing. On a full disk, a part of a line would corrupt the next one.
fn append_whole(file: &mut File, lines: &[u8]) -> io::Result<()> {
    let written = file.write(lines)?;
    file.write_all(&lines[written..]).inspect_err(|_| {
        let _ = file.metadata().and_then(|now| file.set_len(now.len().saturating_sub(written as u64)));
    })
}

/// The size of the file that an earlier runtime has left, or 0.
fn size(path: &Path) -> io::Result<u64> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

fn append(lines: &mut Vec<u8>, now: &str, stream: LogStream, tag: char, text: &[u8]) {
    let name = match stream {
        LogStream::Stdout => "stdout",
        LogStream::Stderr => "stderr",
    };
    let _ = write!(lines, "{now} {name} {tag} ");
    lines.extend_from_slice(text);
    lines.push(b'\n');
}

fn timestamp() -> String {
    format!("{:.9}", jiff::Timestamp::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(max_file: u64) -> (tempfile::TempDir, LogFile) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pod/main/0.log");
        let log = LogFile::with_max_file(dir.path(), Some(&path), max_file).unwrap();
        (dir, log)
    }

    /// The path, once all lines are in the file.
    fn path_of(log: &LogFile) -> PathBuf {
        let (sender, written) = mpsc::channel();
        assert!(WRITES.push(0, move || sender.send(()).unwrap()));
        written.recv().unwrap();
        log.file.as_ref().unwrap().lock().path.clone()
    }

    /// The log's lines without their timestamps, which are validated.
    fn lines(path: &Path) -> Vec<String> {
        let text = fs::read_to_string(path).unwrap();
        assert!(text.is_empty() || text.ends_with('\n'));
        text.lines()
            .map(|line| {
                let (time, rest) = line.split_once(' ').unwrap();
                assert!(time.parse::<jiff::Timestamp>().is_ok() && time.len() == 30, "{time}");
                rest.to_owned()
            })
            .collect()
    }

    #[test]
    fn lines_are_whole_however_they_are_written() {
        let (dir, log) = log(MAX_FILE);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is there before the first line");
        log.write(LogStream::Stdout, b"one\ntwo ");
        log.write(LogStream::Stderr, b"oh");
        log.write(LogStream::Stdout, b"halves\n\n");
        assert_eq!(lines(&path_of(&log)), ["stdout F one", "stdout F two halves", "stdout F "]);
        assert!(log.finish());
        assert_eq!(lines(&path_of(&log))[3], "stderr P oh");
    }

    #[test]
    fn a_deleted_file_is_made_again() {
        let (dir, log) = log(MAX_FILE);
        log.write(LogStream::Stdout, b"one\n");
        assert!(path_of(&log).exists());
        fs::remove_dir_all(dir.path().join("pod")).unwrap();
        log.write(LogStream::Stdout, b"two\n");
        assert_eq!(lines(&path_of(&log)), ["stdout F two"]);
        assert!(!log.finish(), "a task's output would be incomplete");
    }

    #[test]
    fn a_failed_write_is_reported_at_the_end_even_if_later_ones_succeed() {
        let (dir, log) = log(MAX_FILE);
        fs::write(dir.path().join("pod"), "in the way").unwrap();
        log.write(LogStream::Stdout, b"lost\n");
        let path = path_of(&log);
        fs::remove_file(dir.path().join("pod")).unwrap();
        log.write(LogStream::Stdout, b"kept\n");
        assert!(!log.finish());
        assert_eq!(lines(&path), ["stdout F kept"]);
    }

    #[tokio::test]
    async fn who_attaches_sees_the_prompt_and_what_comes_at_once() {
        let (_dir, log) = log(MAX_FILE);
        log.write(LogStream::Stdout, b"hello\nname? ");
        let attached = log.attach();
        assert_eq!(attached.next().await.unwrap(), (LogStream::Stdout, b"name? ".to_vec()));
        log.write(LogStream::Stdout, b"ag");
        log.write(LogStream::Stdout, b"ain? ");
        log.write(LogStream::Stderr, b"!");
        assert_eq!(attached.next().await.unwrap(), (LogStream::Stdout, b"again? ".to_vec()));
        assert_eq!(attached.take().unwrap(), (LogStream::Stderr, b"!".to_vec()));
        assert!(attached.take().is_none());
    }

    #[tokio::test]
    async fn a_reader_that_is_too_slow_loses_its_place_and_nothing_else() {
        let (_dir, log) = log(MAX_FILE);
        let attached = log.attach();
        for _ in 0..=MAX_WAITING / 1000 {
            log.write(LogStream::Stdout, &[b'x'; 1000]);
        }
        assert_eq!(attached.next().await.unwrap().1.len(), MAX_WAITING / 1000 * 1000);
        assert!(attached.next().await.is_none());
        assert!(log.state().attached.is_empty());
    }

    #[test]
    fn long_lines_come_in_parts() {
        let (_dir, log) = log(MAX_FILE);
        log.write(LogStream::Stdout, &vec![b'a'; MAX_LINE - 1]);
        log.write(LogStream::Stdout, &vec![b'b'; MAX_LINE - 1]);
        log.write(LogStream::Stdout, b"end\n");
        let lines = lines(&path_of(&log));
        let shape = lines.iter().map(|line| (&line[..9], line.len() - 9)).collect::<Vec<_>>();
        assert_eq!(shape, [("stdout P ", MAX_LINE), ("stdout P ", MAX_LINE), ("stdout F ", 1)]);
        let text: String = lines.iter().map(|line| &line[9..]).collect();
        assert!(text.ends_with("bbend") && text.starts_with("aaa"));
    }

    #[test]
    fn endless_output_keeps_two_files() {
        let (dir, log) = log(1000);
        for number in 0..500 {
            log.write(LogStream::Stdout, format!("line {number}\n").as_bytes());
        }
        let log_dir = dir.path().join("pod/main");
        assert!(fs::metadata(path_of(&log)).unwrap().len() <= 1000);
        assert_eq!(fs::read_dir(&log_dir).unwrap().count(), 2);
        let older = lines(&log_dir.join("0.log.1"));
        let newer = lines(&path_of(&log));
        assert_eq!(newer.last().unwrap(), "stdout F line 499");
        assert_eq!(older.len() + newer.len(), 500 - older[0][14..].parse::<usize>().unwrap());
    }

    #[test]
    fn after_a_rename_it_goes_on_in_a_new_file() {
        let (dir, log) = log(MAX_FILE);
        log.write(LogStream::Stdout, b"before\n");
        let aside = dir.path().join("aside");
        fs::rename(path_of(&log), &aside).unwrap();
        log.write(LogStream::Stdout, b"between\n");
        log.reopen().unwrap();
        log.write(LogStream::Stdout, b"after\n");
        assert_eq!(lines(&aside), ["stdout F before", "stdout F between"]);
        assert_eq!(lines(&path_of(&log)), ["stdout F after"]);
    }

    #[test]
    fn a_path_that_can_never_be_a_file_is_refused_at_once() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(LogFile::new(dir.path(), Some(&dir.path().join("file/0.log"))).is_err());
    }
}
