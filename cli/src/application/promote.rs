//! `naru promote`: gives a canary another share of the requests, or makes it the stable version.

use anyhow::{bail, ensure};
use naru_application::Canary;

use super::{
    api::ApplicationApi,
    progress::{self, Goal},
    rollout, unkept_files,
};
use crate::args::PromoteArgs;

pub async fn promote(args: PromoteArgs) -> anyhow::Result<()> {
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    let (name, current) = (&api.application.name, api.existing().await?);
    ensure!(current.spec.canary.is_some(), "{name} has no canary: start one with `naru deploy --canary 10`");
    let mut wanted = rollout::observed(&api, current).await?;
    if let Some(record) = progress::failed_version(&wanted) {
        bail!(
            "the canary of {name}, version {}, did not start: deploy another one, or remove it with `naru rollback {}`",
            record.number,
            api.application.arguments()
        );
    }
    if args.to.is_none() {
        unkept_files::confirm_loss(&api, args.loss.yes).await?;
    }
    wanted.spec.canary = args.to.map(|percent| Canary { percent: percent.into() });
    let written = api.write(&wanted).await?;
    let goal = Goal { written: &written, secrets_version: None, is_version_fixed: true };
    rollout::finish_within(&api, &goal, args.wait.timeout).await
}
