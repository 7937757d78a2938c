//! WireGuard's keys: X25519, written in base64 as its own tools write them.

use std::fmt;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use x25519_dalek::StaticSecret;

/// A node's secret. It has neither `Debug` nor `Display`, so that it cannot get into a log by accident.
#[derive(Clone)]
pub struct PrivateKey(pub(super) StaticSecret);

/// The key that a node publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PublicKey(pub(super) [u8; 32]);

impl PrivateKey {
    pub fn generate() -> Self {
        Self(rand::random::<[u8; 32]>().into())
    }

    /// `None` if the text is no key.
    pub fn from_base64(text: &str) -> Option<Self> {
        decode(text).map(|bytes| Self(bytes.into()))
    }

    pub fn to_base64(&self) -> String {
        BASE64.encode(self.0.as_bytes())
    }

    pub fn public_key(&self) -> PublicKey {
        PublicKey(x25519_dalek::PublicKey::from(&self.0).to_bytes())
    }
}

impl PublicKey {
    /// `None` if the text is no key.
    pub fn from_base64(text: &str) -> Option<Self> {
        decode(text).map(Self)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&BASE64.encode(self.0))
    }
}

fn decode(text: &str) -> Option<[u8; 32]> {
    BASE64.decode(text.trim()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive_their_text_and_other_text_is_no_key() {
        let key = PrivateKey::generate();
        let read = PrivateKey::from_base64(&(key.to_base64() + "\n")).unwrap();
        assert_eq!(PublicKey::from_base64(&read.public_key().to_string()), Some(key.public_key()));
        for text in ["", "c2hvcnQ=", "not base64"] {
            assert_eq!(PublicKey::from_base64(text), None);
        }
    }
}
