//! Chooses the recipe of a project: by `kind` in `naru.toml`, or else by the first detector that finds its own kind.
//!
//! A detector reads files and runs no tool. A choice that rests on a search of source text has the origin `Guess`.

pub mod cargo;
mod chosen; // The keys `kind`, `entry` and `start`.
pub mod custom; // Only `naru.toml` describes it.
pub mod dockerfile;
mod error;
pub mod hints; // For a refusal.
pub mod javascript; // A module with `export default { fetch }`.
pub mod npm; // A package whose build writes a component or a site.
pub mod pyproject; // A Python project with its own command that builds a component.
pub mod python; // A WSGI or ASGI application.
mod recipe;
mod rivals; // Refuses servers in two languages.
pub mod server; // For Node.js, Python or Go, without a Dockerfile.
pub mod site; // Static files.
pub mod spin;
pub mod unsupported; // Refuses the projects that need a Dockerfile.
pub mod wash; // wasmCloud.

use std::path::{Path, PathBuf};

pub use chosen::{check_keys, check_paths_exist};
use javascript::missing_file::MissingWranglerFile;
pub use recipe::Recipe;

use crate::{
    manifest::{
        naru_toml::{FILE_NAME, Kind, ProjectFile},
        wrangler::Wrangler,
    },
    origin::{Decided, Origin},
    tree::{ReadError, Tree},
};

/// The outcome of a detector: `None` for a project of another kind, and an error for one of its own kind that cannot run.
pub type Detected = anyhow::Result<Option<Decided<Recipe>>>;

/// Gets the project's files, and its own `naru.toml`.
type Detector = fn(&Tree, Option<&ProjectFile>) -> Detected;

/// The first that finds its kind decides: a Spin project also has the manifest of its language.
const DETECTORS: &[Detector] = &[
    custom::detect_image,
    dockerfile::detect_chosen,
    javascript::detect_chosen,
    server::detect_chosen,
    spin::detect,
    wash::detect,
    // A build that naru.toml describes.
    detect_described,
    // WebAssembly, by the project's own files.
    javascript::detect,
    cargo::detect_wasm,
    npm::detect_wasm,
    pyproject::detect,
    // Projects that are not written for WebAssembly.
    dockerfile::detect,
    cargo::detect,
    server::detect_named_go,
    server::detect_fastapi,
    python::detect,
    server::detect_node,
    server::detect_go,
    javascript::pages::detect,
    npm::detect,
    site::detect_named,
    unsupported::detect,
    site::detect,
    custom::detect,
];

/// The recipe that was chosen for a project.
pub struct Choice {
    pub recipe: Decided<Recipe>,
    /// With a Dockerfile: the error of a kind that would have been preferred.
    pub refusal: Option<String>,
}

/// The subdirectory that has the project of `dir`, if that has none of its own, and its script `deploy` leads there.
pub fn nested_dir(dir: &Path) -> Option<PathBuf> {
    let tree = Tree::new(dir);
    let nested = javascript::nested::deployed_dir(&tree)?;
    let has_own = tree.path(FILE_NAME).symlink_metadata().is_ok()
        || Wrangler::find(dir).is_some()
        || matches!(first_that_fits(&tree, None), Ok(Some(_)));
    (!has_own).then_some(nested)
}

/// The directory that has the project of `dir`: its [`nested_dir`], or else itself.
pub fn project_dir(dir: &Path) -> PathBuf {
    nested_dir(dir).map_or_else(|| dir.to_owned(), |nested| dir.join(nested))
}

/// `None` if the directory has no project.
pub fn detect(tree: &Tree, file: Option<&ProjectFile>) -> anyhow::Result<Option<Choice>> {
    if let Some((file, kind)) = file.and_then(|file| Some((file, file.kind?))) {
        return Ok(Some(chosen::detect(tree, file, kind)?.into()));
    }
    let outcome = first_that_fits(tree, file);
    if let Ok(Some(choice)) = &outcome {
        rivals::check(tree, file, &choice.recipe)?;
    }
    let may_be_worker = match &outcome {
        Ok(Some(choice)) => match &choice.recipe.value {
            Recipe::Npm(npm) => npm.module.is_none(),
            recipe => matches!(recipe, Recipe::JavaScript(_) | Recipe::Site(_)),
        },
        Ok(None) => true,
        Err(error) => !names_its_place(error),
    };
    if may_be_worker && file.is_none_or(|file| file.entry.is_none() && file.start.is_none()) {
        javascript::missing_file::check(tree)?;
    }
    // A Worker's repository may have a client in Go, whose calls look like a server's.
    if let Ok(Some(Choice { recipe, .. })) = &outcome
        && recipe.value.kind() == Kind::Go
        && matches!(recipe.origin, Origin::Guess(_))
        && let Err(example @ MissingWranglerFile::Example { .. }) = javascript::missing_file::check(tree)
    {
        return Err(example.into());
    }
    outcome.map_err(|error| {
        if names_its_place(&error) {
            error
        } else {
            hints::NoRecipe { tree: tree.clone(), reason: error }.into()
        }
    })
}

/// As [`detect`], for a command that builds nothing. A second server or a missing wrangler file does not stop it.
pub fn detect_for_name(tree: &Tree, file: Option<&ProjectFile>) -> anyhow::Result<Option<Choice>> {
    if file.is_none_or(|file| file.kind.is_none())
        && let Ok(Some(choice)) = first_that_fits(tree, file)
    {
        return Ok(Some(choice));
    }
    detect(tree, file)
}

/// Whether `error` is about one line or key, and not about the project as a whole.
fn names_its_place(error: &anyhow::Error) -> bool {
    error.is::<ReadError>() || error.is::<error::ChoiceError>()
}

fn first_that_fits(tree: &Tree, file: Option<&ProjectFile>) -> anyhow::Result<Option<Choice>> {
    let mut refusal: Option<anyhow::Error> = None;
    for detector in DETECTORS {
        match detector(tree, file) {
            Ok(Some(recipe)) if refusal.is_none() || matches!(recipe.value, Recipe::Dockerfile(_)) => {
                return Ok(Some(Choice { recipe, refusal: refusal.map(|error| format!("{error:#}")) }));
            }
            Ok(_) => {}
            Err(error) => refusal = refusal.or(Some(error)),
        }
    }
    refusal.map_or(Ok(None), Err)
}

impl From<Decided<Recipe>> for Choice {
    fn from(recipe: Decided<Recipe>) -> Self {
        Self { recipe, refusal: None }
    }
}

/// A project whose `[build]` names its output, or has a command that is not for its assets.
fn detect_described(tree: &Tree, file: Option<&ProjectFile>) -> Detected {
    if !file.is_some_and(ProjectFile::describes_build) {
        return Ok(None);
    }
    let detectors: [Detector; 7] = [
        cargo::detect,
        javascript::detect_with_command,
        server::detect_fastapi,
        server::detect_node,
        npm::detect_any,
        pyproject::detect_any,
        custom::detect,
    ];
    detectors.iter().find_map(|detector| detector(tree, file).transpose()).transpose()
}
