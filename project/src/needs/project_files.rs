//! Decides whether a server's writes among the project's files are kept, refused, or lost at the user's wish.
//!
//! **Invariant:** no data depends on a guess. Source text only chooses between a volume and read-only files.

use std::path::Path;

use anyhow::{bail, ensure};
use naru_application::{
    ApplicationSpec,
    claim::{patched_mounts, recorded_paths},
};
use serde_json::Value;

use super::{Target, inputs::Inputs, merge::Merged, storage::named_paths};
use crate::file_rules::APP_DIR;

impl Inputs {
    /// Whether the user has said that its files need not last.
    pub fn declines_storage(&self) -> bool {
        let key = "storage.enabled";
        let file = self.file.as_ref().filter(|_| self.unset.iter().all(|name| name != key));
        self.flags.get(key).or_else(|| file?.get(key)).and_then(Value::as_bool) == Some(false)
    }
}

/// The volume for a new server that seems to keep data, unless that has a place outside the project. Later deployments inherit it.
pub fn default_volume(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> Option<&'static str> {
    let left_over = target.existing.and_then(|existing| existing.claim.as_ref()).map(recorded_paths);
    let mut paths = named_paths(merged).chain(left_over.iter().flatten().map(String::as_str));
    let has_other_place = paths.any(|path| !Path::new(path).starts_with(APP_DIR))
        || !patched_mounts(&merged.spec.version).is_empty();
    let is_new_server = inputs.is_server && target.current().is_none();
    (is_new_server && !has_other_place && data_sign(merged, inputs).is_some()).then_some(APP_DIR)
}

/// Says what becomes of the project's files. Refuses a project that seems to keep data, and cannot get a volume by default.
pub fn check(
    merged: &mut Merged,
    inputs: &Inputs,
    has_default: bool,
    target: &Target<'_>,
) -> anyhow::Result<()> {
    check_hidden_modules(merged, inputs, target)?;
    if inputs.declines_storage() || target.existing.is_none() {
        return Ok(());
    }
    let name = &target.name.name;
    let has_volume = !kept_paths(&merged.spec).is_empty() || merged.spec.version.pod_template_patch.is_some();
    match data_sign(merged, inputs) {
        Some(sign) if has_default => merged.notes.push(format!(
            "{sign}, so all that {name} writes in {APP_DIR} is kept in a volume; if nothing must last, give --no-storage"
        )),
        Some(sign) if !has_volume && inputs.is_server => bail!(
            "{sign}, but {name} was deployed without a volume: to keep the files that it writes, with one replica that stops \
             for each deployment, give --storage-path {APP_DIR}; or give --no-storage if they need not last"
        ),
        Some(sign) if !has_volume => bail!(
            "{sign}, which WebAssembly cannot keep among the project's files: put `kind = \"python-linux\"` into naru.toml; \
             or keep that file in a directory of its own, and give that as --storage-path, such as {APP_DIR}/data for \
             ./data; or give --no-storage if it need not last"
        ),
        _ if inputs.is_server && kept_paths(&merged.spec).iter().all(|path| path != APP_DIR) => {
            merged.notes.push(format!(
                "outside volumes, the files in {APP_DIR} are read-only, apart from logs and caches: if {name} writes others \
                 there, give --storage-path {APP_DIR}"
            ));
        }
        _ => {}
    }
    Ok(())
}

/// A clause that says why the project seems to keep data in files that must last.
fn data_sign(merged: &Merged, inputs: &Inputs) -> Option<String> {
    let mut variables = merged.spec.version.env.iter().chain(&inputs.secrets).filter(|_| inputs.is_server);
    let variable = variables.find(|(_, value)| value.starts_with("sqlite") && value.contains("://"));
    let sign = variable.map(|(name, _)| format!("the variable {name} names an SQLite database"));
    sign.or_else(|| inputs.data_sign.clone()).filter(|_| !inputs.declines_storage())
}

/// Refuses a new directory of the volume that would hide code of a Python server, as one for `data.json` beside `store.py` does.
fn check_hidden_modules(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let current = target.current().map(kept_paths).unwrap_or_default();
    for dir in kept_paths(&merged.spec).iter().filter(|dir| *dir != APP_DIR && !current.contains(dir)) {
        for module in inputs.python_modules.iter().filter(|module| !module.ends_with("__init__.py")) {
            ensure!(
                !Path::new(APP_DIR).join(module).starts_with(dir),
                "a volume at {dir} begins empty, and would hide {module}: give --storage-path {APP_DIR} instead, which has the \
                 project's files; if the server does not need that module, list it in .naruignore"
            );
        }
    }
    Ok(())
}

fn kept_paths(spec: &ApplicationSpec) -> &[String] {
    spec.storage.as_ref().map_or(&[], |storage| &storage.paths)
}
