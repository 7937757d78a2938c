//! Keeps each secret with the components that a manifest has named for it, also in versions whose manifests do not.

use anyhow::{anyhow, bail};
use naru_application::{Application, names::RUNTIME_CONFIG_KEY, secret_scopes::SecretScopes};
use naru_model::Object as _;
use naru_wasm_spin::NATS_URL;

use super::{Inputs, Target, merge::Merged};
use crate::program::DataUse;

/// Refuses secrets that `naru secret set` would add for all of several components. They may be meant for one component of the
/// next version.
pub fn check_new_secrets<'a>(
    application: &Application,
    new: impl IntoIterator<Item = &'a String>,
) -> anyhow::Result<()> {
    let scopes = SecretScopes::of(application);
    let is_for_host =
        |key: &str| [NATS_URL, RUNTIME_CONFIG_KEY].contains(&key) || key.starts_with("SPIN_VARIABLE_");
    let unrestricted = new.into_iter().find(|key| !is_for_host(key) && !scopes.restricted.contains_key(*key));
    if let Some(key) = unrestricted.filter(|_| scopes.components.len() > 1) {
        bail!(
            "all {} components of {} would get {key}, since its manifest does not restrict that: set it with `naru deploy \
             --secret {key}=VALUE`, which gives it to those that the new manifest names, or else to all",
            scopes.components.len(),
            application.name()
        );
    }
    Ok(())
}

/// The scopes to record: the program's own, and the earlier ones of secrets that stay.
///
/// # Errors
/// If the program has stopped restricting a secret, and has components for which that was not meant.
pub(super) fn derive(merged: &Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<SecretScopes> {
    let application = target.existing.and_then(|existing| existing.application.as_ref());
    let earlier = application.map(SecretScopes::of).unwrap_or_default();
    let mut scopes = match target.data_use {
        DataUse::Wasm { secret_scopes, .. } => secret_scopes.clone(),
        DataUse::Linux { .. } | DataUse::Workerd(_) => SecretScopes::default(),
        DataUse::WasmImage | DataUse::Unknown { .. } => return Ok(earlier),
    };
    for (key, components) in earlier.restricted {
        let is_given_anew = inputs.secrets.contains_key(&key) || inputs.declared.is_scoped.contains_key(&key);
        let is_own = target.has_secret(&key) && !merged.removed_secrets.contains(&key);
        let stays = is_own || target.named_secret_with(&key).is_some();
        if scopes.restricted.contains_key(&key) || is_given_anew || !stays {
            continue;
        }
        if is_own && !scopes.components.is_subset(&components) {
            return Err(no_longer_restricted(&key));
        }
        scopes.restricted.insert(key, components);
    }
    Ok(scopes)
}

pub(super) fn no_longer_restricted(key: &str) -> anyhow::Error {
    anyhow!(
        "the secret {key} was for some components only, and has left the configuration: remove it with --unset {key}, \
         or give it to all with --secret {key}=VALUE"
    )
}
