//! Finds the files in a project's image whose content the application would not get.

use std::path::{Path, PathBuf};

use crate::{
    advice::{code::Code, shipped_databases},
    file_rules::{APP_DIR, selection},
    plan::Plan,
    tree::has_extension,
};

impl Plan {
    /// The files, relative to its directory, that the volume at one of these `paths` of the container would hide.
    /// A Linux server has none, since its volumes get the project's files.
    pub fn files_under_volume(&self, paths: &[String]) -> anyhow::Result<Vec<PathBuf>> {
        let dirs: Vec<_> =
            paths.iter().filter_map(|path| Path::new(path).strip_prefix(APP_DIR).ok()).collect();
        if dirs.is_empty() || !self.is_python_wasm() {
            return Ok(Vec::new());
        }
        let entries = selection::select(&self.dir, false)?.entries;
        let files = entries.iter().filter(|entry| !entry.file_type().is_dir());
        let files = files.filter_map(|entry| entry.path().strip_prefix(&self.dir).ok());
        Ok(files.filter(|file| dirs.iter().any(|dir| file.starts_with(dir))).map(Path::to_owned).collect())
    }

    /// The SQLite files, relative to its directory, for which Python's `sqlite3` may open the replicated database instead.
    pub fn replaced_databases(&self) -> anyhow::Result<Vec<String>> {
        let mut files = if self.is_python_wasm() { Code::database_files(&self.dir)? } else { Vec::new() };
        if !files.is_empty() {
            shipped_databases::retain_writable(&mut files, &Code::read(&self.dir)?);
        }
        Ok(files)
    }

    pub(super) fn is_python_wasm(&self) -> bool {
        let manifest = self.manifest();
        !self.is_linux()
            && (has_extension(manifest, &["py"])
                || manifest.ends_with("requirements.txt")
                || manifest.ends_with("pyproject.toml"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_shipped_database_is_found_unless_it_is_reference_data_or_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let database = [&b"SQLite format 3\0"[..], &[0; 8192]].concat();
        fs::create_dir(dir.path().join("data")).unwrap();
        for name in ["data/shop", "cities.db", "local.db", "ignored.db"] {
            fs::write(dir.path().join(name), &database).unwrap();
        }
        fs::write(dir.path().join("empty.db"), "").unwrap();
        fs::write(dir.path().join(".naruignore"), "local.db").unwrap();
        fs::write(dir.path().join(".gitignore"), "ignored.db").unwrap();
        let project = |code: &str| {
            fs::write(dir.path().join("app.py"), format!("{code}\ndef app(environ, respond): pass")).unwrap();
            Plan::detect(dir.path()).unwrap().unwrap()
        };
        for (code, expected) in [
            ("", &[][..]),
            ("import sqlite3", &["cities.db", "data/shop"]),
            (
                "sqlite3.connect('data/shop')\nsqlite3.connect('file:cities.db?mode=ro', uri=True)",
                &["data/shop"],
            ),
            ("PATH = 'cities.db'\nsqlite3.connect(f'file:{PATH}?mode=ro', uri=True)", &["data/shop"]),
        ] {
            assert_eq!(project(code).replaced_databases().unwrap(), expected, "{code}");
        }
        let hidden = |path: &str| project("").files_under_volume(&[path.into()]).unwrap();
        assert_eq!(hidden("/app/data"), [Path::new("data/shop")]);
        assert!(hidden("/data").is_empty());
    }
}
