//! Reads the applications of one namespace or of all, with their objects and traffic.

use std::collections::BTreeMap;

use anyhow::Context as _;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::{Api, Client, api::ListParams};
use naru_application::names::MANAGED;
use naru_health::NamespaceObjects;

use crate::application::api::{Kind, workloads};

/// Sorts listed objects into their namespaces.
struct NamespaceReader<'a> {
    client: &'a Client,
    namespace: Option<&'a str>,
    found: BTreeMap<String, NamespaceObjects>,
}

/// The objects of each namespace, and the nodes that did not report their traffic. Repeats no request, so that the caller can
/// fall back on stale reads at once.
pub async fn read(
    client: &Client,
    namespace: Option<&str>,
    params: ListParams,
) -> anyhow::Result<(BTreeMap<String, NamespaceObjects>, Vec<String>)> {
    let mut reader = NamespaceReader { client, namespace, found: BTreeMap::new() };
    reader.list(&params, |objects, one| objects.applications.push(one)).await?;
    reader.list(&params, |objects, one| objects.queues.push(one)).await?;
    // The state does not depend on events, which a user may lack the right to read.
    let _ =
        reader.list(&params.clone().fields("type=Warning"), |objects, one| objects.warnings.push(one)).await;
    let params = &params.labels(MANAGED);
    reader.list(params, |objects, one| objects.claims.push(one)).await?;
    reader.list(params, |objects, one: ConfigMap| objects.config_maps.push(one.metadata)).await?;
    let telemetry = workloads(client, namespace).await?;
    reader.list(params, |objects, one| objects.deployments.push(one)).await?;
    reader.list(params, |objects, one| objects.pods.push(one)).await?;
    for traffic in telemetry.items {
        reader
            .found
            .entry(traffic.metadata.namespace.clone().unwrap_or_default())
            .or_default()
            .telemetry
            .items
            .push(traffic);
    }
    for objects in reader.found.values_mut() {
        objects.telemetry.unreachable_nodes.clone_from(&telemetry.unreachable_nodes);
        objects.read_at = jiff::Timestamp::now();
    }
    Ok((reader.found, telemetry.unreachable_nodes))
}

impl NamespaceReader<'_> {
    async fn list<K: Kind>(
        &mut self,
        params: &ListParams,
        add: fn(&mut NamespaceObjects, K),
    ) -> anyhow::Result<()> {
        let (api, scope) = match self.namespace {
            Some(name) => (Api::<K>::namespaced(self.client.clone(), name), format!("the namespace {name}")),
            None => (Api::all(self.client.clone()), "all namespaces".into()),
        };
        let list = api
            .list(params)
            .await
            .with_context(|| format!("cannot list the {} of {scope}", K::URL_PATH_SEGMENT))?;
        for object in list {
            add(self.found.entry(object.namespace().into()).or_default(), object);
        }
        Ok(())
    }
}
