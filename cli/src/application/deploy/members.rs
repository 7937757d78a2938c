//! Deploys the members of a project as one.
//!
//! All are built and checked before any is changed. They then roll out one after the other. If one fails, the others go back.

mod queues; // The queues that members send to.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context as _, anyhow, bail, ensure};
use naru_application::{
    Addresses, Application, Exposure, commits,
    names::{ApplicationName, COMMITS},
    rollback::record_return,
};
use naru_model::Object as _;
use naru_project::{DeploymentArgs, Member};
use naru_routing::entrance::Entrance;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use self::queues::EarlyQueues;
use super::{Connection, Prepared, Writes, prepare, writes};
use crate::{
    application::{
        api::{self, ApplicationApi},
        delete, member_commits,
        progress::Goal,
        rollout, withdrawal,
    },
    args::DeployArgs,
    output,
};

/// A member that this command has written.
struct Change<'a> {
    api: &'a ApplicationApi,
    before: Option<&'a Application>,
    written: Application,
}

/// A member that serves.
struct Outcome<'a> {
    prepared: &'a Prepared,
    application: Application,
    report: Value,
}

pub async fn deploy(
    args: &DeployArgs,
    connection: &Connection,
    members: &[Member],
    interrupt: &CancellationToken,
) -> anyhow::Result<()> {
    ensure!(
        args.name.is_none()
            && args.canary.is_none()
            && args.login.username.is_none()
            && args.settings == DeploymentArgs::default(),
        "this project has members, and a flag with a setting, a name or a canary is for one application: put the setting into \
         a member's naru.toml, or deploy that member's directory"
    );
    let commit = naru_project::commit_of_members(Path::new(&args.source)).await;
    let mut all = interrupt
        .run_until_cancelled(prepare_all(args, connection, members))
        .await
        .context("interrupted")??;
    if args.dry_run {
        return writes::print(all.iter().map(|prepared| &prepared.writes), args.output);
    }
    if let Some(stopped) =
        all.iter().map(|prepared| &prepared.writes.application).find(|found| found.spec.stopped)
    {
        let name = stopped.name();
        bail!(
            "nothing was deployed, because {name} is stopped: run `naru start {name}`, or deploy the others' directories"
        );
    }
    // Login services and private members come first, since the others call them.
    let logins = all.iter().flat_map(|prepared| &prepared.writes.application.spec.logins);
    let login_services: BTreeSet<_> = logins.filter_map(|login| login.service.clone()).collect();
    all.sort_by_key(|Prepared { writes: Writes { application, .. }, .. }| {
        application.spec.expose.unwrap_or_default() == Exposure::Public
            && !login_services.contains(application.name())
    });
    let (mut changes, mut early_queues) = (Vec::new(), EarlyQueues::default());
    let outcomes = match roll_out_all(&all, &mut changes, &mut early_queues, interrupt).await {
        Ok(outcomes) => outcomes,
        Err(error) if interrupt.is_cancelled() => {
            return Err(error.context("some members may be changed, and others not: repeat the command"));
        }
        Err(error) => {
            let error = go_back(&changes, error).await;
            if let Err(error) = early_queues.delete().await {
                eprintln!("naru: {}", output::sentence(&error));
            }
            return Err(error);
        }
    };
    let recorded = record(commit.as_deref(), &outcomes, args.no_build).await;
    recorded.context("all members serve, but a rollback could not return here: repeat the command")?;
    let reports: Vec<_> = outcomes.into_iter().map(|outcome| outcome.report).collect();
    if args.output.is_some() {
        return output::say(format_args!("{:#}", json!({ "members": reports })));
    }
    let width = members.iter().map(|member| member.name.len()).max().unwrap_or_default();
    reports.iter().try_for_each(|report| {
        let text = |field: &str| report[field].as_str().unwrap_or_default();
        let state = if report["changed"] == true { "deployed " } else { "unchanged" };
        let line =
            format!("{:width$}  {state}  version {}  {}", text("name"), report["version"], text("url"));
        output::say(output::printable(line.trim_end(), &[]))
    })
}

async fn prepare_all(
    args: &DeployArgs,
    connection: &Connection,
    members: &[Member],
) -> anyhow::Result<Vec<Prepared>> {
    let names: BTreeSet<_> = members.iter().map(|member| member.name.as_str()).collect();
    let (mut all, queues) = (Vec::new(), queues::declared(members));
    for member in members {
        let prepared = prepare(args, connection, &member.source, &names, &queues).await;
        all.push(prepared.with_context(|| format!("nothing was deployed, because of {}", member.name))?);
    }
    check_addresses(all.iter().map(|prepared| &prepared.writes.application))?;
    queues::check(&all)?;
    Ok(all)
}

/// The cluster has checked each member against what is deployed, but not against the others.
fn check_addresses<'a>(applications: impl Iterator<Item = &'a Application>) -> anyhow::Result<()> {
    let mut owners = BTreeMap::new();
    for application in applications {
        let name =
            ApplicationName { namespace: application.namespace().into(), name: application.name().into() };
        for address in Addresses::new(&name, &application.spec, &Entrance::default()).all() {
            if let Some(other) =
                owners.insert(address.clone(), application.name()).filter(|other| *other != name.name)
            {
                bail!(
                    "the members {other} and {} both have {address}: give one another host or path",
                    name.name
                );
            }
        }
    }
    Ok(())
}

