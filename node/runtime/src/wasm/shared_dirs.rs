//! Chooses the top-level directories of an image that its containers share, read-only, instead of copying them.
//!
//! An interpreter's libraries or a site have thousands of files, which would otherwise be written for each pod.

use std::collections::BTreeSet;

use naru_oci_fallback::{FileEntry, FileTree};

/// The most shared directories of a container. Each is a mount, which adds to the cost of an instance and of waking.
const MAX_SHARED: usize = 8;
/// The directories in which the runtime puts files, or programs expect to write.
const ALWAYS_OWN: [&str; 4] = ["app", "etc", "tmp", "var"];

/// The names of the shared directories. None has one of the normalized paths `own`, which are written to or mounted over.
pub(super) fn choose(tree: &FileTree, own: impl Iterator<Item = String>) -> BTreeSet<&str> {
    let mut shared: BTreeSet<_> =
        tree.entries().filter_map(|(path, _)| Some(path.split_once('/')?.0)).collect();
    // The kernel does not follow a link out of its mount.
    let links = tree.entries().filter(|(_, entry)| matches!(entry, FileEntry::Symlink(_)));
    for name in links.map(|(path, _)| top(path)).chain(ALWAYS_OWN) {
        shared.remove(name);
    }
    for path in own {
        shared.remove(top(&path));
    }
    shared.into_iter().take(MAX_SHARED).collect()
}

fn top(path: &str) -> &str {
    path.split('/').find(|name| !name.is_empty()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_shared_unless_it_is_written_to_or_has_a_link() {
        let mut tree = FileTree::default();
        for path in [
            "app/main.py",
            "home/main.py",
            "etc/motd",
            "file",
            "lib/a/b.py",
            "opt/tool",
            "srv/assets/index.html",
        ] {
            tree.insert(path, FileEntry::File(String::new())).unwrap();
        }
        tree.insert("empty", FileEntry::Dir).unwrap();
        tree.insert("opt/link", FileEntry::Symlink("/file".into())).unwrap();
        let own = || ["/", "/home/data", "/library"].map(str::to_owned).into_iter();
        assert_eq!(choose(&tree, own()), BTreeSet::from(["lib", "srv"]));

        for number in 0..100 {
            tree.insert(&format!("{number}/file"), FileEntry::File(String::new())).unwrap();
        }
        assert_eq!(choose(&tree, own()).len(), MAX_SHARED);
    }
}
