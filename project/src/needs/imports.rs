//! Refuses a deployment whose program has an import that Naru does not provide, unless `allow-missing` waives it.
//!
//! The waivers last like any other setting. They mean nothing to the cluster, so they are an annotation and not in the spec.

use std::collections::BTreeSet;

use anyhow::ensure;
use naru_application::names::{ALLOW_MISSING, FILE_KEYS};

use super::{Existing, Inputs, Target, merge::Merged};
use crate::{
    advice::{local_servers::LocalDatabase, outside_databases::OutsideDatabase},
    manifest::python_requirement::PYTHON_WAIVER,
    program::{DataUse, Missing, short_name},
    shell::shell_word,
};

const KEY: &str = "allow-missing";
/// The most imports that one message names.
const MAX_NAMED: usize = 30;

/// A missing import, after the name of its importer.
type Import<'a> = (&'a str, &'a str);

/// Returns the waivers to record. A session only gets warnings, since its user sees a call fail.
pub fn check(merged: &mut Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<BTreeSet<String>> {
    let (waivers, bindings) = (waivers(inputs, target.existing), &inputs.bindings);
    // `Inputs::check_bindings` has stopped a deployment without their waivers.
    let names = bindings.missing_names();
    if !names.is_empty() {
        merged.warn(format!("{}: code that needs one fails", bindings.describe_missing(&names)));
    }
    if let Some(problem) = bindings.describe_keys(|_| true) {
        merged.warn(format!("{problem}: each has no effect, and `naru deploy` needs it in `{KEY}`"));
    }
    let doubts = [super::dependencies::doubts, super::dependencies::development_url];
    doubts.into_iter().filter_map(|find| find(inputs, target.existing)).for_each(|doubt| merged.warn(doubt));
    if let Some(conflict) = bindings.python_conflict.as_ref().filter(|_| !waivers.contains(PYTHON_WAIVER)) {
        merged.warn(format!("`naru deploy` will stop, since {conflict}"));
    }
    let is_binding = |name: &str| {
        names.contains(&name)
            || bindings.services.contains_key(name)
            || bindings.unsupported_keys.contains_key(name)
            || bindings.compose_dependencies.iter().any(|dependency| dependency.name == name)
            || inputs.example_variables.iter().any(|variable| variable.name == name)
            || inputs.undeclared_names.iter().any(|found| found.name == name)
            || super::dependencies::foreign_urls(inputs).any(|(variable, _)| variable == name)
            || super::dependencies::script_origin(inputs).is_some_and(|(host, _)| host == name)
            || (name == LocalDatabase::WAIVER && inputs.local_database.is_some())
            || (name == OutsideDatabase::WAIVER && inputs.is_server)
            || (name == PYTHON_WAIVER && bindings.python_conflict.is_some())
    };
    let Some(components) = components(merged, target) else { return Ok(waivers) };
    let mut imports: Vec<Import<'_>> = Vec::new();
    for Missing { importer, imports: names } in components {
        match names {
            Some(names) => imports.extend(names.iter().map(|name| (importer.as_str(), name.as_str()))),
            None => merged.warn(format!(
                "cannot check the imports of {importer}, which follow its code: a call of one that Naru lacks fails"
            )),
        }
    }
    // Those are for `Inputs::check_libraries`.
    let is_library = |name: &str| inputs.is_server && name.contains(".so");
    let (used, unused): (Vec<&str>, Vec<&str>) = waivers.iter().map(String::as_str).partition(|waiver| {
        is_binding(waiver) || is_library(waiver) || imports.iter().any(|(_, name)| waives(waiver, name))
    });
    let (waived, refused): (Vec<Import<'_>>, Vec<Import<'_>>) =
        imports.into_iter().partition(|(_, name)| used.iter().any(|waiver| waives(waiver, name)));
    let is_complete = components.iter().all(|component| component.imports.is_some());
    let mismatch = (is_complete && !unused.is_empty()).then(|| {
        format!("{} names {}, which matches no missing import", merged.origin(KEY), unused.join(", "))
    });

    if !refused.is_empty() {
        let (problem, remedy) = (describe(&refused), remedy(&used, refused.iter().map(|(_, name)| *name)));
        ensure!(
            target.existing.is_none(),
            "cannot deploy {}: {problem}{}; {remedy}",
            target.name.name,
            mismatch.as_ref().map(|mismatch| format!(" ({mismatch})")).unwrap_or_default()
        );
        merged.warn(format!("`naru deploy` will stop, since {problem}; {remedy}"));
    }
    // A session prints the pod's event about them.
    if !waived.is_empty() && target.existing.is_some() {
        merged.warn(format!(
            "{}: {} allows that, but such a call fails",
            describe(&waived),
            merged.origin(KEY)
        ));
    }
    if let Some(mismatch) = mismatch {
        let remedy = match (merged.file_keys.contains(KEY), used.is_empty()) {
            (true, _) => "remove it there".into(),
            (false, true) => format!("remove it with --unset {KEY}"),
            (false, false) => format!("give only {}", flags(used)),
        };
        merged.warn(format!("{mismatch}: {remedy}"));
    }
    Ok(waivers)
}

/// The waivers of this command, or else those of the last deployment, unless they are unset or have left `naru.toml`.
pub fn waivers(inputs: &Inputs, existing: Option<&Existing>) -> BTreeSet<String> {
    let is_unset = inputs.unset.iter().any(|key| key == KEY);
    let in_file = inputs.file.as_ref().and_then(|file| file.get(KEY)).filter(|_| !is_unset);
    if let Some(names) = inputs.flags.get(KEY).or(in_file) {
        return serde_json::from_value(names.clone()).unwrap_or_default();
    }
    let Some(existing) = existing.filter(|_| !is_unset) else { return BTreeSet::new() };
    let has_left_file = inputs.file.is_some() && existing.recorded(FILE_KEYS).contains(KEY);
    if has_left_file { BTreeSet::new() } else { existing.recorded(ALLOW_MISSING) }
}

/// `None`, with a warning for a deployment, if the image cannot be read.
fn components<'a>(merged: &mut Merged, target: &Target<'a>) -> Option<&'a [Missing]> {
    let reason = match target.data_use {
        DataUse::Wasm { missing, .. } => return Some(missing),
        DataUse::Linux { .. } | DataUse::Workerd(_) => return Some(&[]),
        DataUse::WasmImage => "an uploaded image cannot be downloaded",
        DataUse::Unknown { reason } => reason.as_str(),
    };
    if target.existing.is_some() {
        merged.warn(format!(
            "cannot check the imports of the image ({reason}); if it is WebAssembly, a call of one that Naru lacks fails"
        ));
    }
    None
}

