//! Records the key-value stores that had keys before an application took them over, so that `naru delete --data` spares them.

use k8s_openapi::api::core::v1::ConfigMap;
use naru_model::Object as _;

use super::api::ApplicationApi;
use crate::{key_value::list_stores, output};

/// The key of the ConfigMap, with one store on each line.
const KEY: &str = "stores";

/// The name of the ConfigMap with the record.
pub fn record_name(api: &ApplicationApi) -> String {
    format!("{}-older-stores", api.application.name)
}

/// Records the stores of an application that is about to be created, unless an earlier one of its name has left them.
pub async fn record(api: &ApplicationApi) -> anyhow::Result<()> {
    let name = &api.application.name;
    // An application that needs no store must not depend on one.
    let stores = named_stores(api).await.unwrap_or_else(|error| {
        eprintln!(
            "naru: warning: cannot tell whether {name} takes over older keys: {}",
            output::sentence(&error)
        );
        Vec::new()
    });
    if stores.is_empty() || find(api, &api.application.data_name()).await?.is_some() {
        return Ok(());
    }
    let record = ConfigMap {
        metadata: api.application.metadata(&record_name(api)),
        data: Some([(KEY.to_owned(), stores.join("\n"))].into()),
        ..ConfigMap::default()
    };
    api.delete_all(|map: &ConfigMap| map.name() == record.name()).await?;
    api.create(&record).await?;
    eprintln!("naru: warning: {name} takes over the keys that are in {} already", stores.join(", "));
    Ok(())
}

/// The application's stores that have keys: those that it has taken over, and its own.
pub async fn partition(api: &ApplicationApi) -> anyhow::Result<(Vec<String>, Vec<String>)> {
    let record = find(api, &record_name(api)).await?;
    let older = record.and_then(|record| record.data?.remove(KEY)).unwrap_or_default();
    Ok(named_stores(api).await?.into_iter().partition(|store| older.lines().any(|line| line == store)))
}

/// The stores `NAME` and `NAME.LABEL` that have keys. No application's name has a dot.
async fn named_stores(api: &ApplicationApi) -> anyhow::Result<Vec<String>> {
    let stores = list_stores(&api.client, &api.application.namespace).await?.stores.into_keys();
    Ok(stores.filter(|store| store.split('.').next() == Some(api.application.name.as_str())).collect())
}

async fn find(api: &ApplicationApi, name: &str) -> anyhow::Result<Option<ConfigMap>> {
    Ok(api.list::<ConfigMap>().await?.into_iter().find(|map| map.name() == name))
}
