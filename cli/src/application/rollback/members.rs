//! Finds the applications that were a project's members at a commit, which may be others than today's.

use anyhow::{Context as _, bail};
use naru_application::Application;
use naru_project::Member;

use super::no_version;
use crate::{
    application::{api::ApplicationApi, member_commits, rollout},
    args::TargetArgs,
};

/// Each member of that time, with the number of its version. Later ones stay, since deleting them would lose their settings.
pub async fn at_commit(
    commit: &str,
    listed: &[Member],
    flags: &TargetArgs,
) -> anyhow::Result<Vec<(ApplicationApi, Application, i64)>> {
    let read = async |name: &str| {
        let api = ApplicationApi::connect(&TargetArgs { app: Some(name.into()), ..flags.clone() }).await?;
        let stored = api.read().await?;
        anyhow::Ok((api, stored))
    };
    let mut deployed = Vec::new();
    for member in listed {
        let (api, stored) = read(&member.name).await?;
        deployed.extend(stored.map(|stored| (api, stored)));
    }
    let Some(mut names) = deployed.iter().find_map(|(_, stored)| member_commits::members_at(stored, commit))
    else {
        bail!(
            "nothing was changed, because the members were not deployed together at the commit {commit}, or that has failed: \
             check it out and deploy it, or choose one member with --app"
        );
    };
    let (mut members, later): (Vec<_>, Vec<_>) =
        deployed.into_iter().partition(|(api, _)| names.remove(&api.application.name));
    for name in names {
        let (api, stored) = read(&name).await?;
        let stored = stored.with_context(|| {
            format!("nothing was changed, because the member {name} of that commit is deleted: check it out and deploy it")
        })?;
        members.push((api, stored));
    }
    let mut versions = Vec::new();
    for (api, stored) in members {
        let current = rollout::observed(&api, stored).await?;
        let number =
            member_commits::version_at(&current, commit).with_context(|| no_version(&api, commit))?.number;
        versions.push((api, current, number));
    }
    for (api, _) in later {
        let (name, arguments) = (&api.application.name, api.application.arguments());
        eprintln!(
            "naru: {name} was no member at that commit, and stays as it is: `naru delete {arguments}` removes it"
        );
    }
    Ok(versions)
}
