//! Services.
//!
//! The allocator chooses addresses and node ports after validation. The code here checks what clients may
//! choose, and what updates keep ([`carry_over`]).

use k8s_openapi::{
    api::core::v1::{ClientIPConfig, Service, ServiceSpec, ServiceStatus, SessionAffinityConfig},
    apimachinery::pkg::util::intstr::IntOrString,
    jiff::Timestamp,
};
use naru_apimachinery::allocation::{Pools, Reservation};
use naru_model::{
    ResourceInfo,
    validation::{FieldErrors, Path, names},
};
use serde_json::Value;

use super::{
    Behavior, Column, Kind, allocation, capabilities::Allocation, kind::Context, podspec::OrEmpty, table,
};
use crate::ApiError;

mod carry_over;
mod validation;
mod warnings;

#[cfg(test)]
mod tests;

pub struct Services;

static RESOURCE: ResourceInfo = ResourceInfo {
    categories: &["all"],
    subresources: &["proxy", "status"],
    ..ResourceInfo::core("Service", "services", "service", &["svc"])
};

const CLIENT_IP_TIMEOUT_SECONDS: i32 = 10_800;
const NONE: &str = "None";

const COLUMNS: &[Column] = &[
    table::NAME,
    table::column(
        "Type",
        "string",
        0,
        "type determines how the Service is exposed. Defaults to ClusterIP. Valid options are ExternalName, ClusterIP, NodePort, and LoadBalancer. \"ClusterIP\" allocates a cluster-internal IP address for load-balancing to endpoints. Endpoints are determined by the selector or if that is not specified, by manual construction of an Endpoints object or EndpointSlice objects. If clusterIP is \"None\", no virtual IP is allocated and the endpoints are published as a set of endpoints rather than a virtual IP. \"NodePort\" builds on ClusterIP and allocates a port on every node which routes to the same endpoints as the clusterIP. \"LoadBalancer\" builds on NodePort and creates an external load-balancer (if supported in the current cloud) which routes to the same endpoints as the clusterIP. \"ExternalName\" aliases this service to the specified externalName. Several other fields do not apply to ExternalName services. More info: https://kubernetes.io/docs/concepts/services-networking/service/#publishing-services-service-types",
    ),
    table::column(
        "Cluster-IP",
        "string",
        0,
        "clusterIP is the IP address of the service and is usually assigned randomly. If an address is specified manually, is in-range (as per system configuration), and is not in use, it will be allocated to the service; otherwise creation of the service will fail. More info: https://kubernetes.io/docs/concepts/services-networking/service/#virtual-ips-and-service-proxies",
    ),
    table::column(
        "External-IP",
        "string",
        0,
        "externalIPs is a list of IP addresses for which nodes in the cluster will also accept traffic for this service.  These IPs are not managed by Kubernetes.  The user is responsible for ensuring that traffic arrives at a node with this IP.  A common example is external load-balancers that are not part of the Kubernetes system.",
    ),
    table::column(
        "Port(s)",
        "string",
        0,
        "The list of ports that are exposed by this service. More info: https://kubernetes.io/docs/concepts/services-networking/service/#virtual-ips-and-service-proxies",
    ),
    table::AGE,
    table::column(
        "Selector",
        "string",
        1,
        "Route service traffic to pods with label keys and values matching this selector. If empty or not present, the service is assumed to have an external process managing its endpoints, which Kubernetes will not modify. Only applies to types ClusterIP, NodePort, and LoadBalancer. Ignored if type is ExternalName. More info: https://kubernetes.io/docs/concepts/services-networking/service/",
    ),
];

impl Kind for Services {
    type Object = Service;

