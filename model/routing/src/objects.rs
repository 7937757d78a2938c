//! The kinds of the Gateway API, `gateway.networking.k8s.io`: the fields that decide about routes.
//!
//! Specification: <https://gateway-api.sigs.k8s.io/reference/api-spec/main/spec/>

use std::{collections::BTreeMap, fmt};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};

use super::status::Condition;

pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

/// Namespace and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectKey {
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.namespace, self.name)
    }
}

/// The metadata fields that routing needs.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Meta {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub generation: i64,
    /// In RFC 3339 and UTC, so that string order is chronological.
    pub creation_timestamp: String,
    pub deletion_timestamp: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub annotations: BTreeMap<String, String>,
}

/// An API object, reduced to the fields that routing needs.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(bound = "S: Deserialize<'de> + Default, T: Deserialize<'de> + Default")]
pub struct Object<S, T> {
    pub metadata: Meta,
    #[serde(default)]
    pub spec: S,
    #[serde(default)]
    pub status: T,
}

impl<S, T> Object<S, T> {
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(&self.metadata.namespace, &self.metadata.name)
    }
}

impl BackendTlsPolicy {
    /// The ConfigMaps with the CA certificates.
    pub(super) fn config_maps(&self) -> impl Iterator<Item = ObjectKey> {
        let references = self.spec.validation.ca_certificate_refs.iter();
        let config_maps =
            references.filter(|reference| reference.group.is_empty() && reference.kind == "ConfigMap");
        config_maps.map(|reference| ObjectKey::new(&self.metadata.namespace, &reference.name))
    }
}

impl Gateway {
    /// The addresses that the Gateway requests. Its Service can only have the first one.
    pub fn wanted_addresses(&self) -> impl Iterator<Item = &str> {
        self.spec
            .addresses
            .iter()
            .filter_map(|address| address.value.as_deref())
            .filter(|value| !value.is_empty())
    }
}

impl ObjectReference {
    /// The key of the referenced object. Its namespace defaults to `own`.
    pub(super) fn key(&self, own: &str) -> ObjectKey {
        ObjectKey::new(self.namespace.as_deref().unwrap_or(own), &self.name)
    }
}

pub type GatewayClass = Object<GatewayClassSpec, GatewayClassStatus>;
pub type Gateway = Object<GatewaySpec, GatewayStatus>;
pub type ListenerSet = Object<ListenerSetSpec, GatewayStatus>;
pub type HttpRoute = Object<HttpRouteSpec, RouteStatus>;
pub type GrpcRoute = Object<GrpcRouteSpec, RouteStatus>;
pub type TlsRoute = Object<TlsRouteSpec, RouteStatus>;
pub type TcpRoute = Object<PortRouteSpec, RouteStatus>;
pub type UdpRoute = Object<PortRouteSpec, RouteStatus>;
pub type ReferenceGrant = Object<ReferenceGrantSpec, ()>;
pub type BackendTlsPolicy = Object<BackendTlsPolicySpec, PolicyStatus>;

macro_rules! fields {
    ($($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub struct $name { $(pub $field: $type),* }
    )*};
}

/// Declares structs that are serialized as well as deserialized. Fields without a value are left out.
macro_rules! written_fields {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? $(; $($optional:ident: $optional_type:ty),* $(,)?)? })*) => {$(
        #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        pub struct $name {
            $(pub $field: $type,)*
            $($(#[serde(skip_serializing_if = "Option::is_none")] pub $optional: Option<$optional_type>),*)?
        }
    )*};
}

