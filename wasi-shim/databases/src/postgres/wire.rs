//! Sends and receives the messages of PostgreSQL's protocol.
//!
//! Specification: <https://www.postgresql.org/docs/current/protocol.html>

use std::{io, sync::Arc};

use bytes::BytesMut;
use naru_wasm_engine::{HeldMemory, MemoryAccount};
use postgres_protocol::message::backend::{ErrorResponseBody, Message};
use tokio::io::AsyncReadExt as _;
use tokio_postgres::fallible_iterator::FallibleIterator as _;

use super::types::ServerError;
use crate::{
    DatabaseError,
    transport::{self, Transport},
};

/// The most fields of an error that are kept, and the most bytes of each.
const MAX_ERROR_FIELDS: usize = 18;
const MAX_ERROR_FIELD: usize = 2 << 10;

pub struct Wire {
    pub transport: Transport,
    account: Arc<MemoryAccount>,
    /// The memory of the latest message.
    held: Option<HeldMemory>,
}

impl Wire {
    pub fn new(transport: Transport, account: Arc<MemoryAccount>) -> Self {
        Self { transport, account, held: None }
    }

    /// Sends the messages that `encode` writes.
    pub async fn send(
        &mut self,
        encode: impl FnOnce(&mut BytesMut) -> io::Result<()>,
    ) -> Result<(), DatabaseError> {
        let mut buffer = BytesMut::new();
        encode(&mut buffer)?;
        transport::send(&mut self.transport, &buffer).await
    }

    /// The next message, apart from those that servers may send at any time.
    pub async fn receive(&mut self) -> Result<Message, DatabaseError> {
        loop {
            self.held = None;
            let mut header = [0; 5];
            self.transport.read_exact(&mut header).await?;
            let [_tag, length @ ..] = header;
            let size = u32::from_be_bytes(length) as usize + 1;
            self.held = Some(self.account.hold(size as u64).ok_or(DatabaseError::OutOfMemory)?);
            let mut buffer = BytesMut::zeroed(size);
            let (start, body) = buffer.split_first_chunk_mut().ok_or_else(DatabaseError::protocol)?;
            *start = header;
            self.transport.read_exact(body).await?;
            match Message::parse(&mut buffer)?.ok_or_else(DatabaseError::protocol)? {
                Message::NoticeResponse(_)
                | Message::NotificationResponse(_)
                | Message::ParameterStatus(_) => {}
                message => return Ok(message),
            }
        }
    }
}

pub fn server_error(body: &ErrorResponseBody) -> io::Result<ServerError> {
    let (mut error, mut fields) = (ServerError::default(), body.fields().take(MAX_ERROR_FIELDS));
    while let Some(field) = fields.next()? {
        let bytes = field.value_bytes();
        let value = String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_ERROR_FIELD)]).into_owned();
        match field.type_() {
            b'S' => error.severity = value,
            b'C' => error.code = value,
            b'M' => error.message = value,
            b'D' => error.detail = Some(value),
            tag => error.extras.extend(extra_name(tag).map(|name| (name.to_owned(), value))),
        }
    }
    let detail = error.detail.as_ref().map(|detail| format!("\nDETAIL: {detail}")).unwrap_or_default();
    error.text = format!("{}: {}{detail}", error.severity, error.message);
    Ok(error)
}

fn extra_name(tag: u8) -> Option<&'static str> {
    Some(match tag {
        b'H' => "hint",
        b'P' => "position",
        b'R' => "routine",
        b'W' => "where",
        b'c' => "column",
        b'd' => "datatype",
        b'n' => "constraint",
        b's' => "schema",
        b't' => "table",
        _ => return None,
    })
}
