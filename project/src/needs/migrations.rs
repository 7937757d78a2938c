//! Reads a directory of migrations, or one file.

use std::{collections::BTreeMap, path::Path};

use anyhow::{Context as _, ensure};
use naru_model::validation::names::config_map_key;
use naru_wasi_shim::{DRIZZLE_JOURNAL, MigrationError};
use walkdir::WalkDir;

use crate::{checks::is_sql, plan::Plan, schema::UnappliedSchema, tree::read_text};

/// The manifests that declare databases. The SQL files beside one have no order, and may not all be migrations.
const MANIFESTS: [&str; 4] = ["spin.toml", "wrangler.json", "wrangler.jsonc", "wrangler.toml"];

impl UnappliedSchema {
    /// The project's only schema, as migrations. `None` if it has several, or one that `--migrations` would refuse.
    pub fn only_migrations(&self) -> Option<BTreeMap<String, String>> {
        read(&self.only_schema()?, None).ok()
    }

    /// Each of the project's schemas, as migrations, apart from those that `--migrations` would refuse.
    pub fn candidate_migrations(&self) -> Vec<BTreeMap<String, String>> {
        self.schemas().iter().filter_map(|path| read(path, None).ok()).collect()
    }

    /// The migrations that have all of the `deployed` ones, and perhaps more. `None` if those have come from elsewhere.
    ///
    /// An edited file keeps its name, so the database refuses it. A file of the only schema may have been renamed, as when
    /// `schema.sql` becomes `migrations/1_schema.sql`: the database knows it by its content.
    pub fn continued_migrations(
        &self,
        deployed: &BTreeMap<String, String>,
    ) -> Option<BTreeMap<String, String>> {
        let schemas = self.schemas();
        let continues = |files: &BTreeMap<String, String>| {
            let is_renamed = |sql: &String| schemas.len() == 1 && files.values().any(|own| own == sql);
            !deployed.is_empty()
                && deployed.iter().all(|(name, sql)| files.contains_key(name) || is_renamed(sql))
        };
        schemas.iter().filter_map(|path| read(path, None).ok()).find(continues)
    }
}

/// The SQL of each migration by its name, as the data of a ConfigMap. Warns on stderr of files that it leaves out.
/// `project` is the one whose settings name `path`, if any.
pub fn read(path: &Path, project: Option<&Plan>) -> anyhow::Result<BTreeMap<String, String>> {
    let files = match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.is_file() => {
            ensure!(is_sql(path), "{} is neither a directory nor a .sql file", path.display());
            check_inside(path, &dir.join(".").canonicalize()?)?;
            read_files(dir, &[name.to_string_lossy().into_owned()])?
        }
        _ => {
            let mut paths = list(path)?;
            // wrangler applies the SQL files, whichever tool has written them.
            if project.is_some_and(has_wrangler_file) {
                paths.retain(|path| path != DRIZZLE_JOURNAL);
            }
            read_files(path, &paths)?
        }
    };
    let remedy = if path.join(DRIZZLE_JOURNAL).is_file() {
        "restore those that its meta/_journal.json lists, or delete its directory `meta` and run `drizzle-kit generate`, which was \
         `generate:sqlite` before version 0.21"
    } else {
        "add the migrations, or name their directory"
    };
    ensure!(!files.is_empty(), "{} has no .sql file to apply: {remedy}", path.display());
    Ok(files)
}

fn has_wrangler_file(project: &Plan) -> bool {
    project.manifest().file_stem().is_some_and(|stem| stem == "wrangler")
}

/// The files are uploaded, and a project may be somebody else's.
fn check_inside(path: &Path, real_dir: &Path) -> anyhow::Result<()> {
    ensure!(
        path.canonicalize()?.starts_with(real_dir),
        "{} is a link that leaves the directory: copy the file instead",
        path.display()
    );
    Ok(())
}

/// The files in `dir` and below it, relative to it, without hidden ones.
fn list(dir: &Path) -> anyhow::Result<Vec<String>> {
    ensure!(
        !MANIFESTS.iter().any(|name| dir.join(name).is_file()),
        "{} is a whole project: name its .sql file, or a directory with only migrations",
        dir.display()
    );
    let entries = WalkDir::new(dir).min_depth(1).follow_links(true).sort_by_file_name().into_iter();
    let mut paths = Vec::new();
    let real_dir = dir.canonicalize().with_context(|| format!("cannot read {}", dir.display()))?;
    for entry in entries.filter_entry(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
        let entry = entry.with_context(|| format!("cannot read {}", dir.display()))?;
        check_inside(entry.path(), &real_dir)?;
        if !entry.file_type().is_dir() {
            paths.push(entry.path().strip_prefix(dir)?.to_string_lossy().into_owned());
        }
    }
    Ok(paths)
}

