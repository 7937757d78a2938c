//! The facts about a Python project's SQLite database that a deployment checks.

use std::path::PathBuf;

use crate::{
    advice::{
        code::Code,
        database_paths::DatabasePaths,
        table_setup::{self, TableSetup},
    },
    detect::{Recipe, server::Language},
    plan::Plan,
    tree::read_text,
};

/// The depth to which a package's `schema.sql` is searched, as in `src/shop/schema.sql`.
const MAX_DEPTH: usize = 3;
/// Their schemas are not the project's.
const OTHER_DIRS: [&str; 4] = ["docs", "examples", "test", "tests"];

impl Plan {
    /// `None` unless it is Python as WebAssembly, and has code that names or opens a SQLite file.
    pub fn database_paths(&self) -> anyhow::Result<Option<DatabasePaths>> {
        if !self.is_python_wasm() {
            return Ok(None);
        }
        Ok(DatabasePaths::find(&Code::read(&self.dir)?))
    }

    /// The code that creates the tables of its SQLite database, if only a script or a command would run it.
    pub fn unreached_table_setup(&self) -> anyhow::Result<Option<TableSetup>> {
        let Some(entry) = self.python_entry() else { return Ok(None) };
        let code = Code::read(&self.dir)?;
        let setup = table_setup::find(&self.python_sources(&code), entry);
        let setup =
            if matches!(self.recipe(), Recipe::Server(_)) { setup.map(TableSetup::for_linux) } else { setup };
        // Such code may be what has made a file of reference data.
        Ok(if setup.is_some() && Code::database_files(&self.dir)?.is_empty() { setup } else { None })
    }

    /// Whether it is Python as WebAssembly, whose replicated database gets its tables only when somebody runs a SQL file.
    pub(crate) fn awaits_schema(&self) -> anyhow::Result<bool> {
        let Recipe::Python(python) = self.recipe() else { return Ok(false) };
        let code = Code::read(&self.dir)?;
        Ok(self.file().is_none_or(|file| file.release.is_none())
            && table_setup::awaits_schema(&self.python_sources(&code), &python.entry.value)
            && Code::database_files(&self.dir)?.is_empty())
    }

    /// The files `schema.sql` in its subdirectories.
    pub(crate) fn nested_schemas(&self) -> Vec<PathBuf> {
        let tree = self.tree();
        let files = tree.files(|entry| {
            entry.depth() <= MAX_DEPTH && !OTHER_DIRS.iter().any(|name| entry.file_name() == *name)
        });
        files.filter(|file| file.ends_with("schema.sql") && file.parent() != Some(tree.dir())).collect()
    }

    /// The application that Naru starts, as WebAssembly or on Linux.
    pub(super) fn python_entry(&self) -> Option<&str> {
        match self.recipe() {
            Recipe::Python(python) => Some(&python.entry.value),
            Recipe::Server(server) => match &server.language {
                Language::Python(python) => Some(&python.entry.value),
                Language::Node(_) | Language::Go(_) => None,
            },
            _ => None,
        }
    }

    /// Each file's relative path, and its text as it is.
    fn python_sources<'a>(&self, code: &'a Code) -> Vec<(&'a str, String)> {
        let names = code.files().map(|(file, _)| file).filter(|file| file.ends_with(".py"));
        names.filter_map(|file| Some((file, read_text(&self.dir.join(file)).ok()?))).collect()
    }
}
