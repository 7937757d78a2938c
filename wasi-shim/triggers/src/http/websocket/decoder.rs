//! Turns the bytes of one direction into messages, with tungstenite.
//!
//! tungstenite allocates the length that a frame declares, and never shrinks its buffers. So it gets only complete frames,
//! and its state lasts for one message: an idle socket has no buffer, and memory is taken only for bytes that have arrived.

use std::io::{self, Cursor, ErrorKind, Read, Write};

use tokio_tungstenite::tungstenite::{
    Error, Message,
    protocol::{
        Role, WebSocketConfig, WebSocketContext,
        frame::{FrameHeader, coding::OpCode},
    },
};

use super::{budget::BufferCharge, fault::SocketFault};

/// The maximum size of a message, in bytes. Some clients send a refused message again for ever, so it is generous.
const MAX_MESSAGE: usize = 16 << 20;
/// The maximum payload of a ping, a pong or a close frame, in bytes.
const MAX_CONTROL_FRAME: usize = 125;
/// The bytes that tungstenite copies at a time.
const READ_BYTES: usize = 2 << 10;

pub struct Decoder {
    /// The role of the receiver. A server requires masks, and a client forbids them.
    role: Role,
    max_message: usize,
    buffer: Vec<u8>,
    /// The bytes of `buffer` that are decoded.
    consumed: usize,
    /// The fragments of an incomplete message.
    incomplete: Option<Box<WebSocketContext>>,
    /// The memory of `incomplete` in bytes: it has each fragment, and a buffer as large as the largest.
    incomplete_bytes: usize,
    charge: BufferCharge,
}

/// One frame as tungstenite's connection. Its replies are discarded, since the pump decides on those.
struct FrameSource<'a>(&'a [u8]);

impl Decoder {
    /// `max_message` lowers the maximum size of a message, in bytes.
    pub fn new(role: Role, charge: BufferCharge, max_message: Option<usize>) -> Self {
        let max_message = max_message.map_or(MAX_MESSAGE, |max| max.min(MAX_MESSAGE));
        Self {
            role,
            max_message,
            buffer: Vec::new(),
            consumed: 0,
            incomplete: None,
            incomplete_bytes: 0,
            charge,
        }
    }

    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), SocketFault> {
        self.charge.grow_to(self.size() + bytes.len())?;
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// The header of the next frame and the frame's total length, if all of it has arrived.
    pub fn next_frame(&self) -> Result<Option<(FrameHeader, usize)>, SocketFault> {
        let unread = &self.buffer[self.consumed..];
        let mut cursor = Cursor::new(unread);
        let Some((header, payload)) = FrameHeader::parse(&mut cursor)? else { return Ok(None) };
        if payload > self.max_message.max(MAX_CONTROL_FRAME) as u64 {
            return Err(SocketFault::TooLarge);
        }
        let length = (cursor.position() + payload) as usize;
        Ok((length <= unread.len()).then_some((header, length)))
    }

    /// Decodes the [`Self::next_frame`]. `None` if it is a fragment that does not end its message.
    pub fn decode(&mut self, (header, length): (FrameHeader, usize)) -> Result<Option<Message>, SocketFault> {
        let is_data = matches!(header.opcode, OpCode::Data(_));
        let mut context = self.incomplete.take_if(|_| is_data).unwrap_or_else(|| self.new_context());
        let mut source = FrameSource(&self.buffer[self.consumed..][..length]);
        if !is_data {
            // In its open state, tungstenite would disguise an invalid close code as a valid one.
            context.close(&mut source, None)?;
        }
        let message = match context.read(&mut source) {
            Ok(Message::Close(Some(close))) if !close.code.is_allowed() => {
                return Err(SocketFault::Malformed(format!("the close code {} is invalid", close.code)));
            }
            Ok(message) => Some(message),
            Err(Error::Io(_)) => None,
            Err(error) => return Err(error.into()),
        };
        if message.is_none() {
            self.incomplete = Some(context);
            self.incomplete_bytes += 2 * length;
        } else if is_data {
            self.incomplete_bytes = 0;
        }
        self.consumed += length;
        if 2 * self.consumed >= self.buffer.len() {
            (self.buffer, self.consumed) = (self.buffer[self.consumed..].to_vec(), 0);
        }
        self.charge.shrink_to(self.size());
        self.charge.grow_to(self.size())?;
        Ok(message)
    }

    /// The memory of input that is no whole message yet, in bytes.
    pub fn size(&self) -> usize {
        self.buffer.len() + self.incomplete_bytes
    }

    fn new_context(&self) -> Box<WebSocketContext> {
        let config = WebSocketConfig::default().read_buffer_size(READ_BYTES);
        let config = config.max_message_size(Some(self.max_message)).max_frame_size(Some(MAX_MESSAGE));
        Box::new(WebSocketContext::new(self.role, Some(config)))
    }
}

impl Read for FrameSource<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.0.is_empty() { Err(ErrorKind::WouldBlock.into()) } else { self.0.read(buffer) }
    }
}

impl Write for FrameSource<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
