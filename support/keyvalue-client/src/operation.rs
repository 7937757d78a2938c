//! Requests to the key-value store, their responses, and their limits.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{error::Error, field};

pub const MAX_KEY_BYTES: usize = 1 << 10;
pub const MAX_VALUE_BYTES: usize = 1 << 20;
/// The maximum number of keys in a batch, and on a page of a listing.
pub const MAX_BATCH_KEYS: usize = 1000;
/// The maximum size of all values that one batch writes or reads.
pub const MAX_BATCH_BYTES: usize = 4 << 20;
pub const MAX_METADATA_BYTES: usize = 1 << 10;
const MAX_STORE_NAME_BYTES: usize = 128;
/// The end of the year 9999, in Unix time. Today's time in milliseconds is beyond it.
pub const MAX_EXPIRY: u64 = 253_402_300_799;

/// An operation on one store of the client's namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub store: String,
    pub operation: Operation,
}

/// Every operation is atomic and linearizable. A key that has expired is absent for all of them.
///
/// `Set` and `CompareAndSwap` clear a key's [`Attributes`], and `Increment` keeps them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Get(#[serde(deserialize_with = "field::batch")] Vec<String>),
    Exists(String),
    /// Lists the keys that sort after this one.
    List(Option<String>),
    Set(#[serde(with = "field")] Vec<(String, Bytes)>),
    Delete(#[serde(deserialize_with = "field::batch")] Vec<String>),
    /// Adds to a value in decimal text. An absent key counts as 0.
    Increment {
        key: String,
        delta: i64,
    },
    /// Sets the key if its value is `expected`, where `None` means that the key is absent.
    CompareAndSwap {
        key: String,
        #[serde(with = "field")]
        expected: Option<Bytes>,
        #[serde(with = "field")]
        value: Bytes,
    },
    GetEntry(String),
    /// Sets a value with its attributes. An expiry that has passed deletes the key.
    SetEntry {
        key: String,
        entry: Entry,
    },
    /// Lists up to `limit` keys that begin with `prefix`, and sort after `cursor`.
    ListEntries {
        prefix: String,
        cursor: Option<String>,
        limit: u32,
    },
}

/// A value with its attributes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    #[serde(with = "field")]
    pub value: Bytes,
    pub attributes: Attributes,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The Unix time in seconds from which the key is absent.
    pub expires_at: Option<u64>,
    /// Text of up to [`MAX_METADATA_BYTES`], which listings return with the key.
    pub metadata: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// For `Set`, `SetEntry` and `Delete`.
    Done,
    /// For `Get`, in the order of its keys.
    Values(#[serde(with = "field")] Vec<Option<Bytes>>),
    /// Whether the key exists, or whether the swap took place.
    Flag(bool),
    Keys(KeyPage),
    /// The value after an increment.
    Counter(i64),
    Entry(Option<Entry>),
    Listing(Listing),
}

/// A page of a listing, in the order of the keys' bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    #[serde(deserialize_with = "field::batch")]
    pub keys: Vec<String>,
    /// The cursor for the next page; `None` on the last one.
    pub cursor: Option<String>,
}

/// As [`KeyPage`], with attributes. A page that is not the last may have fewer keys than its limit, or none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    #[serde(deserialize_with = "field::batch")]
    pub keys: Vec<(String, Attributes)>,
    /// The cursor for the next page; `None` on the last one.
    pub cursor: Option<String>,
}

impl Attributes {
    /// The size of the metadata.
    pub fn metadata_bytes(&self) -> usize {
        self.metadata.as_ref().map_or(0, String::len)
    }

    pub fn check(&self) -> Result<(), Error> {
        if let Some(time) = self.expires_at.filter(|time| *time > MAX_EXPIRY) {
            return Err(Error::Invalid(format!(
                "the expiry {time} is after the year 9999: give it as Unix time in seconds"
            )));
        }
        check_size("bytes of metadata", self.metadata_bytes(), MAX_METADATA_BYTES)
    }
}

impl Listing {
    /// The size of all keys and their metadata.
    pub fn text_bytes(&self) -> usize {
        self.keys.iter().map(|(key, attributes)| key.len() + attributes.metadata_bytes()).sum()
    }
}

