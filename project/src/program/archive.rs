//! Splits an image archive, so that an upload can leave out the layers that a namespace already has.

use std::{
    cmp::Reverse,
    fs::File,
    io::{self, Cursor, Read, Seek},
    os::unix::fs::FileExt as _,
    sync::Arc,
};

use anyhow::ensure;
use bytes::Bytes;
use naru_oci_fallback::{ArchivedBlob, ImageArchive};

/// Smaller layers stay in their archive.
const MIN_LAYER_BYTES: u64 = 64 << 10;
/// The server's limit for the layers outside an archive.
const MAX_LAYERS: usize = 32;
/// The server's limit for an archive without these layers.
const MAX_ARCHIVE_BYTES: u64 = 512 << 20;

/// An archive, divided into its large layers and an archive with all else.
pub struct SplitArchive {
    pub image: ImageArchive,
    pub original: Extent,
    pub layers: Vec<ArchivedBlob>,
    pub rest: Bytes,
}

/// A range of bytes in memory or in a file.
#[derive(Clone)]
pub struct Extent {
    medium: Medium,
    offset: u64,
    size: u64,
}

#[derive(Clone)]
enum Medium {
    Memory(Bytes),
    File(Arc<File>),
}

impl SplitArchive {
    pub fn of_bytes(bytes: &Bytes) -> anyhow::Result<Self> {
        Self::split(Extent::of_bytes(bytes), Cursor::new(bytes))
    }

    /// The large layers stay in the file. Blocks.
    pub(super) fn of_file(file: File) -> anyhow::Result<Self> {
        let (size, file) = (file.metadata()?.len(), Arc::new(file));
        Self::split(Extent { medium: Medium::File(file.clone()), offset: 0, size }, &*file)
    }

    fn split(original: Extent, mut reader: impl Read + Seek) -> anyhow::Result<Self> {
        let image = ImageArchive::read(&mut reader)?;
        let mut layers = image.layers.clone();
        layers.sort_by_key(|layer| Reverse(layer.size));
        let count = layers.iter().take(MAX_LAYERS).filter(|layer| layer.size >= MIN_LAYER_BYTES).count();
        ensure!(
            layers.drain(count..).map(|layer| layer.size).sum::<u64>() < MAX_ARCHIVE_BYTES,
            "it has more than {} MiB outside its {MAX_LAYERS} largest layers: build it in fewer steps",
            MAX_ARCHIVE_BYTES >> 20
        );
        let rest = image.pack_without(&layers, reader)?.into();
        Ok(Self { image, original, layers, rest })
    }
}

impl Extent {
    pub fn of_bytes(bytes: &Bytes) -> Self {
        Self { medium: Medium::Memory(bytes.clone()), offset: 0, size: bytes.len() as u64 }
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn is_in_file(&self) -> bool {
        matches!(self.medium, Medium::File(_))
    }

    /// Up to `size` bytes from `offset`.
    pub fn part(&self, offset: u64, size: u64) -> Self {
        let size = size.min(self.size.saturating_sub(offset));
        Self { medium: self.medium.clone(), offset: self.offset + offset, size }
    }

    pub async fn read(self) -> io::Result<Bytes> {
        let Self { medium, offset, size } = self;
        match medium {
            Medium::Memory(bytes) => Ok(bytes.slice(offset as usize..(offset + size) as usize)),
            Medium::File(file) => {
                let read = move || {
                    let mut bytes = vec![0; size as usize];
                    file.read_exact_at(&mut bytes, offset).map(|()| Bytes::from(bytes))
                };
                tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
            }
        }
    }
}

/// Blocks, and leaves the rest of the range.
impl Read for Extent {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = buffer.len().min(usize::try_from(self.size).unwrap_or(usize::MAX));
        match &self.medium {
            Medium::Memory(bytes) => buffer[..count].copy_from_slice(&bytes[self.offset as usize..][..count]),
            Medium::File(file) => file.read_exact_at(&mut buffer[..count], self.offset)?,
        }
        *self = self.part(count as u64, self.size);
        Ok(count)
    }
}
