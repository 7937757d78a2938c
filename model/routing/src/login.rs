//! Logins in front of a rule: passwords from a Secret, or the verdict of another service.
//!
//! **Invariant:** a rule whose login cannot be set up is closed.
//!
//! Specification of `ExternalAuth`: <https://gateway-api.sigs.k8s.io/geps/gep-1494/>

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    BackendService, HttpFilter, ObjectKey, Objects, Passwords, ingress, ingress_login,
    objects::ExternalAuthSpec,
};

/// The header in which a backend gets the name of a user who has given a password.
pub const USER_HEADER: &str = "remote-user";
/// With one of these, a login service could change where a request goes, or where it ends.
const CONTROL_HEADERS: [&str; 14] = [
    "authority",
    "connection",
    "content-length",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Login {
    /// HTTP's scheme `Basic`.
    Passwords {
        realm: String,
        passwords: Passwords,
    },
    Service(Box<LoginService>),
}

/// A service that gets each request without its body, and says whether it may pass.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LoginService {
    pub target: LoginTarget,
    pub protocol: LoginProtocol,
    /// The headers of its response that the backend gets, in lower case.
    pub response_headers: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LoginTarget {
    Service(BackendService),
    /// The backend of the namespace's own route for this host, or else for that of the request.
    Route(Option<String>),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LoginProtocol {
    /// The Gateway API's. The service gets the request's method, its path after `prefix`, and the named `headers`.
    ExternalAuth { prefix: String, headers: Vec<String> },
    /// That of ingress-nginx. The service gets all headers, at one URL.
    Subrequest { host: Option<String>, path: String, method: String, sign_in: Option<String> },
}

impl Login {
    /// The headers by which a backend learns who the visitor is.
    pub fn identity_headers(&self) -> Vec<&str> {
        match self {
            Self::Passwords { .. } => vec![USER_HEADER],
            Self::Service(service) => service.response_headers.iter().map(String::as_str).collect(),
        }
    }
}

/// Whether a login service may set a header of this name.
pub fn is_identity_header(name: &str) -> bool {
    !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && !CONTROL_HEADERS.iter().any(|control| name.eq_ignore_ascii_case(control))
}

/// The Secrets with passwords that gateways need.
pub fn password_secrets(objects: &Objects) -> BTreeSet<ObjectKey> {
    let http = objects.http_routes.iter().flat_map(|route| {
        route.spec.rules.iter().flat_map(|rule| &rule.filters).map(|filter| (&route.metadata, filter))
    });
    let grpc = objects.grpc_routes.iter().flat_map(|route| {
        route.spec.rules.iter().flat_map(|rule| &rule.filters).map(|filter| (&route.metadata, filter))
    });
    let of_routes = http.chain(grpc).filter_map(|(route, filter)| secret_of(filter, &route.namespace));
    of_routes.chain(ingress::own(objects).filter_map(ingress_login::secret)).collect()
}

/// The Secret that an `ExtensionRef` filter names.
pub(super) fn secret_of(filter: &HttpFilter, namespace: &str) -> Option<ObjectKey> {
    let reference = filter.extension_ref.as_ref()?;
    (reference.group.is_empty() && reference.kind == "Secret")
        .then(|| ObjectKey::new(namespace, &reference.name))
}

/// The login of an `ExternalAuth` filter, or the reason for which it is not supported.
pub(super) fn external_auth(spec: &ExternalAuthSpec, service: BackendService) -> Result<Login, String> {
    if spec.protocol != "HTTP" {
        return Err("ExternalAuth supports only the protocol HTTP".into());
    }
    if spec.forward_body.max_size > 0 {
        return Err("ExternalAuth cannot forward bodies: remove forwardBody".into());
    }
    let http = &spec.http;
    if let Some(name) = http.allowed_response_headers.iter().find(|name| !is_identity_header(name)) {
        return Err(format!("a login service cannot set the header {name:?}"));
    }
    let lower = |names: &[String]| names.iter().map(|name| name.to_ascii_lowercase()).collect();
    let prefix = http.path.trim_matches('/');
    let prefix = if prefix.is_empty() { String::new() } else { format!("/{prefix}") };
    Ok(Login::Service(Box::new(LoginService {
        target: LoginTarget::Service(service),
        protocol: LoginProtocol::ExternalAuth { prefix, headers: lower(&http.allowed_headers) },
        response_headers: lower(&http.allowed_response_headers),
    })))
}
