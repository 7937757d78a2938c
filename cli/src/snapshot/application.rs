//! `naru snapshot restore --app`: replaces one application's data in a running cluster with that of a snapshot.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal as _},
};

use anyhow::{Context as _, anyhow, ensure};
use futures::future::BoxFuture;
use naru_application::names::ApplicationName;
use naru_backup::{ApplicationData, ApplicationTarget, StoredValue, WriteValuesError};
use naru_data_client::{DataService, Error, Request, Response};
use naru_keyvalue_client::{Attributes, Entry};
use naru_store::ValueAttributes;
use tokio_util::sync::CancellationToken;

use super::{contents::counted, source};
use crate::{
    application::check_objects_stopped,
    args::RestoreArgs,
    cluster::{self, Cluster},
    data::ApiService,
    key_value::{KeyValueStore, list_stores, runtime_config},
    output,
};

const OUTSIDE_STORES: &str = "the stores that its runtime configuration puts into Redis or S3 stay as they are: the application \
                              does not read the cluster's copies of those";

/// A namespace, through the API server.
struct ApiTarget {
    client: kube::Client,
    namespace: String,
    data: ApiService,
}

pub async fn restore(args: &RestoreArgs, name: &str, shutdown: &CancellationToken) -> anyhow::Result<()> {
    let running = shutdown.run_until_cancelled(cluster::running(args.cluster.kubeconfig.as_deref())).await;
    let cluster = running.context("interrupted")??.without_retries()?;
    let namespace = crate::environment::namespace(&cluster, &args.cluster).await?;
    let application = ApplicationName::new(&namespace, name)
        .map_err(|reason| anyhow!("no application can have the name {name:?}: {reason}"))?;
    check_objects_stopped(&cluster, &application).await?;
    let Cluster { client, config, .. } = cluster;
    let target = ApiTarget { data: ApiService::new(client.clone(), &namespace), client, namespace };
    // This also fails early if the namespace or a permission is missing.
    let databases = target.databases(name).await.context("cannot list the application's databases")?;
    let stores = list_stores(&target.client, &target.namespace).await?.stores;

    let snapshot = source::open(args, shutdown).await?;
    let wanted = application.clone();
    let finding = source::read("checking the snapshot", &snapshot, shutdown, move |snapshot, on_progress| {
        snapshot.find_application(&wanted.namespace, &wanted.name, on_progress)
    });
    let data = finding.await?;
    let (created, namespace) = (data.summary.about.created, &application.namespace);
    let claim = omitted_claim(&application, &data);
    ensure!(
        !data.is_empty(),
        "the snapshot of {created} has no data of an application {name} in the namespace {namespace}{}",
        claim.as_ref().map(|claim| format!("; it leaves out the claim {claim}")).unwrap_or_default()
    );
    data.check_quota(&target.data).await.context("nothing was changed")?;
    let mut lines = changes(&data);
    lines.extend(unchanged(&data, databases, stores.into_keys()));
    lines.extend(claim.map(|claim| format!("the claim {claim} stays as it is: snapshots leave out volumes, and `naru volume import` restores one")));
    let has_outside_stores =
        naru_project::names_outside_stores(&runtime_config(&target.client, &application).await);
    lines.extend(has_outside_stores.then(|| OUTSIDE_STORES.to_owned()));
    output::say(format_args!(
        "restoring {name} in the namespace {namespace} of {} to {created}:\n  {}",
        config.cluster_url.to_string().trim_end_matches('/'),
        output::printable(&lines.join("\n  "), &['\n'])
    ))?;
    if !args.yes {
        confirm(shutdown).await?;
    }

    let what = format!("restoring {name}");
    let restoring = source::read(&what, &snapshot, shutdown, move |snapshot, on_progress| {
        snapshot.restore_application(&data, &target, on_progress)
    });
    restoring.await.map_err(|error| {
        anyhow!(
            "the data of {name} may be restored in part: {}; repeat the command",
            output::sentence(&error)
        )
    })?;
    let exception = if has_outside_stores { " in the cluster, but not that in Redis or S3" } else { "" };
    output::say(format_args!("restored the data of {name}{exception}"))
}

