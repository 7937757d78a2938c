//! Authorizes node agents by Kubernetes' rules for nodes, which cover only objects that concern the agent's
//! own node.
//!
//! A node can read a Secret, ConfigMap or service account while a pod bound to it refers to that object. This
//! is looked up for each request; there are few, as agents cache what they read. Requests for tokens are
//! allowed here, and the token handler checks the pod that they name. `admission` restricts writes further.
//!
//! Specification: <https://kubernetes.io/docs/reference/access-authn-authz/node/>

use std::sync::{Arc, LazyLock};

use k8s_openapi::api::{
    certificates::v1::PodCertificateRequest,
    core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, PodSpec, SecretReference},
};
use naru_model::{
    Object as _, PodBrief,
    node_volumes::{self, NODE_LABEL, node_label},
    storage::{claim_ref, volume_name},
    version::RUNTIME_UPGRADE_LEASE,
};
use naru_routing::{
    GATEWAY_GROUP, ObjectKey, Objects,
    entrance::{ACME_LABEL, ACME_NAMESPACE},
    floating_address,
};
use naru_store::{Entry, Key, Scope, Snapshot, Store};
use serde::de::DeserializeOwned;

use super::{
    Attributes, User,
    rbac::{Rule, defaults},
};

const CERTIFICATE_REQUESTS: &str = "podcertificaterequests.certificates.k8s.io";

/// The default rules of the ClusterRole `system:node`. The stored ClusterRole is ignored, as it is bound to nobody.
static RULES: LazyLock<Vec<Rule>> = LazyLock::new(|| {
    let roles = defaults().cluster_roles;
    let role = roles.into_iter().find(|role| role.name() == "system:node").expect("it is a default role");
    role.rules.into_iter().flatten().map(Rule::new).collect()
});