fields! {
    GatewayClassSpec { controller_name: String, parameters_ref: Option<LocalReference> }

    GatewaySpec {
        gateway_class_name: String,
        listeners: Vec<ListenerSpec>,
        addresses: Vec<SpecAddress>,
        infrastructure: Option<Infrastructure>,
        allowed_listeners: Option<AllowedListeners>,
        tls: GatewayTls,
    }
    GatewayTls { frontend: Option<FrontendTls>, backend: Option<GatewayBackendTls> }
    GatewayBackendTls { client_certificate_ref: Option<ObjectReference> }
    FrontendTls { default: FrontendSettings, per_port: Vec<PortSettings> }
    PortSettings { port: u16, tls: FrontendSettings }
    FrontendSettings { validation: Option<FrontendValidation> }
    FrontendValidation { ca_certificate_refs: Vec<ObjectReference>, mode: Option<String> }
    SpecAddress { r#type: Option<String>, value: Option<String> }
    Infrastructure {
        labels: BTreeMap<String, String>,
        annotations: BTreeMap<String, String>,
        parameters_ref: Option<LocalReference>,
    }
    AllowedListeners { namespaces: Option<AllowedNamespaces> }
    AllowedNamespaces { from: Option<String>, selector: Option<LabelSelector> }
    ListenerSetSpec { parent_ref: ParentReference, listeners: Vec<ListenerSpec> }
    ListenerSpec {
        name: String,
        hostname: Option<String>,
        port: u16,
        protocol: String,
        tls: Option<ListenerTls>,
        allowed_routes: Option<AllowedRoutes>,
    }
    ListenerTls { mode: Option<String>, certificate_refs: Vec<ObjectReference> }
    AllowedRoutes { namespaces: Option<AllowedNamespaces>, kinds: Vec<RouteKind> }

    /// A reference to an object, whose group, kind and namespace have defaults.
    ObjectReference { group: Option<String>, kind: Option<String>, namespace: Option<String>, name: String }
    LocalReference { group: String, kind: String, name: String }

    HttpRouteSpec { parent_refs: Vec<ParentReference>, hostnames: Vec<String>, rules: Vec<HttpRule> }
    HttpRule {
        matches: Vec<HttpMatch>,
        filters: Vec<HttpFilter>,
        backend_refs: Vec<BackendReference>,
        timeouts: Option<HttpTimeouts>,
        retry: Option<HttpRetry>,
    }
    HttpMatch {
        path: Option<TypedValue>,
        headers: Vec<NamedMatch>,
        query_params: Vec<NamedMatch>,
        method: Option<String>,
    }
    TypedValue { r#type: Option<String>, value: Option<String> }
    NamedMatch { r#type: Option<String>, name: String, value: String }
    HttpFilter {
        r#type: String,
        request_header_modifier: Option<HeaderModifier>,
        response_header_modifier: Option<HeaderModifier>,
        request_mirror: Option<MirrorSpec>,
        request_redirect: Option<RedirectSpec>,
        url_rewrite: Option<RewriteSpec>,
        cors: Option<CorsSpec>,
        external_auth: Option<ExternalAuthSpec>,
        extension_ref: Option<LocalReference>,
    }
    ExternalAuthSpec { protocol: String, backend_ref: BackendReference, http: HttpAuthSpec, forward_body: ForwardBody }
    HttpAuthSpec { path: String, allowed_headers: Vec<String>, allowed_response_headers: Vec<String> }
    ForwardBody { max_size: u32 }
    HeaderModifier { set: Vec<HeaderSpec>, add: Vec<HeaderSpec>, remove: Vec<String> }
    HeaderSpec { name: String, value: String }
    MirrorSpec { backend_ref: BackendReference, percent: Option<u32>, fraction: Option<Fraction> }
    Fraction { numerator: u32, denominator: Option<u32> }
    RedirectSpec {
        scheme: Option<String>,
        hostname: Option<String>,
        path: Option<PathModifier>,
        port: Option<u16>,
        status_code: Option<u16>,
    }
    RewriteSpec { hostname: Option<String>, path: Option<PathModifier> }
    PathModifier {
        r#type: String,
        replace_full_path: Option<String>,
        replace_prefix_match: Option<String>,
    }
    CorsSpec {
        allow_origins: Vec<String>,
        allow_credentials: Option<bool>,
        allow_methods: Vec<String>,
        allow_headers: Vec<String>,
        expose_headers: Vec<String>,
        max_age: Option<u32>,
    }
    HttpTimeouts { request: Option<String>, backend_request: Option<String> }
    HttpRetry { codes: Vec<u16>, attempts: Option<u64>, backoff: Option<String> }
    BackendReference {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        port: Option<u16>,
        weight: Option<u32>,
        filters: Vec<HttpFilter>,
    }

    GrpcRouteSpec { parent_refs: Vec<ParentReference>, hostnames: Vec<String>, rules: Vec<GrpcRule> }
    GrpcRule { matches: Vec<GrpcMatch>, filters: Vec<HttpFilter>, backend_refs: Vec<BackendReference> }
    GrpcMatch { method: Option<GrpcMethod>, headers: Vec<NamedMatch> }
    GrpcMethod { r#type: Option<String>, service: Option<String>, method: Option<String> }

    TlsRouteSpec { parent_refs: Vec<ParentReference>, hostnames: Vec<String>, rules: Vec<StreamRule> }
    /// The spec of a TCPRoute or UDPRoute.
    PortRouteSpec { parent_refs: Vec<ParentReference>, rules: Vec<StreamRule> }
    StreamRule { backend_refs: Vec<BackendReference> }

    ReferenceGrantSpec { from: Vec<GrantFrom>, to: Vec<GrantTo> }
    GrantFrom { group: String, kind: String, namespace: String }
    GrantTo { group: String, kind: String, name: Option<String> }

    BackendTlsPolicySpec { target_refs: Vec<PolicyTarget>, validation: BackendTlsValidation }
    PolicyTarget { group: String, kind: String, name: String, section_name: Option<String> }
    SubjectAltName { r#type: String, hostname: Option<String>, uri: Option<String> }
}

/// How the certificates of backends are checked.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackendTlsValidation {
    pub ca_certificate_refs: Vec<LocalReference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known_ca_certificates: Option<String>,
    pub hostname: String,
    pub subject_alt_names: Vec<SubjectAltName>,
}

written_fields! {
    RouteKind { kind: String; group: String }
    ParentReference {
        name: String;
        group: String, kind: String, namespace: String, section_name: String, port: u16,
    }
    GatewayClassStatus { conditions: Vec<Condition>, supported_features: Vec<Feature> }
    Feature { name: String }
    GatewayStatus {
        conditions: Vec<Condition>, listeners: Vec<ListenerStatus>;
        addresses: Vec<StatusAddress>, attached_listener_sets: u32,
    }
    StatusAddress { value: String; r#type: String }
    ListenerStatus {
        name: String, supported_kinds: Vec<RouteKind>, attached_routes: u32, conditions: Vec<Condition>,
    }
    RouteStatus { parents: Vec<RouteParentStatus> }
    RouteParentStatus { parent_ref: ParentReference, controller_name: String, conditions: Vec<Condition> }
    PolicyStatus { ancestors: Vec<PolicyAncestorStatus> }
    PolicyAncestorStatus { ancestor_ref: ParentReference, controller_name: String, conditions: Vec<Condition> }
}
