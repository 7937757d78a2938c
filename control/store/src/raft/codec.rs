//! The binary format of commands and replies, in the log and between members: little-endian integers, and
//! strings with their length in front. Objects are stored as JSON.

use std::{convert::Infallible, ops::Range, sync::Arc};

use bytes::Bytes;

use super::{Command, Reply};
use crate::{
    Change, Condition, DataBatch, DataOp, DataWrite, Draft, Entry, Fingerprint, Key, Op, Precondition, Quota,
    Revision, Snapshot, ValueWrite,
    cache::Conflict,
    encryption::{DecryptionError, Encryptor},
};

/// A flag in the type of a batch's operation: the name of its space follows. Without it, the space is the previous one.
const HAS_SPACE: u8 = 0x80;
/// A flag in the number of a command's transactions: see [`Command::precedes_digests`].
const PRECEDES_DIGESTS: usize = 1 << 31;

/// The bytes are not in the expected format.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
#[error("malformed record")]
pub struct Malformed {
    /// Set if a value could not be decrypted.
    pub undecryptable: Option<DecryptionError>,
}

impl From<DecryptionError> for Malformed {
    fn from(error: DecryptionError) -> Self {
        Self { undecryptable: Some(error) }
    }
}

/// Writes values into a buffer.
#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    pub fn u8(&mut self, value: u8) {
        self.0.push(value);
    }
    pub fn u32(&mut self, value: usize) {
        // Requests are limited to a few megabytes, so no length comes near 4 GiB.
        self.0.extend_from_slice(&(value as u32).to_le_bytes());
    }
    pub fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }
    pub fn bytes(&mut self, value: &[u8]) {
        self.u32(value.len());
        self.0.extend_from_slice(value);
    }
    /// Writes a length followed by the output of `write`, and returns the range of that output.
    pub fn nested<E>(&mut self, write: impl FnOnce(&mut Self) -> Result<(), E>) -> Result<Range<usize>, E> {
        self.u32(0);
        let start = self.0.len();
        write(self)?;
        let len = self.0.len() - start;
        self.0[start - 4..start].copy_from_slice(&(len as u32).to_le_bytes());
        Ok(start..start + len)
    }
}

/// Reads values from a buffer. Byte strings share its memory.
#[derive(Clone)]
pub struct Reader {
    bytes: Bytes,
    at: usize,
}

impl Reader {
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, at: 0 }
    }
    fn take(&mut self, len: usize) -> Result<&[u8], Malformed> {
        let end = self.at.checked_add(len).ok_or_else(Malformed::default)?;
        let taken = self.bytes.get(self.at..end).ok_or_else(Malformed::default)?;
        self.at = end;
        Ok(taken)
    }
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.take(1)?[0])
    }
    pub fn u32(&mut self) -> Result<usize, Malformed> {
        let bytes = self.take(4)?.try_into().map_err(|_| Malformed::default())?;
        Ok(u32::from_le_bytes(bytes) as usize)
    }
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        let bytes = self.take(8)?.try_into().map_err(|_| Malformed::default())?;
        Ok(u64::from_le_bytes(bytes))
    }
    pub fn bytes(&mut self) -> Result<Bytes, Malformed> {
        let len = self.u32()?;
        let start = self.at;
        self.take(len)?;
        Ok(self.bytes.slice(start..start + len))
    }
    pub fn text(&mut self) -> Result<Arc<str>, Malformed> {
        let bytes = self.bytes()?;
        std::str::from_utf8(&bytes).map(Arc::from).map_err(|_| Malformed::default())
    }
    /// Whether the buffer contains `text`.
    pub fn contains(&self, text: &[u8]) -> bool {
        memchr::memmem::find(&self.bytes, text).is_some()
    }
    /// The number of bytes read so far.
    pub fn position(&self) -> usize {
        self.at
    }
    /// A reader for the next `len` bytes only.
    pub fn nested(&mut self, len: usize) -> Result<Self, Malformed> {
        let start = self.at;
        self.take(len)?;
        Ok(Self::new(self.bytes.slice(start..start + len)))
    }
}

