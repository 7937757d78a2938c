//! A directory of source code, and how the usual tools of its language build it to WebAssembly.
//!
//! A project needs no `naru.toml`: its language's manifest says what it is. All output of the tools goes to stderr.
//! Not here: reading what was built (`program`).

mod cargo;
pub mod file; // `naru.toml`.
mod git;
mod ignored; // Finds settings for other hosts.
mod packages; // Installs the dependencies of npm and Python projects.
mod process; // Runs a tool so that it stops with us.
#[cfg(test)]
mod reference; // Generates the reference page of `naru.toml`.
mod spin;
mod toolchain;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use tokio::{process::Command, sync::OnceCell};
use toml::Table;

use crate::program::service_name;
use file::{Build, FILE_NAME, ProjectFile};
use spin::BuildStep;
use toolchain::Toolchain;

/// The file that a build command writes, unless `naru.toml` names another.
const OUTPUT: &str = "app.wasm";

/// A project that was found in a directory.
pub struct Project {
    dir: PathBuf,
    manifest: PathBuf,
    kind: ProjectKind,
    name: String,
    file: Option<ProjectFile>,
    /// Set once all toolchains have been found.
    has_tools: OnceCell<()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProjectKind {
    Spin,
    Cargo,
    Npm,
    Python,
    /// Only `naru.toml` says how to build it, or names its image.
    Other,
}

impl ProjectKind {
    /// The manifests, in the order in which they decide: a Spin project also has that of its language.
    const MANIFESTS: [(&str, Self); 4] = [
        ("spin.toml", Self::Spin),
        ("Cargo.toml", Self::Cargo),
        ("package.json", Self::Npm),
        ("pyproject.toml", Self::Python),
    ];
}

impl Project {
    /// The project in a directory, or that of a manifest. A TOML file of any other name is a Spin manifest. `None` for any
    /// other path.
    ///
    /// # Errors
    /// If the project's manifest or its `naru.toml` cannot be read, or is wrong.
    pub fn detect(path: &Path) -> anyhow::Result<Option<Self>> {
        let Ok(path) = path.canonicalize() else { return Ok(None) };
        let is_manifest = path.is_file() && path.extension().is_some_and(|extension| extension == "toml");
        let dir = if is_manifest { path.parent().unwrap_or(&path) } else { &path };
        if !dir.is_dir() {
            return Ok(None);
        }
        let file = ProjectFile::read(dir)?;
        let mut manifests = ProjectKind::MANIFESTS.into_iter().map(|(name, kind)| (dir.join(name), kind));
        let found = if is_manifest && !path.ends_with(FILE_NAME) {
            manifests.find(|(manifest, _)| *manifest == path).or(Some((path.clone(), ProjectKind::Spin)))
        } else if file.as_ref().is_some_and(|file| file.image.is_some()) {
            None
        } else {
            manifests.find(|(manifest, _)| manifest.is_file())
        };
        let (manifest, kind) = match (found, &file) {
            (Some(found), _) => found,
            (None, None) => return Ok(None),
            (None, Some(file)) => {
                ensure!(
                    file.image.is_some() || file.build.command.is_some() || file.build.output.is_some(),
                    "{} names no program: add `command` and `output` under [build], or `image`",
                    dir.join(FILE_NAME).display()
                );
                (dir.join(FILE_NAME), ProjectKind::Other)
            }
        };
        let name = match file.as_ref().and_then(|file| file.name.clone()) {
            Some(name) => name,
            None => {
                let dir_name = || dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
                service_name(&declared_name(&manifest, kind)?.unwrap_or_else(dir_name))
            }
        };
        Ok(Some(Self { dir: dir.to_owned(), manifest, kind, name, file, has_tools: OnceCell::new() }))
    }

    /// The name in `naru.toml`; or else the manifest's or the directory's, changed so that it is valid for a Service.
    pub fn name(&self) -> String {
        self.name.clone()
    }

    /// Its `naru.toml`, as it was when the project was detected.
    pub fn file(&self) -> Option<&ProjectFile> {
        self.file.as_ref()
    }

    /// The short hash of its Git commit, with `-dirty` if its files differ from that. `None` outside a repository.
    pub async fn commit(&self) -> Option<String> {
        git::commit(&self.dir).await
    }