    fn resource(&self) -> &'static ResourceInfo {
        &RESOURCE
    }

    fn behavior(&self) -> Behavior {
        Behavior {
            has_generation: false,
            allows_create_on_update: true,
            returns_deleted_object: true,
            ..Behavior::default()
        }
    }

    fn default(&self, service: &mut Service) {
        default_spec(service.spec.get_or_insert_default());
        let is_balanced = service.spec.as_ref().is_some_and(is_load_balancer);
        let balancer = service.status.as_mut().and_then(|status| status.load_balancer.as_mut());
        for ingress in balancer.into_iter().flat_map(|balancer| balancer.ingress.iter_mut().flatten()) {
            if is_balanced && !ingress.ip.or_empty().is_empty() {
                ingress.ip_mode.get_or_insert_with(|| "VIP".into());
            }
        }
    }

    fn prepare_create(&self, service: &mut Service, _context: &Context<'_>) {
        service.status =
            Some(ServiceStatus { load_balancer: Some(Default::default()), ..Default::default() });
        let spec = service.spec.get_or_insert_default();
        carry_over::one_address_in_both_fields(spec, None);
        default_families(spec);
    }

    fn prepare_update(&self, new: &mut Service, old: &Service, _context: &Context<'_>) {
        new.status.clone_from(&old.status);
        let empty = ServiceSpec::default();
        let old = old.spec.as_ref().unwrap_or(&empty);
        let new = new.spec.get_or_insert_default();
        carry_over::one_address_in_both_fields(new, Some(old));
        carry_over::carry_over(new, old);
        carry_over::drop_what_the_type_lacks(new, old);
        default_families(new);
    }

    fn prepare_status_update(&self, new: &mut Service, old: &Service, _context: &Context<'_>) {
        new.spec.clone_from(&old.spec);
    }

    /// The name must be a single DNS label, because it is a part of the Service's DNS name.
    fn validate_name(&self, name: &str, errors: &mut FieldErrors) {
        errors.problems(&Path::new("metadata").child("name"), name, names::dns1123_label(name));
    }

    fn validate(&self, service: &Service, errors: &mut FieldErrors) {
        validation::validate(service, errors);
    }

    fn validate_update(&self, new: &Service, old: &Service, errors: &mut FieldErrors) {
        validation::validate_update(new, old, errors);
    }

    fn validate_status_update(&self, new: &Service, _old: &Service, errors: &mut FieldErrors) {
        validation::validate_status(new, errors);
    }

    fn warnings(&self, service: &Service, _old: Option<&Service>) -> Vec<String> {
        warnings::warnings(service)
    }

    fn columns(&self) -> &'static [Column] {
        COLUMNS
    }

    fn row(&self, service: &Service, now: Timestamp) -> Vec<Value> {
        let empty = ServiceSpec::default();
        let spec = service.spec.as_ref().unwrap_or(&empty);
        let cluster_ip = spec.cluster_ips.or_empty().first().map_or("", String::as_str);
        vec![
            table::name(&service.metadata),
            spec.type_.or_empty().into(),
            table::or_none(cluster_ip).into(),
            external_addresses(service, spec).into(),
            ports(spec).into(),
            table::age(&service.metadata, now),
            table::labels(spec.selector.as_ref()).into(),
        ]
    }

    fn field_names(&self) -> &'static [&'static str] {
        &["spec.clusterIP", "spec.type"]
    }

    fn field(&self, service: &Service, name: &str) -> String {
        let spec = service.spec.as_ref();
        let value = match name {
            "spec.clusterIP" => spec.and_then(|spec| spec.cluster_ip.as_deref()),
            "spec.type" => spec.and_then(|spec| spec.type_.as_deref()),
            _ => None,
        };
        value.unwrap_or_default().into()
    }

    fn allocation(&self) -> Option<&dyn Allocation<Service>> {
        Some(self)
    }
}

impl Allocation<Service> for Services {
    fn allocate(
        &self,
        new: &mut Service,
        old: Option<&Service>,
        pools: &Pools<'_>,
        errors: &mut FieldErrors,
    ) -> Result<(), ApiError> {
        allocation::allocate(new, old, pools, errors)
    }

    fn reservations(&self, service: &Service) -> Vec<Reservation> {
        allocation::reservations(service)
    }
}

fn is_load_balancer(spec: &ServiceSpec) -> bool {
    spec.type_.as_deref() == Some("LoadBalancer")
}

fn is_headless(spec: &ServiceSpec) -> bool {
    matches!(spec.cluster_ips.or_empty(), [only] if only == NONE) || spec.cluster_ip.as_deref() == Some(NONE)
}

fn has_cluster_ip(spec: &ServiceSpec) -> bool {
    matches!(spec.type_.or_empty(), "" | "ClusterIP" | "NodePort" | "LoadBalancer")
}

fn may_have_node_ports(spec: &ServiceSpec) -> bool {
    matches!(spec.type_.or_empty(), "NodePort" | "LoadBalancer")
}

/// Whether ports without a node port get one.
fn allocates_node_ports(spec: &ServiceSpec) -> bool {
    match spec.type_.or_empty() {
        "NodePort" => true,
        "LoadBalancer" => spec.allocate_load_balancer_node_ports != Some(false),
        _ => false,
    }
}

/// Whether clients outside the cluster can reach the Service, so that `externalTrafficPolicy` matters.
fn is_externally_accessible(spec: &ServiceSpec) -> bool {
    matches!(spec.type_.or_empty(), "LoadBalancer" | "NodePort")
        || (spec.type_.or_empty() == "ClusterIP" && !spec.external_ips.or_empty().is_empty())
}

fn needs_health_check(spec: &ServiceSpec) -> bool {
    is_load_balancer(spec) && spec.external_traffic_policy.as_deref() == Some("Local")
}

