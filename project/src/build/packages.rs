//! Installs a project's dependencies into its own directory, when their list has changed.
//!
//! The list is copied beside the packages after a successful installation. So an interrupted one is repeated.
//! **Invariant:** `package.json` and the lock files stay as the user has them.

mod lock_files;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tokio::process::Command;

use self::lock_files::SavedLockFiles;
use super::{
    process,
    toolchain::{COMPONENTIZE_PY, Toolchain, is_installed},
};
use crate::tree::read_json;

/// The name of the copy.
const INSTALLED: &str = ".naru-installed";
/// The lock files of other package managers than npm.
pub const OTHER_LOCKS: [(&str, &str); 4] =
    [("pnpm-lock.yaml", "pnpm"), ("yarn.lock", "yarn"), ("bun.lock", "bun"), ("bun.lockb", "bun")];
const NPM: &str = "npm";

/// Why the package manager of a project cannot run.
#[derive(Debug, thiserror::Error)]
enum ManagerError {
    #[error(
        "package.json names the package manager {0:?}, which Naru does not know: set `build.command` in naru.toml"
    )]
    Unknown(String),
    #[error(
        "the project uses {program}, as its {origin} says, and that is not on the PATH: install {program}"
    )]
    Missing { program: &'static str, origin: &'static str },
}

/// The treatment of build scripts that pnpm skips, because the project has not approved them.
#[derive(Clone, Copy, PartialEq)]
enum SkippedScripts {
    /// Such packages are tools, such as esbuild, which either work or make the build fail.
    Warn,
    /// A server would lack its add-ons only once it runs.
    AsConfigured,
}

/// The package manager of a JavaScript project.
struct Manager<'a> {
    program: &'static str,
    /// The directory in which it installs. A monorepo has its packages at the top.
    root: &'a Path,
    /// The name of the file that decides for it.
    origin: &'static str,
}

impl<'a> Manager<'a> {
    /// The one that `package.json` names, or else that of the lock file, in `dir` or at the top of its monorepo.
    fn find(dir: &'a Path, is_installed: impl Fn(&str) -> bool) -> Result<Self, ManagerError> {
        let npm = Self { program: NPM, root: dir, origin: "package.json" };
        let package = |root: &Path| read_json(&root.join("package.json")).unwrap_or_default();
        let is_workspace = |root: &Path| {
            root.join("pnpm-workspace.yaml").is_file() || package(root).get("workspaces").is_some()
        };
        let mut declared = None;
        for root in dir.ancestors().filter(|root| *root == dir || is_workspace(root)) {
            let locks = OTHER_LOCKS.into_iter().filter(|(lock, _)| root.join(lock).exists());
            let has_npm_lock = root.join("package-lock.json").exists();
            if let Some(program) = declared_manager(&package(root))? {
                declared = Some(Self { program, root: if program == NPM { dir } else { root }, ..npm });
            }
            // A project with the lock files of two managers works with either.
            let mut usable = locks.filter(|(_, program)| !has_npm_lock || is_installed(program));
            if let Some((origin, program)) = usable.next() {
                return Ok(declared.map_or(Self { program, root, origin }, |declared| {
                    if declared.program == program { Self { root, ..declared } } else { declared }
                }));
            }
            if has_npm_lock {
                break;
            }
        }
        Ok(declared.unwrap_or(npm))
    }

    /// The program that runs the scripts of `dir`. If the manager is missing, npm can use the packages that it has
    /// installed, unless the project rules npm out.
    fn script_runner(
        &self,
        dir: &Path,
        is_installed: impl Fn(&str) -> bool,
    ) -> Result<&'static str, ManagerError> {
        let Self { program, origin, root } = *self;
        if is_installed(program) {
            return Ok(program);
        }
        // npm obeys the top of a monorepo only if that lists its workspaces in package.json.
        let package = |dir: &Path| read_json(&dir.join("package.json")).unwrap_or_default();
        let obeyed = if package(root).get("workspaces").is_some() { root } else { dir };
        if root.join("node_modules").is_dir() && allows_npm(&package(obeyed)) {
            Ok(NPM)
        } else {
            Err(ManagerError::Missing { program, origin })
        }
    }

    fn install_command(&self, skipped: SkippedScripts) -> Command {
        let mut command = Command::new(self.program);
        command.arg("install").current_dir(self.root);
        if self.program == NPM {
            command.args(["--no-fund", "--no-audit", "--no-save"]);
        }
        // Later versions of Yarn run no script with an outdated lock file, so it could not be restored.
        let is_of_later_yarn = |lock: String| lock.contains("\n__metadata:");
        if self.program == "yarn"
            && std::fs::read_to_string(self.root.join("yarn.lock")).is_ok_and(is_of_later_yarn)
        {
            command.arg("--immutable");
        }
        // Corepack would add `packageManager` to package.json.
        command.env("COREPACK_ENABLE_AUTO_PIN", "0");
        // Since version 11, pnpm fails by default, and so for most projects that were written with an earlier one.
        if self.program == "pnpm" && skipped == SkippedScripts::Warn {
            command.env("pnpm_config_strict_dep_builds", "false");
        }
        command
    }

    fn lock_files(&self) -> impl Iterator<Item = PathBuf> {
        OTHER_LOCKS
            .into_iter()
            .filter(|(_, other)| *other == self.program)
            .map(|(lock, _)| self.root.join(lock))
    }

    fn check_installed(&self) -> Result<(), ManagerError> {
        let Self { program, origin, .. } = *self;
        if is_installed(program) { Ok(()) } else { Err(ManagerError::Missing { program, origin }) }
    }
}

