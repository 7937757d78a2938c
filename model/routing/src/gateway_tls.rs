//! `spec.tls` of a Gateway: the certificates that its clients need, and the one that it presents to backends.

use super::{
    Cluster,
    certificate::read_ca_certs,
    grants::Grants,
    objects::{FrontendValidation, Gateway, ObjectKey, ObjectReference},
    references::{Referrer, find_certificate},
    status::{Condition, INSECURE_VALIDATION, Problem},
    table::ClientValidation,
};

/// The size limit for the CA certificates of one port, in bytes of PEM. Each listener's entry in the table has a copy.
const MAX_CA_BYTES: usize = 256 << 10;

impl Gateway {
    /// The client certificate validation for a port. A per-port entry overrides the default, even if it is empty.
    pub(super) fn validation(&self, port: u16) -> Option<&FrontendValidation> {
        let frontend = self.spec.tls.frontend.as_ref()?;
        let port_tls = frontend.per_port.iter().find(|entry| entry.port == port);
        port_tls.map_or(&frontend.default, |entry| &entry.tls).validation.as_ref()
    }

    /// The client certificate validation settings of all ports.
    pub(super) fn validations(&self) -> impl Iterator<Item = &FrontendValidation> {
        let frontend = self.spec.tls.frontend.iter();
        let settings =
            frontend.flat_map(|tls| tls.per_port.iter().map(|entry| &entry.tls).chain([&tls.default]));
        settings.filter_map(|tls| tls.validation.as_ref())
    }

    pub(super) fn client_certificate_ref(&self) -> Option<&ObjectReference> {
        self.spec.tls.backend.as_ref()?.client_certificate_ref.as_ref()
    }

    pub(super) fn referrer(&self) -> Referrer<'_> {
        Referrer { kind: "Gateway", namespace: &self.metadata.namespace }
    }
}

impl FrontendValidation {
    fn is_optional(&self) -> bool {
        self.mode.as_deref() == Some("AllowInsecureFallback")
    }
}

/// The validation with the CAs of all valid references, and the first invalid reference. `None` without a valid one.
pub(super) fn client_validation(
    gateway: &Gateway,
    spec: &FrontendValidation,
    grants: &Grants<'_>,
    cluster: &dyn Cluster,
) -> (Option<ClientValidation>, Option<Problem>) {
    let (mut ca_certs, mut problem) = (String::new(), None);
    for reference in &spec.ca_certificate_refs {
        let remaining = MAX_CA_BYTES.saturating_sub(ca_certs.len());
        match config_map(gateway, reference, grants).and_then(|key| ca_certs_in(&key, remaining, cluster)) {
            Ok(found) => ca_certs.extend([&found, "\n"]),
            Err(found) => problem = problem.or(Some(found)),
        }
    }
    let is_optional = spec.is_optional();
    ((!ca_certs.is_empty()).then_some(ClientValidation { ca_certs, is_optional }), problem)
}

/// The ConfigMap that a CA reference names, if the Gateway may use it.
pub(super) fn config_map(
    gateway: &Gateway,
    reference: &ObjectReference,
    grants: &Grants<'_>,
) -> Result<ObjectKey, Problem> {
    let kind = reference.kind.as_deref().unwrap_or_default();
    if kind != "ConfigMap" || reference.group.as_deref().is_some_and(|group| !group.is_empty()) {
        let message = format!("certificate authorities cannot be of kind {kind}");
        return Err(Problem::new("InvalidCACertificateKind", message));
    }
    let key = reference.key(&gateway.metadata.namespace);
    if !grants.permit(gateway.referrer(), "ConfigMap", &key) {
        let message = format!("no ReferenceGrant permits the use of the ConfigMap {key}");
        return Err(Problem::new("RefNotPermitted", message));
    }
    Ok(key)
}

fn ca_certs_in(key: &ObjectKey, max_bytes: usize, cluster: &dyn Cluster) -> Result<String, Problem> {
    let invalid = |why: &str| Problem::new("InvalidCACertificateRef", format!("the ConfigMap {key}: {why}"));
    let found = cluster.ca_certs(key);
    let found = found.ok_or_else(|| invalid("it does not exist, or has no certificates in ca.crt"))?;
    if found.len() > max_bytes {
        return Err(invalid(&format!("the CA certificates of a port may have {} KiB", MAX_CA_BYTES >> 10)));
    }
    read_ca_certs(&found).map_err(|why| invalid(&why.to_string()))?;
    Ok(found)
}

/// The Secret with the client certificate for backends, if the Gateway names one.
pub(super) fn backend_certificate(
    gateway: &Gateway,
    grants: &Grants<'_>,
    cluster: &dyn Cluster,
) -> Result<Option<ObjectKey>, Problem> {
    let find = |reference| {
        find_certificate(gateway.referrer(), reference, "InvalidClientCertificateRef", grants, cluster)
    };
    gateway.client_certificate_ref().map(find).transpose()
}

/// The warning condition for a Gateway that accepts clients without a valid certificate.
pub(super) fn insecure_condition(gateway: &Gateway) -> Option<Condition> {
    let message = "clients without a valid certificate are served too";
    let generation = gateway.metadata.generation;
    let is_insecure = gateway.validations().any(FrontendValidation::is_optional);
    is_insecure
        .then(|| Condition::new(INSECURE_VALIDATION, true, "ConfigurationChanged", message, generation))
}
