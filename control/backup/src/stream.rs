//! A snapshot as a stream of pieces, which a blocking thread writes.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use tokio::{sync::mpsc, task::JoinHandle};

use crate::{Backup, PIECE_BYTES, SnapshotKey};

/// The pieces that are written ahead.
const QUEUE: usize = 4;

/// The bytes of a snapshot. Dropping this stops the writer, and releases the views of the stores.
pub struct Pieces {
    receiver: mpsc::Receiver<Bytes>,
    /// `None` once its result is known.
    writer: Option<JoinHandle<io::Result<()>>>,
}

impl Backup {
    /// Starts to write the snapshot, which is encrypted if there is a key.
    pub fn into_pieces(self, key: Option<SnapshotKey>) -> Pieces {
        Pieces::spawn(key, move |to| self.write(to))
    }
}

impl Pieces {
    /// Runs `write` on a blocking thread. Its output is encrypted if there is a key.
    pub(crate) fn spawn(
        key: Option<SnapshotKey>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let writer = tokio::task::spawn_blocking(move || {
            let mut to = BufWriter::with_capacity(PIECE_BYTES, PieceSender(sender));
            let Some(key) = key else { return write(&mut to).and_then(|()| to.flush()) };
            let mut encrypted = key.encrypt(to)?;
            write(&mut encrypted)?;
            encrypted.finish()
        });
        Self { receiver, writer: Some(writer) }
    }

    pub fn into_stream(self) -> BoxStream<'static, io::Result<Bytes>> {
        let next =
            |mut pieces: Self| async move { Ok(pieces.next_piece().await?.map(|piece| (piece, pieces))) };
        Box::pin(stream::try_unfold(self, next))
    }

    /// The next piece. `None` means that the snapshot is complete, unless an error came before.
    pub async fn next_piece(&mut self) -> io::Result<Option<Bytes>> {
        let piece = self.receiver.recv().await;
        if piece.is_none()
            && let Some(writer) = self.writer.take()
        {
            writer.await??;
        }
        Ok(piece)
    }
}

struct PieceSender(mpsc::Sender<Bytes>);

impl Write for PieceSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(PIECE_BYTES)];
        let sent = self.0.blocking_send(Bytes::copy_from_slice(piece));
        sent.map(|()| piece.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
