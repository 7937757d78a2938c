//! `naru tenant create`: a confined namespace, as docs/concepts/tenants.md describes.
//!
//! The command can be repeated: it creates the objects that are missing, and leaves those that an administrator has edited.

use std::{fmt::Debug, time::Duration};

use anyhow::{Context as _, ensure};
use k8s_openapi::api::{
    core::v1::{LimitRange, Namespace, ResourceQuota, Service},
    networking::v1::NetworkPolicy,
};
use kube::{Api, api::PostParams, runtime::wait::await_condition};
use naru_model::{
    loopback::{self, Block},
    pod::PROCESS_ISOLATION,
};
use naru_routing::entrance::TENANT;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::output;

/// The name of the quota, the LimitRange and the NetworkPolicy.
const NAME: &str = "tenant";
/// The time that the cluster gets to count a new quota's usage. Until then, the quota refuses what it covers.
const QUOTA_TIMEOUT: Duration = Duration::from_secs(30);
/// Private, shared, loopback and link-local ranges (RFC 6890). They include all addresses of pods and Services.
const PRIVATE_IPV4: [&str; 6] =
    ["10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16"];

pub async fn run(client: kube::Client, namespace: String) -> anyhow::Result<()> {
    let found =
        create_if_missing(&Api::<Namespace>::all(client.clone()), namespace_manifest(&namespace)).await?;
    ensure!(
        found.metadata.labels.is_some_and(|labels| labels.get(TENANT).is_some_and(|value| value == "true")),
        "the namespace {namespace} exists, and is no tenant's: choose another name"
    );
    let policies = Api::<NetworkPolicy>::namespaced(client.clone(), &namespace);
    create_if_missing(&policies, egress_policy()).await?;
    create_if_missing(&policies, ingress_policy(address_block(client.clone()).await?)).await?;
    create_if_missing(&Api::<LimitRange>::namespaced(client.clone(), &namespace), default_limits()).await?;
    let quotas = Api::<ResourceQuota>::namespaced(client, &namespace);
    for quota in [quota(), affinity_quota()] {
        let name = create_if_missing(&quotas, quota).await?.metadata.name.unwrap_or_default();
        let is_counted = |quota: Option<&ResourceQuota>| {
            quota.and_then(|quota| quota.status.as_ref()?.used.as_ref()).is_some()
        };
        let counted =
            tokio::time::timeout(QUOTA_TIMEOUT, await_condition(quotas.clone(), &name, is_counted)).await;
        counted.with_context(|| format!("the quota {name} is not in effect yet: repeat the command"))??;
    }
    output::say(format_args!(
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

fn namespace_manifest(name: &str) -> Value {
    let (isolation, process) = PROCESS_ISOLATION;
    let labels =
        json!({ TENANT: "true", isolation: process, "pod-security.kubernetes.io/enforce": "restricted" });
    json!({ "metadata": { "name": name, "labels": labels } })
}

/// Lets the pods connect to each other and to the internet, but not to other namespaces or to the hosts' private networks.
fn egress_policy() -> Value {
    let peers = json!([
        { "podSelector": {} },
        { "ipBlock": { "cidr": "0.0.0.0/0", "except": PRIVATE_IPV4 } },
        { "ipBlock": { "cidr": "2000::/3" } },
    ]);
    json!({
        "metadata": { "name": NAME },
        "spec": { "podSelector": {}, "policyTypes": ["Egress"], "egress": [{ "to": peers }] },
    })
}

/// The cluster's addresses, which include that of the API's Service.
async fn address_block(client: kube::Client) -> anyhow::Result<Block> {
    let service = Api::<Service>::namespaced(client, "default").get("kubernetes").await;
    let spec = service.context("cannot read the Service kubernetes")?.spec;
    spec.and_then(|spec| Block::of(spec.cluster_ip?.parse().ok()?))
        .context("the Service kubernetes has no address of a Naru cluster")
}

/// Refuses the pods of other tenants, even if their own policy fails. The blocks admit nodes, with their gateways, and clients
/// outside the cluster. Policies only add to each other, so this is an object of its own, which the tenant can make stricter.
fn ingress_policy(block: Block) -> Value {
    let pool = block.pod_pool();
    let ipv4 = pool.map(|range| range.to_string());
    let ipv6: Vec<_> =
        pool.into_iter().filter_map(loopback::ipv6_range).map(|range| range.to_string()).collect();
    // In a rule of their own, these peers are the same for all tenants, and nodes store them once.
    let others = json!([
        { "namespaceSelector": { "matchExpressions": [{ "key": TENANT, "operator": "NotIn", "values": ["true"] }] } },
        { "ipBlock": { "cidr": "0.0.0.0/0", "except": ipv4 } },
        { "ipBlock": { "cidr": "::/0", "except": ipv6 } },
    ]);
    let rules = json!([{ "from": [{ "podSelector": {} }] }, { "from": others }]);
    json!({
        "metadata": { "name": format!("{NAME}-ingress") },
        "spec": { "podSelector": {}, "policyTypes": ["Ingress"], "ingress": rules },
    })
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

/// Every object is in the memory of every member, so each kind that the role `edit` can create has a count, apart from events.
fn quota() -> Value {
    let mut hard = json!({
        "pods": "32",
        "requests.cpu": "2", "limits.cpu": "16",
        "requests.memory": "4Gi", "limits.memory": "8Gi",
        "limits.ephemeral-storage": "16Gi",
        "requests.storage": "10Gi",
        "naru.dev/data-bytes": "2Gi",
        "services.loadbalancers": "0", "services.nodeports": "0",
        "count/pods": "200",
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
    json!({ "metadata": { "name": NAME }, "spec": { "hard": hard } })
}

/// Anti-affinity to other namespaces would keep their pods off nodes.
fn affinity_quota() -> Value {
    let scope = json!({ "scopeName": "CrossNamespacePodAffinity", "operator": "Exists" });
    json!({
        "metadata": { "name": format!("{NAME}-affinity") },
        "spec": { "hard": { "pods": "0" }, "scopeSelector": { "matchExpressions": [scope] } },
    })
}
