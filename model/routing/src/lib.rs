//! Routing of external requests: the Gateway API and Ingress, as pure functions.
//!
//! [`route`] takes the objects as they are and returns both the [`Table`] by which gateways forward requests, and the
//! [`Statuses`] that report it to users. The control plane writes the statuses, nodes use the table.
//!
//! **Invariant:** status and behaviour can't differ, as the same call decides both.
//! Not here: the choice of a route for one request, and connections (`node/gateway`).
//!
//! Specifications:
//! - <https://gateway-api.sigs.k8s.io/reference/api-spec/main/spec/>
//! - <https://kubernetes.io/docs/concepts/services-networking/ingress/>

mod access_annotations; // The restrictions of other controllers.
mod attachment; // Attaches routes to listeners.
mod backends; // The Services behind routes.
mod budget; // What the routes of a namespace may cost.
pub mod canary;
mod certificate;
pub mod client_limits;
pub mod default_gateway;
pub mod entrance;
mod expressions; // Regular expressions.
mod filters; // Matches and filters of rules.
pub mod floating_address;
mod gateway_tls; // Certificates of clients, and for backends.
mod grants; // An index of ReferenceGrants.
mod host_owners; // The namespace of each host name.
mod hostnames;
mod ingress; // Ingresses, as routes.
mod ingress_login; // Their annotations for authentication.
mod listeners; // The listeners of Gateways.
mod login; // Passwords, and the verdicts of other services.
mod objects; // The fields of the Gateway API that matter here.
mod overflow; // Closes what is beyond the budget.
mod passwords;
mod references; // References between objects.
pub mod route_check;
mod service_ports; // An index of the ports of Services.
mod status; // Conditions.
mod table; // The routing table for nodes.
#[cfg(test)]
mod tests;

pub use budget::Budgets;
pub use certificate::{ReadCertificateError, read_ca_certs, read_certificate};
pub use expressions::{Expression, ExpressionError};
pub use host_owners::{
    ClaimChange, ClaimSource, Domains, EXCLUSIVE_HOSTS, HostError, OWNED_HOSTS, RecordChanges,
    claiming_http_routes, granted_domains, have_given_hosts, record_changes,
};
pub use hostnames::{covers, is_wildcard};
pub use ingress::{
    INGRESS_CONTROLLER, INGRESS_PORTS, INGRESS_SERVICE, class_of, is_own_class, unknown_annotations,
    unsupported_restrictions,
};
pub use ingress_login::SIGN_IN_VARIABLES;
pub use listeners::leads_to_gateway;
pub use login::{
    Login, LoginProtocol, LoginService, LoginTarget, USER_HEADER, is_identity_header, password_secrets,
};
pub use objects::*;
pub use passwords::{PasswordHash, Passwords, PasswordsError};
pub use references::{ca_config_maps, is_certificate};
pub use status::{Condition, Problem, merge_conditions, supported_features};
pub use table::*;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{Namespace, Service, ServicePort},
    networking::v1::{Ingress, IngressClass},
};

/// The controller of the GatewayClasses that Naru serves.
pub const GATEWAY_CONTROLLER: &str = "naru.dev/gateway";

/// With the value `false`, this annotation of a route or an Ingress keeps gateways from compressing its responses.
pub const COMPRESS: &str = "gateway.naru.dev/compress";
/// The reason of a route's condition `ResolvedRefs` if one of its logins cannot be set up.
pub const INVALID_LOGIN: &str = "InvalidLogin";

/// The label of the Services that expose gateways. A Service without it is not ours, whatever its name.
pub const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "gateway-controller.naru.dev");

/// The objects that determine routing.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    pub gateway_classes: Vec<Arc<GatewayClass>>,
    pub gateways: Vec<Arc<Gateway>>,
    pub listener_sets: Vec<Arc<ListenerSet>>,
    pub http_routes: Vec<Arc<HttpRoute>>,
    pub grpc_routes: Vec<Arc<GrpcRoute>>,
    pub tls_routes: Vec<Arc<TlsRoute>>,
    pub tcp_routes: Vec<Arc<TcpRoute>>,
    pub udp_routes: Vec<Arc<UdpRoute>>,
    pub reference_grants: Vec<Arc<ReferenceGrant>>,
    pub backend_tls_policies: Vec<Arc<BackendTlsPolicy>>,
    pub ingress_classes: Vec<Arc<IngressClass>>,
    pub ingresses: Vec<Arc<Ingress>>,
    /// Ordered by name. They have the records of host names.
    pub namespaces: Vec<Arc<Namespace>>,
}

/// Objects of the cluster that routes refer to, looked up one by one.
pub trait Cluster {
    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>>;
    fn namespace_labels(&self, name: &str) -> BTreeMap<String, String>;
    /// Why the Secret cannot be used as a certificate, if so.
    fn certificate_problem(&self, secret: &ObjectKey) -> Option<String>;
    /// The CA certificates in a ConfigMap, in PEM.
    fn ca_certs(&self, config_map: &ObjectKey) -> Option<String>;
    /// The users in one of the [`password_secrets`].
    fn passwords(&self, secret: &ObjectKey) -> Result<Passwords, PasswordsError>;
}

