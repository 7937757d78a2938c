//! Version 2 of Redis' wire protocol.
//!
//! Specification: <https://redis.io/docs/latest/develop/reference/protocol-spec/>

use std::io::{self, Write as _};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};

use crate::{DatabaseError, Reservation, spans::first_word, transport::Transport};

/// The longest status or error, in bytes.
const MAX_LINE: u64 = 16 << 10;
/// The deepest nesting of arrays.
const MAX_DEPTH: usize = 32;

/// The commands that change the state of their connection.
const STATEFUL: [&str; 20] = [
    "ASKING",
    "AUTH",
    "CLIENT",
    "DEBUG",
    "HELLO",
    "MONITOR",
    "MULTI",
    "PSYNC",
    "QUIT",
    "READONLY",
    "READWRITE",
    "REPLCONF",
    "RESET",
    "SCRIPT",
    "SELECT",
    "SYNC",
    "WATCH",
    "SUBSCRIBE",
    "PSUBSCRIBE",
    "SSUBSCRIBE",
];
/// The commands that have one reply for each argument, and so leave replies behind.
const MULTI_REPLY: [&str; 3] = ["UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE"];

/// A command with its arguments.
#[derive(Clone)]
pub struct RedisCommand {
    /// The encoded name and arguments.
    words: Vec<u8>,
    count: usize,
    pub(super) is_stateful: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedisValue {
    Nil,
    Status(String),
    Integer(i64),
    Bytes(Vec<u8>),
    Array(Vec<RedisValue>),
}

/// A value, and the memory that it takes.
#[derive(Debug)]
pub struct RedisReply {
    pub value: RedisValue,
    pub memory: Reservation,
}

/// Reads replies, and counts their memory before it is allocated.
pub struct ReplyReader<'a> {
    pub transport: &'a mut Transport,
    pub memory: Reservation,
    /// The first error reply. Reading continues after it, so that the connection stays usable.
    pub error: Option<String>,
}

impl RedisCommand {
    pub fn new(name: &str) -> Self {
        let is_stateful = STATEFUL.iter().chain(&MULTI_REPLY).any(|known| known.eq_ignore_ascii_case(name));
        Self { words: Vec::new(), count: 0, is_stateful }.arg(name)
    }

    pub fn arg(mut self, argument: impl AsRef<[u8]>) -> Self {
        let argument = argument.as_ref();
        write!(self.words, "${}\r\n", argument.len()).expect("vectors grow");
        self.words.reserve(argument.len() + 2);
        self.words.extend_from_slice(argument);
        self.words.extend_from_slice(b"\r\n");
        self.count += 1;
        self
    }

    pub fn args(self, arguments: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        arguments.into_iter().fold(self, Self::arg)
    }

    /// The command's name, in upper case.
    pub(super) fn name(&self) -> String {
        // The name's length comes first, on a line of its own.
        first_word(self.words.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default())
    }

    /// An upper bound of the encoded size, in bytes.
    pub(super) fn size(&self) -> usize {
        self.words.len() + 24
    }

    /// Appends the command in Redis' protocol.
    pub fn encode(&self, buffer: &mut Vec<u8>) {
        write!(buffer, "*{}\r\n", self.count).expect("vectors grow");
        buffer.extend_from_slice(&self.words);
    }
}

impl ReplyReader<'_> {
    /// Reads `count` values that are nested in `depth` arrays.
    pub async fn values(&mut self, count: usize, depth: usize) -> Result<Vec<RedisValue>, DatabaseError> {
        let mut values = self.memory.vec(count)?;
        for _ in 0..count {
            let line = self.line().await?;
            values.push(match line.split_at_checked(1) {
                Some(("+", status)) => {
                    self.memory.grow(status.len())?;
                    RedisValue::Status(status.to_owned())
                }
                Some(("-", error)) => {
                    self.error.get_or_insert_with(|| error.to_owned());
                    RedisValue::Nil
                }
                Some((":", digits)) => RedisValue::Integer(number(digits)?),
                Some(("$" | "*", "-1")) => RedisValue::Nil,
                Some(("$", length)) => RedisValue::Bytes(self.bytes(number(length)?).await?),
                Some(("*", length)) if depth < MAX_DEPTH => {
                    RedisValue::Array(Box::pin(self.values(number(length)?, depth + 1)).await?)
                }
                _ => return Err(DatabaseError::protocol()),
            });
        }
        Ok(values)
    }

    async fn bytes(&mut self, length: usize) -> Result<Vec<u8>, DatabaseError> {
        let mut bytes = self.memory.vec(length)?;
        (&mut *self.transport).take(length as u64).read_to_end(&mut bytes).await?;
        if self.line().await?.is_empty() { Ok(bytes) } else { Err(DatabaseError::protocol()) }
    }

    async fn line(&mut self) -> Result<String, DatabaseError> {
        let mut line = Vec::new();
        if (&mut *self.transport).take(MAX_LINE).read_until(b'\n', &mut line).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok(String::from_utf8_lossy(line.strip_suffix(b"\r\n").ok_or_else(DatabaseError::protocol)?)
            .into_owned())
    }
}

fn number<T: std::str::FromStr>(digits: &str) -> Result<T, DatabaseError> {
    digits.parse().map_err(|_| DatabaseError::protocol())
}
