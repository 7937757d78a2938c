//! Fits an application to workerd, and keeps a deployment from losing sight of Durable Objects or Workflows.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};
use naru_application::{Version, workerd::Workerd};

use super::{
    Inputs, Target, imports,
    merge::{IDLING_KEYS, Merged},
    runtime_config,
};
use crate::program::DataUse;

pub fn fit(merged: &mut Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let (name, history) = (&target.name.name, versions(target));
    let workerd = match target.data_use {
        DataUse::Workerd(images) => Some(images.settings_in(&target.name.namespace)),
        // An image that is named again needs the sidecar with which it was built.
        DataUse::WasmImage => history
            .into_iter()
            .rfind(|version| version.image == target.image)
            .and_then(|found| found.workerd.clone()),
        DataUse::Wasm { .. } | DataUse::Linux { .. } | DataUse::Unknown { .. } => None,
    };
    if inputs.is_project {
        check_kept(&workerd.clone().unwrap_or_default(), inputs, target)?;
    }
    merged.spec.version.workerd.clone_from(&workerd);
    let Some(workerd) = workerd else { return Ok(()) };
    merged
        .exclude(&["args", "limits.request-timeout", "storage.paths"], &format!("{name} runs on workerd"))?;
    if workerd.has_objects() {
        let reason = format!("{name} has Durable Objects or Workflows, whose alarms need a running pod");
        merged.exclude(&IDLING_KEYS, &reason)?;
        ensure!(
            !inputs.runtime_config.as_deref().is_some_and(runtime_config::names_bucket),
            "{name} has Durable Objects or Workflows, which only the cluster's blobs can keep: remove [blob_store] from the \
             runtime configuration"
        );
    }
    Ok(())
}

/// Returns the classes that have had objects, and that this or an earlier deployment deletes. Their data stays, for a rollback.
///
/// # Errors
/// If a new class of `version` would get that data.
pub fn deleted_classes(
    version: &Version,
    inputs: &Inputs,
    target: &Target<'_>,
) -> anyhow::Result<BTreeSet<String>> {
    let layout = target.layout();
    let (mut deleted, serving): (_, BTreeSet<_>) =
        (layout.deleted_classes, layout.classes.into_keys().collect());
    let new: BTreeSet<_> =
        version.workerd.iter().flat_map(|workerd| workerd.classes.keys().cloned()).collect();
    if let Some(class) = new.difference(&serving).find(|class| inputs.is_project && deleted.contains(*class))
    {
        bail!(
            "a migration has deleted the class {class} of {}, and the new class would get its objects: keep that migration in \
             the wrangler file, or give the new class another name; `naru rollback` returns to the old one{}",
            target.name.name,
            target.other_remedy()
        );
    }
    deleted.retain(|class| !new.contains(class));
    deleted.extend(serving.intersection(&inputs.bindings.deleted_classes).cloned());
    Ok(deleted)
}

/// The versions of the history, and then that of the spec.
fn versions<'a>(target: &Target<'a>) -> Vec<&'a Version> {
    let Some(application) = target.existing.and_then(|existing| existing.application.as_ref()) else {
        return Vec::new();
    };
    let history = application.status.iter().flat_map(|status| &status.history);
    history.map(|record| &record.version).chain([&application.spec.version]).collect()
}

/// Fails if a class or a Workflow has data, and `new` lacks it. Code under another name would start without data.
fn check_kept(new: &Workerd, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let (serving, remedy) = (target.layout(), target.other_remedy());
    let (name, waivers) = (&target.name.name, imports::waivers(inputs, target.existing));
    let bindings = &inputs.bindings;
    let is_lost = |(key, class): &(&String, &String)| {
        let is_taken_over =
            new.classes.iter().any(|(new_key, new_class)| new_class == *class && new_key != *key);
        !bindings.deleted_classes.contains(*key)
            && (!new.classes.contains_key(*key)
                || (is_taken_over && !bindings.renamed_classes.contains(*class)))
    };
    if let Some((class, _)) = serving.classes.iter().find(is_lost) {
        bail!(
            "{name} has Durable Objects that were created as the class {class}, and this version would not find them: keep \
             each migration that names the class in the wrangler file, and add one with `renamed_classes` or `deleted_classes`{remedy}"
        );
    }
    for workflow in &serving.workflows {
        ensure!(
            new.workflows.contains(workflow) || waivers.contains(workflow),
            "{name} has the Workflow {workflow}, whose instances this version would not continue: keep its `name` in the \
             wrangler file; or, to abandon them, deploy once with {}{remedy}",
            imports::flags(waivers.iter().chain([workflow]).map(String::as_str))
        );
    }
    Ok(())
}
