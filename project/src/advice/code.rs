//! Searches a server's source code for its port and for the stores that it uses. Nothing is run or parsed.

use std::{
    fs,
    io::Read as _,
    path::{Path, PathBuf},
};

use walkdir::DirEntry;

use super::server_code::SCRIPT_EXTENSIONS;
use crate::{
    file_rules::{IGNORE_FILE, selection},
    gitignore::{GitConfig, Gitignore},
    origin::{Decided, Origin, Place},
    tree::{Tree, has_extension, read_json, read_text},
};

/// Larger files are generated. In bytes.
const MAX_FILE_BYTES: u64 = 512 << 10;
const SQLITE_HEADER: [u8; 16] = *b"SQLite format 3\0";
/// The words in the paths of code that the server does not run.
const UNUSED_WORDS: [&str; 9] =
    ["conftest", "docs", "e2e", "examples", "public", "spec", "test", "tests", "vendor"];
/// Texts by which code or a wrangler file uses a store of Naru's.
const STORES: [&str; 8] = [
    "spin_sdk",
    "spin-go-sdk",
    "@spinframework/spin-",
    "@fermyon/spin-sdk",
    "cloudflare:workers",
    "d1_databases",
    "kv_namespaces",
    "r2_buckets",
];
/// Texts by which code uses SQLite. Quotes are double.
const SQLITE: [&str; 12] = [
    "import sqlite3",
    "from sqlite3",
    "aiosqlite",
    "sqlite://",
    "sqlite3\"",
    "\"sqlite\"",
    "/sqlite\"",
    "-sqlite\"",
    "node:sqlite",
    "\"libsql\"",
    "@libsql/client\"",
    "SqliteDatabase(",
];
/// Texts that precede the name of an SQLite database.
const SQLITE_OPENERS: [&str; 9] = [
    "Database(",
    "DatabaseSync(",
    "sqlite3.connect(",
    "sqlite.connect(",
    "Open(\"sqlite\",",
    "Open(\"sqlite3\",",
    "sqlite.Open(",
    "Sequelize(",
    "sqlite://",
];
/// Texts by which code names an SQLite file in another way.
const SQLITE_FILES: [&str; 6] = [".db\"", ".db`", ".sqlite", "ATTACH ", "filename:", "storage:"];

/// The source files of a project, each as its relative path and its text, without lines of comments.
pub struct Code(Vec<(String, String)>);

