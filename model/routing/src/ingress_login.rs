//! The annotations of ingress-nginx for basic and external authentication.
//!
//! Specification: <https://kubernetes.github.io/ingress-nginx/user-guide/nginx-configuration/annotations/#authentication>

use k8s_openapi::api::networking::v1::Ingress;
use naru_model::{Object as _, validation::names::is_dns1123_subdomain};

use super::{
    BackendService, BackendTls, Cluster, Login, LoginProtocol, LoginService, LoginTarget, ObjectKey,
    ingress::annotation, login::is_identity_header,
};

/// The annotations, without their prefix.
pub(super) const ANNOTATIONS: [&str; 8] = [
    "auth-method",
    "auth-realm",
    "auth-response-headers",
    "auth-secret",
    "auth-secret-type",
    "auth-signin",
    "auth-type",
    "auth-url",
];
/// The variables of nginx that `auth-signin` may have. None begins with an earlier one.
pub const SIGN_IN_VARIABLES: [&str; 7] = [
    "$best_http_host",
    "$escaped_request_uri",
    "$host",
    "$http_host",
    "$pass_access_scheme",
    "$request_uri",
    "$scheme",
];

/// Whether gateways can follow the annotation `name`, which is one of [`ANNOTATIONS`].
pub(super) fn is_supported(ingress: &Ingress, name: &str, value: &str) -> bool {
    match name {
        "auth-method" => ["GET", "HEAD", "POST"].contains(&value),
        "auth-realm" => !value.contains(|letter: char| letter.is_control() || "\"\\".contains(letter)),
        "auth-response-headers" => header_names(value).all(is_identity_header),
        "auth-secret" | "auth-type" => secret(ingress).is_some(),
        "auth-secret-type" => value == "auth-file",
        "auth-signin" => {
            let rest = SIGN_IN_VARIABLES.iter().fold(value.to_owned(), |text, name| text.replace(name, ""));
            rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'$')
        }
        _ => parse_url(value).is_some(),
    }
}

/// The Secret with the passwords. It must be in the Ingress's namespace.
pub(super) fn secret(ingress: &Ingress) -> Option<ObjectKey> {
    let named =
        annotation(ingress, "auth-secret").filter(|_| annotation(ingress, "auth-type") == Some("basic"))?;
    let (namespace, name) = named.split_once('/').unwrap_or((ingress.namespace(), named));
    (namespace == ingress.namespace() && is_dns1123_subdomain(name)).then(|| ObjectKey::new(namespace, name))
}

/// The logins of an Ingress whose annotations are all supported, or the reason for which it must be closed.
///
/// `has_host` says whether an Ingress of the same namespace has rules for a host.
pub(super) fn logins(
    ingress: &Ingress,
    cluster: &dyn Cluster,
    is_tenant: bool,
    has_host: impl Fn(&str) -> bool,
) -> Result<Vec<Login>, String> {
    let mut logins = Vec::new();
    if let Some(secret) = secret(ingress) {
        let passwords = cluster.passwords(&secret).map_err(|error| format!("the Secret {secret} {error}"))?;
        let realm = annotation(ingress, "auth-realm").unwrap_or(&secret.name).to_owned();
        logins.push(Login::Passwords { realm, passwords });
    }
    let Some((target, host, path)) = annotation(ingress, "auth-url").and_then(parse_url) else {
        return Ok(logins);
    };
    match &target {
        LoginTarget::Service(BackendService { key, .. })
            if is_tenant && key.namespace != ingress.namespace() =>
        {
            return Err(format!("auth-url names the Service {key}, and a tenant can use only its own"));
        }
        LoginTarget::Route(Some(host)) if !has_host(host) => {
            return Err(format!(
                "auth-url names {host}, which no Ingress of this namespace has: name a Service, as in http://NAME.NAMESPACE.svc"
            ));
        }
        _ => {}
    }
    let headers = header_names(annotation(ingress, "auth-response-headers").unwrap_or_default());
    let protocol = LoginProtocol::Subrequest {
        host,
        path,
        method: annotation(ingress, "auth-method").unwrap_or("GET").to_owned(),
        sign_in: annotation(ingress, "auth-signin").filter(|url| !url.is_empty()).map(with_return_address),
    };
    let response_headers = headers.map(str::to_ascii_lowercase).collect();
    logins.push(Login::Service(Box::new(LoginService { target, protocol, response_headers })));
    Ok(logins)
}

fn header_names(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|name| !name.is_empty())
}

/// The page for signing in learns from the parameter `rd` where the visitor wanted to go.
fn with_return_address(url: &str) -> String {
    let query = url.split_once('?').map(|(_, query)| query);
    if query.is_some_and(|query| query.split('&').any(|parameter| parameter.starts_with("rd="))) {
        return url.to_owned();
    }
    format!("{url}{}rd=$scheme://$http_host$escaped_request_uri", if query.is_some() { '&' } else { '?' })
}

/// Splits `auth-url` into its target, its own host if it has one, and its path with the query.
fn parse_url(url: &str) -> Option<(LoginTarget, Option<String>, String)> {
    let (scheme, rest) = url.split_once("://").filter(|(scheme, _)| ["http", "https"].contains(scheme))?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !path.bytes().all(|byte| byte.is_ascii_graphic() && !b"$#".contains(&byte)) {
        return None;
    }
    let path = format!("/{path}");
    if ["$host", "$http_host", "$best_http_host"].contains(&authority) {
        return Some((LoginTarget::Route(None), None, path));
    }
    let (host, port) =
        authority.split_once(':').unwrap_or((authority, if scheme == "http" { "80" } else { "443" }));
    let (host, port) = (host.trim_end_matches('.').to_ascii_lowercase(), port.parse().ok()?);
    let target = match host.split('.').collect::<Vec<_>>()[..] {
        _ if !is_dns1123_subdomain(&host) => return None,
        [_] => return None,
        [name, namespace, "svc"] | [name, namespace, "svc", "cluster", "local"] => {
            let tls = (scheme == "https").then(|| BackendTls::unchecked(host.clone()));
            LoginTarget::Service(BackendService {
                key: ObjectKey::new(namespace, name),
                port,
                is_http2: false,
                tls,
            })
        }
        _ => LoginTarget::Route(Some(host.clone())),
    };
    Some((target, Some(host), path))
}
