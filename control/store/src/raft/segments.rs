//! An append-only log in files. It distinguishes writes that a crash interrupted from damaged files.
//!
//! The log consists of frames. Each is written and flushed as a whole before the next one begins. So a crash
//! can only leave the very last frame incomplete, and nobody was told that it is on disk. All other
//! mismatches are damage, which is reported and left to `repair`.
//!
//! Not here: the meaning of frames (`log`), and the record that shows a lost end (`log_end`).
//!
//! Files are called `SEQUENCE.log`, without gaps in the numbers. A file gets its name once its first frame is
//! complete. A frame is `magic, length, payload crc, header crc` (little-endian u32 each), the payload, and
//! one byte that is never zero. The header crc also covers the file number and offset, so a frame in the
//! wrong place is invalid.

use std::{
    collections::{BTreeMap, VecDeque},
    fs::{self, File, OpenOptions},
    io::{self, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom, Write as _},
    num::NonZeroU64,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::{
    errno::Errno,
    fcntl::{FallocateFlags, fallocate},
};

use super::log_end::{self, EndFiles, LogEnd};

const MAGIC: u32 = u32::from_le_bytes(*b"NrF1");
pub const HEADER: usize = 16;
/// The last byte of each frame. It is not zero, so the end of a frame never looks like an unwritten sector.
const TRAILER: u8 = 0xA5;
/// The size of a disk's atomic write unit, in bytes.
const SECTOR: usize = 512;
/// The size in bytes above which a new segment is started.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The preallocation step, in bytes.
const RESERVE_BYTES: u64 = 1 << 20;

/// Why a log cannot be opened. The text has the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum SegmentError {
    #[error("cannot use {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{} is corrupted at byte {offset}: {reason}", path.display())]
    Corrupted { path: PathBuf, offset: u64, reason: String },
    #[error(
        "{} has {found} of the {written} bytes that were written to it: the latest writes are missing",
        path.display()
    )]
    CutShort { path: PathBuf, found: u64, written: u64 },
    #[error("{} and its copy are unreadable: the latest writes may be missing", path.display())]
    EndUnknown { path: PathBuf },
}

/// The location of some bytes in the payload of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Location {
    pub segment: u64,
    pub offset: u64,
    pub len: u32,
    pub crc: u32,
}

/// One file of a log as the next start would find it, with the length that it must have.
pub struct SegmentCheck {
    file: io::Result<File>,
    path: PathBuf,
    segment: u64,
    end: u64,
}

/// The segment files of a log, oldest first. New frames are appended to the last one.
pub struct Segments {
    dir: PathBuf,
    files: VecDeque<(u64, Arc<File>)>,
    /// The lengths of the files before the last.
    ends: BTreeMap<u64, u64>,
    /// The length of the last file.
    end: u64,
    /// Bytes of disk space that are allocated for the last file.
    reserved: u64,
    /// Set after a failed write. It is unknown what is on disk then, so nothing may be appended.
    is_broken: bool,
    end_files: EndFiles,
    /// See [`LogEnd::next_index`].
    next_index: Option<u64>,
}

impl SegmentError {
    pub fn end_unknown(dir: &Path) -> Self {
        let [path, _] = log_end::paths(dir);
        Self::EndUnknown { path }
    }

    /// Whether the log is valid, apart from writes that it may lack at its end.
    pub fn is_lost_end(&self) -> bool {
        matches!(self, Self::CutShort { .. } | Self::EndUnknown { .. })
    }
}

