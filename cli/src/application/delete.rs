//! `naru delete`: deletes an application, and its data only on request.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context as _, anyhow};
use futures::{TryStreamExt as _, stream};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service},
};
use kube::api::{ListParams, Patch, PatchParams};
use naru_application::{Application, Storage, VersionState, claim, names::ApplicationName};
use naru_model::{Object as _, pod::is_unreachable};
use serde_json::json;
use tokio::time::Instant;

use super::{
    api::{ApplicationApi, Kind, not_found},
    retry::retry,
    rollout::poll_delay,
    route::HttpRoute,
};
use crate::{
    args::DeleteArgs,
    key_value::{KeyValueStore, list_stores},
    output, signals,
};

/// How long pods may take to exit: twice the default grace period.
const EXIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Keys that are deleted at once. Concurrent writes share one fsync.
const CONCURRENT_DELETES: usize = 32;

pub async fn delete(args: DeleteArgs) -> anyhow::Result<()> {
    if args.data {
        // Fails where the cluster that the user means may be another one.
        crate::cluster::running(args.cluster.kubeconfig.as_deref()).await?;
    }
    let api = ApplicationApi::connect(&args.cluster, args.name.as_deref()).await?;
    let (name, record) = (&api.application.name, data_record(&api.application));
    let application = match api.stored().await? {
        None if exists::<Deployment>(&api).await? => api.read().await?,
        stored => stored,
    };
    let has_record = api.list::<ConfigMap>().await?.iter().any(|map| map.name() == record.name());
    let has_claim = api.claim().await?.is_some();
    // An Application whose name was taken has never had the store of that name.
    let has_run =
        has_record || exists::<Deployment>(&api).await? || application.as_ref().is_some_and(has_started);
    let has_objects = has_claim || exists::<Service>(&api).await? || exists::<Secret>(&api).await?;
    if !(application.is_some() || has_run || has_objects) {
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
    match &application {
        Some(stored) if stored.metadata.uid.is_some() => api.delete(stored).await?,
        Some(unadopted) if has_claim && !args.data => record_paths(&api, unadopted).await?,
        _ => {}
    }
    // The objects of an earlier release have no owner, and neither have secrets that were set before a deployment.
    api.delete_all(|_: &HttpRoute| true).await?;
    api.delete_all(|_: &Service| true).await?;
    api.delete_all(|_: &Deployment| true).await?;
    api.delete_all(|_: &Secret| true).await?;
    api.delete_all(|map: &ConfigMap| map.name() != record.name()).await?;

    let kept_stores = interrupt.run_until_cancelled(finish(&api, has_run, args.data)).await;
    let kept_stores = kept_stores.unwrap_or_else(|| Err(anyhow!("interrupted"))).map_err(|error| {
        anyhow!("{name} gets no requests any more, but {}; repeat the command", output::sentence(&error))
    })?;
    if kept_stores == 0 {
        api.delete_all(|_: &ConfigMap| true).await?;
    }
    let stores = if kept_stores == 1 { "key-value store" } else { "key-value stores" };
    let claim =
        describe_claim(&api.application, application.and_then(|application| application.spec.storage));
    let kept = [(kept_stores > 0, stores), (has_claim && !args.data, claim.as_str())];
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

/// Waits for the application's objects to go, and deletes its data on request. Returns the number of stores that remain.
async fn finish(api: &ApplicationApi, has_run: bool, deletes_data: bool) -> anyhow::Result<usize> {
    gone(api, |_: &Deployment| true).await?;
    gone(api, |_: &Service| true).await?;
    gone(api, |_: &HttpRoute| true).await?;
    // A request in flight could still write to a store. The pods of a lost node stay until it returns.
    gone(api, |pod: &Pod| !is_unreachable(pod)).await?;
    if deletes_data {
        api.delete_all(|_: &PersistentVolumeClaim| true).await?;
        if has_run {
            clear_stores(api).await?;
        }
        gone(api, |_: &PersistentVolumeClaim| true).await?;
    }
    Ok(if has_run { own_stores(api).await?.len() } else { 0 })
}

/// Records on the claim which directories it keeps, for a later deployment. For an Application, its controller does that.
async fn record_paths(api: &ApplicationApi, application: &Application) -> anyhow::Result<()> {
    let claim =
        application.spec.storage.as_ref().and_then(|storage| claim::manifest(&api.application, storage));
    let Some(annotations) = claim.and_then(|claim| claim.metadata.annotations) else { return Ok(()) };
    let (claims, name) = (api.namespaced::<PersistentVolumeClaim>(), api.application.data_name());
    let (params, patch) =
        (PatchParams::default(), Patch::Merge(json!({ "metadata": { "annotations": annotations } })));
    let patched = retry(|| claims.patch(&name, &params, &patch)).await;
    patched.map(drop).with_context(|| format!("cannot update the claim {name}"))
}

fn has_started(application: &Application) -> bool {
    let mut history = application.status.iter().flat_map(|status| &status.history);
    history.any(|record| matches!(record.state, VersionState::Good | VersionState::Failed))
}

/// Records that the key-value stores of this name are those of a deleted application. A store itself has no labels.
fn data_record(application: &ApplicationName) -> ConfigMap {
    let data = [("key-value-store".to_owned(), application.name.clone())].into();
    ConfigMap {
        metadata: application.metadata(&application.data_name()),
        data: Some(data),
        ..ConfigMap::default()
    }
}

/// For a message, such as `SQLite databases and blobs (claim web-data)`.
fn describe_claim(application: &ApplicationName, storage: Option<Storage>) -> String {
    let Storage { sqlite, blobs, paths, .. } = storage.unwrap_or_default();
    let stores = [sqlite.then(|| "SQLite databases".to_owned()), blobs.then(|| "blobs".to_owned())];
    let data: Vec<_> =
        stores.into_iter().flatten().chain(paths.iter().map(|path| format!("files in {path}"))).collect();
    let claim = format!("claim {}", application.data_name());
    if data.is_empty() { claim } else { format!("{} ({claim})", data.join(" and ")) }
}

async fn exists<K: Kind>(api: &ApplicationApi) -> anyhow::Result<bool> {
    Ok(!api.list::<K>().await?.is_empty())
}

/// Waits until the application has no objects of a kind for which `counts` is true.
async fn gone<K: Kind>(api: &ApplicationApi, counts: impl Fn(&K) -> bool) -> anyhow::Result<()> {
    let started = Instant::now();
    let poll = async {
        while api.list::<K>().await?.iter().any(&counts) {
            poll_delay(started).await;
        }
        Ok(())
    };
    let outcome = tokio::time::timeout(EXIT_TIMEOUT, poll).await.ok();
    outcome.with_context(|| format!("its {} still exist after {EXIT_TIMEOUT:?}", K::URL_PATH_SEGMENT))?
}

/// The application's stores that have keys: `NAME`, and `NAME.LABEL` for each further label. No name has a dot.
async fn own_stores(api: &ApplicationApi) -> anyhow::Result<Vec<String>> {
    let stores = list_stores(&api.client, &api.application.namespace).await?.stores.into_keys();
    Ok(stores.filter(|store| store.split('.').next() == Some(api.application.name.as_str())).collect())
}

/// Empties the application's stores, apart from those that another application shares.
async fn clear_stores(api: &ApplicationApi) -> anyhow::Result<()> {
    let (applications, all) = (api.namespaced::<Application>(), ListParams::default());
    let mut others = retry(|| applications.list(&all)).await?.items;
    others.retain(|other| other.name() != api.application.name);
    let shared: BTreeSet<_> =
        others.iter().flat_map(|other| other.spec.version.key_value_stores.values()).collect();
    for store in own_stores(api).await? {
        if shared.contains(&store) {
            eprintln!("naru: warning: the key-value store {store} stays while another application uses it");
        } else {
            clear(&KeyValueStore::new(api.client.clone(), &api.application.namespace, &store)).await?;
        }
    }
    Ok(())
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