    /// A sentence for each file or key of the project that has no effect in Naru.
    pub fn warnings(&self) -> Vec<String> {
        ignored::warnings(&self.dir, self.file(), self.spin_manifest().as_ref())
    }

    /// Glob patterns, relative to its directory, of the files whose change needs a new version. `None` without `build.watch`.
    pub fn watch_patterns(&self) -> Option<Vec<String>> {
        let mut patterns = match self.build_setting(|build| build.watch.as_ref()) {
            Some(patterns) => patterns.clone(),
            None => spin::watch_patterns(&self.spin_manifest()?)?,
        };
        patterns.push(FILE_NAME.into());
        patterns.extend(self.manifest.file_name().map(|name| name.to_string_lossy().into_owned()));
        if let Some(file) = &self.file {
            patterns.extend(file.migrations.iter().map(|dir| format!("{}/**/*", dir.trim_end_matches('/'))));
            patterns.extend(file.runtime_config.clone());
        }
        Some(patterns.iter().map(|pattern| pattern.trim_start_matches("./").to_owned()).collect())
    }

    /// Whether it has the manifest of a language or of Spin, by which it is built unless `naru.toml` has a command.
    pub fn has_usual_build(&self) -> bool {
        self.kind != ProjectKind::Other
    }

    /// The text of its manifest, if that is Spin's.
    pub fn spin_manifest_text(&self) -> Option<String> {
        std::fs::read_to_string(&self.manifest).ok().filter(|_| self.kind == ProjectKind::Spin)
    }

    fn spin_manifest(&self) -> Option<Table> {
        read_toml(&self.manifest).ok().filter(|_| self.kind == ProjectKind::Spin)
    }