/// `None` if the user is not a node. Otherwise whether the rules allow the request, with the reason if not.
pub fn decide(store: Option<&Store>, user: &User, attributes: &Attributes<'_>) -> Option<Result<(), String>> {
    let node = user.node()?;
    let view = || store.map(Store::snapshot).unwrap_or_default();
    let no_relation = no_relation(node);
    Some(match (attributes.group, attributes.resource) {
        ("", "secrets") if lists_acme_certificates(attributes) => Ok(()),
        ("", "secrets" | "configmaps") => {
            let reads = matches!(attributes.verb, "get" | "list" | "watch");
            if !reads || !attributes.subresource.is_empty() {
                Err("can only read resources of this type".into())
            } else if attributes.namespace.is_empty() {
                Err("can only read namespaced object of this type".into())
            } else if attributes.name.is_empty() {
                Err("No Object name found".into())
            } else {
                let view = view();
                let is_needed = is_named_by_a_pod(&view, node, attributes)
                    || if attributes.resource == "secrets" {
                        is_named_by_a_volume(&view, node, attributes)
                            || is_secret_of_a_gateway(&view, attributes)
                    } else {
                        // Every node serves DNS.
                        (attributes.namespace, attributes.name) == ("kube-system", "kube-dns")
                            || has_ca_certs_of_a_gateway(&view, attributes)
                    };
                unless(is_needed, &no_relation)
            }
        }
        ("", "pods") if attributes.subresource.is_empty() => match attributes.verb {
            "get" => unless(is_bound(&view(), node, attributes.namespace, attributes.name), &no_relation),
            "list" | "watch" => {
                let is_own = selects(attributes.field_selector, "spec.nodeName", node)
                    || is_bound(&view(), node, attributes.namespace, attributes.name);
                unless(is_own, "can only list/watch pods with spec.nodeName field selector")
            }
            "create" | "delete" => Ok(()),
            _ => Err(String::new()),
        },
        ("", "persistentvolumes") => decide_volume(&view(), node, attributes),
        ("", "persistentvolumeclaims") if attributes.subresource == "status" => {
            let is_fine = matches!(attributes.verb, "get" | "update" | "patch");
            unless(is_fine && has_claim(&view(), node, attributes), &no_relation)
        }
        // `admission` only lets the node release the claim, so that the scheduler chooses another node.
        ("", "persistentvolumeclaims") if attributes.verb == "patch" => {
            let claim =
                view().get(&Key::new("persistentvolumeclaims", attributes.namespace, attributes.name));
            let claim = claim.and_then(|entry| entry.typed::<PersistentVolumeClaim>().ok());
            unless(claim.is_some_and(|claim| node_volumes::is_wanted_from(node, &claim)), &no_relation)
        }
        ("", "nodes") if attributes.verb != "delete" && attributes.verb != "deletecollection" => {
            let reads = matches!(attributes.verb, "get" | "list" | "watch");
            let is_own = attributes.name == node || attributes.verb == "create";
            unless(
                is_own || !reads,
                &format!("node '{node}' cannot read all nodes, only its own Node object"),
            )
        }
        ("", "serviceaccounts") if attributes.verb == "get" && attributes.subresource.is_empty() => {
            unless(is_named_by_a_pod(&view(), node, attributes), &no_relation)
        }
        ("", "serviceaccounts") => unless(
            attributes.verb == "create" && attributes.subresource == "token" && !attributes.name.is_empty(),
            "can only create tokens for individual service accounts",
        ),
        ("certificates.k8s.io", "podcertificaterequests") if !attributes.subresource.is_empty() => {
            Err("nodes may not access the status subresource of PodCertificateRequests".into())
        }
        ("certificates.k8s.io", "podcertificaterequests") => match attributes.verb {
            "create" => Ok(()),
            "get" => unless(is_own_request(&view(), node, attributes), &no_relation),
            "list" | "watch" => unless(
                selects(attributes.field_selector, "spec.nodeName", node),
                "can only list/watch podcertificaterequests with nodeName field selector",
            ),
            verb => Err(format!("nodes may not {verb} podcertificaterequests")),
        },
        ("coordination.k8s.io", "leases") if attributes.namespace == floating_address::NAMESPACE => unless(
            matches!(attributes.verb, "get" | "list" | "watch" | "patch"),
            "can only read and patch the leases of floating addresses",
        ),
        ("coordination.k8s.io", "leases") => {
            let is_fine = matches!(attributes.verb, "get" | "create" | "update" | "patch" | "delete");
            if attributes.namespace != "kube-node-lease" {
                Err("can only access leases in the \"kube-node-lease\" system namespace".into())
            } else if attributes.verb != "create" && ![node, RUNTIME_UPGRADE_LEASE].contains(&attributes.name)
            {
                Err("can only access node lease with the same name as the requesting node".into())
            } else {
                unless(is_fine, "can only get, create, update, patch, or delete a node lease")
            }
        }
        ("storage.k8s.io", "csinodes") if attributes.verb != "create" && attributes.name != node => {
            Err("can only access CSINode with the same name as the requesting node".into())
        }
        _ => unless(RULES.iter().any(|rule| rule.allows(attributes)), ""),
    })
}

fn unless(is_fine: bool, why: &str) -> Result<(), String> {
    if is_fine { Ok(()) } else { Err(why.to_owned()) }
}

fn no_relation(node: &str) -> String {
    format!("no relationship found between node '{node}' and this object")
}

/// A node may read the PersistentVolumes of its pods, and write those that it provisions.
fn decide_volume(view: &Snapshot, node: &str, attributes: &Attributes<'_>) -> Result<(), String> {
    let volume = volume(view, attributes.name);
    match attributes.verb {
        // Neither the absence of a volume nor the directories of other nodes are secret.
        "get" => {
            let may_read = |volume: &PersistentVolume| {
                node_volumes::provider(volume).is_some()
                    || claim_ref(volume).is_some_and(|claim| is_claimed_by_a_pod(view, node, claim))
            };
            unless(volume.is_none_or(|volume| may_read(&volume)), &no_relation(node))
        }
        "list" | "watch" => unless(
            attributes.label_selector == format!("{NODE_LABEL}={}", node_label(node)),
            "can only list/watch persistentvolumes that it provides, by their label",
        ),
        // `admission` checks the volume.
        "create" => Ok(()),
        "update" | "patch" | "delete" if attributes.subresource.is_empty() => unless(
            volume.is_some_and(|volume| node_volumes::provider(&volume) == Some(node)),
            "can only change and delete persistentvolumes that it provides",
        ),
        _ => Err(String::new()),
    }
}

