//! Creates the objects that every cluster has from the start: namespaces, roles, and the Services of the API and of DNS.

mod roles;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use k8s_openapi::{
    api::{
        coordination::v1::Lease,
        core::v1::{
            ConfigMap, EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Namespace, Service,
            ServicePort, ServiceSpec,
        },
        discovery::v1::{Endpoint, EndpointConditions, EndpointPort as SlicePort, EndpointSlice},
        networking::v1::{IngressClass, IngressClassSpec, ServiceCIDR, ServiceCIDRSpec, ServiceCIDRStatus},
        scheduling::v1::PriorityClass,
        storage::v1::StorageClass,
    },
    apimachinery::pkg::{
        apis::meta::v1::{Condition, ObjectMeta, Time},
        util::intstr::IntOrString,
    },
    jiff::Timestamp,
};
use naru_apimachinery::{
    ApiClient,
    allocation::{DEFAULT_SERVICE_CIDR, SERVICE_CIDR_FINALIZER, SERVICE_CIDRS},
};
use naru_model::{
    ApiError, ClusterSettings, Object, Patch, flow_control,
    pod::SYSTEM_PRIORITY_CLASSES,
    storage::{DIRECTORY_PROVISIONER, IS_DEFAULT_CLASS},
};
use naru_routing::{INGRESS_CONTROLLER, entrance::Entrance, floating_address};
use naru_store::{Key, Scope, Store};
use serde_json::json;

const INGRESS_CLASSES: &str = "ingressclasses.networking.k8s.io";
/// The interval at which the `kubernetes` Service is checked.
const SERVICE_PERIOD: Duration = Duration::from_secs(10);
/// The interval at which the leader looks for members that its endpoints lack. The store offers no watch of their reachability.
const NEW_MEMBER_PERIOD: Duration = Duration::from_millis(100);

/// The certificate authorities (PEM) that aggregated API servers must trust: `clients` for client
/// certificates, `proxy` for servers that act on behalf of users.
#[derive(Clone, Copy)]
pub(super) struct CaCerts<'a> {
    pub clients: &'a str,
    pub proxy: &'a str,
}

/// Creates missing objects and corrects outdated ones, such as the API's own address. Runs at every start.
pub(super) async fn write(
    client: &ApiClient,
    settings: &ClusterSettings,
    addresses: &[SocketAddr],
    ca_certs: CaCerts<'_>,
) -> Result<(), ApiError> {
    // Create the default classes only in a new cluster, because users may delete them. They come first, so that an
    // interrupted start is recognized by the missing namespace.
    if client.store().snapshot().get(&Key::new("namespaces", "", "kube-system")).is_none() {
        let (storage, ingress) = (local_class(), ingress_class());
        let storage = create_if_absent(client, "storageclasses.storage.k8s.io", &storage);
        tokio::try_join!(storage, create_if_absent(client, INGRESS_CLASSES, &ingress))?;
    }
    for name in ["default", "kube-system", "kube-public", "kube-node-lease"] {
        let namespace = Namespace { metadata: metadata("", name), ..Namespace::default() };
        create_if_absent(client, "namespaces", &namespace).await?;
    }
    create_if_absent(client, SERVICE_CIDRS, &service_cidr(settings)).await?;
    create_all(
        client,
        "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io",
        flow_control::priority_levels(),
    )
    .await?;
    create_all(client, "flowschemas.flowcontrol.apiserver.k8s.io", flow_control::flow_schemas()).await?;
    for (name, value, description) in SYSTEM_PRIORITY_CLASSES {
        let class = PriorityClass {
            metadata: metadata("", name),
            value: Some(value),
            description: Some(description.into()),
            ..PriorityClass::default()
        };
        create_if_absent(client, "priorityclasses.scheduling.k8s.io", &class).await?;
    }
    create_if_absent(client, "services", &kubernetes_service(settings)).await?;
    tokio::join!(update_endpoints(client, addresses), create_dns_service(client, settings)).0?;
    create_or_update(client, "configmaps", &client_ca(ca_certs)).await?;
    roles::reconcile(client).await
}

