//! Finds the logs and caches that a server creates among its files. Those are read-only, so its image must have them already.

use std::{
    collections::BTreeSet,
    path::{Component, Path, PathBuf},
    sync::LazyLock,
};

use regex::Regex;

use super::code::Code;
use crate::tree::has_extension;

/// The directories whose files need not last. `naru_python/volumes.py` has the same list.
const SCRATCH_DIRS: [&str; 9] =
    [".cache", ".next", "__pycache__", "cache", "log", "logs", "node_modules", "temp", "tmp"];
/// Libraries write there without a sign in the project's code.
const USUAL_DIR: &str = ".cache";

/// Whether `path` is a log, or is or is in a directory for logs, caches or temporary files.
pub fn is_scratch(path: &Path) -> bool {
    is_log(path) || path.iter().any(|name| SCRATCH_DIRS.iter().any(|dir| name == *dir))
}

pub fn is_log(path: &Path) -> bool {
    has_extension(path, &["log"])
}

/// The logs and the topmost scratch directories that `code` may name, relative to the project. A name may be relative to the
/// project or to its source file, so both are listed.
pub fn find(code: &Code) -> BTreeSet<PathBuf> {
    static PATH: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"["`}]([\w./-]*(?:\.log|cache|logs?|te?mp))["`/]"#).expect("the pattern is valid")
    });
    let mut paths = BTreeSet::from([PathBuf::from(USUAL_DIR)]);
    for (file, text) in code.files() {
        for (_, [name]) in PATH.captures_iter(text).map(|found| found.extract()) {
            let bases = [Path::new(""), Path::new(file).parent().unwrap_or(Path::new(""))];
            paths.extend(
                bases
                    .into_iter()
                    .filter_map(|base| topmost_scratch(&base.join(name.trim_start_matches('/')))),
            );
        }
    }
    paths
}

/// `None` if the relative `path` is no scratch path, or leaves the project.
fn topmost_scratch(path: &Path) -> Option<PathBuf> {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => plain.push(name),
            Component::ParentDir if !plain.pop() => return None,
            _ => {}
        }
    }
    plain.ancestors().filter(|above| is_scratch(above)).last().map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::tree::Tree;

    #[test]
    fn logs_and_their_directories_are_found_beside_the_project_and_the_source_file() {
        for (code, expected) in [
            ("new File({ filename: 'error.log' })", &[".cache", "error.log", "src/error.log"][..]),
            ("path.join(__dirname, '../logs/all.log')", &[".cache", "logs"]),
            ("open(`${root}/tmp/${id}`)", &[".cache", "src/tmp", "tmp"]),
            ("console.log('catalog', 'blog/a.txt')", &[".cache"]),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("src")).unwrap();
            fs::write(dir.path().join("src/main.js"), code).unwrap();
            let found = find(&Code::of_tree(&Tree::new(dir.path())).unwrap());
            assert_eq!(
                found.iter().map(|path| path.to_str().unwrap()).collect::<Vec<_>>(),
                expected,
                "{code}"
            );
        }
    }
}
