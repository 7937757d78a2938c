//! Keeps an application from changing between WebAssembly and Linux unnoticed, and a server from lacking a library.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use naru_application::{ProgramKind, names::PROCESS};

use super::{Existing, Target, imports, inputs::Inputs, merge::Merged};
use crate::program::{DataUse, Missing, Program, Trigger};

const WASM: &str = "wasm";

/// Refuses a project whose kind is not that of the version that serves. Returns the list for the annotation [`PROCESS`].
pub fn check_kind(inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<BTreeSet<String>> {
    let recorded = target.recorded(PROCESS);
    let (is_linux, process) = match target.data_use {
        DataUse::Linux { .. } | DataUse::Workerd(_) => (true, BTreeSet::new()),
        DataUse::Wasm { trigger: Trigger::Command, .. } => (false, BTreeSet::from([WASM.to_owned()])),
        DataUse::Wasm { .. } => (false, recorded.clone()),
        DataUse::WasmImage | DataUse::Unknown { .. } => return Ok(recorded),
    };
    // Only projects are checked: with a file or an image, the user has chosen the kind.
    if let Some((serving, program)) = target.serving().and_then(|version| Some((version, version.program?)))
        && inputs.is_project
        && !inputs.may_change_kind
    {
        let was_linux = program == ProgramKind::Process && !recorded.contains(WASM);
        let name = &target.name.name;
        let (was_workerd, is_workerd) =
            (serving.workerd.is_some(), matches!(target.data_use, DataUse::Workerd(_)));
        ensure!(
            was_workerd || !is_workerd,
            "{name} does not run on workerd, and this version would, in a Linux container that keeps running: give \
             --change-kind to deploy it, or set `engine = \"interpreter\"` in naru.toml; {}",
            if was_linux { "it could not read the files of its volume" } else { "its data stays either way" }
        );
        ensure!(
            is_workerd || !was_workerd,
            "{name} runs on workerd, and this version would not{}: give --change-kind to deploy it, or set \
             `engine = \"workerd\"` in naru.toml",
            if is_linux { ", so it could not open its database, blobs or key-value store" } else { "" }
        );
        ensure!(
            was_linux || !is_linux,
            "{name} runs as WebAssembly, and this version is a Linux container, which cannot open its database, blobs or \
             key-value store: give --change-kind to deploy it all the same"
        );
        ensure!(
            is_linux || !was_linux,
            "{name} runs as a Linux container, and this version is WebAssembly: give --change-kind to deploy it all the \
             same, or keep it on Linux with a Dockerfile, or with `base` under [build] in naru.toml"
        );
    }
    Ok(process)
}

/// Refuses a server whose own `PORT`, as from a .env file, is not the port to which requests go.
pub fn check_port(merged: &Merged, inputs: &Inputs) -> anyhow::Result<()> {
    let version = &merged.spec.version;
    let Some(port) = version.port.filter(|_| inputs.is_server) else { return Ok(()) };
    ensure!(
        inputs.secrets.get("PORT").or(version.env.get("PORT")).is_none_or(|own| *own == port.to_string()),
        "requests go to port {port}, but the variable PORT names another: give that as --port, or leave PORT out"
    );
    Ok(())
}

impl Inputs {
    /// Refuses a server that lacks a shared library, unless `allow-missing` names it.
    pub fn check_libraries(&self, program: &Program, existing: &Existing) -> anyhow::Result<()> {
        check_libraries(program.missing_libraries(), &imports::waivers(self, Some(existing)))
    }
}

fn check_libraries(files: &[Missing], waivers: &BTreeSet<String>) -> anyhow::Result<()> {
    let missing = files
        .iter()
        .flat_map(|file| file.imports.iter().flatten().map(move |name| (name.as_str(), &file.importer)));
    let missing: BTreeMap<_, _> = missing.filter(|(name, _)| !waivers.contains(*name)).collect();
    let clauses: Vec<_> = missing.iter().map(|(name, file)| format!("{name} for {file}")).collect();
    let used: Vec<_> = waivers.iter().map(String::as_str).collect();
    ensure!(
        missing.is_empty(),
        "the base image lacks {}: name one that has such libraries as `base` under [build] in naru.toml, or add a Dockerfile; {}",
        clauses.join(", "),
        imports::remedy(&used, missing.keys().copied())
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_library_needs_another_base_or_a_waiver() {
        let files =
            [Missing { importer: "/app/engine.node".into(), imports: Some(vec!["libssl.so.3".into()]) }];
        let refusal = check_libraries(&files, &BTreeSet::new()).unwrap_err().to_string();
        assert!(refusal.contains("lacks libssl.so.3 for /app/engine.node"), "{refusal}");
        assert!(refusal.ends_with("--allow-missing libssl.so.3"), "{refusal}");
        check_libraries(&files, &["libssl.so.3".to_owned()].into()).unwrap();
    }
}
