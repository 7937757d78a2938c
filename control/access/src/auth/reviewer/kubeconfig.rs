//! Address and credentials of a webhook, from the current context of a kubeconfig. `exec`, `tokenFile`,
//! `proxy-url` and the like are refused.
//!
//! Specification: <https://kubernetes.io/docs/reference/config-api/kubeconfig.v1/>

use std::{fs, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::{HeaderValue, Uri};
use rustls::ClientConfig;
use serde::Deserialize;
use serde_json::Value;

use crate::{auth::pki::Identity, trust::client_tls, webhook::ExternalServer};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Kubeconfig {
    current_context: String,
    contexts: Vec<Named<Context>>,
    clusters: Vec<Named<Cluster>>,
    users: Vec<Named<Credentials>>,
}

#[derive(Deserialize)]
struct Named<T> {
    name: String,
    #[serde(alias = "context", alias = "cluster", alias = "user")]
    value: T,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Context {
    cluster: String,
    user: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Cluster {
    server: String,
    certificate_authority: String,
    certificate_authority_data: String,
    tls_server_name: String,
    insecure_skip_tls_verify: bool,
    proxy_url: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Credentials {
    client_certificate: String,
    client_certificate_data: String,
    client_key: String,
    client_key_data: String,
    token: String,
    #[serde(rename = "tokenFile")]
    token_file: String,
    username: String,
    password: String,
    exec: Option<Value>,
    auth_provider: Option<Value>,
}

/// # Errors
/// The problem with the file, or the option that is not supported.
pub fn read(path: &Path) -> Result<ExternalServer, String> {
    let read = || {
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
        let value: Value = serde_yaml::from_str(&text).map_err(|error| error.to_string())?;
        // The parser's own message might quote a password.
        let config = naru_model::json::from_value::<Kubeconfig>(&value);
        let config = config.map_err(|_| "a field is missing or of another type")?;
        // Paths in a kubeconfig are relative to its directory.
        config.server(path.parent().unwrap_or(path))
    };
    read().map_err(|why| format!("cannot use the kubeconfig {}: {why}", path.display()))
}

impl Kubeconfig {
    fn server(&self, dir: &Path) -> Result<ExternalServer, String> {
        let context = find(&self.contexts, &self.current_context, "context")?;
        let cluster = find(&self.clusters, &context.cluster, "cluster")?;
        let nobody = Credentials::default();
        let credentials = match context.user.as_str() {
            "" => &nobody,
            user => find(&self.users, user, "user")?,
        };
        for (is_given, what) in [
            (cluster.insecure_skip_tls_verify, "insecure-skip-tls-verify"),
            (!cluster.proxy_url.is_empty(), "proxy-url"),
            (!credentials.token_file.is_empty(), "tokenFile"),
            (credentials.exec.is_some(), "exec"),
            (credentials.auth_provider.is_some(), "auth-provider"),
        ] {
            if is_given {
                return Err(format!("{what} is not offered for servers that review"));
            }
        }
        let uri: Uri =
            cluster.server.parse().map_err(|error| format!("server {:?}: {error}", cluster.server))?;
        if uri.scheme_str() != Some("https") {
            return Err(format!("server {:?} must begin with https://", cluster.server));
        }
        Ok(ExternalServer {
            uri,
            server_name: Some(cluster.tls_server_name.clone()).filter(|name| !name.is_empty()),
            tls: tls(cluster, credentials, dir)?,
            authorization: credentials.authorization()?,
        })
    }
}

impl Credentials {
    fn authorization(&self) -> Result<Option<HeaderValue>, String> {
        let text = match (self.token.as_str(), self.username.as_str()) {
            ("", "") => return Ok(None),
            ("", username) => format!("Basic {}", BASE64.encode(format!("{username}:{}", self.password))),
            (token, _) => format!("Bearer {token}"),
        };
        HeaderValue::from_str(&text).map(Some).map_err(|_| "the token cannot be sent in a header".into())
    }
}

fn tls(cluster: &Cluster, credentials: &Credentials, dir: &Path) -> Result<ClientConfig, String> {
    let ca = content(&cluster.certificate_authority_data, &cluster.certificate_authority, dir)?;
    let certificate = content(&credentials.client_certificate_data, &credentials.client_certificate, dir)?;
    let key = content(&credentials.client_key_data, &credentials.client_key, dir)?;
    let tls = client_tls(&ca).map_err(|why| format!("certificate-authority: {why}"))?;
    if certificate.is_empty() && key.is_empty() {
        return Ok(tls.with_no_client_auth());
    }
    let text = |pem| String::from_utf8(pem).map_err(|_| "client-certificate and client-key must be PEM");
    let identity = Identity { certificate: text(certificate)?, key: text(key)? };
    let (certificates, key) = identity.to_rustls().map_err(|why| format!("client-certificate: {why}"))?;
    tls.with_client_auth_cert(certificates, key).map_err(|error| format!("client-certificate: {error}"))
}

/// Reads a value from base64 or, failing that, from a file; empty if neither is given.
fn content(data: &str, file: &str, dir: &Path) -> Result<Vec<u8>, String> {
    if !data.is_empty() {
        return BASE64.decode(data).map_err(|error| format!("what should be base64 is not: {error}"));
    }
    if file.is_empty() {
        return Ok(Vec::new());
    }
    fs::read(dir.join(file)).map_err(|error| format!("{file}: {error}"))
}

fn find<'a, T>(all: &'a [Named<T>], name: &str, kind: &str) -> Result<&'a T, String> {
    let found = all.iter().find(|named| named.name == name);
    found.map(|named| &named.value).ok_or_else(|| format!("{kind} {name:?} does not exist"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reads a kubeconfig with these fields for server and user.
    fn read_with(cluster: Value, user: Value) -> Result<ExternalServer, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let ca = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).expect("a certificate");
        fs::write(dir.path().join("ca.pem"), ca.cert.pem()).expect("written");
        let mut fields = json!({ "server": "https://a.example/review", "certificate-authority": "ca.pem" });
        json_patch::merge(&mut fields, &cluster);
        let config = json!({
            "current-context": "x",
            "contexts": [{ "name": "x", "context": { "cluster": "c", "user": "u" } }],
            "clusters": [{ "name": "c", "cluster": fields }],
            "users": [{ "name": "u", "user": user }],
        });
        let path = dir.path().join("config");
        fs::write(&path, config.to_string()).expect("written");
        read(&path)
    }

    #[test]
    fn a_kubeconfig_user_becomes_an_authorization_header() {
        let shown = |user| {
            let server = read_with(json!({}), user).expect("usable");
            assert_eq!(server.uri, "https://a.example/review");
            server.authorization.map(|value| value.to_str().expect("a text").to_owned())
        };
        assert_eq!(shown(json!({})), None);
        assert_eq!(shown(json!({ "token": "abc" })).as_deref(), Some("Bearer abc"));
        let named = json!({ "username": "a", "password": "b" });
        assert_eq!(shown(named).as_deref(), Some("Basic YTpi"));
        let named = read_with(json!({ "tls-server-name": "b.example" }), json!({})).expect("usable");
        assert_eq!(named.server_name.as_deref(), Some("b.example"));
    }

    #[test]
    fn unsupported_kubeconfig_settings_are_refused() {
        for (cluster, user, problem) in [
            (json!({ "server": "http://a" }), json!({}), "server \"http://a\" must begin with https://"),
            (json!({ "certificate-authority": "none" }), json!({}), "none: No such file"),
            (
                json!({ "insecure-skip-tls-verify": true }),
                json!({}),
                "insecure-skip-tls-verify is not offered for servers that review",
            ),
            (json!({}), json!({ "exec": { "command": "x" } }), "exec is not offered for servers that review"),
            (json!({}), json!({ "client-certificate-data": "%" }), "what should be base64 is not"),
            (json!({}), json!({ "password": 1234 }), ": a field is missing or of another type"),
        ] {
            let error = read_with(cluster, user).err().expect("refused");
            assert!(error.starts_with("cannot use the kubeconfig ") && error.contains(problem), "{error}");
        }
    }
}