/// Whether one of the node's pods uses the claim, or the node provides its volume.
fn has_claim(view: &Snapshot, node: &str, attributes: &Attributes<'_>) -> bool {
    let reference = ObjectReference {
        namespace: Some(attributes.namespace.into()),
        name: Some(attributes.name.into()),
        ..ObjectReference::default()
    };
    let provides_volume = || {
        let claim = view.get(&Key::new("persistentvolumeclaims", attributes.namespace, attributes.name))?;
        let claim = claim.typed::<PersistentVolumeClaim>().ok()?;
        Some(node_volumes::provider(&*volume(view, volume_name(&claim)?)?) == Some(node))
    };
    is_claimed_by_a_pod(view, node, &reference) || provides_volume() == Some(true)
}

fn selects(selector: &str, field: &str, value: &str) -> bool {
    let selector = naru_model::selector::FieldSelector::parse(selector).unwrap_or_default();
    selector.required(field) == Some(value)
}

fn is_bound(view: &Snapshot, node: &str, namespace: &str, name: &str) -> bool {
    let entry = view.get(&Key::new("pods", namespace, name)).filter(|_| !name.is_empty());
    entry.is_some_and(|entry| runs_on(&entry, node))
}

fn runs_on(pod: &Entry, node: &str) -> bool {
    pod.brief::<PodBrief>().is_ok_and(|brief| brief.node_name.as_deref() == Some(node))
}

fn is_named_by_a_pod(view: &Snapshot, node: &str, attributes: &Attributes<'_>) -> bool {
    let pods = view.range(&Scope::namespace("pods", attributes.namespace), None);
    // The search saves decoding thousands of pods. JSON escapes no character of a valid name.
    let has_name = |pod: &Entry| str::from_utf8(&pod.json).is_ok_and(|json| json.contains(attributes.name));
    let own = pods.filter(|entry| runs_on(entry, node) && has_name(entry));
    own.filter_map(|entry| entry.typed::<Pod>().ok()).any(|pod| {
        pod.spec.as_ref().is_some_and(|spec| match attributes.resource {
            "secrets" => names_secret(spec, attributes.name),
            "configmaps" => names_config_map(spec, attributes.name),
            _ => spec.service_account_name.as_deref() == Some(attributes.name),
        })
    })
}

/// Whether one of the node's pods uses a CSI volume that needs the Secret on the node.
fn is_named_by_a_volume(view: &Snapshot, node: &str, attributes: &Attributes<'_>) -> bool {
    let names_it = |secret: &SecretReference| {
        secret.name.as_deref() == Some(attributes.name)
            && secret.namespace.as_deref() == Some(attributes.namespace)
    };
    let volumes = view.range(&Scope::all("persistentvolumes"), None);
    volumes.filter_map(|entry| entry.typed::<PersistentVolume>().ok()).any(|volume| {
        let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
        let secrets = csi.into_iter().flat_map(|csi| {
            [&csi.node_stage_secret_ref, &csi.node_publish_secret_ref, &csi.node_expand_secret_ref]
        });
        secrets.flatten().any(names_it)
            && claim_ref(&volume).is_some_and(|claim| is_claimed_by_a_pod(view, node, claim))
    })
}

/// All objects of a kind of the Gateway API.
fn all<T: DeserializeOwned + Send + Sync + 'static>(view: &Snapshot, plural: &str) -> Vec<Arc<T>> {
    let entries = view.range(&Scope::all(&format!("{plural}.{GATEWAY_GROUP}")), None);
    entries.filter_map(|entry| entry.brief().ok()).collect()
}

/// Whether the ConfigMap holds CA certificates with which gateways verify backends or clients.
fn has_ca_certs_of_a_gateway(view: &Snapshot, attributes: &Attributes<'_>) -> bool {
    let objects = Objects {
        gateway_classes: all(view, "gatewayclasses"),
        gateways: all(view, "gateways"),
        reference_grants: all(view, "referencegrants"),
        backend_tls_policies: all(view, "backendtlspolicies"),
        ..Objects::default()
    };
    naru_routing::ca_config_maps(&objects).contains(&ObjectKey::new(attributes.namespace, attributes.name))
}