/// The manager of `packageManager`, as Corepack reads it, or else the first of `devEngines`.
fn declared_manager(package: &serde_json::Value) -> Result<Option<&'static str>, ManagerError> {
    let engines = &package["devEngines"]["packageManager"];
    let names = [&package["packageManager"], &engines["name"], &engines[0]["name"]];
    let Some(name) = names.into_iter().find_map(|name| name.as_str()?.split('@').next()) else {
        return Ok(None);
    };
    let known = [NPM, "pnpm", "yarn", "bun"].into_iter().find(|known| *known == name);
    known.map(Some).ok_or_else(|| ManagerError::Unknown(name.into()))
}

/// Whether `devEngines` lets npm run scripts. If no entry of a list matches, npm follows `onFail` of the last one.
fn allows_npm(package: &serde_json::Value) -> bool {
    let engines = match &package["devEngines"]["packageManager"] {
        serde_json::Value::Null => return true,
        serde_json::Value::Array(engines) => engines.as_slice(),
        engine => std::slice::from_ref(engine),
    };
    engines.iter().any(|engine| engine["name"] == NPM)
        || engines.last().is_none_or(|last| matches!(last["onFail"].as_str(), Some("warn" | "ignore")))
}

/// Returns the shell that runs the build command `line` in `dir`, after installing the packages that it needs.
///
/// Spin and wash leave that step to the user, so a clone of their projects lacks the packages.
pub async fn shell(line: &str, dir: &Path) -> anyhow::Result<Command> {
    match Toolchain::of_command(line) {
        Some(Toolchain::Node) if dir.join("package.json").is_file() && !is_npm_install(line) => {
            install_with_npm(dir).await?;
        }
        // One on the PATH belongs to an environment that the user has chosen.
        Some(Toolchain::ComponentizePy) if !is_installed(COMPONENTIZE_PY) => {
            return python_shell(line, dir).await;
        }
        _ => {}
    }
    let mut command = process::shell(line);
    command.current_dir(dir);
    Ok(command)
}

/// Whether a shell command begins by installing the packages of npm.
pub fn is_npm_install(line: &str) -> bool {
    let words: Vec<_> = line.split([' ', ';', '&']).collect();
    matches!(words[..], ["npm", "install" | "i" | "ci", ..])
}

/// Returns the shell that runs `line` in `dir` and its `.venv`, after installing `requirements.txt` there.
pub async fn python_shell(line: &str, dir: &Path) -> anyhow::Result<Command> {
    let environment = install_with_pip(dir).await?;
    let mut command = shell_with([environment.join("bin")], line, dir)?;
    command.env("VIRTUAL_ENV", environment);
    Ok(command)
}

/// Returns the shell that runs `line` in `dir`. Like a script of npm, it finds the programs of the installed packages.
pub fn node_shell(line: &str, dir: &Path) -> anyhow::Result<Command> {
    let absolute = std::path::absolute(dir).context("cannot find the working directory")?;
    let dirs = absolute.ancestors().map(|dir| dir.join("node_modules/.bin"));
    shell_with(dirs.filter(|dir| dir.is_dir()), line, dir)
}

/// The shell that runs `line` in `dir`, with `first` at the start of its `PATH`.
fn shell_with(first: impl IntoIterator<Item = PathBuf>, line: &str, dir: &Path) -> anyhow::Result<Command> {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let path = first.into_iter().chain(std::env::split_paths(&inherited));
    let path = std::env::join_paths(path).context("the project's path must not contain a colon")?;
    let mut command = process::shell(line);
    command.env("PATH", path).current_dir(dir);
    Ok(command)
}

