//! Finds an application's data in the cluster's stores and the other workloads that use it, and deletes it.

use std::{collections::BTreeSet, sync::Arc};

use anyhow::Context as _;
use kube::{Api, Client, api::ListParams};
use naru_application::{
    data_users::{DataUsers, Workloads},
    deletion::StoredData,
    names::ApplicationName,
    queue::Queue,
};
use naru_data_client::DataService;

use super::{
    api::{ApplicationApi, Kind},
    retry::retry,
};
use crate::{
    data::ApiService,
    key_value::{KeyValueStore, list_stores},
};

pub async fn read(client: &Client, name: &ApplicationName) -> anyhow::Result<StoredData> {
    let service: &dyn DataService = &ApiService::new(client.clone(), &name.namespace);
    let owner = &name.name;
    let (stores, replicated) = tokio::join!(stores(client, name), async {
        tokio::try_join!(service.databases_of(owner), service.containers_of(owner), service.queues_of(owner))
    });
    let (databases, containers, queues) =
        replicated.with_context(|| format!("cannot list the data of {owner}"))?;
    let mut data = StoredData { stores: stores?, databases, containers, queues: Vec::new() };
    let objects = Api::<Queue>::namespaced(client.clone(), &name.namespace);
    for queue in queues {
        // Anybody may give a Queue such a name.
        let object = retry(|| objects.get_opt(&queue))
            .await
            .with_context(|| format!("cannot read the Queue {queue}"))?;
        if object.is_none_or(|object| ApplicationName::of(&object.metadata).as_ref() == Some(name)) {
            data.queues.push(queue);
        }
    }
    Ok(data)
}

/// The key-value stores of the application's name that have keys.
pub async fn stores(client: &Client, name: &ApplicationName) -> anyhow::Result<Vec<String>> {
    let stores = list_stores(client, &name.namespace).await?.stores.into_keys();
    Ok(stores.filter(|store| name.is_name_of_store(store)).collect())
}

pub async fn users(api: &ApplicationApi) -> anyhow::Result<DataUsers> {
    let workloads = Workloads {
        applications: list(api).await?,
        deployments: list(api).await?,
        stateful_sets: list(api).await?,
        daemon_sets: list(api).await?,
        jobs: list(api).await?,
        cron_jobs: list(api).await?,
        pods: list(api).await?,
    };
    Ok(DataUsers::new(&api.application, &workloads))
}

/// Deletes `data` with the user's own rights.
pub async fn delete(client: &Client, name: &ApplicationName, data: &StoredData) -> anyhow::Result<()> {
    for store in &data.stores {
        KeyValueStore::new(client.clone(), &name.namespace, store).retain(&BTreeSet::new()).await?;
    }
    let service: &dyn DataService = &ApiService::new(client.clone(), &name.namespace);
    let deleted = service.delete_all_of(&name.name, &data.databases, &data.containers, &data.queues).await;
    deleted.context("its databases, blobs and messages are not all deleted")
}

async fn list<K: Kind>(api: &ApplicationApi) -> anyhow::Result<Vec<Arc<K>>> {
    let (objects, all) = (api.namespaced::<K>(), ListParams::default());
    let listed = retry(|| objects.list(&all)).await;
    let listed = listed.with_context(|| format!("cannot list the {}", K::URL_PATH_SEGMENT))?;
    Ok(listed.items.into_iter().map(Arc::new).collect())
}
