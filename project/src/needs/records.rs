//! The facts about a program that a deployment leaves in annotations, for later commands that cannot read the program.

use std::collections::BTreeSet;

use anyhow::ensure;
use naru_application::{
    Application, Version,
    names::{PROJECT, SERVER_FILES, UNREAD_VARIABLES},
};
use naru_model::Object as _;
use naru_wasm_settings::store_of_label;

use super::{Inputs, Target};
use crate::program::{DataUse, Trigger};

const ALL_VARIABLES: &str = "*";

/// Refuses variables or secrets that would have no effect on the application's latest version.
pub fn check_variables_are_read<'a>(
    application: &Application,
    variables: impl IntoIterator<Item = &'a String>,
) -> anyhow::Result<()> {
    let (name, unread) = (application.name(), application.recorded(UNREAD_VARIABLES));
    // After a rollback, the record is about another image.
    let is_unread =
        |variable: &str| unread.contains(&format!("{} {variable}", application.spec.version.image));
    for variable in variables {
        ensure!(
            !is_unread(ALL_VARIABLES),
            "{name} is a static site, which runs no code: give the value to its build, and deploy again"
        );
        ensure!(
            !is_unread(variable),
            "{variable} would have no effect, since {name} reads it during the build: read variables in the handler"
        );
    }
    Ok(())
}

pub(super) fn unread_variables(inputs: &Inputs, target: &Target<'_>) -> BTreeSet<String> {
    let is_site = matches!(target.data_use, DataUse::Wasm { trigger: Trigger::StaticSite, .. });
    let names = inputs.build_time_variables.iter().flatten().map(|(name, _)| name.as_str());
    names.chain(is_site.then_some(ALL_VARIABLES)).map(|name| format!("{} {name}", target.image)).collect()
}

pub(super) fn server_files(inputs: &Inputs) -> BTreeSet<String> {
    inputs.is_server.then(|| "read-only".to_owned()).into_iter().collect()
}

/// Whether the last deployment was that of a server without a Dockerfile.
pub(super) fn is_server(application: &Application) -> bool {
    !application.recorded(SERVER_FILES).is_empty()
}

pub(super) fn project(inputs: &Inputs, target: &Target<'_>) -> BTreeSet<String> {
    match &inputs.project_name {
        Some(name) if *name == target.name.name => BTreeSet::new(),
        Some(name) => [name.clone()].into(),
        None => target.recorded(PROJECT),
    }
}

/// Returns the stores behind a Worker's bindings.
///
/// # Errors
/// If a binding seems to be renamed. Cloudflare keeps its keys then, but here the name chooses the store.
pub(super) fn bound_stores(
    version: &Version,
    inputs: &Inputs,
    target: &Target<'_>,
) -> anyhow::Result<BTreeSet<String>> {
    let before = target.layout().bound_stores;
    let Some(existing) = target.existing.filter(|_| inputs.is_project) else { return Ok(before) };
    let (labels, named) = (&inputs.bindings.key_value_labels, &version.key_value_stores);
    let store = |label: &String| {
        named.get(label).cloned().unwrap_or_else(|| store_of_label(&target.name.name, label))
    };
    let bound: BTreeSet<_> = labels.iter().map(store).collect();
    let dropped = before.difference(&bound).find(|store| existing.stores.contains(*store));
    let added = labels.iter().find(|label| !named.contains_key(*label) && !before.contains(&store(label)));
    if let Some((old, label)) = dropped.zip(added) {
        let new = store(label);
        ensure!(
            existing.stores.contains(&new),
            "no KV binding would have the keys in the store {old}, and a new one would be empty: if you have renamed it, add \
             `{label} = \"{old}\"` under [stores] in naru.toml; to start without keys, add `{label} = \"{new}\"`"
        );
    }
    Ok(bound)
}
