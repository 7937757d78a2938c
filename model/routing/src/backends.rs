//! The backends of routes: Services, and the protocols for connecting to them.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Service, ServicePort};

use super::{
    Cluster, GatewayPort, MANAGED_BY, Objects,
    grants::Grants,
    objects::{BackendReference, BackendTlsPolicy, ObjectKey},
    references::Referrer,
    service_ports::IndexedServices,
    status::Problem,
    table::{BackendService, BackendTls, CaBundle, Transport},
};

/// The target of a BackendTLSPolicy: a Service, and the name of a port unless it is for all ports.
pub(super) type TlsTarget = (ObjectKey, Option<String>);
/// The targets whose policies a route uses. The policies themselves are not listed: a target can have any number.
pub(super) type UsedTargets = BTreeSet<TlsTarget>;
/// Why a policy is not accepted, and which of its references is invalid.
type PolicyProblems = (Option<Problem>, Option<Problem>);

/// Resolves routes' backend references to Services.
pub(super) struct Backends<'a> {
    objects: &'a Objects,
    grants: &'a Grants<'a>,
    cluster: &'a dyn Cluster,
    services: IndexedServices<'a>,
    /// The CA certificates of the ConfigMaps that have been read, in PEM.
    config_maps: RefCell<BTreeMap<ObjectKey, Option<Arc<str>>>>,
    /// The oldest BackendTLSPolicy of each target, which is the one that applies.
    policies: BTreeMap<TlsTarget, &'a BackendTlsPolicy>,
}

impl<'a> Backends<'a> {
    pub(super) fn new(objects: &'a Objects, grants: &'a Grants<'a>, cluster: &'a dyn Cluster) -> Self {
        let mut policies = BTreeMap::new();
        let mut all: Vec<&BackendTlsPolicy> =
            objects.backend_tls_policies.iter().map(|policy| &**policy).collect();
        all.sort_by_cached_key(|policy| (policy.metadata.creation_timestamp.clone(), policy.key()));
        for policy in all {
            for target in targets(policy) {
                policies.entry(target).or_insert(policy);
            }
        }
        Self {
            objects,
            grants,
            cluster,
            services: IndexedServices::new(cluster),
            config_maps: RefCell::default(),
            policies,
        }
    }

    pub(super) fn cluster(&self) -> &dyn Cluster {
        self.cluster
    }

    /// The Service that a reference names.
    pub(super) fn find(
        &self,
        from: Referrer<'_>,
        reference: &BackendReference,
        used: &mut UsedTargets,
    ) -> Result<BackendService, Problem> {
        let is_service = reference.group.as_deref().is_none_or(str::is_empty)
            && reference.kind.as_deref().is_none_or(|kind| kind == "Service");
        if !is_service {
            let kind = reference.kind.as_deref().unwrap_or_default();
            return Err(Problem::new("InvalidKind", format!("a backend cannot be of kind {kind}")));
        }
        let key = ObjectKey::new(reference.namespace.as_deref().unwrap_or(from.namespace), &reference.name);
        if !self.grants.permit(from, "Service", &key) {
            let message = format!("no ReferenceGrant permits the use of the Service {key}");
            return Err(Problem::new("RefNotPermitted", message));
        }
        let not_found = |what: String| Problem::new("BackendNotFound", what);
        let indexed =
            self.services.get(&key).ok_or_else(|| not_found(format!("the Service {key} does not exist")))?;
        let service = &indexed.service;
        check_type(&key, service)?;
        // These routes could not notice a loop, in which one connection would take all file descriptors.
        let manager = service.metadata.labels.as_ref().and_then(|labels| labels.get(MANAGED_BY.0));
        if matches!(from.kind, "TCPRoute" | "TLSRoute" | "UDPRoute")
            && manager.is_some_and(|label| label == MANAGED_BY.1)
        {
            let message = format!(
                "the Service {key} is that of a gateway, which cannot be the backend of a {}",
                from.kind
            );
            return Err(Problem::new("InvalidKind", message));
        }
        let transport = if from.kind == "UDPRoute" { Transport::Udp } else { Transport::Tcp };
        let wanted = GatewayPort { number: reference.port.unwrap_or_default(), transport };
        let port = indexed.with_number(wanted.number.into()).into_iter().find(|port| wanted.matches(port));
        let port = port.ok_or_else(|| {
            not_found(format!("the Service {key} has no port {}/{}", wanted.number, transport.name()))
        })?;
        // These routes forward the client's bytes as they are, so no policy applies.
        let is_raw = matches!(from.kind, "TCPRoute" | "UDPRoute");
        let tls = if is_raw { None } else { self.tls(&key, port, used)? };
        let protocol = port.app_protocol.as_deref().unwrap_or_default();
        Ok(BackendService {
            port: port.port as u16,
            is_http2: from.kind == "GRPCRoute" || matches!(protocol, "kubernetes.io/h2c" | "grpc"),
            tls,
            key,
        })
    }

