//! Finds a Python project that creates its tables only in code that a server never runs, such as the block
//! `if __name__ == "__main__":`. Nothing is run, and any doubt counts in favor of the project.

use std::collections::BTreeSet;

/// Texts, in lower case, of code that may create tables.
const CREATIONS: [&str; 8] = [
    "create table",
    "create virtual table",
    "create_all",
    "create_table",
    "checkfirst",
    "executescript(",
    "generate_mapping(",
    "upgrade(",
];
/// Texts, in lower case, of code that may run a SQL file.
const SQL_FILES: [&str; 3] = ["executescript(", ".sql\"", ".sql'"];
/// Texts, in lower case, of code that may add rows.
const INSERTS: [&str; 2] = ["insert ", ".add("];
/// Texts, in lower case, of code that may start a server.
const SERVERS: [&str; 4] = ["run(", "run_simple(", "serve(", "serve_forever("];
/// Texts, in lower case, of code whose tables may be elsewhere than in the replicated database.
const OTHER_DATABASES: [&str; 6] = [":memory:", "/tmp", "tempfile", "mysql", "pg8000", "postgres"];

/// The code that creates the tables.
#[derive(Debug, PartialEq, Eq)]
pub struct TableSetup {
    /// Relative to the project's directory.
    pub file: String,
    /// A command line that runs this code without starting a server, if one is known.
    pub command: Option<String>,
}

impl TableSetup {
    /// Flask has `--app` only since its version 2.2. Older ones always run on Linux, which has `env`.
    pub(crate) fn for_linux(self) -> Self {
        let with_variable = |command: &str| {
            let (module, rest) = command.strip_prefix("flask --app ")?.split_once(' ')?;
            Some(format!("env FLASK_APP={module} flask {rest}"))
        };
        Self { command: self.command.map(|command| with_variable(&command).unwrap_or(command)), ..self }
    }
}

/// A statement at the top level of a file, with its body.
struct Statement<'a> {
    file: &'a str,
    role: Role<'a>,
    lines: Vec<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role<'a> {
    /// A function without decorators, or a text. It has an effect only where its name is used.
    Definition(&'a str),
    Import,
    MainBlock,
    /// A command of Click or Flask, at any depth. Its lines begin with its decorator.
    Command,
    Other,
}

impl Statement<'_> {
    fn contains_any(&self, texts: &[&str]) -> bool {
        let code = self.lines.join("\n").to_ascii_lowercase();
        texts.iter().any(|text| code.contains(*text))
    }

    fn mentions(&self, name: &str) -> bool {
        self.lines.iter().any(|line| line.split(is_separator).any(|word| word == name))
    }

    /// Whether it has one of `texts`, or uses one of the `definitions` that do.
    fn reaches(&self, texts: &[&str], definitions: &BTreeSet<&str>) -> bool {
        self.role != Role::Import
            && (self.contains_any(texts) || definitions.iter().any(|name| self.mentions(name)))
    }

    /// The first of `creators` that its body calls without arguments, and outside any inner block.
    fn plain_call(&self, creators: &BTreeSet<&str>) -> Option<String> {
        let first = self.lines.get(1)?;
        let indentation = &first[..first.len() - first.trim_start().len()];
        self.lines.iter().find_map(|line| {
            let call = line.strip_prefix(indentation)?.split('#').next()?.trim_end();
            let name = call.strip_suffix("()")?;
            let is_imported_here =
                self.lines.iter().any(|other| other.contains("import ") && other.contains(name));
            (creators.contains(name) && !is_imported_here).then(|| call.to_owned())
        })
    }

    /// The name by which `flask` runs this command, if that is certain. `is_added` tells whether any code adds Click's.
    fn flask_command(&self, is_added: bool) -> Option<String> {
        let decorator = self.lines.first()?.trim_start();
        let name = if let Some(name) = decorator.split(['"', '\'']).nth(1) {
            ["(\"", "('", "(name="].iter().any(|text| decorator.contains(*text)).then(|| name.to_owned())?
        } else {
            let function = self.lines.iter().find_map(|line| line.trim_start().strip_prefix("def "))?;
            // Only newer versions of Click drop these suffixes.
            let function = function
                .split('(')
                .next()
                .filter(|name| !name.ends_with("_command") && !name.ends_with("_cmd"))?;
            function.replace('_', "-")
        };
        let is_flask = decorator.starts_with("@app.cli.") || (is_added && decorator.starts_with("@click."));
        (is_flask && !name.contains(|c: char| is_separator(c) && c != '-')).then_some(name)
    }
}