    fn build_setting<T>(&self, setting: impl FnOnce(&Build) -> Option<&T>) -> Option<&T> {
        setting(&self.file.as_ref()?.build)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Checks that the tools for [`Project::build`] are installed.
    ///
    /// # Errors
    /// The first missing tool, with the command that installs it.
    pub async fn check_tools(&self) -> anyhow::Result<()> {
        let check = async || {
            let command = self.build_setting(|build| build.command.as_ref());
            let toolchains: Vec<_> = match self.kind {
                _ if command.is_some() => {
                    command.and_then(|line| Toolchain::of_command(line)).into_iter().collect()
                }
                ProjectKind::Other => Vec::new(),
                ProjectKind::Spin => {
                    let steps = spin::build_steps(&read_toml(&self.manifest)?);
                    steps.iter().filter_map(|step| Toolchain::of_command(&step.command)).collect()
                }
                ProjectKind::Cargo => vec![Toolchain::Rust { target: cargo::TARGET }],
                ProjectKind::Npm => vec![Toolchain::Node],
                ProjectKind::Python => vec![Toolchain::Python],
            };
            for toolchain in toolchains {
                toolchain.check(&self.dir).await?;
            }
            Ok(())
        };
        self.has_tools.get_or_try_init(check).await.copied()
    }

    /// Builds the project, and returns the path for `Program::load`. Dropping the future stops the tools.
    pub async fn build(&self) -> anyhow::Result<PathBuf> {
        self.check_tools().await?;
        let built = match (self.build_setting(|build| build.command.as_ref()), self.kind) {
            (Some(line), _) => self.write_output(line, &mut shell(line)).await,
            (None, ProjectKind::Spin) => self.build_spin().await,
            (None, ProjectKind::Cargo) => cargo::build(&self.dir, self.named_output()).await,
            (None, ProjectKind::Npm) => self.build_npm().await,
            (None, ProjectKind::Python) => self.build_python().await,
            (None, ProjectKind::Other) => return self.built(),
        };
        built.with_context(|| format!("cannot build {}", self.name))
    }

    /// The path that an earlier [`Project::build`] has returned. Needs no tools.
    pub fn built(&self) -> anyhow::Result<PathBuf> {
        let output = self.output()?;
        ensure!(
            output.is_file(),
            "{} is not built, since {} does not exist: build it, as `naru dev` does, or name its file as `output` under \
             [build] in {FILE_NAME}",
            self.name,
            output.display()
        );
        Ok(output)
    }

    fn named_output(&self) -> Option<PathBuf> {
        self.build_setting(|build| build.output.as_ref()).map(|output| self.dir.join(output))
    }

    /// The path at which a build leaves the program.
    fn output(&self) -> anyhow::Result<PathBuf> {
        Ok(match (self.named_output(), self.kind) {
            (Some(output), _) => output,
            (None, ProjectKind::Spin) => self.manifest.clone(),
            (None, ProjectKind::Cargo) => {
                cargo::usual_output(&self.dir, &declared_name(&self.manifest, self.kind)?.unwrap_or_default())
            }
            (None, _) => self.dir.join(OUTPUT),
        })
    }

    async fn build_spin(&self) -> anyhow::Result<PathBuf> {
        for BuildStep { command, workdir } in spin::build_steps(&read_toml(&self.manifest)?) {
            let dir = self.dir.join(workdir);
            ensure!(dir.is_dir(), "the workdir {} does not exist: correct it in the manifest", dir.display());
            process::run(&command, shell(&command).current_dir(dir)).await?;
        }
        self.output()
    }

    async fn build_npm(&self) -> anyhow::Result<PathBuf> {
        if read_json(&self.manifest)?["scripts"]["build"].is_null() {
            bail!("package.json has no script \"build\": add one that writes {OUTPUT}");
        }
        packages::install_with_npm(&self.dir).await?;
        self.write_output("npm run build", Command::new("npm").args(["run", "--silent", "build"])).await
    }

    async fn build_python(&self) -> anyhow::Result<PathBuf> {
        let manifest = read_toml(&self.manifest)?;
        let Some(line) = text_at(&manifest, &["tool", "naru", "build"]) else {
            bail!("pyproject.toml has no `build` in [tool.naru]: add the command that writes {OUTPUT}");
        };
        let environment = packages::install_with_pip(&self.dir).await?;
        let inherited = std::env::var_os("PATH").unwrap_or_default();
        let path = [environment.join("bin")].into_iter().chain(std::env::split_paths(&inherited));
        let path = std::env::join_paths(path).context("the project's path must not contain a colon")?;
        self.write_output(&line, shell(&line).env("VIRTUAL_ENV", environment).env("PATH", path)).await
    }

    /// Runs the command `line`, which must write the project's output.
    async fn write_output(&self, line: &str, command: &mut Command) -> anyhow::Result<PathBuf> {
        process::run(line, command.current_dir(&self.dir)).await?;
        let output = self.output()?;
        ensure!(
            output.is_file(),
            "`{line}` wrote no {}: name its file as `output` under [build] in {FILE_NAME}",
            output.strip_prefix(&self.dir).unwrap_or(&output).display()
        );
        Ok(output)
    }
}

/// The name of the application of the project in the current directory.
pub fn default_application_name() -> anyhow::Result<String> {
    let name = Project::detect(Path::new("."))?.map(|project| project.name);
    name.context("this directory has no project: name the application, which `naru status` lists")
}

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

fn declared_name(manifest: &Path, kind: ProjectKind) -> anyhow::Result<Option<String>> {
    let keys: &[&[&str]] = match kind {
        ProjectKind::Spin => &[&["application", "name"], &["name"]],
        ProjectKind::Cargo => &[&["package", "name"]],
        ProjectKind::Python => &[&["project", "name"]],
        ProjectKind::Other => return Ok(None),
        ProjectKind::Npm => {
            // Without the scope of `@team/shop`.
            let package = read_json(manifest)?;
            return Ok(package["name"].as_str().and_then(|name| name.rsplit('/').next()).map(String::from));
        }
    };
    let table = read_toml(manifest)?;
    Ok(keys.iter().find_map(|keys| text_at(&table, keys)))
}

/// The string at a dotted key.
fn text_at(table: &Table, keys: &[&str]) -> Option<String> {
    let (first, others) = keys.split_first()?;
    others.iter().try_fold(table.get(*first)?, |value, key| value.get(*key))?.as_str().map(String::from)
}

fn read_toml(file: &Path) -> anyhow::Result<Table> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    toml::from_str(&text).map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        anyhow::anyhow!("{}, line {}: {}", file.display(), before.matches('\n').count() + 1, error.message())
    })
}