/// Creates the Lease of a floating address, without a holder.
pub(super) async fn add_floating_address(client: &ApiClient, address: IpAddr) -> Result<(), ApiError> {
    let namespace = Namespace { metadata: metadata("", floating_address::NAMESPACE), ..Namespace::default() };
    create_if_absent(client, "namespaces", &namespace).await?;
    let metadata = metadata(floating_address::NAMESPACE, &floating_address::lease_name(address));
    create_if_absent(client, floating_address::LEASES, &Lease { metadata, spec: None }).await
}

/// Annotates the default IngressClass, from which nodes learn it, too. An empty value removes the annotation.
pub(super) async fn annotate_ingress_class(
    client: &ApiClient,
    values: &[(&str, String)],
) -> Result<(), ApiError> {
    if values.is_empty() {
        return Ok(());
    }
    let class = ingress_class();
    create_if_absent(client, INGRESS_CLASSES, &class).await?;
    let values = values.iter().map(|(key, value)| (*key, (!value.is_empty()).then_some(value)));
    let patch = json!({ "metadata": { "annotations": values.collect::<BTreeMap<_, _>>() } });
    client.patch::<IngressClass>("", class.name(), "", Patch::Merge(patch)).await.map(drop)
}

pub(super) fn entrance(store: &Store) -> Entrance {
    let (snapshot, scope) = (store.snapshot(), Scope::all(INGRESS_CLASSES));
    let classes: Vec<_> = snapshot.range(&scope, None).filter_map(|entry| entry.typed().ok()).collect();
    Entrance::of(&classes)
}

