//! Any number of temporary files within one real file. So they have one bound, and a confined process needs one descriptor.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _, sync::Arc};

use parking_lot::Mutex;

use crate::{HeldBytes, Host, VfsError};

/// A `VACUUM` has the largest database four times: as it was read, its copy, the journal, and the changes.
pub const MAX_SCRATCH_BYTES: u64 = 5 << 30;
const EXTENT_BYTES: usize = 64 << 10;
/// The first extents of a file are in memory, so small transactions need no disk.
const MEMORY_EXTENTS: usize = 16;
/// The memory for an extent on the disk.
const EXTENT_OVERHEAD: usize = 128;

/// The real file. It is opened on first use, and is empty while no temporary file needs it.
pub struct Scratch(Mutex<Disk>);

struct Disk {
    open: Box<dyn FnMut() -> io::Result<File> + Send>,
    file: Option<File>,
    size: u64,
    /// The offsets of unused extents.
    free: Vec<u64>,
}

/// A temporary file. Its methods block.
pub struct ScratchFile {
    scratch: Arc<Scratch>,
    host: Arc<dyn Host>,
    extents: Vec<(Extent, HeldBytes)>,
    size: u64,
}

enum Extent {
    Memory(Vec<u8>),
    /// Has the offset in the real file.
    Disk(Arc<Scratch>, u64),
}

impl Scratch {
    /// `open` returns an empty file for reading and writing.
    pub fn new(open: impl FnMut() -> io::Result<File> + Send + 'static) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Disk { open: Box::new(open), file: None, size: 0, free: Vec::new() })))
    }

    fn allocate(self: &Arc<Self>) -> Result<Extent, VfsError> {
        let mut disk = self.0.lock();
        let offset = disk.free.pop().unwrap_or(disk.size);
        if offset >= MAX_SCRATCH_BYTES {
            let reason = format!("they exceed {} GiB", MAX_SCRATCH_BYTES >> 30);
            return Err(VfsError::Scratch(io::Error::other(reason)));
        }
        disk.size = disk.size.max(offset + EXTENT_BYTES as u64);
        Ok(Extent::Disk(self.clone(), offset))
    }

    fn with_file(&self, operation: impl FnOnce(&File) -> io::Result<()>) -> Result<(), VfsError> {
        let mut disk = self.0.lock();
        let file = disk.file.take().map_or_else(&mut disk.open, Ok);
        file.and_then(|file| operation(disk.file.insert(file))).map_err(VfsError::Scratch)
    }
}

impl ScratchFile {
    pub fn new(scratch: Arc<Scratch>, host: Arc<dyn Host>) -> Self {
        Self { scratch, host, extents: Vec::new(), size: 0 }
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// Fills the part of `buffer` that is within the file. Returns whether that is all of it.
    pub fn read(&self, buffer: &mut [u8], offset: u64) -> Result<bool, VfsError> {
        let length = self.size.saturating_sub(offset).min(buffer.len() as u64) as usize;
        for (index, start, range) in pieces(offset, length) {
            let piece = &mut buffer[range];
            match &self.extents[index].0 {
                Extent::Memory(bytes) => piece.copy_from_slice(&bytes[start..start + piece.len()]),
                Extent::Disk(scratch, base) => {
                    scratch.with_file(|file| file.read_exact_at(piece, base + start as u64))?;
                }
            }
        }
        Ok(length == buffer.len())
    }

    pub fn write(&mut self, content: &[u8], offset: u64) -> Result<(), VfsError> {
        // A gap would have the content of an earlier file.
        while self.size < offset {
            let zeros = vec![0; (offset - self.size).min(EXTENT_BYTES as u64) as usize];
            self.write(&zeros, self.size)?;
        }
        for (index, start, range) in pieces(offset, content.len()) {
            if index == self.extents.len() {
                self.grow()?;
            }
            let piece = &content[range];
            match &mut self.extents[index].0 {
                Extent::Memory(bytes) => bytes[start..start + piece.len()].copy_from_slice(piece),
                Extent::Disk(scratch, base) => {
                    scratch.with_file(|file| file.write_all_at(piece, *base + start as u64))?;
                }
            }
        }
        self.size = self.size.max(offset + content.len() as u64);
        Ok(())
    }

    /// Never makes the file longer.
    pub fn truncate(&mut self, size: u64) {
        self.size = self.size.min(size);
        self.extents.truncate(self.size.div_ceil(EXTENT_BYTES as u64) as usize);
    }

    fn grow(&mut self) -> Result<(), VfsError> {
        let (extent, bytes) = if self.extents.len() < MEMORY_EXTENTS {
            (Extent::Memory(vec![0; EXTENT_BYTES]), EXTENT_BYTES)
        } else {
            (self.scratch.allocate()?, EXTENT_OVERHEAD)
        };
        self.extents.push((extent, self.host.hold(bytes).ok_or(VfsError::OutOfMemory)?));
        Ok(())
    }
}

/// Emptying the real file can take a second, and this may be a thread that serves requests.
impl Drop for ScratchFile {
    fn drop(&mut self) {
        if self.extents.len() > MEMORY_EXTENTS {
            self.host.discard(Box::new(std::mem::take(&mut self.extents)));
        }
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        let Self::Disk(scratch, offset) = self else { return };
        let mut disk = scratch.0.lock();
        disk.free.push(*offset);
        if (disk.free.len() * EXTENT_BYTES) as u64 == disk.size {
            (disk.free, disk.size) = (Vec::new(), 0);
            // After a failure, the space returns with the container's other files.
            _ = disk.file.as_ref().map(|file| file.set_len(0));
        }
    }
}

/// Splits an access at the borders of extents: each extent's index, the offset in it, and the range of the caller's buffer.
fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (usize, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (position, from) = (offset as usize + done, done);
        let start = position % EXTENT_BYTES;
        done = length.min(done + EXTENT_BYTES - start);
        (from < length).then_some((position / EXTENT_BYTES, start, from..done))
    })
}