/// Writes a command. For bytes that go to disk, pass the `encryptor`, which encrypts the objects.
pub fn write_command(writer: &mut Writer, command: &Command, encryptor: Option<&Encryptor>) {
    writer.u32(command.transactions().len() | if command.precedes_digests { PRECEDES_DIGESTS } else { 0 });
    for ops in command.transactions() {
        writer.u32(ops.len());
        for op in ops {
            write_op(writer, op, encryptor);
        }
    }
}

/// Reads a command. Pass a `encryptor` if it was written with one.
pub fn read_command(reader: &mut Reader, encryptor: Option<&Encryptor>) -> Result<Command, Malformed> {
    let count = reader.u32()?;
    let transactions = (0..count & !PRECEDES_DIGESTS)
        .map(|_| (0..reader.u32()?).map(|_| read_op(reader, encryptor)).collect())
        .collect::<Result<Vec<_>, Malformed>>()?;
    let mut command = Command::new(transactions);
    command.precedes_digests = count & PRECEDES_DIGESTS != 0;
    Ok(command)
}

fn write_op(writer: &mut Writer, op: &Op, encryptor: Option<&Encryptor>) {
    writer.bytes(op.key.as_str().as_bytes());
    match op.precondition {
        Precondition::Any => writer.u8(0),
        Precondition::Absent => writer.u8(1),
        Precondition::Present => writer.u8(2),
        Precondition::At(Revision(revision)) => {
            writer.u8(3);
            writer.u64(revision);
        }
        Precondition::Like(Fingerprint(fingerprint)) => {
            writer.u8(4);
            writer.0.extend_from_slice(&fingerprint);
        }
    }
    match &op.change {
        Change::Check => writer.u8(0),
        Change::Delete => writer.u8(1),
        Change::Put(draft) => {
            writer.u8(2);
            writer.u32(draft.revision_at as usize);
            write_encrypted(writer, &op.key, &draft.json, encryptor);
        }
        Change::Value(write) => {
            writer.u8(3);
            writer.u8(write.is_increment.into());
            writer.u64(write.quota.namespace_bytes);
            writer.u64(write.quota.total_bytes);
            write_encrypted(writer, &op.key, &write.operand, encryptor);
        }
        Change::Data(write) => {
            writer.u8(4);
            write_data(writer, &op.key, &write.0, encryptor);
        }
    }
}

/// Writes a batch of the data store. It is encrypted as a whole, with its names and keys.
fn write_data(writer: &mut Writer, key: &Key, batch: &DataBatch, encryptor: Option<&Encryptor>) {
    let encrypted =
        encryptor.map(Encryptor::value_cipher).filter(|cipher| cipher.encrypts()).and_then(|cipher| {
            let mut plain = Writer::default();
            write_batch(&mut plain, batch);
            cipher.encrypt(|| key.clone(), &plain.0)
        });
    writer.u8(encrypted.is_some().into());
    if let Some(encrypted) = encrypted {
        return writer.bytes(&encrypted);
    }
    let Ok(_) = writer.nested(|writer| {
        write_batch(writer, batch);
        Ok::<(), Infallible>(())
    });
}

fn read_data(reader: &mut Reader, key: &Key, encryptor: Option<&Encryptor>) -> Result<DataBatch, Malformed> {
    let (is_encrypted, mut bytes) = (reader.u8()? != 0, reader.bytes()?);
    if is_encrypted {
        bytes = encryptor.ok_or_else(Malformed::default)?.decrypt_value(key, &bytes)?.into();
    }
    read_batch(&mut Reader::new(bytes))
}

pub fn write_batch(writer: &mut Writer, batch: &DataBatch) {
    writer.bytes(batch.namespace.as_bytes());
    writer.u8(batch.quota.is_some().into());
    if let Some(quota) = batch.quota {
        writer.u64(quota.namespace_bytes);
        writer.u64(quota.total_bytes);
    }
    writer.u32(batch.ops.len());
    let mut previous = None;
    for op in &batch.ops {
        let kind = match op {
            DataOp::Put { .. } => 0,
            DataOp::Delete { .. } => 1,
            DataOp::Expect { condition: Condition::Absent, .. } => 2,
            DataOp::Expect { condition: Condition::Present, .. } => 3,
            DataOp::Expect { condition: Condition::Equals(_), .. } => 4,
            DataOp::Expect { condition: Condition::StartsWith(_), .. } => 5,
            DataOp::Expect { condition: Condition::NoneWithPrefix, .. } => 6,
        };
        let (space, key, value) = op.parts();
        if previous.replace(space) == Some(space) {
            writer.u8(kind);
        } else {
            writer.u8(kind | HAS_SPACE);
            writer.bytes(space.as_bytes());
        }
        writer.bytes(key);
        writer.bytes(value);
    }
}

