//! Decides whether a server's writes among the project's files are kept, refused, or lost at the user's wish.
//!
//! **Invariant:** no data depends on a guess. Source text only chooses between a volume and read-only files.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::bail;
use naru_application::{
    Application, ApplicationSpec,
    claim::{patched_mounts, recorded_paths},
    names::ALLOW_MISSING,
};
use serde_json::Value;

use super::{Target, imports, inputs::Inputs, merge::Merged, records, storage::named_paths};
use crate::{advice::outside_databases::OutsideDatabase, file_rules::APP_DIR};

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
    check_outside_databases(merged, inputs, target)?;
    check_hidden_files(merged, inputs, target)?;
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
    let variable = variables.find(|(_, value)| {
        value.starts_with("sqlite") && value.contains("://") && !value.contains(":memory:")
    });
    let sign = variable.map(|(name, _)| format!("the variable {name} names an SQLite database"));
    sign.or_else(|| inputs.data_sign.clone()).filter(|_| !inputs.declines_storage())
}

/// Refuses a server whose database is in no directory that it can write.
fn check_outside_databases(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let (version, waivers) = (&merged.spec.version, imports::waivers(inputs, target.existing));
    if !inputs.is_server {
        return Ok(());
    }
    let is_set = |name: &String| {
        version.env.contains_key(name)
            || inputs.secrets.contains_key(name)
            || target.named_secret_with(name).is_some()
            || (target.has_secret(name) && !merged.removed_secrets.contains(name))
    };
    let variables = version.env.iter().chain(&inputs.secrets);
    let in_variables: Vec<_> =
        variables.filter_map(|(name, value)| OutsideDatabase::in_variable(name, value)).collect();
    let in_code =
        inputs.outside_databases.iter().filter(|database| !database.variable.as_ref().is_some_and(is_set));
    check_are_kept(in_variables.iter().chain(in_code), &merged.spec, &waivers)
}

/// Refuses new variables or secrets of a deployed server that name a database which it could not write.
pub fn check_database_variables(
    application: &Application,
    variables: &BTreeMap<String, String>,
) -> anyhow::Result<()> {
    if !records::is_server(application) {
        return Ok(());
    }
    let databases: Vec<_> =
        variables.iter().filter_map(|(name, value)| OutsideDatabase::in_variable(name, value)).collect();
    check_are_kept(databases.iter(), &application.spec, &application.recorded(ALLOW_MISSING))
}

/// Refuses the first of `databases` that is in no volume, unless that is waived.
fn check_are_kept<'a>(
    mut databases: impl Iterator<Item = &'a OutsideDatabase>,
    spec: &ApplicationSpec,
    waivers: &BTreeSet<String>,
) -> anyhow::Result<()> {
    let mut mounts = patched_mounts(&spec.version);
    mounts.extend(kept_paths(spec).iter().map(String::as_str));
    if !waivers.contains(OutsideDatabase::WAIVER)
        && let Some(database) =
            databases.find(|database| !mounts.iter().any(|dir| database.path.starts_with(dir)))
    {
        bail!(
            "{}; if the server does not open that file, deploy with {}",
            database.describe(),
            imports::flags(waivers.iter().map(String::as_str).chain([OutsideDatabase::WAIVER]))
        );
    }
    Ok(())
}

/// Refuses a new directory of the volume that would hide files of Python as WebAssembly.
fn check_hidden_files(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let current = target.current().map(kept_paths).unwrap_or_default();
    for dir in
        kept_paths(&merged.spec).iter().filter(|dir| target.existing.is_some() && !current.contains(dir))
    {
        if let Some(file) =
            inputs.hidden_files.iter().find(|file| Path::new(APP_DIR).join(file).starts_with(dir))
        {
            bail!(
                "as WebAssembly, a volume at {dir} begins empty, and would hide {}: put `kind = \"python-linux\"` into \
                 naru.toml, where a volume gets the project's files; or list the files of that directory in .naruignore, \
                 and bring those that you need with `naru volume import` after the deployment",
                file.display()
            );
        }
    }
    Ok(())
}

fn kept_paths(spec: &ApplicationSpec) -> &[String] {
    spec.storage.as_ref().map_or(&[], |storage| &storage.paths)
}

#[cfg(test)]
mod tests {
    use naru_application::names::SERVER_FILES;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_later_variable_cannot_name_a_database_that_a_server_could_not_write() {
        let check = |record: &[&str], waivers: &[&str], spec: Value| {
            let mut web = Application::new("shop", "web", from_value(spec).unwrap());
            let lists = [(SERVER_FILES, record), (ALLOW_MISSING, waivers)];
            web.metadata.annotations =
                Some(lists.map(|(key, list)| (key.into(), json!(list).to_string())).into());
            check_database_variables(&web, &[("DB".into(), "../data/x.db?key=hunter2".into())].into())
        };
        let error = check(&["read-only"], &[], json!({})).unwrap_err().to_string();
        assert!(error.contains("DB names the database /data/x.db") && !error.contains("hunter2"), "{error}");
        check(&[], &[], json!({})).unwrap();
        check(&["read-only"], &[OutsideDatabase::WAIVER], json!({})).unwrap();
        check(&["read-only"], &[], json!({ "storage": { "paths": ["/data"] } })).unwrap();
    }
}
