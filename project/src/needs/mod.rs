//! The needs of a program: the spec, secrets and migrations that follow from its `naru.toml`, the flags, its imports and the
//! application as it is now. `naru dev`, `naru run` and `naru deploy` all get them from [`Needs::derive`].
//!
//! **Invariant:** each need gets lasting backing or a refusal, and each setting takes effect or is an error.
//! Not here: building (`build`), and the objects that stand for a spec (`naru_application`).

mod behavior; // Fits exposure and scaling to the program. Pure.
mod bindings; // Refuses a Worker with a missing binding or secret. Pure.
mod build_file; // The file of `naru build`.
mod build_once; // Builds a project for such a file.
mod default_url; // Keeps an application private if its wrangler or Compose file says so. Pure.
mod defaults; // The migrations and the release command of a project that names none. Pure.
mod dependencies; // Refuses a new application without its database or its variables. Pure.
mod imports; // Refuses missing imports that are not waived. Pure.
mod inputs; // Reads the flags, and the files that they name.
mod linux; // Refuses a change of kind, another port, and missing libraries. Pure.
mod merge; // Merges the file and the flags into the current spec. Pure.
mod migrations;
mod nearby_project; // The settings for an image or a file in a project's directory.
mod project_files; // Gives a server that keeps data among its files a volume. Pure.
mod records; // Facts about the program for later commands. Pure.
mod runtime_config; // The stores in Spin's runtime configuration.
mod schedules; // Spin's cron triggers. Pure.
mod secret_scopes; // The components that get a secret, in all versions. Pure.
mod servers; // Refuses databases and brokers on localhost. Pure.
mod settings;
mod source;
mod storage; // Decides what the claim keeps. Pure.
mod target;
#[cfg(test)]
mod tests;
mod unapplied; // SQL files that no setting applies.
mod workerd; // Fits an application to workerd. Pure.
mod workload; // The open values and the messages of a wasmCloud workload. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use naru_application::{
    ApplicationSpec, HOST_VARIABLE,
    names::{
        ALLOW_MISSING, ApplicationName, BOUND_STORES, DECLINED, DELETED_CLASSES, ENVIRONMENT, FILE_KEYS,
        PROCESS, PROJECT, RUNTIME_CONFIG_KEY, SERVER_FILES, UNREAD_VARIABLES,
    },
    secret_scopes::{SECRET_SCOPES, SecretScopes},
};
use naru_oci_fallback::content_digest;
use serde_json::json;

use crate::{
    build::Artifact,
    flags::ProgramArgs,
    program::{DataUse, Trigger},
};
pub use build_file::{BuildFile, BuildFileError, EXTENSION as BUILD_EXTENSION};
pub use inputs::Inputs;
use merge::Merged;
pub use merge::claim_variables;
pub use project_files::check_database_variables;
pub use records::check_variables_are_read;
pub use runtime_config::{names_outside_stores, redis_labels};
pub use secret_scopes::check_new_secrets;
pub use source::Source;
pub use target::{Existing, Target};
pub use workload::claim_secrets;

/// The hexadecimal digits of the migrations' digest in the name of their ConfigMap.
const DIGEST_DIGITS: usize = 12;

/// All that must be in the cluster for a program to run.
pub struct Needs {
    pub spec: ApplicationSpec,
    /// The secrets to set, by name.
    pub secrets: BTreeMap<String, String>,
    /// The keys to remove from the application's Secret.
    pub removed_secrets: Vec<String>,
    /// The content of the ConfigMap that the spec names. Empty if there is none, or if it is that of the current version.
    pub migrations: BTreeMap<String, String>,
    /// Spin's runtime configuration, if it is to be set.
    pub runtime_config: Option<String>,
    /// The values of [`Needs::ANNOTATIONS`]. One that is absent is to be removed.
    pub annotations: BTreeMap<String, String>,
    /// Whether the program is known to have SQLite databases or blobs in the data store.
    pub uses_data_store: bool,
    /// Warnings and notices, for stderr.
    pub notes: Vec<String>,
}

impl Needs {
    /// The annotations in which a deployment leaves records for later commands.
    pub const ANNOTATIONS: [&str; 11] = [
        FILE_KEYS,
        ALLOW_MISSING,
        PROCESS,
        ENVIRONMENT,
        PROJECT,
        BOUND_STORES,
        UNREAD_VARIABLES,
        DECLINED,
        DELETED_CLASSES,
        SERVER_FILES,
        SECRET_SCOPES,
    ];

