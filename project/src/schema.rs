//! Finds the signs that a project's database would lack its tables or its rows. This file has the SQL files of a project whose
//! code needs a database, but which configures no migrations.
//!
//! **Invariant:** such a file is applied only to a database without tables, or to one that has its tables from the same
//! schema, since it may drop or empty them.

mod django;
mod nested; // The schemas in the subdirectories of a Worker or a Spin application.
mod python;
mod shipped; // SQLite files among the project's.
mod worker; // Tables that nothing creates.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
};

use naru_application::DATA_STORE_ANNOTATIONS;
use walkdir::WalkDir;

use crate::{
    advice::sql::creates_table,
    checks::is_sql,
    manifest::{declared::DEFAULT_DATABASE, naru_toml::ProjectFile},
    plan::Plan,
    shell::{path_argument, shell_word},
};
pub use django::DjangoSetup;

const MIGRATIONS_DIR: &str = "migrations";
/// The most files that a message names.
const MAX_NAMED: usize = 5;

/// SQL files that no setting applies. It is displayed as their names, such as `schema.sql, seed.sql`.
#[derive(Debug)]
pub struct UnappliedSchema {
    /// The labels of the databases that the manifest declares. Never empty.
    pub databases: BTreeSet<String>,
    /// Whether its code opens a file by name, which may be on a volume and not in the data store.
    pub may_use_volume: bool,
    /// Whether a patch gives it another application's databases.
    is_shared: bool,
    dir: PathBuf,
    /// Relative to `dir`, the likeliest schema first. Never empty.
    files: Vec<PathBuf>,
}

impl UnappliedSchema {
    /// `None` without `databases`, or without a `.sql` file in `dir`, in its directory `migrations` or among `others`.
    pub(crate) fn find(
        dir: &Path,
        databases: BTreeSet<String>,
        file: Option<&ProjectFile>,
        mut others: Vec<PathBuf>,
    ) -> Option<Self> {
        databases.first()?;
        let mut at_top = sql_files(dir, 1);
        others.retain(|other| !other.starts_with(dir.join(MIGRATIONS_DIR)));
        at_top.append(&mut others);
        at_top.sort_by_cached_key(|file| !creates_table(file));
        // Prisma has a directory for each migration.
        let files = sql_files(&dir.join(MIGRATIONS_DIR), 2).into_iter().chain(at_top);
        let files: Vec<_> = files.filter_map(|file| file.strip_prefix(dir).ok().map(PathBuf::from)).collect();
        let [sqlite, ..] = DATA_STORE_ANNOTATIONS;
        let metadata = file.and_then(|file| file.pod_template_patch.as_ref()?.get("metadata"));
        let is_shared = metadata.is_some_and(|metadata| !metadata["annotations"][sqlite].is_null());
        (!files.is_empty()).then(|| Self {
            databases,
            may_use_volume: false,
            is_shared,
            dir: dir.to_owned(),
            files,
        })
    }

    /// A directory of migrations, or a single file, if nothing else creates tables in the only database.
    pub(crate) fn only_schema(&self) -> Option<PathBuf> {
        let schemas = self.schemas();
        schemas.first().filter(|_| schemas.len() == 1).cloned()
    }

    /// The directories of migrations and the single files, as far as they create tables. None unless it has only its own
    /// default database.
    pub(crate) fn schemas(&self) -> Vec<PathBuf> {
        if self.is_shared || !self.databases.iter().eq([DEFAULT_DATABASE]) {
            return Vec::new();
        }
        let creators = self.files.iter().filter(|file| creates_table(&self.dir.join(file)));
        let mut schemas: Vec<_> =
            creators.map(|file| self.dir.join(migrations_dir(file).unwrap_or(file))).collect();
        schemas.dedup();
        schemas
    }

    pub fn creates_tables(&self) -> bool {
        self.files.iter().any(|file| creates_table(&self.dir.join(file)))
    }

