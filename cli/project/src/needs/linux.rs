//! Keeps an application from changing between WebAssembly and Linux unnoticed, and a server's SQLite files from being lost.

use std::collections::BTreeSet;

use anyhow::ensure;
use naru_application::{ProgramKind, claim::patched_mounts, names::PROCESS};
use serde_json::json;

use super::{Target, inputs::Inputs, merge::Merged};
use crate::program::{DataUse, Trigger};

const WASM: &str = "wasm";

/// Refuses a project whose kind is not that of the version that serves. Returns the list for the annotation [`PROCESS`].
pub fn check_kind(inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<BTreeSet<String>> {
    let recorded = target.recorded(PROCESS);
    let (is_linux, process) = match target.data_use {
        DataUse::Linux { .. } => (true, BTreeSet::new()),
        DataUse::Wasm { trigger: Trigger::Command, .. } => (false, BTreeSet::from([WASM.to_owned()])),
        DataUse::Wasm { .. } => (false, recorded.clone()),
        DataUse::WasmImage | DataUse::Unknown { .. } => return Ok(recorded),
    };
    // Only projects are checked: with a file or an image, the user has chosen the kind.
    if let Some(serving) = serving_program(target).filter(|_| inputs.is_project && !inputs.may_change_kind) {
        let was_linux = serving == ProgramKind::Process && !recorded.contains(WASM);
        let name = &target.name.name;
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

fn serving_program(target: &Target<'_>) -> Option<ProgramKind> {
    let status = target.existing?.application.as_ref()?.status.as_ref()?;
    status.record(status.version?)?.version.program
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

/// Refuses a server that uses SQLite and has no volume, unless the user wants none.
pub fn check_sqlite(merged: &mut Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let mut variables = merged.spec.version.env.iter().chain(&inputs.secrets);
    let url =
        variables.find(|(_, value)| inputs.is_server && value.starts_with("sqlite") && value.contains("://"));
    let variable = url.map(|(name, _)| format!("the variable {name}"));
    let Some(user) = variable.or_else(|| inputs.local_sqlite.clone()) else { return Ok(()) };
    if merged.given.get("storage.enabled") == Some(&json!(false)) {
        return Ok(());
    }
    let claimed = merged.spec.storage.iter().flat_map(|storage| &storage.paths).map(String::as_str);
    let kept = claimed.chain(patched_mounts(&merged.spec.version)).collect::<Vec<_>>().join(" or ");
    ensure!(
        !kept.is_empty(),
        "{user} uses SQLite, and as a Linux container, {} would lose that database whenever it stops: give --storage-path \
         /data and keep the database there, or give --no-storage if it writes none that must last",
        target.name.name
    );
    merged.warn(format!("{user} uses SQLite: a database lasts only if its file is in {kept}"));
    Ok(())
}
