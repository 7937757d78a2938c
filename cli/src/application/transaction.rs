//! The writes of one command, which are undone if it fails or is interrupted.
//!
//! Ctrl-C ends only the waits between writes. So the outcome of each write is known before it is undone.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use futures::{FutureExt as _, future::LocalBoxFuture};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use naru_model::{Object as _, owner::is_controlled_by};
use tokio_util::sync::CancellationToken;

use super::{
    api::{ApplicationApi, Kind},
    rollout::{self, POLL, RolloutState, Superseded},
    route::{self, HttpRoute},
    scaling::{Scaling, scales_to_zero},
};
use crate::output;

/// How long to wait for the pods of the previous version, after a failure.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(20);

pub struct Transaction<'a> {
    api: &'a ApplicationApi,
    interrupt: &'a CancellationToken,
    /// What undoes each write, oldest first. A future does nothing until it is awaited.
    undo: Vec<LocalBoxFuture<'a, anyhow::Result<()>>>,
    /// The Deployment with the version that this command has written.
    written: Option<Deployment>,
}

impl<'a> Transaction<'a> {
    /// Runs `work`, and undoes its writes if it fails. `after_undo` tells the user what state that leaves.
    pub async fn run<T>(
        api: &'a ApplicationApi,
        interrupt: &'a CancellationToken,
        after_undo: &str,
        work: impl AsyncFnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut transaction = Self { api, interrupt, undo: Vec::new(), written: None };
        let error = match work(&mut transaction).await {
            Err(error) if !error.is::<Superseded>() => output::sentence(&error),
            outcome => return outcome,
        };
        // A later version needs what this command has created, such as the claim.
        if let Some(written) = &transaction.written
            && rollout::observe(api, written).await.is_err_and(|error| error.is::<Superseded>())
        {
            bail!("{error}; {Superseded}");
        }
        for undo in transaction.undo.into_iter().rev() {
            if let Err(failure) = undo.await {
                let failure = output::sentence(&failure);
                bail!(
                    "{error}; that could not be undone ({failure}): see `naru status`, and repeat the command"
                );
            }
        }
        bail!("{error}; {after_undo}")
    }

    /// Creates the object unless the application has one of this name.
    pub async fn ensure<K: Kind>(&mut self, object: &K) -> anyhow::Result<()> {
        if self.api.get::<K>(object.name()).await?.is_none() {
            self.create(object).await?;
        }
        Ok(())
    }

    /// Gives the Deployment the template, strategy and scaling of `wanted`, and waits until its pods are ready. `current` is
    /// the state from which `wanted` was made.
    pub async fn roll_out(
        &mut self,
        current: Option<&Deployment>,
        wanted: &Deployment,
        timeout: Duration,
    ) -> anyhow::Result<()> {
        let (api, scaling) = (self.api, Scaling::of(wanted));
        let written = match current {
            Some(current) => self.replace_version(current, wanted, timeout).await?,
            None => {
                let mut awake = wanted.clone();
                scaling.apply_awake(&mut awake);
                self.create(&awake).await?
            }
        };
        self.written = Some(written.clone());
        interruptible(self.interrupt, rollout::wait(api, &written, timeout)).await?;
        if scales_to_zero(wanted) {
            update_unless_superseded(api, &written, |live| scaling.apply(live)).await?;
        }
        Ok(())
    }

    /// Writes the route, and waits until the gateway follows it. Returns the application's URL.
    pub async fn route(&mut self, wanted: &HttpRoute) -> anyhow::Result<String> {
        let api = self.api;
        match api.get::<HttpRoute>(wanted.name()).await? {
            Some(previous) => {
                let restore = async move {
                    write_route(api, &previous).await?;
                    // The backend that the gateway still uses may be deleted next.
                    let _ = route::confirm(api, &previous).await;
                    Ok(())
                };
                self.undo.push(restore.boxed_local());
                write_route(api, wanted).await?;
            }
            None => {
                self.create(wanted).await?;
            }
        }
        let gateway = interruptible(self.interrupt, route::confirm(api, wanted)).await?;
        Ok(gateway.url(wanted.hosts().next().unwrap_or(&api.application.default_host())))
    }

