//! Selects the static files that are published. Everybody can read them, and the project may be somebody else's.

use std::{
    collections::HashSet,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use walkdir::WalkDir;

use super::{Assets, Fallback, layer::Listing};
use crate::{
    gitignore::{Gitignore, IgnoredFiles},
    server_code,
};

/// Further files to leave out, in Git's syntax. It is also read by Cloudflare's tools.
const IGNORE_FILE: &str = ".assetsignore";
/// Names that are private at any depth, as are hidden ones.
const PRIVATE_NAMES: [&str; 4] = ["naru.toml", "runtime-config.toml", "node_modules", "_worker.js"];
/// The usual endings of the names of files with secrets or private keys.
const SECRET_ENDINGS: [&str; 6] = [".env", ".key", "key.pem", "id_ecdsa", "id_ed25519", "id_rsa"];
/// The extensions by which the output of a build is recognized.
const BUILT_EXTENSIONS: [&str; 5] = ["css", "html", "js", "mjs", "wasm"];
/// Rules for other hosts.
const RULE_FILES: [&str; 2] = ["_headers", "_redirects"];

/// The files of `assets`, without the files and directories `private`. Warns on stderr of links, rules and
/// ignored files that are left out.
pub fn list(assets: &Assets, private: &[PathBuf]) -> anyhow::Result<Listing> {
    let dir = assets.dir.display();
    ensure!(assets.dir.is_dir(), "the assets {dir} are not a directory: build them, or correct the path");
    let root = assets.dir.canonicalize().with_context(|| format!("cannot read {dir}"))?;
    let mut private: Vec<_> = private.iter().filter_map(|path| path.canonicalize().ok()).collect();
    for path in RULE_FILES.map(|name| root.join(name)).into_iter().filter(|path| path.is_file()) {
        eprintln!("naru: warning: the rules in {} have no effect in Naru", path.display());
        private.push(path);
    }
    // A directory of migrations may also contain the assets.
    private.retain(|path| path.starts_with(&root));
    let ignored = [Gitignore::read_file(&root, IGNORE_FILE)?];
    let is_public = |path: &Path| {
        let is_private = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            is_private_name(&name) || Gitignore::any_ignores(&ignored, path, path.is_dir())
        };
        !private.iter().any(|other| path.starts_with(other))
            && !path.ancestors().take_while(|path| *path != root).any(is_private)
    };
    let mut untracked = HashSet::new();
    if let Some(project) = &assets.gitignore_root {
        let is_exempt = |path: &Path| assets.has_build_output && seems_built(path);
        let found = IgnoredFiles::find(&root, project, IGNORE_FILE, |path| !is_public(path), is_exempt)?;
        if let Some(warning) = found.warning {
            eprintln!("naru: warning: {warning}");
        }
        untracked = found.paths;
    }
    let listing = Listing::read(&root, |path| {
        is_public(path) && !path.ancestors().any(|path| untracked.contains(path))
    })?;
    let is_leaked = |path: &Path| server_code::is_source(path) && ignored[0].ignores(path, false).is_none();
    if let Some(source) = listing.files().find(|path| is_leaked(&root.join(path))) {
        let source = source.display();
        bail!(
            "{source} in the assets {dir} seems to be a server's source code, and would be published: add it or its \
             directory to {IGNORE_FILE} there, or add `!/{source}` if it is meant for visitors"
        );
    }
    for link in &listing.outward_links {
        eprintln!("naru: warning: the link {} leaves the assets, so it is not served", link.display());
    }
    ensure!(
        listing.files().next().is_some(),
        "the assets {dir} have no file to serve: build them, or correct the path"
    );
    match assets.fallback {
        Some(Fallback::SinglePageApplication) => ensure!(
            listing.files().any(|path| path == "index.html"),
            "the fallback single-page-application needs an index.html in {dir}: add one, or choose another fallback"
        ),
        Some(Fallback::NotFoundPage) => ensure!(
            listing.files().any(|path| path.ends_with("404.html")),
            "the fallback 404-page needs a 404.html in {dir}: add one, or choose another fallback"
        ),
        None => {}
    }
    Ok(listing)
}

/// Whether `path` is a script, style sheet or page, or a directory with one.
fn seems_built(path: &Path) -> bool {
    WalkDir::new(path)
        .into_iter()
        .flatten()
        .any(|entry| server_code::has_extension(entry.path(), &BUILT_EXTENSIONS))
}

