//! The expiry and the metadata of a value.
//!
//! They are a header inside the stored value. So they count towards quotas, and are encrypted and copied with it.
//! **Invariant:** no result of the state machine depends on the header.
//!
//! The header is [`MARKER`], a byte of flags, the expiry (64 bits), the length of the metadata (16 bits) and the metadata.
//! Numbers are little-endian. A value without attributes has no header, unless it begins with the marker itself.

use bytes::Buf as _;

/// Random bytes, so that hardly any value without attributes needs a header.
const MARKER: &[u8] = b"\xff\x6b\xd2\x1e\x93\x40\xa7\x5c\x08\xe9\x37\xb4\x7d\xc1\x2a\x86";
const HAS_EXPIRY: u8 = 1;
const HAS_METADATA: u8 = 2;
/// The size limit of metadata. Writers must check it.
const MAX_METADATA_BYTES: usize = 1 << 10;

/// The attributes of a value. The store only keeps them: its readers must hide a value that has expired.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ValueAttributes<'a> {
    /// Unix time in seconds.
    pub expires_at: Option<u64>,
    /// Up to 1 KiB.
    pub metadata: Option<&'a str>,
}

impl<'a> ValueAttributes<'a> {
    /// The bytes that go in front of `value`.
    pub(crate) fn header(self, value: &[u8]) -> Vec<u8> {
        if self == Self::default() && !value.starts_with(MARKER) {
            return Vec::new();
        }
        let metadata = self.metadata.unwrap_or_default();
        let mut header = MARKER.to_vec();
        header.push(self.expires_at.map_or(0, |_| HAS_EXPIRY) | self.metadata.map_or(0, |_| HAS_METADATA));
        header.extend_from_slice(&self.expires_at.unwrap_or_default().to_le_bytes());
        header.extend_from_slice(&(metadata.len() as u16).to_le_bytes());
        header.extend_from_slice(metadata.as_bytes());
        header
    }

    /// The attributes and the value. `None` if `bytes` have no valid header, and so are the value.
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut rest = bytes.strip_prefix(MARKER)?;
        let (flags, expires_at) = (rest.try_get_u8().ok()?, rest.try_get_u64_le().ok()?);
        let length = usize::from(rest.try_get_u16_le().ok()?);
        let (metadata, value) = rest.split_at_checked(length).filter(|_| length <= MAX_METADATA_BYTES)?;
        let attributes = Self {
            expires_at: (flags & HAS_EXPIRY != 0).then_some(expires_at),
            metadata: (flags & HAS_METADATA != 0).then_some(str::from_utf8(metadata).ok()?),
        };
        Some((attributes, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Key, Op, Precondition, Quota, Store, VALUES, ValueWrite};

    async fn write(store: &Store, name: &str, change: Change) {
        let op = Op { key: Key::new(VALUES, "uid", name), precondition: Precondition::Any, change };
        store.transact(vec![op]).await.unwrap();
    }

    fn set(value: &[u8], expires_at: Option<u64>, metadata: Option<&str>) -> Change {
        let quota = Quota { namespace_bytes: u64::MAX, total_bytes: u64::MAX };
        Change::Value(ValueWrite::set_with(value, ValueAttributes { expires_at, metadata }, quota))
    }

    #[tokio::test]
    async fn no_value_is_mistaken_for_a_header() {
        let store = Store::in_memory();
        let header = ValueAttributes { expires_at: Some(1), metadata: None }.header(b"");
        let values: [&[u8]; 4] = [b"", b"value", MARKER, &header];
        for value in values {
            for (expires_at, metadata) in
                [(None, None), (Some(0), None), (None, Some("")), (Some(7), Some("é"))]
            {
                write(&store, "key", set(value, expires_at, metadata)).await;
                let entry = store.snapshot().get(&Key::new(VALUES, "uid", "key")).unwrap();
                assert_eq!(entry.value().to_vec(), value);
                assert_eq!(entry.attributes(), ValueAttributes { expires_at, metadata });
            }
        }
    }

    #[tokio::test]
    async fn values_that_expire_are_ordered_by_their_latest_expiry() {
        let store = Store::in_memory();
        for (name, expires_at) in [("a", 5), ("a", 30), ("b", 20), ("b", 20), ("cleared", 1), ("deleted", 2)]
        {
            write(&store, name, set(b"", Some(expires_at), None)).await;
        }
        write(&store, "cleared", set(b"", None, Some("metadata"))).await;
        write(&store, "deleted", Change::Delete).await;
        let view = store.snapshot();
        let expiring: Vec<_> = view.expiring_values().map(|(time, key)| (time, key.name())).collect();
        assert_eq!(expiring, [(20, "b"), (30, "a")]);
    }
}
