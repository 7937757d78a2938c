//! `naru delete`: deletes an application, and its data and secrets only on request.
//!
//! The command sets the policy, deletes the Application, and waits for its finalizer. There is none if the Application was
//! deleted earlier, or while a server has an older version. So the command then removes what is left, with the user's own
//! rights and by the same rules, and reports only what it has seen.

use anyhow::{Context as _, anyhow, ensure};
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret, Service},
};
use naru_application::{
    Application, DataLayout, Deletion,
    conditions::READY,
    data_users::{CLAIM, SECRET},
    deletion::{self, EXIT_TIMEOUT, StoredData},
    names::DELETE_DATA,
    queue::Queue,
};
use naru_model::Object as _;
use serde_json::json;
use tokio::time::Instant;

use super::{
    api::{ApplicationApi, Kind, not_found},
    data,
    retry::status_code,
    rollout::poll_delay,
    route::HttpRoute,
    unkept_files, withdrawal,
};
use crate::{args::DeleteArgs, output, signals};

const FORBIDDEN: Option<u16> = Some(403);

pub async fn delete(args: DeleteArgs) -> anyhow::Result<()> {
    if args.data {
        // Fails where the cluster that the user means may be another one.
        crate::cluster::running(args.target.flags().cluster.kubeconfig.as_deref()).await?;
    }
    let api = ApplicationApi::connect(&args.target.flags()).await?;
    let (name, application) = (&api.application.name, api.stored().await?);
    let (config_maps, has_deployment) = (api.list::<ConfigMap>().await?, exists::<Deployment>(&api).await?);
    let deletion = Deletion::new(&api.application, application.as_ref(), &config_maps, has_deployment);
    let record = config_maps.iter().find(|map| map.name() == api.application.data_name());
    let layout = DataLayout::new(application.as_ref(), record);
    let (claim, has_secrets) = (api.claim().await?, exists::<Secret>(&api).await?);
    let has_objects = claim.is_some() || has_secrets || exists::<Service>(&api).await?;
    let before = if args.data {
        deletion.own(data::read(&api.client, &api.application).await?)
    } else {
        StoredData::default()
    };
    if application.is_none() && !deletion.has_run && !has_objects && before.is_empty() {
        api.get::<Deployment>(name).await?; // Says so if the name is that of somebody else's Deployment.
        return Err(not_found(&api.application));
    }
    if args.data {
        confirm_data(&api, &deletion, before.clone(), args.yes).await?;
    } else {
        ensure!(
            !application.as_ref().is_some_and(is_losing_data),
            "{name} is being deleted with its data already"
        );
        unkept_files::confirm_loss(&api, args.yes).await?;
    }

    // Ctrl-C does not interrupt the writes, which take a moment, and after each of which the command can be repeated.
    let interrupt = signals::shutdown_token()?;
    keep_records(&api, &deletion, &layout).await;
    if let Some(application) = &application {
        request(&api, application, args.data).await?;
    }
    let finished = finish(&api, application.as_ref(), &deletion, args.data.then_some(before));
    let found = interrupt.run_until_cancelled(finished).await;
    let Outcome { mut deleted, mut kept } =
        found.unwrap_or_else(|| Err(anyhow!("interrupted"))).map_err(|error| {
            anyhow!("{name} is being deleted, but {}; repeat the command", output::sentence(&error))
        })?;
    (if args.data { &mut deleted } else { &mut kept }).extend(has_secrets.then(|| "secrets".to_owned()));
    if application.as_ref().map_or(deletion.has_run, withdrawal::may_be_routed) || exists::<Pod>(&api).await?
    {
        let confirmed = interrupt.run_until_cancelled(withdrawal::confirm_deletion(&api)).await;
        if let Err(error) = confirmed.context("interrupted").and_then(|confirmed| confirmed) {
            // Without them, the repeated command would find no application.
            keep_records(&api, &deletion, &layout).await;
            return Err(error);
        }
    }
    if kept.is_empty() {
        // Left alone, the first record would make the older stores the application's own.
        for record in [api.application.data_name(), api.application.older_stores()] {
            api.delete_all(|map: &ConfigMap| map.name() == record).await?;
        }
    }
    let claim = claim.map(|claim| describe_claim(&claim, application.as_ref()));
    (if args.data { &mut deleted } else { &mut kept }).extend(claim);
    let and_data =
        if deleted.is_empty() { String::new() } else { format!(" and its {}", deleted.join(" and ")) };
    output::say(if kept.is_empty() {
        format!("deleted {name}{and_data}")
    } else {
        format!(
            "deleted {name}{and_data}, but kept its {}: `naru delete {} --data` deletes the data",
            kept.join(" and "),
            api.application.arguments()
        )
    })
}

/// The kinds of an application's data in the cluster's stores, for a message.
#[derive(Default)]
struct Outcome {
    deleted: Vec<String>,
    kept: Vec<String>,
}