impl Segments {
    /// Opens the log in `dir` and passes the payload of every frame to `visit`, which returns an error if it
    /// is invalid. An incomplete last frame is cut off. If more may be missing at the end, that is an error
    /// unless `accepts_loss`. `Ok(None)` if there is no log.
    pub fn open(
        dir: &Path,
        accepts_loss: bool,
        mut visit: impl FnMut(Location, &[u8]) -> Result<(), String>,
    ) -> Result<Option<Self>, SegmentError> {
        let sequence = Self::list(dir)?;
        let (mut files, mut ends) = (VecDeque::new(), BTreeMap::new());
        let (mut end, mut len) = (0, 0);
        for (position, segment) in sequence.iter().copied().enumerate() {
            if let Some((before, _)) = files.back()
                && before + 1 != segment
            {
                let missing = path_of(dir, before + 1);
                return Err(SegmentError::Corrupted {
                    path: missing,
                    offset: 0,
                    reason: "the file is missing".into(),
                });
            }
            let is_last = position + 1 == sequence.len();
            let path = path_of(dir, segment);
            let io = |error| SegmentError::Io { path: path.clone(), error };
            let file = OpenOptions::new().read(true).append(true).open(&path).map_err(io)?;
            let mut text = Vec::new();
            (&file).read_to_end(&mut text).map_err(io)?;
            end = scan(segment, &text, is_last, &mut visit).map_err(|(offset, reason)| {
                SegmentError::Corrupted { path: path.clone(), offset: offset as u64, reason }
            })? as u64;
            len = text.len() as u64;
            ends.extend((!is_last).then_some((segment, end)));
            files.push_back((segment, Arc::new(file)));
        }
        let last = files.back().map_or(0, |(segment, _)| *segment);
        match LogEnd::read(dir) {
            _ if accepts_loss => (),
            Some(recorded @ LogEnd { segment, len: written, .. }) if recorded.is_after(last, end) => {
                let found = if last == segment { end } else { 0 };
                return Err(SegmentError::CutShort { path: path_of(dir, segment), found, written });
            }
            None if !files.is_empty() => return Err(SegmentError::end_unknown(dir)),
            _ => (),
        }
        let Some((_, file)) = files.back() else { return Ok(None) };
        let io = |error| SegmentError::Io { path: path_of(dir, last), error };
        if end < len {
            file.set_len(end).map_err(io)?;
        }
        // A process that was killed may not have flushed its last frame, which counts as durable from now on.
        file.sync_all().map_err(io)?;
        let end_files = EndFiles::open(dir, LogEnd { segment: last, len: end, next_index: None })
            .map_err(|error| SegmentError::Io { path: dir.into(), error })?;
        let segments = Self {
            dir: dir.into(),
            files,
            ends,
            end,
            reserved: end,
            is_broken: false,
            end_files,
            next_index: None,
        };
        segments.record_end();
        Ok(Some(segments))
    }

    /// Creates a log with a first frame that contains `payload`.
    pub fn create(dir: &Path, payload: &[u8]) -> io::Result<Self> {
        let mut segments = Self {
            dir: dir.into(),
            files: VecDeque::new(),
            ends: BTreeMap::new(),
            end: 0,
            reserved: 0,
            is_broken: false,
            end_files: EndFiles::open(dir, LogEnd::default())?,
            next_index: None,
        };
        segments.roll(payload)?;
        Ok(segments)
    }

    /// The numbers of the files in `dir`, in ascending order.
    pub fn list(dir: &Path) -> Result<Vec<u64>, SegmentError> {
        let io = |error| SegmentError::Io { path: dir.into(), error };
        let mut sequence = Vec::new();
        for entry in fs::read_dir(dir).map_err(io)? {
            let name = entry.map_err(io)?.file_name();
            let name = name.to_string_lossy();
            if let Some(number) = name.strip_suffix(".log").and_then(|stem| stem.parse().ok()) {
                sequence.push(number);
            }
        }
        sequence.sort_unstable();
        Ok(sequence)
    }