    /// The TLS settings of a policy for this port, or for the whole Service.
    fn tls(
        &self,
        service: &ObjectKey,
        port: &ServicePort,
        used: &mut UsedTargets,
    ) -> Result<Option<BackendTls>, Problem> {
        let candidates = [(service.clone(), port.name.clone()), (service.clone(), None)];
        let Some(&policy) = candidates.iter().find_map(|target| self.policies.get(target)) else {
            return Ok(None);
        };
        // Policies that lose against this one need a status, too.
        used.extend(candidates);
        let ca_certs = match self.ca_certs(policy) {
            Ok(ca_certs) => ca_certs,
            // Connecting without TLS would be worse than not connecting.
            Err(problem) => return Err(Problem::new("UnsupportedProtocol", problem.message)),
        };
        let validation = &policy.spec.validation;
        let names = &validation.subject_alt_names;
        Ok(Some(BackendTls {
            hostname: validation.hostname.clone(),
            alternative_names: names.iter().filter_map(|alternative| alternative.hostname.clone()).collect(),
            uris: names.iter().filter_map(|alternative| alternative.uri.clone()).collect(),
            ca_certs,
            is_unchecked: false,
        }))
    }

    fn ca_certs(&self, policy: &BackendTlsPolicy) -> Result<Option<CaBundle>, Problem> {
        let validation = &policy.spec.validation;
        if validation.ca_certificate_refs.is_empty() {
            return match validation.well_known_ca_certificates.as_deref() {
                Some("System") => Ok(None),
                _ => Err(Problem::new(
                    "InvalidCACertificateRef",
                    "the policy names no certificate authorities",
                )),
            };
        }
        let mut all = Vec::new();
        for reference in &validation.ca_certificate_refs {
            if !reference.group.is_empty() || reference.kind != "ConfigMap" {
                let message = format!("certificate authorities cannot be of kind {}", reference.kind);
                return Err(Problem::new("InvalidKind", message));
            }
            let key = ObjectKey::new(&policy.metadata.namespace, &reference.name);
            let found = self.config_map(&key).ok_or_else(|| {
                Problem::new(
                    "InvalidCACertificateRef",
                    format!("the ConfigMap {key} has no certificates in ca.crt"),
                )
            })?;
            all.push(found);
        }
        Ok(Some(CaBundle(all)))
    }

    /// The CA certificates in a ConfigMap, with a line break at the end.
    fn config_map(&self, key: &ObjectKey) -> Option<Arc<str>> {
        let read = || self.cluster.ca_certs(key).map(|pem| Arc::<str>::from(pem + "\n"));
        self.config_maps.borrow_mut().entry(key.clone()).or_insert_with(read).clone()
    }

    /// All policies with their problems.
    pub(super) fn policies(&self) -> impl Iterator<Item = (&'a BackendTlsPolicy, PolicyProblems)> {
        self.objects.backend_tls_policies.iter().map(|policy| {
            let unresolved = self.ca_certs(policy).err();
            let rival = self.rival(policy).map(|other| {
                Problem::new("Conflicted", format!("the policy {other} is for the same Service, and older"))
            });
            let invalid =
                unresolved.as_ref().map(|cause| Problem::new("NoValidCACertificate", cause.message.clone()));
            (&**policy, (rival.or(invalid), unresolved))
        })
    }

    /// An older policy that conflicts with this one because it has the same target.
    fn rival(&self, policy: &BackendTlsPolicy) -> Option<ObjectKey> {
        let oldest = targets(policy).filter_map(|target| self.policies.get(&target).copied());
        oldest.map(BackendTlsPolicy::key).find(|oldest| *oldest != policy.key())
    }
}

/// The Services and ports that a policy names.
pub(super) fn targets(policy: &BackendTlsPolicy) -> impl Iterator<Item = TlsTarget> {
    let references = policy.spec.target_refs.iter();
    references
        .filter(|target| target.group.is_empty() && target.kind == "Service")
        .map(|target| (ObjectKey::new(&policy.metadata.namespace, &target.name), target.section_name.clone()))
}

/// Rejects ExternalName Services. With them, a route could forward to any address that nodes reach.
pub(super) fn check_type(key: &ObjectKey, service: &Service) -> Result<(), Problem> {
    if service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("ExternalName") {
        let message = format!("the Service {key} is of type ExternalName, which gateways do not support");
        return Err(Problem::new("InvalidKind", message));
    }
    Ok(())
}

pub(super) fn port_of(service: &Service, port: GatewayPort) -> Option<&ServicePort> {
    service.spec.as_ref()?.ports.as_ref()?.iter().find(|declared| port.matches(declared))
}
