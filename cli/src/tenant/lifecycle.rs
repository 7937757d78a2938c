//! `naru tenant suspend`, `resume` and `delete`. The cluster does the work; the commands wait until the nodes confirm it.
//! Each returns its outcome as a sentence.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, bail, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::{
    Api, Client, ResourceExt as _,
    api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions},
};
use naru_model::{pod, tenant, version::is_stock_kubelet};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    output,
    retry::{ATTEMPT_TIMEOUT, BACKOFF, retry, status_code},
};

/// The time for nodes that respond to stop a tenant, and for the cluster to delete its objects.
const TIMEOUT: Duration = Duration::from_mins(1);
/// A node whose queries fail for this long counts as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
const CONCURRENT_NODES: usize = 64;

/// Why a tenant may still be active on a node.
#[derive(Debug, thiserror::Error)]
enum UnconfirmedStop {
    #[error("it does not respond")]
    NoResponse,
    #[error("{0}")]
    QueryFailed(String),
    #[error("it has not stopped {}", .0.join(", "))]
    Remaining(Vec<String>),
}

pub async fn suspend(client: &Client, name: &str) -> anyhow::Result<String> {
    set_suspended(client, &find(client, name).await?, true).await?;
    confirm_stop(client, name)
        .await
        .with_context(|| format!("the tenant {name} is only partly suspended"))?;
    Ok(format!(
        "the tenant {name} is suspended, and keeps its data; `naru tenant resume {name}` starts it again"
    ))
}

pub async fn resume(client: &Client, name: &str) -> anyhow::Result<String> {
    let namespace = find(client, name).await?;
    ensure!(namespace.metadata.deletion_timestamp.is_none(), "the tenant {name} is being deleted");
    if !tenant::is_suspended(namespace.labels()) {
        return Ok(format!("the tenant {name} is not suspended"));
    }
    set_suspended(client, &namespace, false).await?;
    Ok(format!("the tenant {name} is resumed; `naru status -n {name}` shows when its applications are ready"))
}

pub async fn delete(client: &Client, name: &str, is_confirmed: bool) -> anyhow::Result<String> {
    let namespace = find(client, name).await?;
    if !is_confirmed {
        output::confirm_deletion(&format!("the tenant {name} with all its applications and data"))?;
    }
    set_suspended(client, &namespace, true).await?;
    // The namespace stays until then, so that the command can be repeated.
    confirm_stop(client, name).await.with_context(|| format!("the tenant {name} is not deleted yet"))?;

    let api = Api::<Namespace>::all(client.clone());
    let params =
        DeleteParams::default().preconditions(Preconditions { uid: namespace.uid(), resource_version: None });
    // An earlier attempt or command may have begun the deletion.
    if let Err(error) = retry(|| api.delete(name, &params)).await
        && !matches!(status_code(&error), Some(404 | 409))
    {
        return Err(error.context(format!("the tenant {name} is suspended, but cannot be deleted")));
    }
    let deadline = Instant::now() + TIMEOUT;
    while retry(|| api.get_opt(name)).await?.is_some_and(|found| found.uid() == namespace.uid()) {
        ensure!(
            Instant::now() < deadline,
            "the tenant {name} has stopped, but is still being deleted: `kubectl describe namespace {name}` shows what is left"
        );
        sleep(BACKOFF.max).await;
    }
    Ok(format!("deleted the tenant {name}"))
}

/// The suspended tenants, among one namespace or all, as far as the user may know. A tenant's own users learn it from the
/// API's refusals.
pub async fn suspended(client: &Client, namespace: Option<&str>) -> Vec<String> {
    let api = Api::<Namespace>::all(client.clone());
    let read = async {
        match namespace {
            Some(name) => api.get(name).await.map(|found| vec![found]),
            None => api.list(&ListParams::default().labels(tenant::SUSPENDED)).await.map(|list| list.items),
        }
    };
    let Ok(Ok(found)) = timeout(ATTEMPT_TIMEOUT, read).await else { return Vec::new() };
    found.iter().filter(|found| tenant::is_suspended(found.labels())).map(Namespace::name_any).collect()
}

pub fn suspension_notice(name: &str) -> String {
    format!("the tenant {name} is suspended, so no pod starts until `naru tenant resume {name}`")
}

