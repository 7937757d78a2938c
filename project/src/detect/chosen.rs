//! Follows the key `kind`, and refuses the keys that do not fit the recipe.

use super::{
    Detected, Recipe, cargo, custom, dockerfile, error::ChoiceError, javascript, npm, pyproject, python,
    server, site, spin, wash,
};
use crate::{
    manifest::naru_toml::{Engine, FILE_NAME, Kind, ProjectFile},
    origin::{Decided, Origin},
    tree::Tree,
};

const PYTHON_ENTRY: &str =
    "`app` or `create_app` in a usual module, and naru.toml has no `entry` such as \"shop.web:app\"";

/// The recipe of the `kind` that `file` names.
pub fn detect(tree: &Tree, file: &ProjectFile, kind: Kind) -> anyhow::Result<Decided<Recipe>> {
    let own = Some(file);
    let value = |found: Detected| found.map(|found| found.map(|recipe| recipe.value));
    let (found, missing) = match kind {
        Kind::Image => (value(custom::detect_image(tree, own))?, "`image` in naru.toml"),
        Kind::Dockerfile => (value(dockerfile::detect(tree, own))?, "Dockerfile"),
        Kind::Spin => (value(spin::detect(tree, own))?, "spin.toml"),
        Kind::Wash => (value(wash::detect(tree, own))?, ".wash/config.yaml with `build.command`"),
        Kind::Rust => (value(cargo::detect(tree, own))?, "Cargo.toml"),
        Kind::Npm => (value(npm::detect_any(tree, own))?, "package.json"),
        Kind::Component => (value(component(tree, file))?, "`command` under [build] in naru.toml"),
        Kind::JavaScript => (
            value(javascript::detect(tree, own))?,
            "handler in a usual module, and naru.toml has no `entry` such as \"src/api.ts\"",
        ),
        Kind::Python => (value(python::detect(tree, own))?, PYTHON_ENTRY),
        Kind::PythonLinux => (server::of_kind(tree, file, kind)?, PYTHON_ENTRY),
        Kind::Node => (server::of_kind(tree, file, kind)?, "package.json"),
        Kind::Go => (server::of_kind(tree, file, kind)?, "go.mod"),
        Kind::Site => (value(assets(tree, file))?, "index.html, and naru.toml has no `assets`"),
    };
    let recipe =
        found.ok_or_else(|| ChoiceError::Lacking { place: file.place(tree, &["kind"]), kind, missing })?;
    check_other_recipes(tree, file, &recipe)?;
    Ok(Origin::key(FILE_NAME, "kind").decides(recipe))
}

/// Fails if `entry` or `start` would be dropped, or a path in `file` cannot lead to a file.
pub fn check_keys(tree: &Tree, file: &ProjectFile, recipe: &Recipe) -> Result<(), ChoiceError> {
    let paths: [(&[&str], _); 7] = [
        (&["entry"], file.entry.as_ref()),
        (&["migrations"], file.migrations.as_ref()),
        (&["runtime-config"], file.runtime_config.as_ref()),
        (&["assets", "directory"], file.assets.as_ref().and_then(|assets| assets.directory.as_ref())),
        (&["build", "output"], file.build.output.as_ref()),
        (&["build", "dockerfile"], file.build.dockerfile.as_ref()),
        (&["build", "context"], file.build.context.as_ref()),
    ];
    if let Some((keys, _)) = paths.iter().find(|(_, path)| path.is_some_and(|path| tree.has_link_loop(path)))
    {
        return Err(ChoiceError::LinkLoop { place: file.place(tree, keys), key: keys.join(".") });
    }
    for (key, given, used) in [("entry", &file.entry, recipe.entry()), ("start", &file.start, recipe.start())]
    {
        if given.is_some() && !used.is_some_and(|used| used.origin.is_in(FILE_NAME)) {
            return Err(unused(tree, file, &[key], recipe));
        }
    }
    let has_bundle = matches!(recipe, Recipe::JavaScript(project) if project.entry.is_some() || project.wrangler.is_incomplete);
    if file.engine.is_some() && !has_bundle {
        return Err(unused(tree, file, &["engine"], recipe));
    }
    if file.build.intl.is_some() && !has_bundle {
        return Err(unused(tree, file, &["build", "intl"], recipe));
    }
    // Other labels may be for the bindings of another environment, or for those that the build adds.
    if let Recipe::JavaScript(project) = recipe
        && let Some((name, label)) =
            file.stores.keys().find_map(|name| Some((name, project.config.intended_label(name)?)))
    {
        let place = file.place(tree, &["stores", name.as_str()]);
        return Err(ChoiceError::WrongLabel { place, name: name.clone(), label: label.into() });
    }
    // Like `kind`, these keys choose the recipe.
    if file.start.is_some() || file.engine.is_some() {
        check_other_recipes(tree, file, recipe)
    } else {
        Ok(())
    }
}

/// Fails if a path that a deployment reads before its build does not exist. A flag may replace it, so only a report checks this.
pub fn check_paths_exist(tree: &Tree, file: &ProjectFile) -> Result<(), ChoiceError> {
    for (key, path) in [("migrations", &file.migrations), ("runtime-config", &file.runtime_config)] {
        if let Some(path) = path
            && !tree.path(path).exists()
        {
            return Err(ChoiceError::MissingPath {
                place: file.place(tree, &[key]),
                key,
                path: path.clone(),
            });
        }
    }
    Ok(())
}

fn component(tree: &Tree, file: &ProjectFile) -> Detected {
    let detect = if file.describes_build() { pyproject::detect_any } else { pyproject::detect };
    match detect(tree, Some(file))? {
        None => custom::detect(tree, Some(file)),
        found => Ok(found),
    }
}

fn assets(tree: &Tree, file: &ProjectFile) -> Detected {
    match site::detect_named(tree, Some(file))? {
        None => site::detect(tree, Some(file)),
        found => Ok(found),
    }
}

/// Without `kind`, each of these keys would choose another recipe.
fn check_other_recipes(tree: &Tree, file: &ProjectFile, recipe: &Recipe) -> Result<(), ChoiceError> {
    let is_dockerfile = matches!(recipe, Recipe::Dockerfile(_));
    let has_output = matches!(
        recipe,
        Recipe::Component(_)
            | Recipe::Pyproject(_)
            | Recipe::Cargo(_)
            | Recipe::Npm(_)
            | Recipe::Spin(_)
            | Recipe::Wash(_)
    );
    let (build, has_base) =
        (&file.build, matches!(recipe, Recipe::Server(_)) || file.engine == Some(Engine::Workerd));
    let keys: [(&[&str], bool); 7] = [
        (&["image"], file.image.is_some() && !matches!(recipe, Recipe::Image(_))),
        (&["build", "base"], build.base.is_some() && !has_base),
        (&["build", "output"], build.output.is_some() && !has_output),
        (&["build", "dockerfile"], build.dockerfile.is_some() && !is_dockerfile),
        (&["build", "context"], build.context.is_some() && !is_dockerfile),
        (&["build", "target"], build.target.is_some() && !is_dockerfile),
        (&["build", "args"], !build.args.is_empty() && !is_dockerfile),
    ];
    keys.iter()
        .find(|(_, is_unused)| *is_unused)
        .map_or(Ok(()), |(keys, _)| Err(unused(tree, file, keys, recipe)))
}

fn unused(tree: &Tree, file: &ProjectFile, keys: &[&str], recipe: &Recipe) -> ChoiceError {
    ChoiceError::UnusedKey { place: file.place(tree, keys), key: keys.join("."), kind: recipe.kind() }
}
