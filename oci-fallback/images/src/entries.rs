//! Reads the entries of untrusted archives, with bounds for memory and time, and hashes the content while reading.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    io::{self, Read},
};

use sha2::{Digest, Sha256};
use tar::{Archive, Entry, EntryType, Header};

use crate::{compression::decompressed, settings::Limits};

/// The maximum size in bytes of one entry's names and attributes, which the reader keeps in memory.
const MAX_HEADER: u64 = 1 << 20;
const BLOCK: usize = 512;

/// The PAX records of an entry, as keys and values.
///
/// The `tar` crate splits records at line feeds, which values such as file capabilities may contain. It then loses that
/// record, and sometimes the following ones.
#[derive(Default)]
pub(crate) struct PaxRecords<'a>(pub Vec<(&'a [u8], &'a [u8])>);

impl<'a> PaxRecords<'a> {
    /// `headers` are the blocks before an entry's content.
    fn find(mut headers: &'a [u8]) -> Option<Self> {
        loop {
            let (header, rest) = headers.split_at_checked(BLOCK)?;
            let header = Header::from_byte_slice(header);
            let size = || usize::try_from(header.entry_size().ok()?).ok();
            match header.entry_type() {
                EntryType::XHeader => return Self::parse(rest.get(..size()?)?),
                EntryType::GNULongName | EntryType::GNULongLink => {
                    headers = rest.get(size()?.checked_next_multiple_of(BLOCK)?..)?;
                }
                _ => return Some(Self::default()),
            }
        }
    }

    /// Each record is `LENGTH KEY=VALUE\n`, and its length counts all of that (POSIX, "pax Extended Header").
    fn parse(mut text: &'a [u8]) -> Option<Self> {
        let split = |text: &'a [u8], at: u8| {
            let index = text.iter().position(|byte| *byte == at)?;
            Some((&text[..index], &text[index + 1..]))
        };
        let mut records = Vec::new();
        while text.first().is_some_and(|byte| *byte != 0) {
            let length = str::from_utf8(split(text, b' ')?.0).ok()?.parse().ok()?;
            let (record, rest) = text.split_at_checked(length)?;
            records.push(split(split(record.strip_suffix(b"\n")?, b' ')?.1, b'=')?);
            text = rest;
        }
        Some(Self(records))
    }

    /// Whether `tar` has parsed the same size, and has not mistaken part of a value for a record. Otherwise, scanners
    /// would see other files.
    fn agree_with(&self, entry: &mut Entry<'_, impl Read>) -> io::Result<bool> {
        if self.0.is_empty() {
            return Ok(true);
        }
        let is_sparse = entry.header().entry_type().is_gnu_sparse();
        let has_size = is_sparse || self.text("size").is_none_or(|size| size.parse() == Ok(entry.size()));
        let own: HashSet<_> = self.0.iter().copied().collect();
        let mut theirs = entry.pax_extensions()?.into_iter().flatten().flatten();
        Ok(has_size && theirs.all(|record| own.contains(&(record.key_bytes(), record.value_bytes()))))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&'a [u8]> {
        self.0
            .iter()
            .rfind(|(own, value)| *own == key.as_bytes() && !value.is_empty())
            .map(|(_, value)| *value)
    }

    pub(crate) fn text(&self, key: &str) -> Option<&'a str> {
        str::from_utf8(self.get(key)?).ok()
    }
}

/// Calls `each` for all entries of an archive, compressed or not. Returns its uncompressed size, or that of its files if holes
/// make that larger.
pub(crate) fn read_entries(
    archive: impl Read + 'static,
    limits: &Limits,
    each: impl FnMut(&mut Entry<'_, &Metered>, &PaxRecords<'_>) -> io::Result<()>,
) -> io::Result<u64> {
    visit(&Metered::new(decompressed(archive)?, limits.unpacked_bytes, None), limits, each)
}

