//! Finds a server that uses a plain file as its database. A miss loses nothing, since a server without a volume cannot write its files.

use std::{collections::BTreeMap, path::Path, sync::LazyLock};

use regex::Regex;

use super::code::Code;
use crate::{
    origin::Place,
    tree::{Tree, has_extension, read_json},
};

const PACKAGE_FILE: &str = "package.json";
/// The packages of npm that are a database in files, whose names the code need not show.
const NODE_DATABASES: [&str; 11] = [
    "@seald-io/nedb",
    "classic-level",
    "diskdb",
    "json-server",
    "level",
    "lowdb",
    "nedb",
    "nedb-promises",
    "node-json-db",
    "node-persist",
    "simple-json-db",
];
/// Texts by which code writes a file. Quotes are double.
const WRITES: [&str; 15] = [
    "writeFile",
    "appendFile",
    "writeJson",
    "JSONFile",
    "FileSync(",
    "Datastore",
    "WriteFile(",
    "os.Create(",
    "os.O_APPEND",
    "os.O_CREATE",
    "bolt.Open(",
    "buntdb.Open(",
    "json.dump(",
    ", \"w\"",
    "TinyDB(",
];
/// The words in the paths of code that runs before the server, or beside it.
const TOOL_WORDS: [&str; 9] =
    ["build", "config", "generate", "gulpfile", "script", "scripts", "seed", "swagger", "tools"];
/// The words in the names of files that describe an application.
const DESCRIPTION_WORDS: [&str; 8] =
    ["cache", "config", "credentials", "manifest", "openapi", "package", "robots", "swagger"];
/// The formats other than JSON in which code keeps data.
const EXTENSIONS: [&str; 5] = ["csv", "db", "pickle", "pkl", "txt"];
/// The words in the names of text files that need not last.
const LOG_WORDS: [&str; 6] = ["debug", "error", "errors", "log", "logs", "temp"];

/// A file of data that a package keeps, or whose name stands in a source file that writes files.
pub struct DataFile {
    pub place: Place,
    name: String,
}

impl DataFile {
    pub fn find(tree: &Tree, code: &Code) -> Option<Self> {
        Self::of_package(tree).or_else(|| Self::in_source(tree, code))
    }

    fn of_package(tree: &Tree) -> Option<Self> {
        let package = read_json(&tree.path(PACKAGE_FILE)).ok()?;
        let database = NODE_DATABASES.into_iter().find(|name| package["dependencies"].get(name).is_some())?;
        Some(Self {
            place: Place::of_text(tree, PACKAGE_FILE, &[&format!("\"{database}\":")]),
            name: format!("the files of {database}"),
        })
    }

    fn in_source(tree: &Tree, code: &Code) -> Option<Self> {
        let mut sources = code.files().filter(|(file, _)| !has_word(file, &TOOL_WORDS));
        let (file, path) = sources.find_map(|(file, text)| {
            let mut paths = written_paths(text);
            if has_extension(Path::new(file), &["py"]) {
                paths.retain(|path| has_extension(Path::new(path), &["json"]));
                paths.extend(opened_paths(text));
            }
            let is_data = |path: &&str| {
                !path.starts_with("/tmp/")
                    && !has_word(path, &DESCRIPTION_WORDS)
                    && !has_word(path, &LOG_WORDS)
            };
            Some((file, paths.into_iter().find(is_data)?))
        })?;
        Some(Self {
            place: Place::of_text(tree, file, &[path]),
            name: Path::new(path).file_name()?.to_str()?.into(),
        })
    }

    /// A clause.
    pub fn describe(&self) -> String {
        format!("{} seems to keep data in {}", self.place, self.name)
    }
}

/// The JSON files and those with one of [`EXTENSIONS`] that a source file names, if it writes any file.
fn written_paths(text: &str) -> Vec<&str> {
    static PATH: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(&format!(r#"["`}}]([\w./-]*\w\.(?:json|{}))["`]"#, EXTENSIONS.join("|")))
            .expect("it is valid")
    });
    let is_write =
        |write: &&str| text.match_indices(write).any(|(start, _)| !text[..start].ends_with("read"));
    if !WRITES.iter().any(is_write) {
        return Vec::new();
    }
    PATH.captures_iter(text).map(|found| found.extract::<1>().1[0]).collect()
}

/// The files with one of [`EXTENSIONS`] that Python code appends to, or both writes and reads. One that it only writes is more
/// likely to be an export.
fn opened_paths(text: &str) -> Vec<&str> {
    static OPEN: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"\bopen\((?:"([\w./-]+)"|(\w+))(?:, *(?:mode=)?"([arw]))?"#).expect("it is valid")
    });
    let mut modes: BTreeMap<&str, String> = BTreeMap::new();
    for found in OPEN.captures_iter(text) {
        let literal = found.get(1).map(|path| path.as_str());
        if let Some(path) = literal.or_else(|| constant(text, found.get(2)?.as_str())) {
            modes.entry(path).or_default().push_str(found.get(3).map_or("r", |mode| mode.as_str()));
        }
    }
    modes.retain(|path, used| {
        has_extension(Path::new(path), &EXTENSIONS)
            && (used.contains('a') || (used.contains('w') && used.contains('r')))
    });
    modes.into_keys().collect()
}

/// The string in a line such as `NAME = "notes.txt"`.
fn constant<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let value = line.strip_prefix(name)?.trim_start().strip_prefix('=')?.trim_start();
        Some(value.strip_prefix('"')?.split_once('"')?.0)
    })
}

fn has_word(path: &str, words: &[&str]) -> bool {
    path.split(['/', '.', '_', '-']).any(|word| words.iter().any(|own| word.eq_ignore_ascii_case(own)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_has_data_if_code_writes_it_and_it_is_no_export_or_log() {
        for (file, code, expected) in [
            ("app.py", "open('guests.txt', 'r')\nopen('guests.txt', 'w')", Some("guests.txt")),
            (
                "app.py",
                "FILE = 'data/rows.csv'\nopen(FILE)\nopen(FILE, mode='w', newline='')",
                Some("rows.csv"),
            ),
            ("app.py", "open('guests.txt', 'a+')", Some("guests.txt")),
            ("app.py", "open('guests.txt')\nopen('export.csv', 'w')", None),
            ("app.py", "open('error_log.txt', 'a')\nopen('/tmp/rows.csv', 'a')\nopen(name, 'a')", None),
            ("app.js", "fs.appendFile(`${__dirname}/notes.txt`, text)", Some("notes.txt")),
            ("app.js", "fs.readFileSync('./db.json')", None),
            ("app.js", "fs.writeFile('/tmp/a.json', require('./package.json'))", None),
            ("package.json", r#"{"dependencies": {"lowdb": "1"}}"#, Some("the files of lowdb")),
            ("package.json", r#"{"devDependencies": {"json-server": "1"}}"#, None),
            ("main.go", "bolt.Open(\"links.db\", 0600, nil)", Some("links.db")),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(file), code).unwrap();
            let tree = Tree::new(dir.path());
            let found = DataFile::find(&tree, &Code::of_tree(&tree).unwrap());
            assert_eq!(found.map(|file| file.name).as_deref(), expected, "{code}");
        }
    }
}
