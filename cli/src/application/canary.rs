//! `naru promote` and `naru rollback`: end a canary one way or the other, or return to the previous version.

use std::time::Duration;

use anyhow::{Context as _, bail};
use k8s_openapi::api::{
    apps::v1::{Deployment, ReplicaSet},
    core::v1::{PodTemplateSpec, Service},
};
use naru_model::{Object as _, owner::is_controlled_by};

use super::{
    api::ApplicationApi,
    objects::Track,
    rollout::{Superseded, template_of},
    route::HttpRoute,
    scaling::{ProgramKind, Scaling},
    storage::{self, Data},
    transaction::Transaction,
    version::image_of,
};
use crate::{
    args::{PromoteArgs, RollbackArgs},
    output, signals,
};

/// The time for the gateways of other nodes to follow a route that one has confirmed.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);

/// What a command changes.
struct TrafficChange {
    /// The stable track's new template, if it gets one.
    template: Option<PodTemplateSpec>,
    /// The canary's share. `None` deletes the canary.
    canary_percent: Option<u8>,
    /// The message after success.
    outcome: String,
}

pub async fn promote(args: PromoteArgs) -> anyhow::Result<()> {
    let (api, name) = (ApplicationApi::connect(&args.cluster, &args.name).await?, &args.name);
    let stable = api.stable().await?;
    let canary = api.canary().await?;
    let canary =
        canary.with_context(|| format!("{name} has no canary: start one with `naru deploy --canary 10`"))?;
    let change = match args.to {
        Some(percent) => TrafficChange {
            template: None,
            canary_percent: Some(percent),
            outcome: format!("the canary of {name} gets {percent}% of the requests"),
        },
        // The stable Deployment takes over the version, because it has the Service that other applications call, and the
        // replicas for all requests.
        None => TrafficChange {
            template: Some(api.application.template(Track::Stable, &canary.spec.template)),
            canary_percent: None,
            outcome: format!("the canary's version of {name} gets all requests"),
        },
    };
    change.carry_out(&api, &stable, args.rollout.timeout).await
}

pub async fn rollback(args: RollbackArgs) -> anyhow::Result<()> {
    let (api, name) = (ApplicationApi::connect(&args.cluster, &args.name).await?, &args.name);
    let stable = api.stable().await?;
    let (template, outcome) = if api.canary().await?.is_some() {
        (None, format!("removed the canary of {name}; the stable version gets all requests"))
    } else {
        let template = previous_template(&stable, &api.list().await?);
        let mut template = template
            .with_context(|| format!("{name} has no earlier version: deploy the one that you want"))?;
        // A version from before the claim would write to directories that are lost.
        storage::keep(&api.application, &mut template, Data::of(&api.application, &stable.spec.template))?;
        let outcome =
            format!("{name} runs its previous version again, with the image {}", image_of(&template));
        (Some(template), outcome)
    };
    TrafficChange { template, canary_percent: None, outcome }
        .carry_out(&api, &stable, args.rollout.timeout)
        .await
}

impl TrafficChange {
    async fn carry_out(
        self,
        api: &ApplicationApi,
        stable: &Deployment,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let application = &api.application;
        let current = api.get(&application.name).await?;
        let route = HttpRoute::new(application, current.as_ref(), &[], self.canary_percent);
        let interrupt = signals::shutdown_token()?;
        let is_template_kept = self.template.is_none();
        let url =
            Transaction::run(api, &interrupt, "requests go where they went before", async |transaction| {
                if let Some(template) = self.template {
                    let (mut wanted, scaling) = (stable.clone(), Scaling::of(stable));
                    wanted.spec.template = with_scaling_of(stable, template);
                    scaling.apply(&mut wanted);
                    transaction.roll_out(Some(stable), &wanted, timeout).await?;
                }
                transaction.route(&route).await
            })
            .await?;
        if self.canary_percent.is_none() && api.canary().await?.is_some() {
            tokio::time::sleep(PROPAGATION_DELAY).await;
            let canary = application.name_of(Track::Canary);
            // The Deployment is last: while it exists, the command can be repeated.
            api.delete(|service: &Service| service.name() == canary).await?;
            api.delete(|deployment: &Deployment| deployment.name() == canary).await?;
            api.collect_garbage().await?;
        }
        // A promotion at the same time has given the stable track the canary's version.
        if is_template_kept && api.stable().await?.spec.template != stable.spec.template {
            bail!(Superseded);
        }
        eprintln!("naru: {}", self.outcome);
        output::say(url)
    }
}

/// Gives the template of another version the Deployment's scaling, which belongs to the application.
fn with_scaling_of(deployment: &Deployment, mut template: PodTemplateSpec) -> PodTemplateSpec {
    if let Some(kind) = ProgramKind::of(&template).or(ProgramKind::of(&deployment.spec.template)) {
        kind.record(&mut template);
    }
    Scaling::of(deployment).apply_to_template(&mut template);
    template
}

/// The template that the Deployment had before its current one. One that differs only in its scaling does not count.
fn previous_template(deployment: &Deployment, sets: &[ReplicaSet]) -> Option<PodTemplateSpec> {
    let revision = |set: &&ReplicaSet| {
        set.metadata.annotations.as_ref()?.get("deployment.kubernetes.io/revision")?.parse::<u64>().ok()
    };
    let own = sets.iter().filter(|set| is_controlled_by(&set.metadata, deployment));
    let current = with_scaling_of(deployment, deployment.spec.template.clone());
    let others = own.filter(|set| with_scaling_of(deployment, template_of(set)) != current);
    others.max_by_key(revision).map(template_of)
}