    /// The needs under `naru dev` and `naru run`. Reads the files that the settings name.
    pub fn of_session(
        source: &Source,
        artifact: &Artifact,
        data_use: &DataUse,
        flags: &ProgramArgs,
    ) -> anyhow::Result<Self> {
        let program = &artifact.program;
        let name = ApplicationName { namespace: "default".into(), name: source.name(program) };
        let target =
            Target { name: &name, image: program.reference(&name.namespace), data_use, existing: None };
        let mut inputs = Inputs::of_session(source, flags)?;
        inputs.add_artifact(artifact)?;
        Self::derive(&inputs, &target)
    }

    /// Pure. Leaves the spec's canary, commit, restart time and deadline as they are.
    ///
    /// # Errors
    /// If a setting would have no effect, data would have no place, or an import is missing.
    pub fn derive(inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<Self> {
        let environment = check_environment(inputs, target)?;
        let process = linux::check_kind(inputs, target)?;
        let mut merged = Merged::new(inputs, target)?;
        merged.spec.version.image.clone_from(&target.image);
        let waivers = imports::check(&mut merged, inputs, target)?;
        schedules::fit(&mut merged, target)?;
        default_url::fit(&mut merged, inputs, target)?;
        workerd::fit(&mut merged, inputs, target)?;
        let deleted = workerd::deleted_classes(&merged.spec.version, inputs, target)?;
        behavior::fit(&mut merged, target)?;
        default_url::check_exposure(&merged, inputs, target)?;
        ensure!(
            inputs.secrets.is_empty()
                || !matches!(target.data_use, DataUse::Wasm { trigger: Trigger::StaticSite, .. }),
            "{} is a static site, which runs no code: leave out --secret",
            target.name.name
        );
        name_migrations(&mut merged, inputs, target)?;
        let declined = defaults::declined(&merged, target);
        defaults::fit_django_release(&mut merged, inputs, target, declined.contains("release"));
        let default_volume = project_files::default_volume(&merged, inputs, target);
        storage::fit(&mut merged, &inputs.bindings.compose_volumes, default_volume, target)?;
        behavior::announce_replicas(&mut merged, target);
        linux::check_port(&merged, inputs)?;
        project_files::check(&mut merged, inputs, default_volume.is_some(), target)?;
        let secrets = workload::secrets(&mut merged, inputs, target)?;
        workload::check(&merged, inputs, &secrets, target)?;
        let scopes = secret_scopes::derive(&merged, inputs, target)?;
        check_hidden_variables(&mut merged, inputs, &secrets, target)?;
        servers::check(&merged, inputs, target)?;
        check_build_time_variables(&mut merged, inputs, target)?;
        if inputs.is_django {
            merged.spec.version.env.entry(HOST_VARIABLE.into()).or_default();
        }
        let Merged { spec, removed_secrets, file_keys, notes, .. } = merged;
        let stores = records::bound_stores(&spec.version, inputs, target)?;
        let (project, unread) = (records::project(inputs, target), records::unread_variables(inputs, target));
        let files = records::server_files(inputs);
        let lists = Self::ANNOTATIONS
            .into_iter()
            .zip([
                file_keys,
                waivers,
                process,
                environment,
                project,
                stores,
                unread,
                declined,
                deleted,
                files,
            ])
            .filter(|(_, list)| !list.is_empty())
            .map(|(key, list)| (key, json!(list)));
        let scopes = (scopes != SecretScopes::default()).then(|| (SECRET_SCOPES, json!(scopes)));
        let warnings =
            inputs.warnings.iter().chain(&inputs.other_warnings).map(|warning| format!("warning: {warning}"));
        Ok(Self {
            uses_data_store: storage::uses_data_store(target.data_use),
            spec,
            secrets,
            removed_secrets,
            migrations: inputs.migrations.clone(),
            runtime_config: inputs.runtime_config.clone(),
            annotations: lists
                .chain(scopes)
                .map(|(key, value)| (key.to_owned(), value.to_string()))
                .collect(),
            notes: warnings.chain(inputs.notes.iter().cloned()).chain(notes).collect(),
        })
    }
}

/// The environment to record. An application in one must not get the project's top level, which has production's settings.
fn check_environment(inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<BTreeSet<String>> {
    if let Some(name) = &inputs.environment {
        return Ok([name.clone()].into());
    }
    let recorded = target.recorded(ENVIRONMENT);
    if let Some(environment) = recorded.first().filter(|_| inputs.is_project || inputs.file.is_some()) {
        let ApplicationName { namespace, name } = target.name;
        bail!(
            "{name} in the namespace {namespace} belongs to an environment: give --environment {environment}"
        );
    }
    Ok(recorded)
}

/// Names the ConfigMap of the migrations by their content. New code must not run on an old schema unnoticed.
///
/// The directory of `--migrations` is not remembered: whoever can write the Application would choose files of this host.
fn name_migrations(merged: &mut Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let name = &target.name.name;
    if let DataUse::Wasm { sqlite: false, is_spin, .. } = target.data_use {
        let lack = if *is_spin { "declares no SQLite database" } else { "imports no SQLite interface" };
        return merged.exclude(&["migrations"], &format!("{name} {lack}"));
    }
    if !inputs.migrations.is_empty() {
        let digest = content_digest(json!(inputs.migrations).to_string().as_bytes());
        merged.spec.version.migrations =
            Some(target.name.migrations(&digest[digest.len() - DIGEST_DIGITS..]));
    } else if merged.spec.version.migrations.is_some() {
        let is_same_program = target.current().is_some_and(|current| current.version.image == target.image);
        ensure!(
            merged.file_keys.contains("migrations") || (is_same_program && !inputs.is_project),
            "{name} has migrations, and new ones would be missed: give --migrations again, or name them as \
             `migrations` in naru.toml; `--unset migrations` stops applying any"
        );
        merged
            .warn(format!("{name} keeps the migrations of its last deployment: new ones need --migrations"));
    }
    Ok(())
}

/// A secret takes precedence over the variable of its name.
fn check_hidden_variables(
    merged: &mut Merged,
    inputs: &Inputs,
    secrets: &BTreeMap<String, String>,
    target: &Target<'_>,
) -> anyhow::Result<()> {
    let is_secret = |name: &&String| {
        secrets.contains_key(*name) || (target.has_secret(name) && !merged.removed_secrets.contains(*name))
    };
    let hidden: Vec<String> = merged.spec.version.env.keys().filter(is_secret).cloned().collect();
    for name in hidden {
        let key = format!("env.{name}");
        match (inputs.flags.contains_key(&key), secrets.contains_key(&name)) {
            (true, true) => bail!("{name} is both a variable and a secret: give it once"),
            (true, false) => bail!(
                "{name} is a secret, which would hide the variable: change it with --secret, or remove it with --unset {name}"
            ),
            (false, true) if !merged.file_keys.contains(&key) => {
                merged.spec.version.env.remove(&name);
            }
            (false, _) => merged.warn(format!("the secret {name} hides the variable of that name")),
        }
    }
    for (name, secret) in target.existing.into_iter().flat_map(|existing| &existing.named_secret_keys) {
        ensure!(
            !inputs.flags.contains_key(&format!("env.{name}")),
            "{name} comes from the Secret {secret}, which would hide the variable: change it there"
        );
        if merged.spec.version.env.contains_key(name) {
            merged.warn(format!("the Secret {secret} hides the variable {name}"));
        }
    }
    Ok(())
}

/// A snapshot of the application keeps the values that its modules got during the build, such as the default for a secret.
fn check_build_time_variables(
    merged: &mut Merged,
    inputs: &Inputs,
    target: &Target<'_>,
) -> anyhow::Result<()> {
    const REMEDY: &str = "read variables in the handler";
    let Some(places) = &inputs.build_time_variables else { return Ok(()) };
    let kept = target.existing.into_iter().flat_map(|existing| &existing.secret_names);
    let kept = kept.filter(|name| *name != RUNTIME_CONFIG_KEY && !merged.removed_secrets.contains(*name));
    let names: BTreeSet<_> =
        merged.spec.version.env.keys().chain(inputs.secrets.keys()).chain(kept).cloned().collect();
    if let Some((name, place)) = places.iter().find(|(name, _)| names.contains(*name)) {
        bail!("{name} would have no effect, since {place} reads it during the build: {REMEDY}");
    }
    if !names.is_empty() {
        let names = names.into_iter().collect::<Vec<_>>().join(", ");
        merged.warn(format!(
            "code that runs during an import does not see {names}, since the build runs it: {REMEDY}"
        ));
    }
    Ok(())
}
