//! Reads a directory of migrations.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context as _, ensure};
use naru_model::validation::names::config_map_key;
use naru_wasi_shim::MigrationError;
use walkdir::WalkDir;

/// The SQL of each migration by its name, as the data of a ConfigMap. Warns on stderr of files that it leaves out.
pub fn read(dir: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let entries = WalkDir::new(dir).min_depth(1).follow_links(true).sort_by_file_name().into_iter();
    let mut paths = Vec::new();
    let real_dir = dir.canonicalize().with_context(|| format!("cannot read {}", dir.display()))?;
    for entry in entries.filter_entry(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
        let entry = entry.with_context(|| format!("cannot read {}", dir.display()))?;
        // The files are uploaded, and a project may be somebody else's.
        let is_inside = entry.path().canonicalize()?.starts_with(&real_dir);
        ensure!(
            is_inside,
            "{} is a link that leaves the directory: copy the file instead",
            entry.path().display()
        );
        if !entry.file_type().is_dir() {
            paths.push(entry.path().strip_prefix(dir)?.to_string_lossy().into_owned());
        }
    }
    let read_file = |path: &str| {
        if path.contains('/') || is_sql(path) {
            fs::read_to_string(dir.join(path))
                .map_err(|error| MigrationError(format!("cannot read {path}: {error}")))
        } else {
            Ok(String::new())
        }
    };
    let migrations = naru_wasi_shim::read_migrations("", &paths, read_file)?;
    let mut files = BTreeMap::new();
    for migration in migrations {
        let name = migration.name;
        if is_sql(&name) {
            ensure!(
                config_map_key(&name).is_empty(),
                "cannot use {name} as a migration: a name may have letters, digits, '-', '_' and '.'"
            );
            files.insert(name, migration.sql);
        } else {
            // goose and Flyway also have migrations in programming languages.
            let has_version = name.trim_start_matches('V').starts_with(|first: char| first.is_ascii_digit());
            ensure!(!has_version, "cannot use {name} as a migration: only .sql files can be applied");
            eprintln!("naru: warning: the migrations leave out {name}, which is not a .sql file");
        }
    }
    ensure!(!files.is_empty(), "{} has no .sql file to apply", dir.display());
    Ok(files)
}

fn is_sql(name: &str) -> bool {
    Path::new(name).extension().is_some_and(|extension| extension.eq_ignore_ascii_case("sql"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_file_outside_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("1_a.sql")).unwrap();
        assert!(read(dir.path()).unwrap_err().to_string().contains("leaves the directory"));
    }

    #[test]
    fn a_migration_in_another_language_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["1_a.sql", "embed.go", ".gitkeep"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(read(dir.path()).unwrap().into_keys().collect::<Vec<_>>(), ["1_a.sql"]);
        fs::write(dir.path().join("2_b.go"), "").unwrap();
        assert!(read(dir.path()).unwrap_err().to_string().contains("2_b.go"));
    }
}