    async fn create<K: Kind>(&mut self, object: &K) -> anyhow::Result<K> {
        let (api, name) = (self.api, object.name().to_owned());
        let created = api.create(object).await;
        let status = match created.as_ref().err().and_then(anyhow::Error::downcast_ref) {
            Some(kube::Error::Api(status)) => Some(status),
            _ => None,
        };
        if status.is_some_and(|status| status.is_already_exists()) {
            bail!(Superseded);
        }
        // After a timeout or a server error, the object may exist.
        if status.is_none_or(|status| status.code >= 500) {
            self.undo.push(async move { api.delete(|object: &K| object.name() == name).await }.boxed_local());
        }
        created
    }

    async fn replace_version(
        &mut self,
        current: &Deployment,
        wanted: &Deployment,
        timeout: Duration,
    ) -> anyhow::Result<Deployment> {
        let (api, name) = (self.api, current.name());
        if current.spec.paused == Some(true) {
            bail!("the Deployment {name} is paused (`kubectl rollout resume deployment/{name}` ends that)");
        }
        self.undo.push(restore(api, current.clone(), api.list().await?).boxed_local());
        // Without a pod of the old version, requests would wait for the new one, which may never start.
        let mut awake =
            update_unless_superseded(api, current, |live| Scaling::of(live).apply_awake(live)).await?;
        let observed = async {
            while !rollout::is_observed(&awake) {
                tokio::time::sleep(POLL.initial).await;
                awake = api.get(name).await?.with_context(|| format!("{name} was deleted meanwhile"))?;
            }
            Ok(())
        };
        let observed = tokio::time::timeout(timeout, observed);
        interruptible(self.interrupt, async {
            observed.await.context("the cluster's controllers do not respond")?
        })
        .await?;
        update_unless_superseded(api, current, |live| {
            live.spec.template = wanted.spec.template.clone();
            live.spec.strategy.clone_from(&wanted.spec.strategy);
            Scaling::of(wanted).apply_awake(live);
        })
        .await
    }
}

/// Awaits `work`, unless the user presses Ctrl-C.
pub async fn interruptible<T>(
    interrupt: &CancellationToken,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        () = interrupt.cancelled() => Err(anyhow!("interrupted")),
        outcome = work => outcome,
    }
}

/// Changes the Deployment if it still has the template of `known`.
async fn update_unless_superseded(
    api: &ApplicationApi,
    known: &Deployment,
    change: impl Fn(&mut Deployment),
) -> anyhow::Result<Deployment> {
    api.update(known.name(), |live: &mut Deployment| {
        if live.spec.template != known.spec.template {
            bail!(Superseded);
        }
        change(live);
        Ok(())
    })
    .await
}

async fn write_route(api: &ApplicationApi, route: &HttpRoute) -> anyhow::Result<()> {
    let change = |live: &mut HttpRoute| {
        live.spec = route.spec.clone();
        Ok(())
    };
    api.update(route.name(), change).await.map(drop)
}

/// Returns to the Deployment `previous`, which had the ReplicaSets `known`. The failed version's set is deleted, because it
/// would be the target of the next rollback.
async fn restore(api: &ApplicationApi, previous: Deployment, known: Vec<ReplicaSet>) -> anyhow::Result<()> {
    let change = |live: &mut Deployment| {
        live.spec.template = previous.spec.template.clone();
        live.spec.strategy.clone_from(&previous.spec.strategy);
        Scaling::restore(&previous, live);
        Ok(())
    };
    let restored = api.update(previous.name(), change).await?;
    // Some pods of the failed version may be serving requests.
    let replaced = async {
        while matches!(rollout::observe(api, &restored).await, Ok(RolloutState::Progressing { .. })) {
            tokio::time::sleep(POLL.max).await;
        }
    };
    let _ = tokio::time::timeout(RESTORE_TIMEOUT, replaced).await;
    api.delete(|set: &ReplicaSet| {
        is_controlled_by(&set.metadata, &restored)
            && known.iter().all(|old| old.uid() != set.uid())
            && rollout::template_of(set) != restored.spec.template
    })
    .await
}
