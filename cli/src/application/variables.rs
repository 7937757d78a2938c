//! `naru env`: shows the variables and limits of an application, and changes variables without its project.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{bail, ensure};
use naru_application::{VersionState, names::RUNTIME_CONFIG_KEY};
use naru_health::versions::pinned_image;
use naru_project::{check_database_variables, check_variables_are_read, claim_variables, variable};
use serde_json::json;

use super::{api::ApplicationApi, progress::Goal, rollout, unkept_files};
use crate::{
    args::{EnvArgs, EnvCommand, OutputFormat},
    output,
};

pub async fn env(args: EnvArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target).await?;
    match args.command {
        None => show(&api, args.output).await,
        Some(EnvCommand::Set { variables, loss, wait }) => {
            let set: BTreeMap<_, _> =
                variables.iter().map(|text| variable(text)).collect::<Result<_, _>>()?;
            change(&api, &set, &[], loss.yes, wait.timeout).await
        }
        Some(EnvCommand::Unset { names, loss, wait }) => {
            change(&api, &BTreeMap::new(), &names, loss.yes, wait.timeout).await
        }
    }
}

/// Shows the stable version, or else the one that will start. Secrets are only named.
async fn show(api: &ApplicationApi, format: OutputFormat) -> anyhow::Result<()> {
    let (application, mut secrets) = tokio::try_join!(api.existing(), api.secret_names())?;
    secrets.remove(RUNTIME_CONFIG_KEY);
    let spec = &application.spec;
    secrets.extend(api.named_secret_keys(&spec.secrets).await?.into_keys());
    let status = application.status.as_ref().filter(|_| !spec.stopped);
    let stable = status.and_then(|status| status.record(status.version?));
    if let Some(stable) = stable.filter(|stable| stable.version != spec.version) {
        eprintln!(
            "naru: this is the stable version {}, not the latest: see `naru history {}`",
            stable.number,
            api.application.arguments()
        );
    }
    let mut version = stable.map_or(&spec.version, |stable| &stable.version).clone();
    version.env.retain(|name, _| !secrets.contains(name));
    let clients = spec.client_limits.clone();
    let limits = [
        ("memory", version.limits.memory.map(|size| size.0)),
        ("cpu", version.limits.cpu.map(|cores| cores.0)),
        ("request-timeout", version.limits.request_timeout),
        ("body-size", clients.body_size.map(|size| size.0)),
        ("requests-per-client", clients.requests),
        ("connections-per-client", clients.connections.map(|count| count.to_string())),
    ];
    let limits: BTreeMap<_, _> = limits.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    if let OutputFormat::Json = format {
        let all = json!({ "variables": version.env, "secrets": secrets, "limits": limits });
        return output::say(format_args!("{all:#}"));
    }
    let mut lines: Vec<_> = version.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
    lines.extend(secrets.iter().map(|name| format!("# secret {name}")));
    lines.extend(limits.iter().map(|(key, value)| format!("# limits.{key} = {value}")));
    if lines.is_empty() {
        eprintln!("naru: {} sets no variables, secrets or limits", api.application.name);
    }
    lines.iter().try_for_each(|line| output::say(output::printable(line, &[])))
}

async fn change(
    api: &ApplicationApi,
    set: &BTreeMap<String, String>,
    unset: &[String],
    is_confirmed: bool,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let (name, arguments) = (&api.application.name, api.application.arguments());
    let current = rollout::observed(api, api.existing().await?).await?;
    ensure!(
        current.spec.canary.is_none(),
        "only the canary of {name} would get the change: run `naru promote {arguments}` or `naru rollback {arguments}` first"
    );
    check_variables_are_read(&current, set.keys())?;
    check_database_variables(&current, set)?;
    let (secrets, names) = (api.secret_names().await?, set.keys().chain(unset).collect::<Vec<_>>());
    let managed = api.named_secret_keys(&current.spec.secrets).await?;
    for key in &names {
        if let Some(secret) = managed.get(*key) {
            bail!("{key} comes from the Secret {secret}: change it there");
        }
        ensure!(!secrets.contains(*key), "{key} is a secret of {name}: change it with `naru secret`");
        ensure!(
            set.contains_key(*key) || current.spec.version.env.contains_key(*key),
            "{name} has no variable {key}: see `naru env --app {arguments}`"
        );
    }
    let mut wanted = current.clone();
    let version = &mut wanted.spec.version;
    version.env.retain(|key, _| !unset.contains(key));
    version.env.extend(set.clone());
    let latest = current.status.as_ref().and_then(|status| status.record(status.desired_version?));
    if let Some(latest) = latest.filter(|latest| latest.version != *version) {
        // A tag may mean another image by now.
        version.image = pinned_image(latest);
        if latest.state == VersionState::Failed {
            eprintln!("naru: the change builds on version {}, which has failed", latest.number);
        }
    }
    if wanted.spec != current.spec {
        unkept_files::confirm_loss(api, is_confirmed).await?;
    }
    let in_file = claim_variables(&mut wanted, &names);
    let written = api.write(&wanted).await?;
    for key in in_file {
        eprintln!("naru: warning: the project sets {key}, so its next deployment restores that value");
    }
    if written.spec.stopped {
        eprintln!("naru: {name} is stopped, and gets the changed variables at `naru start {arguments}`");
        return Ok(());
    }
    let goal = Goal { written: &written, secrets_version: None, is_version_fixed: true };
    rollout::finish_within(api, &goal, timeout).await
}
