//! `naru tenant create`: a confined namespace, as docs/concepts/tenants.md describes.
//!
//! The command can be repeated: it creates the objects that are missing, and changes only what its flags name.

use std::{collections::BTreeSet, fmt::Debug, time::Duration};

use anyhow::{Context as _, bail, ensure};
use k8s_openapi::api::core::v1::{LimitRange, Namespace, ResourceQuota};
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams, PostParams},
    runtime::wait::await_condition,
};
use naru_apimachinery::quota::{DATA_BYTES, KEY_VALUE_BYTES, OBJECT_BYTES};
use naru_model::{quantity::Quantity, tenant};
use naru_routing::{entrance::DOMAINS, granted_domains};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

use super::capacity;
use crate::{args::TenantCreateArgs, output};

/// The name of the quota and the LimitRange.
const NAME: &str = "tenant";
/// The time that the cluster gets to count a new quota's usage.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(30);
/// The CPU limits of a tenant's pods may add up to this many times its `--cpu`, because most pods are idle.
const CPU_OVERCOMMIT: i64 = 8;
/// The finished pods that a tenant may keep beside its `--pods`.
const FINISHED_PODS: u64 = 200;
/// How often the Namespace is written while other clients change it, too.
const WRITE_ATTEMPTS: usize = 20;

/// Returns the outcome as a sentence.
pub async fn run(client: &kube::Client, args: &TenantCreateArgs) -> anyhow::Result<String> {
    let (namespace, params) = (&args.namespace, PatchParams::default());
    // First, so that nothing is created or changed if a domain is refused.
    let found = write_namespace(&Api::all(client.clone()), args).await?;
    create_if_missing(&Api::<LimitRange>::namespaced(client.clone(), namespace), default_limits()).await?;

    let quotas = Api::<ResourceQuota>::namespaced(client.clone(), namespace);
    create_if_missing(&quotas, quota(sizes(args))).await?;
    let resized = Patch::Merge(json!({ "spec": { "hard": sizes(args) } }));
    quotas.patch(NAME, &params, &resized).await.context("cannot change the quota")?;
    let is_counted = |quota: Option<&ResourceQuota>| {
        let parts = quota.and_then(|quota| quota.spec.as_ref().zip(quota.status.as_ref()));
        parts.is_some_and(|(spec, status)| status.used.is_some() && status.hard == spec.hard)
    };
    let counted = tokio::time::timeout(QUOTA_TIMEOUT, await_condition(quotas, NAME, is_counted)).await;
    counted.context("the quota is not in effect yet: repeat the command")??;

    let warnings = capacity::warnings(client, namespace)
        .await
        .context("cannot compare the quotas with the cluster's capacity");
    for warning in warnings.unwrap_or_else(|error| vec![output::sentence(&error)]) {
        eprintln!("naru: warning: {warning}");
    }
    if tenant::is_suspended(found.labels()) {
        return Ok(format!(
            "the tenant {namespace} has its settings, but is suspended until `naru tenant resume {namespace}`"
        ));
    }
    Ok(format!(
        "the tenant {namespace} is ready; `naru access grant WHO -n {namespace}` prints a kubeconfig for it"
    ))
}

/// Creates an object, unless one of its name exists. Returns the stored one.
pub async fn create_if_missing<K>(api: &Api<K>, manifest: Value) -> anyhow::Result<K>
where
    K: k8s_openapi::Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    let name = manifest["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let stored = match api.create(&PostParams::default(), &serde_json::from_value(manifest)?).await {
        Err(kube::Error::Api(status)) if status.code == 409 => api.get(&name).await,
        created => created,
    };
    stored.with_context(|| format!("cannot create the {} {name}", K::KIND))
}

/// Creates the tenant's Namespace, or gives it the settings of the flags, in one write.
async fn write_namespace(api: &Api<Namespace>, args: &TenantCreateArgs) -> anyhow::Result<Namespace> {
    let name = &args.namespace;
    let mut found = create_if_missing(api, namespace_manifest(args, None)).await?;
    for _ in 0..WRITE_ATTEMPTS {
        ensure!(
            tenant::is_tenant(found.labels()),
            "the namespace {name} exists, and is no tenant's: choose another name"
        );
        ensure!(
            found.metadata.deletion_timestamp.is_none(),
            "the tenant {name} is being deleted: wait until it is gone"
        );
        let mut patch = namespace_manifest(args, Some(&found));
        // The domains are one annotation, so a concurrent grant would be overwritten.
        if !args.domain.is_empty() {
            patch["metadata"]["resourceVersion"] = json!(found.resource_version());
        }
        match api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {
                found = api.get(name).await.with_context(|| format!("cannot read the namespace {name}"))?;
            }
            patched => return patched.with_context(|| format!("cannot change the namespace {name}")),
        }
    }
    bail!("other clients keep changing the namespace {name}: repeat the command")
}

