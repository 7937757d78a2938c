//! `naru secret`: the variables that all versions of an application share, and that no rollback restores.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use kube::api::ListParams;
use naru_application::{
    Application, ProgramKind, VersionRecord,
    conditions::{REFUSED, SECRETS_FAILED},
    names::{FILE_KEYS, PROJECT, RUNTIME_CONFIG_KEY},
    secrets::{DeployedImages, SCOPED},
};
use naru_model::{Object as _, pod::is_active, selector::matches_api};
use naru_project::{
    DataUse, EnvironmentArgs, NATS_URL, check_database_variables, check_new_secrets,
    check_variables_are_read, claim_secrets, default_application_name,
};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    api::ApplicationApi,
    progress::{self, Goal},
    rollout, secret_input, unkept_files,
};
use crate::{
    args::{OutputFormat, SecretCommand, TargetArgs},
    output,
    retry::retry,
};

/// Which pods have a change of the secrets. It is the field `state` of `-o json`.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "camelCase")]
enum ChangeState {
    /// All that serve.
    Applied,
    /// Those of the next `naru start`.
    Stopped,
    /// Those of the first deployment.
    NotDeployed,
}

pub async fn secret(command: SecretCommand) -> anyhow::Result<()> {
    match command {
        SecretCommand::Set { secrets, env_file, loss, wait, output, target } => {
            let api = ApplicationApi::connect(&target).await?;
            let mut values = EnvironmentArgs { env: Vec::new(), env_file }.variables()?;
            values
                .iter()
                .try_for_each(|(name, value)| secret_input::check(name, value))
                .context("--env-file")?;
            values.extend(secret_input::read(&secrets)?);
            ensure!(!values.is_empty(), "--env-file has no variables");
            match api.read().await? {
                // The stable version may be another program than the canary.
                Some(current) if current.spec.canary.is_some() => {}
                Some(current) => check_variables_are_read(&current, values.keys())?,
                None => check_is_upcoming(&api, &target).await?,
            }
            let state = change(&api, &values, &[], loss.yes, wait.timeout).await?;
            report(&api, state, values.keys().collect(), output)
        }
        SecretCommand::Rm { names, loss, wait, output, target } => {
            let api = ApplicationApi::connect(&target).await?;
            let state = change(&api, &BTreeMap::new(), &names, loss.yes, wait.timeout).await?;
            report(&api, state, names.iter().collect(), output)
        }
        SecretCommand::Ls { output, target } => list(&ApplicationApi::connect(&target).await?, output).await,
    }
}

/// Refuses a name that is not deployed, unless `--app` names the project here. After a typo, or in the wrong namespace or
/// cluster, the old secret would go on serving.
async fn check_is_upcoming(api: &ApplicationApi, target: &TargetArgs) -> anyhow::Result<()> {
    let name = &api.application.name;
    if target.app.is_some() {
        ensure!(
            default_application_name(target.cluster.environment.as_deref()).is_ok_and(|own| own == *name),
            "{}; give a new one its secrets with `naru deploy --secret`",
            super::api::not_found(&api.application)
        );
        return Ok(());
    }
    let (applications, all) = (api.namespaced::<Application>(), ListParams::default());
    let others = retry(|| applications.list(&all)).await.context("cannot list the applications")?;
    if let Some(other) = others.iter().find(|other| other.recorded(PROJECT).contains(name)) {
        bail!(
            "this project is deployed as {0}: give `--app {0}`, or `--app {name}` for a new application",
            other.name()
        );
    }
    bail!(
        "{name} is not deployed in the namespace {}: check the cluster, -n and --environment, or give `--app {name}` to \
         store secrets for its first deployment here",
        api.application.namespace
    )
}

