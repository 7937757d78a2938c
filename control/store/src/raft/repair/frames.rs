//! Reads the frames of a log, and goes on after unreadable ones. Writes nothing.

use std::{
    fs::File,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use openraft::EntryPayload;

use super::{
    pages::read_around_errors,
    survey::{Frame, LogSurvey, Slot},
    unreadable,
};
use crate::{
    Encryptor, StoreError,
    raft::{
        LogEntry,
        codec::{Malformed, Reader},
        log::{self, ENTRIES, START, VOTE},
        log_end::LogEnd,
        segments::{self, HEADER, Location, SegmentError, Segments},
    },
};

/// The length of the longest first frame of a file. No shorter part of a file has that frame and entries.
const MAX_START_BYTES: usize = 60;
/// The type of an entry that changes the members.
const MEMBERSHIP: u8 = 2;

/// The directory of a log that is not open.
pub struct LogFiles(pub PathBuf);

impl LogFiles {
    pub fn numbers(&self) -> Result<Vec<u64>, StoreError> {
        if self.0.exists() {
            Segments::list(&self.0).map_err(|error| unreadable(&self.0, &error))
        } else {
            Ok(Vec::new())
        }
    }

    pub fn survey(&self) -> Result<LogSurvey, StoreError> {
        let (numbers, flushed) = (self.numbers()?, LogEnd::read(&self.0));
        let mut survey = LogSurvey::default();
        // The number and the length of the last file.
        let mut end: Option<(u64, u64)> = None;
        for &segment in &numbers {
            if let Some((previous, _)) = end.filter(|(previous, _)| previous + 1 != segment) {
                survey.add_gap(missing(&segments::path_of(&self.0, previous + 1)), None, true);
            }
            let path = segments::path_of(&self.0, segment);
            let text = read(&path, 0, u64::MAX).map_err(|error| unreadable(&path, &error))?;
            let may_be_torn = |offset: usize| {
                numbers.last() == Some(&segment)
                    && flushed.is_none_or(|flushed| !flushed.is_after(segment, offset as u64))
            };
            end = Some((segment, scan(&mut survey, &path, segment, &text, may_be_torn) as u64));
        }
        match (flushed, end) {
            (_, None) => survey.add_gap(missing(&self.0), None, false),
            (None, _) => survey.add_gap(SegmentError::end_unknown(&self.0).to_string(), None, false),
            (Some(flushed), Some((segment, len))) if flushed.is_after(segment, len) => {
                let path = segments::path_of(&self.0, flushed.segment);
                survey.add_gap(format!("the end of {} is missing", path.display()), None, false);
            }
            // After a loss of power, the record may be about an earlier end.
            (Some(LogEnd { segment, len, next_index: Some(next) }), _) if end == Some((segment, len)) => {
                survey.end_at(next);
            }
            _ => (),
        }
        Ok(survey)
    }

    pub fn entry(&self, slot: &Slot, encryptor: &Encryptor) -> Result<LogEntry, StoreError> {
        let (path, place) = (segments::path_of(&self.0, slot.location.segment), slot.location);
        let body = read(&path, place.offset, place.len.into()).map_err(|error| unreadable(&path, &error))?;
        if crc32fast::hash(&body) != place.crc {
            return Err(unreadable(&path, &"it has changed since it was verified"));
        }
        log::read_entry(&mut Reader::new(body.into()), encryptor).map_err(|error| {
            match &error.undecryptable {
                Some(cause) => StoreError::Unusable(cause.to_string()),
                None => unreadable(&path, &error),
            }
        })
    }

    /// The entries that an unreadable frame seems to have. They are good only for naming what may be lost.
    pub fn guess_entries(&self, frame: Location, encryptor: &Encryptor) -> Vec<LogEntry> {
        let path = segments::path_of(&self.0, frame.segment);
        let mut reader = Reader::new(read(&path, frame.offset, frame.len.into()).unwrap_or_default().into());
        // The frame's header, its type and the number of its entries.
        let _ = reader.nested(HEADER + 5);
        let next = || {
            let len = reader.u32().ok()?;
            log::read_entry(&mut reader.nested(len).ok()?, encryptor).ok()
        };
        std::iter::from_fn(next).collect()
    }
}

/// Adds the frames of one file to `survey`. Returns the file's length, without a frame that a crash has interrupted.
fn scan(
    survey: &mut LogSurvey,
    path: &Path,
    segment: u64,
    text: &[u8],
    may_be_torn: impl Fn(usize) -> bool,
) -> usize {
    if text.is_empty() {
        survey.add_gap(format!("{} is empty", path.display()), None, true);
    }
    // Whether a frame of this file has said which earlier entries it follows.
    let (mut offset, mut has_index) = (0, false);
    while offset < text.len() {
        let verified = segments::frame_at(segment, text, offset);
        if let Some((payload, end)) = verified
            && let Ok(frame) = decode(segment, (offset + HEADER) as u64, payload)
        {
            has_index |= !matches!(frame, Frame::Vote(_));
            survey.add(frame);
            offset = end;
            continue;
        }
        if verified.is_none() && offset > 0 && may_be_torn(offset) && segments::is_torn(segment, text, offset)
        {
            return offset;
        }
        // A guest's value may look like a frame, so the search for the next one skips the payload where it can.
        let end = match segments::header_at(segment, text, offset) {
            Some((len, _)) => text.len().min(offset + HEADER + len + 1),
            None => (offset + 1..text.len())
                .find(|later| segments::frame_at(segment, text, *later).is_some())
                .unwrap_or(text.len()),
        };
        let place = Location { segment, offset: offset as u64, len: (end - offset) as u32, crc: 0 };
        let problem = format!("{} is corrupted at byte {offset}", path.display());
        survey.add_gap(problem, Some(place), !has_index && end > MAX_START_BYTES);
        offset = end;
    }
    offset
}

/// Decodes the payload at `offset`.
fn decode(segment: u64, offset: u64, payload: &[u8]) -> Result<Frame, Malformed> {
    let reader = &mut Reader::new(Bytes::copy_from_slice(payload));
    match reader.u8()? {
        START => Ok(Frame::Start { before: log::read_log_id(reader)?, vote: log::read_vote(reader)? }),
        VOTE => Ok(Frame::Vote(log::read_vote(reader)?)),
        ENTRIES => {
            let mut slots = Vec::new();
            for _ in 0..reader.u32()? {
                let len = reader.u32()?;
                let (start, mut body) = (reader.position(), reader.nested(len)?);
                let crc = crc32fast::hash(&payload[start..start + len]);
                let location = Location { segment, offset: offset + start as u64, len: len as u32, crc };
                let (mut whole, id) = (body.clone(), log::read_entry_id(&mut body)?);
                let mut slot = Slot { id, location, membership: None };
                // Only commands need the encryption keys.
                if body.u8()? == MEMBERSHIP
                    && let EntryPayload::Membership(membership) =
                        log::read_entry(&mut whole, &Encryptor::default())?.payload
                {
                    slot.membership = Some(Box::new(membership));
                }
                slots.push(slot);
            }
            Ok(Frame::Entries(slots))
        }
        _ => Err(Malformed::default()),
    }
}

/// Reads up to `len` bytes of a file.
fn read(path: &Path, offset: u64, len: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let left = file.metadata()?.len().checked_sub(offset).ok_or(ErrorKind::UnexpectedEof)?;
    Ok(read_around_errors(&file, offset, len.min(left) as usize))
}

fn missing(path: &Path) -> String {
    format!("{} is missing", path.display())
}