    /// Deletes all but the newest `kept` files of a log that is not open, if `may_begin` accepts the first payload of the oldest
    /// one that stays.
    pub fn trim(dir: &Path, kept: usize, may_begin: impl FnOnce(&[u8]) -> bool) -> io::Result<()> {
        let sequence = Self::list(dir).map_err(io::Error::other)?;
        let (older, newer) = sequence.split_at(sequence.len().saturating_sub(kept));
        let Some(&first) = newer.first() else { return Ok(()) };
        let mut text = Vec::new();
        File::open(path_of(dir, first))?.take(SECTOR as u64).read_to_end(&mut text)?;
        if frame_at(first, &text, 0).is_some_and(|(payload, _)| may_begin(payload)) {
            for segment in older {
                fs::remove_file(path_of(dir, *segment))?;
            }
        }
        Ok(())
    }

    /// Writes `payload` as one frame and flushes it to disk. Returns the location of the payload.
    pub fn append(&mut self, payload: &[u8]) -> io::Result<Location> {
        self.write(payload).inspect_err(|_| self.is_broken = true)
    }

    /// As [`Segments::append`], for a frame whose last entry is the one before `next_index`.
    pub fn append_entries(&mut self, payload: &[u8], next_index: Option<u64>) -> io::Result<Location> {
        self.next_index = next_index;
        self.append(payload)
    }

    /// Records [`LogEnd::next_index`], which opening the log and beginning a file leave unknown.
    pub fn record_next_index(&mut self, next_index: u64) {
        self.next_index = Some(next_index);
        self.record_end();
    }

    fn record_end(&self) {
        self.end_files.record(LogEnd { segment: self.segment(), len: self.end, next_index: self.next_index });
    }

    /// Flushes the last file again, which has nothing to flush.
    pub fn flush(&self) -> io::Result<()> {
        self.file().sync_data()
    }

    fn write(&mut self, payload: &[u8]) -> io::Result<Location> {
        if self.is_broken {
            return Err(io::Error::other("an earlier write to the log failed"));
        }
        let (segment, mut file) = (self.segment(), &**self.file());
        let frame = frame(segment, self.end, payload)?;
        file.write_all(&frame)?;
        file.sync_data()?;
        let offset = self.end + HEADER as u64;
        self.end += frame.len() as u64;
        self.record_end();
        Ok(Location { segment, offset, len: payload.len() as u32, crc: payload_crc(&frame) })
    }

    /// Whether the allocated disk space is enough for a frame with `len` bytes of payload.
    pub fn has_space(&self, len: usize) -> bool {
        self.end_after(len) <= self.reserved
    }

    fn end_after(&self, len: usize) -> u64 {
        self.end + (HEADER + len + 1) as u64
    }

