//! One file of an archived log.
//!
//! A record is a line break followed by `CHECKSUM SEQUENCE JSON`, and has consecutive lines of one container. `SEQUENCE` is
//! that of its last line. Since the line break comes first, a torn write cannot damage the record that follows it.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use naru_files::durable;
use naru_model::telemetry::LogGap;

use crate::workload::Origin;

/// The minimum distance between the sequences of lines. It leaves a number for a gap between any two.
pub const SEQUENCE_STEP: u64 = 2;
/// Maximum lines in a record, which is the unit of damage.
const RECORD_LINES: usize = 64;
const CHECKSUM_DIGITS: usize = 8;

/// A log line, or a gap in place of lines.
#[derive(Clone)]
pub struct Line {
    /// Strictly increasing within a log, even if the clock is set back. Never below `time`.
    pub sequence: u64,
    /// In microseconds since 1970.
    pub time: u64,
    pub origin: Arc<Origin>,
    pub text: Arc<str>,
    pub gap: Option<LogGap>,
}

/// The sequence, its distance from the time, and the text, which is `None` in place of dropped lines.
type StoredLine<Text> = (u64, u64, Option<Text>);

#[derive(Clone, Copy)]
pub struct Segment {
    /// The last sequence of the previous segment, or 0. As the file's name, it shows how much of a log was removed.
    pub after: u64,
    pub size: u64,
    /// In microseconds since 1970.
    pub written_at: u64,
}

impl Line {
    pub fn gap(sequence: u64, gap: LogGap) -> Self {
        Self { sequence, time: sequence, origin: Arc::default(), text: Arc::default(), gap: Some(gap) }
    }

    pub fn memory(&self) -> usize {
        2 * size_of::<Self>() + self.text.len()
    }
}

impl Segment {
    /// The segments in `dir`, oldest first.
    pub fn list(dir: &Path) -> Vec<Self> {
        let segment = |entry: fs::DirEntry| {
            let (after, metadata) = (entry.file_name().to_str()?.parse().ok()?, entry.metadata().ok()?);
            let written_at = metadata.mtime().unsigned_abs().saturating_mul(1_000_000);
            Some(Self { after, size: metadata.len(), written_at })
        };
        let mut segments: Vec<_> =
            fs::read_dir(dir).into_iter().flatten().flatten().filter_map(segment).collect();
        segments.sort_by_key(|segment| segment.after);
        segments
    }

    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.after.to_string())
    }

    /// Appends all of `records` durably, or nothing.
    pub fn append(&mut self, dir: &Path, records: &[u8]) -> io::Result<()> {
        durable::create_dirs(dir, 0o700)?;
        let file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(self.path(dir))?;
        let written = file.write_all_at(records, self.size).and_then(|()| file.sync_data());
        written.inspect_err(|_| drop(file.set_len(self.size)))?;
        if self.size == 0 {
            durable::flush_dir(dir)?;
        }
        self.size += records.len() as u64;
        Ok(())
    }

    /// The sequence of the last intact line.
    pub fn last_sequence(self, dir: &Path) -> u64 {
        let bytes = self.bytes(dir).unwrap_or_default();
        bytes.rsplit(|byte| *byte == b'\n').find_map(verify).map_or(self.after, |(sequence, _)| sequence)
    }

    /// The lines of the records that end above `after`, and gaps for unreadable ones. `end` is the segment's last sequence.
    pub fn read(self, dir: &Path, after: u64, end: u64) -> Vec<Line> {
        let bytes = match self.bytes(dir) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return vec![Line::gap(end, LogGap::Removed)];
            }
            Err(_) => return vec![Line::gap(end, LogGap::Damaged)],
        };
        let (mut lines, mut is_damaged, mut last) = (Vec::new(), false, self.after);
        for record in bytes.split(|byte| *byte == b'\n').filter(|record| !record.is_empty()) {
            let decoded = verify(record).and_then(|(sequence, json)| {
                last = sequence;
                if sequence > after { decode(json) } else { Some(Vec::new()) }
            });
            let follows_damage = std::mem::replace(&mut is_damaged, decoded.is_none());
            let decoded = decoded.unwrap_or_default();
            if follows_damage && let Some(first) = decoded.first() {
                lines.push(Line::gap(first.sequence - 1, LogGap::Damaged));
            }
            lines.extend(decoded);
        }
        if is_damaged || last < end {
            lines.push(Line::gap(end + 1, LogGap::Damaged));
        }
        lines
    }

    /// Leaves out a write that is in flight.
    fn bytes(self, dir: &Path) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.path(dir))?.take(self.size).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

/// The records for `lines`, each with its last sequence.
pub fn encode(lines: &[Line]) -> impl Iterator<Item = (u64, String)> {
    let runs = lines.chunk_by(|one, other| one.origin == other.origin);
    runs.flat_map(|run| run.chunks(RECORD_LINES)).map(|lines| {
        let stored: Vec<StoredLine<&str>> = lines
            .iter()
            .map(|line| (line.sequence, line.sequence - line.time, line.gap.is_none().then_some(&*line.text)))
            .collect();
        let last = &lines[lines.len() - 1];
        let json = serde_json::to_string(&(&*last.origin, stored)).expect("lines are plain data");
        let body = format!(" {} {json}", last.sequence);
        (last.sequence, format!("\n{:0CHECKSUM_DIGITS$x}{body}", crc32fast::hash(body.as_bytes())))
    })
}

/// The sequence and the JSON of an intact record.
fn verify(record: &[u8]) -> Option<(u64, &str)> {
    // After a loss of power, a file may end in zeros where the next record was to be.
    let record = str::from_utf8(record).ok()?.trim_end_matches('\0');
    let (checksum, body) = record.split_at_checked(CHECKSUM_DIGITS)?;
    let (sequence, json) = body.trim_start().split_once(' ')?;
    (u32::from_str_radix(checksum, 16).ok()? == crc32fast::hash(body.as_bytes()))
        .then_some((sequence.parse().ok()?, json))
}

fn decode(json: &str) -> Option<Vec<Line>> {
    let (origin, lines): (Origin, Vec<StoredLine<String>>) = serde_json::from_str(json).ok()?;
    let origin = Arc::new(origin);
    let line = |(sequence, distance, text): StoredLine<String>| Line {
        sequence,
        time: sequence.saturating_sub(distance),
        origin: origin.clone(),
        gap: text.is_none().then_some(LogGap::Dropped),
        text: text.unwrap_or_default().into(),
    };
    Some(lines.into_iter().map(line).collect())
}