    /// The first file in the directory `migrations`, if the migrations with these `names` are a single file outside it.
    pub fn left_out<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> Option<&Path> {
        let names: Vec<_> = names.into_iter().collect();
        let [name] = names[..] else { return None };
        let is_single =
            self.files.iter().any(|file| !file.starts_with(MIGRATIONS_DIR) && file.ends_with(name));
        self.files
            .first()
            .map(PathBuf::as_path)
            .filter(|first| is_single && first.starts_with(MIGRATIONS_DIR))
    }

    /// The advice to apply the files. `db_flags` name the application for `naru db`, such as `--app shop`.
    pub fn remedy(&self, db_flags: &str) -> String {
        let first = self.files[0].as_path();
        if let Some(label) = self.databases.first().filter(|_| !self.databases.contains(DEFAULT_DATABASE)) {
            return format!(
                "apply SQL with `naru db sql {db_flags} --database {} < {}`",
                shell_word(label),
                self.argument(first)
            );
        }
        let dir = migrations_dir(first);
        let path = dir.unwrap_or(first);
        format!(
            "give `--migrations {}`, or put `migrations = {:?}` into naru.toml{}",
            self.argument(path),
            path.to_string_lossy(),
            if dir.is_none() && self.files.len() > 1 {
                " (for several files, name a directory with them)"
            } else {
                ""
            }
        )
    }

    fn argument(&self, path: &Path) -> String {
        path_argument(&self.dir.join(path))
    }
}

impl Plan {
    /// One of its files, as an argument of a command in the current directory.
    pub fn argument(&self, file: &str) -> String {
        path_argument(&self.dir.join(file))
    }
}

impl fmt::Display for UnappliedSchema {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.files.iter().take(MAX_NAMED).map(|file| file.to_string_lossy()).collect();
        write!(formatter, "{}{}", names.join(", "), if self.files.len() > MAX_NAMED { ", …" } else { "" })
    }
}

/// The directory of migrations to which `file` belongs: `migrations`, or any subdirectory with numbered files, as in
/// `drizzle/0000_start.sql` and `prisma/migrations/1_start/migration.sql`. Both paths are relative to the project.
fn migrations_dir(file: &Path) -> Option<&Path> {
    if file.starts_with(MIGRATIONS_DIR) {
        return Some(Path::new(MIGRATIONS_DIR));
    }
    let migration = if file.ends_with("migration.sql") { file.parent()? } else { file };
    let name = migration.file_name()?.to_str()?;
    let is_numbered = name.trim_start_matches('V').starts_with(|first: char| first.is_ascii_digit());
    migration.parent().filter(|dir| is_numbered && !dir.as_os_str().is_empty())
}

fn sql_files(dir: &Path, depth: usize) -> Vec<PathBuf> {
    let entries = WalkDir::new(dir).max_depth(depth).sort_by_file_name().into_iter().flatten();
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    visible.map(walkdir::DirEntry::into_path).filter(|path| is_sql(path) && path.is_file()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_schema_is_the_only_one_if_nothing_else_creates_tables() {
        for (creators, labels, expected) in [
            ("schema.sql", "default", Some("schema.sql")),
            ("migrations/1.sql migrations/2.sql", "default", Some("migrations")),
            ("schema.sql postgres.sql", "default", None),
            ("schema.sql migrations/1.sql", "default", None),
            ("schema.sql", "default other", None),
            ("schema.sql", "other", None),
            ("", "default", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("migrations")).unwrap();
            fs::write(dir.path().join("clear.sql"), "DELETE FROM t").unwrap();
            for name in creators.split_whitespace() {
                fs::write(dir.path().join(name), "create\n  table t (a)").unwrap();
            }
            let schema = UnappliedSchema::find(
                dir.path(),
                labels.split(' ').map(String::from).collect(),
                None,
                Vec::new(),
            )
            .unwrap();
            assert_eq!(
                schema.only_schema(),
                expected.map(|name| dir.path().join(name)),
                "{creators}: {labels}"
            );
        }
    }
}