pub(super) async fn find(client: &Client, name: &str) -> anyhow::Result<Namespace> {
    let api = Api::<Namespace>::all(client.clone());
    let found =
        retry(|| api.get_opt(name)).await.with_context(|| format!("cannot read the namespace {name}"))?;
    found
        .filter(|namespace| tenant::is_tenant(namespace.labels()))
        .with_context(|| format!("there is no tenant {name}: `naru tenant ls` lists them"))
}

async fn set_suspended(client: &Client, namespace: &Namespace, is_suspended: bool) -> anyhow::Result<()> {
    let (api, name) = (Api::<Namespace>::all(client.clone()), namespace.name_any());
    let labels = json!({ tenant::SUSPENDED: is_suspended.then_some("true") });
    let patch = Patch::Merge(json!({ "metadata": { "uid": namespace.uid(), "labels": labels } }));
    let params = PatchParams::default();
    retry(|| api.patch(&name, &params, &patch))
        .await
        .with_context(|| format!("cannot change the tenant {name}"))?;
    Ok(())
}

/// Waits until no node runs or routes anything of the tenant. The error names the nodes that may.
async fn confirm_stop(client: &Client, name: &str) -> anyhow::Result<()> {
    let (deadline, all) = (Instant::now() + TIMEOUT, ListParams::default());
    let (nodes, pods) = (Api::<Node>::all(client.clone()), Api::<Pod>::namespaced(client.clone(), name));
    let nodes = retry(|| nodes.list(&all)).await.context("cannot list the nodes")?.items;
    let agents = nodes.into_iter().filter(|node| !is_stock_kubelet(node));
    let queries = stream::iter(agents).map(|node| async move {
        let node = node.name_any();
        let error = confirm_at_node(client, &node, name, deadline).await.err()?;
        Some((node, error))
    });
    let mut unconfirmed: BTreeMap<_, _> =
        queries.buffer_unordered(CONCURRENT_NODES).filter_map(std::future::ready).collect().await;

    // A node may have responded before it knew a pod, and a kubelet confirms only through its pods' statuses.
    loop {
        let listed = retry(|| pods.list(&all)).await.context("cannot list the pods")?.items;
        let is_awaited = |found: &&Pod| {
            !pod::is_terminal(found)
                && pod::node_name(found).is_none_or(|node| !unconfirmed.contains_key(node))
        };
        let Some(awaited) = listed.iter().find(is_awaited) else { break };
        if Instant::now() < deadline {
            sleep(BACKOFF.max).await;
        } else {
            let pod = format!("the pod {}", awaited.name_any());
            let node =
                pod::node_name(awaited).with_context(|| format!("the cluster has not deleted {pod}"))?;
            unconfirmed.insert(node.to_owned(), UnconfirmedStop::Remaining(vec![pod]));
        }
    }
    if unconfirmed.is_empty() {
        return Ok(());
    }
    let nodes: Vec<_> = unconfirmed.iter().map(|(node, error)| format!("{node} ({error})")).collect();
    bail!(
        "it may still run or serve on {}. A node stops it when it reconnects; repeat the command then, or after `naru host rm`",
        output::printable(&nodes.join(", "), &[])
    )
}

async fn confirm_at_node(
    client: &Client,
    node: &str,
    name: &str,
    deadline: Instant,
) -> Result<(), UnconfirmedStop> {
    let mut responded_at = Instant::now();
    loop {
        let request = http::Request::get(format!("/api/v1/nodes/{node}/proxy/suspension/{name}"));
        let request = request.body(Vec::new()).expect("the names of objects are valid in a path");
        let error = match timeout(ATTEMPT_TIMEOUT, client.request::<Vec<String>>(request)).await {
            Ok(Ok(remaining)) if remaining.is_empty() => return Ok(()),
            Ok(Ok(remaining)) => {
                responded_at = Instant::now();
                UnconfirmedStop::Remaining(remaining)
            }
            Ok(Err(kube::Error::Api(status))) => UnconfirmedStop::QueryFailed(status.message.clone()),
            Ok(Err(error)) => UnconfirmedStop::QueryFailed(error.to_string()),
            Err(_) => UnconfirmedStop::NoResponse,
        };
        if Instant::now() >= deadline.min(responded_at + UNREACHABLE_AFTER) {
            return Err(error);
        }
        sleep(BACKOFF.max).await;
    }
}
