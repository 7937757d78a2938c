//! `naru rollback`: writes a version that has served before into the spec, of one application or of each member.

mod private_files; // Stops a rollback that would publish them.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, ensure};
use naru_application::{
    Application, Exposure, ProgramKind,
    claim::patched_stores,
    commits,
    names::FILE_KEYS,
    rollback::{record_return, replaced_canary, target},
};
use naru_project::Member;
use serde_json::json;

use super::{api::ApplicationApi, logins, progress::Goal, rollout, unkept_files, withdrawal};
use crate::{
    args::{RollbackArgs, TargetArgs},
    output,
};

/// A rollback that has passed all checks.
struct Rollback {
    api: ApplicationApi,
    wanted: Application,
    notes: Vec<String>,
}

pub async fn rollback(args: RollbackArgs) -> anyhow::Result<()> {
    let flags = args.target.flags();
    let members = match (&flags.app, &args.commit) {
        (None, Some(_)) => naru_project::open_members(Path::new("."), flags.cluster.environment.as_deref())?,
        _ => None,
    };
    let applications = match members.zip(args.commit.as_deref()) {
        Some((members, commit)) => members_at(commit, members, &flags).await?,
        None => {
            let api = ApplicationApi::connect(&flags).await?;
            let current = rollout::observed(&api, api.existing().await?).await?;
            vec![(api, current)]
        }
    };
    let mut rollbacks = Vec::new();
    for (api, current) in applications {
        rollbacks.push(prepare(&args, api, current).await?);
    }
    // The reverse of a deployment's order: callers go back before the members that they call.
    rollbacks.reverse();
    rollbacks.sort_by_key(|rollback| rollback.wanted.spec.expose.unwrap_or_default() != Exposure::Public);
    for Rollback { api, wanted, notes } in rollbacks {
        let written = api.write(&wanted).await?;
        for note in notes {
            eprintln!("naru: {}", output::printable(&note, &[]));
        }
        let goal = Goal { written: &written, secrets_version: None, is_version_fixed: true };
        rollout::finish_within(&api, &goal, args.wait.timeout).await?;
    }
    Ok(())
}

/// The deployed members, without those that were added after `commit`. Deleting these would lose their secrets, so they stay.
async fn members_at(
    commit: &str,
    members: Vec<Member>,
    flags: &TargetArgs,
) -> anyhow::Result<Vec<(ApplicationApi, Application)>> {
    let mut deployed = Vec::new();
    for Member { name, .. } in members {
        let api = ApplicationApi::connect(&TargetArgs { app: Some(name.clone()), ..flags.clone() }).await?;
        match api.read().await? {
            Some(stored) => deployed.push((rollout::observed(&api, stored).await?, api)),
            None => eprintln!("naru: {name} is not deployed, and a rollback does not create it"),
        }
    }
    ensure!(!deployed.is_empty(), "nothing was changed, because no member is deployed: run `naru deploy`");
    let all: Vec<_> = deployed.iter().map(|(application, _)| application).collect();
    let are_newer: Vec<_> = all.iter().map(|member| commits::is_added_after(member, commit, &all)).collect();
    let mut older = Vec::new();
    for ((application, api), is_newer) in deployed.into_iter().zip(are_newer) {
        if is_newer {
            let (name, arguments) = (&api.application.name, api.application.arguments());
            eprintln!(
                "naru: {name} was added after that commit, and stays as it is: `naru delete {arguments}` removes it"
            );
        } else {
            older.push((api, application));
        }
    }
    Ok(older)
}

async fn prepare(args: &RollbackArgs, api: ApplicationApi, current: Application) -> anyhow::Result<Rollback> {
    let name = &api.application.name;
    let at_commit = args.commit.as_ref().map(|commit| {
        commits::version_at(&current, commit).map(|record| record.number).with_context(|| {
            format!(
                "nothing was changed, because the history of {name} has no good version of the commit {commit}: see `naru \
                 history {}`; --app chooses one member",
                api.application.arguments()
            )
        })
    });
    let number = at_commit.transpose()?.or(args.to);
    let record = target(&current, number).with_context(|| format!("cannot roll {name} back"))?;
    let canary = replaced_canary(&current).filter(|_| number.is_none());
    let record = canary.map_or(record, |(record, _)| record);
    let serving = current.status.as_ref().and_then(|status| status.record(status.version?));
    ensure!(
        canary.is_some()
            || serving
                .is_none_or(|serving| patched_stores(&serving.version) == patched_stores(&record.version)),
        "cannot roll {name} back: the patch of version {} has other mounts below /.naru, so it would find other databases or \
         blobs; deploy its program again",
        record.number
    );
    if let Some(serving) = serving.filter(|_| canary.is_none()) {
        private_files::check(&api, record, serving).await?;
    }
    let (mut wanted, mut notes) = (current.clone(), Vec::new());
    (wanted.spec.version, wanted.spec.canary) = (record.version.clone(), canary.map(|(_, share)| share));
    if record.version.program == Some(ProgramKind::WithService) {
        let spec = &mut wanted.spec;
        (spec.replicas, spec.idle_timeout, spec.scale_to_zero) = (spec.replicas.min(Some(1)), None, false);
        (spec.max_replicas, spec.target_requests) = (None, None);
        notes.push(format!("version {} has a service, so it has one replica and never idles", record.number));
    }
    if record.version.workerd.as_ref().is_some_and(|workerd| workerd.has_objects()) {
        (wanted.spec.idle_timeout, wanted.spec.scale_to_zero) = (None, false);
    }
    for path in wanted.spec.keep_logins(&api.application, &record.logins) {
        notes.push(format!("{name} gets the login for {path} back, which version {} had", record.number));
    }
    if wanted.spec.logins != current.spec.logins {
        let checked = logins::check(&api, Some(&current), &wanted, &BTreeSet::new()).await;
        checked.with_context(|| format!("cannot roll {name} back"))?;
        withdrawal::record(&current.spec, &mut wanted);
        // The next deployment of a naru.toml without logins must remove them again.
        let mut keys = current.recorded(FILE_KEYS);
        keys.extend(current.spec.logins.is_empty().then(|| "logins".to_owned()));
        wanted.metadata.annotations.get_or_insert_default().insert(FILE_KEYS.into(), json!(keys).to_string());
    }
    record_return(&mut wanted, record);
    let is_serving = current.status.as_ref().is_some_and(|status| status.version == Some(record.number));
    if !is_serving || current.spec.canary.is_some() {
        unkept_files::confirm_loss(&api, args.loss.yes).await?;
    }
    let secrets = api.secret_names().await?;
    notes.push(match (is_serving, current.spec.canary) {
        _ if canary.is_some() => format!("the canary of {name} stays with version {}", record.number),
        (true, Some(_)) => format!("removing the canary of {name}"),
        (true, None) => format!("{name} stays with version {}, the last that became ready", record.number),
        (false, _) => format!("returning {name} to version {}", record.number),
    });
    let history = current.status.iter().flat_map(|status| &status.history);
    let failing = history.filter(|other| other.failed_requests && other.number >= record.number);
    notes
        .extend(failing.map(|failing| format!("version {} has failed most of its requests", failing.number)));
    let hidden = record.version.env.keys().filter(|variable| secrets.contains(*variable));
    notes.extend(hidden.map(|variable| format!("{variable} is a secret now, and keeps its current value")));
    Ok(Rollback { api, wanted, notes })
}
