//! Reads the applications of a namespace, with their objects and traffic.

use anyhow::Context as _;
use http::Request;
use k8s_openapi::{
    api::{
        apps::v1::Deployment,
        core::v1::{ConfigMap, Event, PersistentVolumeClaim, Pod},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use kube::{Api, Client, api::ListParams};
use naru_application::{Application, names::MANAGED};
use naru_model::telemetry::{GROUP, VERSION};

use super::traffic::WorkloadList;
use crate::application::api::Kind;

/// The objects of all applications in a namespace.
#[derive(Default)]
pub struct NamespaceObjects {
    pub applications: Vec<Application>,
    pub deployments: Vec<Deployment>,
    pub pods: Vec<Pod>,
    pub claims: Vec<PersistentVolumeClaim>,
    pub config_maps: Vec<ObjectMeta>,
    pub telemetry: WorkloadList,
    /// The warning events of all pods, and the time at which they were read.
    pub warnings: Vec<Event>,
    pub read_at: jiff::Timestamp,
}

impl NamespaceObjects {
    /// Repeats no request, so that the caller can fall back on stale reads at once.
    pub async fn read(client: &Client, namespace: &str, params: ListParams) -> anyhow::Result<Self> {
        let applications = list(client, namespace, &params).await?;
        // The state does not depend on events, which a user may lack the right to read.
        let warnings =
            list(client, namespace, &params.clone().fields("type=Warning")).await.unwrap_or_default();
        let params = &params.labels(MANAGED);
        let claims = list::<PersistentVolumeClaim>(client, namespace, params).await?;
        let config_maps = list::<ConfigMap>(client, namespace, params).await?;
        let url = format!("/apis/{GROUP}/{VERSION}/namespaces/{namespace}/workloads");
        let telemetry = client.request(Request::get(url).body(Vec::new())?).await;
        Ok(Self {
            applications,
            warnings,
            read_at: jiff::Timestamp::now(),
            deployments: list(client, namespace, params).await?,
            pods: list(client, namespace, params).await?,
            claims,
            config_maps: config_maps.into_iter().map(|map| map.metadata).collect(),
            telemetry: telemetry.context("cannot read the traffic of the applications")?,
        })
    }
}

async fn list<K: Kind>(client: &Client, namespace: &str, params: &ListParams) -> anyhow::Result<Vec<K>> {
    let list = Api::<K>::namespaced(client.clone(), namespace).list(params).await;
    Ok(list
        .with_context(|| format!("cannot list the {} of the namespace {namespace}", K::URL_PATH_SEGMENT))?
        .items)
}
