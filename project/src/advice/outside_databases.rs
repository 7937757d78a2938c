//! Finds the databases that a server keeps in a file outside its project, where a container can write only to a volume.
//!
//! Many servers open their database only for a request, so they would be ready, and fail then. Nothing is run, and any doubt
//! counts in favor of the project.

use std::{
    path::{Path, PathBuf},
    sync::LazyLock,
};

use naru_files::normalized;
use regex::Regex;

use super::code::Code;
use crate::{file_rules::APP_DIR, tree::has_extension};

const EXTENSIONS: [&str; 5] = ["db", "db3", "s3db", "sqlite", "sqlite3"];
/// The directories outside the project that a server can write without a volume.
const WRITABLE_DIRS: [&str; 4] = ["/dev/shm", "/home/server", "/tmp", "/var/tmp"];
/// The base image may have databases there, which are only read.
const SYSTEM_DIRS: [&str; 3] = ["/etc", "/usr", "/var/lib/misc"];
/// The texts by which code finds its own directory.
const OWN_DIR: [&str; 3] = ["__dirname", "__file__", "import.meta"];
/// The texts by which a line may put a path under another directory, or leave that to another file.
const REBASERS: [&str; 5] = ["join(", "Join(", "resolve(", " / ", "export"];
/// The calls that take a relative path from the working directory.
const OPENERS: [&str; 4] = ["Database(", "DatabaseSync(", "connect(", "Open("];

/// A run of strings with only commas or slashes between them, as in `"..", "shop.db"`, whose last names a database.
static PATH: LazyLock<Regex> = LazyLock::new(|| {
    let file = format!(r#"["`}}][\w./:-]*\w\.(?:{})(?:\?[\w=&()-]*)?["`]"#, EXTENSIONS.join("|"));
    Regex::new(&format!(r#"(?:"[\w./-]+" *[,/] *)*{file}"#)).expect("the pattern is valid")
});
static VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(?:env\.|(?i:env|environ|environ\.get)[\[(]")([A-Z][A-Z0-9_]*)"#)
        .expect("the pattern is valid")
});
/// The start of a line that assigns to a name.
static ASSIGNMENT: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"^(?:(?:const|let|var) +)?(\w+) *(?:: *\w+ *)?=(?:[^=>]|$)").expect("the pattern is valid")
});

#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct OutsideDatabase {
    /// The source file or the variable that names it.
    pub origin: String,
    /// Its path in the container.
    pub path: PathBuf,
    /// The variable that takes precedence, as in `process.env.DATABASE || "../shop.db"`.
    pub variable: Option<String>,
}

impl OutsideDatabase {
    /// The name by which `allow-missing` waives it.
    pub const WAIVER: &str = "outside-database";

    pub fn find(code: &Code) -> Vec<Self> {
        let lines = code.files().flat_map(|(file, text)| text.lines().map(move |line| (file, text, line)));
        let lines = lines.filter(|(.., line)| line.contains("db") || line.contains("sqlite"));
        lines.filter_map(|(file, text, line)| Self::in_line(file, text, line)).collect()
    }

    /// The database that the value of a variable names, as a path or as a URL.
    pub fn in_variable(name: &str, value: &str) -> Option<Self> {
        let path = local_path(value).filter(|path| has_extension(Path::new(path), &EXTENSIONS))?;
        // Prisma takes a relative `file:` URL from the directory of its schema.
        let base = Path::new(APP_DIR).join(if value.starts_with("file:") { "prisma" } else { "" });
        let path = Some(normalized(&base.join(path))).filter(|path| is_outside(path))?;
        Some(Self { origin: format!("the variable {name}"), path, variable: None })
    }

    /// The problem and its remedy.
    pub fn describe(&self) -> String {
        let name = self.path.file_name().unwrap_or_default().display();
        let inside = match &self.variable {
            Some(variable) => format!("set the variable {variable} to a path in the project, such as {name}"),
            None => format!("change that to a path in the project, such as {name}"),
        };
        let volume = self.path.parent().filter(|dir| dir.parent().is_some());
        format!(
            "{} names the database {}, which is outside the project in {APP_DIR}, so the server could not write it: {inside}{}",
            self.origin,
            self.path.display(),
            volume.map(|dir| format!(", or give --storage-path {}", dir.display())).unwrap_or_default()
        )
    }

    /// A line that also names a database in the project may well choose that one.
    fn in_line(file: &str, text: &str, line: &str) -> Option<Self> {
        let mut paths = PATH.find_iter(line).map(|found| {
            resolve(file, text, &line[..found.start()], found.as_str()).filter(|path| is_outside(path))
        });
        let path = paths.next()?.filter(|_| paths.all(|other| other.is_some()))?;
        let variable = VARIABLE.captures(line).map(|groups| groups[1].to_owned());
        Some(Self { origin: file.to_owned(), path, variable })
    }
}