/// Whether the application's deletion has begun, and includes its data.
fn is_losing_data(application: &Application) -> bool {
    application.metadata.deletion_timestamp.is_some() && deletion::deletes_data(application)
}

/// Fails if another workload keeps the data from being deleted. Otherwise, has the user confirm a list of it.
async fn confirm_data(
    api: &ApplicationApi,
    deletion: &Deletion,
    mut data: StoredData,
    is_confirmed: bool,
) -> anyhow::Result<()> {
    let (name, namespace) = (&api.application.name, &api.application.namespace);
    let (users, objects) = (data::users(api).await?, data_objects(api).await?);
    users.check_unshared(deletion.has_run || !data.is_empty(), &objects).map_err(|error| {
        anyhow!("{error}, so nothing was deleted: leave out --data, or delete that first")
    })?;
    if is_confirmed {
        return Ok(());
    }
    data.stores.retain(|store| users.of_store(store).is_none());
    let databases: Vec<_> = data.databases.iter().map(|label| format!("{name}/{label}")).collect();
    let kinds = [
        ("the content and history of the SQLite databases", databases),
        ("the blobs in the containers", data.containers),
        ("the messages in the queues", data.queues),
        ("the keys in the stores", data.stores),
    ];
    let present = kinds.into_iter().filter(|(_, names)| !names.is_empty());
    let mut items: Vec<_> = present.map(|(kind, names)| format!("{kind} {}", names.join(", "))).collect();
    items.extend(objects.iter().map(|(kind, name)| format!("the {kind} {name}")));
    let list = if items.is_empty() { "no data".into() } else { output::printable(&items.join("; "), &[]) };
    output::confirm_deletion(&format!("{name} in the namespace {namespace}, with {list}"))
}

/// The kinds and names of the application's claims and Secrets.
async fn data_objects(api: &ApplicationApi) -> anyhow::Result<Vec<(&'static str, String)>> {
    let (claims, secrets) = (api.list::<PersistentVolumeClaim>().await?, api.list::<Secret>().await?);
    let claims = claims.iter().map(|claim| (CLAIM, claim.name().to_owned()));
    Ok(claims.chain(secrets.iter().map(|secret| (SECRET, secret.name().to_owned()))).collect())
}

/// Creates the records by which a later command finds the data, unless they exist. A full quota must not prevent a deletion.
async fn keep_records(api: &ApplicationApi, deletion: &Deletion, layout: &DataLayout) {
    let (name, older) = (&api.application, &deletion.older_stores);
    let create = async {
        let existing = api.list::<ConfigMap>().await?;
        let older = (!older.is_empty()).then(|| deletion::older_stores_record(name, older));
        for record in older.into_iter().chain([deletion::data_record(name, layout)]) {
            if existing.iter().all(|map| map.name() != record.name()) {
                api.create(&record).await?;
            }
        }
        anyhow::Ok(())
    };
    if deletion.has_run
        && let Err(error) = create.await
    {
        eprintln!(
            "naru: warning: a later `naru delete --data` will not find its data: {}",
            output::sentence(&error)
        );
    }
}

/// Sets the policy, and deletes the Application.
async fn request(api: &ApplicationApi, application: &Application, deletes_data: bool) -> anyhow::Result<()> {
    if application.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let set_policy = |deletes_data: bool| {
        let annotations = json!({ DELETE_DATA: deletes_data.then(|| application.uid()) });
        api.patch(application, json!({ "metadata": { "annotations": annotations } }))
    };
    let requested = async {
        if deletes_data != deletion::deletes_data(application) {
            match set_policy(deletes_data).await {
                // The policy needs rights to all names. The user's own rights may still suffice for this application.
                Err(error) if deletes_data && status_code(&error) == FORBIDDEN => {}
                patched => drop(patched?),
            }
        }
        api.delete(application).await
    };
    let requested = requested.await;
    if requested.is_err()
        && deletes_data
        && let Err(error) = set_policy(false).await
    {
        eprintln!(
            "naru: warning: it may still have the annotation {DELETE_DATA}: {}",
            output::sentence(&error)
        );
    }
    requested
}