/// The statements with one of `texts`, directly or not, that only a script or a command runs. `None` if the server may run
/// such code, or may have another database than SQLite.
fn unreached<'a, 'b>(
    all: &'b [Statement<'a>],
    entry: &str,
    texts: &[&str],
) -> Option<Vec<&'b Statement<'a>>> {
    let contains_any = |texts: &[&str]| all.iter().any(|statement| statement.contains_any(texts));
    let is_for_tests = |statement: &&Statement| statement.lines[0].starts_with("class Test");
    let has_other = all.iter().filter(|own| !is_for_tests(own)).any(|own| own.contains_any(&OTHER_DATABASES));
    if !contains_any(&["sqlite3", "sqlite:", "sqlitedatabase"]) || has_other {
        return None;
    }
    let creators = definitions_with(all, texts);
    let (entry_module, application) = entry.split_once(':')?;
    if creators.contains(application.trim_end_matches("()")) {
        return None;
    }
    // A file at the top that nothing imports.
    let is_script = |file: &str| {
        let module = file.trim_end_matches(".py");
        !module.contains('/')
            && module != entry_module
            && !all.iter().any(|statement| statement.file != file && statement.mentions(module))
    };
    let mut found = Vec::new();
    for statement in all.iter().filter(|statement| statement.reaches(texts, &creators)) {
        match statement.role {
            Role::Definition(_) | Role::Import => {}
            Role::Other if !is_script(statement.file) => return None,
            Role::Other | Role::MainBlock | Role::Command => found.push(statement),
        }
    }
    Some(found)
}

/// Whether only a SQL file can give the database its tables, and running that is all that the project's own setup does. The
/// arguments are those of [`find`].
pub fn awaits_schema(sources: &[(&str, String)], entry: &str) -> bool {
    let all: Vec<_> = sources.iter().flat_map(|(file, source)| statements(file, source)).collect();
    let others: Vec<_> =
        CREATIONS.into_iter().filter(|text| !SQL_FILES.contains(text)).chain(["django"]).collect();
    let inserters = definitions_with(&all, &INSERTS);
    !all.iter().any(|statement| statement.contains_any(&others))
        && unreached(&all, entry, &SQL_FILES)
            .is_some_and(|found| !found.iter().any(|statement| statement.reaches(&INSERTS, &inserters)))
}

/// `sources` are relative paths with their text. `entry` is `module:name` or `module:factory()`.
pub fn find(sources: &[(&str, String)], entry: &str) -> Option<TableSetup> {
    alembic_migrations(sources, entry).or_else(|| in_statements(sources, entry))
}

/// Those of Alembic, also through Flask-Migrate, unless the server's code may create the tables.
fn alembic_migrations(sources: &[(&str, String)], entry: &str) -> Option<TableSetup> {
    let is_alembic = |file: &str, source: &str| {
        file == "migrations/env.py" || (file.ends_with("/env.py") && source.contains("from alembic import"))
    };
    let (file, source) = sources.iter().find(|(file, source)| is_alembic(file, source))?;
    let is_server =
        |other: &str| !other.starts_with(file.trim_end_matches("env.py")) && !other.starts_with("test");
    let has = |text: &str| sources.iter().any(|(file, source)| is_server(file) && source.contains(text));
    let command = if has("flask_migrate") {
        format!("flask --app {} db upgrade", entry.split_once(':')?.0)
    } else {
        source.contains("alembic").then(|| "alembic upgrade head".to_owned())?
    };
    let may_create =
        ["create_all", "upgrade(", "upgrade head", "\"upgrade\"", "'upgrade'"].into_iter().any(has);
    ((has("sqlite:") || has("sqlite+")) && !may_create)
        .then(|| TableSetup { file: (*file).to_owned(), command: Some(command) })
}

fn in_statements(sources: &[(&str, String)], entry: &str) -> Option<TableSetup> {
    let all: Vec<_> = sources.iter().flat_map(|(file, source)| statements(file, source)).collect();
    let statement = *unreached(&all, entry, &CREATIONS)?.first()?;
    let file = statement.file;
    if statement.role == Role::Command {
        let (module, _) = entry.split_once(':')?;
        let name = statement.flask_command(all.iter().any(|other| other.contains_any(&["cli.add_command("])));
        return Some(TableSetup {
            file: file.to_owned(),
            command: name.map(|name| format!("flask --app {module} {name}")),
        });
    }
    let module = file.trim_end_matches(".py").replace('/', ".");
    // The user pastes the command into a shell.
    let is_plain = module.split('.').all(|name| !name.contains(is_separator));
    let servers = definitions_with(&all, &SERVERS);
    let serves = all.iter().any(|other| other.file == file && other.reaches(&SERVERS, &servers));
    let creators = &definitions_with(&all, &CREATIONS) - &servers;
    let command = match statement.plain_call(&creators).filter(|_| statement.role == Role::MainBlock) {
        Some(call) => Some(format!("python -c 'import {module}; {module}.{call}'")),
        None => (!serves).then(|| format!("python {file}")),
    };
    Some(TableSetup { file: file.to_owned(), command: command.filter(|_| is_plain) })
}