/// The deepest path that the run of `strings` can mean. `before` precedes it in its line of `file`, which has `text`.
fn resolve(file: &str, text: &str, before: &str, strings: &str) -> Option<PathBuf> {
    let mut parts: Vec<_> = strings.split(['"', '`', '}']).skip(1).step_by(2).collect();
    // Go's `sql.Open` takes the name of the driver first.
    let has_driver = parts.len() > 1 && parts[0].starts_with("sqlite");
    parts.drain(..usize::from(has_driver));
    let joined = parts.join("/");
    let path = local_path(&joined)?;
    let is_appended =
        strings.starts_with('}') || (!has_driver && before.trim_end().ends_with(['+', ',', '/']));
    if path.starts_with('/') && !is_appended {
        // Routes look the same, as in `app.get("/export/shop.db", …)`.
        let is_call =
            before.ends_with('(') && !has_driver && !OPENERS.iter().any(|call| before.ends_with(call));
        return (!is_call || path != joined).then(|| normalized(Path::new(path)));
    }
    let is_from_working_dir = !is_appended
        && !file.ends_with(".prisma")
        && (has_driver
            || OPENERS.iter().any(|call| before.ends_with(call))
            || !OWN_DIR.iter().any(|name| text.contains(name))
            || is_name_from_working_dir(text, before));
    let mut base = PathBuf::from(APP_DIR);
    if !is_from_working_dir {
        base.push(Path::new(file).parent()?);
        // TypeScript may be compiled into a directory of its own.
        base.extend(has_extension(Path::new(file), &["mts", "ts"]).then_some("dist"));
    }
    Some(normalized(&base.join(path.trim_start_matches('/'))))
}

/// Whether the string after `before` is assigned to a name that `text` opens as it is, or never puts under a directory.
fn is_name_from_working_dir(text: &str, before: &str) -> bool {
    let Some(groups) = ASSIGNMENT.captures(before) else { return false };
    let name = &groups[1];
    let is_rebased = |line: &str| OWN_DIR.iter().chain(&REBASERS).any(|sign| line.contains(sign));
    let has_name =
        |line: &&str| line.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name);
    let is_opened = OPENERS
        .iter()
        .flat_map(|call| text.split(call).skip(1))
        .any(|arguments| arguments.strip_prefix(name).is_some_and(|rest| rest.starts_with([')', ','])));
    // A list of exports may have each name on a line of its own.
    let is_listed = |line: &str| line.trim_end_matches(',') == name;
    // The argument of a call is not the value of the name.
    !before.contains('(')
        && !is_rebased(before)
        && (is_opened || !text.lines().filter(has_name).any(|line| is_rebased(line) || is_listed(line)))
}

/// The path in a plain text or in a URL of SQLite. `None` for another URL, and for a database that is only read.
fn local_path(text: &str) -> Option<&str> {
    let (location, options) = text.split_once('?').unwrap_or((text, ""));
    if options.contains("mode=ro") || options.contains("immutable=") {
        return None;
    }
    match location.split_once(':') {
        None => Some(location),
        Some(("file", path)) => Some(path.strip_prefix("//").unwrap_or(path)),
        Some((scheme, rest)) if scheme.starts_with("sqlite") => {
            Some(rest.strip_prefix("///").or_else(|| rest.strip_prefix("//")).unwrap_or(rest))
        }
        Some(_) => None,
    }
}

fn is_outside(path: &Path) -> bool {
    ![APP_DIR].iter().chain(&WRITABLE_DIRS).chain(&SYSTEM_DIRS).any(|dir| path.starts_with(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_counts_only_if_it_is_surely_outside_the_project() {
        for (file, code, expected) in [
            ("src/db.js", "new Database('../x.db')", Some("/x.db")),
            ("app.js", "open(path.join(__dirname, '..', 'data', 'x.sqlite'))", Some("/data/x.sqlite")),
            ("app.js", "const file = `${__dirname}/../x.db`", Some("/x.db")),
            ("app.js", "const file = process.env.DB || '/var/data/x.db'", Some("/var/data/x.db")),
            ("db/db.go", "sql.Open('sqlite3', 'file:../x.db?cache=shared')", Some("/x.db")),
            ("main.go", "sql.Open('sqlite', '/data/x.db')", Some("/data/x.db")),
            ("app.py", "URL = 'sqlite:///../x.db'", Some("/x.db")),
            ("app.py", "create_engine('sqlite:////data/x.db')", Some("/data/x.db")),
            ("app.py", "URL = 'sqlite:///x.db'", None),
            ("app.py", "sqlite3.connect('file:../x.db?mode=ro', uri=True)", None),
            ("app.py", "sqlite3.connect(f'{DIR}/x.db'); open('/tmp/x.db')", None),
            ("src/db.js", "new Database(path.join(__dirname, '../x.db'))", None),
            ("src/db.js", "const file = '../x.db'\npath.join(__dirname, file)", None),
            ("src/db.js", "use(__dirname)\nconst F = '../x.db'\nopen(F)", Some("/x.db")),
            ("src/db.js", "const F='../x.db'\nnew Database(F); use(__dirname)", Some("/x.db")),
            ("src/db.js", "use(__dirname)\nconst F = '../x.db'\nopen(path.join(dir, F))", None),
            ("src/db.js", "use(__dirname)\nconst F = '../x.db'\nmodule.exports = {\nF,\n}", None),
            ("src/db.js", "use(__dirname)\nconst F = here('../x.db')\nnew Database(F)", None),
            ("server.ts", "new Database(path.join(__dirname, '../x.db'))", None),
            ("prisma/schema.prisma", "url = 'file:../x.db'", None),
            ("app.js", "new Database(__dirname + '/data/x.db')", None),
            ("app.js", "const file = onRender ? '/data/x.db' : 'x.db'", None),
            ("app.js", "app.get('/export/x.db', send); fetch('https://a.test/x.db')", None),
        ] {
            let code = code.replace('\'', "\"");
            let found = code.lines().find_map(|line| OutsideDatabase::in_line(file, &code, line));
            assert_eq!(found.as_ref().and_then(|database| database.path.to_str()), expected, "{code}");
        }
    }
}
