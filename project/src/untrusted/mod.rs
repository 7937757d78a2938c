//! Packs the project of a stranger, such as a platform's customer.
//!
//! **Invariant:** none of its code runs, and nothing outside its directory is read for it. The kernel enforces that: all that
//! opens its files does so in a private copy, on a confined thread. The checks here only give the refusals their reasons.
//! The result is a [`BuildFile`] in memory, so no later step has a directory to look into.

mod confinement; // Landlock and seccomp for one thread.
mod copy; // The private copy.
mod hidden_paths; // Hides whether other files exist.
mod packages; // Installs npm's packages without their scripts.
#[cfg(test)]
mod tests;

use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, ensure};
use futures::future::LocalBoxFuture;

use crate::{
    build::{BuildMode, MissingIntl, prepare_intl, prepare_javascript},
    detect::Recipe,
    manifest::naru_toml::FILE_NAME,
    members::has_members,
    name::{check_default_name, service_name},
    needs::{BuildFile, Source},
    program::Content,
    tree::has_extension,
    user_cache,
};
use confinement::Confinement;
pub use confinement::restrict_to_dir;

/// The keys of `naru.toml` that use Secrets, accounts or credentials of the operator.
const OPERATORS_KEYS: [&str; 4] = ["image-pull-secret", "pod-template-patch", "runtime-config", "tls-secret"];
const SETTINGS_FILES: [&str; 4] = [FILE_NAME, "wrangler.json", "wrangler.jsonc", "wrangler.toml"];
const OWN_BUILD: &str = "have its author run `naru build -o FILE.naru`, and deploy that file";

/// Why a stranger's project is not deployed.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("its build would run `{0}`: {OWN_BUILD}")]
    Command(String),
    #[error("it is {0}: {OWN_BUILD}")]
    Kind(&'static str),
    #[error("it names an image, which would be read with this host's logins: deploy the image by its name")]
    Image,
    #[error("it sets `{0}`, which only the operator may choose: remove that key")]
    Setting(&'static str),
    #[error("{} may have settings for it: give that project's directory, or keep the file and this command apart from it", .0.display())]
    NearbyProject(PathBuf),
    #[error("it is a link, which could lead to a file of this host: give the file or directory itself")]
    Link,
    #[error("it has members: deploy the directory of each")]
    Members,
}

/// The context of a failure that another project would have, too.
#[derive(Debug, thiserror::Error)]
#[error("this host cannot pack it")]
pub struct UnfitHost;

/// The private copy of a project.
#[derive(Clone)]
struct Copied {
    dir: PathBuf,
    /// The directory, or a manifest in it.
    path: PathBuf,
    environment: Option<String>,
    /// Whether the operator has chosen the application's name.
    is_named: bool,
}

impl Source {
    /// As [`Source::open_for`] and [`Source::with_nearby_project`], for what a stranger has written. A project is built now.
    pub fn open_untrusted<'a>(
        text: &'a str,
        environment: Option<&'a str>,
        name: Option<&'a str>,
    ) -> LocalBoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(async move {
            // A final slash would hide a link.
            let path = Path::new(text).components().as_path();
            ensure!(!path.is_symlink(), Refusal::Link);
            let source = if path.is_dir() || (path.is_file() && has_extension(path, &["toml"])) {
                Self::of_build_file(text, pack(path, environment, name).await?, environment)
            } else if path.is_file() {
                let source = Self::open_for(text, environment)?;
                if source.build_file().is_none() {
                    check_stands_alone(path, name)?;
                }
                source
            } else {
                Self::open_for(text, environment)?.with_nearby_project(Path::new("."), name)?
            };
            source.build_file().into_iter().try_for_each(check_rights)?;
            Ok(source)
        })
    }
}

/// A project near a program's file may have settings for it, such as `expose`. They can neither be read nor be ignored.
fn check_stands_alone(file: &Path, name: Option<&str>) -> anyhow::Result<()> {
    let mut manifests =
        SETTINGS_FILES.iter().flat_map(|manifest| [file.with_file_name(manifest), manifest.into()]);
    if let Some(manifest) = manifests.find(|path| path.symlink_metadata().is_ok()) {
        return Err(Refusal::NearbyProject(manifest).into());
    }
    if name.is_none() {
        check_default_name(&file.file_stem().unwrap_or_default().to_string_lossy())?;
    }
    Ok(())
}