    /// Allocates disk space for a frame with `len` bytes of payload, so that a full disk is noticed before
    /// anything is written. Does nothing if the file system does not support it.
    pub fn reserve(&mut self, len: usize) -> io::Result<()> {
        if self.has_space(len) {
            return Ok(());
        }
        let target = self.end_after(len).next_multiple_of(RESERVE_BYTES);
        let (from, flags) = (self.reserved.max(self.end), FallocateFlags::FALLOC_FL_KEEP_SIZE);
        match fallocate(self.file(), flags, from as i64, (target - from) as i64) {
            Ok(()) => self.reserved = target,
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => self.reserved = u64::MAX,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    pub fn is_full(&self) -> bool {
        self.end >= SEGMENT_BYTES
    }

    /// Begins the next file with a frame that contains `payload`. If that fails before the file has its name, the log
    /// continues in the old file.
    pub fn roll(&mut self, payload: &[u8]) -> io::Result<()> {
        let next = self.files.back().map_or(1, |(segment, _)| segment + 1);
        let (path, draft) = (path_of(&self.dir, next), self.dir.join("next.new"));
        let frame = frame(next, 0, payload)?;
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&draft)?;
        file.write_all(&frame)?;
        file.sync_all()?;
        let (file, dir) = (OpenOptions::new().read(true).append(true).open(&draft)?, File::open(&self.dir)?);
        fs::rename(&draft, &path)?;
        // The next start would drop all frames that are added to the old file from here on.
        dir.sync_all().inspect_err(|_| self.is_broken = true)?;
        if let Some((_, full)) = self.files.back() {
            // Only releases the allocated space after the end of the file.
            let _ = full.set_len(self.end);
        }
        self.ends.extend(self.files.back().map(|(full, _)| (*full, self.end)));
        self.files.push_back((next, Arc::new(file)));
        (self.end, self.reserved) = (frame.len() as u64, frame.len() as u64);
        self.next_index = None;
        self.record_end();
        Ok(())
    }

    /// Deletes all files with numbers below `segment`.
    pub fn remove_before(&mut self, segment: u64) -> io::Result<()> {
        while let Some((oldest, _)) = self.files.front()
            && *oldest < segment
            && self.files.len() > 1
        {
            match fs::remove_file(path_of(&self.dir, *oldest)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => self.ends.remove(oldest),
            };
            self.files.pop_front();
        }
        Ok(())
    }

    /// The number of the last file.
    pub fn segment(&self) -> u64 {
        self.files.back().expect("a log has at least one file").0
    }

    pub fn path(&self) -> PathBuf {
        path_of(&self.dir, self.segment())
    }

    fn file(&self) -> &Arc<File> {
        &self.files.back().expect("a log has at least one file").1
    }

    /// The numbers of all files.
    pub fn numbers(&self) -> Vec<u64> {
        self.files.iter().map(|(number, _)| *number).collect()
    }

    /// Reads and verifies the bytes at `location`.
    pub fn read(&self, location: Location) -> io::Result<Vec<u8>> {
        let file = self.files.iter().find(|(number, _)| *number == location.segment);
        let (_, file) = file.ok_or_else(|| io::Error::other("a log file is gone"))?;
        let mut bytes = vec![0; location.len as usize];
        let read = file.read_exact_at(&mut bytes, location.offset);
        read.and_then(|()| (crc32fast::hash(&bytes) == location.crc).then_some(bytes).ok_or_else(mismatch))
            .map_err(|error| locate(error, &path_of(&self.dir, location.segment), location.offset))
    }

    /// `None` if the file with this number was purged.
    pub fn check(&self, segment: u64) -> Option<SegmentCheck> {
        let end = if segment == self.segment() { self.end } else { *self.ends.get(&segment)? };
        let path = path_of(&self.dir, segment);
        Some(SegmentCheck { file: File::open(&path), path, segment, end })
    }
}

impl SegmentCheck {
    /// Verifies about `bytes` of frames from `start` on. Returns the offset of the next frame, if there is one.
    pub fn scrub(self, start: u64, bytes: usize) -> io::Result<Option<u64>> {
        let mut file = self.file.map_err(|error| locate(error, &self.path, 0))?;
        evict(&file, start, bytes);
        file.seek(SeekFrom::Start(start))?;
        let (mut reader, mut offset) = (BufReader::new(file), start);
        while offset < self.end.min(start + bytes as u64) {
            let len = pass_frame(&mut reader, self.segment, offset);
            offset += len.map_err(|error| locate(error, &self.path, offset))?;
        }
        Ok((offset < self.end).then_some(offset))
    }
}

/// Whether the error of a read means that written bytes are lost. File systems report their own findings as `BADMSG` and `UCLEAN`.
pub fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound)
        || matches!(
            error.raw_os_error().map(Errno::from_raw),
            Some(Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN)
        )
}

/// Drops a range from the kernel's cache where possible, so that the next read shows what the disk has.
pub fn evict(file: &File, offset: u64, len: usize) {
    let _ = rustix::fs::fadvise(file, offset, NonZeroU64::new(len as u64), rustix::fs::Advice::DontNeed);
}

fn mismatch() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a record fails its checksum")
}

/// Adds the place to an error that means damage.
fn locate(error: io::Error, path: &Path, offset: u64) -> io::Error {
    if !is_damage(&error) {
        return error;
    }
    let corrupted = SegmentError::Corrupted { path: path.into(), offset, reason: error.to_string() };
    io::Error::new(ErrorKind::InvalidData, corrupted)
}

