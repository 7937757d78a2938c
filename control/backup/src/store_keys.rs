//! Keeps the snapshots in a data directory as private as the store beside them, with the keys for encryption at rest.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufReader, BufWriter, Read as _, Write},
    path::Path,
};

use naru_files::durable::{self, Flush};
use naru_store::{EncryptionConfigError, Encryptor};

use crate::{
    SnapshotKey,
    encryption::{MAGIC, key_id},
};

/// The snapshot keys that are derived from an encryption configuration. The default has none, and encrypts nothing.
#[derive(Debug, Default, Clone)]
pub struct StoreKeys {
    /// The key for new snapshots.
    current: Option<SnapshotKey>,
    /// By their ids.
    known: BTreeMap<String, SnapshotKey>,
}

/// Why the key of a snapshot cannot be found.
#[derive(Debug, thiserror::Error)]
pub enum FindKeyError {
    #[error(
        "it is encrypted with a key that the encryption configuration lacks: add the key that the cluster had then"
    )]
    Unknown,
    #[error(transparent)]
    Unreadable(#[from] io::Error),
}

impl StoreKeys {
    /// Reads the configuration. Keys that have left it stay known, so that their snapshots can still get the new one.
    pub fn load(&mut self, config: &Path) -> Result<(), EncryptionConfigError> {
        let secrets = Encryptor::open(config)?.backup_secrets();
        self.current = secrets.current.map(SnapshotKey);
        self.known.extend(secrets.all.into_iter().map(SnapshotKey).map(|key| (key.id(), key)));
        Ok(())
    }

    /// The key of the file `snapshot`; `None` if that is plain.
    pub fn find(&self, snapshot: &Path) -> Result<Option<&SnapshotKey>, FindKeyError> {
        let id = key_id(File::open(snapshot)?)?;
        id.map(|id| self.known.get(&id).ok_or(FindKeyError::Unknown)).transpose()
    }

    /// Creates or replaces the file `snapshot` with the output of `write`, by way of `draft`.
    pub fn save(
        &self,
        draft: &Path,
        snapshot: &Path,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        durable::replace_via(draft, snapshot, 0o600, Flush::ToDisk, |file| {
            let mut to = BufWriter::new(file);
            let Some(key) = &self.current else { return write(&mut to).and_then(|()| to.flush()) };
            let mut encrypted = key.encrypt(to)?;
            write(&mut encrypted)?;
            encrypted.finish()
        })
    }

    /// Gives the file `snapshot` the current key, unless it has that.
    pub fn reencrypt(&self, draft: &Path, snapshot: &Path) -> Result<(), FindKeyError> {
        let key = self.find(snapshot)?;
        if key.map(SnapshotKey::id) == self.current.as_ref().map(SnapshotKey::id) {
            return Ok(());
        }
        let mut stored = BufReader::new(File::open(snapshot)?);
        Ok(self.save(draft, snapshot, |to| {
            let Some(key) = key else { return io::copy(&mut stored, to).map(drop) };
            stored.read_exact(&mut [0; MAGIC.len()])?;
            io::copy(&mut key.decrypt(stored)?, to).map(drop)
        })?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};

    use super::*;

    #[test]
    fn a_snapshot_follows_the_keys_of_the_store() {
        let dir = tempfile::tempdir().unwrap();
        let [config, draft, snapshot] = ["keys.yaml", "draft", "snapshot"].map(|name| dir.path().join(name));
        let load = |keys: &mut StoreKeys, providers: &[&str]| {
            let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration";
            let rule = format!("{{resources: [secrets], providers: [{}]}}", providers.join(", "));
            fs::write(&config, format!("{head}\nresources: [{rule}]")).unwrap();
            keys.load(&config).unwrap();
        };
        let [old, new] = [1, 2].map(|fill| {
            format!("{{aesgcm: {{keys: [{{name: key{fill}, secret: '{}'}}]}}}}", BASE64.encode([fill; 32]))
        });
        let is_plain = || fs::read(&snapshot).unwrap().windows(8).any(|part| part == b"password");

        let keys = &mut StoreKeys::default();
        keys.save(&draft, &snapshot, |to| to.write_all(b"password")).unwrap();
        assert!(is_plain());
        for providers in [[old.as_str(), "{identity: {}}"].as_slice(), &[new.as_str()]] {
            load(keys, providers);
            keys.reencrypt(&draft, &snapshot).unwrap();
            assert!(!is_plain());
        }

        let restarted = &mut StoreKeys::default();
        load(restarted, &[&old]);
        assert!(matches!(restarted.reencrypt(&draft, &snapshot), Err(FindKeyError::Unknown)));
        load(restarted, &["{identity: {}}", &new]);
        restarted.reencrypt(&draft, &snapshot).unwrap();
        assert_eq!(fs::read(&snapshot).unwrap(), b"password");
    }
}