pub fn read_batch(reader: &mut Reader) -> Result<DataBatch, Malformed> {
    let namespace = reader.text()?;
    let quota = match reader.u8()? {
        0 => None,
        _ => Some(Quota { namespace_bytes: reader.u64()?, total_bytes: reader.u64()? }),
    };
    let (mut batch, mut current) = (DataBatch::new(&namespace, quota), None);
    for _ in 0..reader.u32()? {
        let kind = reader.u8()?;
        if kind & HAS_SPACE != 0 {
            current = Some(reader.text()?);
        }
        let space = current.as_ref().ok_or_else(Malformed::default)?;
        let (key, value) = (reader.bytes()?, reader.bytes()?);
        match kind & !HAS_SPACE {
            0 => batch.put(space, key, value),
            1 => batch.delete(space, key),
            2 => batch.expect(space, key, Condition::Absent),
            3 => batch.expect(space, key, Condition::Present),
            4 => batch.expect(space, key, Condition::Equals(value)),
            5 => batch.expect(space, key, Condition::StartsWith(value)),
            6 => batch.expect(space, key, Condition::NoneWithPrefix),
            _ => return Err(Malformed::default()),
        }
    }
    Ok(batch)
}

/// An upper bound for the bytes of a batch in the log.
pub fn batch_len(batch: &DataBatch) -> usize {
    /// The fixed fields, and the header and padding of any cipher.
    const OVERHEAD: usize = 512;
    let ops = batch
        .ops
        .iter()
        .map(DataOp::parts)
        .map(|(space, key, value)| 13 + space.len() + key.len() + value.len());
    OVERHEAD + batch.namespace.len() + ops.sum::<usize>()
}

fn write_encrypted(writer: &mut Writer, key: &Key, bytes: &[u8], encryptor: Option<&Encryptor>) {
    match encryptor {
        Some(encryptor) => writer.bytes(&encryptor.encrypt(key, bytes)),
        None => writer.bytes(bytes),
    }
}

fn read_encrypted(reader: &mut Reader, key: &Key, encryptor: Option<&Encryptor>) -> Result<Bytes, Malformed> {
    let stored = reader.bytes()?;
    let opened = encryptor.map_or(Ok(None), |encryptor| encryptor.decrypt(key, &stored))?;
    Ok(opened.map_or(stored, Bytes::from))
}

fn read_op(reader: &mut Reader, encryptor: Option<&Encryptor>) -> Result<Op, Malformed> {
    let key = Key::from_arc(reader.text()?);
    let precondition = match reader.u8()? {
        0 => Precondition::Any,
        1 => Precondition::Absent,
        2 => Precondition::Present,
        3 => Precondition::At(Revision(reader.u64()?)),
        4 => {
            let fingerprint = reader.take(16)?.try_into().map_err(|_| Malformed::default())?;
            Precondition::Like(Fingerprint(fingerprint))
        }
        _ => return Err(Malformed::default()),
    };
    let change = match reader.u8()? {
        0 => Change::Check,
        1 => Change::Delete,
        2 => {
            let revision_at = reader.u32()? as u32;
            let json = read_encrypted(reader, &key, encryptor)?;
            Change::Put(Draft::stored(revision_at, json).map_err(|_| Malformed::default())?)
        }
        3 => Change::Value(ValueWrite {
            is_increment: reader.u8()? != 0,
            quota: Quota { namespace_bytes: reader.u64()?, total_bytes: reader.u64()? },
            // Copied, because a value lives long and would keep the whole buffer in memory.
            operand: Bytes::copy_from_slice(&read_encrypted(reader, &key, encryptor)?),
        }),
        4 => Change::Data(DataWrite(Arc::new(read_data(reader, &key, encryptor)?))),
        _ => return Err(Malformed::default()),
    };
    Ok(Op { key, precondition, change })
}