/// The images that decide which versions get the `secrets` of a deployment. `current` is the application before it.
pub fn deployed_images(
    current: Option<&Application>,
    wanted: &Application,
    secrets: &BTreeMap<String, String>,
    data_use: &DataUse,
) -> DeployedImages {
    let history = current.into_iter().flat_map(|current| &current.status).flat_map(|status| &status.history);
    let versions = history.map(|record| &record.version).chain(current.map(|current| &current.spec.version));
    // Spin's manifest is not read here, so each of its secrets counts.
    let (is_spin, file_keys) =
        (matches!(data_use, DataUse::Wasm { is_spin: true, .. }), wanted.recorded(FILE_KEYS));
    let is_restricted = |key: &&String| {
        *key != RUNTIME_CONFIG_KEY && (is_spin || file_keys.contains(&format!("{SCOPED}{key}")))
    };
    DeployedImages {
        new: wanted.spec.version.image.clone(),
        older: versions.map(|version| version.image.clone()).collect(),
        restricted_keys: secrets.keys().filter(is_restricted).cloned().collect(),
    }
}

/// Warns of passwords that no node tries, unless a health check may do so.
pub fn warn_of_unchecked_passwords(application: &Application, secrets: &BTreeMap<String, String>) {
    let version = &application.spec.version;
    if version.program.unwrap_or_default() != ProgramKind::Process || version.health_path.is_some() {
        return;
    }
    for (variable, _) in secrets.iter().filter(|(_, value)| is_database_login(value)) {
        eprintln!(
            "naru: warning: the password in {variable} is not checked, so {} may become ready with a wrong one: make \
             the program connect when it starts, or deploy it with a --health-path that makes a query",
            application.name()
        );
    }
}

/// Whether `value` is the URL of a database, with a password.
fn is_database_login(value: &str) -> bool {
    let Some((scheme, rest)) = value.split_once("://") else { return false };
    ["postgres", "mysql", "mariadb", "redis"].iter().any(|known| scheme.starts_with(known))
        && rest.split_once('@').is_some_and(|(login, _)| login.contains(':'))
}

async fn list(api: &ApplicationApi, format: OutputFormat) -> anyhow::Result<()> {
    let (name, mut secrets) = (&api.application.name, api.secret_names().await?);
    let application = api.read().await?;
    if let Some(application) = &application {
        secrets.extend(api.named_secret_keys(&application.spec.secrets).await?.into_keys());
    }
    match application {
        None if secrets.is_empty() => return Err(super::api::not_found(&api.application)),
        _ if secrets.is_empty() => eprintln!("naru: {name} has no secrets"),
        _ => {}
    }
    match format {
        OutputFormat::Table => secrets.iter().try_for_each(output::say),
        OutputFormat::Json => {
            let items: Value = secrets.iter().map(|name| json!({ "name": name })).collect();
            output::say(format_args!("{items:#}"))
        }
    }
}

/// Prints the outcome of a change of the secrets `names`. docs/reference/deploying.md has the fields, on which programs rely.
fn report(
    api: &ApplicationApi,
    state: ChangeState,
    names: BTreeSet<&String>,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let (name, arguments) = (&api.application.name, api.application.arguments());
    match (format, state) {
        (OutputFormat::Json, _) => {
            let namespace = &api.application.namespace;
            let outcome = json!({ "namespace": namespace, "application": name, "state": state, "secrets": Vec::from_iter(names) });
            output::say(format_args!("{outcome:#}"))?;
        }
        (OutputFormat::Table, ChangeState::Applied) => {
            eprintln!("naru: all versions of {name} that serve have the changed secrets");
        }
        (OutputFormat::Table, ChangeState::Stopped) => {
            eprintln!("naru: {name} is stopped, and gets the changed secrets at `naru start {arguments}`");
        }
        (OutputFormat::Table, ChangeState::NotDeployed) => {
            eprintln!(
                "naru: {name} is not deployed in this namespace yet: its first version will have the secrets"
            );
        }
    }
    Ok(())
}

