//! Refuses a Worker that would lack a part of its `env`, and any project whose manifest has a key that Naru would drop.
//!
//! The check runs before the build, which may take minutes, and again after it, since a build may add bindings.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};

use super::{Existing, Inputs, dependencies, imports};
use crate::{manifest::python_requirement::PYTHON_WAIVER, shell::shell_word};

impl Inputs {
    /// The Services that the project's service bindings call, or that its Compose service needs.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        let dependencies = self.bindings.compose_dependencies.iter().map(|dependency| &dependency.name);
        self.bindings.services.values().chain(dependencies).map(String::as_str)
    }

    /// `absent_services` are those of [`Inputs::services`] that the namespace lacks.
    ///
    /// # Errors
    /// If a binding or a key would fail and is not waived, a required secret is not set, or a database is missing.
    pub fn check_bindings(
        &self,
        existing: &Existing,
        absent_services: &BTreeSet<&str>,
    ) -> anyhow::Result<()> {
        let (bindings, waivers) = (&self.bindings, imports::waivers(self, Some(existing)));
        if let Some(reason) = &bindings.incomplete {
            bail!("{reason}");
        }
        let waived: Vec<_> = waivers.iter().map(String::as_str).collect();
        if let Some(conflict) = bindings.python_conflict.as_ref().filter(|_| !waivers.contains(PYTHON_WAIVER))
        {
            bail!(
                "{conflict}; or, if the application works all the same, list {PYTHON_WAIVER} as `allow-missing` in naru.toml, or \
                 deploy with {}",
                imports::flags(waived.iter().copied().chain([PYTHON_WAIVER]))
            );
        }
        if let Some(problem) = bindings.describe_keys(|key| !waivers.contains(key)) {
            // The flags replace the earlier waivers.
            let names: BTreeSet<_> = waivers.iter().chain(bindings.unsupported_keys.keys()).collect();
            let flags: Vec<_> =
                names.iter().map(|name| format!("--allow-missing {}", shell_word(name))).collect();
            bail!(
                "{problem}, which may concern access or data: correct or remove each; or, if the application is safe without \
                 it, list it as `allow-missing` in naru.toml, or deploy with {}",
                flags.join(" ")
            );
        }
        let refused: Vec<_> =
            bindings.missing_names().into_iter().filter(|name| !waivers.contains(*name)).collect();
        // Unlike a call of AI or analytics, a Durable Object is usually the core of its application.
        let is_foreign = |name: &&str| {
            !bindings.on_workerd.contains(*name)
                && bindings.missing.get(*name).is_some_and(|key| key == "durable_objects")
        };
        let caveat = if refused.iter().any(is_foreign) {
            " (a Durable Object cannot have a container, or be of another Worker)"
        } else {
            ""
        };
        ensure!(
            refused.is_empty(),
            "{}{caveat}: remove each from the project; or, {}",
            bindings.describe_missing(&refused),
            imports::remedy(&waived, refused.iter().copied())
        );
        for (binding, service) in &bindings.services {
            ensure!(
                !absent_services.contains(service.as_str()) || waivers.contains(binding),
                "the binding {binding} calls the application {service}, which this namespace lacks: deploy that first; or, {}",
                imports::remedy(&waived, [binding.as_str()])
            );
        }
        let is_set = |name: &String| {
            self.secrets.contains_key(name)
                || existing.named_secret_keys.contains_key(name)
                || (existing.secret_names.contains(name) && !self.unset.contains(name))
        };
        let unset: Vec<_> = bindings
            .secrets
            .iter()
            .filter(|name| !is_set(name))
            .map(|name| format!("--secret {name}=VALUE"))
            .collect();
        ensure!(
            unset.is_empty(),
            "its wrangler file requires secrets that are not set: give {}",
            unset.join(" ")
        );
        dependencies::check(self, existing, absent_services)
    }
}
