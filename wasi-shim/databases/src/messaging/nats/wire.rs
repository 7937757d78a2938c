//! Reads a server's frames. The codec would buffer up to 128 MiB, so it only gets whole frames whose memory is counted.

use std::sync::Arc;

use bytes::Bytes;
use naru_wasm_engine::{MemoryAccount, Message};
use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use watermelon_proto::{
    StatusCode, Subject,
    error::ServerError,
    proto::{ServerOp, decode_frame},
};

use crate::{DatabaseError, Reservation, broker, messaging::inbox::no_responders};

/// The most bytes of a frame's first line, and of a message's headers.
const MAX_HEAD: usize = 64 << 10;

pub enum Frame {
    /// Untyped, because the codec rejects a server that names its host by anything but an IP address.
    Info(Value),
    /// A subject, with its message or with the reason why there is none.
    Message(String, Result<Message, DatabaseError>),
    /// The server has refused a command, and keeps the connection.
    Refused(DatabaseError),
    Ping,
    Pong,
}

pub async fn read(
    reader: &mut (impl AsyncBufRead + Unpin),
    account: &Arc<MemoryAccount>,
) -> Result<Frame, DatabaseError> {
    let mut line = Vec::new();
    if (&mut *reader).take(MAX_HEAD as u64).read_until(b'\n', &mut line).await? == 0 {
        return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
    }
    if !line.ends_with(b"\r\n") {
        return Err(DatabaseError::protocol());
    }
    if let Some(json) = line.strip_prefix(b"INFO ") {
        return serde_json::from_slice(json).map(Frame::Info).map_err(|_| DatabaseError::protocol());
    }
    if line.starts_with(b"MSG ") || line.starts_with(b"HMSG ") {
        return read_message(reader, account, &String::from_utf8_lossy(&line)).await;
    }
    match decode_frame(&mut Bytes::from(line)) {
        Ok(ServerOp::Ping) => Ok(Frame::Ping),
        Ok(ServerOp::Pong) => Ok(Frame::Pong),
        Ok(ServerOp::Error { error: ServerError::AuthorizationViolation }) => {
            Err(DatabaseError::LoginRejected("the server rejected the user, password or token".into()))
        }
        Ok(ServerOp::Error { error }) => {
            let text = format!("the server reports: {:.200}", error.to_string());
            match error.is_fatal() {
                Some(false) => Ok(Frame::Refused(DatabaseError::Server(text))),
                _ => Err(DatabaseError::Connection(text)),
            }
        }
        _ => Err(DatabaseError::protocol()),
    }
}

/// Reads the rest of a message. Another client has chosen its size, subject and headers, so none of those is a reason to
/// close the connection.
async fn read_message(
    reader: &mut (impl AsyncBufRead + Unpin),
    account: &Arc<MemoryAccount>,
    line: &str,
) -> Result<Frame, DatabaseError> {
    let fields: Vec<&str> =
        line.split([' ', '\t', '\r', '\n']).filter(|field| !field.is_empty()).take(6).collect();
    let (subject, headers, size) = match fields[..] {
        ["MSG", subject, _, .., size] => (subject, "0", size),
        ["HMSG", subject, _, .., headers, size] => (subject, headers, size),
        _ => return Err(DatabaseError::protocol()),
    };
    let (Ok(headers), Ok(size)) = (headers.parse::<usize>(), size.parse::<usize>()) else {
        return Err(DatabaseError::protocol());
    };
    // The codec trusts subjects to be valid.
    let is_valid = headers <= MAX_HEAD && fields.iter().all(|field| field.parse::<Subject>().is_ok());
    let memory = if is_valid { broker::reserve(account, size, line.len()) } else { Err(malformed()) };
    let with_line_end = size.saturating_add(2);
    let message = match memory {
        Ok(memory) => {
            let mut frame = (fields.join(" ") + "\r\n").into_bytes();
            let start = frame.len();
            frame.resize(start + with_line_end, 0);
            reader.read_exact(&mut frame[start..]).await?;
            decode_message(frame.into(), memory)
        }
        Err(error) => {
            broker::skip(reader, with_line_end).await?;
            Err(error)
        }
    };
    Ok(Frame::Message(subject.to_owned(), message))
}

fn decode_message(mut frame: Bytes, memory: Reservation) -> Result<Message, DatabaseError> {
    let Ok(ServerOp::Message { message }) = decode_frame(&mut frame) else { return Err(malformed()) };
    if message.status_code == Some(StatusCode::NO_RESPONDERS) {
        return Err(no_responders());
    }
    Ok(Message {
        topic: message.base.subject.to_string(),
        body: message.base.payload.into(),
        reply_to: message.base.reply_subject.map(|subject| subject.to_string()),
        guard: Box::new(memory),
    })
}

fn malformed() -> DatabaseError {
    DatabaseError::Server("a message has an invalid subject or invalid headers".into())
}
