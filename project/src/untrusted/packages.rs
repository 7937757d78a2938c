//! Installs the `dependencies` of a stranger's `package.json`, only from the operator's registry, and without scripts.

use std::{fs, path::Path, sync::LazyLock};

use anyhow::{Context as _, ensure};
use regex::Regex;
use serde_json::{Map, Value};
use tokio::process::Command;
use walkdir::WalkDir;

use super::confinement::Confinement;
use crate::{
    build::{OTHER_LOCKS, query, run_tool},
    detect::javascript::read_package,
    tree::read_json,
};

const LOCK: &str = "package-lock.json";
/// The keys of `package.json` that decide about the packages of a bundle.
const KEYS: [&str; 3] = ["dependencies", "optionalDependencies", "overrides"];
const FLAGS: [&str; 12] = [
    "--allow-directory=none",
    "--allow-file=none",
    "--allow-git=none",
    "--allow-remote=none",
    "--cache=cache",
    "--ignore-scripts",
    "--loglevel=error",
    "--no-audit",
    "--no-bin-links",
    "--no-fund",
    "--no-update-notifier",
    "--prefix=.",
];

/// Gives the copy in `dir` its `node_modules`, unless it has brought them. npm works in the new directory `work`, and so sees
/// neither the project's `.npmrc` nor its workspaces.
pub async fn install(dir: &Path, work: &Path) -> anyhow::Result<()> {
    let package = read_package(dir)?;
    if dir.join("node_modules").exists() || package["dependencies"].as_object().is_none_or(Map::is_empty) {
        return Ok(());
    }
    let has_lock = dir.join(LOCK).is_file();
    if let Some((lock, _)) = OTHER_LOCKS.iter().find(|(lock, _)| !has_lock && dir.join(lock).exists()) {
        anyhow::bail!(
            "only npm installs its packages, and that would ignore {lock}: add {LOCK} or node_modules"
        );
    }
    fs::create_dir(work)?;
    let lists: Map<_, _> =
        KEYS.iter().filter_map(|key| Some(((*key).to_owned(), package.get(key)?.clone()))).collect();
    fs::write(work.join("package.json"), serde_json::to_vec(&lists)?)?;
    if has_lock {
        check_lock(&read_json(&dir.join(LOCK))?)?;
        fs::copy(dir.join(LOCK), work.join(LOCK))?;
    }
    // An older npm would ignore the flags.
    let default = query(work, "npm", &["config", "get", "allow-directory"]).await;
    ensure!(
        default.is_some_and(|value| ["all", "root", "none"].contains(&value.trim())),
        "its packages need an npm that has the setting `allow-directory`: install the latest"
    );
    eprintln!("naru: installing the packages of package.json, without their scripts");
    let mut npm = Command::new("npm");
    npm.arg("install").args(FLAGS).env("TMPDIR", work).current_dir(work);
    Confinement::for_installer(work).run(async move || run_tool("npm install", &mut npm).await).await?;
    let installed = work.join("node_modules");
    // npm follows a lock file's links to directories, whatever its flags say.
    for entry in WalkDir::new(&installed).follow_root_links(false) {
        let entry = entry.context("npm has installed nothing")?;
        ensure!(
            !entry.path_is_symlink(),
            "{LOCK} makes {} a link: use a package of the registry",
            entry.path().strip_prefix(work)?.display()
        );
    }
    Ok(fs::rename(installed, dir.join("node_modules"))?)
}

/// npm would look a local package up before it refuses it, and so tell whether that path exists.
fn check_lock(lock: &Value) -> anyhow::Result<()> {
    // A URL, a version or an alias. npm may take other texts for paths.
    static OF_REGISTRY: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^(https?://.*|(npm:(@[\w.-]+/)?[\w.-]+@)?\d+\.\d+\.\d+[\w.+-]*)$")
            .expect("the pattern is valid")
    });
    let lists = [&lock["packages"], &lock["dependencies"]].into_iter().filter_map(Value::as_object);
    // The entry without a name is the project.
    for (name, package) in lists.flatten().filter(|(name, package)| !name.is_empty() && package.is_object()) {
        let mut origins = ["resolved", "version"].into_iter().filter_map(|key| package[key].as_str());
        let is_local = package.get("link").is_some()
            || name.starts_with('/')
            || name.split('/').any(|part| part == "..")
            || origins.any(|origin| !OF_REGISTRY.is_match(origin));
        ensure!(
            !is_local,
            "{LOCK} takes {name} from elsewhere than a registry: use a package of the registry"
        );
        check_lock(package)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lock_file_may_name_no_path() {
        for (package, is_accepted) in [
            (
                json!({ "version": "1.2.3-rc.1", "resolved": "https://example.com/a.tgz", "dependencies": { "b": "^1" } }),
                true,
            ),
            (json!({ "version": "npm:@b/c@1.2.3" }), true),
            (json!({ "version": "/etc" }), false),
            (json!({ "version": "1.2.3", "resolved": "file:/etc" }), false),
            (json!({ "link": true }), false),
            (json!({ "dependencies": { "b": { "version": "../b" } } }), false),
        ] {
            for key in ["packages", "dependencies"] {
                let lock = json!({ key: { "": { "version": "1" }, "a": package } });
                assert_eq!(check_lock(&lock).is_ok(), is_accepted, "{lock}");
            }
        }
    }
}
