//! Adds to a refusal the files that may be the way out: projects in subdirectories, Dockerfiles at unusual paths, and
//! examples of missing files.

use std::collections::BTreeSet;

use anyhow::anyhow;

use super::dockerfile;
use crate::{
    manifest::{self, naru_toml::FILE_NAME},
    shell::path_argument,
    tree::{Tree, names_in},
};

/// The most files of one sort that a message names.
const MAX_NAMED: usize = 5;
/// The depth to which Dockerfiles and manifests are searched, as for `deploy/docker/Dockerfile`.
const MAX_DEPTH: usize = 3;
/// The parts of a file's name that mark it as an example.
const EXAMPLE_WORDS: [&str; 4] = ["dist", "example", "sample", "template"];

/// No recipe fits a project as a whole. Commands that only need a name drop this error, so the search for hints is left to those
/// that show it.
#[derive(Debug, thiserror::Error)]
#[error("{reason:#}")]
pub struct NoRecipe {
    pub tree: Tree,
    pub reason: anyhow::Error,
}

pub fn explain(tree: &Tree, refusal: anyhow::Error) -> anyhow::Error {
    let dockerfiles = tree.files(|entry| entry.depth() <= MAX_DEPTH).map(|path| tree.relative(&path));
    let dockerfiles =
        dockerfiles.filter(|path| is_dockerfile(&path.file_name().unwrap_or_default().to_string_lossy()));
    let dockerfiles: Vec<_> = dockerfiles.map(|path| path.display().to_string()).collect();
    let examples: Vec<_> = names_in(tree.dir())
        .unwrap_or_default()
        .into_iter()
        .filter(|name| is_example(name) && tree.has(name))
        .collect();
    let mut hints = Vec::new();
    let dir_with = |name: &str| {
        let files = tree.files(|entry| entry.depth() <= MAX_DEPTH).filter(|path| path.ends_with(name));
        let dir = files
            .filter_map(|path| Some(path.parent()?.to_owned()))
            .min_by_key(|dir| dir.components().count());
        dir.filter(|dir| dir != tree.dir())
    };
    if let Some(dir) = dir_with("manage.py") {
        hints.push(format!("{} has a Django project: deploy that directory", tree.relative(&dir).display()));
    }
    let projects = subprojects(tree);
    if let Some(first) = projects.first() {
        hints.push(format!(
            "if the application is in a subdirectory ({}), deploy each of its parts from there, as with `naru deploy {}`",
            list(&projects),
            path_argument(&tree.path(first))
        ));
    }
    if let Some(dir) = dir_with("index.html").filter(|_| hints.is_empty()) {
        let dir = tree.relative(&dir).display().to_string();
        hints.push(format!("if {dir} has the finished site, put `assets = {dir:?}` into naru.toml"));
    }
    let has_usual = dockerfile::FILE_NAMES.iter().any(|name| tree.has(name));
    if let Some(first) = dockerfiles.iter().min_by_key(|path| path.contains("dev")).filter(|_| !has_usual) {
        hints.push(format!(
            "the project has {}: to build one, put `build.dockerfile = {first:?}` into naru.toml",
            list(&dockerfiles)
        ));
    }
    if !examples.is_empty() {
        hints.push(format!("it may also need copies of its example files: {}", list(&examples)));
    }
    if hints.is_empty() { refusal } else { anyhow!("{refusal:#}; {}", hints.join("; ")) }
}

/// The subdirectories with a manifest. None if the top has one that is about a single project, as a `package.json` need not be.
fn subprojects(tree: &Tree) -> Vec<String> {
    let manifests = || manifest::FILE_NAMES.into_iter().filter(|name| !name.starts_with('.'));
    if manifests().any(|name| name != "package.json" && tree.has(name)) {
        return Vec::new();
    }
    let files = tree.files(|entry| entry.depth() <= MAX_DEPTH).map(|path| tree.relative(&path));
    let dirs: BTreeSet<_> = files
        .filter(|path| manifests().chain([FILE_NAME]).any(|name| path.ends_with(name)))
        .filter_map(|path| Some(path.parent()?.display().to_string()))
        .filter(|dir| !dir.is_empty())
        .collect();
    dirs.into_iter().collect()
}

fn is_dockerfile(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.split(['.', '-', '_']).any(|word| ["containerfile", "dockerfile"].contains(&word))
        && !name.ends_with("ignore")
}

/// `.env.example` and `config.sample.yml` are, and `example.png` is not.
fn is_example(name: &str) -> bool {
    name.split(['.', '-', '_']).skip(1).any(|word| EXAMPLE_WORDS.contains(&word))
}

fn list(names: &[String]) -> String {
    let more = if names.len() > MAX_NAMED { ", …" } else { "" };
    format!("{}{more}", names[..names.len().min(MAX_NAMED)].join(", "))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_refused_monorepo_gets_the_names_of_its_projects() {
        let dir = tempfile::tempdir().unwrap();
        let explain_with = |name: &str| {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
            explain(&Tree::new(dir.path()), anyhow!("refused")).to_string()
        };
        assert_eq!(explain_with("package.json"), "refused");
        assert_eq!(explain_with("node_modules/a/package.json"), "refused");
        assert!(explain_with("apps/web/package.json").contains("subdirectory (apps/web), deploy"));
        assert!(explain_with("apps/api/wrangler.toml").contains("(apps/api, apps/web)"));
        assert_eq!(explain_with("go.mod"), "refused");
        assert!(explain_with("docs/index.html").ends_with("put `assets = \"docs\"` into naru.toml"));
    }
}
