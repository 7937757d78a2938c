//! The needs of a wasmCloud workload: the values that its configuration leaves open, and a server for its messages.

use anyhow::ensure;
use naru_wasm_spin::NATS_URL;

use super::{Inputs, Target, merge::Merged};
use crate::program::DataUse;

pub fn check(merged: &mut Merged, inputs: &Inputs, target: &Target<'_>) -> anyhow::Result<()> {
    let name = &target.name.name;
    let has_value = |key: &str| {
        inputs.secrets.contains_key(key)
            || merged.spec.version.env.contains_key(key)
            || (target.has_secret(key) && merged.removed_secrets.iter().all(|removed| removed != key))
    };
    let unset = inputs.declared.unset.iter().filter(|(key, _)| !has_value(key));
    let flags: Vec<_> = unset.map(|(key, flag)| format!("{flag} {key}=VALUE")).collect();
    ensure!(
        flags.is_empty(),
        "{name} takes values from variables that are not set here: export them, or give {}",
        flags.join(" ")
    );
    ensure!(
        has_value(NATS_URL) || !matches!(target.data_use, DataUse::Wasm { needs_nats: true, .. }),
        "{name} uses wasmcloud:messaging, but its pod lacks a subscriber or a publisher: add that to dev.components of \
         .wash/config.yaml, or name a NATS server with --secret {NATS_URL}=nats://HOST:4222"
    );
    let secrets: Vec<_> = inputs.declared.secrets.keys().map(String::as_str).collect();
    if !secrets.is_empty() {
        merged.notes.push(format!("the workload's configuration sets the secrets {}", secrets.join(", ")));
    }
    Ok(())
}
