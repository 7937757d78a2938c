//! Sends and receives the packets of MySQL's protocol.
//!
//! Specification: <https://dev.mysql.com/doc/dev/mysql-server/latest/PAGE_PROTOCOL.html>

use std::sync::Arc;

use mysql_common::{
    constants::{CapabilityFlags, MAX_PAYLOAD_LEN},
    io::ParseBuf,
    packets::ErrPacket,
    proto::MyDeserialize,
};
use naru_wasm_engine::MemoryAccount;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    DatabaseError, Reservation,
    transport::{Socket, Transport},
};

/// The first bytes of packets.
pub const OK: u8 = 0x00;
pub const EOF: u8 = 0xfe;
const ERROR: u8 = 0xff;

/// The bytes of a packet's length and sequence number.
const HEADER: usize = 4;
/// The most bytes of an error that are kept.
const MAX_ERROR: usize = 2 << 10;
/// The codes of errors with which a server closes a killed or an idle connection.
const DISCONNECTED: [u16; 2] = [1927, 4031];
/// The codes of errors with which a replica refuses a write.
const READ_ONLY: [u16; 2] = [1290, 1836];

pub struct Wire<S = Transport> {
    pub socket: S,
    pub account: Arc<MemoryAccount>,
    /// The number of the next packet within the current command.
    pub sequence: u8,
    /// Whether the server has refused a write. After a failover, a new connection may reach the new primary.
    pub is_read_only: bool,
}

/// A packet's payload, which counts towards the container's memory limit.
pub struct Packet {
    pub bytes: Vec<u8>,
    _memory: Reservation,
}

impl<S: Socket> Wire<S> {
    pub fn new(socket: S, account: Arc<MemoryAccount>) -> Self {
        Self { socket, account, sequence: 0, is_read_only: false }
    }

    /// Sends the first packet of a command.
    pub async fn command(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), DatabaseError> {
        self.sequence = 0;
        self.send(encode).await
    }

    /// Sends the payload that `encode` appends.
    pub async fn send(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), DatabaseError> {
        let mut buffer = vec![0; HEADER];
        encode(&mut buffer);
        let Err(error) = self.write_chunks(&mut buffer).await else { return Ok(()) };
        // A server says why it stops reading, such as after a packet that is too large.
        Err(DatabaseError::Connection(self.receive().await.err().unwrap_or(error).to_string()))
    }

    async fn write_chunks(&mut self, buffer: &mut [u8]) -> Result<(), DatabaseError> {
        let total = buffer.len() - HEADER;
        for start in (0..=total).step_by(MAX_PAYLOAD_LEN) {
            let length = (total - start).min(MAX_PAYLOAD_LEN);
            // Each further header overwrites bytes that have been sent, which saves a copy.
            let chunk = &mut buffer[start..start + HEADER + length];
            chunk[..3].copy_from_slice(&length.to_le_bytes()[..3]);
            chunk[3] = self.sequence;
            self.sequence = self.sequence.wrapping_add(1);
            self.socket.write_all(chunk).await?;
        }
        Ok(self.socket.flush().await?)
    }

    /// The next packet. An error packet is [`DatabaseError::Server`], unless it ends the connection.
    pub async fn receive(&mut self) -> Result<Packet, DatabaseError> {
        let (mut bytes, mut memory) = (Vec::new(), Reservation::new(&self.account, 0)?);
        let mut length = MAX_PAYLOAD_LEN;
        while length == MAX_PAYLOAD_LEN {
            let header = self.socket.read_u32_le().await?;
            length = header as usize & MAX_PAYLOAD_LEN;
            self.sequence = ((header >> 24) as u8).wrapping_add(1);
            memory.grow(length)?;
            bytes.try_reserve_exact(length).map_err(|_| DatabaseError::OutOfMemory)?;
            let start = bytes.len();
            bytes.resize(start + length, 0);
            self.socket.read_exact(&mut bytes[start..]).await?;
        }
        if bytes.first() == Some(&ERROR) {
            return Err(self.server_error(&bytes[..bytes.len().min(MAX_ERROR)]));
        }
        Ok(Packet { bytes, _memory: memory })
    }

    fn server_error(&mut self, bytes: &[u8]) -> DatabaseError {
        // An error in place of the greeting has no SQLSTATE.
        let mut format = CapabilityFlags::empty();
        format.set(CapabilityFlags::CLIENT_PROTOCOL_41, bytes.get(3) == Some(&b'#'));
        let Ok(ErrPacket::Error(error)) = ParseBuf(bytes).parse::<ErrPacket<'_>>(format) else {
            return DatabaseError::protocol();
        };
        self.is_read_only |= READ_ONLY.contains(&error.error_code());
        let is_connection_class =
            error.sql_state_ref().is_none_or(|state| state.as_bytes().starts_with(b"08"));
        if is_connection_class || DISCONNECTED.contains(&error.error_code()) {
            DatabaseError::Connection(error.to_string())
        } else {
            DatabaseError::Server(error.to_string())
        }
    }
}

impl Packet {
    pub fn parse<'a, T: MyDeserialize<'a>>(&'a self, context: T::Ctx) -> Result<T, DatabaseError> {
        ParseBuf(&self.bytes).parse(context).map_err(|_| DatabaseError::protocol())
    }
}