/// Installs the packages, and runs the script `build`, with the project's own package manager.
pub async fn build_with_npm(dir: &Path) -> anyhow::Result<()> {
    install_with_npm(dir).await?;
    let line = build_script_command(dir)?;
    // pnpm may install again before it runs a script.
    let _saved = SavedLockFiles::read(Manager::find(dir, is_installed)?.lock_files());
    process::run(&line, process::shell(&line).current_dir(dir)).await
}

/// The shell command with which the project's package manager runs the script `build`.
pub fn build_script_command(dir: &Path) -> anyhow::Result<String> {
    Ok(format!("{} run build", Manager::find(dir, is_installed)?.script_runner(dir, is_installed)?))
}

/// Installs the packages of `package.json` with the project's own package manager. Another one would ignore its lock file, and
/// destroy its layout.
pub async fn install_with_npm(dir: &Path) -> anyhow::Result<()> {
    install_packages(dir, SkippedScripts::Warn).await
}

/// As [`install_with_npm`], for packages that are deployed as they are.
pub async fn install_for_server(dir: &Path) -> anyhow::Result<()> {
    install_packages(dir, SkippedScripts::AsConfigured).await
}

async fn install_packages(dir: &Path, skipped: SkippedScripts) -> anyhow::Result<()> {
    let manager = Manager::find(dir, is_installed)?;
    let Manager { program, root, .. } = manager;
    if let Err(error) = manager.check_installed() {
        // The packages may come from another host, or from a manager that runs through `npx`.
        let has_packages = root.join("node_modules").is_dir() || root.join(".pnp.cjs").is_file();
        return if has_packages { Ok(()) } else { Err(error.into()) };
    }
    let lists: Vec<_> = [dir.join("package.json"), dir.join("package-lock.json")]
        .into_iter()
        .chain(manager.lock_files())
        .collect();
    // Yarn's Plug'n'Play has no node_modules.
    let packages = root.join(if root.join(".pnp.cjs").is_file() { ".yarn" } else { "node_modules" });
    when_changed(&lists, &packages, async {
        eprintln!("naru: installing the packages of package.json");
        let _saved = SavedLockFiles::read(manager.lock_files());
        process::run(&format!("{program} install"), &mut manager.install_command(skipped)).await
    })
    .await
}

/// Returns the directory of the virtual environment.
async fn install_with_pip(dir: &Path) -> anyhow::Result<PathBuf> {
    let (requirements, environment) = ([dir.join("requirements.txt")], dir.join(".venv"));
    if !requirements[0].exists() {
        return Ok(environment);
    }
    when_changed(&requirements, &environment, async {
        eprintln!("naru: installing the packages of requirements.txt into .venv");
        let pip = environment.join("bin/pip");
        if !pip.exists() {
            let mut python = Command::new("python3");
            process::run("python3 -m venv", python.args(["-m", "venv"]).arg(&environment)).await?;
        }
        let mut pip = Command::new(pip);
        pip.args(["install", "--quiet", "--disable-pip-version-check", "--requirement", "requirements.txt"]);
        process::run("pip install", pip.current_dir(dir)).await
    })
    .await?;
    Ok(environment)
}