/// Reads and verifies the frame at `offset`, and returns its length.
fn pass_frame(reader: &mut impl io::Read, segment: u64, offset: u64) -> io::Result<u64> {
    let mut header = [0; HEADER];
    reader.read_exact(&mut header)?;
    let (len, crc) = parse_header(segment, offset, &header).ok_or_else(mismatch)?;
    let mut rest = vec![0; len + 1];
    reader.read_exact(&mut rest)?;
    let is_sound = rest.pop() == Some(TRAILER) && crc32fast::hash(&rest) == crc;
    is_sound.then_some((HEADER + len + 1) as u64).ok_or_else(mismatch)
}

fn payload_crc(frame: &[u8]) -> u32 {
    u32::from_le_bytes(frame[8..12].try_into().expect("four bytes"))
}

pub fn path_of(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment:010}.log"))
}

fn frame(segment: u64, offset: u64, payload: &[u8]) -> io::Result<Vec<u8>> {
    let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
    let mut frame = Vec::with_capacity(HEADER + payload.len() + 1);
    frame.extend_from_slice(&MAGIC.to_le_bytes());
    frame.extend_from_slice(&len.to_le_bytes());
    frame.extend_from_slice(&crc32fast::hash(payload).to_le_bytes());
    frame.extend_from_slice(&header_crc(segment, offset, &frame).to_le_bytes());
    frame.extend_from_slice(payload);
    frame.push(TRAILER);
    Ok(frame)
}

fn header_crc(segment: u64, offset: u64, header: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(header);
    hasher.update(&segment.to_le_bytes());
    hasher.update(&offset.to_le_bytes());
    hasher.finalize()
}

/// The payload's length and crc from the header at `offset`, if that is valid.
pub fn header_at(segment: u64, text: &[u8], offset: usize) -> Option<(usize, u32)> {
    parse_header(segment, offset as u64, text.get(offset..offset + HEADER)?)
}

fn parse_header(segment: u64, offset: u64, header: &[u8]) -> Option<(usize, u32)> {
    let word = |index: usize| u32::from_le_bytes(header[index..index + 4].try_into().expect("four bytes"));
    let is_sound = word(0) == MAGIC && word(12) == header_crc(segment, offset, &header[..12]);
    is_sound.then(|| (word(4) as usize, payload_crc(header)))
}

/// Visits the frames of one file. Returns where they end, or the offset and type of damage.
fn scan(
    segment: u64,
    text: &[u8],
    is_last: bool,
    visit: &mut impl FnMut(Location, &[u8]) -> Result<(), String>,
) -> Result<usize, (usize, String)> {
    let mut offset = 0;
    while offset < text.len() {
        let Some((payload, end)) = frame_at(segment, text, offset) else {
            // A file gets its name after its first frame was flushed, so that frame cannot be incomplete.
            if is_last && offset > 0 && is_torn(segment, text, offset) {
                return Ok(offset);
            }
            return Err((offset, mismatch().to_string()));
        };
        let location = Location {
            segment,
            offset: (offset + HEADER) as u64,
            len: payload.len() as u32,
            crc: payload_crc(&text[offset..]),
        };
        visit(location, payload).map_err(|reason| (offset, reason))?;
        offset = end;
    }
    if offset == 0 { Err((0, "the file is empty".into())) } else { Ok(offset) }
}

/// The payload of the frame at `offset` and the frame's end, if it is valid.
pub fn frame_at(segment: u64, text: &[u8], offset: usize) -> Option<(&[u8], usize)> {
    let (len, crc) = header_at(segment, text, offset)?;
    let start = offset + HEADER;
    let payload = text.get(start..start + len)?;
    let is_sound = text.get(start + len) == Some(&TRAILER) && crc32fast::hash(payload) == crc;
    is_sound.then_some((payload, start + len + 1))
}

