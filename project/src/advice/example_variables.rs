//! Finds the variables that a JavaScript or Python project expects its user to copy from an example file, or that
//! `wrangler types` has found on its author's host.
//!
//! Without one, the application is ready, and fails the requests that need it. An example also lists optional variables and
//! those of tools, so a variable counts only if the code reads it, and never seems to test it or give it a default.

use std::{collections::BTreeSet, path::Path, sync::LazyLock};

use regex::Regex;

use super::{code::Code, server_code::SCRIPT_EXTENSIONS};
use crate::tree::{Tree, has_extension, read_lossy};

const EXAMPLES: [&str; 4] = [".dev.vars.example", ".env.example", ".env.sample", ".env.template"];
/// The default file of `wrangler types`. Its first interface has the bindings, variables and secrets.
pub const WRANGLER_TYPES: &str = "worker-configuration.d.ts";
/// Naru sets these, or a server works without them.
pub(super) const UNNEEDED: [&str; 6] = ["DEBUG", "FLASK_ENV", "HOST", "HOSTNAME", "NODE_ENV", "PORT"];
/// A build copies such variables into its code, and sees none of a deployment's.
const BUILD_PREFIXES: [&str; 4] = ["NEXT_PUBLIC_", "PUBLIC_", "REACT_APP_", "VITE_"];
/// The words in the paths of code that runs before the application, or beside it.
const TOOL_WORDS: [&str; 7] = ["migrate", "migrations", "script", "scripts", "seed", "seeds", "tools"];
/// Texts by which a line tests a value, or gives it a default.
const TESTS: [&str; 9] = ["||", "??", "&&", " ? ", "?.", "==", "!=", "if (", "if("];

/// A variable that an example file lists, and for which the code has no default.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct ExampleVariable {
    pub name: String,
    pub example: String,
}

/// For a JavaScript application. Reads the code only if the project has an example file.
pub fn find(tree: &Tree) -> anyhow::Result<Vec<ExampleVariable>> {
    find_in(tree, script_statements)
}

/// As [`find`], for a Python application.
pub fn find_in_python(tree: &Tree) -> anyhow::Result<Vec<ExampleVariable>> {
    find_in(tree, python_statements)
}

fn find_in(tree: &Tree, read: fn(&Code) -> Vec<String>) -> anyhow::Result<Vec<ExampleVariable>> {
    let example = EXAMPLES.into_iter().chain([WRANGLER_TYPES]).find(|name| tree.has(name));
    let Some(example) = example else { return Ok(Vec::new()) };
    let code = Code::of_tree(tree)?;
    let statements = read(&code);
    let (text, package) = (read_lossy(&tree.path(example)), read_lossy(&tree.path("package.json")));
    // A script may set the variable, and a wrangler file may have a binding of that name.
    let is_given = |name: &str| {
        package.contains(&format!("{name}="))
            || code
                .files()
                .any(|(file, text)| file.starts_with("wrangler.") && text.contains(&format!("\"{name}\"")))
    };
    let names: BTreeSet<&str> = if example == WRANGLER_TYPES {
        let members = text
            .lines()
            .skip_while(|line| !line.contains("interface "))
            .take_while(|line| !line.contains('}'));
        members
            .filter_map(|line| line.trim().strip_suffix(": string;"))
            .filter(|name| may_be_needed(name))
            .collect()
    } else {
        let names = text
            .lines()
            .filter_map(|line| Some(line.split_once('=')?.0.trim().trim_start_matches("export ")));
        names.filter(|name| may_be_needed(name)).collect()
    };
    let needed = names.into_iter().filter(|name| !is_given(name) && is_needed(name, &statements));
    Ok(needed.map(|name| ExampleVariable { name: name.to_owned(), example: example.into() }).collect())
}

pub(super) fn may_be_needed(name: &str) -> bool {
    let is_for_build = BUILD_PREFIXES.iter().any(|prefix| name.starts_with(*prefix));
    !name.is_empty() && name.chars().all(is_in_word) && !is_for_build && !UNNEEDED.contains(&name)
}

/// The lines of the application's scripts. One that begins with an operator is joined to the one before it.
fn script_statements(code: &Code) -> Vec<String> {
    let is_application = |file: &str| {
        let path = Path::new(file);
        // `drizzle.config.ts` is for a tool, and `src/db.config.ts` is not.
        let is_for_tool = (file.contains(".config.") && !file.contains('/')) || has_tool_word(file);
        !is_for_tool
            && !file.ends_with(".d.ts")
            && (has_extension(path, &SCRIPT_EXTENSIONS) || has_extension(path, &["astro"]))
    };
    let mut statements: Vec<String> = Vec::new();
    for line in code.files().filter(|(file, _)| is_application(file)).flat_map(|(_, text)| text.lines()) {
        match statements.last_mut().filter(|_| line.starts_with(['|', '?', '&'])) {
            Some(last) => last.extend([" ", line]),
            None => statements.push(line.to_owned()),
        }
    }
    statements
}