/// The addresses at which clients reach the API: those of all reachable members, and `own`.
pub(super) fn addresses(store: &Store, own: SocketAddr) -> Vec<SocketAddr> {
    let members = store.members().into_iter().filter(|member| member.is_reachable);
    let mut addresses: Vec<SocketAddr> = members.filter_map(|member| member.address.parse().ok()).collect();
    // An object has addresses of one family.
    addresses.retain(|address| address.is_ipv4() == own.is_ipv4() && address.port() == own.port());
    addresses.push(own);
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Restores the API's own Service, its endpoints and its address range when they are deleted, as by `kubectl delete all
/// --all`, and limits the endpoints to reachable members. Never returns.
pub(super) async fn keep_service(client: ApiClient, settings: ClusterSettings, own: SocketAddr) {
    let reachable = || addresses(client.store(), own);
    let mut known = Vec::new();
    loop {
        let addresses = reachable();
        let written = if known == addresses {
            restore_service(&client, &settings, &addresses).await
        } else {
            update_endpoints(&client, &addresses).await
        };
        match written {
            Ok(()) => known.clone_from(&addresses),
            Err(error) => tracing::warn!(%error, "cannot restore the API's own Service"),
        }
        next_check(&addresses, reachable, client.store().has_others()).await;
    }
}

/// Waits for [`SERVICE_PERIOD`], or until a member that is not `listed` responds. Nodes learn the servers from the endpoints, so a
/// node is cut off for good if the listed ones leave first.
async fn next_check(
    listed: &[SocketAddr],
    reachable: impl Fn() -> Vec<SocketAddr>,
    has_others: impl Future<Output = ()>,
) {
    let new_member = async {
        has_others.await;
        while reachable().iter().all(|address| listed.contains(address)) {
            tokio::time::sleep(NEW_MEMBER_PERIOD).await;
        }
    };
    let _ = tokio::time::timeout(SERVICE_PERIOD, new_member).await;
}

/// Creates the Service `kube-dns`, at the customary tenth address if that is free. The cluster works without it, so a
/// failure does not stop the start. Unlike the API's Service, it is not restored before the next start: users may replace it.
async fn create_dns_service(client: &ApiClient, settings: &ClusterSettings) {
    let customary = dns_service(Some(settings.service_cidr.nth(10).to_string()));
    let mut created = create_if_absent(client, "services", &customary).await;
    if matches!(created, Err(ApiError::Invalid { .. })) {
        created = create_if_absent(client, "services", &dns_service(None)).await;
    }
    if let Err(error) = created {
        tracing::warn!(%error, "cannot create the Service kube-system/kube-dns; the next start tries again");
    }
}

async fn update_endpoints(client: &ApiClient, addresses: &[SocketAddr]) -> Result<(), ApiError> {
    create_or_update(client, "endpoints", &kubernetes_endpoints(addresses)).await?;
    create_or_update(client, "endpointslices.discovery.k8s.io", &kubernetes_slice(addresses)).await
}

async fn restore_service(
    client: &ApiClient,
    settings: &ClusterSettings,
    addresses: &[SocketAddr],
) -> Result<(), ApiError> {
    create_if_absent(client, SERVICE_CIDRS, &service_cidr(settings)).await?;
    create_if_absent(client, "services", &kubernetes_service(settings)).await?;
    create_if_absent(client, "endpoints", &kubernetes_endpoints(addresses)).await?;
    create_if_absent(client, "endpointslices.discovery.k8s.io", &kubernetes_slice(addresses)).await
}

async fn create_if_absent<T: Object>(client: &ApiClient, resource: &str, object: &T) -> Result<(), ApiError> {
    let key = Key::new(resource, object.namespace(), object.name());
    if client.store().snapshot().get(&key).is_some() {
        return Ok(());
    }
    match client.create(object).await {
        Err(ApiError::AlreadyExists { .. }) => Ok(()),
        other => other.map(|_| ()),
    }
}

/// Creates the objects concurrently, so that one commit can contain them all.
async fn create_all<T: Object>(
    client: &ApiClient,
    resource: &str,
    objects: impl Iterator<Item = T>,
) -> Result<(), ApiError> {
    let writes = objects.map(|object| async move { create_if_absent(client, resource, &object).await });
    futures::future::try_join_all(writes).await.map(|_| ())
}

async fn create_or_update<T: Object>(client: &ApiClient, resource: &str, object: &T) -> Result<(), ApiError> {
    let key = Key::new(resource, object.namespace(), object.name());
    let Some(entry) = client.store().snapshot().get(&key) else {
        return create_if_absent(client, resource, object).await;
    };
    let mut object = object.clone();
    object.metadata_mut().resource_version = Some(entry.revision.0.to_string());
    match client.update(&object).await {
        // Another member has just written the same object.
        Err(ApiError::Conflict { .. }) => Ok(()),
        other => other.map(|_| ()),
    }
}

fn metadata(namespace: &str, name: &str) -> ObjectMeta {
    let namespace = (!namespace.is_empty()).then(|| namespace.to_owned());
    ObjectMeta { name: Some(name.into()), namespace, ..ObjectMeta::default() }
}

/// Metadata for an object in the namespace `default`.
fn labelled(name: &str, labels: &[(&str, &str)]) -> ObjectMeta {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    ObjectMeta { labels: Some(labels), ..metadata("default", name) }
}

/// The default class: directories on the node where the first pod runs.
fn local_class() -> StorageClass {
    let annotations = [(IS_DEFAULT_CLASS[0].to_owned(), "true".to_owned())].into();
    StorageClass {
        metadata: ObjectMeta { annotations: Some(annotations), ..metadata("", "local") },
        provisioner: DIRECTORY_PROVISIONER.into(),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        reclaim_policy: Some("Delete".into()),
        allow_volume_expansion: Some(true),
        ..StorageClass::default()
    }
}

/// The default IngressClass, which the gateways on the nodes serve.
fn ingress_class() -> IngressClass {
    let annotations = [("ingressclass.kubernetes.io/is-default-class".to_owned(), "true".to_owned())].into();
    IngressClass {
        metadata: ObjectMeta { annotations: Some(annotations), ..metadata("", "naru") },
        spec: Some(IngressClassSpec {
            controller: Some(INGRESS_CONTROLLER.into()),
            ..IngressClassSpec::default()
        }),
    }
}

fn service_cidr(settings: &ClusterSettings) -> ServiceCIDR {
    let ready = Condition {
        type_: "Ready".into(),
        status: "True".into(),
        message: "Kubernetes Service CIDR is ready".into(),
        last_transition_time: Time(Timestamp::now()),
        reason: String::new(),
        observed_generation: None,
    };
    // The status that the controller would write, so that it need not do it at the first start.
    let finalizers = Some(vec![SERVICE_CIDR_FINALIZER.into()]);
    ServiceCIDR {
        metadata: ObjectMeta { finalizers, ..metadata("", DEFAULT_SERVICE_CIDR) },
        spec: Some(ServiceCIDRSpec { cidrs: Some(settings.service_cidrs()) }),
        status: Some(ServiceCIDRStatus { conditions: Some(vec![ready]) }),
    }
}

fn kubernetes_service(settings: &ClusterSettings) -> Service {
    let address = settings.kubernetes_service().to_string();
    let port = ServicePort {
        name: Some("https".into()),
        port: 443,
        protocol: Some("TCP".into()),
        target_port: Some(IntOrString::Int(6443)),
        ..ServicePort::default()
    };
    let spec = ServiceSpec {
        type_: Some("ClusterIP".into()),
        cluster_ip: Some(address.clone()),
        cluster_ips: Some(vec![address]),
        ports: Some(vec![port]),
        ..ServiceSpec::default()
    };
    let metadata = labelled("kubernetes", &[("component", "apiserver"), ("provider", "kubernetes")]);
    Service { metadata, spec: Some(spec), ..Service::default() }
}

/// The Service by which charts find the cluster's DNS. It needs no endpoints: each node forwards it to its own server.
fn dns_service(cluster_ip: Option<String>) -> Service {
    let ports = [("dns", "UDP"), ("dns-tcp", "TCP")].map(|(name, protocol)| ServicePort {
        name: Some(name.into()),
        port: 53,
        protocol: Some(protocol.into()),
        ..ServicePort::default()
    });
    let spec = ServiceSpec { cluster_ip, ports: Some(ports.into()), ..ServiceSpec::default() };
    let metadata =
        labelled("kube-dns", &[("k8s-app", "kube-dns"), ("kubernetes.io/cluster-service", "true")]);
    let metadata = ObjectMeta { namespace: Some("kube-system".into()), ..metadata };
    Service { metadata, spec: Some(spec), ..Service::default() }
}

/// The Endpoints of the `kubernetes` Service. `addresses` must be non-empty and share one port.
fn kubernetes_endpoints(addresses: &[SocketAddr]) -> Endpoints {
    let port = i32::from(addresses[0].port());
    let port = EndpointPort { name: Some("https".into()), port, ..EndpointPort::default() };
    let endpoint =
        |address: &SocketAddr| EndpointAddress { ip: address.ip().to_string(), ..EndpointAddress::default() };
    let subset = EndpointSubset {
        addresses: Some(addresses.iter().map(endpoint).collect()),
        ports: Some(vec![port]),
        ..EndpointSubset::default()
    };
    let metadata = labelled("kubernetes", &[("endpointslice.kubernetes.io/skip-mirror", "true")]);
    Endpoints { metadata, subsets: Some(vec![subset]) }
}

/// The EndpointSlice equivalent of [`kubernetes_endpoints`].
fn kubernetes_slice(addresses: &[SocketAddr]) -> EndpointSlice {
    let port = SlicePort {
        name: Some("https".into()),
        port: Some(addresses[0].port().into()),
        protocol: Some("TCP".into()),
        ..SlicePort::default()
    };
    let endpoint = |address: &SocketAddr| Endpoint {
        addresses: vec![address.ip().to_string()],
        conditions: Some(EndpointConditions { ready: Some(true), ..EndpointConditions::default() }),
        ..Endpoint::default()
    };
    EndpointSlice {
        metadata: labelled("kubernetes", &[("kubernetes.io/service-name", "kubernetes")]),
        address_type: if addresses[0].is_ipv4() { "IPv4" } else { "IPv6" }.into(),
        endpoints: Some(addresses.iter().map(endpoint).collect()),
        ports: Some(vec![port]),
    }
}

/// The ConfigMap in which aggregated API servers, and node agents on other hosts, find the CA of client certificates.
fn client_ca(ca_certs: CaCerts<'_>) -> ConfigMap {
    let data = [
        ("client-ca-file", ca_certs.clients),
        ("requestheader-allowed-names", r#"["front-proxy-client"]"#),
        ("requestheader-client-ca-file", ca_certs.proxy),
        ("requestheader-extra-headers-prefix", r#"["X-Remote-Extra-"]"#),
        ("requestheader-group-headers", r#"["X-Remote-Group"]"#),
        ("requestheader-uid-headers", r#"["X-Remote-Uid"]"#),
        ("requestheader-username-headers", r#"["X-Remote-User"]"#),
    ];
    let data = data.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    ConfigMap {
        metadata: metadata("kube-system", "extension-apiserver-authentication"),
        data: Some(data),
        ..ConfigMap::default()
    }
}

#[cfg(test)]
mod tests {
    use naru_routing::entrance::{ACME_EMAIL, DOMAIN};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_new_member_is_listed_at_once_and_a_silent_one_stays_until_the_next_check() {
        let [first, second, third] = [1, 2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 6443)));
        let (listed, changes_after) = ([first, second], Duration::from_secs(2));
        for (later, expected) in [(vec![first, third], changes_after), (vec![first], SERVICE_PERIOD)] {
            let began = tokio::time::Instant::now();
            let reachable = || if began.elapsed() < changes_after { listed.to_vec() } else { later.clone() };
            next_check(&listed, reachable, async {}).await;
            assert_eq!(began.elapsed().as_secs(), expected.as_secs());
        }
    }

    #[tokio::test]
    async fn settings_of_the_entrance_stay_until_they_are_emptied() {
        let client = naru_testing::client();
        let annotate = async |values: &[(&str, String)]| {
            annotate_ingress_class(&client, values).await.expect("it is written");
            let entrance = entrance(client.store());
            (entrance.domain, entrance.acme_email)
        };
        let (domain, email) = ("apps.example.com".to_owned(), "ops@example.com".to_owned());
        annotate(&[(DOMAIN, domain.clone())]).await;
        assert_eq!(annotate(&[(ACME_EMAIL, email.clone())]).await, (Some(domain), Some(email.clone())));
        assert_eq!(annotate(&[(DOMAIN, String::new())]).await, (None, Some(email)));
    }

    #[tokio::test]
    async fn the_default_storage_class_is_created_once() {
        let (client, settings) = (naru_testing::client(), ClusterSettings::default());
        let address = SocketAddr::from(([127, 0, 0, 1], 6443));
        let start = async || {
            let ca_certs = CaCerts { clients: "", proxy: "" };
            write(&client, &settings, &[address], ca_certs).await.expect("the first objects");
            client.store().snapshot().holds("storageclasses.storage.k8s.io")
        };
        assert!(start().await);
        client.delete::<StorageClass>("", "local", Default::default()).await.expect("it was there");
        assert!(!start().await, "a deleted class stays away");
    }

    #[tokio::test]
    async fn the_dns_service_gets_another_address_if_the_customary_one_is_taken() {
        let (client, settings) = (naru_testing::client(), ClusterSettings::default());
        let start = async || {
            let (address, ca_certs) =
                (SocketAddr::from(([127, 0, 0, 1], 6443)), CaCerts { clients: "", proxy: "" });
            write(&client, &settings, &[address], ca_certs).await.expect("the first objects");
            let entry = client.store().snapshot().get(&Key::new("services", "kube-system", "kube-dns"));
            entry.unwrap().typed::<Service>().unwrap().spec.clone().unwrap().cluster_ip.unwrap()
        };
        let customary = start().await;
        assert_eq!(customary, settings.service_cidr.nth(10).to_string());
        client.delete::<Service>("kube-system", "kube-dns", Default::default()).await.expect("it was there");
        let other =
            Service { metadata: metadata("default", "other"), ..dns_service(Some(customary.clone())) };
        client.create(&other).await.expect("the address is free");
        assert_ne!(start().await, customary);
    }

    #[tokio::test]
    async fn the_deleted_kubernetes_service_is_restored() {
        let (client, settings) = (naru_testing::client(), ClusterSettings::default());
        let address = SocketAddr::from(([127, 0, 0, 1], 6443));
        let ca_certs = CaCerts { clients: "", proxy: "" };
        write(&client, &settings, &[address], ca_certs).await.expect("the first objects");
        let free = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
        client
            .patch::<ServiceCIDR>("", DEFAULT_SERVICE_CIDR, "", free)
            .await
            .expect("its controller lets it go");
        let own = [("services", "default"), ("endpoints", "default"), (SERVICE_CIDRS, "")]
            .map(|(resource, namespace)| Key::new(resource, namespace, "kubernetes"));
        for key in &own {
            let deleted =
                client.delete_resource(key.resource(), key.namespace(), key.name(), Default::default());
            deleted.await.expect("it was there");
        }
        restore_service(&client, &settings, &[address]).await.expect("it can be made");
        assert!(own.iter().all(|key| client.store().snapshot().get(key).is_some()));
    }
}