/// Whether the invalid frame at `offset` looks like a torn write rather than corruption. It must be the file's last
/// frame, and either be truncated or contain a sector of zeros.
pub fn is_torn(segment: u64, text: &[u8], offset: usize) -> bool {
    if let Some((len, _)) = header_at(segment, text, offset) {
        let end = offset + HEADER + len + 1;
        return end > text.len() || (end == text.len() && has_unwritten_sector(text, offset));
    }
    if text.len() - offset < HEADER {
        return true;
    }
    let is_followed = (offset + 1..text.len()).any(|later| header_at(segment, text, later).is_some());
    !is_followed && has_unwritten_sector(text, offset)
}

/// Whether a sector of the file contains only zeros, at least from `offset` on.
fn has_unwritten_sector(text: &[u8], offset: usize) -> bool {
    let mut start = offset;
    while start < text.len() {
        let end = ((start / SECTOR + 1) * SECTOR).min(text.len());
        if text[start..end].iter().all(|byte| *byte == 0) {
            return true;
        }
        start = end;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path) -> Result<Vec<Vec<u8>>, SegmentError> {
        let mut payloads = Vec::new();
        Segments::open(dir, false, |location, payload| {
            assert_eq!(location.len as usize, payload.len());
            payloads.push(payload.to_vec());
            Ok(())
        })
        .map(|_| payloads)
    }

    /// A log with one file: a first frame, two small ones, and one that spans several sectors.
    fn sample() -> (tempfile::TempDir, Vec<Vec<u8>>) {
        let dir = tempfile::tempdir().unwrap();
        let payloads = vec![b"first".to_vec(), b"a".to_vec(), vec![], vec![b'x'; 1700]];
        let mut log = Segments::create(dir.path(), &payloads[0]).unwrap();
        for payload in &payloads[1..] {
            log.append(payload).unwrap();
        }
        (dir, payloads)
    }

    fn record_end(dir: &tempfile::TempDir, segment: u64, len: u64) {
        let end = LogEnd { segment, len, next_index: None };
        EndFiles::open(dir.path(), end).unwrap().record(end);
    }

    fn file(dir: &tempfile::TempDir) -> PathBuf {
        path_of(dir.path(), 1)
    }

    #[test]
    fn appended_frames_are_read_back_after_reopening() {
        let (dir, mut payloads) = sample();
        assert_eq!(open(dir.path()).unwrap(), payloads);
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        let location = log.append(b"later").unwrap();
        assert_eq!(log.read(location).unwrap(), b"later");
        payloads.push(b"later".to_vec());
        assert_eq!(open(dir.path()).unwrap(), payloads);
    }

    #[test]
    fn log_files_can_be_started_and_old_ones_removed() {
        let (dir, payloads) = sample();
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        log.roll(b"second").unwrap();
        log.append(b"b").unwrap();
        let all = [payloads, vec![b"second".to_vec(), b"b".to_vec()]].concat();
        assert_eq!(open(dir.path()).unwrap(), all);
        log.remove_before(2).unwrap();
        assert_eq!(open(dir.path()).unwrap(), [b"second".to_vec(), b"b".to_vec()]);
        log.remove_before(99).unwrap();
        assert_eq!(log.segment(), 2);
    }

    #[test]
    fn disk_space_is_reserved_beyond_the_end_of_the_log() {
        let (dir, payloads) = sample();
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        let len = fs::metadata(file(&dir)).unwrap().len();
        assert!(!log.has_space(3 << 20));
        log.reserve(3 << 20).unwrap();
        assert!(log.has_space(3 << 20));
        assert_eq!(fs::metadata(file(&dir)).unwrap().len(), len);
        assert_eq!(open(dir.path()).unwrap(), payloads);
        log.roll(b"next").unwrap();
        use std::os::unix::fs::MetadataExt as _;
        assert!(fs::metadata(file(&dir)).unwrap().blocks() * 512 < 1 << 20);
    }

    type Scanned = Result<(Vec<Vec<u8>>, usize), (usize, String)>;

    /// The payloads that a scan of `text` as the last file finds, and where they end.
    fn scan_text(text: &[u8]) -> Scanned {
        let mut payloads = Vec::new();
        let end = scan(1, text, true, &mut |_, payload| {
            payloads.push(payload.to_vec());
            Ok(())
        })?;
        Ok((payloads, end))
    }

    #[test]
    fn a_last_frame_that_is_cut_short_anywhere_is_dropped() {
        let (dir, payloads) = sample();
        let text = fs::read(file(&dir)).unwrap();
        let start = text.len() - 1700 - HEADER - 1;
        for len in start..text.len() {
            assert_eq!(scan_text(&text[..len]).unwrap(), (payloads[..3].to_vec(), start), "cut at {len}");
        }
        for len in [start + 1, start + HEADER, text.len() - 1] {
            fs::write(file(&dir), &text[..len]).unwrap();
            // The crash happened before the frame was flushed.
            record_end(&dir, 1, start as u64);
            assert_eq!(open(dir.path()).unwrap(), payloads[..3]);
            assert_eq!(fs::metadata(file(&dir)).unwrap().len(), start as u64);
        }
        // New frames follow the last valid one.
        Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap().append(b"on").unwrap();
        assert_eq!(open(dir.path()).unwrap().last().unwrap(), b"on");
    }

    #[test]
    fn a_last_frame_with_sectors_that_were_never_written_is_dropped() {
        let (dir, payloads) = sample();
        let text = fs::read(file(&dir)).unwrap();
        let start = text.len() - 1700 - HEADER - 1;
        let mut pieces = vec![(start, SECTOR)];
        while pieces.last().unwrap().1 < text.len() {
            let from = pieces.last().unwrap().1;
            pieces.push((from, (from + SECTOR).min(text.len())));
        }
        assert!(pieces.len() >= 4);
        for missing in 1_u32..1 << pieces.len() {
            let mut torn = text.clone();
            for (bit, (from, to)) in pieces.iter().enumerate() {
                if missing & (1 << bit) != 0 {
                    torn[*from..*to].fill(0);
                }
            }
            assert_eq!(scan_text(&torn).unwrap(), (payloads[..3].to_vec(), start), "missing {missing:b}");
        }
    }

    #[test]
    fn every_flipped_bit_is_reported_and_nothing_is_changed() {
        let (dir, _) = sample();
        let text = fs::read(file(&dir)).unwrap();
        for bit in 0..text.len() * 8 {
            let mut flipped = text.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(scan_text(&flipped).is_err(), "bit {bit}");
            if bit % 997 == 0 {
                fs::write(file(&dir), &flipped).unwrap();
                match open(dir.path()) {
                    Err(SegmentError::Corrupted { path, .. }) => assert_eq!(path, file(&dir)),
                    other => panic!("bit {bit}: {other:?}"),
                }
                assert_eq!(fs::read(file(&dir)).unwrap(), flipped);
            }
        }
    }

    #[test]
    fn a_torn_frame_in_an_older_log_file_is_reported_as_damage() {
        let (dir, _) = sample();
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        log.roll(b"second").unwrap();
        let text = fs::read(file(&dir)).unwrap();
        fs::write(file(&dir), &text[..text.len() - 1]).unwrap();
        assert!(matches!(open(dir.path()), Err(SegmentError::Corrupted { .. })));
    }

    #[test]
    fn a_missing_or_empty_log_file_is_reported_as_damage() {
        let (dir, _) = sample();
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        log.roll(b"second").unwrap();
        log.roll(b"third").unwrap();
        fs::remove_file(path_of(dir.path(), 2)).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert!(
            error.to_string().ends_with("0000000002.log is corrupted at byte 0: the file is missing"),
            "{error}"
        );
        fs::write(path_of(dir.path(), 2), "").unwrap();
        assert!(open(dir.path()).unwrap_err().to_string().contains("the file is empty"));
    }

    #[test]
    fn a_log_shorter_than_its_durable_length_is_refused_until_the_loss_is_accepted() {
        let (dir, payloads) = sample();
        let text = fs::read(file(&dir)).unwrap();
        let start = text.len() - 1700 - HEADER - 1;
        for len in [start, start + 1, text.len() - 1] {
            fs::write(file(&dir), &text[..len]).unwrap();
            let error = open(dir.path()).unwrap_err().to_string();
            assert!(error.contains(&format!("has {start} of the {} bytes", text.len())), "{error}");
            assert_eq!(fs::metadata(file(&dir)).unwrap().len(), len as u64, "nothing is changed");
        }
        assert!(Segments::open(dir.path(), true, |_, _| Ok(())).unwrap().is_some());
        assert_eq!(open(dir.path()).unwrap(), payloads[..3], "from then on that is the log");

        // The last file is missing.
        Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap().roll(b"second").unwrap();
        let second = path_of(dir.path(), 2);
        fs::rename(&second, dir.path().join("away")).unwrap();
        let error = open(dir.path()).unwrap_err().to_string();
        assert!(error.contains("0000000002.log has 0 of the"), "{error}");
        fs::rename(dir.path().join("away"), &second).unwrap();
        // The record is behind.
        record_end(&dir, 1, 99999);
        open(dir.path()).unwrap();
        // All files are missing.
        for path in [file(&dir), second] {
            fs::remove_file(path).unwrap();
        }
        assert!(matches!(open(dir.path()), Err(SegmentError::CutShort { .. })));
    }

    #[test]
    fn a_cut_is_noticed_without_one_record_of_the_end_and_assumed_without_both() {
        for destroyed in 0..2 {
            let (dir, payloads) = sample();
            let (records, text) = (log_end::paths(dir.path()), fs::read(file(&dir)).unwrap());
            fs::write(&records[destroyed], "").unwrap();
            fs::write(file(&dir), &text[..text.len() - 1]).unwrap();
            assert!(matches!(open(dir.path()), Err(SegmentError::CutShort { .. })));

            fs::write(file(&dir), &text).unwrap();
            assert_eq!(open(dir.path()).unwrap(), payloads);
            fs::remove_file(&records[1 - destroyed]).unwrap();
            assert_eq!(open(dir.path()).unwrap(), payloads, "the first record was written again");

            for record in &records {
                fs::write(record, "").unwrap();
            }
            assert!(matches!(open(dir.path()), Err(SegmentError::EndUnknown { .. })));
            assert!(Segments::open(dir.path(), true, |_, _| Ok(())).unwrap().is_some());
            assert_eq!(open(dir.path()).unwrap(), payloads);
        }
    }

    #[test]
    fn misplaced_log_frames_are_reported_as_damage() {
        let (dir, _) = sample();
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        log.roll(b"second").unwrap();
        fs::copy(file(&dir), path_of(dir.path(), 2)).unwrap();
        assert!(matches!(open(dir.path()), Err(SegmentError::Corrupted { .. })));
    }

    #[test]
    fn an_unfinished_new_file_is_ignored() {
        let (dir, payloads) = sample();
        fs::write(dir.path().join("next.new"), "rubbish").unwrap();
        assert_eq!(open(dir.path()).unwrap(), payloads);
    }

    #[test]
    fn after_a_failed_write_the_log_refuses_further_writes() {
        let (dir, payloads) = sample();
        let mut log = Segments::open(dir.path(), false, |_, _| Ok(())).unwrap().unwrap();
        log.files.back_mut().unwrap().1 = Arc::new(File::open(file(&dir)).unwrap());
        assert!(log.append(b"x").is_err());
        log.files.back_mut().unwrap().1 = Arc::new(OpenOptions::new().append(true).open(file(&dir)).unwrap());
        assert!(log.append(b"y").is_err());
        assert_eq!(open(dir.path()).unwrap(), payloads);
    }
}