async fn change(
    api: &ApplicationApi,
    set: &BTreeMap<String, String>,
    remove: &[String],
    is_confirmed: bool,
    timeout: Option<Duration>,
) -> anyhow::Result<ChangeState> {
    let (name, arguments) = (&api.application.name, api.application.arguments());
    let mut application = api.read().await?;
    let known = api.secret_names().await?;
    // A mistaken argument may be a value.
    if let Some(index) = remove.iter().position(|secret| !known.contains(secret)) {
        bail!("name {} is not that of a secret of {name}: see `naru secret ls --app {arguments}`", index + 1);
    }
    if let Some(current) = &application {
        check_database_variables(current, set)?;
        check_new_secrets(current, set.keys().filter(|key| !known.contains(*key)))?;
    }
    // Its handlers would stay ready, and get no messages. Only a deployment knows whether the pod has a publisher.
    let program = application.as_ref().and_then(|current| current.spec.version.program);
    ensure!(
        !matches!(program, Some(ProgramKind::Subscriber | ProgramKind::WithService))
            || remove.iter().all(|secret| secret != NATS_URL),
        "{name} may get its messages through {NATS_URL}: remove that with `naru deploy --unset {NATS_URL}`, which checks it"
    );
    unkept_files::confirm_loss(api, is_confirmed).await?;
    if let Some(current) = &mut application
        && claim_secrets(current, set)
    {
        *current = api.write(current).await?;
    }
    let secrets_version = api.change_secrets(set, remove, None).await?;
    let Some(application) = application else { return Ok(ChangeState::NotDeployed) };
    warn_of_unchecked_passwords(&application, set);
    let goal =
        Goal { written: &application, secrets_version: secrets_version.as_deref(), is_version_fixed: false };
    let live = rollout::watch(api, taken_up(api, &goal, timeout))
        .await
        .context("the secrets are stored, but pods with the old ones may still serve")?;
    for variable in remove.iter().filter(|secret| live.spec.version.env.contains_key(*secret)) {
        eprintln!("naru: {name} also has a plain variable {variable}, which applies again");
    }
    Ok(if live.spec.stopped { ChangeState::Stopped } else { ChangeState::Applied })
}

/// Waits until the versions that serve have the secrets. Another version that has failed is only worth a warning.
async fn taken_up(
    api: &ApplicationApi,
    goal: &Goal<'_>,
    timeout: Option<Duration>,
) -> anyhow::Result<Application> {
    let (started, limit) =
        (Instant::now(), timeout.unwrap_or_else(|| rollout::default_timeout(goal.written)));
    loop {
        let live = rollout::settled(api, goal, timeout).await?;
        let Some(failure) = progress::failure(&live) else {
            rollout::drain(api, goal, timeout).await?;
            return Ok(live);
        };
        let is_served = live.status.as_ref().is_some_and(|status| status.version.is_some());
        // A version whose release command has failed is not tried again, so its failure is older than the secrets.
        let was_tried = progress::failed_version(&live).is_none_or(VersionRecord::is_released);
        if failure.reason == SECRETS_FAILED || (was_tried && !is_served) || started.elapsed() > limit {
            rollout::check(api, &live).await?;
        }
        // The condition is about the failure, and says nothing of the other pods.
        let deployments = api.list::<Deployment>().await?;
        if deployments.iter().all(progress::is_rolled_out) {
            let failure = progress::describe_failure(&api.application, &live).unwrap_or_default();
            eprintln!("naru: warning: {}", output::printable(&failure, &[]));
            rollout::drain(api, goal, timeout).await?;
            return Ok(live);
        }
        if let Some(reason) = waiting_reason(&deployments, &api.list::<Pod>().await?) {
            // Beside a failed version, the controller quotes the reason only when it has given up on the pod.
            if failure.message.contains(reason.trim_end_matches('.')) {
                rollout::check(api, &live).await?;
            }
            ensure!(failure.reason != REFUSED, "{}: {}; {reason}", api.application.name, failure.message);
        }
        rollout::poll_delay(started).await;
    }
}

/// The reason for which a pod of an unfinished rollout crashes, is refused, or has no node.
fn waiting_reason(deployments: &[Deployment], pods: &[Pod]) -> Option<String> {
    deployments.iter().filter(|deployment| !progress::is_rolled_out(deployment)).find_map(|deployment| {
        let is_own = |pod: &&Pod| {
            matches_api(&deployment.spec.selector, pod.metadata.labels.as_ref()) && is_active(pod)
        };
        naru_health::waiting_reason(deployment, &pods.iter().filter(is_own).collect::<Vec<_>>())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_login_has_a_known_scheme_and_a_password() {
        assert!(is_database_login("postgresql+psycopg://a:b@db") && is_database_login("rediss://:b@db"));
        assert!(!is_database_login("mysql://a@db:3306") && !is_database_login("https://a:b@example.com"));
    }
}