fn read_json(file: &Path) -> anyhow::Result<serde_json::Value> {
    let bytes = std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_slice(&bytes).with_context(|| format!("{} is not JSON", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn project(files: &[(&str, &str)]) -> (tempfile::TempDir, anyhow::Result<Option<Project>>) {
        let parent = tempfile::tempdir().unwrap();
        let dir = parent.path().join("My_Dir");
        std::fs::create_dir_all(dir.join("web")).unwrap();
        for (name, text) in files {
            std::fs::write(dir.join(name), text).unwrap();
        }
        let project = Project::detect(&dir);
        (parent, project)
    }

    #[test]
    fn the_manifest_decides_the_kind_and_the_name() {
        let check = |files: &[(&str, &str)], expected: Option<(ProjectKind, &str)>| {
            let found = project(files).1.unwrap();
            assert_eq!(found.as_ref().map(|project| (project.kind, project.name.as_str())), expected);
        };
        let cargo = ("Cargo.toml", "package.name = 'web_shop'");
        check(&[cargo], Some((ProjectKind::Cargo, "web-shop")));
        check(&[cargo, ("spin.toml", "application.name = 'cart'")], Some((ProjectKind::Spin, "cart")));
        check(&[("package.json", r#"{"name": "@team/shop"}"#)], Some((ProjectKind::Npm, "shop")));
        check(&[("pyproject.toml", "")], Some((ProjectKind::Python, "my-dir")));
        check(&[("main.go", "")], None);
        check(&[cargo, ("naru.toml", "name = 'shop'")], Some((ProjectKind::Cargo, "shop")));
        check(&[cargo, ("naru.toml", "image = 'web:v1'")], Some((ProjectKind::Other, "my-dir")));
        check(&[("naru.toml", "build.command = 'make'")], Some((ProjectKind::Other, "my-dir")));
        assert!(project(&[("naru.toml", "")]).1.err().unwrap().to_string().contains("names no program"));
    }

    #[tokio::test]
    async fn a_spin_manifest_of_another_name_is_built() {
        let (_parent, found) =
            project(&[("spin.toml", ""), ("prod.toml", "component.a.build.command = 'false'")]);
        let manifest = found.unwrap().unwrap().dir.join("prod.toml");
        let project = Project::detect(&manifest).unwrap().unwrap();
        assert!(format!("{:#}", project.build().await.unwrap_err()).contains("`false` failed"));
        assert_eq!(project.built().unwrap(), manifest);
    }

    #[tokio::test]
    async fn the_file_replaces_the_usual_build() {
        let file = "build = { command = 'touch web/a.wasm', output = 'web/a.wasm', watch = ['./src/*'] }";
        let (_parent, project) = project(&[("package.json", "{}"), ("naru.toml", file)]);
        let project = project.unwrap().unwrap();
        assert!(project.built().unwrap_err().to_string().contains("my-dir is not built"));
        assert_eq!(project.build().await.unwrap(), project.dir.join("web/a.wasm"));
        assert_eq!(project.built().unwrap(), project.dir.join("web/a.wasm"));
        assert_eq!(project.watch_patterns().unwrap(), ["src/*", "naru.toml", "package.json"]);
    }

    #[test]
    fn a_broken_manifest_is_named_with_its_line() {
        let error = project(&[("Cargo.toml", "[package]\nname =\n")]).1.err().unwrap().to_string();
        assert!(error.contains("Cargo.toml, line 2: ") && !error.contains('\n'), "{error}");
    }

    #[tokio::test]
    async fn a_spin_build_stops_at_the_first_command_that_fails() {
        let manifest =
            "component.a.build = { workdir = 'web', command = ['touch one', 'exit 3', 'touch two'] }";
        let (_parent, project) = project(&[("spin.toml", manifest)]);
        let project = project.unwrap().unwrap();
        let error = format!("{:#}", project.build().await.unwrap_err());
        assert!(error.starts_with("cannot build my-dir: `exit 3` failed"), "{error}");
        assert!(project.dir.join("web/one").exists() && !project.dir.join("web/two").exists());
    }
}
