//! Encryption for the data store, under the configuration of [`VALUES`].
//!
//! Its values may be any bytes, so the caller records which ones are encrypted. They are read from disk all the time, so they
//! need the old keys until they are rewritten.

use std::sync::Arc;

use super::{DecryptionError, Encryptor, cipher::Provider, config::Keyring};
use crate::{Key, VALUES};

/// The plain text of a sample.
const SAMPLE: &[u8] = b"sample";

/// The provider that writes values at one moment.
pub struct ValueCipher(Option<Arc<Keyring>>);

impl ValueCipher {
    /// Identifies the provider and its key.
    pub fn name(&self) -> &str {
        self.0.as_ref().and_then(|keyring| keyring.writer(VALUES)).unwrap_or("identity")
    }

    pub fn encrypts(&self) -> bool {
        self.provider().is_some()
    }

    /// Encrypts a value for its `key`; `None` if values are not encrypted.
    pub fn encrypt(&self, key: impl FnOnce() -> Key, plain: &[u8]) -> Option<Vec<u8>> {
        Some(self.provider()?.encrypt(key().as_str(), plain).into_owned())
    }

    /// Bytes with which [`Encryptor::check_sample`] tests for this provider and key.
    pub fn sample(&self) -> Vec<u8> {
        self.encrypt(sample_key, SAMPLE).unwrap_or_else(|| SAMPLE.to_vec())
    }

    fn provider(&self) -> Option<&Provider> {
        self.0.as_ref()?.providers(VALUES)?.next().filter(|provider| !provider.is_identity())
    }
}

impl Encryptor {
    pub(crate) fn value_cipher(&self) -> ValueCipher {
        ValueCipher(self.file.as_ref().map(|file| file.keyring.load_full()))
    }

    /// Decrypts the result of [`ValueCipher::encrypt`], with any key that this process has had.
    pub(crate) fn decrypt_value(&self, key: &Key, stored: &[u8]) -> Result<Vec<u8>, DecryptionError> {
        let error = match self.decrypt(key, stored) {
            Ok(Some(plain)) => return Ok(plain),
            Ok(None) => DecryptionError(format!("{} is damaged", key.as_str())),
            Err(error) => error,
        };
        self.decrypt_with_retired(key, stored).ok_or(error)
    }

    /// Checks that values which were written like `sample` can be read.
    pub(crate) fn check_sample(&self, sample: &[u8]) -> Result<(), DecryptionError> {
        let key = sample_key();
        if sample != SAMPLE {
            return self.decrypt_value(&key, sample).map(drop);
        }
        // A configuration without `identity` is refused at the start only.
        let was_reloaded = self.file.as_ref().is_some_and(|file| !file.retired.lock().is_empty());
        if was_reloaded { Ok(()) } else { self.decrypt(&key, sample).map(drop) }
    }

    fn decrypt_with_retired(&self, key: &Key, stored: &[u8]) -> Option<Vec<u8>> {
        let retired = self.file.as_ref()?.retired.lock().clone();
        let mut providers = retired.iter().filter_map(|keyring| keyring.providers(VALUES)).flatten();
        providers.find_map(|provider| provider.open(key.as_str(), stored))
    }
}

fn sample_key() -> Key {
    Key::new(VALUES, "data", "*")
}