/// A waiver may leave out an interface's version, and covers all of its functions.
fn waives(waiver: &str, import: &str) -> bool {
    [Some(import), Some(short_name(import)), import.split('#').next()].contains(&Some(waiver))
}

fn describe(imports: &[Import<'_>]) -> String {
    let (named, others) = imports.split_at(imports.len().min(MAX_NAMED));
    let clauses = named.chunk_by(|one, other| one.0 == other.0).map(|imports| {
        let names: Vec<_> = imports.iter().map(|(_, name)| format!("{name:.200}")).collect();
        format!("{} imports {}", imports[0].0, names.join(", "))
    });
    let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
    format!("{}{more}, which Naru does not provide", clauses.collect::<Vec<_>>().join(", and "))
}

/// The flags replace the earlier waivers, so they repeat those that are `used`.
pub fn remedy<'a>(used: &[&'a str], refused: impl IntoIterator<Item = &'a str>) -> String {
    let names: BTreeSet<_> = refused.into_iter().map(short_name).collect();
    let flags = flags(used.iter().copied().chain(names.into_iter().take(MAX_NAMED)));
    format!(
        "if the program works without such calls, list the names as `{KEY}` in naru.toml, or deploy with {flags}"
    )
}

/// The flags for a shell. The names in a core module can be any text.
pub fn flags<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let flag = |name: &str| format!("--{KEY} {}", shell_word(name));
    names.into_iter().map(flag).collect::<Vec<_>>().join(" ")
}
