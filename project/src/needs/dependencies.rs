//! Refuses a new application that would lack its database, a service that its Compose file starts, or a variable that it needs.
//!
//! Most servers listen without their database, so such an application would be ready, and fail each query. A deployed one is
//! left alone: it may have found its server in a way that no file shows.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};

use super::{Existing, Inputs, imports};
use crate::{
    advice::{local_servers::LocalDatabase, undeclared_names::UndeclaredName},
    manifest::compose::{Dependency, names_host},
    shell::shell_word,
};

/// `absent_services` are those of [`Inputs::services`] that the namespace lacks.
pub(super) fn check(
    inputs: &Inputs,
    existing: &Existing,
    absent_services: &BTreeSet<&str>,
) -> anyhow::Result<()> {
    // A patch may add any variable, or the server itself.
    let has_patch = inputs.file.as_ref().is_some_and(|file| file.contains_key("pod-template-patch"));
    if existing.application.is_some() || has_patch {
        return Ok(());
    }
    let (variables, waivers) = (variables(inputs, existing), imports::waivers(inputs, Some(existing)));
    let waiver = |name: &str| {
        format!(
            "if the application needs none of that, list {name} as `allow-missing` in naru.toml, or deploy with {}",
            imports::flags(waivers.iter().map(String::as_str).chain([name]))
        )
    };
    for dependency in &inputs.bindings.compose_dependencies {
        let name = dependency.name.as_str();
        let steps = remaining_steps(dependency, &variables, absent_services.contains(name));
        ensure!(
            steps.is_empty() || waivers.contains(name),
            "{}: {}; {}",
            dependency.problem(),
            steps.join(", then "),
            waiver(name)
        );
    }
    if let Some(database) = &inputs.local_database
        && !waivers.contains(LocalDatabase::WAIVER)
        && !variables
            .iter()
            .any(|(name, value)| value.contains("://") || database.variable.as_deref() == Some(*name))
    {
        bail!("{}; {}", database.describe(), waiver(LocalDatabase::WAIVER));
    }
    let is_settled = |name: &str| variables.contains_key(name) || waivers.contains(name);
    let is_open = |found: &&UndeclaredName| {
        if found.is_global() {
            !variables.contains_key(found.name.as_str())
        } else {
            !is_settled(&found.name)
        }
    };
    let undeclared = inputs.undeclared_names.iter().filter(|found| !found.is_doubtful()).filter(is_open);
    let (secrets, stores): (Vec<_>, Vec<_>) = undeclared.partition(|found| found.is_secret());
    if let Some(store) = stores.first() {
        bail!("{}; {}", store.describe(), waiver(&store.name));
    }
    if let Some((name, host)) = foreign_urls(inputs).find(|(name, _)| !waivers.contains(*name)) {
        bail!(
            "the variable {name} leads to {host}, a route of the wrangler file that this application would not serve: set it \
             to the application's own URL in that file, or give --host {host}; {}",
            waiver(name)
        );
    }
    if let Some((host, path)) = script_origin(inputs).filter(|(host, _)| !waivers.contains(*host)) {
        let has_base = path.is_empty();
        let base =
            if has_base { String::new() } else { format!(" with `assets.base = \"/{path}\"` in naru.toml") };
        ensure!(
            has_base && has_host(inputs, host),
            "index.html would load the site's own scripts or styles from {host}/{path}: set the base URL of its build to `/`, \
             such as Vite's `base`, or give --host {host}{base}; if you copy the files there, list {host} as `allow-missing` in \
             naru.toml, or deploy with {}",
            imports::flags(waivers.iter().map(String::as_str).chain([host]))
        );
    }
    let listed: Vec<_> =
        inputs.example_variables.iter().filter(|variable| !is_settled(&variable.name)).collect();
    let names = listed.iter().map(|variable| &variable.name).chain(secrets.iter().map(|found| &found.name));
    let names = Vec::from_iter(names.map(String::as_str).collect::<BTreeSet<_>>());
    if !names.is_empty() {
        let flags: Vec<_> = names.iter().map(|name| format!("--secret {name}=VALUE")).collect();
        ensure!(
            !secrets.iter().any(|found| found.is_global()),
            "the service worker reads {}, and fails without a value: give {}, with an empty VALUE for one that it does not need",
            names.join(", "),
            flags.join(" ")
        );
        let source = listed.first().filter(|_| listed.len() == names.len());
        bail!(
            "{} {}, for which the code seems to have no default: give {}{}; if the application works without one, list \
             it as `allow-missing` in naru.toml, or deploy with {}",
            source.map_or_else(|| "the project reads".into(), |first| format!("{} lists", first.example)),
            names.join(", "),
            flags.join(" "),
            if secrets.is_empty() { "" } else { ", or declare a binding in the wrangler file" },
            imports::flags(waivers.iter().map(String::as_str).chain(names.iter().copied()))
        );
    }
    Ok(())
}

