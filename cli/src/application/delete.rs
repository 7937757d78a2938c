//! `naru delete`: deletes an application, and its data only on request.

use std::time::Duration;

use anyhow::Context as _;
use futures::{TryStreamExt as _, stream};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service},
};
use naru_model::{Object as _, pod::is_unreachable};

use super::{
    api::{ApplicationApi, Kind, not_found},
    rollout::POLL,
    route::HttpRoute,
    storage::{self, Data},
    transaction::interruptible,
};
use crate::{args::DeleteArgs, key_value::KeyValueStore, output, signals};

/// How long pods may take to exit: twice the default grace period.
const EXIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Keys that are deleted at once. Concurrent writes share one fsync.
const CONCURRENT_DELETES: usize = 32;

pub async fn delete(args: DeleteArgs) -> anyhow::Result<()> {
    if args.data {
        // Fails where the cluster that the user means may be another one.
        crate::cluster::running(args.cluster.kubeconfig.as_deref()).await?;
    }
    let (api, name) = (ApplicationApi::connect(&args.cluster, &args.name).await?, &args.name);
    let record = api.application.data_record();
    let has_record = api.list::<ConfigMap>().await?.iter().any(|map| map.name() == record.name());
    let has_claim = exists::<PersistentVolumeClaim>(&api).await?;
    let deployments = api.list::<Deployment>().await?;
    let has_run = has_record || !deployments.is_empty();
    if !(has_run || has_claim || exists::<Service>(&api).await? || exists::<Secret>(&api).await?) {
        api.get::<Deployment>(name).await?; // Says so if the name is that of somebody else's Deployment.
        return Err(not_found(&api.application));
    }

    // Ctrl-C does not interrupt the writes, which take a moment, and after each of which the command can be repeated.
    let interrupt = signals::shutdown_token()?;
    if has_run
        && !has_record
        && let Err(error) = api.create(&record).await
    {
        // A full quota must not prevent a deletion.
        eprintln!(
            "naru: warning: a later `naru delete --data` will not find the store: {}",
            output::sentence(&error)
        );
    }
    // A canary has all mounts of the stable version.
    let data = deployments.iter().map(|deployment| Data::of(&api.application, &deployment.spec.template));
    let data = data.max_by_key(Vec::len).filter(|data| !data.is_empty());
    if let Some(data) = data.as_ref().filter(|_| has_claim && !args.data) {
        let record_paths = |claim: &mut PersistentVolumeClaim| {
            storage::record_paths(claim, data);
            Ok(())
        };
        api.update(&api.application.data_name(), record_paths).await?;
    }
    api.delete(|_: &HttpRoute| true).await?;
    api.delete(|_: &Service| true).await?;
    api.delete(|_: &Deployment| true).await?;
    api.delete(|_: &Secret| true).await?;
    api.delete(|map: &ConfigMap| map.name() != record.name()).await?;

    let store = KeyValueStore::new(api.client.clone(), &api.application.namespace, name);
    let finish = async {
        // A request in flight could still write to the store. The pods of a lost node stay until it returns.
        gone(&api, |pod: &Pod| !is_unreachable(pod)).await?;
        if args.data {
            api.delete(|_: &PersistentVolumeClaim| true).await?;
            if has_run {
                clear(&store).await?;
            }
            gone(&api, |_: &PersistentVolumeClaim| true).await?;
        }
        Ok(has_run && !store.keys(None).await?.keys.is_empty())
    };
    let has_keys = interruptible(&interrupt, finish).await.map_err(|error| {
        anyhow::anyhow!(
            "{name} gets no requests any more, but {}; repeat the command",
            output::sentence(&error)
        )
    })?;
    if !has_keys {
        api.delete(|_: &ConfigMap| true).await?;
    }
    let claim = format!("claim {}", api.application.data_name());
    let claim = match data {
        Some(data) => format!("{} ({claim})", Data::describe(&data)),
        None => claim,
    };
    let kept = [(has_keys, "key-value store"), (has_claim && !args.data, claim.as_str())];
    let kept: Vec<_> = kept.into_iter().filter_map(|(is_kept, data)| is_kept.then_some(data)).collect();
    output::say(match (kept.is_empty(), args.data) {
        (true, true) => format!("deleted {name} and its data"),
        (true, false) => format!("deleted {name}"),
        (false, _) => format!(
            "deleted {name}, but kept its {}: `naru delete {} --data` deletes the data",
            kept.join(" and "),
            api.application.arguments()
        ),
    })
}

async fn exists<K: Kind>(api: &ApplicationApi) -> anyhow::Result<bool> {
    Ok(!api.list::<K>().await?.is_empty())
}

/// Waits until the application has no objects of a kind for which `counts` is true.
async fn gone<K: Kind>(api: &ApplicationApi, counts: impl Fn(&K) -> bool) -> anyhow::Result<()> {
    let poll = async {
        let mut delay = POLL.initial;
        while api.list::<K>().await?.iter().any(&counts) {
            tokio::time::sleep(delay).await;
            delay = POLL.next(delay);
        }
        Ok(())
    };
    let outcome = tokio::time::timeout(EXIT_TIMEOUT, poll).await.ok();
    outcome.with_context(|| format!("its {} still exist after {EXIT_TIMEOUT:?}", K::URL_PATH_SEGMENT))?
}

async fn clear(store: &KeyValueStore) -> anyhow::Result<()> {
    let mut cursor = None;
    loop {
        let page = store.keys(cursor.as_deref()).await?;
        let keys = stream::iter(page.keys.iter().map(Ok));
        keys.try_for_each_concurrent(CONCURRENT_DELETES, |key| store.delete(key)).await?;
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(());
        }
    }
}