/// As [`read_entries`], but returns the digest of the uncompressed archive.
pub(crate) fn digest_entries(
    archive: impl Read + 'static,
    limits: &Limits,
    each: impl FnMut(&mut Entry<'_, &Metered>, &PaxRecords<'_>) -> io::Result<()>,
) -> io::Result<String> {
    let source = Metered::new(decompressed(archive)?, limits.unpacked_bytes, Some(Sha256::new()));
    visit(&source, limits, each)?;
    Ok(format!("sha256:{}", hex::encode(source.hash.take().expect("it was given").finalize())))
}

fn visit(
    mut source: &Metered,
    limits: &Limits,
    mut each: impl FnMut(&mut Entry<'_, &Metered>, &PaxRecords<'_>) -> io::Result<()>,
) -> io::Result<u64> {
    let mut archive = Archive::new(source);
    let mut entries = archive.entries()?;
    let (mut count, mut file_bytes) = (0, 0_u64);
    loop {
        let padding = (source.read.get().next_multiple_of(BLOCK as u64) - source.read.get()) as usize;
        source.allow(MAX_HEADER);
        source.copy.replace(Some(Vec::new()));
        let entry = entries.next();
        let headers = source.copy.take().unwrap_or_default();
        source.allow(u64::MAX);
        let Some(entry) = entry else { break };
        let mut entry = entry?;
        count += 1;
        if count > limits.entries {
            return Err(invalid(format!("it has more than {} entries", limits.entries)));
        }
        // The holes of sparse files take no bytes of the archive, but are read as zeros.
        file_bytes = file_bytes.saturating_add(entry.size());
        if file_bytes > limits.unpacked_bytes {
            return Err(invalid(format!("its files have more than {} bytes", limits.unpacked_bytes)));
        }
        let records = headers.get(padding..).and_then(PaxRecords::find);
        let records = records.ok_or_else(|| invalid("an entry's PAX header is damaged"))?;
        if !records.agree_with(&mut entry)? {
            return Err(invalid("an entry's PAX header can be read in two ways"));
        }
        each(&mut entry, &records)?;
        // The unread rest of the entry must not count as the next one's header.
        io::copy(&mut entry, &mut io::sink())?;
    }
    io::copy(&mut source, &mut io::sink())?;
    Ok(source.read.get().max(file_bytes))
}

pub(crate) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Hashes and counts the bytes read from an archive, and stops at a limit. Shared, because the archive's reader holds
/// it while the limit changes.
pub(crate) struct Metered {
    source: RefCell<Box<dyn Read>>,
    hash: RefCell<Option<Sha256>>,
    /// A copy of the header bytes of the next entry. `None` while an entry's content is read.
    copy: RefCell<Option<Vec<u8>>>,
    read: Cell<u64>,
    /// The current read limit, as a byte offset.
    end: Cell<u64>,
    /// The overall read limit, as a byte offset.
    last_end: u64,
}

impl Metered {
    fn new(source: Box<dyn Read>, limit: u64, hash: Option<Sha256>) -> Self {
        Self {
            source: RefCell::new(source),
            hash: RefCell::new(hash),
            copy: RefCell::default(),
            read: Cell::new(0),
            end: Cell::new(limit),
            last_end: limit,
        }
    }

    fn allow(&self, bytes: u64) {
        self.end.set(self.read.get().saturating_add(bytes).min(self.last_end));
    }
}

impl Read for &Metered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.end.get() - self.read.get();
        if left == 0 && !buffer.is_empty() {
            return Err(invalid(if self.end.get() == self.last_end {
                format!("it has more than {} bytes", self.last_end)
            } else {
                format!("an entry's header has more than {MAX_HEADER} bytes")
            }));
        }
        let length = buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        let length = self.source.borrow_mut().read(&mut buffer[..length])?;
        if let Some(hash) = &mut *self.hash.borrow_mut() {
            hash.update(&buffer[..length]);
        }
        if let Some(copy) = &mut *self.copy.borrow_mut() {
            copy.extend_from_slice(&buffer[..length]);
        }
        self.read.set(self.read.get() + length as u64);
        Ok(length)
    }
}
