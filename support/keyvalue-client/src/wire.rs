//! The wire format.
//!
//! A frame is the length of its payload, an id and the payload. The client's first frame has its token, and all others
//! a [`Request`]. The server responds to each with a `Result<Response, Error>` under the same id, in any order.
//! The token and pings have the id 0.
//!
//! Numbers are little-endian. Strings and lists start with their length as `u32`, and variants with a tag of one byte.

use std::io;

use bytes::{Buf as _, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::{
    error::Error,
    operation::{
        Attributes, Entry, KeyPage, Listing, MAX_BATCH_BYTES, MAX_BATCH_KEYS, MAX_KEY_BYTES, Operation,
        Request, Response,
    },
};

/// The size limit of a payload. The largest batch fits.
pub const MAX_PAYLOAD_BYTES: usize = MAX_BATCH_BYTES + MAX_BATCH_KEYS * (MAX_KEY_BYTES + 16);

/// The start of a frame.
#[derive(Debug, Clone, Copy)]
pub struct Header {
    pub id: u32,
    pub length: usize,
}

impl Header {
    /// Reads a header. Fails if the payload has more than `limit` bytes.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Self> {
        let length = stream.read_u32_le().await? as usize;
        if length > limit {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a frame is too large"));
        }
        Ok(Self { id: stream.read_u32_le().await?, length })
    }

    /// Reads and decodes the payload that follows this header.
    pub async fn read_payload<T: Wire>(self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
        decode(self.read_bytes(stream).await?).ok_or_else(malformed)
    }

    /// Reads the payload that follows this header.
    pub async fn read_bytes(self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
        let mut payload = vec![0; self.length];
        stream.read_exact(&mut payload).await?;
        Ok(payload.into())
    }
}

/// The error for a payload that cannot be decoded.
pub fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "a frame is malformed")
}

/// Writes a frame to a buffered stream, without flushing it.
pub async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), id: u32, payload: &[u8]) -> io::Result<()> {
    stream.write_u32_le(payload.len() as u32).await?;
    stream.write_u32_le(id).await?;
    stream.write_all(payload).await
}

pub fn encode(message: &impl Wire) -> Bytes {
    let mut payload = Vec::with_capacity(64);
    message.put(&mut payload);
    payload.into()
}

/// Returns `None` if `payload` is not exactly one `T`.
pub fn decode<T: Wire>(mut payload: Bytes) -> Option<T> {
    T::get(&mut payload).filter(|_| payload.is_empty())
}

/// A type with a wire format.
pub trait Wire: Sized {
    fn put(&self, out: &mut Vec<u8>);
    /// Removes a value from the start of `input`. Returns `None` if it is malformed.
    fn get(input: &mut Bytes) -> Option<Self>;
}

/// Implements [`Wire`] for an enum from one table of tags, so that encoder and decoder cannot disagree.
macro_rules! variants {
    ($($tag:literal => $variant:ident $(($inner:ident))? $({ $($field:ident),* })?,)*) => {
        fn put(&self, out: &mut Vec<u8>) {
            match self {
                $(Self::$variant $(($inner))? $({ $($field),* })? => {
                    out.push($tag);
                    $(Wire::put($inner, out);)?
                    $($(Wire::put($field, out);)*)?
                })*
            }
        }

        fn get(input: &mut Bytes) -> Option<Self> {
            match input.try_get_u8().ok()? {
                $($tag => {
                    $(let $inner = Wire::get(input)?;)?
                    $($(let $field = Wire::get(input)?;)*)?
                    Some(Self::$variant $(($inner))? $({ $($field),* })?)
                })*
                _ => None,
            }
        }
    };
}

impl Wire for Operation {
    variants! {
        0 => Get(keys),
        1 => Exists(key),
        2 => List(cursor),
        3 => Set(pairs),
        4 => Delete(keys),
        5 => Increment { key, delta },
        6 => CompareAndSwap { key, expected, value },
        7 => GetEntry(key),
        8 => SetEntry { key, entry },
        9 => ListEntries { prefix, cursor, limit },
    }
}

impl Wire for Response {
    variants! {
        0 => Done,
        1 => Values(values),
        2 => Flag(flag),
        3 => Keys(page),
        4 => Counter(value),
        5 => Entry(entry),
        6 => Listing(listing),
    }
}

impl Wire for Error {
    variants! {
        0 => Invalid(message),
        1 => NotACounter,
        2 => QuotaExceeded(message),
        3 => Unauthorized(message),
        4 => Unavailable(message),
        5 => OutcomeUnknown,
    }
}

impl Wire for Result<Response, Error> {
    variants! {
        0 => Ok(response),
        1 => Err(error),
    }
}

impl<T: Wire> Wire for Option<T> {
    variants! {
        0 => None,
        1 => Some(value),
    }
}

/// Implements [`Wire`] for structs, with their fields in the given order.
macro_rules! structs {
    ($($name:ident { $($field:ident),* },)*) => {$(
        impl Wire for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }
            fn get(input: &mut Bytes) -> Option<Self> {
                Some(Self { $($field: Wire::get(input)?),* })
            }
        }
    )*};
}

structs! {
    Request { store, operation },
    KeyPage { keys, cursor },
    Listing { keys, cursor },
    Entry { value, attributes },
    Attributes { expires_at, metadata },
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        Some((A::get(input)?, B::get(input)?))
    }
}

impl<T: Wire> Wire for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.len() as u32).to_le_bytes());
        for item in self {
            item.put(out);
        }
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        let count = input.try_get_u32_le().ok().filter(|count| *count as usize <= MAX_BATCH_KEYS)?;
        (0..count).map(|_| T::get(input)).collect()
    }
}

impl Wire for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(self, out);
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        let length = input.try_get_u32_le().ok()? as usize;
        (length <= input.len()).then(|| input.split_to(length))
    }
}

impl Wire for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_slice(self.as_bytes(), out);
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        str::from_utf8(&Bytes::get(input)?).ok().map(str::to_owned)
    }
}

macro_rules! numbers {
    ($($number:ty => $get:ident,)*) => {$(
        impl Wire for $number {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }
            fn get(input: &mut Bytes) -> Option<Self> {
                input.$get().ok()
            }
        }
    )*};
}

numbers! {
    i64 => try_get_i64_le,
    u64 => try_get_u64_le,
    u32 => try_get_u32_le,
}

impl Wire for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        input.try_get_u8().ok().map(|byte| byte != 0)
    }
}

fn put_slice(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}