/// The result of [`route`].
#[derive(Debug, Clone, Default)]
pub struct Routing {
    pub table: Table,
    pub statuses: Statuses,
    /// The budgets, as used by the routes of the Gateway API.
    pub budgets: Budgets,
}

/// The statuses of all objects that Naru serves. Their conditions have no transition times yet; see
/// [`merge_conditions`].
#[derive(Debug, Clone, Default)]
pub struct Statuses {
    pub gateway_classes: BTreeMap<ObjectKey, Vec<Condition>>,
    pub gateways: BTreeMap<ObjectKey, GatewayStatus>,
    pub listener_sets: BTreeMap<ObjectKey, GatewayStatus>,
    /// The statuses of each route's parents, by the resource of the route.
    pub routes: BTreeMap<(&'static str, ObjectKey), Vec<RouteParentStatus>>,
    pub backend_tls_policies: BTreeMap<ObjectKey, Vec<PolicyAncestorStatus>>,
    /// The Ingresses of our classes, and why some of their requests cannot be served.
    pub ingresses: BTreeMap<ObjectKey, Vec<Problem>>,
    /// The desired Services that expose our gateways.
    pub services: Vec<GatewayService>,
}

/// The Service of type `LoadBalancer` that exposes a gateway.
#[derive(Debug, Clone, PartialEq)]
pub struct GatewayService {
    pub key: ObjectKey,
    pub ports: BTreeSet<GatewayPort>,
    /// The Gateway that owns the Service. `None` for the Service that all Ingresses share.
    pub gateway: Option<Arc<Gateway>>,
}

/// A port of a gateway or of a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct GatewayPort {
    pub number: u16,
    pub transport: Transport,
}

impl GatewayPort {
    pub fn tcp(number: u16) -> Self {
        Self { number, transport: Transport::Tcp }
    }

    /// Whether a Service's port has this number and transport.
    pub fn matches(self, port: &ServicePort) -> bool {
        port.port == i32::from(self.number)
            && port.protocol.as_deref().unwrap_or("TCP") == self.transport.name()
    }
}

/// Computes the routing table and the objects' statuses.
pub fn route(objects: &Objects, cluster: &dyn Cluster) -> Routing {
    let mut routing = Routing::default();
    for class in objects.gateway_classes.iter().filter(|class| is_own(class)) {
        routing.statuses.gateway_classes.insert(class.key(), status::of_class(class));
    }
    let grants = grants::Grants::new(objects);
    let mut listeners = listeners::Listeners::new(objects, &grants, cluster);
    let owners = host_owners::HostOwners::new(objects);
    let mut overflow = overflow::Overflow::default();
    attachment::attach(objects, &grants, cluster, &owners, &mut listeners, &mut overflow, &mut routing);
    listeners.report(&grants, cluster, &mut routing);
    let settings = entrance::Entrance::of(&objects.ingress_classes);
    let is_shared = entrance::is_shared(&settings, objects);
    ingress::route(objects, cluster, &owners, is_shared, &mut overflow, &mut routing);
    overflow.close_routes(&mut routing);
    mark_tenants(&objects.namespaces, &mut routing.table);
    entrance::mark_listeners(&settings, is_shared, &mut routing.table);
    entrance::add_certificates(&settings, objects, &owners, &mut routing.table);
    let names = listeners
        .all
        .iter()
        .map(|listener| (listener.part.as_str(), default_gateway::is_key(&listener.gateway)));
    for (name, has_owners) in names.chain([(ingress::HTTP, true), (ingress::HTTPS, true)]) {
        match routing.table.parts.get_mut(name) {
            Some(Part::Listener(listener)) if has_owners => owners.protect(listener),
            Some(Part::Listener(listener)) => owners.confine_tenants(listener),
            _ => {}
        }
    }
    routing
}

/// Sets [`Route::tenant_uid`]. The `namespaces` are ordered by name.
fn mark_tenants(namespaces: &[Arc<Namespace>], table: &mut Table) {
    for part in table.parts.values_mut() {
        let Part::Route(route) = part else { continue };
        let name = Some(route.namespace.as_str());
        let index = namespaces.binary_search_by(|namespace| namespace.metadata.name.as_deref().cmp(&name));
        let metadata = index.ok().map(|index| &namespaces[index].metadata);
        let tenant = metadata.filter(|metadata| naru_model::tenant::is_tenant(&metadata.labels));
        route.tenant_uid = tenant.and_then(|metadata| metadata.uid.clone());
    }
}

/// Whether Naru serves the Gateways of this class.
pub fn is_own(class: &GatewayClass) -> bool {
    class.spec.controller_name == GATEWAY_CONTROLLER
}
