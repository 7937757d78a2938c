//! The files `end` and `end.copy`, which record how far a log was flushed.
//!
//! A log that has lost whole frames or files at its end still looks valid, so only this record shows the loss. Updates are written
//! in place and not flushed: after a power failure the record may be behind, but never ahead, and never unreadable. So if neither
//! file is readable, the log may have lost its end, too.
//!
//! Each file has the line `FILE END [NEXT-INDEX] CRC`.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use naru_files::durable;

const NAMES: [&str; 2] = ["end", "end.copy"];
/// The length of each file, which is that of the longest line.
const BYTES: usize = 52;

/// The end of a log's flushed frames. Later ends are greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// The number and the length of the last file. The number is 0 before the first one.
    pub segment: u64,
    pub len: u64,
    /// The index after the last entry in the frames up to there. It says what a damaged last frame had.
    pub next_index: Option<u64>,
}

/// The open files of the record.
pub struct EndFiles(Vec<File>);

impl LogEnd {
    /// The later of the records in `dir`. `None` if neither is valid.
    pub fn read(dir: &Path) -> Option<Self> {
        paths(dir).iter().filter_map(|path| Self::read_file(path)).max()
    }

    fn read_file(path: &Path) -> Option<Self> {
        let text = fs::read(path).ok()?;
        let line = text.split(|byte| *byte == b'\n').next()?;
        let (place, crc) = str::from_utf8(line).ok()?.rsplit_once(' ')?;
        let is_sound = u32::from_str_radix(crc, 16).is_ok_and(|crc| crc == crc32fast::hash(place.as_bytes()));
        let mut numbers = is_sound.then_some(place)?.split(' ').map(|number| number.parse::<u64>().ok());
        let (segment, len) = (numbers.next()??, numbers.next()??);
        Some(Self { segment, len, next_index: numbers.next().flatten() })
    }

    /// Whether a log whose last file has this number and length lacks flushed frames.
    pub fn is_after(self, segment: u64, len: u64) -> bool {
        (self.segment, self.len) > (segment, len)
    }

    fn encode(self) -> String {
        let Self { segment, len, next_index } = self;
        let place = match next_index {
            Some(next_index) => format!("{segment:010} {len:010} {next_index:020}"),
            None => format!("{segment:010} {len:010}"),
        };
        let line = format!("{place} {:08x}", crc32fast::hash(place.as_bytes()));
        format!("{line:\n<BYTES$}")
    }
}

impl EndFiles {
    /// Opens the files in `dir` for a log that ends at `end`. One that is missing, invalid or ahead is first written durably.
    ///
    /// # Errors
    /// If neither file is usable. One is enough, so that a store starts on a full disk.
    pub fn open(dir: &Path, end: LogEnd) -> io::Result<Self> {
        let open = |path: PathBuf| {
            let is_valid =
                LogEnd::read_file(&path).is_some_and(|recorded| !recorded.is_after(end.segment, end.len));
            let file = File::options().write(true).create(true).truncate(false).open(&path)?;
            if !is_valid || file.metadata()?.len() < BYTES as u64 {
                file.write_all_at(end.encode().as_bytes(), 0)?;
                file.sync_all()?;
                durable::flush_dir(dir)?;
            }
            Ok(file)
        };
        match paths(dir).map(open) {
            [Err(error), Err(_)] => Err(error),
            files => Ok(Self(files.into_iter().flatten().collect())),
        }
    }

    pub fn record(&self, end: LogEnd) {
        let line = end.encode();
        for file in &self.0 {
            // A record that stays behind only shows fewer losses.
            let _ = file.write_all_at(line.as_bytes(), 0);
        }
    }
}

pub fn paths(dir: &Path) -> [PathBuf; 2] {
    NAMES.map(|name| dir.join(name))
}
