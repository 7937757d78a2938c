//! Reads the log files of containers, as `kubectl logs` does, and keeps them within bounds.
//!
//! A line of a file is `TIME STREAM TAG TEXT`. The tag `P` marks a part of a longer line, `F` its end. A reader that
//! follows waits at the end of the file while the container runs, and goes on in the new file after a rotation.
//! Not here: writing logs (the runtime).
//!
//! Specification: <https://github.com/kubernetes/design-proposals-archive/blob/main/node/kubelet-cri-logging.md>

pub mod rotation;

use std::{
    io::SeekFrom,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use naru_files::guest_files;
use naru_streaming::command_log;
use tokio::{
    fs::File,
    io::{AsyncBufReadExt, AsyncReadExt, AsyncSeekExt, BufReader},
    sync::mpsc,
};

use crate::{identity::log_path, pod::container_statuses};

const POLL_EVERY: Duration = Duration::from_millis(100);
const BLOCK: u64 = 64 << 10;
/// Output is sent in chunks of about this many bytes.
const FLUSH_AT: usize = 32 << 10;

/// The part of a log that a client requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    pub follow: bool,
    pub previous: bool,
    pub timestamps: bool,
    pub tail_lines: Option<u64>,
    pub limit_bytes: Option<u64>,
    pub since: Option<Timestamp>,
    /// Whether to begin with the latest rotated file. See [`command_log`].
    pub includes_rotated: bool,
}

impl LogOptions {
    /// Parses the log options from query parameters.
    ///
    /// # Errors
    /// A message that names the invalid parameter.
    pub fn parse<'a>(
        pairs: impl Iterator<Item = (&'a str, &'a str)>,
        now: Timestamp,
    ) -> Result<Self, String> {
        let mut options = Self::default();
        for (name, value) in pairs {
            let invalid = || format!("invalid value {value:?} for query parameter {name}");
            let flag = || value.is_empty() || matches!(value, "true" | "1");
            let number = || value.parse::<u64>().map_err(|_| invalid());
            match name {
                "follow" => options.follow = flag(),
                "previous" => options.previous = flag(),
                "timestamps" => options.timestamps = flag(),
                "tailLines" => options.tail_lines = Some(number()?),
                "limitBytes" => options.limit_bytes = Some(number()?),
                "sinceSeconds" => {
                    let seconds = i64::try_from(number()?).map_err(|_| invalid())?;
                    options.since = Some(now - naru_model::duration::from_seconds(seconds));
                }
                "sinceTime" => options.since = Some(value.parse().map_err(|_| invalid())?),
                _ => (),
            }
        }
        Ok(options)
    }
}

/// Whether the pod's log is the output of a command. See [`command_log`].
pub fn is_command_log(pod: &Pod) -> bool {
    let manager = pod.metadata.labels.as_ref().and_then(|labels| labels.get(command_log::LABEL));
    manager.is_some_and(|manager| command_log::applies_to(manager))
}

/// The id of the current or previous container whose log is requested, or the kubelet's error message.
pub fn choose_run(status: &PodStatus, pod: &str, container: &str, previous: bool) -> Result<String, String> {
    let statuses = container_statuses::by_name(status);
    let none = || format!("container {container:?} in pod {pod:?} is not available");
    let status: &ContainerStatus = statuses.get(container).ok_or_else(none)?;
    let state = status.state.clone().unwrap_or_default();
    let last = status.last_state.as_ref().and_then(|last| last.terminated.as_ref());
    let last_id = last.and_then(|last| last.container_id.clone()).filter(|id| !id.is_empty());
    let url = if previous {
        last_id
            .ok_or_else(|| format!("previous terminated container {container:?} in pod {pod:?} not found"))?
    } else if state.running.is_some() {
        status.container_id.clone().ok_or_else(none)?
    } else if let Some(terminated) = state.terminated {
        let own = terminated.container_id.filter(|id| !id.is_empty());
        own.or(last_id).ok_or_else(|| format!("container {container:?} in pod {pod:?} is terminated"))?
    } else if last.is_some() {
        last_id.ok_or_else(|| format!("container {container:?} in pod {pod:?} is terminated"))?
    } else {
        let reason = state.waiting.and_then(|waiting| waiting.reason);
        let what = match reason.as_deref() {
            Some("ErrImagePull") => ": image can't be pulled".into(),
            Some("ImagePullBackOff") => ": trying and failing to pull image".into(),
            Some(reason) => format!(": {reason}"),
            None => " - no logs yet".into(),
        };
        return Err(format!("container {container:?} in pod {pod:?} is waiting to start{what}"));
    };
    Ok(url.split_once("://").map_or(url.clone(), |(_, id)| id.to_owned()))
}

