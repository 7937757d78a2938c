//! The streams of one connection, without the protocol that carries them.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// The capacity, in chunks, of a connection's send queue and of each stream's receive queue: a slow reader slows the
/// writer.
const QUEUE: usize = 16;

/// A message for the client.
#[derive(Debug)]
pub enum Outgoing {
    Data {
        channel: u32,
        bytes: Bytes,
    },
    /// The end of a channel.
    End {
        channel: u32,
    },
    /// Accepts a stream that the client opened.
    Accept {
        channel: u32,
    },
    /// Resets a stream in both directions.
    Reset {
        channel: u32,
    },
    Pong {
        id: u32,
    },
    /// Closes the connection after all earlier messages are sent.
    Close,
}

/// The connection is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client is gone")]
pub struct Gone;

/// The queue of messages that a connection has to send.
#[derive(Debug, Clone)]
pub struct Queue(mpsc::Sender<Outgoing>);

impl Queue {
    pub fn new() -> (Self, mpsc::Receiver<Outgoing>) {
        let (sender, receiver) = mpsc::channel(QUEUE);
        (Self(sender), receiver)
    }

    pub async fn push(&self, outgoing: Outgoing) -> Result<(), Gone> {
        self.0.send(outgoing).await.map_err(|_| Gone)
    }

    pub fn channel(&self, channel: u32) -> Output {
        Output { channel, queue: self.clone() }
    }
}

/// The output of one stream.
#[derive(Debug, Clone)]
pub struct Output {
    channel: u32,
    queue: Queue,
}

impl Output {
    pub async fn send(&self, bytes: impl Into<Bytes>) -> Result<(), Gone> {
        self.queue.push(Outgoing::Data { channel: self.channel, bytes: bytes.into() }).await
    }

    /// Completes when the connection is gone.
    pub async fn closed(&self) {
        self.queue.0.closed().await;
    }

    pub async fn end(&self) -> Result<(), Gone> {
        self.queue.push(Outgoing::End { channel: self.channel }).await
    }

    pub async fn reset(&self) -> Result<(), Gone> {
        self.queue.push(Outgoing::Reset { channel: self.channel }).await
    }
}

/// The input of one stream. It ends with the stream.
pub type Input = mpsc::Receiver<Bytes>;

pub fn input() -> (mpsc::Sender<Bytes>, Input) {
    mpsc::channel(QUEUE)
}

/// A stream that the client opened.
#[derive(Debug)]
pub struct Stream {
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    pub input: Input,
    pub output: Output,
    /// Cancelled when the client resets the stream in both directions.
    pub is_reset: Arc<CancellationToken>,
}

impl Stream {
    pub fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }
}
