//! The frames that wait for the peer, or for the guest.

use std::collections::VecDeque;

use tokio_tungstenite::tungstenite::protocol::{CloseFrame, frame::Frame};

use super::{budget::BufferCharge, fault::SocketFault};

/// Small frames share a chunk of up to this many bytes, since an allocation for each would outweigh them.
const SHARED_CHUNK: usize = 4 << 10;

pub struct FrameQueue {
    chunks: VecDeque<Vec<u8>>,
    /// The bytes of the first chunk that are taken.
    taken: usize,
    /// The bytes of all chunks.
    size: usize,
    /// Whether no more frames are accepted.
    is_closed: bool,
    /// Whether the frames are for a server.
    is_masked: bool,
    charge: BufferCharge,
}

impl FrameQueue {
    pub fn new(charge: BufferCharge) -> Self {
        Self { chunks: VecDeque::new(), taken: 0, size: 0, is_closed: false, is_masked: false, charge }
    }

    pub fn masked(charge: BufferCharge) -> Self {
        Self { is_masked: true, ..Self::new(charge) }
    }

    /// Has no effect on a closed queue.
    pub fn push(&mut self, frame: Frame) -> Result<(), SocketFault> {
        if !self.is_closed {
            self.charge.grow_to(self.size + frame.len())?;
            self.append(frame);
        }
        Ok(())
    }

    /// Ends the queue with a close frame, also without free memory. Only the first call counts.
    pub fn close(&mut self, close: Option<CloseFrame>) {
        if !std::mem::replace(&mut self.is_closed, true) {
            self.append(Frame::close(close));
        }
    }

    /// Closes and empties the queue, because its reader is gone.
    pub fn abandon(&mut self) {
        (self.chunks, self.taken, self.size, self.is_closed) = (VecDeque::new(), 0, 0, true);
        self.charge.shrink_to(0);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// The bytes in memory.
    pub fn size(&self) -> usize {
        self.size
    }

    /// The bytes that are not taken.
    pub fn remaining(&self) -> usize {
        self.size - self.taken
    }

    /// The bytes behind the current message.
    pub fn backlog(&self) -> usize {
        self.size - self.chunks.front().map_or(0, Vec::len)
    }

    pub fn peek(&self) -> Option<&[u8]> {
        Some(&self.chunks.front()?[self.taken..])
    }

    /// Takes the first bytes of [`Self::peek`].
    pub fn advance(&mut self, bytes: usize) {
        self.taken += bytes;
        if self.peek().is_some_and(<[u8]>::is_empty) {
            self.chunks.pop_front();
            self.chunks.shrink_to(4 * self.chunks.len());
            self.size -= std::mem::take(&mut self.taken);
            self.charge.shrink_to(self.size);
        }
    }

    fn append(&mut self, mut frame: Frame) {
        frame.header_mut().mask = self.is_masked.then(rand::random);
        let length = frame.len();
        let fits = self.chunks.back().is_some_and(|last| last.len() + length <= SHARED_CHUNK);
        let mut chunk = if fits { self.chunks.pop_back().unwrap_or_default() } else { Vec::new() };
        chunk.reserve_exact(length);
        frame.format(&mut chunk).expect("writing to a Vec cannot fail");
        self.chunks.push_back(chunk);
        self.size += length;
    }
}