/// The log of the run `id` if the runtime has forgotten it, as after a node restart. Returns its path in the pod's
/// directory, where it stays as long as the pod.
pub fn log_of_lost_run(status: &PodStatus, container: &str, id: &str) -> Option<String> {
    let statuses = container_statuses::by_name(status);
    let status = statuses.get(container)?;
    // The restart count belongs to the newest run. Without an id, the newest run is the lost one, and the next has yet
    // to be created.
    let is_newest = status.container_id.as_deref().is_none_or(|newest| newest.ends_with(id));
    let run = u32::try_from(status.restart_count.saturating_sub(i32::from(!is_newest))).ok()?;
    Some(log_path(container, run))
}

/// Sends the log to `output` until EOF or, when following, until `is_running` returns false.
pub async fn read(
    path: PathBuf,
    options: LogOptions,
    is_running: impl Fn() -> bool,
    output: mpsc::Sender<Bytes>,
) -> std::io::Result<()> {
    let mut writer = LineWriter::new(&options, output);
    if options.tail_lines == Some(0) && !options.follow {
        return Ok(());
    }
    let Some(mut reader) = open(&path, options.follow, &is_running).await? else { return Ok(()) };
    if let Some(lines) = options.tail_lines {
        let start = tail_start(reader.get_mut(), lines).await?;
        reader.seek(SeekFrom::Start(start)).await?;
    } else if options.includes_rotated {
        let current = path.clone();
        let rotated = tokio::task::spawn_blocking(move || rotation::rotated_files(&current)).await;
        if let Some(latest) = rotated.map_err(std::io::Error::other)??.pop() {
            reader = BufReader::with_capacity(BLOCK as usize, open_file(&latest).await?);
        }
    }
    let mut line = Vec::new();
    loop {
        // Check whether the container runs before reading, so that its last output is still read.
        let may_grow = options.follow && is_running();
        let count = reader.read_until(b'\n', &mut line).await?;
        if line.ends_with(b"\n") || (count == 0 && !line.is_empty() && !may_grow) {
            let is_enough = !writer.line(&line).await;
            line.clear();
            if is_enough {
                return Ok(());
            }
            continue;
        }
        if count > 0 {
            continue; // A line that is being written.
        }
        if !writer.flush().await {
            return Ok(());
        }
        if let Some(next) = rotated(&path, reader.get_ref()).await? {
            reader = next;
        } else if may_grow {
            tokio::time::sleep(POLL_EVERY).await;
        } else {
            return Ok(());
        }
        if writer.is_closed() {
            return Ok(());
        }
    }
}

