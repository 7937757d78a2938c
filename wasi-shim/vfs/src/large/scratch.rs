//! Any number of temporary files within one real file. So they have one bound, and a confined process needs one descriptor.
//!
//! Each block has a checksum in memory. Otherwise one bad disk could get wrong rows committed to all members.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt as _, sync::Arc};

use parking_lot::Mutex;

use crate::{HeldBytes, Host, VfsError};

/// A `VACUUM` has the largest database four times: as it was read, its copy, the journal, and the changes.
pub const MAX_SCRATCH_BYTES: u64 = 5 << 30;
const BLOCK_BYTES: usize = 4 << 10;
const EXTENT_BYTES: usize = 64 << 10;
/// The first extents of a file are in memory, so small transactions need no disk.
const MEMORY_EXTENTS: usize = 16;
/// The memory for an extent on the disk.
const EXTENT_OVERHEAD: usize = 320;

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
    Disk(Arc<Scratch>, u64, [Block; EXTENT_BYTES / BLOCK_BYTES]),
}

/// The number of bytes that were written from the start of a block, and their CRC-32.
#[derive(Clone, Copy, Default)]
struct Block {
    length: u16,
    checksum: u32,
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
        Ok(Extent::Disk(self.clone(), offset, Default::default()))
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
                Extent::Disk(scratch, base, blocks) => {
                    scratch.with_file(|file| {
                        blocks[start / BLOCK_BYTES].read(file, piece, base + start as u64)
                    })?;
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
                Extent::Disk(scratch, base, blocks) => {
                    scratch.with_file(|file| {
                        blocks[start / BLOCK_BYTES].write(file, piece, *base + start as u64)
                    })?;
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

/// `offset` is that of `piece` in the real file.
impl Block {
    fn read(self, file: &File, piece: &mut [u8], offset: u64) -> io::Result<()> {
        let start = offset as usize % BLOCK_BYTES;
        piece.copy_from_slice(&self.load(file, offset)?[start..start + piece.len()]);
        Ok(())
    }

    fn write(&mut self, file: &File, piece: &[u8], offset: u64) -> io::Result<()> {
        let (start, old_length) = (offset as usize % BLOCK_BYTES, usize::from(self.length));
        let length = old_length.max(start + piece.len());
        let checksum = if piece.len() == length {
            crc32fast::hash(piece)
        } else if start == old_length {
            let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
            hasher.update(piece);
            hasher.finalize()
        } else {
            let mut content = self.load(file, offset)?;
            content[start..start + piece.len()].copy_from_slice(piece);
            crc32fast::hash(&content[..length])
        };
        file.write_all_at(piece, offset)?;
        *self = Self { length: length as u16, checksum };
        Ok(())
    }

    fn load(self, file: &File, offset: u64) -> io::Result<[u8; BLOCK_BYTES]> {
        let mut content = [0; BLOCK_BYTES];
        let written = &mut content[..usize::from(self.length)];
        file.read_exact_at(written, offset - offset % BLOCK_BYTES as u64)?;
        if crc32fast::hash(written) != self.checksum {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it has returned damaged data"));
        }
        Ok(content)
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
        let Self::Disk(scratch, offset, _) = self else { return };
        let mut disk = scratch.0.lock();
        disk.free.push(*offset);
        if (disk.free.len() * EXTENT_BYTES) as u64 == disk.size {
            (disk.free, disk.size) = (Vec::new(), 0);
            // After a failure, the space returns with the container's other files.
            _ = disk.file.as_ref().map(|file| file.set_len(0));
        }
    }
}

/// Splits an access at the borders of blocks: each extent's index, the offset in it, and the range of the caller's buffer.
fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (usize, usize, Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let (position, from) = (offset as usize + done, done);
        let start = position % EXTENT_BYTES;
        done = length.min(done + BLOCK_BYTES - start % BLOCK_BYTES);
        (from < length).then_some((position / EXTENT_BYTES, start, from..done))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Unlimited;

    #[test]
    fn a_file_returns_its_writes_or_an_error_but_never_damage() {
        let disk = tempfile::tempfile().unwrap();
        let opened = disk.try_clone().unwrap();
        let mut file = ScratchFile::new(Scratch::new(move || opened.try_clone()), Arc::new(Unlimited));
        let first = MEMORY_EXTENTS * EXTENT_BYTES;
        let mut expected = vec![0; first + 80_000];
        let writes = [(0, 4), (4, 4096), (4000, 5000), (0, 4096), (7, 1), (60_000, 20_000)];
        for (value, (offset, length)) in (1..).zip(writes) {
            let piece = &mut expected[first + offset..][..length];
            piece.fill(value);
            file.write(piece, (first + offset) as u64).unwrap();
        }
        let mut found = vec![9; expected.len()];
        assert!(file.read(&mut found, 0).unwrap() && found == expected);
        assert!(!file.read(&mut found, 1).unwrap());

        disk.write_all_at(&[0], 100).unwrap();
        // A write beside the damage must not give it a valid checksum.
        assert!(file.write(&[1], first as u64 + 1).is_err() && file.read(&mut found, 0).is_err());
    }
}
