//! Finds the other workloads that use an application's data. Stores and databases have only names, and no owner references.

use anyhow::Context as _;
use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    batch::v1::{CronJob, Job},
    core::v1::Pod,
};
use kube::api::ListParams;
use naru_application::{Application, names::ApplicationName, task};
use naru_model::Object as _;
use serde_json::Value;

use super::{
    api::{ApplicationApi, Kind},
    retry::retry,
};

const STORES: &str = "key-value-stores";

/// The WebAssembly options of all other workloads in the application's namespace.
pub struct DataUsers(Vec<WorkloadOption>);

struct WorkloadOption {
    /// Such as `Job report`.
    workload: String,
    /// The annotation's name without its prefix, and without a container's suffix.
    name: String,
    value: String,
}

impl DataUsers {
    pub async fn read(api: &ApplicationApi) -> anyhow::Result<Self> {
        let mut users = Self(Vec::new());
        for other in
            list::<Application>(api).await?.iter().filter(|other| other.name() != api.application.name)
        {
            for store in other.spec.version.key_value_stores.values() {
                users.add(other, STORES, store);
            }
        }
        users.add_all::<Deployment>(api, "/spec/template").await?;
        users.add_all::<StatefulSet>(api, "/spec/template").await?;
        users.add_all::<DaemonSet>(api, "/spec/template").await?;
        users.add_all::<Job>(api, "/spec/template").await?;
        users.add_all::<CronJob>(api, "/spec/jobTemplate/spec/template").await?;
        users.add_all::<Pod>(api, "").await?;
        Ok(users)
    }

    /// A workload whose option `name`, such as `sqlite`, gives it the data of `owner`.
    pub fn of_owner(&self, name: &str, owner: &str) -> Option<&str> {
        let found = self.0.iter().find(|option| option.name == name && option.value == owner);
        found.map(|option| option.workload.as_str())
    }

    /// A workload that can open this key-value store.
    pub fn of_store(&self, store: &str) -> Option<&str> {
        let found = self.0.iter().find(|WorkloadOption { name, value, .. }| match name.as_str() {
            "key-value-store" => store == value || store.starts_with(&format!("{value}.")),
            STORES => value.split(',').any(|entry| entry.rsplit('=').next().map(str::trim) == Some(store)),
            _ => false,
        });
        found.map(|option| option.workload.as_str())
    }

    /// `template` is the JSON pointer to the pod.
    async fn add_all<K: Kind>(&mut self, api: &ApplicationApi, template: &str) -> anyhow::Result<()> {
        let pointer = format!("{template}/metadata/annotations");
        for object in list::<K>(api).await? {
            let metadata = object.metadata();
            let is_own = ApplicationName::of(metadata).as_ref() == Some(&api.application)
                || metadata.labels.as_ref().and_then(task::application_in)
                    == Some(api.application.name.as_str());
            if is_own || metadata.deletion_timestamp.is_some() {
                continue;
            }
            let json = serde_json::to_value(&object)?;
            for (key, value) in json.pointer(&pointer).and_then(Value::as_object).into_iter().flatten() {
                let name = key.strip_prefix("wasm.naru.dev/").and_then(|name| name.split('.').next());
                if let Some((name, value)) = name.zip(value.as_str()) {
                    self.add(&object, name, value);
                }
            }
        }
        Ok(())
    }

    fn add<K: Kind>(&mut self, object: &K, name: &str, value: &str) {
        let workload = format!("{} {}", K::KIND, object.name());
        self.0.push(WorkloadOption { workload, name: name.into(), value: value.trim().into() });
    }
}

async fn list<K: Kind>(api: &ApplicationApi) -> anyhow::Result<Vec<K>> {
    let (objects, all) = (api.namespaced::<K>(), ListParams::default());
    let listed = retry(|| objects.list(&all)).await;
    Ok(listed.with_context(|| format!("cannot list the {}", K::URL_PATH_SEGMENT))?.items)
}