/// The lines of the application's modules, with JavaScript's spelling of a test, and of a read that has no default.
fn python_statements(code: &Code) -> Vec<String> {
    static READ: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"(?:environ\[|environ\.get\(|getenv\()"(\w+)"[\])]"#).expect("the pattern is valid")
    });
    static TEST: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\b(?:and|elif|if|or|setdefault)\b").expect("the pattern is valid"));
    let modules =
        code.files().filter(|(file, _)| has_extension(Path::new(file), &["py"]) && !has_tool_word(file));
    modules
        .flat_map(|(_, text)| text.lines())
        .map(|line| TEST.replace_all(&READ.replace_all(line, "env.$1"), "&&").into_owned())
        .collect()
}

fn has_tool_word(file: &str) -> bool {
    file.split(['/', '.', '_', '-']).any(|word| TOOL_WORDS.contains(&word))
}

fn is_needed(name: &str, statements: &[String]) -> bool {
    static TARGET: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(\w+)(?:: \w+)?\s*[=:]\s*[\w.]*$").expect("the pattern is valid"));
    let read = format!("env.{name}");
    // The text before each read.
    let starts: Vec<&str> = statements
        .iter()
        .filter_map(|statement| statement.split_once(read.as_str()))
        .filter(|(before, after)| !before.ends_with("import.meta.") && !after.starts_with(is_in_word))
        .map(|(before, _)| before)
        .collect();
    // The code may test the constant or the property in which it keeps the value.
    let targets = starts.iter().filter_map(|start| Some(TARGET.captures(start)?.get(1)?.as_str()));
    let words: Vec<&str> = targets.chain([name]).collect();
    let is_test = |statement: &String| {
        TESTS.iter().any(|test| statement.contains(*test))
            && statement.split(|character: char| !is_in_word(character)).any(|word| words.contains(&word))
    };
    !starts.is_empty() && !statements.iter().any(is_test)
}

fn is_in_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_types_of_wrangler_list_the_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let types = "declare namespace Cloudflare {\r\n\tinterface Env {\r\n\t\tPASS: string;\r\n\t\tMODE: \"a\";\r\n\
                     \t\tUNUSED: string;\r\n\t\tDB: D1Database;\r\n\t}\r\n}\r\ninterface URL {\r\n  href: string;\r\n}";
        fs::write(dir.path().join(WRANGLER_TYPES), types).unwrap();
        fs::write(dir.path().join("index.ts"), "use(env.PASS, env.MODE, env.DB, env.href)").unwrap();
        let found = find(&Tree::new(dir.path())).unwrap();
        assert_eq!(found.iter().map(|variable| variable.name.as_str()).collect::<Vec<_>>(), ["PASS"]);
    }

    #[test]
    fn a_listed_variable_is_needed_if_the_application_reads_it_without_a_default() {
        for (file, code, is_expected) in [
            ("index.js", "sign(user, c.env.KEY)", true),
            ("page.astro", "const key = process.env.KEY\nfetch(key)", true),
            ("index.js", "use(process.env.KEY || 'a')", false),
            ("index.js", "use(process.env.KEY\n  ?? 'a')", false),
            ("index.ts", "const key: string = process.env.KEY\nif (key) use(key)", false),
            ("index.js", "const all = { key: env.KEY }\nall.key && use(all.key)", false),
            ("index.js", "use(env.KEY_ID, import.meta.env.KEY, env.PORT, env.OFF, env.VITE_URL)", false),
            ("drizzle.config.ts", "use(process.env.KEY)", false),
            ("seed.js", "use(process.env.KEY)", false),
            ("app.py", "connect(os.environ.get('KEY'))", true),
            ("app.py", "key = os.environ['KEY']", true),
            ("app.py", "use(os.getenv('KEY', 'a'))", false),
            ("app.py", "use(os.getenv('KEY') or 'a')", false),
            ("app.py", "key = os.getenv('KEY')\nif key:\n  use(key)", false),
            ("seed.py", "use(os.getenv('KEY'))", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(".env.example"), "export KEY = a b\nPORT=1\n# OFF=1\nVITE_URL=")
                .unwrap();
            fs::write(dir.path().join(file), code).unwrap();
            let tree = Tree::new(dir.path());
            let mut found = find(&tree).unwrap();
            found.extend(find_in_python(&tree).unwrap());
            let names: Vec<_> = found.iter().map(|variable| variable.name.as_str()).collect();
            assert_eq!(names.join(" "), if is_expected { "KEY" } else { "" }, "{file}: {code}");
        }
    }
}
