//! A snapshot as a stream of pieces, which a blocking thread writes.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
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
        let (sender, receiver) = mpsc::channel(QUEUE);
        let writer = tokio::task::spawn_blocking(move || {
            let to = BufWriter::with_capacity(PIECE_BYTES, PieceSender(sender));
            let Some(key) = key else { return self.write(to) };
            let mut encrypted = key.encrypt(to)?;
            self.write(&mut encrypted)?;
            encrypted.finish()
        });
        Pieces { receiver, writer: Some(writer) }
    }
}

impl Pieces {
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
