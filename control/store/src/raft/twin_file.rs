//! Small files that no other member can replace. Each exists twice with a checksum, and either copy repairs the other.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use naru_files::durable::{self, Flush};

use super::segments::is_damage;
use crate::StoreError;

/// The length of the checksum's line, which comes first.
const HEADER_BYTES: usize = 9;

pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    copies(path).iter().try_for_each(|copy| write_copy(copy, content))
}

/// `None` if neither copy exists. The first one counts, as it is written first.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    let copies = copies(path);
    let found = copies.each_ref().map(|copy| read_copy(copy));
    let Some(content) = found.iter().flatten().next() else {
        let mut errors = found.iter().filter_map(|found| found.as_ref().err());
        let Some(error) = errors.find(|error| error.kind() != ErrorKind::NotFound) else { return Ok(None) };
        let advice = if is_damage(error) { "; let this host join again, or restore a backup" } else { "" };
        return Err(StoreError::Unusable(format!(
            "cannot read {} or its copy: {error}{advice}",
            path.display()
        )));
    };
    for (copy, found) in copies.iter().zip(&found) {
        if found.as_ref().ok() != Some(content) {
            let is_repaired = write_copy(copy, content).is_ok();
            tracing::warn!(path = %copy.display(), is_repaired, "a file is damaged or missing; using its copy");
        }
    }
    Ok(Some(content.clone()))
}

fn copies(path: &Path) -> [PathBuf; 2] {
    [path.into(), path.with_added_extension("copy")]
}

fn encode(content: &[u8]) -> Vec<u8> {
    [format!("{:08x}\n", crc32fast::hash(content)).as_bytes(), content].concat()
}

pub fn write_copy(path: &Path, content: &[u8]) -> io::Result<()> {
    durable::replace(path, encode(content), 0o644, Flush::ToDisk)
}

pub fn read_copy(path: &Path) -> io::Result<Vec<u8>> {
    let stored = fs::read(path)?;
    let content = stored.get(HEADER_BYTES..).filter(|content| encode(content) == stored);
    content.map(Vec::from).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "it is corrupted"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_copy_repairs_the_other_and_two_damaged_ones_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("member");
        assert_eq!(read(&path).unwrap(), None);
        write(&path, b"42").unwrap();
        let sound = fs::read(&path).unwrap();
        let flipped = [&sound[..HEADER_BYTES], b"43"].concat();
        for copy in copies(&path) {
            for damaged in [Some(&flipped[..]), Some(&sound[..=HEADER_BYTES]), Some(&[]), None] {
                damaged.map_or_else(|| fs::remove_file(&copy), |bytes| fs::write(&copy, bytes)).unwrap();
                assert_eq!(read(&path).unwrap().unwrap(), b"42");
                assert_eq!(fs::read(&copy).unwrap(), sound);
            }
        }
        fs::remove_file(&path).unwrap();
        fs::write(&copies(&path)[1], flipped).unwrap();
        assert!(read(&path).is_err());
    }
}
