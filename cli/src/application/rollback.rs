//! `naru rollback`: writes a version that has served before into the spec, of one application or of each member.

mod handlers; // Restores queues and schedules.
mod members; // Finds the members of a commit, and their versions.
mod private_files; // Stops a rollback that would publish them.

use std::{collections::BTreeSet, path::Path};

use anyhow::{Context as _, ensure};
use naru_application::{
    Application, ApplicationSpec, Exposure, ProgramKind, VersionRecord,
    claim::patched_stores,
    commits,
    names::{FILE_KEYS, TRIGGER_KEY},
    rollback::{record_return, replaced_canary, target},
};
use serde_json::json;

use super::{api::ApplicationApi, logins, member_commits, progress::Goal, rollout, unkept_files, withdrawal};
use crate::{args::RollbackArgs, output};

/// A rollback that has passed all checks.
struct Rollback {
    api: ApplicationApi,
    wanted: Application,
    notes: Vec<String>,
    /// The queues of other applications that the version sends to, and the serving one does not.
    new_targets: BTreeSet<String>,
    gains_queue: bool,
    /// The queues that the version lacks. Each stays while another application sends to it.
    newer_queues: BTreeSet<String>,
}

pub async fn rollback(args: RollbackArgs) -> anyhow::Result<()> {
    let flags = args.target.flags();
    let members = match (&flags.app, &args.commit) {
        (None, Some(_)) => naru_project::open_members(Path::new("."), flags.cluster.environment.as_deref())?,
        _ => None,
    };
    let mut rollbacks = Vec::new();
    if let Some((members, commit)) = members.zip(args.commit.as_deref()) {
        for (api, current, number) in members::at_commit(commit, &members, &flags).await? {
            rollbacks.push(prepare(&args, api, current, Some(number)).await?);
        }
    } else {
        let api = ApplicationApi::connect(&flags).await?;
        let current = rollout::observed(&api, api.existing().await?).await?;
        let at_commit = args.commit.as_deref().map(|commit| {
            let record = member_commits::version_at(&current, commit)
                .or_else(|| commits::version_at(&current, commit));
            record.map(|record| record.number).with_context(|| no_version(&api, commit))
        });
        let number = at_commit.transpose()?.or(args.to);
        rollbacks.push(prepare(&args, api, current, number).await?);
    }
    handlers::check_targets(&rollbacks).await?;
    // The reverse of a deployment's order: callers go back before the members that they call. But a queue precedes its senders.
    rollbacks.reverse();
    rollbacks.sort_by_key(|Rollback { wanted, gains_queue, newer_queues, .. }| {
        (!gains_queue, !newer_queues.is_empty(), wanted.spec.expose.unwrap_or_default() != Exposure::Public)
    });
    let targets: BTreeSet<_> = rollbacks.iter().flat_map(|rollback| rollback.new_targets.clone()).collect();
    for rollback in &mut rollbacks {
        rollback.drop_unused_queues(&targets).await?;
        rollback.write(&args).await?;
    }
    // A sender may have gone back after the owner of its queue.
    for rollback in rollbacks.iter_mut().filter(|rollback| !rollback.newer_queues.is_empty()) {
        rollback.wanted = rollback.api.existing().await?;
        rollback.drop_unused_queues(&targets).await?;
        if !rollback.notes.is_empty() {
            rollback.write(&args).await?;
        }
        for queue in &rollback.newer_queues {
            let name = &rollback.api.application.name;
            eprintln!("naru: {name} keeps the newer queue {queue}, because another application sends to it");
        }
    }
    Ok(())
}

impl Rollback {
    /// `targets` are the queues that the restored versions will send to.
    async fn drop_unused_queues(&mut self, targets: &BTreeSet<String>) -> anyhow::Result<()> {
        if !self.newer_queues.is_empty() {
            let (name, sent_to) =
                (&self.api.application.name, &handlers::sent_to(&self.api).await? | targets);
            self.notes.extend(handlers::drop_unused(
                name,
                &mut self.wanted.spec,
                &mut self.newer_queues,
                &sent_to,
            ));
        }
        Ok(())
    }

    async fn write(&mut self, args: &RollbackArgs) -> anyhow::Result<()> {
        let written = self.api.write(&self.wanted).await?;
        for note in self.notes.drain(..) {
            eprintln!("naru: {}", output::printable(&note, &[]));
        }
        let goal = Goal { written: &written, secrets_version: None, is_version_fixed: true };
        rollout::finish_within(&self.api, &goal, args.wait.timeout).await?;
        Ok(())
    }
}

fn no_version(api: &ApplicationApi, commit: &str) -> String {
    format!(
        "nothing was changed, because the history of {} has no good version of the commit {commit}: see `naru history {}`, \
         or check that commit out and deploy it",
        api.application.name,
        api.application.arguments()
    )
}

/// The next deployment of a naru.toml without what the rollback has restored must remove it again.
fn record_restored_keys(current: &Application, wanted: &mut Application) {
    let keys = |spec: &ApplicationSpec| {
        let lists = [("logins", spec.logins.len()), ("queues", spec.queues.len())].into_iter();
        let lists = lists.filter(|(_, entries)| *entries > 0).map(|(key, _)| key.to_owned());
        let schedules = spec.schedules.iter().map(|schedule| format!("{TRIGGER_KEY}{}", schedule.name));
        lists.chain(schedules).collect::<BTreeSet<_>>()
    };
    let restored = &keys(&wanted.spec) - &keys(&current.spec);
    if !restored.is_empty() {
        let all = json!(&current.recorded(FILE_KEYS) | &restored).to_string();
        wanted.metadata.annotations.get_or_insert_default().insert(FILE_KEYS.into(), all);
    }
}

/// Without a `number`, it returns to the previous version.
async fn prepare(
    args: &RollbackArgs,
    api: ApplicationApi,
    current: Application,
    number: Option<i64>,
) -> anyhow::Result<Rollback> {
    let name = &api.application.name;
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
    let targets = |record: &VersionRecord| record.version.send_to.values().cloned().collect::<BTreeSet<_>>();
    let new_targets = &targets(record) - &serving.map(targets).unwrap_or_default();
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
    }
    // A commit's first version has its own queues, while a copy that a rollback has made may have kept newer ones.
    let mut copies = current.status.iter().flat_map(|status| &status.history);
    let original = copies.find(|other| other.version == record.version && other.handlers.is_some());
    let earlier = original.filter(|_| args.commit.is_some()).unwrap_or(record).handlers.as_ref();
    let restored = earlier.map(|earlier| handlers::restore(name, &mut wanted.spec, earlier));
    let (handler_notes, newer_queues) = restored.unwrap_or_default();
    notes.extend(handler_notes);
    let gains_queue = wanted.spec.queues.iter().any(|queue| !current.spec.queues.contains(queue));
    record_restored_keys(&current, &mut wanted);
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
    Ok(Rollback { api, wanted, notes, new_targets, gains_queue, newer_queues })
}