impl Code {
    /// The code among the files that are deployed. This queries Git.
    pub fn read(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self::of_files(
            dir,
            selection::select(dir, false)?.entries.into_iter().map(DirEntry::into_path),
            false,
        ))
    }

    /// As [`Code::read`], without running Git: only the project's own ignore files count.
    pub fn of_tree(tree: &Tree) -> anyhow::Result<Self> {
        Self::search(tree, false)
    }

    /// The text of [`Code::of_tree`], and of TypeScript's declaration files.
    pub fn with_types(tree: &Tree) -> anyhow::Result<String> {
        Ok(Self::search(tree, true)?.files().flat_map(|(_, text)| [text, "\n"]).collect())
    }

    fn search(tree: &Tree, wants_types: bool) -> anyhow::Result<Self> {
        let (dir, config) = (tree.dir(), GitConfig::default());
        let own = Gitignore::read_file(dir, IGNORE_FILE)?;
        let mut gitignores = vec![Gitignore::read(dir, &config)?];
        let is_wanted = |entry: &DirEntry| {
            let (path, is_dir) = (entry.path(), entry.file_type().is_dir());
            Gitignore::keep_those_above(&mut gitignores, path);
            let is_ignored = own
                .ignores(path, is_dir)
                .unwrap_or_else(|| Gitignore::any_ignores(&gitignores, path, is_dir));
            if is_dir && !is_ignored && path.join(".gitignore").is_file() {
                gitignores.extend(Gitignore::read(path, &config).ok());
            }
            !is_ignored
        };
        Ok(Self::of_files(dir, tree.files(is_wanted), wants_types))
    }

    fn of_files(dir: &Path, paths: impl Iterator<Item = PathBuf>, wants_types: bool) -> Self {
        let read = |path: PathBuf| {
            let path = path.as_path();
            let name = path.strip_prefix(dir).ok()?.to_str()?;
            let is_code = has_extension(path, &SCRIPT_EXTENSIONS)
                || has_extension(path, &["astro", "go", "prisma", "py"])
                || name.starts_with("wrangler.");
            let is_unused = (name.ends_with(".d.ts") && !wants_types)
                || name.split(['/', '.', '_']).any(|word| UNUSED_WORDS.contains(&word));
            if !is_code
                || is_unused
                || !path.symlink_metadata().is_ok_and(|file| file.is_file() && file.len() <= MAX_FILE_BYTES)
            {
                return None;
            }
            let text = read_text(path).ok()?;
            let lines = text.lines().map(str::trim_start).filter(|line| !line.starts_with(['#', '/', '*']));
            Some((name.to_owned(), lines.collect::<Vec<_>>().join("\n").replace('\'', "\"")))
        };
        let mut code: Vec<_> = paths.filter_map(read).collect();
        // An ORM loads its driver without an import of the project's.
        if let Ok(package) = read_json(&dir.join("package.json")) {
            code.push(("package.json".into(), package["dependencies"].to_string()));
        }
        Self(code)
    }

    /// The first place with one of `texts`, in the project that it was read from.
    pub fn place(&self, tree: &Tree, texts: &[&str]) -> Option<Place> {
        let (file, _) = self.0.iter().find(|(_, code)| texts.iter().any(|text| code.contains(text)))?;
        Some(Place::of_text(tree, file, texts))
    }

    /// The place of [`Code::sqlite_on_disk`].
    pub fn sqlite_place(&self, tree: &Tree) -> Option<Place> {
        self.place(tree, &SQLITE).filter(|_| !self.has_sqlite_only_in_memory())
    }

    /// Each file's relative path, and its text with double quotes and without indentation.
    pub fn files(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, text)| (name.as_str(), text.as_str()))
    }

    /// The relative paths of the SQLite databases among the files that are deployed, whatever their names.
    pub fn database_files(dir: &Path) -> anyhow::Result<Vec<String>> {
        let is_database = |path: &Path| {
            let mut header = [0; SQLITE_HEADER.len()];
            path.is_file()
                && fs::File::open(path).and_then(|mut file| file.read_exact(&mut header)).is_ok()
                && header == SQLITE_HEADER
        };
        let entries = selection::select(dir, false)?.entries;
        let paths = entries.iter().map(DirEntry::path).filter(|path| is_database(path));
        Ok(paths
            .filter_map(|path| Some(path.strip_prefix(dir).ok()?.to_string_lossy().into_owned()))
            .collect())
    }

    /// The first file with one of `texts`, and that text.
    pub fn find(&self, texts: &[&'static str]) -> Option<(&str, &'static str)> {
        self.0
            .iter()
            .find_map(|(name, code)| Some((name.as_str(), *texts.iter().find(|text| code.contains(**text))?)))
    }

    /// A file that uses a store of Naru's, and the sign of that.
    pub fn store(&self) -> Option<(&str, &'static str)> {
        self.find(&STORES)
    }

    /// The first file that uses SQLite.
    pub fn sqlite(&self) -> Option<&str> {
        self.find(&SQLITE).map(|(file, _)| file)
    }

    /// The first file that uses SQLite, unless all databases are plainly in memory.
    pub fn sqlite_on_disk(&self) -> Option<&str> {
        self.sqlite().filter(|_| !self.has_sqlite_only_in_memory())
    }

    fn has_sqlite_only_in_memory(&self) -> bool {
        let arguments = self
            .0
            .iter()
            .flat_map(|(_, code)| SQLITE_OPENERS.iter().flat_map(|opener| code.split(*opener).skip(1)));
        let mut arguments =
            arguments.map(|rest| rest.trim_start_matches([' ', '\n', '"', '`', '/'])).peekable();
        arguments.peek().is_some()
            && arguments.all(|rest| {
                [":memory:", "file::memory:", "sqlite::memory:"].iter().any(|name| rest.starts_with(name))
            })
            && self.find(&SQLITE_FILES).is_none()
    }

    /// [`Code::fixed_port`] as a guess, or else `default`.
    pub fn port(&self, tree: &Tree, listeners: &[&str], prefixes: &[&str], default: u16) -> Decided<u16> {
        let Some(port) = self.fixed_port(listeners, prefixes) else {
            return Origin::Default.decides(default);
        };
        let texts: Vec<_> = prefixes.iter().map(|prefix| format!("{prefix}{port}")).collect();
        let place = self.place(tree, &texts.iter().map(String::as_str).collect::<Vec<_>>());
        place.map_or(Origin::Default, Origin::Guess).decides(port)
    }

    /// The port of a server that ignores `PORT`: the number after the first of `prefixes` that has one, in the files with
    /// one of `listeners`. `None` if there are several, since one of them may be for metrics or for an administrator.
    pub fn fixed_port(&self, listeners: &[&str], prefixes: &[&str]) -> Option<u16> {
        if self.find(&["env.PORT", "\"PORT\""]).is_some() {
            return None;
        }
        let texts = self.0.iter().map(|(_, code)| code.as_str());
        let code: String = texts.filter(|code| listeners.iter().any(|text| code.contains(text))).collect();
        let mut found = prefixes.iter().map(|prefix| {
            let rests = code.split(*prefix).skip(1);
            let numbers =
                rests.filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
            numbers.filter(|port: &u16| *port != 0).collect::<Vec<u16>>()
        });
        let ports = found.find(|ports| !ports.is_empty())?;
        ports.iter().all(|port| *port == ports[0]).then_some(ports[0])
    }
}