async fn roll_out_all<'a>(
    all: &'a [Prepared],
    changes: &mut Vec<Change<'a>>,
    early_queues: &mut EarlyQueues<'a>,
    interrupt: &CancellationToken,
) -> anyhow::Result<Vec<Outcome<'a>>> {
    interrupt.run_until_cancelled(early_queues.create(all)).await.context("interrupted")??;
    let mut outcomes = Vec::new();
    for prepared in queues::in_order(all) {
        outcomes.push(roll_out(prepared, changes, interrupt).await?);
    }
    Ok(outcomes)
}

async fn roll_out<'a>(
    prepared: &'a Prepared,
    changes: &mut Vec<Change<'a>>,
    interrupt: &CancellationToken,
) -> anyhow::Result<Outcome<'a>> {
    let (api, before) = (prepared.api(), prepared.before.as_ref());
    let unchanged = before.filter(|before| {
        // `--timeout` is only for a rollout.
        let mut before = (*before).clone();
        before.spec.progress_deadline_seconds = prepared.writes.application.spec.progress_deadline_seconds;
        !prepared.writes.changes(&before)
    });
    let (application, secrets_version) = if let Some(before) = unchanged {
        (before.clone(), None)
    } else {
        let (written, secrets_version) =
            interrupt.run_until_cancelled(prepared.write()).await.context("interrupted")??;
        changes.push(Change { api, before, written: written.clone() });
        (written, secrets_version)
    };
    let goal =
        Goal { written: &application, secrets_version: secrets_version.as_deref(), is_version_fixed: true };
    let served = rollout::complete(api, &goal, None).await?;
    Ok(Outcome { prepared, report: served.report(unchanged.is_none()), application: served.application })
}

/// Gives each member the names of all, and the commit if they are built from that. An earlier build may be of another one.
async fn record(mut commit: Option<&str>, all: &[Outcome<'_>], is_prebuilt: bool) -> anyhow::Result<()> {
    let is_committed = |outcome: &Outcome<'_>, commit: &str| {
        let own = outcome.prepared.commit.as_deref();
        if is_prebuilt { own == Some(commit) } else { own.is_none_or(commits::is_hash) }
    };
    if let Some(commit) = commit.take_if(|commit| !all.iter().all(|outcome| is_committed(outcome, commit))) {
        eprintln!(
            "naru: the members differ from the commit {commit}, so `naru rollback --commit` cannot return here"
        );
    }
    let names = all.iter().map(|outcome| outcome.application.name().to_owned()).collect();
    for Outcome { prepared, application, .. } in all {
        if let Some(list) = member_commits::record(application, commit, &names) {
            prepared
                .api()
                .patch(application, json!({ "metadata": { "annotations": { COMMITS: list } } }))
                .await?;
        }
    }
    Ok(())
}

/// Undoes all changes, the last one first. Returns the command's error, which says what became of them.
async fn go_back(changes: &[Change<'_>], error: anyhow::Error) -> anyhow::Error {
    if changes.is_empty() {
        return error.context("nothing was deployed");
    }
    eprintln!("naru: {}", output::sentence(&error));
    let mut stuck = Vec::new();
    for change in changes.iter().rev() {
        if let Err(error) = change.undo().await {
            eprintln!("naru: {}", output::sentence(&error));
            stuck.push(change.written.name());
        }
    }
    if stuck.is_empty() {
        anyhow!("the deployment has failed, and all members are as before, apart from changes to their data")
    } else {
        anyhow!("the deployment has failed, and {} could not go back: see `naru status`", stuck.join(", "))
    }
}

impl Change<'_> {
    async fn undo(&self) -> anyhow::Result<()> {
        let (api, name) = (self.api, self.written.name());
        let live = api.existing().await?;
        ensure!(
            live.spec == self.written.spec,
            "somebody else has changed {name} meanwhile, so it stays as it is"
        );
        let Some(before) = self.before else {
            eprintln!("naru: removing {name}, which is new");
            api.delete(&live).await?;
            return delete::finalized(api, Some(&live)).await;
        };
        eprintln!("naru: returning {name} to what it was");
        let live = rollout::observed(api, live).await?;
        let mut wanted = Application { spec: before.spec.clone(), ..live.clone() };
        // The earlier spec may have had a version that never served.
        if let Some(record) = before.status.as_ref().and_then(|status| status.record(status.version?)) {
            (wanted.spec.version, wanted.spec.canary) = (record.version.clone(), None);
            record_return(&mut wanted, record);
        }
        api::copy_annotations(before.metadata.annotations.as_ref(), &mut wanted);
        withdrawal::record(&live.spec, &mut wanted);
        let written = api.write(&wanted).await?;
        if before.serving().is_none() || before.spec.stopped {
            return Ok(());
        }
        let goal = Goal { written: &written, secrets_version: None, is_version_fixed: true };
        rollout::complete(api, &goal, None).await.map(drop)
    }
}