/// Waits for the deletion, and removes what it has left. With `before`, which is the data at the start, that includes the data.
async fn finish(
    api: &ApplicationApi,
    application: Option<&Application>,
    deletion: &Deletion,
    before: Option<StoredData>,
) -> anyhow::Result<Outcome> {
    let name = &api.application;
    finalized(api, application).await?;
    // Orphaned objects have no owner.
    api.delete_all(|_: &HttpRoute| true).await?;
    // A schedule would go on adding messages.
    api.delete_all(|_: &Queue| true).await?;
    api.delete_all(|_: &Service| true).await?;
    api.delete_all(|_: &Deployment| true).await?;
    api.delete_all(|map: &ConfigMap| !deletion::is_record(name, map.name())).await?;
    gone(api, |_: &Deployment| true).await?;
    gone(api, |_: &Service| true).await?;
    gone(api, |_: &HttpRoute| true).await?;
    gone(api, |pod: &Pod| deletion::is_awaited(pod, jiff::Timestamp::now())).await?;
    if !deletion.has_run && before.is_none() {
        return Ok(Outcome::default());
    }
    let left = match data::read(&api.client, name).await {
        Err(error) if before.is_none() => {
            eprintln!("naru: warning: {}", output::sentence(&error));
            return Ok(Outcome { kept: vec!["replicated data".into()], ..Outcome::default() });
        }
        left => left?,
    };
    for store in left.stores.iter().filter(|store| deletion.has_run && deletion.older_stores.contains(store))
    {
        eprintln!(
            "naru: warning: the key-value store {store} stays, because it is older than the application: `naru kv rm` \
             deletes its keys"
        );
    }
    let left = deletion.own(left);
    let Some(mut deleted) = before else {
        return Ok(Outcome { kept: describe(&left), ..Outcome::default() });
    };
    let stores = delete_remaining(api, left).await?;
    deleted.stores.retain(|store| !stores.contains(store));
    Ok(Outcome {
        deleted: describe(&deleted),
        kept: describe(&StoredData { stores, ..StoredData::default() }),
    })
}

/// Deletes `data`, the claims and the Secrets. Returns the stores that stay, because another workload uses them.
async fn delete_remaining(api: &ApplicationApi, mut data: StoredData) -> anyhow::Result<Vec<String>> {
    let (objects, mut shared) = (data_objects(api).await?, Vec::new());
    if data.is_empty() && objects.is_empty() {
        return Ok(shared);
    }
    let users = data::users(api).await?;
    users.check_unshared(!data.is_empty(), &objects)?;
    for store in &data.stores {
        if let Some(user) = users.of_store(store) {
            eprintln!("naru: warning: the key-value store {store} stays while the {user} uses it");
            shared.push(store.clone());
        }
    }
    data.stores.retain(|store| !shared.contains(store));
    finalized(api, None).await?;
    api.delete_all(|_: &PersistentVolumeClaim| true).await?;
    data::delete(&api.client, &api.application, &data).await?;
    gone(api, |_: &PersistentVolumeClaim| true).await?;
    // Secrets may encrypt the data, so they are deleted after it.
    api.delete_all(|_: &Secret| true).await?;
    Ok(shared)
}

/// Waits until the `deleted` Application is gone. Fails if another has its name, since the objects and the data are then that one's.
pub async fn finalized(api: &ApplicationApi, deleted: Option<&Application>) -> anyhow::Result<()> {
    let started = Instant::now();
    while let Some(live) = api.stored().await? {
        ensure!(
            deleted.is_some_and(|deleted| deleted.uid() == live.uid()),
            "somebody has created it again meanwhile"
        );
        let ready = live.status.as_ref().and_then(|status| status.condition(READY));
        let ready = ready.filter(|ready| ready.observed_generation == live.metadata.generation);
        ensure!(
            started.elapsed() < EXIT_TIMEOUT,
            "it still exists after {EXIT_TIMEOUT:?}{}",
            ready.map(|ready| format!(" ({})", output::printable(&ready.message, &[]))).unwrap_or_default()
        );
        poll_delay(started).await;
    }
    Ok(())
}

/// The kinds of data that exist, for a message.
fn describe(data: &StoredData) -> Vec<String> {
    let stores = match data.stores.len() {
        0 => None,
        1 => Some("key-value store"),
        _ => Some("key-value stores"),
    };
    stores.into_iter().chain(data.replicated_kinds()).map(String::from).collect()
}

/// For a message, such as `files in /data (claim web-data)`.
fn describe_claim(claim: &PersistentVolumeClaim, application: Option<&Application>) -> String {
    let storage = application.and_then(|application| application.spec.storage.as_ref());
    storage.map_or_else(
        || format!("claim {}", claim.name()),
        |storage| format!("{} (claim {})", storage.describe(), claim.name()),
    )
}

async fn exists<K: Kind>(api: &ApplicationApi) -> anyhow::Result<bool> {
    Ok(!api.list::<K>().await?.is_empty())
}

/// Waits until the application and its tasks have no objects of a kind for which `counts` is true.
async fn gone<K: Kind>(api: &ApplicationApi, counts: impl Fn(&K) -> bool) -> anyhow::Result<()> {
    let started = Instant::now();
    let poll = async {
        while api.list::<K>().await?.iter().chain(&api.list_of_tasks::<K>().await?).any(&counts) {
            poll_delay(started).await;
        }
        Ok(())
    };
    let outcome = tokio::time::timeout(EXIT_TIMEOUT, poll).await.ok();
    outcome.with_context(|| format!("its {} still exist after {EXIT_TIMEOUT:?}", K::URL_PATH_SEGMENT))?
}