/// The settings of the flags. The domains include those of the `stored` Namespace.
fn namespace_manifest(args: &TenantCreateArgs, stored: Option<&Namespace>) -> Value {
    let mut metadata = json!({ "name": args.namespace, "labels": { tenant::LABEL: "true" } });
    if let Some(is_allowed) = args.allow_linux {
        metadata["labels"][tenant::ALLOW_LINUX] = is_allowed.to_string().into();
    }
    if let Some(selector) = &args.node_selector {
        metadata["annotations"][tenant::NODE_SELECTOR] = json!(selector);
    }
    if !args.domain.is_empty() {
        let granted = stored.into_iter().flat_map(granted_domains);
        let domains: BTreeSet<_> = granted.chain(args.domain.iter().cloned()).collect();
        metadata["annotations"][DOMAINS] = Vec::from_iter(domains).join(",").into();
    }
    json!({ "metadata": metadata })
}

/// The entries of the quota that flags set.
fn sizes(args: &TenantCreateArgs) -> Map<String, Value> {
    let bytes = |size: Option<u64>| size.map(|size| Quantity::from_bytes(size as i64).to_string());
    let cpu =
        |factor: i64| args.cpu.map(|milli| Quantity::from_milli(milli.saturating_mul(factor)).to_string());
    let entries = [
        ("pods", args.pods.map(|pods| pods.to_string())),
        ("count/pods", args.pods.map(|pods| (u64::from(pods) + FINISHED_PODS).to_string())),
        ("requests.cpu", cpu(1)),
        ("limits.cpu", cpu(CPU_OVERCOMMIT)),
        ("limits.memory", bytes(args.memory)),
        ("requests.memory", bytes(args.memory)),
        ("limits.ephemeral-storage", bytes(args.ephemeral_storage)),
        ("requests.storage", bytes(args.storage)),
        (DATA_BYTES, bytes(args.data)),
        (KEY_VALUE_BYTES, bytes(args.key_value)),
        (OBJECT_BYTES, bytes(args.objects)),
    ];
    entries.into_iter().filter_map(|(resource, size)| Some((resource.to_owned(), size?.into()))).collect()
}

/// The quota demands limits, and `naru deploy` must work without flags.
fn default_limits() -> Value {
    let limits = json!({
        "type": "Container",
        "default": { "cpu": "500m", "memory": "256Mi", "ephemeral-storage": "512Mi" },
        "defaultRequest": { "cpu": "10m", "memory": "1Mi", "ephemeral-storage": "1Mi" },
    });
    json!({ "metadata": { "name": NAME }, "spec": { "limits": [limits] } })
}

/// Even small objects make work for controllers and nodes, so each kind that the role `edit` can create has a count, apart from events.
fn quota(sizes: Map<String, Value>) -> Value {
    let mut hard = json!({
        "pods": "32",
        "requests.cpu": "2", "limits.cpu": "16",
        "requests.memory": "8Gi", "limits.memory": "8Gi",
        "limits.ephemeral-storage": "16Gi",
        "requests.storage": "10Gi",
        DATA_BYTES: "2Gi",
        KEY_VALUE_BYTES: "64Mi",
        OBJECT_BYTES: Quantity::from_bytes(tenant::DEFAULT_OBJECT_BYTES as i64).to_string(),
        "services.loadbalancers": "0", "services.nodeports": "0",
        "count/pods": (32 + FINISHED_PODS).to_string(),
        "count/replicasets.apps": "400",
    });
    let counted = [
        "applications.naru.dev",
        "backendtlspolicies.gateway.networking.k8s.io",
        "configmaps",
        "cronjobs.batch",
        "daemonsets.apps",
        "deployments.apps",
        "grpcroutes.gateway.networking.k8s.io",
        "horizontalpodautoscalers.autoscaling",
        "httproutes.gateway.networking.k8s.io",
        "ingresses.networking.k8s.io",
        "jobs.batch",
        "leases.coordination.k8s.io",
        "listenersets.gateway.networking.k8s.io",
        "networkpolicies.networking.k8s.io",
        "persistentvolumeclaims",
        "poddisruptionbudgets.policy",
        "queues.naru.dev",
        "referencegrants.gateway.networking.k8s.io",
        "replicationcontrollers",
        "resourceclaims.resource.k8s.io",
        "resourceclaimtemplates.resource.k8s.io",
        "secrets",
        "serviceaccounts",
        "services",
        "statefulsets.apps",
        "tcproutes.gateway.networking.k8s.io",
        "tlsroutes.gateway.networking.k8s.io",
        "udproutes.gateway.networking.k8s.io",
    ];
    for resource in counted {
        hard[format!("count/{resource}")] = "100".into();
    }
    for (resource, size) in sizes {
        hard[resource] = size;
    }
    json!({ "metadata": { "name": NAME }, "spec": { "hard": hard } })
}