/// The application's claim, if it had one at the time of the snapshot.
fn omitted_claim(application: &ApplicationName, data: &ApplicationData) -> Option<String> {
    let claim = format!("{}/{}", application.namespace, application.data_name());
    data.summary.contents.as_ref()?.omitted_claims.contains(&claim).then(|| application.data_name())
}

/// A line for each thing that the restore changes.
fn changes(data: &ApplicationData) -> Vec<String> {
    let database = |label| {
        format!(
            "the database {label} is replaced; its present state is a restore point, at a full quota for an hour"
        )
    };
    let mut lines: Vec<_> = data.databases.keys().map(database).collect();
    if data.has_blob_store {
        let blobs = counted(data.contents.blobs, "blob");
        lines.push(format!("all blobs are deleted for good, and replaced by the snapshot's {blobs}"));
    }
    for (store, keys) in &data.stores {
        let keys = counted(keys.len() as u64, "key");
        lines.push(format!(
            "the key-value store {store} gets the snapshot's {keys}; later keys and values are lost"
        ));
    }
    if data.contents.messages > 0 {
        let messages = counted(data.contents.messages, "message");
        lines.push(format!(
            "the queues get the snapshot's {messages} back, also if delivered since; later ones stay"
        ));
    }
    lines
}

/// A line for each thing of which the snapshot has nothing. The arguments are those of the running cluster.
fn unchanged(
    data: &ApplicationData,
    databases: Vec<String>,
    stores: impl Iterator<Item = String>,
) -> Vec<String> {
    let databases = databases.into_iter().filter(|label| !data.databases.contains_key(label));
    let stores = stores.filter(|store| data.owns(store) && !data.stores.contains_key(store));
    databases
        .map(|label| format!("the database {label}"))
        .chain((!data.has_blob_store).then(|| "the blob store".to_owned()))
        .chain(stores.map(|store| format!("the key-value store {store}")))
        .map(|subject| format!("{subject} stays as it is: the snapshot has nothing of it"))
        .collect()
}

async fn confirm(shutdown: &CancellationToken) -> anyhow::Result<()> {
    ensure!(io::stdin().is_terminal(), "nothing was changed; add --yes to replace this data");
    eprint!("Replace this data? [y/N] ");
    let reading = tokio::task::spawn_blocking(|| io::stdin().lines().next()?.ok());
    let line = shutdown.run_until_cancelled(reading).await.transpose()?.flatten().unwrap_or_default();
    ensure!(matches!(line.trim(), "y" | "Y" | "yes"), "nothing was changed");
    Ok(())
}

impl ApiTarget {
    /// The labels of the owner's databases.
    async fn databases(&self, owner: &str) -> Result<Vec<String>, Error> {
        match self.data.call(Request::ListDatabases(Some(owner.into()))).await? {
            Response::Databases(databases) => {
                Ok(databases.into_iter().map(|database| database.name.label).collect())
            }
            _ => Err(Error::unexpected_response()),
        }
    }

    fn store(&self, name: &str) -> KeyValueStore {
        KeyValueStore::new(self.client.clone(), &self.namespace, name)
    }
}

impl ApplicationTarget for ApiTarget {
    fn data(&self) -> &dyn DataService {
        &self.data
    }

    fn retain_keys<'a>(
        &'a self,
        store: &'a str,
        kept: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), WriteValuesError>> {
        Box::pin(async move {
            self.store(store).retain(kept).await.map_err(|error| WriteValuesError(output::sentence(&error)))
        })
    }

    fn set<'a>(
        &'a self,
        store: &'a str,
        values: Vec<StoredValue<'a>>,
    ) -> BoxFuture<'a, Result<(), WriteValuesError>> {
        let entries = values.into_iter().map(|(key, value, ValueAttributes { expires_at, metadata })| {
            (
                key,
                Entry { value, attributes: Attributes { expires_at, metadata: metadata.map(String::from) } },
            )
        });
        let entries = entries.collect();
        Box::pin(async move {
            self.store(store)
                .set_all(entries)
                .await
                .map_err(|error| WriteValuesError(output::sentence(&error)))
        })
    }
}
