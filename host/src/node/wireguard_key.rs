//! The file with a node's private key for WireGuard.
//!
//! It has no copy, because other nodes follow a new key by themselves.

use std::{fs, path::Path};

use naru_files::durable::{self, Flush};
use naru_host_network::PrivateKey;

const FILE: &str = "wireguard.key";

/// Reads the key of the node in `dir`, or makes one if it is missing or damaged.
pub fn open(dir: &Path) -> PrivateKey {
    let path = dir.join(FILE);
    if let Some(key) = fs::read_to_string(&path).ok().and_then(|text| PrivateKey::from_base64(&text)) {
        return key;
    }
    let key = PrivateKey::generate();
    // A node must start on a full disk, too.
    if let Err(error) = durable::replace(&path, key.to_base64() + "\n", 0o600, Flush::ToDisk) {
        tracing::warn!(path = %path.display(), %error, "the node makes another WireGuard key at its next start");
    }
    key
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_key_is_private_and_lasts_until_it_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (path, first) = (dir.path().join(FILE), open(dir.path()).public_key());
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(open(dir.path()).public_key(), first);
        fs::write(&path, "damaged").unwrap();
        let second = open(dir.path()).public_key();
        assert_ne!(second, first);
        assert_eq!(open(dir.path()).public_key(), second);
    }
}
