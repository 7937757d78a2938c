//! Tells whether a tool that does not always run a project's code may do so. In doubt, it may.

use std::path::Path;

use walkdir::{DirEntry, WalkDir};

use crate::tree::{Tree, read_lossy};

/// The instructions of a Dockerfile that run nothing during its build.
const PASSIVE: [&str; 12] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "LABEL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// Each line counts by itself, since a comment such as `# escape=` can change how lines are joined.
pub fn in_dockerfile(text: &str) -> bool {
    text.lines().any(|line| match line.split_whitespace().next() {
        Some(word) if word.starts_with('#') => line.contains('='),
        Some(word) => !PASSIVE.iter().any(|name| name.eq_ignore_ascii_case(word)),
        None => false,
    })
}

/// Whether pip could build a package of the project with the project's own code.
pub fn in_python_packages(tree: &Tree) -> bool {
    // A requirement can name a hidden directory, which `Tree::files` leaves out.
    let is_installed = |dir: &Path| dir.ends_with(".naru/build") || dir.join("pyvenv.cfg").exists();
    let entries =
        WalkDir::new(tree.dir()).min_depth(1).into_iter().filter_entry(|entry| !is_installed(entry.path()));
    entries.flatten().map(DirEntry::into_path).any(|path| {
        path.ends_with("setup.py")
            || path.ends_with("setup.cfg")
            || (path.ends_with("pyproject.toml") && read_lossy(&path).contains("build-system"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_dockerfile_of_passive_instructions_runs_nothing() {
        assert!(!in_dockerfile("# A site\n\nfrom nginx\nCOPY . /srv"));
        for text in [
            "FROM a\nrun make",
            "FROM a\n# note \\\nRUN make",
            "FROM a\nRU\\\nN make",
            "# syntax=own\nFROM a",
        ] {
            assert!(in_dockerfile(text), "{text}");
        }
    }

    #[test]
    fn pip_runs_code_only_of_a_project_that_can_be_built() {
        for (name, text, expected) in [
            ("pyproject.toml", "project.name = 'shop'", false),
            ("pyproject.toml", "[build-system]", true),
            (".lib/setup.py", "", true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::create_dir(dir.path().join(".lib")).unwrap();
            std::fs::write(dir.path().join(name), text).unwrap();
            assert_eq!(in_python_packages(&Tree::new(dir.path())), expected, "{name}: {text}");
        }
    }
}