/// Awaits `install`, unless the directory `packages` was filled from `lists` as they are now.
async fn when_changed(
    lists: &[PathBuf],
    packages: &Path,
    install: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let read = || lists.iter().flat_map(|list| std::fs::read(list).unwrap_or_default()).collect::<Vec<u8>>();
    let copy = packages.join(INSTALLED);
    if std::fs::read(&copy).is_ok_and(|installed| installed == read()) {
        return Ok(());
    }
    let _ = std::fs::remove_file(&copy);
    install.await?;
    // Read again, because pnpm, Yarn and Bun add a lock file to a project that has none.
    let written = std::fs::create_dir_all(packages).and_then(|()| std::fs::write(&copy, read()));
    written.with_context(|| format!("cannot write {}", copy.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_of_a_monorepo_is_left_to_the_manager_of_that() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("apps/shop");
        std::fs::create_dir_all(&dir).unwrap();
        for (added, expected) in [
            ("pnpm-lock.yaml", ("npm", dir.as_path())),
            ("pnpm-workspace.yaml", ("pnpm", root.path())),
            ("apps/shop/package-lock.json", ("npm", dir.as_path())),
        ] {
            std::fs::write(root.path().join(added), "").unwrap();
            let manager = Manager::find(&dir, |_| true).unwrap();
            assert_eq!((manager.program, manager.root), expected, "{added}");
        }
    }

    #[test]
    fn only_a_server_fails_for_the_scripts_that_pnpm_skips() {
        for (program, skipped, expected) in [
            ("pnpm", SkippedScripts::Warn, true),
            ("pnpm", SkippedScripts::AsConfigured, false),
            (NPM, SkippedScripts::Warn, false),
        ] {
            let manager = Manager { program, root: Path::new("."), origin: "package.json" };
            let command = manager.install_command(skipped);
            let is_lenient =
                command.as_std().get_envs().any(|(name, _)| name == "pnpm_config_strict_dep_builds");
            assert_eq!(is_lenient, expected, "{program}");
        }
    }

    #[test]
    fn neither_npm_nor_a_later_yarn_may_write_its_lock_file() {
        let dir = tempfile::tempdir().unwrap();
        for (program, lock, expected) in [
            (NPM, "", "--no-save"),
            ("yarn", "# yarn lockfile v1\n", "install"),
            ("yarn", "# Generated\n__metadata:\n", "--immutable"),
        ] {
            std::fs::write(dir.path().join("yarn.lock"), lock).unwrap();
            let command = Manager { program, root: dir.path(), origin: "package.json" }
                .install_command(SkippedScripts::Warn);
            assert_eq!(command.as_std().get_args().last().unwrap(), expected);
        }
    }

    #[test]
    fn npm_runs_a_script_only_with_the_packages_of_a_missing_manager() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("yarn.lock"), "").unwrap();
        let manager = Manager::find(dir.path(), |_| false).unwrap();
        assert_eq!(manager.script_runner(dir.path(), |_| false).ok(), None);
        std::fs::create_dir(dir.path().join("node_modules")).unwrap();
        assert_eq!(manager.script_runner(dir.path(), |_| false).ok(), Some("npm"));
        assert_eq!(manager.script_runner(dir.path(), |_| true).ok(), Some("yarn"));
    }

    #[test]
    fn a_missing_manager_is_reported_if_npm_would_refuse_the_project() {
        for (engines, expected) in [
            (r#"{"name": "pnpm"}"#, None),
            (r#"{"name": "pnpm", "onFail": "download"}"#, None),
            (r#"{"name": "pnpm", "onFail": "warn"}"#, Some("npm")),
            (r#"[{"name": "pnpm"}, {"name": "npm"}]"#, Some("npm")),
            (r#"[{"name": "pnpm", "onFail": "ignore"}, {"name": "bun"}]"#, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let package = format!(r#"{{"devEngines": {{"packageManager": {engines}}}}}"#);
            std::fs::write(dir.path().join("package.json"), package).unwrap();
            std::fs::create_dir(dir.path().join("node_modules")).unwrap();
            let manager = Manager::find(dir.path(), |_| false).unwrap();
            assert_eq!(manager.script_runner(dir.path(), |_| false).ok(), expected, "{engines}");
        }
    }

    #[test]
    fn the_manifest_chooses_the_manager_and_else_the_lock_file() {
        for (package, locks, expected) in [
            ("{}", "", Some("npm")),
            ("{}", "bun.lockb", Some("bun")),
            ("{}", "bun.lockb package-lock.json", Some("npm")),
            ("{}", "yarn.lock package-lock.json", Some("yarn")),
            (r#"{"packageManager": "pnpm@10.1.0+sha512.ab"}"#, "yarn.lock", Some("pnpm")),
            (r#"{"packageManager": "npm@11.0.0"}"#, "yarn.lock", Some("npm")),
            (r#"{"devEngines": {"packageManager": {"name": "pnpm"}}}"#, "", Some("pnpm")),
            (r#"{"devEngines": {"packageManager": [{"name": "bun"}]}}"#, "package-lock.json", Some("bun")),
            (r#"{"packageManager": "other@1"}"#, "", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("package.json"), package).unwrap();
            for lock in locks.split_whitespace() {
                std::fs::write(dir.path().join(lock), "").unwrap();
            }
            let found = Manager::find(dir.path(), |program| program == "yarn");
            assert_eq!(found.ok().map(|manager| manager.program), expected, "{package} {locks}");
        }
    }

    #[tokio::test]
    async fn packages_are_installed_again_after_a_change_or_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let lists = [dir.path().join("list")];
        // The list, whether its installation succeeds, and whether it is expected to run.
        let rounds = [("a", true, true), ("a", true, false), ("b", false, true), ("a", true, true)];
        for (list, succeeds, expected) in rounds {
            std::fs::write(&lists[0], list).unwrap();
            let mut has_run = false;
            let install = async {
                has_run = true;
                anyhow::ensure!(succeeds);
                Ok(())
            };
            let result = when_changed(&lists, &dir.path().join("packages"), install).await;
            assert_eq!((result.is_ok(), has_run), (succeeds, expected), "{list}");
        }
    }
}
