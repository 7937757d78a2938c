//! Reads from a Django project's source text how its Dockerfile starts it, and whether it shows debug pages. Nothing is run.

use std::{collections::BTreeSet, path::PathBuf};

use super::code::Code;
use crate::tree::read_lossy;

/// Texts in the names of base images that have no shell.
const WITHOUT_SHELL: [&str; 6] = ["cgr.dev", "chainguard", "chisel", "dhi.io", "distroless", "scratch"];

/// The words of a Dockerfile's `CMD` and `ENTRYPOINT`, and of the project's scripts that these lead to.
pub struct StartCommand {
    words: BTreeSet<String>,
    has_shell: bool,
}

impl StartCommand {
    /// `files` are the project's.
    pub fn read(dockerfile: &str, mut files: Vec<PathBuf>) -> Self {
        let text = dockerfile.replace('\r', "").replace("\\\n", " ");
        let arguments = |name: &str| -> Vec<String> {
            let instructions =
                text.lines().filter_map(|line| line.trim_start().split_once(char::is_whitespace));
            instructions
                .filter(|(own, _)| own.eq_ignore_ascii_case(name))
                .map(|(_, rest)| rest.to_owned())
                .collect()
        };
        let mut words = split(&[arguments("CMD"), arguments("ENTRYPOINT")].concat().join("\n"));
        files.retain(|file| !file.ends_with("manage.py"));
        while let Some(index) = files.iter().position(|file| {
            file.file_name().and_then(|name| name.to_str()).is_some_and(|name| words.contains(name))
        }) {
            words.extend(split(&read_lossy(&files.swap_remove(index))));
        }
        let base = arguments("FROM").pop().unwrap_or_default();
        Self { words, has_shell: !WITHOUT_SHELL.iter().any(|name| base.contains(*name)) }
    }

    pub fn migrates(&self) -> bool {
        self.words.iter().any(|word| word.trim_start_matches('-').starts_with("migrate"))
    }

    /// The module that the server imports, such as `shop.wsgi`.
    pub fn module(&self) -> Option<String> {
        let is_module = |word: &&String| matches!(word.rsplit_once('.'), Some((_, "asgi" | "wsgi")));
        self.words.iter().find(is_module).cloned()
    }

    /// The reason why a command in its place cannot reach the server's database: a clause that can follow "since".
    pub fn reason_against_release(&self) -> Option<&'static str> {
        let has = |texts: &[&str]| texts.iter().any(|text| self.words.contains(*text));
        let names_database = self.words.iter().any(|word| word.contains("DATABASE") || word.contains("DB_"));
        if !self.has_shell {
            Some("its image has no shell")
        } else if has(&["DJANGO_SETTINGS_MODULE", "--settings", ".env"])
            || (has(&["export"]) && names_database)
        {
            Some("its start command chooses the settings")
        } else {
            None
        }
    }
}

/// The words outside lines of comments. Each component of a path is one.
fn split(script: &str) -> BTreeSet<String> {
    let lines = script.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c)));
    words.map(String::from).collect()
}

/// The file that turns `DEBUG` on, if no code can turn it off. `variable` gives the values that the container gets.
pub fn debug_file(code: &Code, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut found = None;
    for (file, text) in code.files() {
        let values =
            text.lines().filter_map(|line| line.strip_prefix("DEBUG")?.trim_start().strip_prefix('='));
        for value in values {
            if !is_on(value, &variable) {
                return None;
            }
            found = Some(file.to_owned());
        }
    }
    found
}

/// The file that has the value of `SECRET_KEY`, if no code can replace that.
pub fn secret_key_file(code: &Code) -> Option<String> {
    let values = code.files().flat_map(|(file, text)| {
        let values =
            text.lines().filter_map(|line| line.strip_prefix("SECRET_KEY")?.trim_start().strip_prefix('='));
        values.map(move |value| value.trim_start().starts_with('"').then_some(file))
    });
    values.collect::<Option<Vec<_>>>()?.pop().map(String::from)
}

/// Whether a Python expression with double quotes is known to be true: `True`, or a call that reads a variable with a default.
fn is_on(expression: &str, variable: impl Fn(&str) -> Option<String>) -> bool {
    let expression = expression.split('#').next().unwrap_or_default().trim();
    let Some((_, call)) = expression.split_once("(\"") else { return expression == "True" };
    let Some((name, rest)) = call.split_once('"') else { return false };
    let default = rest.split([',', ')']).nth(1).filter(|_| rest.starts_with(',')).unwrap_or_default();
    let default = default.trim().trim_start_matches("default=").trim_matches('"');
    let value = variable(name).unwrap_or_else(|| default.into());
    // Names such as PRODUCTION are compared in all sorts of ways.
    name.contains("DEBUG")
        && ["1", "true", "yes", "on"].contains(&value.to_lowercase().as_str())
        && !["not ", "!=", " and ", " if "].iter().any(|word| expression.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_is_on_only_where_the_text_leaves_no_doubt() {
        for (expression, value, expected) in [
            (" True # Never in production.", None, true),
            ("False", None, false),
            (r#"os.environ.get("DEBUG", "1") == "1""#, None, true),
            (r#"os.environ.get("DEBUG", "1") == "1""#, Some("0"), false),
            (r#"os.getenv("DEBUG", "False") == "True""#, None, false),
            (r#"os.getenv("DEBUG") == "True""#, None, false),
            (r#"os.getenv("DEBUG") == "True""#, Some("True"), true),
            (r#"config("DJANGO_DEBUG", default=True, cast=bool)"#, None, true),
            (r#"not env.bool("NO_DEBUG", True)"#, None, false),
        ] {
            assert_eq!(is_on(expression, |_| value.map(String::from)), expected, "{expression}");
        }
    }
}
