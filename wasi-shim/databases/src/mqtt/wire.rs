//! Reads and writes packets. The length of each is checked before its memory is allocated.

use std::sync::Arc;

use bytes::BytesMut;
use naru_wasm_engine::MemoryAccount;
use rumqttc::mqttbytes::{
    self,
    v4::{Packet, Publish},
};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::{DatabaseError, Reservation, broker};

/// The longest topic or filter, in bytes.
pub const MAX_TOPIC: usize = u16::MAX as usize;
/// The longest packet of a broker other than `PUBLISH`, in bytes. It never acknowledges more than one filter.
const MAX_CONTROL: usize = 16;

pub enum Incoming {
    Control(Packet),
    /// With the memory of its payload, or else the reason why that was skipped.
    Publish(Publish, Result<Reservation, DatabaseError>),
}

pub async fn write(writer: &mut (impl AsyncWrite + Unpin), packet: &Packet) -> Result<(), DatabaseError> {
    let mut bytes = BytesMut::with_capacity(packet.size());
    packet.write(&mut bytes, usize::MAX).map_err(|error| DatabaseError::Limit(error.to_string()))?;
    writer.write_all(&bytes).await?;
    Ok(writer.flush().await?)
}

pub async fn read(
    reader: &mut (impl AsyncRead + Unpin),
    account: &Arc<MemoryAccount>,
) -> Result<Incoming, DatabaseError> {
    let mut frame = BytesMut::new();
    // With a limit of 0, the codec names the length of the rest as soon as it has the fixed header.
    let length = loop {
        append(reader, &mut frame, 1).await?;
        match mqttbytes::check(frame.iter(), 0) {
            Ok(_) => break 0,
            Err(mqttbytes::Error::PayloadSizeLimitExceeded(length)) => break length,
            Err(mqttbytes::Error::InsufficientBytes(_)) => {}
            Err(_) => return Err(DatabaseError::protocol()),
        }
    };
    if frame[0] >> 4 == mqttbytes::PacketType::Publish as u8 {
        return read_publish(reader, account, frame, length).await;
    }
    if length > MAX_CONTROL {
        return Err(DatabaseError::protocol());
    }
    append(reader, &mut frame, length).await?;
    Packet::read(&mut frame, MAX_CONTROL).map(Incoming::Control).map_err(|_| DatabaseError::protocol())
}

/// Reads the `length` bytes that follow the fixed header in `frame`. The topic and the packet id are decoded first,
/// because a skipped message must be acknowledged, too.
async fn read_publish(
    reader: &mut (impl AsyncRead + Unpin),
    account: &Arc<MemoryAccount>,
    mut frame: BytesMut,
    length: usize,
) -> Result<Incoming, DatabaseError> {
    const QOS_BITS: u8 = 0b0110;
    let header = mqttbytes::FixedHeader::new(frame[0], frame.len() - 1, length);
    let topic_length = reader.read_u16().await?;
    frame.extend_from_slice(&topic_length.to_be_bytes());
    let topic_and_id = usize::from(topic_length) + if frame[0] & QOS_BITS == 0 { 0 } else { 2 };
    let size = length.checked_sub(2 + topic_and_id).ok_or_else(DatabaseError::protocol)?;
    append(reader, &mut frame, topic_and_id).await?;
    let mut publish = Publish::read(header, frame.freeze()).map_err(|_| DatabaseError::protocol())?;
    let memory = broker::reserve(account, size, topic_and_id);
    if memory.is_ok() {
        let mut payload = BytesMut::new();
        append(reader, &mut payload, size).await?;
        publish.payload = payload.freeze();
    } else {
        broker::skip(reader, size).await?;
    }
    Ok(Incoming::Publish(publish, memory))
}

async fn append(
    reader: &mut (impl AsyncRead + Unpin),
    bytes: &mut BytesMut,
    count: usize,
) -> Result<(), DatabaseError> {
    let start = bytes.len();
    bytes.resize(start + count, 0);
    reader.read_exact(&mut bytes[start..]).await?;
    Ok(())
}