/// A warning for a new application whose code reads names that nothing sets, although it may work without them.
pub(super) fn doubts(inputs: &Inputs, existing: Option<&Existing>) -> Option<String> {
    let existing = existing.filter(|existing| existing.application.is_none())?;
    let (variables, waivers) = (variables(inputs, existing), imports::waivers(inputs, Some(existing)));
    let names =
        inputs.undeclared_names.iter().filter(|found| found.is_doubtful()).map(|found| found.name.as_str());
    let names: Vec<_> =
        names.filter(|name| !variables.contains_key(name) && !waivers.contains(*name)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the code reads {}, which nothing sets: if it needs one, give --env or --secret, or declare a binding",
            names.join(", ")
        )
    })
}

/// A warning for a new application whose project gives a variable the address of its author's development server.
pub(super) fn development_url(inputs: &Inputs, existing: Option<&Existing>) -> Option<String> {
    let variables = variables(inputs, existing.filter(|existing| existing.application.is_none())?);
    let is_local =
        |value: &str| ["http://127.0.0.1:", "http://localhost:"].iter().any(|start| value.starts_with(start));
    let is_set_by_user =
        |name: &str| inputs.secrets.contains_key(name) || inputs.flags.contains_key(&format!("env.{name}"));
    let (name, _) = variables.into_iter().find(|(name, value)| is_local(value) && !is_set_by_user(name))?;
    Some(format!(
        "the variable {name} leads to localhost, which is neither the application's URL nor another service"
    ))
}

/// The variables with the URL of one of a Worker's routes that is not among its hosts, each with that host. Its links and forms
/// would lead visitors to another deployment.
pub(super) fn foreign_urls(inputs: &Inputs) -> impl Iterator<Item = (&str, &str)> {
    let settings: BTreeMap<_, _> = inputs.file.iter().flatten().chain(&inputs.flags).collect();
    settings.into_iter().filter_map(move |(key, value)| {
        let (name, (_, address)) = (key.strip_prefix("env.")?, value.as_str()?.split_once("://")?);
        let host = inputs.bindings.route_hosts.get(address.split(['/', ':']).next()?)?;
        (!has_host(inputs, host) && !inputs.secrets.contains_key(name)).then_some((name, host.as_str()))
    })
}

/// The host and the path of [`Inputs::script_origin`].
pub(super) fn script_origin(inputs: &Inputs) -> Option<(&str, &str)> {
    inputs.script_origin.as_ref()?.split_once('/')
}

fn has_host(inputs: &Inputs, host: &str) -> bool {
    let own = inputs.flags.get("hosts").or_else(|| inputs.file.as_ref()?.get("hosts"));
    let own = own.and_then(|hosts| hosts.as_array()).into_iter().flatten();
    own.filter_map(|own| own.as_str()?.split('/').next()).any(|own| own.eq_ignore_ascii_case(host))
}

/// The variables and secrets that the application gets. A secret that was set earlier has an empty value here.
fn variables<'a>(inputs: &'a Inputs, existing: &'a Existing) -> BTreeMap<&'a str, &'a str> {
    let settings = inputs.file.iter().flatten().chain(&inputs.flags);
    let plain = settings.filter_map(|(key, value)| Some((key.strip_prefix("env.")?, value.as_str()?)));
    let earlier = existing.secret_names.iter().map(|name| (name.as_str(), ""));
    let secrets = inputs.secrets.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    plain.chain(earlier).chain(secrets).collect()
}

/// The steps, as clauses, after which the application finds `dependency`.
fn remaining_steps(
    dependency: &Dependency,
    variables: &BTreeMap<&str, &str>,
    is_absent: bool,
) -> Vec<String> {
    let Dependency { name, file, deploy_command, .. } = dependency;
    let unset = dependency.variables.iter().filter(|variable| !variables.contains_key(variable.as_str()));
    let flags: Vec<_> = unset.map(|variable| format!("--secret {}=VALUE", shell_word(variable))).collect();
    let is_named = variables.iter().any(|(variable, value)| names_host(variable, value, name));
    let is_elsewhere = !dependency.variables.is_empty() && flags.is_empty() && !is_named;
    let mut steps = Vec::new();
    if is_absent && !is_elsewhere {
        steps.push(match deploy_command {
            Some(command) => format!("run `{command}` with the values of {file}"),
            None => format!("deploy {name} as an application of its own, with that name"),
        });
    }
    if !flags.is_empty() {
        steps.push(format!(
            "give {} with the values of {file}, or those of a server elsewhere",
            flags.join(" ")
        ));
    } else if dependency.has_outside_variables && variables.is_empty() {
        steps.push(
            "give the variables that Compose takes from a file or the shell, each as --secret NAME=VALUE"
                .into(),
        );
    }
    steps
}
