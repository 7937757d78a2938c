//! The whole store as a stream of bytes, for sending it to a member that is far behind.
//!
//! Values can be many times larger than all objects. They are sent first, in chunks, so that neither member holds them twice.

use std::{
    io::{self, Cursor, SeekFrom},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf};

use super::{
    checkpoint::{Checkpoint, Position},
    codec::{self, Malformed, Reader, Writer},
    data::DataSnapshot,
};
use crate::{Entry, Revision, Snapshot, cache::Cache};

const MAGIC: u64 = u64::from_le_bytes(*b"NaruImg1");
/// The size from which a chunk is full.
const CHUNK_BYTES: usize = 1 << 20;

/// The serialized store. It is read from the checkpoint only when the bytes are needed: openraft requests a snapshot at
/// every start and after every checkpoint, but hardly ever sends one.
#[derive(Default)]
pub struct SnapshotStream {
    source: Option<(Checkpoint, Position, Arc<Cache>)>,
    bytes: Cursor<Vec<u8>>,
    /// The entries that were received in chunks.
    chunks: Snapshot,
    /// The data store's snapshots have nothing else.
    pub data: Option<DataSnapshot>,
}

/// The place of a message in the transfer of one snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChunkPosition {
    /// A random id.
    pub transfer: u64,
    /// The number of chunks before the message.
    pub index: u64,
}

/// The chunks of the latest transfer to this member.
#[derive(Default)]
pub struct ReceivedChunks {
    next: ChunkPosition,
    entries: Snapshot,
}

impl ReceivedChunks {
    pub fn add(&mut self, position: ChunkPosition, chunk: Bytes) -> anyhow::Result<()> {
        let (mut entries, len, mut reader) = (self.take(position)?, chunk.len(), Reader::new(chunk));
        while reader.position() < len {
            entries.put(Arc::new(codec::read_entry(&mut reader)?));
        }
        *self = Self { next: ChunkPosition { index: position.index + 1, ..position }, entries };
        Ok(())
    }

    /// Takes the entries of all chunks before `position`.
    pub fn take(&mut self, position: ChunkPosition) -> anyhow::Result<Snapshot> {
        if position.index == 0 {
            *self = Self { next: position, ..Self::default() };
        }
        anyhow::ensure!(self.next == position, "chunks of the snapshot are missing");
        Ok(std::mem::take(self).entries)
    }
}

/// Serializes the next of `entries`; `None` after the last.
pub fn next_chunk(entries: &mut impl Iterator<Item = Arc<Entry>>) -> Option<Bytes> {
    let mut writer = Writer::default();
    while writer.0.len() < CHUNK_BYTES
        && let Some(entry) = entries.next()
    {
        codec::write_entry(&mut writer, &entry);
    }
    (!writer.0.is_empty()).then(|| writer.0.into())
}

impl SnapshotStream {
    /// A snapshot that another member has sent.
    pub fn received(bytes: Vec<u8>, chunks: Snapshot) -> Self {
        Self { bytes: Cursor::new(bytes), chunks, ..Self::default() }
    }

    pub fn of_data(snapshot: DataSnapshot) -> Self {
        Self { data: Some(snapshot), ..Self::default() }
    }

    /// The stream of `checkpoint`, valid as long as the checkpoint is at `position`. It shares entries with `cache`.
    pub fn of(checkpoint: Checkpoint, position: Position, cache: Arc<Cache>) -> Self {
        Self { source: Some((checkpoint, position, cache)), ..Self::default() }
    }

    /// The snapshot's entries. Blocks while it reads or decodes them.
    pub fn into_view(self) -> io::Result<Snapshot> {
        let Some((checkpoint, position, cache)) = self.source else {
            return decode(self.bytes.into_inner(), self.chunks).map_err(io::Error::other);
        };
        let found = checkpoint.load_sharing(&cache.snapshot()).map_err(io::Error::other)?;
        let view = found.filter(|(_, found)| *found == position).map(|(view, _)| view);
        view.ok_or_else(|| io::Error::other("a newer snapshot took this one's place"))
    }

    /// The serialized snapshot. The first call reads it from the checkpoint, which blocks briefly.
    fn bytes(&mut self) -> io::Result<&mut Cursor<Vec<u8>>> {
        if self.source.is_some() {
            self.bytes = Cursor::new(encode(&std::mem::take(self).into_view()?));
        }
        Ok(&mut self.bytes)
    }
}

impl AsyncRead for SnapshotStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut().bytes() {
            Ok(bytes) => Pin::new(bytes).poll_read(cx, into),
            Err(error) => Poll::Ready(Err(error)),
        }
    }
}

impl AsyncSeek for SnapshotStream {
    fn start_seek(self: Pin<&mut Self>, position: SeekFrom) -> io::Result<()> {
        Pin::new(self.get_mut().bytes()?).start_seek(position)
    }
    fn poll_complete(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<u64>> {
        Pin::new(&mut self.get_mut().bytes).poll_complete(cx)
    }
}

impl AsyncWrite for SnapshotStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().bytes).poll_write(cx, bytes)
    }
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Serializes `view`, with a checksum at the end.
pub fn encode(view: &Snapshot) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.u64(MAGIC);
    writer.u64(view.revision().0);
    writer.u32(view.entries().count());
    view.entries().for_each(|entry| codec::write_entry(&mut writer, entry));
    let crc = crc32fast::hash(&writer.0);
    writer.u32(crc as usize);
    writer.0
}

/// Reads what [`encode`] has written, and adds it to `view`.
fn decode(bytes: Vec<u8>, mut view: Snapshot) -> Result<Snapshot, Malformed> {
    let body = bytes.len().checked_sub(4).ok_or_else(Malformed::default)?;
    let crc = crc32fast::hash(&bytes[..body]);
    let mut reader = Reader::new(Bytes::from(bytes));
    if reader.u64()? != MAGIC {
        return Err(Malformed::default());
    }
    view.revision = Revision(reader.u64()?);
    for _ in 0..reader.u32()? {
        view.put(Arc::new(codec::read_entry(&mut reader)?));
    }
    if reader.u32()? == crc as usize && reader.position() == body + 4 {
        Ok(view)
    } else {
        Err(Malformed::default())
    }
}