fn default_spec(spec: &mut ServiceSpec) {
    if spec.session_affinity.or_empty().is_empty() {
        spec.session_affinity = Some(NONE.into());
    }
    if spec.session_affinity.as_deref() == Some(NONE) {
        spec.session_affinity_config = None;
    }
    if spec.session_affinity.as_deref() == Some("ClientIP") {
        let timeout = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
        if timeout.and_then(|config| config.timeout_seconds).is_none() {
            let client_ip = ClientIPConfig { timeout_seconds: Some(CLIENT_IP_TIMEOUT_SECONDS) };
            spec.session_affinity_config = Some(SessionAffinityConfig { client_ip: Some(client_ip) });
        }
    }
    if spec.type_.or_empty().is_empty() {
        spec.type_ = Some("ClusterIP".into());
    }
    for port in spec.ports.iter_mut().flatten() {
        if port.protocol.or_empty().is_empty() {
            port.protocol = Some("TCP".into());
        }
        let is_open = match &port.target_port {
            None | Some(IntOrString::Int(0)) => true,
            Some(IntOrString::Int(_)) => false,
            Some(IntOrString::String(name)) => name.is_empty(),
        };
        if is_open {
            port.target_port = Some(IntOrString::Int(port.port));
        }
        port.node_port.take_if(|port| *port == 0);
    }
    spec.health_check_node_port.take_if(|port| *port == 0);
    if is_externally_accessible(spec) && spec.external_traffic_policy.or_empty().is_empty() {
        spec.external_traffic_policy = Some("Cluster".into());
    }
    if has_cluster_ip(spec) {
        spec.internal_traffic_policy.get_or_insert_with(|| "Cluster".into());
    } else {
        // The policy means nothing without a cluster IP. An invalid one is left for validation to report.
        spec.internal_traffic_policy.take_if(|policy| matches!(policy.as_str(), "Cluster" | "Local"));
    }
    if is_load_balancer(spec) {
        spec.allocate_load_balancer_node_ports.get_or_insert(true);
    }
}

/// Defaults the IP families. Only a headless Service without a selector is dual-stack by default, because the cluster
/// does not manage its endpoints.
fn default_families(spec: &mut ServiceSpec) {
    if !has_cluster_ip(spec) {
        return;
    }
    let is_free = is_headless(spec) && spec.selector.iter().flatten().next().is_none();
    if spec.ip_family_policy.is_none() {
        let count = spec.ip_families.or_empty().len().max(spec.cluster_ips.or_empty().len());
        let policy = if (is_free && spec.ip_families.is_none()) || count > 1 {
            "RequireDualStack"
        } else {
            "SingleStack"
        };
        spec.ip_family_policy = Some(policy.into());
    }
    if spec.ip_families.or_empty().is_empty() {
        let is_dual = is_free && spec.ip_family_policy.as_deref() != Some("SingleStack");
        let is_ipv6 = spec.cluster_ips.or_empty().first().is_some_and(|address| address.contains(':'));
        let families: &[&str] = match (is_dual, is_ipv6) {
            (true, _) => &["IPv4", "IPv6"],
            (false, true) => &["IPv6"],
            (false, false) => &["IPv4"],
        };
        spec.ip_families = Some(families.iter().map(ToString::to_string).collect());
    }
}

fn external_addresses(service: &Service, spec: &ServiceSpec) -> String {
    let own = spec.external_ips.or_empty().join(",");
    match spec.type_.or_empty() {
        "ClusterIP" | "NodePort" => table::or_none(&own).into(),
        "LoadBalancer" => {
            let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
            let ingress = balancer.map(|balancer| balancer.ingress.or_empty()).unwrap_or_default();
            let mut addresses: Vec<&str> = ingress
                .iter()
                .map(|it| if it.ip.or_empty().is_empty() { it.hostname.or_empty() } else { it.ip.or_empty() })
                .filter(|address| !address.is_empty())
                .collect();
            addresses.sort_unstable();
            addresses.dedup();
            addresses.extend(spec.external_ips.or_empty().iter().map(String::as_str));
            if addresses.is_empty() { "<pending>".into() } else { addresses.join(",") }
        }
        "ExternalName" => spec.external_name.or_empty().into(),
        _ => "<unknown>".into(),
    }
}

/// The ports for the table: `80/TCP,443:30443/TCP`
fn ports(spec: &ServiceSpec) -> String {
    let ports = spec.ports.or_empty().iter().map(|port| {
        let protocol = port.protocol.or_empty();
        match port.node_port.unwrap_or_default() {
            0 => format!("{}/{protocol}", port.port),
            node_port => format!("{}:{node_port}/{protocol}", port.port),
        }
    });
    table::or_none(&ports.collect::<Vec<_>>().join(",")).into()
}