/// Whether the request is for the certificates that the cluster has ordered, and for no other Secret. A `get` ignores selectors.
fn lists_acme_certificates(attributes: &Attributes<'_>) -> bool {
    matches!(attributes.verb, "list" | "watch")
        && attributes.subresource.is_empty()
        && attributes.name.is_empty()
        && attributes.namespace == ACME_NAMESPACE
        && attributes.label_selector == ACME_LABEL
}

/// The routes of a kind in a namespace.
fn routes<T: DeserializeOwned + Send + Sync + 'static>(
    view: &Snapshot,
    plural: &str,
    namespace: &str,
) -> Vec<Arc<T>> {
    let entries = view.range(&Scope::namespace(&format!("{plural}.{GATEWAY_GROUP}"), namespace), None);
    entries.filter_map(|entry| entry.brief().ok()).collect()
}

/// Whether the Secret has a gateway's certificate, or the passwords of a login. Gateways run on every node.
fn is_secret_of_a_gateway(view: &Snapshot, attributes: &Attributes<'_>) -> bool {
    let objects = Objects {
        gateway_classes: all(view, "gatewayclasses"),
        gateways: all(view, "gateways"),
        listener_sets: all(view, "listenersets"),
        http_routes: routes(view, "httproutes", attributes.namespace),
        grpc_routes: routes(view, "grpcroutes", attributes.namespace),
        reference_grants: all(view, "referencegrants"),
        ingress_classes: view
            .range(&Scope::all("ingressclasses.networking.k8s.io"), None)
            .filter_map(|entry| entry.typed().ok())
            .collect(),
        ingresses: view
            .range(&Scope::namespace("ingresses.networking.k8s.io", attributes.namespace), None)
            .filter_map(|entry| entry.typed().ok())
            .collect(),
        ..Objects::default()
    };
    let secret = ObjectKey::new(attributes.namespace, attributes.name);
    naru_routing::is_certificate(&objects, &secret)
        || naru_routing::password_secrets(&objects).contains(&secret)
}

fn is_claimed_by_a_pod(view: &Snapshot, node: &str, claim: &ObjectReference) -> bool {
    let (namespace, name) = (claim.namespace.as_deref(), claim.name.as_deref().unwrap_or_default());
    let mut pods = view.range(&Scope::namespace("pods", namespace.unwrap_or_default()), None);
    pods.any(|entry| {
        entry
            .brief::<PodBrief>()
            .is_ok_and(|pod| pod.node_name.as_deref() == Some(node) && pod.uses_claim(name))
    })
}

fn volume(view: &Snapshot, name: &str) -> Option<Arc<PersistentVolume>> {
    view.get(&Key::new("persistentvolumes", "", name))?.typed().ok()
}

fn is_own_request(view: &Snapshot, node: &str, attributes: &Attributes<'_>) -> bool {
    let entry = view.get(&Key::new(CERTIFICATE_REQUESTS, attributes.namespace, attributes.name));
    let request = entry.and_then(|entry| entry.typed::<PodCertificateRequest>().ok());
    request.is_some_and(|request| request.spec.node_name == node)
}

fn names_secret(spec: &PodSpec, name: &str) -> bool {
    let is = |other: Option<&str>| other == Some(name);
    spec.image_pull_secrets.iter().flatten().any(|secret| secret.name == name)
        || spec.volumes.iter().flatten().any(|volume| {
            let projected = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
            let disks = [
                volume.iscsi.as_ref().and_then(|iscsi| iscsi.secret_ref.as_ref()).map(|secret| &*secret.name),
                volume
                    .flex_volume
                    .as_ref()
                    .and_then(|flex| flex.secret_ref.as_ref())
                    .map(|secret| &*secret.name),
                volume
                    .cephfs
                    .as_ref()
                    .and_then(|cephfs| cephfs.secret_ref.as_ref())
                    .map(|secret| &*secret.name),
                volume
                    .csi
                    .as_ref()
                    .and_then(|csi| csi.node_publish_secret_ref.as_ref())
                    .map(|secret| &*secret.name),
            ];
            is(volume.secret.as_ref().and_then(|secret| secret.secret_name.as_deref()))
                || projected.filter_map(|source| source.secret.as_ref()).any(|secret| secret.name == name)
                || disks.into_iter().any(is)
        })
        || environments(spec).any(|(from, one)| {
            from.is_some_and(|source| source.secret_ref.as_ref().is_some_and(|secret| secret.name == name))
                || one.is_some_and(|source| {
                    source.secret_key_ref.as_ref().is_some_and(|secret| secret.name == name)
                })
        })
}