pub fn write_entry(writer: &mut Writer, entry: &Entry) {
    writer.bytes(entry.key.as_str().as_bytes());
    writer.u64(entry.revision.0);
    writer.u32(entry.revision_at as usize);
    writer.bytes(&entry.json);
}

/// The bytes that [`write_entry`] writes.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    let mut writer = Writer(Vec::with_capacity(entry_len(entry)));
    write_entry(&mut writer, entry);
    writer.0
}

/// The length of what [`encode_entry`] returns.
pub fn entry_len(entry: &Entry) -> usize {
    4 + entry.key.as_str().len() + 8 + 4 + 4 + entry.json.len()
}

/// Reads what [`encode_entry`] has written.
pub fn decode_entry(bytes: Bytes) -> Result<Entry, Malformed> {
    read_entry(&mut Reader::new(bytes))
}

pub fn read_entry(reader: &mut Reader) -> Result<Entry, Malformed> {
    let key = Key::from_arc(reader.text()?);
    let (revision, revision_at) = (Revision(reader.u64()?), reader.u32()? as u32);
    // Copied, because an entry lives long and would keep the whole buffer in memory.
    let json = Bytes::copy_from_slice(&reader.bytes()?);
    Entry::stored(key, revision, revision_at, json).map_err(|_| Malformed::default())
}

fn write_optional(writer: &mut Writer, entry: Option<&Entry>) {
    writer.u8(u8::from(entry.is_some()));
    if let Some(entry) = entry {
        write_entry(writer, entry);
    }
}

/// Reads an optional entry. If `view` has the entry, it is reused instead of being decoded.
fn read_optional(reader: &mut Reader, view: &Snapshot) -> Result<Option<Arc<Entry>>, Malformed> {
    match reader.u8()? {
        0 => return Ok(None),
        1 => (),
        _ => return Err(Malformed::default()),
    }
    let start = reader.at;
    let (key, revision) = (Key::from_arc(reader.text()?), Revision(reader.u64()?));
    if let Some(known) = view.get(&key).filter(|known| known.revision == revision) {
        reader.u32()?;
        reader.bytes()?;
        return Ok(Some(known));
    }
    reader.at = start;
    Ok(Some(Arc::new(read_entry(reader)?)))
}

pub fn write_reply(writer: &mut Writer, reply: &Reply) {
    writer.u32(reply.0.len());
    for outcome in &reply.0 {
        match outcome {
            Ok(results) => {
                writer.u8(0);
                writer.u32(results.len());
                for entry in results {
                    write_optional(writer, entry.as_deref());
                }
            }
            Err(conflict) => {
                writer.u8(1);
                writer.u32(conflict.index);
                write_optional(writer, conflict.current.as_deref());
            }
        }
    }
}

/// Skips what [`write_reply`] has written, and returns a reader for it.
pub fn pass_reply(reader: &mut Reader) -> Result<Reader, Malformed> {
    let reply = reader.clone();
    for _ in 0..reader.u32()? {
        let entries = match reader.u8()? {
            0 => reader.u32()?,
            1 => reader.u32().map(|_index| 1)?,
            _ => return Err(Malformed::default()),
        };
        for _ in 0..entries {
            if reader.u8()? != 0 {
                reader.bytes()?; // The key.
                reader.take(8 + 4)?; // The revision and its offset.
                reader.bytes()?;
            }
        }
    }
    Ok(reply)
}

/// Reads a reply, reusing the entries that `view` already has.
pub fn read_reply(reader: &mut Reader, view: &Snapshot) -> Result<Reply, Malformed> {
    let outcomes = (0..reader.u32()?)
        .map(|_| match reader.u8()? {
            0 => {
                let entries = (0..reader.u32()?).map(|_| read_optional(reader, view));
                Ok(Ok(entries.collect::<Result<_, _>>()?))
            }
            1 => Ok(Err(Conflict { index: reader.u32()?, current: read_optional(reader, view)? })),
            _ => Err(Malformed::default()),
        })
        .collect::<Result<_, Malformed>>()?;
    Ok(Reply(outcomes))
}