async fn pack(path: &Path, environment: Option<&str>, name: Option<&str>) -> anyhow::Result<BuildFile> {
    let (dir, manifest) = match path.parent().filter(|_| path.is_file()) {
        Some(parent) => (Path::new(".").join(parent), path.file_name()),
        None => (path.to_owned(), None),
    };
    let original = dir.canonicalize().with_context(|| format!("cannot read {}", dir.display()))?;
    let work = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir();
    let work = work.context("cannot create a temporary directory")?;
    let root = work.path().canonicalize()?;
    // The directory's name is the default for the application's.
    let own_name = original.file_name().context("the root directory is no project")?;
    let dir =
        root.join("copy").join(name.map_or_else(|| own_name.to_owned(), |name| service_name(name).into()));
    let path = manifest.map_or_else(|| dir.clone(), |name| dir.join(name));
    let copied = Copied { dir, path, environment: environment.map(String::from), is_named: name.is_some() };
    copied.build(&original, &root).await.map_err(|error| {
        if error.is::<UnfitHost>() {
            return error;
        }
        anyhow!(
            "{}",
            format!("{error:#}").replace(&*copied.dir.to_string_lossy(), &original.to_string_lossy())
        )
    })
}

impl Copied {
    /// `root` is the private directory around the copy.
    async fn build(&self, original: &Path, root: &Path) -> anyhow::Result<BuildFile> {
        let (from, to) = (original.to_owned(), self.dir.clone());
        Confinement::to(root).reading(original).run(async move || copy::project(&from, &to)).await?;
        let mut confinement = Confinement::to(&self.dir);
        let copied = self.clone();
        if confinement.run(async move || copied.check()).await? {
            packages::install(&self.dir, &root.join("packages")).await?;
            prepare_javascript().await.context(UnfitHost)?;
            confinement = confinement.with_node(user_cache::dir("interpreters")?).await.context(UnfitHost)?;
        }
        let build = async || {
            let copied = self.clone();
            confinement
                .run(async move || BuildFile::build(&copied.open()?, BuildMode::NoCommands).await)
                .await
        };
        match build().await {
            Err(error) if error.is::<MissingIntl>() => {
                prepare_intl().await.context(UnfitHost)?;
                build().await
            }
            built => built,
        }
    }

    fn open(&self) -> anyhow::Result<Source> {
        Source::open_for(self.path.to_str().context("its path is not UTF-8")?, self.environment.as_deref())
    }

    /// Returns whether the project has JavaScript to bundle.
    fn check(&self) -> anyhow::Result<bool> {
        ensure!(!has_members(&self.dir), Refusal::Members);
        let source = self.open()?;
        let plan = source.plan().context("it has no project")?;
        if !self.is_named {
            plan.check_name()?;
        }
        eprintln!("naru: {} is {}", plan.name(), plan.summary());
        if let Some(command) = plan.first_command()? {
            return Err(Refusal::Command(command).into());
        }
        match plan.recipe() {
            Recipe::JavaScript(javascript) if javascript.workerd_reason.is_none() => {
                Ok(javascript.entry.is_some())
            }
            Recipe::Spin(_) if plan.spin_manifest().as_ref().is_some_and(has_remote_component) => {
                Err(Refusal::Kind("a Spin application with a component from a URL or a registry").into())
            }
            Recipe::Component(_) | Recipe::Site(_) | Recipe::Spin(_) => Ok(false),
            Recipe::Image(_) => Err(Refusal::Image.into()),
            Recipe::JavaScript(_) => Err(Refusal::Kind("a Worker for workerd").into()),
            // wasmCloud's manifests, for one, take values from this process's variables.
            recipe => Err(Refusal::Kind(recipe.kind().description()).into()),
        }
    }
}

fn has_remote_component(manifest: &toml::Table) -> bool {
    let is_remote = |component: &toml::Value| component.get("source").is_some_and(toml::Value::is_table);
    match manifest.get("component") {
        Some(toml::Value::Table(components)) => components.values().any(is_remote),
        Some(toml::Value::Array(components)) => components.iter().any(is_remote),
        _ => false,
    }
}

/// A build file may have been written by hand, so nothing in it counts as checked.
fn check_rights(build: &BuildFile) -> Result<(), Refusal> {
    if matches!(build.program().content(), Content::Image(_)) {
        return Err(Refusal::Image);
    }
    OPERATORS_KEYS.into_iter().find(|key| build.sets(key)).map_or(Ok(()), |key| Err(Refusal::Setting(key)))
}
