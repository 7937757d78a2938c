//! A server that Babel compiles while it runs needs Babel's settings, which are hidden files, and its `devDependencies`.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::advice::code::Code;

const HIDDEN_SETTINGS: [&str; 5] =
    [".babelrc", ".babelrc.cjs", ".babelrc.js", ".babelrc.json", ".babelrc.mjs"];
/// The commands and modules that compile at run time.
const COMPILERS: [&str; 4] = ["babel-node", "@babel/register", "babel-register", "babel-core/register"];

/// The additions to a server's image. Empty for one that does not run Babel.
#[derive(Default)]
pub struct BabelFiles {
    /// Settings abbreviate the names of presets and plugins, so these are all of Babel's among the `devDependencies`.
    pub packages: Vec<String>,
    pub settings: Vec<PathBuf>,
}

impl BabelFiles {
    /// `package` is the `package.json` in `dir`, and `command` starts the server.
    pub fn find(dir: &Path, package: &Value, command: &str, code: &Code) -> Self {
        if !COMPILERS.iter().any(|name| command.contains(name)) && code.find(&COMPILERS).is_none() {
            return Self::default();
        }
        let names = package["devDependencies"].as_object().into_iter().flat_map(serde_json::Map::keys);
        let is_file = |path: &PathBuf| path.symlink_metadata().is_ok_and(|file| file.is_file());
        Self {
            packages: names.filter(|name| name.contains("babel")).cloned().collect(),
            settings: HIDDEN_SETTINGS.iter().map(|name| dir.join(name)).filter(is_file).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::tree::Tree;

    #[test]
    fn only_a_server_that_runs_babel_gets_its_settings_and_presets() {
        let package = json!({ "devDependencies": { "@babel/preset-env": "7", "jest": "30" } });
        for (command, source, expected) in [
            ("babel-node index.js", "", 1),
            ("node index.js", "require('@babel/register')", 1),
            ("node dist/index.js", "", 0),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(".babelrc"), "{}").unwrap();
            fs::write(dir.path().join("index.js"), source).unwrap();
            let code = Code::of_tree(&Tree::new(dir.path())).unwrap();
            let found = BabelFiles::find(dir.path(), &package, command, &code);
            assert_eq!((found.packages.len(), found.settings.len()), (expected, expected), "{command}");
        }
    }
}
