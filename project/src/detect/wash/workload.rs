//! Resolves wash's configuration into components for the image, and secrets for the cluster.
//!
//! **Invariant:** the components have only the names of secrets.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use naru_wasm_spin::{NATS_URL, WorkloadSettings};

use super::values;
use crate::{
    advice::local_servers::is_local_url,
    manifest::{
        declared::DeclaredValues,
        wash::{ComponentConfig, WashConfig},
    },
    program::{ComponentSource, Start, WorkloadComponent},
};

/// The settings of wasmCloud's subscriptions that Naru lacks.
const UNSUPPORTED_MESSAGING: [&str; 3] = ["admission_wait", "consumer_group", "max_in_flight"];

/// The settings of a component, and the names of its secrets.
#[derive(Clone, Default)]
struct Layer {
    settings: WorkloadSettings,
    secrets: BTreeSet<String>,
}

struct Resolver<'a> {
    config: &'a WashConfig,
    dir: &'a Path,
    declared: DeclaredValues,
}

/// The workload of the project in `dir`, whose own component is `output`. Reads the sources of its values.
pub fn resolve(
    config: &WashConfig,
    dir: &Path,
    output: &Path,
) -> anyhow::Result<(Vec<WorkloadComponent>, DeclaredValues)> {
    let mut resolver = Resolver { config, dir, declared: DeclaredValues::default() };
    let mut base = Layer::default();
    base.settings.config = config.of_interface("wasi:config");
    let (base, dev) = (resolver.apply(base, &config.workload)?, &config.dev);

    let service = source(dir, dev.service_file.as_ref(), dev.service_image.as_ref(), "the service")?;
    let start = match (dev.service, &service) {
        (true, Some(_)) => bail!("a workload has one service: remove dev.service, or the other service"),
        (true, None) => Start::Always,
        (false, Some(_)) => Start::Never,
        (false, None) => Start::IfCommand,
    };
    let mut parts = vec![("main", ComponentSource::File(output.to_owned()), start, base.clone())];
    parts.extend(service.map(|service| ("service", service, Start::Always, base.clone())));
    for component in &dev.components {
        let name = component.name.as_str();
        ensure!(
            !name.is_empty() && parts.iter().all(|(other, ..)| *other != name),
            "the name {name:?} in dev.components is empty or taken: choose another"
        );
        let source = source(dir, component.file.as_ref(), component.image.as_ref(), name)?;
        let source = source.with_context(|| format!("the component {name} needs a `file` or an `image`"))?;
        parts.push((name, source, Start::Never, resolver.apply(base.clone(), component)?));
    }

    let all_secrets: BTreeSet<_> = parts.iter().flat_map(|(.., layer)| layer.secrets.clone()).collect();
    let mut components = Vec::new();
    for (name, source, start, Layer { mut settings, secrets }) in parts {
        ensure!(
            !settings.env.contains_key(NATS_URL),
            "as a variable in the image, {NATS_URL} would choose no server: move it into `secrets`, or give it with --secret"
        );
        settings.withheld = &all_secrets - &secrets;
        let mut messaging = config.of_interface("wasmcloud:messaging");
        messaging.extend(settings.config.clone());
        let subscriptions = messaging.remove("subscriptions").unwrap_or_default();
        if let Some(key) = UNSUPPORTED_MESSAGING.iter().find(|key| messaging.contains_key(**key)) {
            ensure!(
                subscriptions.is_empty(),
                "Naru does not support {key} for the subscriptions of {name}: remove it"
            );
        }
        components.push(WorkloadComponent { name: name.into(), source, start, settings, subscriptions });
    }
    if components.iter().all(|component| component.start != Start::Always) {
        let values = components.iter().flat_map(|part| part.settings.config.iter().chain(&part.settings.env));
        resolver.declared.local_urls =
            values.filter(|(_, value)| is_local_url(value)).map(|(name, _)| name.clone()).collect();
    }
    for name in all_secrets {
        let is_scoped = components.iter().any(|component| component.settings.withheld.contains(&name));
        resolver.declared.is_scoped.insert(name, is_scoped);
    }
    Ok((components, resolver.declared))
}

fn source(
    dir: &Path,
    file: Option<&PathBuf>,
    image: Option<&String>,
    owner: &str,
) -> anyhow::Result<Option<ComponentSource>> {
    ensure!(file.is_none() || image.is_none(), "{owner} has both a file and an image: remove one");
    Ok(file
        .map(|file| ComponentSource::File(dir.join(file)))
        .or_else(|| image.cloned().map(ComponentSource::Image)))
}

impl Resolver<'_> {
    /// Puts the settings of `section` on top of `layer`.
    fn apply(&mut self, mut layer: Layer, section: &ComponentConfig) -> anyhow::Result<Layer> {
        let (Layer { settings, secrets }, environment) = (&mut layer, &section.environment);
        settings.config.extend(section.config.clone());
        if section.allowed_hosts.is_some() {
            settings.allowed_hosts.clone_from(&section.allowed_hosts);
        }
        let inline = environment.config.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
        for (name, value) in inline.chain(values::read_all(
            "configs",
            &self.config.configs,
            &environment.config_from,
            self.dir,
        )?) {
            secrets.remove(&name);
            match value {
                Some(value) => _ = settings.env.insert(name, value),
                None => _ = self.declared.unset.insert(name, "--env".into()),
            }
        }
        for (name, value) in
            values::read_all("secrets", &self.config.secrets, &environment.secret_from, self.dir)?
        {
            settings.env.remove(&name);
            secrets.insert(name.clone());
            let Some(value) = value else {
                self.declared.unset.insert(name, "--secret".into());
                continue;
            };
            let earlier = self.declared.secrets.insert(name.clone(), value.clone());
            ensure!(
                earlier.is_none_or(|earlier| earlier == value),
                "the secret {name} has two values, and an application has one for each name: rename one"
            );
        }
        Ok(layer)
    }
}