fn is_private_name(name: &str) -> bool {
    // `~` and `#` end the names of editors' backups.
    (name.starts_with('.') && name != ".well-known")
        || name.ends_with(['~', '#'])
        || PRIVATE_NAMES.contains(&name)
        || SECRET_ENDINGS.iter().any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn private_files_are_left_out_also_behind_links() {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join(".site");
        let public = [".well-known/security.txt", "docs/a.html", "index.html"];
        let private = [
            "../outside.txt",
            ".env",
            ".git/config",
            ".well-known/.key",
            "docs/naru.toml",
            "drafts/a.html",
            "id_rsa",
            "index.html~",
            "prod.env",
            "secrets.txt",
            "node_modules/a/index.js",
            "prod.toml",
            "sql/1.sql",
        ];
        for name in public.iter().chain(&private) {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), "").unwrap();
        }
        fs::write(dir.join(IGNORE_FILE), b"\xef\xbb\xbfdrafts/\n# caf\xe9\nsecret**").unwrap();
        let targets = ["../outside.txt", "..", ".", ".env", ".git", "drafts/a.html", "sql/1.sql", "missing"];
        for (number, target) in targets.iter().enumerate() {
            symlink(target, dir.join(format!("link{number}"))).unwrap();
        }
        symlink("docs", dir.join("latest")).unwrap();

        let assets = Assets {
            dir: dir.clone(),
            fallback: None,
            is_handler_first: false,
            gitignore_root: None,
            has_build_output: false,
        };
        let listing = list(&assets, &[dir.join("sql"), dir.join("prod.toml")]).unwrap();
        let expected: Vec<_> = public.into_iter().chain(["latest/a.html"]).map(Path::new).collect();
        assert_eq!(listing.files().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn files_that_git_ignores_are_private_beside_the_project_but_not_in_the_output_of_its_build() {
        let project = tempfile::tempdir().unwrap();
        for (name, text) in [
            (".git/HEAD", ""),
            (".gitignore", "credentials.json\n/dist\n/out/*\n*.js"),
            (IGNORE_FILE, "!/bundle.js"),
            ("bundle.js", ""),
            ("credentials.json", ""),
            ("dist/a.js", ""),
            ("docs/.gitignore", "notes.txt"),
            ("docs/a.html", ""),
            ("docs/credentials.json", ""),
            ("docs/notes.txt", ""),
            ("docs/built.js", ""),
            ("notes.txt", ""),
            ("out/data.json", ""),
        ] {
            let path = project.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        symlink("dist/a.js", project.path().join("link")).unwrap();
        let files = |dir: PathBuf, has_build_output: bool| {
            let gitignore_root = Some(project.path().to_owned());
            let assets =
                Assets { dir, fallback: None, is_handler_first: false, gitignore_root, has_build_output };
            let listing = list(&assets, &[]).unwrap();
            listing.files().map(|path| path.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(files(project.path().to_owned(), false), ["bundle.js", "docs/a.html", "notes.txt"]);
        assert_eq!(files(project.path().join("docs"), false), ["a.html"]);
        assert_eq!(files(project.path().join("dist"), false), ["a.js"]);
        assert_eq!(files(project.path().join("docs"), true), ["a.html", "built.js"]);
        assert_eq!(files(project.path().join("out"), false), ["data.json"]);
    }

    #[test]
    fn a_server_s_source_is_published_only_on_request() {
        let count = |name: &str, text: &str, rule: &str| {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join("backend/functions")).unwrap();
            for (name, text) in [("index.html", ""), (name, text), (IGNORE_FILE, rule)] {
                fs::write(dir.path().join(name), text).unwrap();
            }
            let assets = Assets {
                dir: dir.path().into(),
                fallback: None,
                is_handler_first: false,
                gitignore_root: None,
                has_build_output: false,
            };
            list(&assets, &[]).map(|listing| listing.files().count())
        };
        for (name, text) in [
            ("backend/login.php", ""),
            ("backend/app.py", ""),
            ("backend/functions/a.js", "export function onRequest() {}"),
            ("backend/worker.js", "export default { fetch(request) { return new Response() } }"),
            ("backend/server.js", "require('express')().listen(80)"),
        ] {
            assert!(count(name, text, "").unwrap_err().to_string().starts_with(name));
            assert_eq!(count(name, text, "backend").unwrap(), 1);
            assert_eq!(count(name, text, &format!("!/{name}")).unwrap(), 2);
        }
        assert_eq!(count("main.js", "history.listen(render)", "").unwrap(), 2);
    }
}
