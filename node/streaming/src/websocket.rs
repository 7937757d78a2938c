//! WebSockets: with channels in their messages, or as plain bytes for another protocol inside.
//!
//! Specification: <https://www.rfc-editor.org/rfc/rfc6455>

use std::{io, pin::Pin, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Bytes, BytesMut};
use futures::{SinkExt, StreamExt, stream::SplitSink};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::mpsc,
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self, Message,
        protocol::{CloseFrame, Role, WebSocketConfig, frame::coding::CloseCode},
    },
};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use super::channel::Outgoing;

const MAX_MESSAGE: usize = 16 << 20;
/// How long a client has to respond to the close frame. Closing earlier could lose messages to it.
const GOODBYE: Duration = Duration::from_secs(2);
/// In protocol v5, closes the channel whose number follows.
const CLOSE_CHANNEL: u8 = 255;

/// How a WebSocket message encodes its channel and data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// A byte with the channel's number, then the data.
    Binary,
    /// Like `Binary`, but clients can close a channel.
    BinaryWithClose,
    /// A digit and base64, for clients that can send only text.
    Base64,
}

impl Dialect {
    /// The encoding of the protocol with this name.
    pub fn of(protocol: &str) -> Self {
        if protocol.starts_with("v5.") {
            Self::BinaryWithClose
        } else if protocol.ends_with("base64.channel.k8s.io") {
            Self::Base64
        } else {
            Self::Binary
        }
    }

    /// Decodes a message into its channel and payload. Returns nothing if it is malformed.
    fn read(self, message: &Bytes) -> Option<(u8, Bytes)> {
        let first = *message.first()?;
        match self {
            Self::Binary | Self::BinaryWithClose => Some((first, message.slice(1..))),
            Self::Base64 => {
                let data = BASE64_STANDARD.decode(&message[1..]).ok()?;
                Some((first.checked_sub(b'0')?, data.into()))
            }
        }
    }

    fn write(self, channel: u8, data: &[u8]) -> Message {
        if self == Self::Base64 {
            let mut text = String::from(char::from(b'0'.wrapping_add(channel)));
            BASE64_STANDARD.encode_string(data, &mut text);
            return Message::text(text);
        }
        let mut message = BytesMut::with_capacity(data.len() + 1);
        message.extend_from_slice(&[channel]);
        message.extend_from_slice(data);
        Message::Binary(message.freeze())
    }
}

pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(connection: S) -> WebSocketStream<S> {
    let config =
        WebSocketConfig::default().max_message_size(Some(MAX_MESSAGE)).max_frame_size(Some(MAX_MESSAGE));
    WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await
}

/// Multiplexes channels until the client disconnects or all senders are dropped; then sends a close frame.
///
/// `inputs` is indexed by channel number; data for other channels is dropped.
pub async fn channels<S: AsyncRead + AsyncWrite + Unpin>(
    socket: WebSocketStream<S>,
    mut inputs: Vec<Option<mpsc::Sender<Bytes>>>,
    dialect: Dialect,
    outgoing: mpsc::Receiver<Outgoing>,
) {
    let (sink, mut messages) = socket.split();
    let mut reading = std::pin::pin!(async {
        while let Some(Ok(message)) = messages.next().await {
            let Some((channel, bytes)) = payload(message).and_then(|bytes| dialect.read(&bytes)) else {
                continue;
            };
            if dialect == Dialect::BinaryWithClose && channel == CLOSE_CHANNEL {
                if let Some(input) = bytes.first().and_then(|ended| inputs.get_mut(usize::from(*ended))) {
                    *input = None;
                }
                continue;
            }
            // An input without a reader is no reason to close the others.
            if let Some(Some(input)) = inputs.get(usize::from(channel))
                && !bytes.is_empty()
            {
                let _ = input.send(bytes).await;
            }
        }
    });
    let all_sent = tokio::select! {
        () = &mut reading => false,
        () = write(sink, dialect, outgoing) => true,
    };
    if all_sent {
        let _ = tokio::time::timeout(GOODBYE, reading).await;
    }
}

async fn write<S: AsyncRead + AsyncWrite + Unpin>(
    mut sink: SplitSink<WebSocketStream<S>, Message>,
    dialect: Dialect,
    mut outgoing: mpsc::Receiver<Outgoing>,
) {
    while let Some(outgoing) = outgoing.recv().await {
        let (channel, bytes) = match outgoing {
            Outgoing::Data { channel, bytes } => (channel as u8, bytes),
            Outgoing::Close => break,
            // The protocol cannot signal the end of a single channel.
            _ => continue,
        };
        if sink.send(dialect.write(channel, &bytes)).await.is_err() {
            return;
        }
    }
    // A close without the code for success counts as a failure. The client may be gone already.
    let farewell = CloseFrame { code: CloseCode::Normal, reason: "".into() };
    let _ = sink.send(Message::Close(Some(farewell))).await;
}

fn payload(message: Message) -> Option<Bytes> {
    match message {
        Message::Binary(bytes) => Some(bytes),
        Message::Text(text) => Some(text.into()),
        _ => None,
    }
}

/// Adapts a WebSocket to a byte stream in each direction, for tunnelling SPDY.
pub fn bytes<S>(socket: WebSocketStream<S>) -> (impl AsyncRead + Send + Unpin, impl AsyncWrite + Send + Unpin)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (sink, messages) = socket.split();
    let pieces = messages.filter_map(|message| {
        std::future::ready(match message {
            Ok(message) => payload(message).map(Ok),
            Err(error) => Some(Err(broken(error))),
        })
    });
    let sink = sink
        .sink_map_err(broken)
        .with(|bytes: Bytes| std::future::ready(Ok::<_, io::Error>(Message::Binary(bytes))));
    let reader: Pin<Box<dyn AsyncRead + Send>> = Box::pin(StreamReader::new(pieces));
    let writer: Pin<Box<dyn AsyncWrite + Send>> = Box::pin(SinkWriter::new(CopyToBytes::new(sink)));
    (reader, writer)
}

fn broken(error: tungstenite::Error) -> io::Error {
    match error {
        tungstenite::Error::Io(error) => error,
        other => io::Error::other(other),
    }
}