fn names_config_map(spec: &PodSpec, name: &str) -> bool {
    spec.volumes.iter().flatten().any(|volume| {
        let projected = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
        volume.config_map.as_ref().is_some_and(|config_map| config_map.name == name)
            || projected
                .filter_map(|source| source.config_map.as_ref())
                .any(|config_map| config_map.name == name)
    }) || environments(spec).any(|(from, one)| {
        from.is_some_and(|source| {
            source.config_map_ref.as_ref().is_some_and(|config_map| config_map.name == name)
        }) || one.is_some_and(|source| {
            source.config_map_key_ref.as_ref().is_some_and(|config_map| config_map.name == name)
        })
    })
}

type Sources<'a> = (
    Option<&'a k8s_openapi::api::core::v1::EnvFromSource>,
    Option<&'a k8s_openapi::api::core::v1::EnvVarSource>,
);

/// The `env` and `envFrom` of all containers, including ephemeral ones.
fn environments(spec: &PodSpec) -> impl Iterator<Item = Sources<'_>> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let containers = containers.map(|container| (container.env_from.as_ref(), container.env.as_ref()));
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    let ephemeral = ephemeral.map(|container| (container.env_from.as_ref(), container.env.as_ref()));
    containers.chain(ephemeral).flat_map(|(from, env)| {
        let from = from.into_iter().flatten().map(|source| (Some(source), None));
        let env = env.into_iter().flatten().filter_map(|variable| variable.value_from.as_ref());
        from.chain(env.map(|source| (None, Some(source))))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    use naru_store::{Change, Draft, Op, Precondition};

    #[test]
    fn a_node_may_list_the_ordered_certificates_and_no_other_secrets() {
        let amber = User::new("system:node:amber", vec!["system:nodes".into()]);
        for (verb, namespace, name, label_selector, expected) in [
            ("list", ACME_NAMESPACE, "", ACME_LABEL, true),
            ("watch", ACME_NAMESPACE, "", ACME_LABEL, true),
            ("list", ACME_NAMESPACE, "", "", false),
            ("list", "shop", "", ACME_LABEL, false),
            ("get", ACME_NAMESPACE, "account", ACME_LABEL, false),
            ("deletecollection", ACME_NAMESPACE, "", ACME_LABEL, false),
        ] {
            let attributes = Attributes {
                verb,
                resource: "secrets",
                namespace,
                name,
                label_selector,
                ..Attributes::default()
            };
            assert_eq!(
                decide(None, &amber, &attributes).expect("a node").is_ok(),
                expected,
                "{verb} {namespace}"
            );
        }
    }

    #[tokio::test]
    async fn a_node_may_read_only_objects_that_its_pods_refer_to() {
        let client = naru_testing::client();
        let namespace = json!({ "metadata": { "name": "shop" } });
        let namespace: k8s_openapi::api::core::v1::Namespace =
            serde_json::from_value(namespace).expect("a namespace");
        client.create(&namespace).await.expect("created");
        let account = json!({ "metadata": { "name": "default", "namespace": "shop" } });
        let account: k8s_openapi::api::core::v1::ServiceAccount =
            serde_json::from_value(account).expect("an account");
        client.create(&account).await.expect("created");
        let template = json!({ "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1" } } } });
        let pod = json!({
            "metadata": { "name": "web", "namespace": "shop" },
            "spec": {
                "nodeName": "amber",
                "imagePullSecrets": [{ "name": "pull" }],
                "containers": [{
                    "name": "web",
                    "image": "web",
                    "envFrom": [{ "configMapRef": { "name": "settings" } }],
                    "env": [{ "name": "A", "valueFrom": { "secretKeyRef": { "name": "key", "key": "a" } } }],
                }],
                "volumes": [
                    { "name": "s", "secret": { "secretName": "mounted" } },
                    { "name": "d", "persistentVolumeClaim": { "claimName": "data" } },
                    { "name": "p", "projected": { "sources": [{ "configMap": { "name": "projected" } }] } },
                    { "name": "e", "ephemeral": { "volumeClaimTemplate": template } },
                ],
            },
        });
        client.create(&serde_json::from_value::<Pod>(pod).expect("a pod")).await.expect("created");
        let volume = json!({
            "metadata": { "name": "disk" },
            "spec": {
                "capacity": { "storage": "1Gi" },
                "accessModes": ["ReadWriteOnce"],
                "claimRef": { "namespace": "shop", "name": "data" },
                "csi": {
                    "driver": "disks.example", "volumeHandle": "1",
                    "nodeStageSecretRef": { "namespace": "storage", "name": "disk-key" },
                    "controllerPublishSecretRef": { "namespace": "storage", "name": "account" },
                },
            },
        });
        let volume = serde_json::from_value::<PersistentVolume>(volume).expect("a volume");
        client.create(&volume).await.expect("created");
        let request = json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest",
            "metadata": { "name": "req", "namespace": "shop" }, "spec": { "nodeName": "amber" },
        });
        let request = Op {
            key: Key::new(CERTIFICATE_REQUESTS, "shop", "req"),
            precondition: Precondition::Any,
            change: Change::Put(Draft::from_value(&request).expect("a draft")),
        };
        client.store().transact(vec![request]).await.expect("stored");
        let volume = |name: &str, node: &str, claim: &str| {
            let is_here = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
            let volume = json!({
                "metadata": { "name": name, "annotations": { "pv.kubernetes.io/provisioned-by": "naru.dev/directory" } },
                "spec": {
                    "claimRef": { "namespace": "shop", "name": claim },
                    "local": { "path": "/data" },
                    "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [is_here] }] } },
                },
            });
            let mut foreign = volume.clone();
            foreign["metadata"]["annotations"] = json!({});
            foreign["metadata"]["name"] = format!("nfs-{claim}").into();
            [volume, foreign]
        };
        let volumes = [volume("local-a", "amber", "data"), volume("local-b", "birch", "other")].concat();
        let put = |volume: serde_json::Value| Op {
            key: Key::new("persistentvolumes", "", volume["metadata"]["name"].as_str().expect("a name")),
            precondition: Precondition::Any,
            change: Change::Put(Draft::from_value(&volume).expect("a draft")),
        };
        client.store().transact(volumes.into_iter().map(put).collect()).await.expect("stored");
        let attributes = json!({ "metadata": { "name": "asked", "namespace": "shop", "annotations": {
            "volume.kubernetes.io/storage-provisioner": "naru.dev/directory",
            "volume.kubernetes.io/selected-node": "amber",
        } } });
        let attributes = Op {
            key: Key::new("persistentvolumeclaims", "shop", "asked"),
            precondition: Precondition::Any,
            change: Change::Put(Draft::from_value(&attributes).expect("a draft")),
        };
        client.store().transact(vec![attributes]).await.expect("stored");
        let amber = User::new("system:node:amber", vec!["system:nodes".into()]);
        let birch = User::new("system:node:birch", vec!["system:nodes".into()]);
        let cases = [
            (&amber, "get secrets shop pull", true),
            (&amber, "get secrets shop key", true),
            (&amber, "get secrets shop mounted", true),
            (&amber, "get secrets storage disk-key", true),
            (&birch, "get secrets storage disk-key", false),
            (&amber, "get secrets storage account", false),
            (&amber, "patch csinodes - amber", true),
            (&amber, "patch csinodes - birch", false),
            (&amber, "get secrets shop other", false),
            (&amber, "list secrets shop -", false),
            (&amber, "update secrets shop key", false),
            (&birch, "get secrets shop key", false),
            (&amber, "get configmaps shop settings", true),
            (&amber, "get configmaps shop projected", true),
            (&amber, "get configmaps else settings", false),
            (&amber, "watch configmaps kube-system kube-dns", true),
            (&amber, "watch secrets kube-system kube-dns", false),
            (&amber, "get pods shop web", true),
            (&birch, "get pods shop web", false),
            (&amber, "list pods - -", false),
            (&amber, "list pods - - spec.nodeName=amber", true),
            (&birch, "watch pods - - spec.nodeName=amber", false),
            (&amber, "update pods shop web", false),
            (&amber, "patch pods/status shop web", true),
            (&amber, "get nodes - amber", true),
            (&amber, "get nodes - birch", false),
            (&amber, "patch nodes - amber", true),
            (&amber, "delete nodes - amber", false),
            (&amber, "create serviceaccounts/token shop default", true),
            (&amber, "get serviceaccounts shop default", true),
            (&amber, "get serviceaccounts shop other", false),
            (&birch, "get serviceaccounts shop default", false),
            (&amber, "list serviceaccounts shop -", false),
            (&amber, "get podcertificaterequests shop req", true),
            (&birch, "get podcertificaterequests shop req", false),
            (&amber, "create podcertificaterequests shop -", true),
            (&amber, "delete podcertificaterequests shop req", false),
            (&amber, "patch podcertificaterequests/status shop req", false),
            (&amber, "watch podcertificaterequests - -", false),
            (&amber, "watch podcertificaterequests - - spec.nodeName=amber", true),
            (&birch, "list clustertrustbundles - -", true),
            (&amber, "update leases kube-node-lease amber", true),
            (&amber, "update leases kube-node-lease birch", false),
            (&amber, "update leases default amber", false),
            (&amber, "patch leases kube-node-lease runtime-upgrade.naru.dev", true),
            (&amber, "patch leases default runtime-upgrade.naru.dev", false),
            (&amber, "patch leases naru-floating-addresses 10.0.0.100", true),
            (&amber, "create leases naru-floating-addresses -", false),
            (&amber, "delete leases naru-floating-addresses 10.0.0.100", false),
            (&amber, "watch services - -", true),
            (&amber, "create events shop -", true),
            (&amber, "create deployments shop -", false),
            (&amber, "get persistentvolumes - nfs-data", true),
            (&amber, "get persistentvolumes - nfs-other", false),
            (&amber, "get persistentvolumes - none", true),
            (&amber, "patch persistentvolumes - local-a", true),
            (&amber, "patch persistentvolumes - local-b", false),
            (&amber, "delete persistentvolumes - nfs-data", false),
            (&birch, "delete persistentvolumes - local-b", true),
            (&birch, "delete persistentvolumes - local-a", false),
            (&amber, "list persistentvolumes - -", false),
            (&amber, "patch persistentvolumeclaims/status shop data", true),
            (&amber, "patch persistentvolumeclaims/status shop web-e", true),
            (&amber, "patch persistentvolumeclaims/status shop other", false),
            (&amber, "patch persistentvolumeclaims shop data", false),
            (&amber, "patch persistentvolumeclaims shop asked", true),
            (&birch, "patch persistentvolumeclaims shop asked", false),
        ];
        for (user, text, expected) in cases {
            let words: Vec<&str> = text.split(' ').map(|word| if word == "-" { "" } else { word }).collect();
            let (resource, subresource) = words[1].split_once('/').unwrap_or((words[1], ""));
            let group = match resource {
                "leases" => "coordination.k8s.io",
                "deployments" => "apps",
                "csinodes" => "storage.k8s.io",
                "podcertificaterequests" | "clustertrustbundles" => "certificates.k8s.io",
                _ => "",
            };
            let attributes = Attributes {
                verb: words[0],
                group,
                resource,
                subresource,
                namespace: words[2],
                name: words[3],
                field_selector: words.get(4).copied().unwrap_or_default(),
                ..Attributes::default()
            };
            let decision = decide(Some(client.store()), user, &attributes).expect("a node");
            assert_eq!(decision.is_ok(), expected, "{} {text}: {decision:?}", user.name);
        }
    }
}