/// Opens the log file. When following, waits for it to appear as long as the container runs.
async fn open(
    path: &Path,
    follow: bool,
    is_running: &impl Fn() -> bool,
) -> std::io::Result<Option<BufReader<File>>> {
    loop {
        match open_file(path).await {
            Ok(file) => return Ok(Some(BufReader::with_capacity(BLOCK as usize, file))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                if !follow || !is_running() {
                    return Ok(None);
                }
                tokio::time::sleep(POLL_EVERY).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Opens the new file at `path` if the log has been rotated.
async fn rotated(path: &Path, current: &File) -> std::io::Result<Option<BufReader<File>>> {
    let Ok(there) = tokio::fs::metadata(path).await else { return Ok(None) };
    if there.ino() == current.metadata().await?.ino() {
        return Ok(None);
    }
    Ok(Some(BufReader::with_capacity(BLOCK as usize, open_file(path).await?)))
}

/// Opens a log file. Rejects symlinks, and FIFOs, which would block the thread. A pod that mounts the node's logs could
/// create either.
async fn open_file(path: &Path) -> std::io::Result<File> {
    let path = path.to_owned();
    let opened = tokio::task::spawn_blocking(move || guest_files::open_file(&path)).await;
    opened.map_err(std::io::Error::other)?.map(File::from_std)
}

/// The offset at which the last `lines` lines begin.
async fn tail_start(file: &mut File, lines: u64) -> std::io::Result<u64> {
    let size = file.metadata().await?.len();
    if lines == 0 {
        return Ok(size);
    }
    let mut position = size;
    let mut found = 0;
    let mut block = vec![0; BLOCK as usize];
    while position > 0 {
        let start = position.saturating_sub(BLOCK);
        let length = (position - start) as usize;
        file.seek(SeekFrom::Start(start)).await?;
        file.read_exact(&mut block[..length]).await?;
        for index in (0..length).rev() {
            let offset = start + index as u64;
            // The newline that ends the file ends the last line; it begins none.
            if block[index] == b'\n' && offset + 1 < size {
                found += 1;
                if found == lines {
                    return Ok(offset + 1);
                }
            }
        }
        position = start;
    }
    Ok(0)
}

/// Converts CRI log lines into the output for the client.
struct LineWriter<'a> {
    options: &'a LogOptions,
    output: mpsc::Sender<Bytes>,
    buffer: Vec<u8>,
    left: u64,
    /// Whether the last entry completed a line, so that the next one starts with its timestamp.
    is_at_line_start: bool,
}

impl<'a> LineWriter<'a> {
    fn new(options: &'a LogOptions, output: mpsc::Sender<Bytes>) -> Self {
        let left = options.limit_bytes.unwrap_or(u64::MAX);
        Self { options, output, buffer: Vec::new(), left, is_at_line_start: true }
    }

    /// Returns false once the requested limit is reached, or the reader is gone.
    async fn line(&mut self, raw: &[u8]) -> bool {
        let Some(entry) = Entry::parse(raw) else { return true };
        let is_old = self.options.since.is_some_and(|since| entry.time().is_some_and(|time| time < since));
        if is_old {
            return true;
        }
        if self.options.timestamps && self.is_at_line_start {
            self.push(entry.timestamp);
            self.push(b" ");
        }
        self.push(entry.text);
        if entry.is_full {
            self.push(b"\n");
        }
        self.is_at_line_start = entry.is_full;
        if self.left == 0 || self.buffer.len() >= FLUSH_AT {
            self.flush().await && self.left > 0
        } else {
            true
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        let count = bytes.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.buffer.extend_from_slice(&bytes[..count]);
        self.left -= count as u64;
    }

    async fn flush(&mut self) -> bool {
        self.buffer.is_empty()
            || self.output.send(Bytes::from(std::mem::take(&mut self.buffer))).await.is_ok()
    }

    fn is_closed(&self) -> bool {
        self.output.is_closed()
    }
}

/// One line of a log file.
struct Entry<'a> {
    timestamp: &'a [u8],
    text: &'a [u8],
    is_full: bool,
}

impl<'a> Entry<'a> {
    /// `None` if this is not a log line, as in a truncated file.
    fn parse(raw: &'a [u8]) -> Option<Self> {
        let raw = raw.strip_suffix(b"\n").unwrap_or(raw);
        let mut fields = raw.splitn(4, |byte| *byte == b' ');
        let (timestamp, _stream, tags) = (fields.next()?, fields.next()?, fields.next()?);
        let is_full = tags.split(|byte| *byte == b':').next() != Some(b"P");
        Some(Self { timestamp, text: fields.next().unwrap_or_default(), is_full })
    }

    fn time(&self) -> Option<Timestamp> {
        std::str::from_utf8(self.timestamp).ok()?.parse().ok()
    }
}

#[cfg(test)]
mod tests;
