//! Lists the static files that are published. Everybody can read them, and the project may be somebody else's.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};

use super::{host_rules, layer::Listing, site_base};
use crate::{
    advice::{
        host_config::{self, UndeployedFiles},
        server_code,
    },
    assets::{Assets, Fallback},
    file_rules::{ASSETS_IGNORE_FILE as IGNORE_FILE, FileRules, WithheldFiles},
    tree::read_lossy,
};

/// The result of [`list`], apart from the files.
pub struct AssetFindings {
    pub withheld: WithheldFiles,
    /// See [`host_config::access_keys`].
    pub access_keys: BTreeMap<String, String>,
    /// See [`site_base::find`].
    pub expected_base: Option<String>,
    /// See [`site_base::find_origin`].
    pub script_origin: Option<String>,
}

/// The files of `assets`, without the files and directories `private`. Warns on stderr of omissions that may surprise.
pub fn list(assets: &Assets, private: &[PathBuf]) -> anyhow::Result<(Listing, AssetFindings)> {
    let dir = assets.dir.display();
    ensure!(assets.dir.is_dir(), "the assets {dir} are not a directory: build them, or correct the path");
    let root = assets.dir.canonicalize().with_context(|| format!("cannot read {dir}"))?;
    let project = assets.gitignore_root.as_deref().unwrap_or(&root);
    let configs = host_config::in_site(project, &assets.surrounding_dirs, &root);
    let projects: Vec<_> = assets.surrounding_dirs.iter().map(PathBuf::as_path).chain([project]).collect();
    let rule_files: Vec<_> =
        host_rules::RULE_FILES.iter().map(|name| root.join(name)).chain(configs.iter().cloned()).collect();
    let private = [private, rule_files.as_slice()].concat();
    let rules = FileRules::of_assets(&root, assets, &private)?;
    let undeployed = UndeployedFiles::read(&projects, &root)?;
    let listing = Listing::read(&root, |path| rules.includes(path) && !undeployed.contains(path))?;
    let files: Vec<_> = listing.files().collect();
    let access_keys = host_config::access_keys(&configs, project, &root, &files)?;
    for warning in host_rules::check(&root, &files)?.iter().chain(&rules.warnings) {
        eprintln!("naru: warning: {warning}");
    }
    let is_leaked = |path: &Path| server_code::is_source(path) && !rules.is_requested(path);
    if let Some(source) = listing.files().find(|path| is_leaked(&root.join(path))) {
        let source = source.display();
        bail!(
            "{source} in the assets {dir} seems to be a server's source code, and would be published: add it or its \
             directory to {IGNORE_FILE} there, or add `!/{source}` if it is meant for visitors"
        );
    }
    rules.check_sensitive(&files)?;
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
    let page = files.iter().find(|path| **path == Path::new("index.html"));
    let page = page.map(|page| read_lossy(&root.join(page))).unwrap_or_default();
    let (expected_base, script_origin) =
        (site_base::find(&page, &files), site_base::find_origin(&page, &files));
    // A path at which the site is served needs no change.
    let script_origin = script_origin.map(|origin| match origin.split_once('/') {
        Some((host, path)) if assets.base == Some(format!("/{path}")) => format!("{host}/"),
        _ => origin,
    });
    let withheld =
        rules.withheld(|path| rule_files.iter().any(|file| file == path)).with_lists(undeployed.lists);
    Ok((listing, AssetFindings { withheld, access_keys, expected_base, script_origin }))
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

        let assets = Assets { dir: dir.clone(), ..Assets::default() };
        let (listing, _) = list(&assets, &[dir.join("sql"), dir.join("prod.toml")]).unwrap();
        let expected: Vec<_> = public.into_iter().chain(["latest/a.html"]).map(Path::new).collect();
        assert_eq!(listing.files().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_link_to_a_parent_leaves_no_directory_in_the_layer() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("index.html"), "").unwrap();
        symlink(".", dir.path().join("again")).unwrap();
        let (listing, _) = list(&Assets { dir: dir.path().into(), ..Assets::default() }, &[]).unwrap();
        let archive = listing.archive("/", &mut 0).unwrap();
        assert_eq!(tar::Archive::new(archive.as_slice()).entries().unwrap().count(), 1);
    }

    #[test]
    fn a_loop_of_links_is_named() {
        let dir = tempfile::tempdir().unwrap();
        symlink("a", dir.path().join("b")).unwrap();
        symlink("b", dir.path().join("a")).unwrap();
        let error = list(&Assets { dir: dir.path().into(), ..Assets::default() }, &[]).err().unwrap();
        assert!(error.to_string().contains("/a is in a loop of symbolic links"), "{error:#}");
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
            let build_start = Some(std::time::UNIX_EPOCH);
            let assets = Assets { dir, gitignore_root, has_build_output, build_start, ..Assets::default() };
            let (listing, _) = list(&assets, &[]).unwrap();
            listing.files().map(|path| path.display().to_string()).collect::<Vec<_>>()
        };
        assert_eq!(files(project.path().to_owned(), false), ["bundle.js", "docs/a.html", "notes.txt"]);
        assert_eq!(files(project.path().join("docs"), false), ["a.html"]);
        assert_eq!(files(project.path().join("dist"), false), ["a.js"]);
        assert_eq!(files(project.path().join("docs"), true), ["a.html", "built.js"]);
        assert_eq!(files(project.path().join("out"), false), ["data.json"]);
    }

    #[test]
    fn other_hosts_configurations_and_the_files_that_they_ignore_are_not_published() {
        let project = tempfile::tempdir().unwrap();
        let dir = project.path().canonicalize().unwrap();
        for (name, text) in [
            (".vercelignore", "web/drafts\nweb"),
            ("firebase.json", r#"{"hosting": {"public": "web", "ignore": ["**/.*", "*.csv"]}}"#),
            ("vercel.json", r#"{"redirects": [{"source": "/", "destination": "/login"}]}"#),
            ("web/.well-known/a", ""),
            ("web/config/staticwebapp.config.json", r#"{"routes": [{"allowedRoles": ["staff"]}]}"#),
            ("web/drafts/a.html", ""),
            ("web/index.html", ""),
            ("web/pay.csv", ""),
        ] {
            fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
            fs::write(dir.join(name), text).unwrap();
        }
        let assets = Assets { dir: dir.join("web"), gitignore_root: Some(dir), ..Assets::default() };
        let (listing, findings) = list(&assets, &[]).unwrap();
        assert_eq!(listing.files().collect::<Vec<_>>(), [".well-known/a", "index.html"].map(Path::new));
        assert_eq!(
            findings.access_keys.into_values().collect::<Vec<_>>(),
            ["vercel.json (for index.html)", "staticwebapp.config.json"]
        );
    }

    #[test]
    fn a_database_is_published_or_left_out_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("index.html"), "").unwrap();
        fs::write(dir.path().join("monday"), "SQLite format 3\0").unwrap();
        let count = |rule: &str| {
            fs::write(dir.path().join(IGNORE_FILE), rule).unwrap();
            let assets = Assets { dir: dir.path().into(), ..Assets::default() };
            list(&assets, &[]).map(|(listing, _)| listing.files().count()).map_err(|error| error.to_string())
        };
        assert!(count("").unwrap_err().contains("add `!/monday` to publish it"));
        assert_eq!([count("!/monday"), count("/monday")], [Ok(2), Ok(1)]);
    }

    #[test]
    fn a_server_s_source_is_published_only_on_request() {
        let count = |name: &str, text: &str, rule: &str| {
            let dir = tempfile::tempdir().unwrap();
            fs::create_dir_all(dir.path().join("backend/functions")).unwrap();
            for (name, text) in [("index.html", ""), (name, text), (IGNORE_FILE, rule)] {
                fs::write(dir.path().join(name), text).unwrap();
            }
            let assets = Assets { dir: dir.path().into(), ..Assets::default() };
            list(&assets, &[]).map(|(listing, _)| listing.files().count())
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
