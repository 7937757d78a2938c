//! Paths of another file system, which cannot be looked up here.

use std::path::{Component, Path, PathBuf};

/// Resolves each `..` by the names alone. One above the root is dropped.
#[must_use]
pub fn normalized(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain
}