fn read_files(dir: &Path, paths: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let read_file = |path: &str| {
        if path.contains('/') || is_sql(path) {
            read_text(&dir.join(path))
                .map_err(|error| MigrationError(format!("{:#}", anyhow::Error::from(error))))
        } else {
            Ok(String::new())
        }
    };
    let migrations = naru_wasi_shim::read_migrations("", paths, read_file)?;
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
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn read(path: &Path) -> anyhow::Result<BTreeMap<String, String>> {
        super::read(path, None)
    }

    #[test]
    fn a_journal_with_a_gap_is_refused_unless_wrangler_would_apply_the_files() {
        let dir = tempfile::tempdir().unwrap();
        let migrations = dir.path().join("migrations");
        fs::create_dir_all(migrations.join("meta")).unwrap();
        for (name, text) in [
            ("wrangler.json", r#"{"main": "index.js", "d1_databases": [{"binding": "DB"}]}"#),
            ("index.js", "export default { fetch() {} }"),
            ("migrations/0_a.sql", ""),
            ("migrations/2_c.sql", ""),
            (
                "migrations/meta/_journal.json",
                r#"{"entries": [{"tag": "0_a"}, {"tag": "1_b"}, {"tag": "2_c"}]}"#,
            ),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        assert!(read(&migrations).unwrap_err().to_string().contains("lists 1_b.sql, which is missing"));
        let project = Plan::detect(dir.path()).unwrap();
        let files = super::read(&migrations, project.as_ref()).unwrap();
        assert_eq!(files.into_keys().collect::<Vec<_>>(), ["0_a.sql", "2_c.sql"]);
    }

    #[test]
    fn default_migrations_go_on_when_files_join_them() {
        let (schema, change) = ("CREATE TABLE t (a)", "ALTER TABLE t ADD b");
        for (deployed, files, expected) in [
            ("1.sql", vec![("migrations/1.sql", schema), ("migrations/2.sql", change)], Some("1.sql 2.sql")),
            ("1.sql", vec![("migrations/1.sql", schema), ("dump.sql", schema)], Some("1.sql")),
            ("a.sql", vec![("migrations/1.sql", schema), ("migrations/2.sql", change)], Some("1.sql 2.sql")),
            ("a.sql", vec![("a.sql", "CREATE TABLE t (a, b)")], Some("a.sql")),
            ("a.sql", vec![("a.sql", schema), ("migrations/1.sql", schema)], Some("a.sql")),
            ("a.sql", vec![("b.sql", "DROP TABLE t; CREATE TABLE t (a, b)")], None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir(dir.path().join("migrations")).unwrap();
            for (name, sql) in &files {
                fs::write(dir.path().join(name), sql).unwrap();
            }
            let databases = ["default".to_owned()].into();
            let found = UnappliedSchema::find(dir.path(), databases, None, Vec::new()).unwrap();
            let continued = found.continued_migrations(&[(deployed.to_owned(), schema.to_owned())].into());
            let names = continued.map(|files| files.into_keys().collect::<Vec<_>>().join(" "));
            assert_eq!(names.as_deref(), expected, "{files:?}");
        }
    }

    #[test]
    fn a_link_to_a_file_outside_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("1_a.sql")).unwrap();
        for path in [dir.path(), &dir.path().join("1_a.sql")] {
            assert!(read(path).unwrap_err().to_string().contains("leaves the directory"));
        }
    }

    #[test]
    fn one_file_is_read_without_those_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["schema.sql", "wipe.sql", "spin.toml"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        assert_eq!(
            read(&dir.path().join("schema.sql")).unwrap().into_keys().collect::<Vec<_>>(),
            ["schema.sql"]
        );
        assert!(read(&dir.path().join("spin.toml")).unwrap_err().to_string().contains("nor a .sql file"));
        assert!(read(dir.path()).unwrap_err().to_string().contains("name its .sql file"));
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