/// The names of the definitions that have one of `texts`, or use another such definition.
fn definitions_with<'a>(all: &[Statement<'a>], texts: &[&str]) -> BTreeSet<&'a str> {
    let mut names: BTreeSet<&'a str> = BTreeSet::new();
    loop {
        let count = names.len();
        for statement in all {
            if let Role::Definition(name) = statement.role
                && statement.reaches(texts, &names)
            {
                names.insert(name);
            }
        }
        if names.len() == count {
            return names;
        }
    }
}

fn statements<'a>(file: &'a str, source: &'a str) -> Vec<Statement<'a>> {
    let mut all: Vec<Statement<'a>> = Vec::new();
    let (mut is_in_text, mut is_decorated) = (false, false);
    let mut commands: Vec<Statement<'a>> = Vec::new();
    // The indentation of the command that the line belongs to.
    let mut command_depth = None;
    for line in source.lines() {
        let code = line.trim_start();
        if code.is_empty() || (!is_in_text && code.starts_with('#')) {
            continue;
        }
        let depth = line.len() - code.len();
        if !is_in_text {
            let has_body = commands.last().is_some_and(|command| command.mentions("def"));
            if code.starts_with("@click.command") || (code.starts_with('@') && code.contains(".cli.command"))
            {
                commands.push(Statement { file, role: Role::Command, lines: Vec::new() });
                command_depth = Some(depth);
            } else if has_body && !code.starts_with(')') {
                command_depth = command_depth.filter(|own| depth > *own);
            }
        }
        let continues = is_in_text || line.starts_with([' ', '\t', ')', ']', '}']);
        is_in_text ^= !(line.matches("\"\"\"").count() + line.matches("'''").count()).is_multiple_of(2);
        if let Some(command) = commands.last_mut().filter(|_| command_depth.is_some()) {
            command.lines.push(line);
        } else if continues && let Some(last) = all.last_mut() {
            last.lines.push(line);
        } else {
            all.push(Statement {
                file,
                role: if is_decorated { Role::Other } else { role(line) },
                lines: vec![line],
            });
            is_decorated = line.starts_with('@');
        }
    }
    // Under another name, the uses of a function would be missed.
    for statement in &mut all {
        if statement.role == Role::Import && statement.mentions("as") {
            statement.role = Role::Other;
        }
    }
    all.append(&mut commands);
    all
}