impl Operation {
    /// Whether it sends or returns expiries, which a pod reads by its own clock.
    pub(crate) fn has_expiries(&self) -> bool {
        match self {
            Self::SetEntry { entry, .. } => entry.attributes.expires_at.is_some(),
            _ => matches!(self, Self::GetEntry(_) | Self::ListEntries { .. }),
        }
    }

    pub fn is_write(&self) -> bool {
        !matches!(
            self,
            Self::Get(_) | Self::Exists(_) | Self::List(_) | Self::GetEntry(_) | Self::ListEntries { .. }
        )
    }

    /// Checks all limits.
    pub fn check(&self) -> Result<(), Error> {
        let check_key = |key: &String| check_size("bytes in a key", key.len(), MAX_KEY_BYTES);
        let check_value = |value: &Bytes| check_size("bytes in a value", value.len(), MAX_VALUE_BYTES);
        match self {
            Self::Exists(key) | Self::GetEntry(key) | Self::Increment { key, .. } => check_key(key),
            Self::List(cursor) => cursor.iter().try_for_each(check_key),
            Self::Get(keys) | Self::Delete(keys) => {
                check_size("keys in a batch", keys.len(), MAX_BATCH_KEYS)?;
                keys.iter().try_for_each(check_key)
            }
            Self::Set(pairs) => {
                check_size("keys in a batch", pairs.len(), MAX_BATCH_KEYS)?;
                pairs.iter().try_for_each(|(key, value)| check_key(key).and(check_value(value)))?;
                let bytes = pairs.iter().map(|(_, value)| value.len()).sum();
                check_size("bytes in a batch", bytes, MAX_BATCH_BYTES)
            }
            Self::CompareAndSwap { key, expected, value } => {
                check_key(key)?;
                expected.iter().chain([value]).try_for_each(check_value)
            }
            Self::SetEntry { key, entry } => {
                check_key(key)?;
                check_value(&entry.value)?;
                entry.attributes.check()
            }
            Self::ListEntries { prefix, cursor, limit } => {
                if !(1..=MAX_BATCH_KEYS).contains(&(*limit as usize)) {
                    return Err(Error::Invalid(format!(
                        "the limit of a listing is {limit}: use 1 to {MAX_BATCH_KEYS}"
                    )));
                }
                cursor.iter().chain([prefix]).try_for_each(check_key)
            }
        }
    }
}

impl Request {
    /// A heartbeat, which needs no leader.
    pub const PING: Self = Self { store: String::new(), operation: Operation::List(None) };

    /// Adds the time of the client's clock, in Unix milliseconds, as `STORE@TIME`.
    ///
    /// A field or a variant would make servers of 03ab1f60 close the connection, and leave the outcome of all its writes
    /// unknown. Such a name they only reject.
    pub(crate) fn with_client_time(self, millis: u64) -> Self {
        Self { store: format!("{}@{millis}", self.store), ..self }
    }

    /// Removes the time of the client's clock from the store's name, and returns it in Unix milliseconds.
    pub fn take_client_time(&mut self) -> Option<u64> {
        let (store, time) = self.store.split_once('@')?;
        let (length, millis) = (store.len(), time.parse::<u64>().ok()?);
        self.store.truncate(length);
        Some(millis)
    }

    /// Checks the store's name and all limits.
    pub fn check(&self) -> Result<(), Error> {
        check_store_name(&self.store)?;
        self.operation.check()
    }
}

/// Checks that `name` matches `[A-Za-z0-9._-]{1,128}`.
pub fn check_store_name(name: &str) -> Result<(), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if (1..=MAX_STORE_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let shown: String = name.chars().take(MAX_STORE_NAME_BYTES).collect();
    Err(Error::Invalid(format!(
        "invalid store name {shown:?}: use 1 to {MAX_STORE_NAME_BYTES} letters, digits, '.', '_' and '-'"
    )))
}

fn check_size(unit: &str, size: usize, limit: usize) -> Result<(), Error> {
    if size > limit {
        return Err(Error::Invalid(format!("{size} {unit} exceed the key-value store's limit of {limit}")));
    }
    Ok(())
}