/// `line` is the first of a statement.
fn role(line: &str) -> Role<'_> {
    let compact = line.split('#').next().unwrap_or_default().replace(' ', "").replace('\'', "\"");
    if compact.starts_with("if__name__==\"__main__\":") {
        return Role::MainBlock;
    }
    if line.starts_with("import ") || line.starts_with("from ") {
        return Role::Import;
    }
    let function =
        line.trim_start_matches("async ").strip_prefix("def ").and_then(|rest| rest.split('(').next());
    let text = line.split_once('=').filter(|(_, value)| value.trim_start().starts_with(['"', '\'']));
    match function.or(text.map(|(name, _)| name)).map(str::trim) {
        Some(name) if !name.is_empty() && !name.contains(is_separator) => Role::Definition(name),
        _ => Role::Other,
    }
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric() && character != '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    const INIT: &str = "SCHEMA = '''\nCREATE TABLE t (a)\n'''\ndef init():\n  connect().execute(SCHEMA)\n";
    const MAIN: &str = "if __name__ == '__main__':\n  init()\n  app.run()\n";

    /// `None` if the project passes, or else the command, which may be empty.
    fn check(app: &str, other: &str) -> Option<String> {
        let sources = [("app.py", format!("import sqlite3\n{app}")), ("tables.py", other.to_owned())];
        find(&sources, "app:create_app()").map(|setup| setup.command.unwrap_or_default())
    }

    #[test]
    fn tables_that_only_a_script_creates_are_found_with_its_command() {
        let call = "python -c 'import app; app.init()'";
        assert_eq!(check(&format!("{INIT}# init()\n{MAIN}"), "").unwrap(), call);
        assert_eq!(check(&format!("from tables import init\n{MAIN}"), INIT).unwrap(), call);
        assert_eq!(check("", "db.executescript(text)").unwrap(), "python tables.py");
        let inline =
            "if __name__ == \"__main__\":\n  with app.app_context():\n    db.create_all()\n  app.run()";
        assert_eq!(check(inline, "").unwrap(), "");
        let serving = "def main():\n  init()\n  app.run()\nif __name__ == '__main__':\n  main()";
        assert_eq!(check(&format!("{INIT}{serving}"), "").unwrap(), "");
    }

    const RUN_SCHEMA: &str = "def init():\n  connect().executescript(open('schema.sql').read())\n";
    const COMMAND: &str = "@click.command('init-db')\n@with_appcontext\ndef init_command():\n  init()\n\
                           def create_app():\n  app.cli.add_command(init_command)\n";

    #[test]
    fn tables_that_only_a_command_of_flask_creates_are_found() {
        assert_eq!(check(&format!("{INIT}{COMMAND}"), "").unwrap(), "flask --app app init-db");
        let nested = "def create_app():\n  @app.cli.command()\n  def set_up():\n    init()\n";
        assert_eq!(check(&format!("{INIT}{nested}  return app"), "").unwrap(), "flask --app app set-up");
        assert_eq!(check(&format!("{INIT}{nested}  init()"), ""), None);
        let config =
            |name: &str| check(&format!("{INIT}{COMMAND}"), &format!("class {name}:\n  URI = ':memory:'"));
        assert!(config("TestingConfig").is_some() && config("Config").is_none());
    }

    #[test]
    fn the_migrations_of_flask_are_found_unless_the_server_runs_them() {
        let command = |more: &str| {
            let app = format!(
                "import flask_migrate\nURL = os.getenv('URL', 'sqlite:///a.db').replace('postgres:', '')\n{more}"
            );
            let sources = [
                ("app.py", app),
                ("migrations/env.py", String::new()),
                ("tests.py", "db.create_all()".into()),
            ];
            find(&sources, "app:app").and_then(|setup| setup.command)
        };
        assert_eq!(command("").unwrap(), "flask --app app db upgrade");
        let setup = TableSetup { file: String::new(), command: command("") }.for_linux();
        assert_eq!(setup.command.unwrap(), "env FLASK_APP=app flask db upgrade");
        assert_eq!(command("flask_migrate.upgrade()"), None);
    }

    #[test]
    fn a_schema_is_awaited_unless_the_server_runs_it_or_the_setup_does_more() {
        for (code, expected) in [
            (String::new(), true),
            (format!("{RUN_SCHEMA}{COMMAND}"), true),
            (format!("{RUN_SCHEMA}{MAIN}"), true),
            (format!("{RUN_SCHEMA}{COMMAND}  init()"), false),
            (format!("{RUN_SCHEMA}  connect().execute('INSERT INTO t VALUES (1)')\n{COMMAND}"), false),
            (format!("{INIT}{MAIN}"), false),
            ("for sql in open('schema.sql'): connect().execute(sql)".to_owned(), false),
            ("import pymysql".to_owned(), false),
        ] {
            let sources = [("app.py", format!("import sqlite3\n{code}"))];
            assert_eq!(awaits_schema(&sources, "app:create_app()"), expected, "{code}");
        }
    }

    #[test]
    fn the_migrations_of_alembic_need_a_command_unless_the_server_runs_them() {
        for (code, expected) in
            [("", Some("alembic upgrade head")), ("command.upgrade(config, 'head')", None)]
        {
            let sources = [
                ("app/main.py", format!("URL = 'sqlite:///a.db'\n{code}")),
                ("alembic/env.py", "from alembic import context".into()),
                ("alembic/versions/1.py", "def upgrade(): op.create_table('a')".into()),
            ];
            assert_eq!(
                find(&sources, "app.main:app").and_then(|setup| setup.command).as_deref(),
                expected,
                "{code}"
            );
        }
    }

    #[test]
    fn a_project_passes_if_its_server_may_create_the_tables() {
        for code in [
            "init()",
            "with app.app_context():\n  db.create_all()",
            "@app.before_request\ndef prepare():\n  init()",
            "def open_db():\n  init()\n@app.get('/')\ndef index():\n  open_db()",
            "def create_app():\n  init()",
            "app = Starlette(on_startup=[init])",
            "class Store:\n  def __init__(self):\n    init()",
            "from app import (\n  init as prepare,\n)",
            "URL = 'postgresql://db/shop'",
        ] {
            assert_eq!(check(&format!("{INIT}{code}\n{MAIN}"), ""), None, "{code}");
        }
        assert_eq!(check(&format!("{INIT}{MAIN}else:\n  init()"), ""), None);
        assert_eq!(check("import tables", "db.executescript(text)"), None);
        assert_eq!(check(INIT, ""), None);
    }
}
